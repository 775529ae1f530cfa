//! Which function evaluates each command on sorted sets.

use dstore_resp::CommandId;

use super::{algebra, commands, ranges, take};
use crate::eval::evaluation::Handler;

/// The implementation of a command on sorted sets.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::ZAdd => commands::zadd,
        CommandId::ZIncrBy => commands::zincrby,
        CommandId::ZRem => commands::zrem,
        CommandId::ZCard => commands::zcard,
        CommandId::ZScore => commands::zscore,
        CommandId::ZMScore => commands::zmscore,
        CommandId::ZRank => commands::zrank,
        CommandId::ZRevRank => commands::zrevrank,
        CommandId::ZScan => commands::zscan,
        CommandId::ZRandMember => commands::zrandmember,
        CommandId::ZRange => ranges::zrange,
        CommandId::ZRevRange => ranges::zrevrange,
        CommandId::ZRangeByScore => ranges::zrangebyscore,
        CommandId::ZRevRangeByScore => ranges::zrevrangebyscore,
        CommandId::ZRangeByLex => ranges::zrangebylex,
        CommandId::ZRevRangeByLex => ranges::zrevrangebylex,
        CommandId::ZRangeStore => ranges::zrangestore,
        CommandId::ZCount => ranges::zcount,
        CommandId::ZLexCount => ranges::zlexcount,
        CommandId::ZRemRangeByRank => ranges::zremrangebyrank,
        CommandId::ZRemRangeByScore => ranges::zremrangebyscore,
        CommandId::ZRemRangeByLex => ranges::zremrangebylex,
        CommandId::ZPopMin => take::zpopmin,
        CommandId::ZPopMax => take::zpopmax,
        CommandId::ZMPop => take::zmpop,
        CommandId::ZUnion => algebra::zunion,
        CommandId::ZInter => algebra::zinter,
        CommandId::ZDiff => algebra::zdiff,
        CommandId::ZUnionStore => algebra::zunionstore,
        CommandId::ZInterStore => algebra::zinterstore,
        CommandId::ZDiffStore => algebra::zdiffstore,
        CommandId::ZInterCard => algebra::zintercard,
        _ => return None,
    })
}
