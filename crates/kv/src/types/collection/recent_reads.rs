//! [`RecentReads`]: the sizes of the records that a command has last read from a collection.
//!
//! A command mostly writes records that it has just read. So it knows by how much the data grows, and the range need not look them up again.

use std::cell::Cell;

use crate::eval::size::plain_size;

/// Moving a member of a sorted set reads about so many records before it writes the first.
const READS_MAX: usize = 8;

/// A record is remembered only if its key has at most so many bytes after the table's number.
const PLACE_BYTES_MAX: usize = 16;

/// Tells a record from the others of its collection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordName {
    /// The end of its key, which has all that follows the table's number.
    end: [u8; PLACE_BYTES_MAX],
    table: u8,
    place_len: u8,
}

impl RecordName {
    /// No table has the number 0.
    const NONE: RecordName = RecordName { end: [0; PLACE_BYTES_MAX], table: 0, place_len: 0 };

    /// None if the key is too long, or too short.
    #[inline]
    pub(super) fn of(key: &[u8], prefix_len: usize) -> Option<RecordName> {
        let (&table, place) = key[prefix_len..].split_first().filter(|(_, place)| place.len() <= PLACE_BYTES_MAX)?;
        Some(RecordName { end: *key.last_chunk()?, table, place_len: place.len() as u8 })
    }
}

/// See the [module](self).
pub(super) struct RecentReads {
    sizes: [Cell<(RecordName, u32)>; READS_MAX],
    count: Cell<usize>,
}

impl RecentReads {
    #[inline]
    pub(super) fn new() -> RecentReads {
        RecentReads { sizes: [const { Cell::new((RecordName::NONE, 0)) }; READS_MAX], count: Cell::new(0) }
    }

    /// Notes a record that was read, and the length of its value if it exists.
    #[inline]
    pub(super) fn note(&self, key: &[u8], prefix_len: usize, value_len: Option<usize>) {
        if let Some(name) = RecordName::of(key, prefix_len)
            && let Ok(size) = u32::try_from(plain_size(key.len(), value_len))
        {
            self.sizes[self.count.get() % READS_MAX].set((name, size));
            self.count.update(|count| count.wrapping_add(1));
        }
    }

    /// The size of a record, if it was read lately.
    #[inline]
    pub(super) fn size_of(&self, name: RecordName) -> Option<u64> {
        self.sizes.iter().map(Cell::get).find(|(known, _)| *known == name).map(|(_, size)| size.into())
    }
}
