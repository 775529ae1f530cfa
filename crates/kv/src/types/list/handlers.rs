//! Which function evaluates each command on lists.

use dstore_resp::CommandId;

use super::{commands, search};
use crate::eval::evaluation::Handler;

/// The implementation of a command on lists.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::LPush => commands::lpush,
        CommandId::RPush => commands::rpush,
        CommandId::LPushX => commands::lpushx,
        CommandId::RPushX => commands::rpushx,
        CommandId::LPop => commands::lpop,
        CommandId::RPop => commands::rpop,
        CommandId::LMPop => commands::lmpop,
        CommandId::LLen => commands::llen,
        CommandId::LMove => commands::lmove,
        CommandId::RPopLPush => commands::rpoplpush,
        CommandId::LIndex => search::lindex,
        CommandId::LSet => search::lset,
        CommandId::LRange => search::lrange,
        CommandId::LTrim => search::ltrim,
        CommandId::LInsert => search::linsert,
        CommandId::LRem => search::lrem,
        CommandId::LPos => search::lpos,
        _ => return None,
    })
}
