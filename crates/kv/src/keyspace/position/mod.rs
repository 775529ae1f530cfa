//! SCAN cursors that encode their position, so that any node can continue the scan.
//!
//! A cursor is a number, while a position is a key and therefore longer. But a scan may resume slightly *before* the
//! point where it stopped, and most of a key is shared with its neighbours. So a cursor encodes a path through the
//! keys, from the first byte on (`path.rs`). There are two forms, and both are always accepted:
//!
//! | form | bits | handed out |
//! |---|---|---|
//! | `short.rs` | 53, so that a double holds it | from feature level 5 on |
//! | `long.rs` | 63 | below that level: an older node would misread a short cursor, and skip keys |
//!
//! A short cursor also tells about when its scan began (`start.rs`), so that the scan ends although keys keep coming.

mod long;
mod path;
mod short;
mod start;

pub(crate) use self::path::{Anchor, Path};
pub(crate) use self::start::Start;
use crate::eval::context::Features;
use crate::eval::error::ViewError;
use crate::eval::view::View;

/// The range that has all keys of clients.
const USER_RANGE: u32 = 1;

/// The form of the cursors that are handed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CursorForm {
    /// Up to 63 bits, which nodes of every version understand.
    Long,
    /// Up to 53 bits.
    Short,
}

impl CursorForm {
    pub(crate) fn of(features: Features) -> CursorForm {
        if features.has_short_cursors { CursorForm::Short } else { CursorForm::Long }
    }

    /// A cursor for a prefix of `next`, the key after `last`. The prefix tells the two apart if the cursor has room. A `start`
    /// takes some of that room.
    pub(crate) fn encode(
        self,
        view: &dyn View,
        db: u8,
        (last, next): (&[u8], &[u8]),
        start: Option<Start>,
    ) -> Result<Anchor, ViewError> {
        match self {
            CursorForm::Long => long::encode(view, db, next),
            CursorForm::Short => {
                let needed = (path::common_len(last, next) + 1).min(next.len());
                short::encode(view, db, USER_RANGE, &next[..needed], start.map(Start::level))
            }
        }
    }

    /// How a random number becomes a cursor that names an entry of the node's table.
    pub(crate) fn stored(self) -> fn(u64) -> u64 {
        match self {
            CursorForm::Long => long::stored,
            CursorForm::Short => |random| short::stored(USER_RANGE, random),
        }
    }
}

/// The path of a cursor and the level of its [`Start`]; none if it has no path through this range.
pub(crate) fn decode(cursor: u64) -> Option<(Path, Option<u8>)> {
    if !short::is_short(cursor) {
        return Some((Path(long::parse(cursor)?), None));
    }
    let parsed = short::parse(cursor).filter(|parsed| parsed.range == USER_RANGE)?;
    Some((Path(parsed.path?), parsed.level))
}
