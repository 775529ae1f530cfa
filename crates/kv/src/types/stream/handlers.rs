//! Which function evaluates each command on streams.

use dstore_resp::CommandId;

use super::{add, claims, commands, delete, group_commands, idempotence, info, merge, read, release};
use crate::eval::evaluation::Handler;

/// The implementation of a command on streams.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::XAdd => add::xadd,
        CommandId::XLen => commands::xlen,
        CommandId::XRange => commands::xrange,
        CommandId::XRevRange => commands::xrevrange,
        CommandId::XDel => delete::xdel,
        CommandId::XDelEx => delete::xdelex,
        CommandId::XAckDel => delete::xackdel,
        CommandId::XNack => release::xnack,
        CommandId::XCfgSet => idempotence::xcfgset,
        CommandId::XIdmpRecord => idempotence::xidmprecord,
        CommandId::XTrim => add::xtrim,
        CommandId::XSetId => commands::xsetid,
        CommandId::XRead => read::xread,
        CommandId::XReadGroup => read::xreadgroup,
        CommandId::KvLastId => read::lastid,
        CommandId::KvXMerge => merge::xmerge,
        CommandId::XGroupCreate => group_commands::xgroup_create,
        CommandId::XGroupSetId => group_commands::xgroup_setid,
        CommandId::XGroupDestroy => group_commands::xgroup_destroy,
        CommandId::XGroupCreateConsumer => group_commands::xgroup_createconsumer,
        CommandId::XGroupDelConsumer => group_commands::xgroup_delconsumer,
        CommandId::XGroupHelp => group_commands::xgroup_help,
        CommandId::XAck => group_commands::xack,
        CommandId::XPending => group_commands::xpending,
        CommandId::XClaim => claims::xclaim,
        CommandId::XAutoClaim => claims::xautoclaim,
        CommandId::XInfoStream => info::xinfo_stream,
        CommandId::XInfoGroups => info::xinfo_groups,
        CommandId::XInfoConsumers => info::xinfo_consumers,
        CommandId::XInfoHelp => info::xinfo_help,
        _ => return None,
    })
}
