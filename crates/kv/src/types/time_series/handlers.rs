//! The implementation of each command for time series.

use dstore_resp::CommandId;

use super::commands::{create, filtered, parts, read, rules, write};
use super::index;
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::TsAdd => write::add,
        CommandId::TsAlter => create::alter,
        CommandId::TsCreate => create::create,
        CommandId::TsCreateRule => rules::create,
        CommandId::TsDecrBy | CommandId::TsIncrBy => write::increment,
        CommandId::TsDel => write::delete,
        CommandId::TsDeleteRule => rules::delete,
        CommandId::TsGet => read::get,
        CommandId::TsInfo => read::info,
        CommandId::TsMAdd => write::add_many,
        CommandId::TsMGet => filtered::get,
        CommandId::TsMRange | CommandId::TsMRevRange => filtered::range,
        CommandId::TsQueryIndex => filtered::keys,
        CommandId::TsRange | CommandId::TsRevRange => read::range,
        CommandId::KvTsBackfill => parts::backfill,
        CommandId::KvTsDump => parts::dump,
        CommandId::KvTsMerge => parts::merge,
        CommandId::KvTsRestore => parts::restore,
        CommandId::KvTsUnlist => index::unlist,
        _ => return None,
    })
}
