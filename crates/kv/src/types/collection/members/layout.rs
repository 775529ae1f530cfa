//! [`Layout`]: the part of a collection's head that says where its members are.
//!
//! ```text
//! flags, with 0x40 | seed (u64) | paged (u64) | single (u64) | depth (u8) | [converted (u64) | merged (u64), flag 0x20] | the type's fields
//! ```
//!
//! A head without flag 0x40 has no layout: see [`unpaged`](super::unpaged).

use std::hash::Hasher;

use bytes::Buf;
use dstore_storage::layout::head::{Head, Kind};
use siphasher::sip::SipHasher13;
use smallvec::SmallVec;

use super::page::{HASHES, Prefix};
use crate::types::collection::records::concat_short;

const FLAG_LAYOUT: u8 = 0x40;
/// The head has the positions of an unfinished conversion.
const FLAG_CONVERTING: u8 = 0x20;
const FLAG_TOMBSTONES: u8 = 0x10;

/// See the [module](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// Keys the hash, so members that collide in one collection do not collide in others. A copy keeps it.
    pub(super) seed: u64,
    /// The numbers of entries in pages, and of single members. For a sorted set they are upper bounds: its sweep leaves the head alone.
    pub(super) paged: u64,
    pub(super) single: u64,
    /// Only members with a lower hash may be in pages.
    pub(super) converted: u64,
    /// Below this hash, all short members are in pages, and there is no tombstone. `merged <= converted`.
    pub(super) merged: u64,
    /// Whether there may be tombstones from `merged` on. It is flag 0x10.
    pub(super) has_tombstones: bool,
    /// The depth at which a lookup tries first. Any value is correct.
    pub(super) depth: u8,
}

/// Whether the head of a large collection has a layout. Its records then do not depend on its generation.
pub(crate) fn has_layout(kind: Kind, behind_head: &[u8]) -> bool {
    has_members(kind) && behind_head.first().is_some_and(|flags| flags & FLAG_LAYOUT != 0)
}

/// The number of members of a large hash, set or sorted set. Each of them has it as its first own field.
pub(crate) fn member_count(head: &Head, behind_head: &[u8]) -> Option<u64> {
    let generation = head.generation.filter(|_| has_members(head.kind))?;
    Layout::decode(generation, behind_head)?.2.try_get_u64().ok()
}

fn has_members(kind: Kind) -> bool {
    matches!(kind, Kind::Hash | Kind::Set | Kind::SortedSet)
}

impl Layout {
    /// The layout of a new, empty collection.
    pub(super) fn new(generation: u64) -> Layout {
        let (converted, merged) = (HASHES, HASHES);
        Layout { seed: generation, paged: 0, single: 0, converted, merged, has_tombstones: false, depth: 0 }
    }

    /// Splits the bytes behind a head into the layout, the type's flags and the type's fields.
    pub(super) fn decode(generation: u64, behind_head: &[u8]) -> Option<(Layout, u8, &[u8])> {
        let (&flags, mut rest) = behind_head.split_first()?;
        if flags & FLAG_LAYOUT == 0 {
            return Some((Layout::unpaged(generation), flags, rest));
        }
        let mut layout = Layout {
            seed: rest.try_get_u64().ok()?,
            paged: rest.try_get_u64().ok()?,
            single: rest.try_get_u64().ok()?,
            converted: HASHES,
            merged: HASHES,
            has_tombstones: flags & FLAG_TOMBSTONES != 0,
            depth: rest.try_get_u8().ok().filter(|depth| *depth <= Prefix::DEPTH_MAX)?,
        };
        if flags & FLAG_CONVERTING != 0 {
            layout.converted = rest.try_get_u64().ok()?;
            layout.merged = rest.try_get_u64().ok()?;
        }
        Some((layout, flags & !(FLAG_LAYOUT | FLAG_CONVERTING | FLAG_TOMBSTONES), rest))
    }

    /// The inverse of [`Layout::decode`].
    pub(super) fn encode(&self, flags: u8, fields: &[u8]) -> SmallVec<[u8; 64]> {
        let counts = [self.seed, self.paged, self.single].map(u64::to_be_bytes);
        if !self.has_pages() {
            concat_short([&[flags], fields])
        } else if self.merged >= HASHES {
            concat_short([&[flags | FLAG_LAYOUT], counts.as_flattened(), &[self.depth], fields])
        } else {
            let flags = flags | FLAG_LAYOUT | FLAG_CONVERTING | if self.has_tombstones { FLAG_TOMBSTONES } else { 0 };
            let positions = [self.converted, self.merged].map(u64::to_be_bytes);
            concat_short([&[flags], counts.as_flattened(), &[self.depth], positions.as_flattened(), fields])
        }
    }

    /// Whether any member may go into a page.
    pub(super) fn has_pages(&self) -> bool {
        self.converted > 0
    }

    /// Whether the pages have all members, and nothing else.
    pub(super) fn has_only_pages(&self) -> bool {
        self.single == 0 && self.merged == HASHES
    }

    pub(super) fn hash(&self, name: &[u8]) -> u32 {
        let mut hasher = SipHasher13::new_with_keys(self.seed, 0);
        hasher.write(name);
        hasher.finish() as u32
    }
}
