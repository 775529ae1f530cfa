//! Fusion: consecutive writes of one kind to one collection run in one evaluation, which opens the collection once and stores it once.
//!
//! The result is that of one command with the members of all, but each command gets its own reply. Nobody can see the states between them,
//! so they share a version. Keyspace events would show those states, so the caller must not fuse commands while any are published.

use bytes::Bytes;
use dstore_resp::{CommandId, Reply};

use crate::eval::evaluation::Evaluation;
use crate::eval::stop::Stop;

/// The arguments of the commands that are fused with a first one. They have its name and its key.
pub type Followers<'a> = &'a [&'a [Bytes]];

/// Whether several commands of this kind can be [evaluated together](crate::evaluate_fused). Their handlers call `Evaluation::fuse`.
///
/// These commands never remove their key, and never reply with an array.
#[inline]
pub fn is_fusible(id: CommandId) -> bool {
    use CommandId::*;
    matches!(id, HSet | HMSet | HIncrBy | SAdd | ZAdd | ZIncrBy | LPush | RPush)
}

impl<'a> Evaluation<'a> {
    /// Applies the parsed command `first` to an open collection, and then each follower. With followers, it returns the replies as an array.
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
        let followers = self.followers;
        let reply = apply(self, first)?;
        if followers.is_empty() {
            return Ok(reply);
        }
        let mut replies = Vec::with_capacity(1 + followers.len());
        replies.push(reply);
        for &args in followers {
            replies.push(apply(self, parse(args)?)?);
        }
        Ok(Reply::Array(replies))
    }
}
