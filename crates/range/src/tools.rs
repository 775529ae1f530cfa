//! [`Tools`]: the context for evaluating a command or a block of commands.

use bytes::Bytes;
use dstore_kv::{Block, Changes, Context, CursorTable, Evicted, Meter, Mode, Outcome, Policy, View, ViewError};
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_wire::{Command, NodeLimits, planted};

use crate::refusals::{REPLIES_TOO_LARGE, changes_too_large, nothing_done};

/// What an evaluation needs besides the data.
pub(crate) struct Tools<'a> {
    now_ms: u64,
    limits: &'a NodeLimits,
    cursors: &'a mut dyn CursorTable,
    /// Limits the bytes read.
    meter: &'a Meter<'a>,
    /// See [`Context::spare`].
    pub(crate) spare: Changes,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
    /// The outdated state that INCR reads with a planted bug.
    #[cfg(feature = "planted")]
    pub(crate) stale: Option<&'a dyn View>,
}

impl<'a> Tools<'a> {
    pub(crate) fn new(
        now_ms: u64,
        limits: &'a NodeLimits,
        cursors: &'a mut dyn CursorTable,
        meter: &'a Meter<'a>,
    ) -> Tools<'a> {
        Tools {
            now_ms,
            limits,
            cursors,
            meter,
            spare: Changes::new(),
            #[cfg(feature = "planted")]
            planted: None,
            #[cfg(feature = "planted")]
            stale: None,
        }
    }

    fn context<'c>(&'c mut self, db: u8, mode: Mode, user: Option<&'c Bytes>) -> Context<'c> {
        Context {
            db,
            mode,
            now_ms: self.now_ms,
            limits: &self.limits.commands,
            cursors: self.cursors,
            meter: self.meter,
            user: user.map(|user| &user[..]),
            spare: std::mem::take(&mut self.spare),
        }
    }

    /// Chooses keys to evict.
    pub(crate) fn evict(
        &mut self,
        (view, range): (&dyn View, RangeId),
        mode: Mode,
        wanted: (Policy, u64),
        age: &dyn Fn(&[u8]) -> u64,
    ) -> Result<Evicted, ViewError> {
        dstore_kv::evict(view, range, self.context(0, mode, None), wanted, age)
    }

    /// Evaluates a command.
    #[inline]
    pub(crate) fn one(&mut self, command: &Command, view: &dyn View, mode: Mode) -> Result<Outcome, ViewError> {
        #[cfg(feature = "planted")]
        let view = self.stale.filter(|_| command.spec.full_name == "incr").unwrap_or(view);
        let context = self.context(command.db, mode, command.user.as_ref());
        #[allow(unused_mut, reason = "only the feature `planted` changes it")]
        let mut outcome = dstore_kv::evaluate(command.spec, &command.args, view, context)?;
        let sets_deadline = || matches!(command.spec.full_name, "persist" | "pexpire" | "pexpireat" | "getex");
        if planted!(self, KeepDeadline) && sets_deadline() {
            outcome.changes.clear();
        }
        Ok(outcome)
    }

    /// Evaluates the commands of a MULTI as one: each sees the changes of those before it. Returns an array of their
    /// replies, or one error if the replies are too large; then nothing changes.
    pub(crate) fn block(&mut self, commands: &[Command], view: &dyn View, mode: Mode) -> Result<Outcome, ViewError> {
        let mut block = Block::new(view);
        let mut replies = Vec::with_capacity(commands.len());
        let mut reply_bytes = 0;
        for command in commands {
            let is_stale = planted!(self, StaleRange) && command.spec.full_name == "kv.range";
            let reply = match is_stale {
                true => self.one(command, view, mode).map(|outcome| outcome.reply),
                false => {
                    let context = self.context(command.db, mode, command.user.as_ref());
                    block.evaluate(command.spec, &command.args, context)
                }
            };
            if planted!(self, KeepHalfBlock) && matches!(reply, Err(ViewError::NotInMemory)) {
                return Ok(block.into_outcome(Reply::Null));
            }
            let reply = reply?;
            let bytes = reply.bytes_len();
            reply_bytes += bytes;
            replies.push(reply);
            if reply_bytes > self.limits.commands.reply_bytes_max {
                return Ok(Outcome::unchanged(nothing_done(REPLIES_TOO_LARGE)));
            }
            self.meter.keep(bytes)?;
            if block.bytes_len() > self.limits.entry_bytes_max {
                return Ok(Outcome::unchanged(changes_too_large()));
            }
        }
        Ok(block.into_outcome(Reply::Array(replies)))
    }
}
