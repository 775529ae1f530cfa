//! Which function evaluates each JSON command.

use dstore_resp::CommandId;

use super::commands::{arrays, get, inspect, remove, scalars, set};
use crate::eval::evaluation::Handler;

/// The implementation of a JSON command.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::JsonArrAppend => arrays::arrappend,
        CommandId::JsonArrIndex => arrays::arrindex,
        CommandId::JsonArrInsert => arrays::arrinsert,
        CommandId::JsonArrLen => inspect::arrlen,
        CommandId::JsonArrPop => arrays::arrpop,
        CommandId::JsonArrTrim => arrays::arrtrim,
        CommandId::JsonClear => remove::clear,
        CommandId::JsonDebugHelp => inspect::debug_help,
        CommandId::JsonDebugMemory => inspect::debug_memory,
        CommandId::JsonDel | CommandId::JsonForget => remove::del,
        CommandId::JsonGet => get::get,
        CommandId::JsonMerge | CommandId::JsonSet => set::set,
        CommandId::JsonMGet => get::mget,
        CommandId::JsonMSet => set::mset,
        CommandId::JsonNumIncrBy | CommandId::JsonNumMultBy | CommandId::JsonNumPowBy => scalars::calculate,
        CommandId::JsonObjKeys => inspect::objkeys,
        CommandId::JsonObjLen => inspect::objlen,
        CommandId::JsonResp => inspect::resp,
        CommandId::JsonStrAppend => scalars::strappend,
        CommandId::JsonStrLen => inspect::strlen,
        CommandId::JsonToggle => scalars::toggle,
        CommandId::JsonType => inspect::type_of,
        _ => return None,
    })
}
