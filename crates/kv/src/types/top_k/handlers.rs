//! The implementation of each command for top-k sketches.

use dstore_resp::CommandId;

use super::commands;
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::TopKAdd | CommandId::TopKIncrBy => commands::add,
        CommandId::TopKCount => commands::count_items,
        CommandId::TopKInfo => commands::info,
        CommandId::TopKList => commands::list,
        CommandId::TopKQuery => commands::query,
        CommandId::TopKReserve => commands::reserve,
        _ => return None,
    })
}
