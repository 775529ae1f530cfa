//! [`Stop`]: why a command ends early.

use bytes::Bytes;
use dstore_call::Limits;
use dstore_resp::Reply;

use crate::eval::error::ViewError;
use crate::eval::errors;
use crate::eval::own_error::{OwnError, redis_refuses_value};

/// Why a command ends early. Its changes are dropped.
pub(crate) enum Stop {
    /// The data cannot be read.
    View(ViewError),
    /// An error that Redis has too. It is sent to the client, and a MULTI or script goes on.
    Reply(Reply),
    /// An error that Redis lacks, with its text. It discards a MULTI or script.
    Own(OwnError, Bytes),
    /// See [`Outcome::needs_time`](crate::Outcome::needs_time).
    NeedsTime,
}

impl From<ViewError> for Stop {
    fn from(error: ViewError) -> Stop {
        Stop::View(error)
    }
}

impl From<OwnError> for Stop {
    fn from(error: OwnError) -> Stop {
        Stop::own(error, error.text())
    }
}

impl Stop {
    /// Ends the command with an error that Redis has too. A limit that Redis lacks is an [`OwnError`].
    pub(crate) fn error(text: &'static str) -> Stop {
        Stop::Reply(errors::constant(text))
    }

    /// Ends the command with an error that Redis lacks, in more exact words than its usual ones.
    pub(crate) fn own(error: OwnError, text: impl Into<Bytes>) -> Stop {
        Stop::Own(error, text.into())
    }

    /// Ends a command that needs a value of `bytes`, which exceeds `value_bytes_max`. Redis has this error, but by default at a higher limit.
    #[cold]
    pub(crate) fn value_too_long(limits: &Limits, bytes: u64, text: &'static str) -> Stop {
        if redis_refuses_value(limits, bytes) { Stop::error(text) } else { Stop::own(OwnError::ValueSize, text) }
    }
}
