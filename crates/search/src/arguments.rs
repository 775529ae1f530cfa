//! [`Arguments`]: adds RediSearch's number syntax and error messages to the shared [`ArgumentReader`].

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use dstore_call::ArgumentReader;

use crate::error::Error;
use crate::numbers::{parse_float, parse_integer};

/// What is wrong with the value of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bad {
    Missing,
    Type,
    Bounds,
    Unknown,
}

impl Bad {
    /// The error for the option with this name.
    pub(crate) fn of(self, option: &str) -> Error {
        let reason = match self {
            Bad::Missing => "Expected an argument, but none provided",
            Bad::Type => "Could not convert argument to expected type",
            Bad::Bounds => "Value is outside acceptable bounds",
            Bad::Unknown => "Unknown argument",
        };
        Error::Refused(format!("Bad arguments for {option}: {reason}"))
    }
}

/// The unread arguments of a search command.
#[derive(Clone, Debug)]
pub(crate) struct Arguments<'a>(ArgumentReader<'a>);

impl<'a> Iterator for Arguments<'a> {
    type Item = &'a Bytes;

    fn next(&mut self) -> Option<&'a Bytes> {
        self.0.next()
    }
}

impl<'a> Deref for Arguments<'a> {
    type Target = ArgumentReader<'a>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Arguments<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<'a> Arguments<'a> {
    pub(crate) fn new(args: &'a [Bytes]) -> Arguments<'a> {
        Arguments(ArgumentReader::new(args))
    }

    pub(crate) fn value(&mut self) -> Result<&'a Bytes, Bad> {
        self.next().ok_or(Bad::Missing)
    }

    pub(crate) fn integer(&mut self) -> Result<i64, Bad> {
        parse_integer(self.value()?).ok_or(Bad::Type)
    }

    pub(crate) fn unsigned(&mut self) -> Result<usize, Bad> {
        usize::try_from(self.integer()?).map_err(|_| Bad::Bounds)
    }

    pub(crate) fn positive(&mut self) -> Result<usize, Bad> {
        Some(self.unsigned()?).filter(|&number| number > 0).ok_or(Bad::Bounds)
    }

    pub(crate) fn float(&mut self) -> Result<f64, Bad> {
        parse_float(self.value()?).ok_or(Bad::Type)
    }

    /// Reads a count, and that many arguments.
    pub(crate) fn counted(&mut self) -> Result<&'a [Bytes], Bad> {
        let count = self.unsigned()?;
        self.next_n(count).ok_or(Bad::Missing)
    }

    /// Reads the name of one of the choices, in any case.
    pub(crate) fn choice<T: Copy>(&mut self, choices: &[T], name: fn(T) -> &'static str) -> Result<T, Bad> {
        let word = self.value()?;
        choices.iter().copied().find(|&choice| word.eq_ignore_ascii_case(name(choice).as_bytes())).ok_or(Bad::Unknown)
    }
}

/// An argument in upper case, to match it with keywords. Empty if it is too long for a keyword.
pub(crate) fn keyword(word: &[u8]) -> String {
    str::from_utf8(if word.len() <= 32 { word } else { b"" }).unwrap_or_default().to_ascii_uppercase()
}
