//! [`OptionValues`]: reads the value of an option from an [`ArgumentReader`], with the errors of Redis's built-in commands.

use bytes::Bytes;
use dstore_call::ArgumentReader;

use crate::eval::errors;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// Extends [`ArgumentReader`], whose crate does not know [`Stop`].
pub(crate) trait OptionValues<'a> {
    /// Consumes the next argument. A missing argument is a syntax error.
    fn value(&mut self) -> Result<&'a Bytes, Stop>;

    /// Consumes the next argument, which must be a 64-bit integer.
    fn integer(&mut self) -> Result<i64, Stop>;
}

impl<'a> OptionValues<'a> for ArgumentReader<'a> {
    fn value(&mut self) -> Result<&'a Bytes, Stop> {
        self.next().ok_or_else(|| Stop::error(errors::SYNTAX))
    }

    fn integer(&mut self) -> Result<i64, Stop> {
        parse_i64(self.value()?).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))
    }
}
