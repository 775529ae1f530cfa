//! The implementation of each command for suggestions.

use dstore_resp::CommandId;

use super::commands;
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::FtSugAdd => commands::add,
        CommandId::FtSugDel => commands::delete,
        CommandId::FtSugGet => commands::get,
        CommandId::FtSugLen => commands::len,
        _ => return None,
    })
}
