//! The [`Error`] of this crate.

use crate::budget::Stopped;

/// Why there is no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input is invalid. The text is the whole error for a client, and may quote line breaks.
    #[error("{0}")]
    Invalid(String),
    /// A path exceeds a limit that Redis lacks. The text is the whole error for a client.
    #[error("{0}")]
    Limit(String),
    /// The budget or the document has ended the work.
    #[error("the work was stopped")]
    Stopped,
}

impl From<Stopped> for Error {
    fn from(_: Stopped) -> Error {
        Error::Stopped
    }
}

pub(crate) fn utf8(text: &[u8]) -> Result<&str, Error> {
    str::from_utf8(text).map_err(|_| Error::Invalid("Couldn't parse as UTF-8 string".to_owned()))
}
