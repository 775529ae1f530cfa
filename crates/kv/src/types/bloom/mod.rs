//! Scalable Bloom filters (Almeida and others, 2007), with Redis's sizes and hashes. So a filter has the same bits here and there.
//!
//! A filter is a [sketch](super::sketch) whose header is a [`BloomHeader`]. When its last sub-filter has reached its capacity, it gains a
//! larger one with half the error rate. The rates of all sub-filters then add up to less than the rate that the client has asked for.

mod commands;
pub(super) mod descriptor;
pub(crate) mod handlers;
mod whole;

use bytes::Bytes;
use dstore_rdb::{BloomHeader, BloomSubFilter, FilterHeader};
use dstore_storage::layout::head::Kind;

use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::murmur::murmur64a;
use crate::types::sketch::{Batch, StoredSketch};

const HASH_SEED: u64 = 0xC6A4_A793_5BD1_E995;
/// The error rate of a sub-filter over that of the one before it.
const TIGHTENING_RATIO: f64 = 0.5;
/// Redis 8 lowers a higher error rate to this one.
const ERROR_RATE_MAX: f64 = 0.25;
/// What the meter charges for finding one bit, besides its page.
const BIT_COST: usize = 16;

const NOT_FOUND: &str = "ERR not found";
const CANNOT_GROW: &str = "ERR problem inserting into filter";

/// A Bloom filter, with the changes of a command.
struct BloomFilter<'a> {
    sketch: StoredSketch<'a>,
    header: BloomHeader,
}

/// The parameters of a new filter.
#[derive(Clone, Copy)]
struct Parameters {
    capacity: u64,
    error_rate: f64,
    expansion: u32,
    is_scaling: bool,
}

/// What became of an item that was to be added.
enum Added {
    New,
    /// All its bits were set already.
    Present,
    /// The filter is full, and this error tells why it does not grow.
    Refused(&'static str),
}

/// The two hashes of an item, from which all its positions follow (Kirsch and Mitzenmacher, 2006).
#[derive(Clone, Copy)]
struct Hashes(u64, u64);

impl Hashes {
    fn of(item: &[u8]) -> Hashes {
        let first = murmur64a(item, HASH_SEED);
        Hashes(first, murmur64a(item, first))
    }

    /// The position of each of its bits, in a sub-filter that begins at the byte `start`.
    fn bits(self, sub_filter: &BloomSubFilter, start: u64) -> impl ExactSizeIterator<Item = u64> + use<> {
        let sub_filter = *sub_filter;
        (0..sub_filter.hashes).map(move |number| self.bit(&sub_filter, start, number))
    }

    /// The position of one of these bits.
    fn bit(self, sub_filter: &BloomSubFilter, start: u64, number: u32) -> u64 {
        8 * start + self.0.wrapping_add(self.1.wrapping_mul(number.into())) % sub_filter.bits
    }
}

impl Parameters {
    /// Those that the settings give.
    fn default_of(evaluation: &Evaluation<'_>) -> Parameters {
        let limits = evaluation.context.limits;
        let error_rate = f64::from_bits(limits.bloom_error_rate_bits);
        Parameters { capacity: limits.bloom_capacity, error_rate, expansion: limits.bloom_expansion, is_scaling: true }
    }

    fn header(self) -> Result<BloomHeader, Stop> {
        let is_scaling = self.is_scaling && self.expansion > 0;
        let error_rate = self.error_rate.min(ERROR_RATE_MAX) * if is_scaling { TIGHTENING_RATIO } else { 1.0 };
        let header = BloomHeader::new(BloomSubFilter::new(self.capacity, error_rate), self.expansion, is_scaling);
        header.is_valid().then_some(header).ok_or_else(|| {
            Stop::own(
                OwnError::SketchSize,
                "ERR could not create filter: it exceeds 16 GiB, or its error rate is too small",
            )
        })
    }
}

impl<'a> BloomFilter<'a> {
    fn decode(sketch: StoredSketch<'a>) -> Result<BloomFilter<'a>, Stop> {
        let header = BloomHeader::decode(&sketch.header).ok_or_else(|| sketch.corrupt())?;
        Ok(BloomFilter { sketch, header })
    }

    fn existing(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<BloomFilter<'a>, Stop> {
        BloomFilter::decode(StoredSketch::existing(evaluation, Kind::BloomFilter, key, NOT_FOUND)?)
    }

    /// A filter without set bits.
    fn new(evaluation: &Evaluation<'a>, slot: Slot, header: BloomHeader) -> Result<BloomFilter<'a>, Stop> {
        Ok(BloomFilter { sketch: StoredSketch::new(evaluation, Kind::BloomFilter, slot, header.bytes())?, header })
    }

    fn hash_each(&self, items: &[Bytes]) -> Result<Batch<Hashes>, Stop> {
        items.iter().map(|item| self.sketch.array.spend(item.len()).map(|()| Hashes::of(item))).collect()
    }

    fn has(&self, hashes: Hashes) -> Result<bool, Stop> {
        let array = &self.sketch.array;
        let mut end = array.len();
        // The newest sub-filter is the largest, and so has most items.
        'sub_filters: for sub_filter in self.header.sub_filters.iter().rev() {
            end -= sub_filter.bytes;
            for position in hashes.bits(sub_filter, end) {
                array.spend(BIT_COST)?;
                if !array.has_bit(position)? {
                    continue 'sub_filters;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// [`BloomFilter::has`] for a [batch](super::sketch::BATCH_PAGES_MAX) of items. It reads the first bits of all together, then the second, and so on.
    fn has_each(&self, items: &[Bytes]) -> Result<Batch<bool>, Stop> {
        let hashes = self.hash_each(items)?;
        if let [only] = hashes[..] {
            return self.has(only).map(|has| Batch::from_elem(has, 1));
        }
        let (array, mut found) = (&self.sketch.array, Batch::from_elem(false, items.len()));
        let mut start = array.len();
        for sub_filter in self.header.sub_filters.iter().rev() {
            start -= sub_filter.bytes;
            let mut candidates = Batch::from_iter((0..items.len()).filter(|at| !found[*at]));
            for number in 0..sub_filter.hashes {
                if candidates.is_empty() {
                    break;
                }
                array.spend(candidates.len() * BIT_COST)?;
                let positions =
                    Batch::from_iter(candidates.iter().map(|at| hashes[*at].bit(sub_filter, start, number)));
                let mut are_set = array.has_bits(&positions)?.into_iter();
                candidates.retain(|_| are_set.next() == Some(true));
            }
            candidates.into_iter().for_each(|at| found[at] = true);
        }
        Ok(found)
    }

    fn last(&self) -> BloomSubFilter {
        *self.header.sub_filters.last().expect("a valid header has a sub-filter")
    }

    /// The position of each bit of an item in the last sub-filter.
    fn last_bits(&self, hashes: Hashes) -> impl ExactSizeIterator<Item = u64> + use<> {
        let last = self.last();
        hashes.bits(&last, self.sketch.array.len() - last.bytes)
    }

    /// The hashes of items that are about to be added. The first bits of several are loaded together.
    fn hash_added(&self, items: &[Bytes]) -> Result<Batch<Hashes>, Stop> {
        let hashes = self.hash_each(items)?;
        if hashes.len() > 1 {
            let first_bits = Batch::from_iter(hashes.iter().filter_map(|hashes| self.last_bits(*hashes).next()));
            self.sketch.array.preload_bits(&first_bits)?;
        }
        Ok(hashes)
    }

    fn add(&mut self, hashes: Hashes) -> Result<Added, Stop> {
        if self.has(hashes)? {
            return Ok(Added::Present);
        }
        if let Some(refusal) = self.make_room()? {
            return Ok(Added::Refused(refusal));
        }
        self.sketch.array.spend(self.last().hashes as usize * BIT_COST)?;
        self.sketch.array.set_bits(self.last_bits(hashes))?;
        self.count_item();
        Ok(Added::New)
    }

    /// Grows the filter if it is full. Returns the error for a new item if it cannot grow.
    fn make_room(&mut self) -> Result<Option<&'static str>, Stop> {
        if self.last().items < self.last().capacity {
            Ok(None)
        } else if !self.header.is_scaling() {
            Ok(Some("ERR non scaling filter is full"))
        } else {
            Ok((!self.grow()?).then_some(CANNOT_GROW))
        }
    }

    fn count_item(&mut self) {
        self.header.items = self.header.items.saturating_add(1);
        self.header.sub_filters.last_mut().expect("a valid header has a sub-filter").items += 1;
    }

    /// Appends a sub-filter. Returns false if the filter would become too large, or its error rate too small for a double.
    fn grow(&mut self) -> Result<bool, Stop> {
        let last = self.last();
        let capacity = last.capacity.saturating_mul(self.header.expansion.into());
        let next = BloomSubFilter::new(capacity, last.error_rate * TIGHTENING_RATIO);
        if self.sketch.array.len().saturating_add(next.bytes) > FilterHeader::BYTES_MAX {
            return Err(Stop::own(OwnError::SketchSize, CANNOT_GROW));
        }
        self.header.sub_filters.push(next);
        let is_valid = self.header.is_valid();
        if is_valid {
            self.sketch.array.resize(self.sketch.array.len() + next.bytes);
        } else {
            self.header.sub_filters.pop();
        }
        Ok(is_valid)
    }

    fn store(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        self.sketch.store(evaluation, &self.header.encode())
    }
}
