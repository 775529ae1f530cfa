//! [`Mark`]: the records that an undo keeps beside the old state, about what has happened to its keys since the target time.

use bytes::Bytes;

/// The first byte of every mark's key. No storage key begins with it.
const MARK_TAG: u8 = 0xfe;

/// The kinds of marks. Each mark's key goes on with the storage key that it is about.
#[derive(Clone, Copy)]
pub(super) enum Mark {
    /// The key or definition was deleted after `--keep-after`.
    Deleted,
    /// The stream or definition was written after `--keep-after`.
    Written,
    /// The key was written between the target time and `--keep-after`, which is the time of the mistake.
    WrittenInMistake,
    /// The key or definition was deleted in that time.
    DeletedInMistake,
    /// The key's old value was deleted or replaced as a whole.
    Replaced,
    /// An application has removed the element whose id follows. Without an id: it has removed some element.
    Removed,
    /// The latest version of a record.
    Overlay,
}

impl Mark {
    pub(super) fn key(self, parts: &[&[u8]]) -> Bytes {
        [&[MARK_TAG, self as u8], &parts.concat()[..]].concat().into()
    }
}
