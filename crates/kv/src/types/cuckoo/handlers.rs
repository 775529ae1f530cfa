//! The implementation of each command for cuckoo filters.

use dstore_resp::CommandId;

use super::commands;
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::CfAdd | CommandId::CfAddNx => commands::add,
        CommandId::CfCompact => commands::compact,
        CommandId::CfCount => commands::count_item,
        CommandId::CfDebug => commands::debug,
        CommandId::CfDel => commands::delete,
        CommandId::CfExists | CommandId::CfMExists => commands::exists,
        CommandId::CfInfo => commands::info,
        CommandId::CfInsert | CommandId::CfInsertNx => commands::insert,
        CommandId::CfLoadChunk => commands::load_chunk,
        CommandId::CfReserve => commands::reserve,
        CommandId::CfScanDump => commands::scan_dump,
        _ => return None,
    })
}
