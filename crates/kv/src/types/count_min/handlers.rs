//! The implementation of each command for count-min sketches.

use dstore_resp::CommandId;

use super::commands;
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::CmsIncrBy => commands::increment,
        CommandId::CmsInfo => commands::info,
        CommandId::CmsInitByDim | CommandId::CmsInitByProb => commands::create,
        CommandId::CmsMerge => commands::merge,
        CommandId::CmsQuery => commands::query,
        _ => return None,
    })
}
