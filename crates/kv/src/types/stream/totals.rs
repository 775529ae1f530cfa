//! [`Totals`]: what a stream counts.

use std::cmp::Ordering;

use dstore_rdb::StreamId;

use super::ids::MIN;

/// Totals of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Number of existing entries.
    pub(crate) entries: u64,
    /// Number of entries ever added.
    pub(crate) added: u64,
    /// New entries must have a higher id.
    pub(crate) last_id: StreamId,
    /// The id of the first entry; 0-0 if there are none.
    pub(crate) first_id: StreamId,
    /// The highest id of an entry deleted individually, not by trimming.
    pub(crate) deleted_id: StreamId,
}

impl Totals {
    /// Whether single entries from an id on may have been deleted, which makes counting impossible.
    pub(super) fn has_gap_from(&self, id: StreamId) -> bool {
        self.entries > 0 && self.deleted_id != MIN && id <= self.deleted_id
    }

    /// How many of all entries ever added have ids up to this one. Known at both ends, and anywhere if no entry is missing in between.
    pub(super) fn read_up_to(&self, id: StreamId) -> Option<u64> {
        if self.added == 0 || (self.entries == 0 && id <= self.last_id) {
            return Some(self.added);
        }
        if id != MIN && id < self.deleted_id {
            return None;
        }
        if id >= self.last_id {
            return (id == self.last_id).then_some(self.added);
        }
        if self.deleted_id != MIN && self.deleted_id >= self.first_id {
            return None;
        }
        let before_first = self.added.wrapping_sub(self.entries);
        match id.cmp(&self.first_id) {
            Ordering::Less => Some(before_first),
            Ordering::Equal => Some(before_first.wrapping_add(1)),
            Ordering::Greater => None,
        }
    }
}
