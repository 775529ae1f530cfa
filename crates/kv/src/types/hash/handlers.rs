//! Which function evaluates each command on hashes.

use dstore_resp::CommandId;

use super::{commands, deadlines};
use crate::eval::evaluation::Handler;

/// The implementation of a command on hashes.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::HSet => commands::hset,
        CommandId::HSetNx => commands::hsetnx,
        CommandId::HMSet => commands::hmset,
        CommandId::HGet => commands::hget,
        CommandId::HMGet => commands::hmget,
        CommandId::HGetAll => commands::hgetall,
        CommandId::HDel => commands::hdel,
        CommandId::HLen => commands::hlen,
        CommandId::HStrLen => commands::hstrlen,
        CommandId::HExists => commands::hexists,
        CommandId::HKeys => commands::hkeys,
        CommandId::HVals => commands::hvals,
        CommandId::HIncrBy => commands::hincrby,
        CommandId::HIncrByFloat => commands::hincrbyfloat,
        CommandId::HRandField => commands::hrandfield,
        CommandId::HScan => commands::hscan,
        CommandId::HExpire => deadlines::hexpire,
        CommandId::HPExpire => deadlines::hpexpire,
        CommandId::HExpireAt => deadlines::hexpireat,
        CommandId::HPExpireAt => deadlines::hpexpireat,
        CommandId::HPersist => deadlines::hpersist,
        CommandId::HTtl => deadlines::httl,
        CommandId::HPTtl => deadlines::hpttl,
        CommandId::HExpireTime => deadlines::hexpiretime,
        CommandId::HPExpireTime => deadlines::hpexpiretime,
        CommandId::HGetEx => deadlines::hgetex,
        CommandId::HGetDel => deadlines::hgetdel,
        CommandId::HSetEx => deadlines::hsetex,
        _ => return None,
    })
}
