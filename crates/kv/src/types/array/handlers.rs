//! Which function evaluates each command on arrays.

use dstore_resp::CommandId;

use super::{aggregate, commands, grep, info, ring};
use crate::eval::evaluation::Handler;

/// The implementation of a command on arrays.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::ArCount => commands::arcount,
        CommandId::ArDel => commands::ardel,
        CommandId::ArDelRange => commands::ardelrange,
        CommandId::ArGet => commands::arget,
        CommandId::ArGetRange => commands::argetrange,
        CommandId::ArGrep => grep::argrep,
        CommandId::ArInfo => info::arinfo,
        CommandId::ArInsert => ring::arinsert,
        CommandId::ArLastItems => ring::arlastitems,
        CommandId::ArLen => commands::arlen,
        CommandId::ArMGet => commands::armget,
        CommandId::ArMSet => commands::armset,
        CommandId::ArNext => ring::arnext,
        CommandId::ArOp => aggregate::arop,
        CommandId::ArRing => ring::arring,
        CommandId::ArScan => commands::arscan,
        CommandId::ArSeek => ring::arseek,
        CommandId::ArSet => commands::arset,
        _ => return None,
    })
}
