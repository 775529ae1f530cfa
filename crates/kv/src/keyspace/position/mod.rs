//! SCAN cursors that encode their position, so that any node can continue the scan.
//!
//! A cursor is a number, while a position is a key and therefore longer. But a scan may resume slightly *before* the
//! point where it stopped, and most of a key is shared with its neighbours. So a cursor encodes a path through the
//! keys, from the first byte on (`path.rs`). It has 53 bits, so that a double holds it (`bits.rs`).
//!
//! A cursor also tells about when its scan began (`start.rs`), so that the scan ends although keys keep coming.

mod bits;
mod path;
mod start;

pub(crate) use self::path::{Anchor, Path};
pub(crate) use self::start::Start;
use crate::eval::error::ViewError;
use crate::eval::view::View;

/// The range that has all keys of clients.
const USER_RANGE: u32 = 1;

/// A cursor for a prefix of `next`, the key after `last`. The prefix tells the two apart if the cursor has room. A `start`
/// takes some of that room.
pub(crate) fn encode(
    view: &dyn View,
    db: u8,
    (last, next): (&[u8], &[u8]),
    start: Option<Start>,
) -> Result<Anchor, ViewError> {
    let needed = (path::common_len(last, next) + 1).min(next.len());
    bits::encode(view, db, USER_RANGE, &next[..needed], start.map(Start::level))
}

/// Turns a random number into a cursor that names an entry of the node's table.
pub(crate) fn stored(random: u64) -> u64 {
    bits::stored(USER_RANGE, random)
}

/// The path of a cursor and the level of its [`Start`]; none if it has no path through this range.
pub(crate) fn decode(cursor: u64) -> Option<(Path, Option<u8>)> {
    if !bits::is_well_formed(cursor) {
        return None;
    }
    let parsed = bits::parse(cursor).filter(|parsed| parsed.range == USER_RANGE)?;
    Some((Path(parsed.path?), parsed.level))
}
