//! Cuckoo filters (Fan and others, 2014), with Redis's hashes and its order of moves. So a filter has the same bytes here and there.
//!
//! A filter is a [sketch](super::sketch) whose header is a [`CuckooHeader`]. An item is a fingerprint of one byte, in one of its two buckets
//! in any sub-filter. If there is no room for it, even after other fingerprints were moved, the filter gains a sub-filter.

mod commands;
pub(super) mod descriptor;
pub(crate) mod handlers;

use std::collections::BTreeMap;
use std::ops::Range;

use dstore_rdb::{CuckooHeader, FilterHeader};
use dstore_storage::layout::head::Kind;
use smallvec::{SmallVec, smallvec};

use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::murmur::murmur64a;
use crate::types::sketch::StoredSketch;

/// The byte of a free slot.
const FREE: u8 = 0;
/// A fingerprint times this number tells its other bucket.
const ALTERNATE_FACTOR: u64 = 0x5BD1_E995;
/// CF.DEL compacts a filter once its deletions exceed this share of its items.
const DELETED_SHARE_MAX: f64 = 0.1;
/// CF.DEL compacts no larger filter, since that may rewrite all its pages in one log entry.
const AUTO_COMPACTION_BYTES_MAX: u64 = 4 << 20;
/// What the meter charges for looking at a bucket, besides its page.
const BUCKET_COST: usize = 32;

const NOT_FOUND: &str = "ERR not found";

type Bucket = SmallVec<[u8; 16]>;

/// A cuckoo filter, with the changes of a command.
struct CuckooFilter<'a> {
    sketch: StoredSketch<'a>,
    header: CuckooHeader,
    /// The spans of the sub-filters, oldest first.
    sub_filters: SmallVec<[Range<u64>; 4]>,
}

/// A fingerprint, and a hash that tells one of its buckets.
#[derive(Clone, Copy)]
struct Item {
    fingerprint: u8,
    hash: u64,
}

impl Item {
    /// The same fingerprint with the hash of its other bucket. The number of buckets is a power of two, so this leads back too.
    fn alternate(self) -> Item {
        Item { hash: self.hash ^ (u64::from(self.fingerprint) * ALTERNATE_FACTOR), ..self }
    }
}

/// A header with the parameters that the settings give. [`sized`] completes it.
fn default_header(evaluation: &Evaluation<'_>) -> CuckooHeader {
    let limits = evaluation.context.limits;
    CuckooHeader {
        items: 0,
        buckets: 1,
        deletions: 0,
        sub_filters: 1,
        bucket_size: limits.cuckoo_bucket_size,
        iterations_max: limits.cuckoo_iterations_max,
        expansion: limits.cuckoo_expansion,
    }
}

/// Gives a header the buckets for `capacity` items, and rounds its expansion as Redis does.
fn sized(header: CuckooHeader, capacity: u64) -> CuckooHeader {
    let expansion = if header.expansion == 0 { 0 } else { header.expansion.next_power_of_two() };
    CuckooHeader { buckets: (capacity / u64::from(header.bucket_size)).next_power_of_two(), expansion, ..header }
}

impl<'a> CuckooFilter<'a> {
    fn decode(sketch: StoredSketch<'a>) -> Result<CuckooFilter<'a>, Stop> {
        let header = CuckooHeader::decode(&sketch.header).ok_or_else(|| sketch.corrupt())?;
        CuckooFilter::with_header(sketch, header)
    }

    fn with_header(sketch: StoredSketch<'a>, header: CuckooHeader) -> Result<CuckooFilter<'a>, Stop> {
        sketch.array.spend(usize::from(header.sub_filters) * BUCKET_COST)?;
        Ok(CuckooFilter { sketch, header, sub_filters: header.spans().collect() })
    }

    fn existing(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<CuckooFilter<'a>, Stop> {
        CuckooFilter::decode(StoredSketch::existing(evaluation, Kind::CuckooFilter, key, NOT_FOUND)?)
    }

    /// None if the key is missing or has another type.
    fn find(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Option<CuckooFilter<'a>>, Stop> {
        StoredSketch::find(evaluation, Kind::CuckooFilter, key)?.map(CuckooFilter::decode).transpose()
    }

    /// A filter whose slots are all free.
    fn new(evaluation: &Evaluation<'a>, slot: Slot, header: CuckooHeader) -> Result<CuckooFilter<'a>, Stop> {
        CuckooFilter::with_header(StoredSketch::new(evaluation, Kind::CuckooFilter, slot, header.bytes())?, header)
    }

    fn hash(&self, item: &[u8]) -> Result<Item, Stop> {
        self.sketch.array.spend(item.len())?;
        let hash = murmur64a(item, 0);
        Ok(Item { fingerprint: (hash % 255) as u8 + 1, hash })
    }

    /// The offset and the content of the bucket that an item's hash names.
    fn bucket(&self, sub_filter: &Range<u64>, item: Item) -> Result<(u64, Bucket), Stop> {
        let size = u64::from(self.header.bucket_size);
        let offset = sub_filter.start + item.hash % ((sub_filter.end - sub_filter.start) / size) * size;
        let mut bucket: Bucket = smallvec![FREE; size as usize];
        self.sketch.array.spend(BUCKET_COST + bucket.len())?;
        self.sketch.array.read(offset, &mut bucket)?;
        Ok((offset, bucket))
    }

    /// The offset of the first slot that holds `wanted`, among an item's buckets in these sub-filters.
    fn find_slot<'s>(
        &self,
        sub_filters: impl Iterator<Item = &'s Range<u64>>,
        item: Item,
        wanted: u8,
    ) -> Result<Option<u64>, Stop> {
        for sub_filter in sub_filters {
            for item in [item, item.alternate()] {
                let (offset, bucket) = self.bucket(sub_filter, item)?;
                if let Some(slot) = bucket.iter().position(|byte| *byte == wanted) {
                    return Ok(Some(offset + slot as u64));
                }
            }
        }
        Ok(None)
    }

    fn set(&mut self, offset: u64, fingerprint: u8) -> Result<(), Stop> {
        self.sketch.array.update(offset, |slot| *slot = [fingerprint])
    }

    fn has(&self, item: Item) -> Result<bool, Stop> {
        Ok(self.find_slot(self.sub_filters.iter().rev(), item, item.fingerprint)?.is_some())
    }

    /// How often its buckets hold an item's fingerprint. As in Redis, a bucket that is both of them counts twice.
    fn count(&self, item: Item) -> Result<u64, Stop> {
        let mut count = 0;
        for sub_filter in &self.sub_filters {
            for item in [item, item.alternate()] {
                count +=
                    self.bucket(sub_filter, item)?.1.iter().filter(|byte| **byte == item.fingerprint).count() as u64;
            }
        }
        Ok(count)
    }

    /// Returns false if the filter is full and cannot grow.
    fn add(&mut self, item: Item) -> Result<bool, Stop> {
        loop {
            let last = self.sub_filters.last().expect("a valid header has a sub-filter");
            let moves = match self.find_slot(self.sub_filters.iter().rev(), item, FREE)? {
                Some(offset) => Some(BTreeMap::from([(offset, item.fingerprint)])),
                None => self.make_room(last, item)?,
            };
            if let Some(moves) = moves {
                moves.into_iter().try_for_each(|(offset, fingerprint)| self.set(offset, fingerprint))?;
                self.header.items = self.header.items.saturating_add(1);
                return Ok(true);
            }
            let grown =
                self.header.sub_filters.checked_add(1).map(|sub_filters| CuckooHeader { sub_filters, ..self.header });
            if grown.as_ref().is_some_and(|grown| grown.expansion > 0 && grown.bytes() > FilterHeader::BYTES_MAX) {
                return Err(Stop::own(OwnError::SketchSize, "Filter is full"));
            }
            let Some(grown) = grown.filter(CuckooHeader::is_valid) else { return Ok(false) };
            self.sub_filters.extend(grown.spans().last());
            self.fit_to_sub_filters();
        }
    }

    /// Puts an item in place of another fingerprint, that one into its other bucket, and so on. Returns the new bytes by their offsets, or
    /// none if no free slot was reached.
    fn make_room(&self, sub_filter: &Range<u64>, mut item: Item) -> Result<Option<BTreeMap<u64, u8>>, Stop> {
        let mut moves = BTreeMap::new();
        let (mut offset, mut bucket) = self.bucket(sub_filter, item)?;
        for slot in (0..bucket.len()).cycle().take(self.header.iterations_max.into()) {
            let victim = moves.insert(offset + slot as u64, item.fingerprint).unwrap_or(bucket[slot]);
            item = Item { fingerprint: victim, ..item }.alternate();
            (offset, bucket) = self.bucket(sub_filter, item)?;
            // Moves free no slot, so the stored bucket tells.
            if let Some(free) = bucket.iter().position(|byte| *byte == FREE) {
                moves.insert(offset + free as u64, item.fingerprint);
                return Ok(Some(moves));
            }
        }
        Ok(None)
    }

    /// Adapts the header and the array after an empty sub-filter was appended or removed.
    fn fit_to_sub_filters(&mut self) {
        self.header.sub_filters = self.sub_filters.len() as u16;
        self.sketch.array.resize(self.sub_filters.last().map_or(0, |span| span.end));
    }

    /// Removes an item once. Returns false if it is not there.
    fn remove(&mut self, item: Item) -> Result<bool, Stop> {
        let Some(offset) = self.find_slot(self.sub_filters.iter().rev(), item, item.fingerprint)? else {
            return Ok(false);
        };
        self.set(offset, FREE)?;
        self.header.items = self.header.items.saturating_sub(1);
        self.header.deletions = self.header.deletions.saturating_add(1);
        let has_shrunk = self.header.deletions as f64 > self.header.items as f64 * DELETED_SHARE_MAX;
        if has_shrunk && self.header.sub_filters > 1 && self.sketch.array.len() <= AUTO_COMPACTION_BYTES_MAX {
            self.compact(Compaction::UntilStuck)?;
        }
        Ok(true)
    }

    /// Moves fingerprints into older sub-filters, from the newest on, and removes the empty sub-filters at the end.
    fn compact(&mut self, extent: Compaction) -> Result<(), Stop> {
        let sub_filters = self.sub_filters.clone();
        for at in (1..sub_filters.len()).rev() {
            let is_empty = self.move_out(&sub_filters[at], &sub_filters[..at])?;
            if is_empty && at + 1 == usize::from(self.header.sub_filters) {
                self.sub_filters.pop();
                self.fit_to_sub_filters();
            } else if !is_empty && extent == Compaction::UntilStuck {
                break;
            }
        }
        self.header.deletions = 0;
        Ok(())
    }

    /// Moves the fingerprints of a sub-filter to free slots of `older` ones. Returns whether all have found one.
    fn move_out(&mut self, sub_filter: &Range<u64>, older: &[Range<u64>]) -> Result<bool, Stop> {
        /// The sub-filter is read in parts of this size.
        const PART_BYTES: u64 = 1 << 20;
        let mut is_empty = true;
        for start in sub_filter.clone().step_by(PART_BYTES as usize) {
            let slots = self.sketch.array.to_vec(start..sub_filter.end.min(start + PART_BYTES))?;
            for (offset, fingerprint) in (start..).zip(slots).filter(|(_, byte)| *byte != FREE) {
                let item = Item { fingerprint, hash: (offset - sub_filter.start) / u64::from(self.header.bucket_size) };
                match self.find_slot(older.iter(), item, FREE)? {
                    Some(free) => self.set(free, fingerprint).and_then(|()| self.set(offset, FREE))?,
                    None => is_empty = false,
                }
            }
        }
        Ok(is_empty)
    }

    fn store(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        self.sketch.store(evaluation, &self.header.encode())
    }
}

/// How far a compaction goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Compaction {
    /// It ends with the first sub-filter that does not become empty.
    UntilStuck,
    Whole,
}
