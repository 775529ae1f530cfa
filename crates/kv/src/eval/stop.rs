//! [`Stop`]: why a command ends early.

use dstore_resp::Reply;

use crate::eval::error::ViewError;
use crate::eval::errors;

/// Why a command ends early. Its changes are dropped.
pub(crate) enum Stop {
    /// The data cannot be read.
    View(ViewError),
    /// This reply is sent to the client.
    Reply(Reply),
    /// See [`Outcome::needs_time`](crate::Outcome::needs_time).
    NeedsTime,
}

impl From<ViewError> for Stop {
    fn from(error: ViewError) -> Stop {
        Stop::View(error)
    }
}

impl Stop {
    /// Ends the command with this error.
    pub(crate) fn error(text: &'static str) -> Stop {
        Stop::Reply(errors::constant(text))
    }
}
