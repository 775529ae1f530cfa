//! The implementation of each command for vector sets.

use dstore_resp::CommandId;

use super::commands::{change, inspect, names, similar};
use super::dump;
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::VAdd => change::add,
        CommandId::VCard => inspect::card,
        CommandId::VDim => inspect::dim,
        CommandId::VEmb => inspect::embedding,
        CommandId::VGetAttr => inspect::attributes,
        CommandId::VInfo => inspect::info,
        CommandId::VIsMember => names::is_member,
        CommandId::VLinks => similar::links,
        CommandId::VRandMember => names::random,
        CommandId::VRange => names::range,
        CommandId::VRem => change::remove,
        CommandId::VSetAttr => change::set_attributes,
        CommandId::VSim => similar::similar,
        CommandId::KvVDump => dump::dump_part,
        CommandId::KvVRestore => dump::restore_part,
        _ => return None,
    })
}
