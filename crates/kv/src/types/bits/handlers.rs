//! Which function evaluates each command on bits.

use dstore_resp::CommandId;

use super::{bitcount, bitpos, combine, field, getbit, setbit};
use crate::eval::evaluation::Handler;

/// The implementation of a command on bits.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::SetBit => setbit,
        CommandId::GetBit => getbit,
        CommandId::BitCount => bitcount,
        CommandId::BitPos => bitpos,
        CommandId::BitOp => combine::bitop,
        CommandId::BitField | CommandId::BitFieldRo => field::bitfield,
        _ => return None,
    })
}
