//! Which function evaluates each command on strings.

use dstore_resp::CommandId;

use super::{commands, comparison, counters, increx, lcs};
use crate::eval::evaluation::Handler;

/// The implementation of a command on strings.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::Get => commands::get,
        CommandId::Set => commands::set,
        CommandId::SetEx => commands::setex,
        CommandId::PSetEx => commands::psetex,
        CommandId::GetEx => commands::getex,
        CommandId::GetDel => commands::getdel,
        CommandId::DelIfEq => comparison::delifeq,
        CommandId::DelEx => comparison::delex,
        CommandId::Digest => comparison::digest,
        CommandId::GetSet => commands::getset,
        CommandId::MGet => commands::mget,
        CommandId::MSet => commands::mset,
        CommandId::MSetNx => commands::msetnx,
        CommandId::MSetEx => commands::msetex,
        CommandId::SetNx => commands::setnx,
        CommandId::Append => commands::append,
        CommandId::StrLen => commands::strlen,
        CommandId::GetRange | CommandId::SubStr => commands::getrange,
        CommandId::SetRange => commands::setrange,
        CommandId::Lcs => lcs::lcs,
        CommandId::Incr => counters::incr,
        CommandId::Decr => counters::decr,
        CommandId::IncrBy => counters::incrby,
        CommandId::DecrBy => counters::decrby,
        CommandId::IncrByFloat => counters::incrbyfloat,
        CommandId::IncrEx => increx::increx,
        _ => return None,
    })
}
