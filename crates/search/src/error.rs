//! [`Error`]: the ways in which a search command fails.

use std::borrow::Cow;

/// The maximum number of bytes of a client's argument that an error message quotes.
const EXCERPT_BYTES_MAX: usize = 256;

/// The failure of a search command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request is invalid. Holds the full error message; as in Redis, most have no prefix such as `ERR`.
    #[error("{0}")]
    Refused(String),
    /// The request exceeds a limit that Redis lacks, has an option that only Redis supports, or meets a damaged index. Holds the full error message.
    #[error("{0}")]
    Unsupported(String),
    /// The `Budget` or `Documents` implementation aborted the command. This variant carries no reason, because the caller provides both
    /// implementations and already knows why.
    #[error("the work was stopped")]
    Stopped,
}

impl From<dstore_json::Error> for Error {
    fn from(error: dstore_json::Error) -> Error {
        match error {
            dstore_json::Error::Invalid(text) => Error::Refused(text),
            dstore_json::Error::Limit(text) => Error::Unsupported(text),
            dstore_json::Error::Stopped => Error::Stopped,
        }
    }
}

/// Fails as Redis does.
pub(crate) fn refuse<T>(text: impl Into<String>) -> Result<T, Error> {
    Err(Error::Refused(text.into()))
}

/// Fails a request that would succeed in Redis.
pub(crate) fn unsupported<T>(text: impl Into<String>) -> Result<T, Error> {
    Err(Error::Unsupported(text.into()))
}

/// Truncates client input for quoting in an error message.
pub(crate) fn excerpt(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(EXCERPT_BYTES_MAX)])
}

#[cold]
pub(crate) fn damaged_segment_error() -> Error {
    Error::Unsupported("ERR a segment of the index is damaged; run `dstore cluster check`".into())
}
