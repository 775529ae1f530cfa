//! The implementation of each command, except those that run scripts.

use dstore_resp::{COMMAND_COUNT, CommandId};

use crate::evaluation::Handler;
use crate::{
    administer, bits, comparison, counters, dump, expiry, feed, geo, hash, hyperloglog, increx, keys, lcs, list,
    object, random, rename, scan, set, sort, stream, strings, versions, waiting, zset,
};

/// The implementation of a command, if it can be evaluated.
pub(crate) fn handler(id: CommandId) -> Option<Handler> {
    HANDLERS[id as usize]
}

/// Indexed by command and filled at compile time, since every request reads it.
static HANDLERS: [Option<Handler>; COMMAND_COUNT] = {
    let mut handlers = [None; COMMAND_COUNT];
    let mut row = 0;
    while row < COMMAND_COUNT {
        let id = CommandId::ALL[row];
        let groups = [
            of_strings(id),
            of_hashes(id),
            of_lists(id),
            of_sets(id),
            of_sorted_sets(id),
            of_sketches_and_places(id),
            of_streams(id),
            of_those_that_wait(id),
            of_bits(id),
            of_keys(id),
            of_walks(id),
        ];
        let mut at = 0;
        while at < groups.len() {
            if groups[at].is_some() {
                handlers[row] = groups[at];
            }
            at += 1;
        }
        row += 1;
    }
    handlers
};

const fn of_strings(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::Get => strings::get,
        CommandId::Set => strings::set,
        CommandId::SetEx => strings::setex,
        CommandId::PSetEx => strings::psetex,
        CommandId::GetEx => strings::getex,
        CommandId::GetDel => strings::getdel,
        CommandId::DelIfEq => comparison::delifeq,
        CommandId::DelEx => comparison::delex,
        CommandId::Digest => comparison::digest,
        CommandId::GetSet => strings::getset,
        CommandId::MGet => strings::mget,
        CommandId::MSet => strings::mset,
        CommandId::MSetNx => strings::msetnx,
        CommandId::MSetEx => strings::msetex,
        CommandId::SetNx => strings::setnx,
        CommandId::Append => strings::append,
        CommandId::StrLen => strings::strlen,
        CommandId::GetRange | CommandId::SubStr => strings::getrange,
        CommandId::SetRange => strings::setrange,
        CommandId::Lcs => lcs::lcs,
        CommandId::Incr => counters::incr,
        CommandId::Decr => counters::decr,
        CommandId::IncrBy => counters::incrby,
        CommandId::DecrBy => counters::decrby,
        CommandId::IncrByFloat => counters::incrbyfloat,
        CommandId::IncrEx => increx::increx,
        _ => return None,
    })
}

const fn of_hashes(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::HSet => hash::commands::hset,
        CommandId::HSetNx => hash::commands::hsetnx,
        CommandId::HMSet => hash::commands::hmset,
        CommandId::HGet => hash::commands::hget,
        CommandId::HMGet => hash::commands::hmget,
        CommandId::HGetAll => hash::commands::hgetall,
        CommandId::HDel => hash::commands::hdel,
        CommandId::HLen => hash::commands::hlen,
        CommandId::HStrLen => hash::commands::hstrlen,
        CommandId::HExists => hash::commands::hexists,
        CommandId::HKeys => hash::commands::hkeys,
        CommandId::HVals => hash::commands::hvals,
        CommandId::HIncrBy => hash::commands::hincrby,
        CommandId::HIncrByFloat => hash::commands::hincrbyfloat,
        CommandId::HRandField => hash::commands::hrandfield,
        CommandId::HScan => hash::commands::hscan,
        CommandId::HExpire => hash::deadlines::hexpire,
        CommandId::HPExpire => hash::deadlines::hpexpire,
        CommandId::HExpireAt => hash::deadlines::hexpireat,
        CommandId::HPExpireAt => hash::deadlines::hpexpireat,
        CommandId::HPersist => hash::deadlines::hpersist,
        CommandId::HTtl => hash::deadlines::httl,
        CommandId::HPTtl => hash::deadlines::hpttl,
        CommandId::HExpireTime => hash::deadlines::hexpiretime,
        CommandId::HPExpireTime => hash::deadlines::hpexpiretime,
        CommandId::HGetEx => hash::deadlines::hgetex,
        CommandId::HGetDel => hash::deadlines::hgetdel,
        CommandId::HSetEx => hash::deadlines::hsetex,
        _ => return None,
    })
}

const fn of_sets(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::SAdd => set::commands::sadd,
        CommandId::SRem => set::commands::srem,
        CommandId::SIsMember => set::commands::sismember,
        CommandId::SMIsMember => set::commands::smismember,
        CommandId::SCard => set::commands::scard,
        CommandId::SMembers => set::commands::smembers,
        CommandId::SMove => set::commands::smove,
        CommandId::SPop => set::commands::spop,
        CommandId::SRandMember => set::commands::srandmember,
        CommandId::SScan => set::commands::sscan,
        CommandId::SInter => set::algebra::sinter,
        CommandId::SUnion => set::algebra::sunion,
        CommandId::SDiff => set::algebra::sdiff,
        CommandId::SInterStore => set::algebra::sinterstore,
        CommandId::SUnionStore => set::algebra::sunionstore,
        CommandId::SDiffStore => set::algebra::sdiffstore,
        CommandId::SInterCard => set::algebra::sintercard,
        _ => return None,
    })
}

const fn of_sorted_sets(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::ZAdd => zset::commands::zadd,
        CommandId::ZIncrBy => zset::commands::zincrby,
        CommandId::ZRem => zset::commands::zrem,
        CommandId::ZCard => zset::commands::zcard,
        CommandId::ZScore => zset::commands::zscore,
        CommandId::ZMScore => zset::commands::zmscore,
        CommandId::ZRank => zset::commands::zrank,
        CommandId::ZRevRank => zset::commands::zrevrank,
        CommandId::ZScan => zset::commands::zscan,
        CommandId::ZRandMember => zset::commands::zrandmember,
        CommandId::ZRange => zset::ranges::zrange,
        CommandId::ZRevRange => zset::ranges::zrevrange,
        CommandId::ZRangeByScore => zset::ranges::zrangebyscore,
        CommandId::ZRevRangeByScore => zset::ranges::zrevrangebyscore,
        CommandId::ZRangeByLex => zset::ranges::zrangebylex,
        CommandId::ZRevRangeByLex => zset::ranges::zrevrangebylex,
        CommandId::ZRangeStore => zset::ranges::zrangestore,
        CommandId::ZCount => zset::ranges::zcount,
        CommandId::ZLexCount => zset::ranges::zlexcount,
        CommandId::ZRemRangeByRank => zset::ranges::zremrangebyrank,
        CommandId::ZRemRangeByScore => zset::ranges::zremrangebyscore,
        CommandId::ZRemRangeByLex => zset::ranges::zremrangebylex,
        CommandId::ZPopMin => zset::take::zpopmin,
        CommandId::ZPopMax => zset::take::zpopmax,
        CommandId::ZMPop => zset::take::zmpop,
        CommandId::ZUnion => zset::algebra::zunion,
        CommandId::ZInter => zset::algebra::zinter,
        CommandId::ZDiff => zset::algebra::zdiff,
        CommandId::ZUnionStore => zset::algebra::zunionstore,
        CommandId::ZInterStore => zset::algebra::zinterstore,
        CommandId::ZDiffStore => zset::algebra::zdiffstore,
        CommandId::ZInterCard => zset::algebra::zintercard,
        _ => return None,
    })
}

const fn of_lists(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::LPush => list::commands::lpush,
        CommandId::RPush => list::commands::rpush,
        CommandId::LPushX => list::commands::lpushx,
        CommandId::RPushX => list::commands::rpushx,
        CommandId::LPop => list::commands::lpop,
        CommandId::RPop => list::commands::rpop,
        CommandId::LMPop => list::commands::lmpop,
        CommandId::LLen => list::commands::llen,
        CommandId::LMove => list::commands::lmove,
        CommandId::RPopLPush => list::commands::rpoplpush,
        CommandId::LIndex => list::search::lindex,
        CommandId::LSet => list::search::lset,
        CommandId::LRange => list::search::lrange,
        CommandId::LTrim => list::search::ltrim,
        CommandId::LInsert => list::search::linsert,
        CommandId::LRem => list::search::lrem,
        CommandId::LPos => list::search::lpos,
        _ => return None,
    })
}

const fn of_sketches_and_places(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::PfAdd => hyperloglog::pfadd,
        CommandId::PfCount => hyperloglog::pfcount,
        CommandId::PfMerge => hyperloglog::pfmerge,
        CommandId::PfDebug => hyperloglog::pfdebug,
        CommandId::PfSelfTest => hyperloglog::pfselftest,
        CommandId::GeoAdd => geo::geoadd,
        CommandId::GeoDist => geo::geodist,
        CommandId::GeoHash => geo::geohash,
        CommandId::GeoPos => geo::geopos,
        CommandId::GeoRadius | CommandId::GeoRadiusRo => geo::search::georadius,
        CommandId::GeoRadiusByMember | CommandId::GeoRadiusByMemberRo => geo::search::georadiusbymember,
        CommandId::GeoSearch => geo::search::geosearch,
        CommandId::GeoSearchStore => geo::search::geosearchstore,
        _ => return None,
    })
}

const fn of_streams(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::XAdd => stream::add::xadd,
        CommandId::XLen => stream::commands::xlen,
        CommandId::XRange => stream::commands::xrange,
        CommandId::XRevRange => stream::commands::xrevrange,
        CommandId::XDel => stream::delete::xdel,
        CommandId::XDelEx => stream::delete::xdelex,
        CommandId::XAckDel => stream::delete::xackdel,
        CommandId::XNack => stream::release::xnack,
        CommandId::XCfgSet => stream::idempotence::xcfgset,
        CommandId::XIdmpRecord => stream::idempotence::xidmprecord,
        CommandId::XTrim => stream::add::xtrim,
        CommandId::XSetId => stream::commands::xsetid,
        CommandId::XRead => stream::read::xread,
        CommandId::XReadGroup => stream::read::xreadgroup,
        CommandId::KvLastId => stream::read::lastid,
        CommandId::XGroupCreate => stream::group_commands::xgroup_create,
        CommandId::XGroupSetId => stream::group_commands::xgroup_setid,
        CommandId::XGroupDestroy => stream::group_commands::xgroup_destroy,
        CommandId::XGroupCreateConsumer => stream::group_commands::xgroup_createconsumer,
        CommandId::XGroupDelConsumer => stream::group_commands::xgroup_delconsumer,
        CommandId::XGroupHelp => stream::group_commands::xgroup_help,
        CommandId::XAck => stream::group_commands::xack,
        CommandId::XPending => stream::group_commands::xpending,
        CommandId::XClaim => stream::claims::xclaim,
        CommandId::XAutoClaim => stream::claims::xautoclaim,
        CommandId::XInfoStream => stream::info::xinfo_stream,
        CommandId::XInfoGroups => stream::info::xinfo_groups,
        CommandId::XInfoConsumers => stream::info::xinfo_consumers,
        CommandId::XInfoHelp => stream::info::xinfo_help,
        _ => return None,
    })
}

const fn of_those_that_wait(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::BLPop => waiting::blpop,
        CommandId::BRPop => waiting::brpop,
        CommandId::BLMove => waiting::blmove,
        CommandId::BRPopLPush => waiting::brpoplpush,
        CommandId::BLMPop => waiting::blmpop,
        CommandId::BZPopMin => waiting::bzpopmin,
        CommandId::BZPopMax => waiting::bzpopmax,
        CommandId::BZMPop => waiting::bzmpop,
        _ => return None,
    })
}

const fn of_bits(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::SetBit => bits::setbit,
        CommandId::GetBit => bits::getbit,
        CommandId::BitCount => bits::bitcount,
        CommandId::BitPos => bits::bitpos,
        CommandId::BitOp => bits::combine::bitop,
        CommandId::BitField | CommandId::BitFieldRo => bits::field::bitfield,
        _ => return None,
    })
}

const fn of_keys(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::Del | CommandId::Unlink => keys::del,
        CommandId::Exists | CommandId::Touch => keys::exists,
        CommandId::Type => keys::type_of,
        CommandId::Rename => rename::rename,
        CommandId::RenameNx => rename::renamenx,
        CommandId::Copy => rename::copy,
        CommandId::Move => rename::move_to,
        CommandId::Expire => expiry::expire,
        CommandId::PExpire => expiry::pexpire,
        CommandId::ExpireAt => expiry::expireat,
        CommandId::PExpireAt => expiry::pexpireat,
        CommandId::Ttl => expiry::ttl,
        CommandId::PTtl => expiry::pttl,
        CommandId::ExpireTime => expiry::expiretime,
        CommandId::PExpireTime => expiry::pexpiretime,
        CommandId::Persist => expiry::persist,
        CommandId::ObjectEncoding => object::encoding,
        CommandId::ObjectFreq => object::freq,
        CommandId::ObjectHelp => object::help_text,
        CommandId::ObjectIdleTime => object::idletime,
        CommandId::ObjectRefCount => object::refcount,
        CommandId::MemoryUsage => object::memory_usage,
        CommandId::Sort | CommandId::SortRo => sort::sort,
        CommandId::Dump => dump::dump,
        CommandId::Restore | CommandId::RestoreAsking => dump::restore,
        CommandId::KvVersion => versions::version,
        CommandId::KvStamp => versions::stamp,
        CommandId::KvCas => versions::cas,
        CommandId::KvSetting => administer::setting,
        CommandId::KvUser => administer::user,
        CommandId::KvWatch => feed::watch,
        _ => return None,
    })
}

const fn of_walks(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::DbSize => keys::dbsize,
        CommandId::FlushDb => keys::flushdb,
        CommandId::FlushAll => keys::flushall,
        CommandId::SwapDb => rename::swapdb,
        CommandId::RandomKey => random::randomkey,
        CommandId::Scan => scan::scan,
        CommandId::Keys => scan::keys,
        CommandId::KvRange => scan::range,
        _ => return None,
    })
}
