//! Fusion: consecutive writes of one kind to one collection run in one evaluation, which opens the collection once and stores it once.
//!
//! The result is that of one command with the members of all, but each command gets its own reply. Nobody can see the states between them,
//! so they share a version. Keyspace events would show those states, so the caller must not fuse commands while any are published.

use bytes::Bytes;
use dstore_resp::{CommandId, Reply};

use crate::eval::evaluation::Evaluation;
use crate::eval::stop::Stop;

/// No further command runs once the meter has counted so much. That bounds the work that a failing command wastes.
const FUSED_WORK_MAX: u64 = 1 << 20;

/// The arguments of the commands that are fused with a first one. They have its name and its key.
pub type FusedArgs<'a> = &'a [&'a [Bytes]];

/// Whether several commands of this kind can be [evaluated together](crate::evaluate_fused). Their handlers call `Evaluation::fuse`.
///
/// These commands never remove their key, and never reply with an array.
#[inline]
pub fn is_fusible(id: CommandId) -> bool {
    use CommandId::*;
    matches!(id, HSet | HMSet | HIncrBy | SAdd | ZAdd | ZIncrBy | LPush | RPush)
}

impl<'a> Evaluation<'a> {
    /// Applies the parsed command `first` to an open collection, and then the commands that are fused with it. If there are any, it returns
    /// the replies of those that have run as an array.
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
