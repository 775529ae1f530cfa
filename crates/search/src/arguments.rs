//! [`Arguments`]: adds RediSearch's number syntax and error messages to the shared [`ArgumentReader`].

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use dstore_call::ArgumentReader;

use crate::error::Error;
use crate::numbers::{parse_float, parse_integer, parse_whole_number};

/// What is wrong with the value of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OptionError {
    Missing,
    Type,
    Bounds,
    Unknown,
}

impl OptionError {
    /// Builds the error that the client sees: `Bad arguments for <option>: <reason>`.
    pub(crate) fn for_option(self, option: &str) -> Error {
        let reason = match self {
            OptionError::Missing => "Expected an argument, but none provided",
            OptionError::Type => "Could not convert argument to expected type",
            OptionError::Bounds => "Value is outside acceptable bounds",
            OptionError::Unknown => "Unknown argument",
        };
        Error::Refused(format!("Bad arguments for {option}: {reason}"))
    }
}

/// The unread arguments of a search command.
#[derive(Clone, Debug)]
pub(crate) struct Arguments<'a> {
    reader: ArgumentReader<'a>,
    parse_integer: fn(&[u8]) -> Option<i64>,
}

impl<'a> Iterator for Arguments<'a> {
    type Item = &'a Bytes;

    fn next(&mut self) -> Option<&'a Bytes> {
        self.reader.next()
    }
}

impl<'a> Deref for Arguments<'a> {
    type Target = ArgumentReader<'a>;

    fn deref(&self) -> &Self::Target {
        &self.reader
    }
}

impl DerefMut for Arguments<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.reader
    }
}

impl<'a> Arguments<'a> {
    /// Reads the arguments of a request. An integer may be written as a float, such as `10.0`.
    pub(crate) fn new(args: &'a [Bytes]) -> Arguments<'a> {
        Arguments { reader: ArgumentReader::new(args), parse_integer: parse_whole_number }
    }

    /// Reads the arguments of an index definition. They are stored verbatim and older nodes parse them, so integers must be plain.
    pub(crate) fn of_definition(args: &'a [Bytes]) -> Arguments<'a> {
        Arguments { reader: ArgumentReader::new(args), parse_integer }
    }

    pub(crate) fn next_value(&mut self) -> Result<&'a Bytes, OptionError> {
        self.next().ok_or(OptionError::Missing)
    }

    pub(crate) fn next_integer(&mut self) -> Result<i64, OptionError> {
        (self.parse_integer)(self.next_value()?).ok_or(OptionError::Type)
    }

    pub(crate) fn next_unsigned(&mut self) -> Result<usize, OptionError> {
        usize::try_from(self.next_integer()?).map_err(|_| OptionError::Bounds)
    }

    pub(crate) fn next_positive(&mut self) -> Result<usize, OptionError> {
        Some(self.next_unsigned()?).filter(|&number| number > 0).ok_or(OptionError::Bounds)
    }

    pub(crate) fn next_float(&mut self) -> Result<f64, OptionError> {
        parse_float(self.next_value()?).ok_or(OptionError::Type)
    }

    /// Reads a count, and that many arguments.
    pub(crate) fn next_counted_list(&mut self) -> Result<&'a [Bytes], OptionError> {
        let count = self.next_unsigned()?;
        self.next_n(count).ok_or(OptionError::Missing)
    }

    /// Reads the name of one of the choices, in any case.
    pub(crate) fn next_choice<T: Copy>(
        &mut self,
        choices: &[T],
        name: fn(T) -> &'static str,
    ) -> Result<T, OptionError> {
        let word = self.next_value()?;
        choices
            .iter()
            .copied()
            .find(|&choice| word.eq_ignore_ascii_case(name(choice).as_bytes()))
            .ok_or(OptionError::Unknown)
    }
}

/// An argument in upper case, to match it with keywords. Empty if it is too long for a keyword.
pub(crate) fn uppercase_keyword(word: &[u8]) -> String {
    str::from_utf8(if word.len() <= 32 { word } else { b"" }).unwrap_or_default().to_ascii_uppercase()
}
