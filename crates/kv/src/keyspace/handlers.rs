//! Which function evaluates each command that is not about one type.

use dstore_resp::CommandId;

use super::{
    administer, dump, expiry, feed, keys, object, random, receipts, rename, scan, sizes, sort, versions, waiting,
};
use crate::eval::evaluation::Handler;

/// The implementation of a command that is not about one type.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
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
        CommandId::KvReceipt => receipts::adopt,
        CommandId::KvWatch => feed::watch,
        CommandId::DbSize => keys::dbsize,
        CommandId::FlushDb => keys::flushdb,
        CommandId::FlushAll => keys::flushall,
        CommandId::SwapDb => rename::swapdb,
        CommandId::RandomKey => random::randomkey,
        CommandId::Scan => scan::scan,
        CommandId::Keys => scan::keys,
        CommandId::KvRange => scan::range,
        CommandId::KvSizes => sizes::sizes,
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
