//! [`Detached`]: the queue of pages that a bulk removal has left to the sweep.
//!
//! The records of members are ordered by hash, so deleting those of a range of scores takes one write each. A bulk removal therefore only
//! takes whole pages out of the counts, and queues their places. The sweep deletes these *detached* pages later, with their members.
//!
//! ```text
//! table 11:                  =  first list (u64) | bytes of it that are done (u64) | next list (u64)
//! table 11: list (u64)       =  length (u64) | place of a page ...
//! ```
//!
//! Invariants:
//!
//! 1. The counted pages are the truth. A member's record that they do not confirm is *stale*.
//! 2. A stale record has its member and score in a detached page, and the queue has the place of that page. So without a queue, no record
//!    is stale. A new page that needs the place of a detached one deletes that first.
//! 3. While there is a queue, the head has a flag, and the expiry index names the queue's first record. The sweep never writes the head, so
//!    no client notices it; the next write of the set clears the flag.

use bytes::Bytes;

use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::{Records, Table};

/// A list ends with the place that reaches this size. Keeps it within the cache for small records.
const LIST_BYTES: usize = 3 << 10;

/// See the [module](self). It has the lists `first..next`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Detached {
    first: u64,
    done_bytes: u64,
    next: u64,
}

impl Detached {
    pub(super) fn read(records: &Records<'_>) -> Result<Detached, Stop> {
        let Some(stored) = records.get(Table::Detached, &[])? else { return Ok(Detached::default()) };
        let (&[first, done_bytes, next], []) = stored.as_chunks() else { return Err(Record::corrupt(&stored)) };
        let [first, done_bytes, next] = [first, done_bytes, next].map(u64::from_be_bytes);
        Ok(Detached { first, done_bytes, next })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first >= self.next
    }

    /// Adds places at the end.
    pub(super) fn extend(&mut self, records: &mut Records<'_>, places: &[Vec<u8>]) {
        let mut list = Vec::new();
        for (index, place) in places.iter().enumerate() {
            list.extend_from_slice(&(place.len() as u64).to_be_bytes());
            list.extend_from_slice(place);
            if list.len() >= LIST_BYTES || index + 1 == places.len() {
                records.put_parts(Table::Detached, &self.next.to_be_bytes(), &[&list]);
                self.next += 1;
                list.clear();
            }
        }
        self.store(records);
    }

    /// The first place. A counted page may have it by now, or none.
    pub(super) fn front(&self, records: &Records<'_>) -> Result<Option<Bytes>, Stop> {
        if self.is_empty() { Ok(None) } else { Ok(Some(self.split_first(records)?.0)) }
    }

    /// Drops the first place.
    pub(super) fn pop_front(&mut self, records: &mut Records<'_>) -> Result<(), Stop> {
        let (place, ends_list) = self.split_first(records)?;
        self.done_bytes += (size_of::<u64>() + place.len()) as u64;
        if ends_list {
            records.remove(Table::Detached, &self.first.to_be_bytes());
            (self.first, self.done_bytes) = (self.first + 1, 0);
        }
        self.store(records);
        Ok(())
    }

    /// The first place, and whether it is the last of its list.
    fn split_first(&self, records: &Records<'_>) -> Result<(Bytes, bool), Stop> {
        let split = |list: Bytes| {
            let (len, rest) = list.get(usize::try_from(self.done_bytes).ok()?..)?.split_first_chunk()?;
            let (place, rest) = rest.split_at_checked(usize::try_from(u64::from_be_bytes(*len)).ok()?)?;
            Some((list.slice_ref(place), rest.is_empty()))
        };
        let number = self.first.to_be_bytes();
        records.get(Table::Detached, &number)?.and_then(split).ok_or_else(|| Record::corrupt(&number))
    }

    fn store(&self, records: &mut Records<'_>) {
        if self.is_empty() {
            return records.remove(Table::Detached, &[]);
        }
        let fields = [self.first, self.done_bytes, self.next].map(u64::to_be_bytes);
        records.put_parts(Table::Detached, &[], &[fields.as_flattened()]);
    }
}
