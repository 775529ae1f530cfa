//! [`Heap`]: the list of a top-k sketch. It is the end of the sketch's array, and its items have records of their own.

use bytes::Bytes;
use dstore_rdb::TopKEntry;

use crate::eval::stop::Stop;
use crate::types::collection::records::Table;
use crate::types::sketch::StoredSketch;

pub(super) const ENTRY_BYTES: usize = 12;
/// The id of a free entry.
const FREE: u32 = 0;

/// A binary heap with the lowest count first. As in Redis, finding an item takes a pass over all entries.
pub(super) struct Heap {
    /// Where the entries begin in the array.
    start: u64,
    /// The highest id that was given out. An item that is pushed out leaves its id to its successor.
    ids: u32,
    /// A copy of all entries, from the first time that they are needed.
    entries: Vec<Entry>,
}

#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub(super) fingerprint: u32,
    pub(super) count: u32,
    id: u32,
}

impl Entry {
    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Entry {
        let word = |at: usize| u32::from_le_bytes(bytes.as_chunks().0[at]);
        Entry { fingerprint: word(0), count: word(1), id: word(2) }
    }

    /// Its item; none if it is free.
    pub(super) fn item(&self, sketch: &StoredSketch<'_>) -> Result<Option<Bytes>, Stop> {
        if self.id == FREE {
            return Ok(None);
        }
        let records = sketch.array.records().ok_or_else(|| sketch.corrupt())?;
        records.get(Table::TopItems, &self.id.to_be_bytes())?.map(Some).ok_or_else(|| sketch.corrupt())
    }
}

impl Heap {
    pub(super) fn new(start: u64, ids: u32) -> Heap {
        Heap { start, ids, entries: Vec::new() }
    }

    pub(super) fn ids(&self) -> u32 {
        self.ids
    }

    pub(super) fn entries(&mut self, sketch: &StoredSketch<'_>) -> Result<&[Entry], Stop> {
        if self.entries.is_empty() {
            let bytes = sketch.array.to_vec(self.start..sketch.array.len())?;
            self.entries = bytes.as_chunks().0.iter().map(Entry::decode).collect();
        }
        Ok(&self.entries)
    }

    pub(super) fn lowest_count(&self, sketch: &StoredSketch<'_>) -> Result<u32, Stop> {
        match self.entries.first() {
            Some(lowest) => Ok(lowest.count),
            None => Ok(Entry::decode(&sketch.array.get(self.start)?).count),
        }
    }

    pub(super) fn position(
        &mut self,
        sketch: &StoredSketch<'_>,
        item: &[u8],
        fingerprint: u32,
    ) -> Result<Option<usize>, Stop> {
        let entries = self.entries(sketch)?;
        sketch.array.spend(entries.len() + item.len())?;
        for (at, entry) in entries.iter().enumerate().filter(|(_, entry)| entry.fingerprint == fingerprint) {
            if entry.item(sketch)?.is_some_and(|listed| listed == item) {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Sets the count of an item. One that is not listed takes the place of the lowest, which is returned.
    pub(super) fn put(
        &mut self,
        sketch: &mut StoredSketch<'_>,
        item: &Bytes,
        fingerprint: u32,
        count: u32,
    ) -> Result<Option<Bytes>, Stop> {
        if let Some(at) = self.position(sketch, item, fingerprint)? {
            return self.sift_down(sketch, at, Entry { count, ..self.entries[at] }).map(|()| None);
        }
        let lowest = self.entries[0];
        let expelled = lowest.item(sketch)?;
        let id = self.store_item(sketch, lowest.id, item)?;
        self.sift_down(sketch, 0, Entry { fingerprint, count, id }).map(|()| expelled)
    }

    /// Stores an item under an id, or under a new one if that is `FREE`. Returns the id.
    fn store_item(&mut self, sketch: &mut StoredSketch<'_>, id: u32, item: &[u8]) -> Result<u32, Stop> {
        self.ids += u32::from(id == FREE);
        let id = if id == FREE { self.ids } else { id };
        let Some(records) = sketch.array.records_mut() else { return Err(sketch.corrupt()) };
        records.put_parts(Table::TopItems, &id.to_be_bytes(), &[item]);
        records.hold(0)?;
        Ok(id)
    }

    /// Puts an entry at a position, or below it. As in Redis, only the first step passes an equal count.
    fn sift_down(&mut self, sketch: &mut StoredSketch<'_>, start: usize, entry: Entry) -> Result<(), Stop> {
        let mut at = start;
        loop {
            let children = self.entries.iter().enumerate().skip(2 * at + 1).take(2);
            match children.min_by_key(|(_, child)| child.count) {
                Some((below, &child)) if child.count < entry.count || (child.count == entry.count && at == start) => {
                    self.set(sketch, at, child)?;
                    at = below;
                }
                _ => return self.set(sketch, at, entry),
            }
        }
    }

    fn set(&mut self, sketch: &mut StoredSketch<'_>, at: usize, entry: Entry) -> Result<(), Stop> {
        self.entries[at] = entry;
        let words = [entry.fingerprint, entry.count, entry.id].map(u32::to_le_bytes);
        sketch.array.write(self.start + (at * ENTRY_BYTES) as u64, words.as_flattened())
    }

    /// Fills the heap of a new sketch with these k entries.
    pub(super) fn restore(&mut self, sketch: &mut StoredSketch<'_>, entries: &[TopKEntry]) -> Result<(), Stop> {
        self.entries(sketch)?;
        for (at, TopKEntry { fingerprint, count, item }) in entries.iter().enumerate() {
            let id = item.as_ref().map_or(Ok(FREE), |item| self.store_item(sketch, FREE, item))?;
            self.set(sketch, at, Entry { fingerprint: *fingerprint, count: *count, id })?;
        }
        Ok(())
    }
}
