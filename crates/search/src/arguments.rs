//! [`Arguments`]: adds RediSearch's number syntax and error messages to the shared [`ArgumentReader`].

use std::cell::RefCell;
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
    float_integers: Option<&'a FloatIntegers>,
}

/// The integers that a command has written as floats, each with the number of arguments behind it.
#[derive(Debug, Default)]
pub(crate) struct FloatIntegers(RefCell<Vec<(usize, i64)>>);

impl FloatIntegers {
    /// Writes these integers plainly in the command that they were read from.
    pub(crate) fn normalize(self, command: &mut [Bytes]) {
        for (behind, number) in self.0.into_inner() {
            command[command.len() - 1 - behind] = number.to_string().into();
        }
    }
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
        Arguments { reader: ArgumentReader::new(args), float_integers: None }
    }

    /// Reads the arguments of an index definition. Older nodes parse only plain integers, so the others are noted for normalization.
    pub(crate) fn of_definition(args: &'a [Bytes], float_integers: &'a FloatIntegers) -> Arguments<'a> {
        Arguments { reader: ArgumentReader::new(args), float_integers: Some(float_integers) }
    }

    pub(crate) fn next_value(&mut self) -> Result<&'a Bytes, OptionError> {
        self.next().ok_or(OptionError::Missing)
    }

    pub(crate) fn next_integer(&mut self) -> Result<i64, OptionError> {
        let word = self.next_value()?;
        let number = parse_whole_number(word).ok_or(OptionError::Type)?;
        if let Some(FloatIntegers(noted)) = self.float_integers
            && parse_integer(word).is_none()
        {
            noted.borrow_mut().push((self.rest().len(), number));
        }
        Ok(number)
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
