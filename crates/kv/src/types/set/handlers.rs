//! Which function evaluates each command on sets.

use dstore_resp::CommandId;

use super::{algebra, commands};
use crate::eval::evaluation::Handler;

/// The implementation of a command on sets.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::SAdd => commands::sadd,
        CommandId::SRem => commands::srem,
        CommandId::SIsMember => commands::sismember,
        CommandId::SMIsMember => commands::smismember,
        CommandId::SCard => commands::scard,
        CommandId::SMembers => commands::smembers,
        CommandId::SMove => commands::smove,
        CommandId::SPop => commands::spop,
        CommandId::SRandMember => commands::srandmember,
        CommandId::SScan => commands::sscan,
        CommandId::SInter => algebra::sinter,
        CommandId::SUnion => algebra::sunion,
        CommandId::SDiff => algebra::sdiff,
        CommandId::SInterStore => algebra::sinterstore,
        CommandId::SUnionStore => algebra::sunionstore,
        CommandId::SDiffStore => algebra::sdiffstore,
        CommandId::SInterCard => algebra::sintercard,
        _ => return None,
    })
}
