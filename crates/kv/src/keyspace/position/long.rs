//! Cursors of up to 63 bits, which nodes of every version understand.
//!
//! ```text
//! bit 63, 62     0 0                          (0 1 is a cursor of the node's table, see `cursors.rs`)
//! then           zeros, and a 1 that begins the path
//! path           0 bbbbbbbb                   the next byte
//!                1 nnnn                       n + 1 bytes that all keys here share: those of the first key are meant
//! ```

use super::path::{Anchor, Step, shared_len};
use crate::eval::error::ViewError;
use crate::eval::view::View;

/// Number of bits for the path.
const PATH_BITS: u32 = 61;
/// The first bit that such a cursor never has.
const CURSOR_BITS: u32 = PATH_BITS + 1;

const BYTE_ITEM_BITS: u32 = 9;
const SHARED_ITEM_BITS: u32 = 5;
/// Maximum number of shared bytes per item.
const SHARED_BYTES_MAX: usize = 16;

/// Maximum searches for shared bytes while encoding; each takes two lookups. Three cover the beginning, the part after
/// the byte that distinguishes families of keys, and one more.
const LOOKS: u32 = 3;

/// A path under construction.
struct Path {
    bits: u64,
    used: u32,
}

impl Path {
    /// Adds an item if there is room.
    fn push(&mut self, item: u64, bits: u32) -> bool {
        let fits = self.used + bits <= PATH_BITS;
        if fits {
            self.bits = self.bits << bits | item;
            self.used += bits;
        }
        fits
    }
}

/// The cursor for the longest encodable prefix of `user_key`, which is a key of this database.
pub(super) fn encode(view: &dyn View, db: u8, user_key: &[u8]) -> Result<Anchor, ViewError> {
    let mut path = Path { bits: 1, used: 0 };
    let mut at = 0;
    let mut looks = LOOKS;
    'path: while at < user_key.len() {
        if looks > 0 {
            looks -= 1;
            let shared = shared_len(view, db, &user_key[..at])?;
            while at < shared {
                let count = (shared - at).min(SHARED_BYTES_MAX);
                if !path.push(0b1_0000 | (count as u64 - 1), SHARED_ITEM_BITS) {
                    break 'path;
                }
                at += count;
            }
        }
        match user_key.get(at) {
            Some(byte) if path.push(u64::from(*byte), BYTE_ITEM_BITS) => at += 1,
            _ => break,
        }
    }
    Ok(Anchor { cursor: path.bits, prefix: user_key[..at].to_vec() })
}

/// A cursor that names an entry of a table.
pub(super) fn stored(random: u64) -> u64 {
    random >> 2 | 1 << CURSOR_BITS
}

/// The path of a cursor, if it has one.
pub(super) fn parse(cursor: u64) -> Option<Vec<Step>> {
    let mut left = cursor.checked_ilog2().filter(|highest| *highest < CURSOR_BITS)?;
    let step = || {
        let shared = cursor >> left.checked_sub(1)? & 1 == 1;
        left = left.checked_sub(if shared { SHARED_ITEM_BITS } else { BYTE_ITEM_BITS })?;
        Some(if shared {
            Step::Shared((cursor >> left & 0xF) as usize + 1)
        } else {
            Step::Byte((cursor >> left) as u8)
        })
    };
    Some(std::iter::from_fn(step).collect())
}
