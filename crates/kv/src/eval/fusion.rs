//! Fusion: consecutive writes of one kind run in one evaluation, and each gets its own reply. It has two forms:
//!
//! - Commands on one collection open it once and store it once. Nobody can see the states between them, so they share a version.
//! - Commands on different keys cannot see each other's changes, so they run in turn over the same view.
//!
//! Keyspace events are derived from the changes of a single command, so the caller must not fuse commands while any are published.

use bytes::Bytes;
use dstore_resp::{CommandId, Reply};

use crate::eval::evaluation::{Command, Evaluation, Handler};
use crate::eval::stop::Stop;

/// No further command runs once the meter has counted so much. That bounds the work that a failing command wastes.
const FUSED_WORK_MAX: u64 = 1 << 20;

/// The arguments of the commands that are fused with a first one. They have its name. Either all have its key, or no two have the same.
pub type FusedArgs<'a> = &'a [&'a [Bytes]];

/// Which commands of its kind a command can be [evaluated together](crate::evaluate_fused) with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fusion {
    /// Those on other keys. It never blocks, and uses only the key in its first argument.
    OtherKeys,
    /// Also those on the same key. Its handler calls `Evaluation::fuse`, and never removes the key.
    AnyKeys,
}

impl Fusion {
    /// None if the command is always evaluated alone.
    #[inline]
    pub fn of(id: CommandId, args: &[Bytes]) -> Option<Fusion> {
        use CommandId::*;
        match id {
            _ if args.len() < 2 => None,
            HSet | HMSet | HIncrBy | SAdd | ZAdd | ZIncrBy | LPush | RPush => Some(Fusion::AnyKeys),
            Set | SetEx | PSetEx | SetNx | Incr | IncrBy | Decr | DecrBy | HSetNx | HDel | SRem | ZRem | Expire
            | PExpire | ExpireAt | PExpireAt => Some(Fusion::OtherKeys),
            Del | Unlink if args.len() == 2 => Some(Fusion::OtherKeys),
            _ => None,
        }
    }
}

impl<'a> Evaluation<'a> {
    /// Runs a command and those that are fused with it. If there are any, it returns the replies of those that have run as an array.
    #[inline]
    pub(crate) fn run_fused(
        &mut self,
        handler: Handler,
        first: Command<'_>,
        fused: FusedArgs<'a>,
    ) -> Result<Reply, Stop> {
        if fused.first().is_none_or(|args| args[1] == first.args[1]) {
            self.fused = fused;
            return handler(self, first);
        }
        let mut replies = Vec::with_capacity(1 + fused.len());
        replies.push(handler(self, first)?);
        for &args in fused {
            if self.context.meter.spent() > FUSED_WORK_MAX {
                break;
            }
            let changes_before = self.changes.len();
            let Ok(reply) = handler(self, Command { args, ..first }) else {
                // The next evaluation begins with this command, and reports its error or waits for its data.
                self.changes.truncate(changes_before);
                break;
            };
            replies.push(reply);
        }
        Ok(Reply::Array(replies))
    }

    /// Applies the parsed command `first` to an open collection, and then the commands on the same key that are fused with it.
    #[inline]
    pub(crate) fn fuse<'c, Parsed>(
        &mut self,
        first: Parsed,
        parse: impl Fn(&'c [Bytes]) -> Result<Parsed, Stop>,
        mut apply: impl FnMut(&mut Self, Parsed) -> Result<Reply, Stop>,
    ) -> Result<Reply, Stop>
    where
        'a: 'c,
    {
        let fused = self.fused;
        let reply = apply(self, first)?;
        if fused.is_empty() {
            return Ok(reply);
        }
        let mut replies = Vec::with_capacity(1 + fused.len());
        replies.push(reply);
        for &args in fused {
            if self.context.meter.spent() > FUSED_WORK_MAX {
                break;
            }
            replies.push(apply(self, parse(args)?)?);
        }
        Ok(Reply::Array(replies))
    }
}
