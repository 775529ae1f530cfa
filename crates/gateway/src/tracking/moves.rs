//! [`BlockedMoves`]: invalidations for the destination of a client's blocked BLMOVE.
//!
//! The move itself may have changed that key, and then its reply is on the way. Redis sends the reply first. Another client may have changed
//! it too, so the invalidation waits only briefly.

use dstore_resp::CommandId;
use dstore_wire::{Command, SessionId};

use super::Invalidations;
use crate::session::Invalidation;

/// Further invalidations are sent at once.
const WAITING_MAX: usize = 256;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct BlockedMoves {
    /// Each with whether it was here at the last call of [`BlockedMoves::take_overdue`].
    waiting: Vec<((SessionId, Invalidation), bool)>,
}

impl BlockedMoves {
    /// Keeps an invalidation if the client's blocked command may have caused it. Otherwise returns it.
    pub(crate) fn keep(&mut self, id: SessionId, command: &Command, keys: Invalidation) -> Option<Invalidation> {
        let (Invalidation::Keys(names) | Invalidation::Prefixed(_, names)) = &keys else { return Some(keys) };
        let moves = matches!(command.spec.id, CommandId::BLMove | CommandId::BRPopLPush);
        if !moves || !names.contains(&command.args[2]) || self.waiting.len() >= WAITING_MAX {
            return Some(keys);
        }
        self.waiting.push(((id, keys), false));
        None
    }

    /// Takes the invalidations of a client whose reply has come.
    pub(crate) fn take(&mut self, id: SessionId) -> Invalidations {
        self.waiting.extract_if(.., |((client, _), _)| *client == id).map(|(kept, _)| kept).collect()
    }

    /// Takes the invalidations that have waited since before the last call.
    pub(crate) fn take_overdue(&mut self) -> Invalidations {
        self.waiting.extract_if(.., |(_, is_old)| std::mem::replace(is_old, true)).map(|(kept, _)| kept).collect()
    }
}
