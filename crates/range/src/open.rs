//! [`Open`]: the log entry that collects the effects of commands until it is sealed.
//!
//! It may stay open for several turns of the loop. Each turn has its own stamp, as if it had an entry of its own. So no command
//! runs at a time from before it arrived.

use dstore_kv::Message;
use dstore_storage::WriteOp;
use dstore_storage::layout::Stamp;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Open {
    /// The stamp of its first turn.
    pub(crate) first_stamp: Stamp,
    /// The stamp of the current turn.
    pub(crate) stamp: Stamp,
    /// That turn has ended: call [`Open::resume`] before the next command.
    pub(crate) is_kept: bool,
    /// The version for the next written key.
    pub(crate) next_version: u64,
    pub(crate) ops: Vec<WriteOp>,
    pub(crate) bytes: usize,
    /// A reply depends on this entry's time: log it even without operations.
    pub(crate) carries_time: bool,
    /// Messages to publish once the entry is applied.
    pub(crate) messages: Vec<Message>,
}

impl Open {
    pub(crate) fn at(stamp: Stamp) -> Open {
        Open { first_stamp: stamp, stamp, next_version: stamp.as_u64(), ..Open::default() }
    }

    /// Begins another turn.
    pub(crate) fn resume(&mut self, date_ms: u64) {
        self.stamp = Stamp::next(self.last_stamp().as_u64(), date_ms);
        (self.next_version, self.is_kept) = (self.stamp.as_u64(), false);
    }

    /// The highest stamp or version so far.
    pub(crate) fn last_stamp(&self) -> Stamp {
        Stamp::from_u64(self.next_version - 1).max(self.stamp)
    }

    /// Whether it must be logged.
    pub(crate) fn matters(&self) -> bool {
        !self.ops.is_empty() || self.carries_time || !self.messages.is_empty()
    }
}
