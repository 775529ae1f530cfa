//! The implementation of each command for Bloom filters.

use dstore_resp::CommandId;

use super::commands;
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::BfAdd | CommandId::BfMAdd => commands::add,
        CommandId::BfCard => commands::card,
        CommandId::BfDebug => commands::debug,
        CommandId::BfExists | CommandId::BfMExists => commands::exists,
        CommandId::BfInfo => commands::info,
        CommandId::BfInsert => commands::insert,
        CommandId::BfLoadChunk => commands::load_chunk,
        CommandId::BfReserve => commands::reserve,
        CommandId::BfScanDump => commands::scan_dump,
        _ => return None,
    })
}
