//! What remains of a request whose writes are discarded: at an [`OwnError`](crate::OwnError), or under KV.ATOMIC at any error.

use std::num::NonZeroU32;

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply};

use crate::eval::context::Outcome;
use crate::eval::meter::Meter;

/// The beginning of the reply to a discarded MULTI. The cause follows.
pub const DISCARDED_TRANSACTION: &[u8] = b"EXECABORT Transaction discarded because of: ";

/// The end of an error from [`describe_failure`].
const NOTHING_DONE: &str = "failed, and nothing was done)";

/// The reply to a MULTI that is discarded because of the error with this text.
pub fn discarded_transaction(error: &[u8]) -> Reply {
    Reply::Error([DISCARDED_TRANSACTION, error].concat().into())
}

/// The text of a command's error under KV.ATOMIC. It begins as the plain one, because clients act on codes such as NOSCRIPT.
pub fn describe_failure(error: &[u8], position: NonZeroU32, spec: &CommandSpec) -> Bytes {
    let remark = format!(" (KV.ATOMIC: command {position}, '{}', {NOTHING_DONE}", spec.full_name);
    [error, remark.as_bytes()].concat().into()
}

/// Whether the text of an error ends as those of [`describe_failure`].
pub(crate) fn is_described_failure(error: &[u8]) -> bool {
    error.ends_with(NOTHING_DONE.as_bytes())
}

/// The text of the first error in a reply, at any depth. TS.MADD, for example, has an error for each sample that it refuses.
pub fn first_error(reply: &Reply) -> Option<&Bytes> {
    match reply {
        Reply::Error(text) => Some(text),
        Reply::Array(items) | Reply::Set(items) => items.iter().find_map(first_error),
        Reply::Map(pairs) => pairs.iter().find_map(|(name, value)| first_error(name).or_else(|| first_error(value))),
        _ => None,
    }
}

impl Outcome {
    /// Drops the changes and the messages, and replies with `error` instead. That error may still depend on the time.
    pub fn discard(self, error: Reply, meter: &Meter<'_>) -> Outcome {
        if meter.has_script() {
            meter.note_script(|calls| {
                calls.erased.clear();
                // A flush that seems to have succeeded would be reported.
                let is_flush = |id| matches!(id, CommandId::FlushDb | CommandId::FlushAll | CommandId::SwapDb);
                calls.counts.iter_mut().filter(|count| is_flush(count.id)).for_each(|count| count.failed = count.calls);
            });
        }
        Outcome { needs_time: self.needs_time, own_error: self.own_error, ..Outcome::unchanged(error) }
    }
}
