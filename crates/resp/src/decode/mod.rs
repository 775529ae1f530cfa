//! Decodes requests: multibulk (the same in RESP2 and RESP3) and inline commands, as Redis 7.0 does.
//!
//! [`RequestDecoder`] gets the unprocessed input of a connection and returns what it found at its start. A small request is taken at
//! once. A large one is taken piece by piece as it arrives and kept in the decoder, so that the connection's input buffer stays small,
//! no byte is scanned twice, and a value is copied once.
//!
//! Each decoded argument owns exactly its own bytes: keeping a key keeps neither the input buffer nor the value that came with it.
//!
//! Limits: one request, including the memory that holds its arguments together, stays below [`Limits::request_bytes_max`], however
//! many arguments it announces.

mod inline;
mod limits;
mod multibulk;

use bytes::Bytes;

use self::inline::decode_inline;
pub use self::limits::{
    ARG_OVERHEAD_BYTES, LINE_BYTES_MAX, Limits, SMALL_ARG_BYTES_MAX, UNAUTHENTICATED_ARGS_MAX,
    UNAUTHENTICATED_BULK_BYTES_MAX,
};
use self::multibulk::{Multibulk, MultibulkDecoder};
use crate::reply::Reply;

/// The result of decoding the start of the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded<M> {
    /// A complete message, and the number of input bytes (at least one) up to its end.
    Message(M, usize),
    /// No message yet, but this many bytes (at least one) are consumed: drop them and call again with the rest.
    Skip(usize),
    /// More input is needed. Calling again before the input has this total length is harmless but useless; 0 if the
    /// length is unknown.
    Incomplete {
        /// Total length of the input at which to call again.
        needed: usize,
    },
}

/// Why the bytes of a client are not a valid request. The connection must be closed, because the start of the next request is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// `*` is not followed by a number, or the number is too large.
    #[error("invalid multibulk length")]
    InvalidMultibulkLength,
    /// `$` is not followed by a number, or the number is negative or above the limit.
    #[error("invalid bulk length")]
    InvalidBulkLength,
    /// An argument does not start with `$`.
    #[error("expected '$', got '{}'", char::from(*.0))]
    ExpectedBulk(u8),
    /// The line that starts with `*` is too long.
    #[error("too big mbulk count string")]
    MultibulkLineTooLong,
    /// The line that starts with `$` is too long.
    #[error("too big bulk count string")]
    BulkLineTooLong,
    /// An inline command is too long.
    #[error("too big inline request")]
    InlineTooLong,
    /// An inline command has an unclosed quote, or a closing quote within a word.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// Too many arguments for a connection that has not authenticated.
    #[error("unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// An argument is too long for a connection that has not authenticated.
    #[error("unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// The request as a whole exceeds [`Limits::request_bytes_max`].
    #[error("too big request")]
    RequestTooBig,
}

impl ProtocolError {
    /// The error that Redis sends before it closes the connection, byte for byte.
    pub fn reply(&self) -> Reply {
        let text = match self {
            // The error type displays the byte as a character; the reply contains the byte itself.
            ProtocolError::ExpectedBulk(byte) => {
                [b"ERR Protocol error: expected '$', got '", &[*byte][..], b"'"].concat()
            }
            other => format!("ERR Protocol error: {other}").into_bytes(),
        };
        Reply::Error(Bytes::from(text))
    }
}

/// Decodes the requests of one connection, one after the other.
///
/// ```
/// use dstore_resp::{Decoded, Limits, RequestDecoder};
///
/// let mut decoder = RequestDecoder::new(Limits::default());
/// let input = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n";
/// let Ok(Decoded::Message(args, used)) = decoder.decode(input) else { panic!() };
/// assert_eq!(args, ["GET", "k"]);
/// assert_eq!(&input[used..], b"PING\r\n");
/// ```
#[derive(Debug)]
pub struct RequestDecoder {
    multibulk: MultibulkDecoder,
    /// Number of bytes of an inline command that were scanned without finding the end of the line.
    scanned: usize,
    /// The first error. After it, the start of the next request is unknown.
    failed: Option<ProtocolError>,
}

impl RequestDecoder {
    /// Creates a decoder for a new connection that needs no authentication.
    pub fn new(limits: Limits) -> RequestDecoder {
        RequestDecoder { multibulk: MultibulkDecoder::new(limits), scanned: 0, failed: None }
    }

    /// Sets whether the connection still has to authenticate, which lowers the limits.
    pub fn set_unauthenticated(&mut self, unauthenticated: bool) {
        self.multibulk.unauthenticated = unauthenticated;
    }

    /// Memory held for the incomplete request: at most [`Limits::request_bytes_max`], and at most a small multiple of
    /// the bytes received. 0 between requests.
    pub fn held_bytes(&self) -> usize {
        self.multibulk.partial.as_ref().map_or(0, Multibulk::held_bytes)
    }

    /// Decodes from the start of `input`, which must contain all bytes received that were neither skipped nor part of a
    /// message. A message has at least one argument.
    ///
    /// # Errors
    /// If the bytes are not a valid request or exceed a limit. All later calls then fail too.
    pub fn decode(&mut self, input: &[u8]) -> Result<Decoded<Vec<Bytes>>, ProtocolError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let decoded = match (&self.multibulk.partial, input.first()) {
            (None, None) => Ok(Decoded::Incomplete { needed: 1 }),
            (None, Some(byte)) if *byte != b'*' => decode_inline(input, &mut self.scanned),
            _ => self.multibulk.decode(input),
        };
        if let Err(error) = &decoded {
            self.failed = Some(error.clone());
            self.multibulk.partial = None;
        }
        decoded
    }
}
