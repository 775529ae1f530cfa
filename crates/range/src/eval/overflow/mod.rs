//! [`WorkMemory`]: the memory of one pass of a long write or a long evaluation, with its [`Overflow`].
//!
//! ```text
//!  COPY, RENAME, a STORE ── spill ──> sorted runs in a scratch file ── merge ──> one run ──> portions, loaded one at a time
//!                                                                                   └──────> later commands of the same work
//! ```
//!
//! So a new value needs only a buffer and a block index in memory, however large it is. Only jobs spill, never the event loop.

mod file;
mod run;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use dstore_kv::{CHANGE_OVERHEAD_BYTES, Change, Changes, Direction, Memory, Overflow, ViewError, Visitor};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Generation, Stamp, key};
use dstore_transaction::StagedPortion;
use dstore_transaction::messages::WireChange;
use dstore_wire::{Claim, NodeLimits};

use self::file::{BlockFile, BlockPlace};
use self::run::{Extent, SortedRun};
use crate::pool::NodePool;

/// Maximum size of a block. A lookup of a spilled record decodes one block, and a merge holds one block of each run.
const BLOCK_MAX: Extent = Extent { records: 128, bytes: 32 << 10 };

/// Maximum bytes of a *portion*, the staged records of one log entry, unless it is a single record. Replication keeps several copies in memory.
const PORTION_BYTES_MAX: usize = 4 << 20;

/// Maximum bytes of a portion of spilled records.
const SPILLED_PORTION_BYTES_MAX: usize = 1 << 20;

/// The memory of long work. Large new values go to a scratch file when they exceed it.
pub struct WorkMemory {
    claim: Claim,
    file: BlockFile,
    buffer_bytes_max: usize,
    block_max: Extent,
    portion_max: Extent,
    /// The memory of the finished values that have not spilled.
    kept_bytes: Cell<usize>,
    /// The spilled values by their generation number, which is unique within one evaluation.
    generations: RefCell<BTreeMap<u64, SpilledGeneration>>,
}

struct SpilledGeneration {
    name: Bytes,
    /// The sorted runs, oldest first; at least one. A scan holds a clone, because its visitor may spill.
    runs: Rc<Vec<SortedRun>>,
}

/// The key prefix (*name*) and the number of the generation that a sub-record belongs to.
pub(super) fn generation_of(data_key: &[u8]) -> Option<(&[u8], u64)> {
    let head = key::head(data_key).ok()?;
    let (generation, rest) = Generation::decode(&data_key[head.len()..])?;
    Some((&data_key[..data_key.len() - rest.len()], generation.number))
}

/// The key prefix of the generation that a changed head record refers to, if the generation was created at `stamp` or later.
pub(crate) fn adopted_generation(change: &Change, stamp: Stamp) -> Option<Bytes> {
    let Change::Key { key, record: Some(record), .. } = change else { return None };
    let generation = Head::decode(record).ok()?.sub_records()?;
    (generation.number >= stamp.as_u64()).then(|| generation.prefix(key).into())
}

/// Maximum bytes of staged records in one log entry, under these limits.
pub(super) fn portion_bytes_max(limits: &NodeLimits) -> usize {
    PORTION_BYTES_MAX.min(limits.entry_bytes_max / 2)
}

impl WorkMemory {
    /// Creates the memory of one piece of long work.
    pub(super) fn new(claim: Claim, pool: NodePool, limits: &NodeLimits) -> WorkMemory {
        // In a MULTI, values that stay in the buffer count against the size of an entry.
        let buffer_bytes_max = limits.fetched_bytes_max.min(limits.entry_bytes_max) / 2;
        let (records, bytes) = (limits.staged_records_max, portion_bytes_max(limits).min(SPILLED_PORTION_BYTES_MAX));
        WorkMemory {
            claim,
            file: BlockFile::new(pool, buffer_bytes_max),
            buffer_bytes_max,
            block_max: Extent { records: records.min(BLOCK_MAX.records), bytes: bytes.min(BLOCK_MAX.bytes) },
            portion_max: Extent { records, bytes },
            kept_bytes: Cell::new(0),
            generations: RefCell::default(),
        }
    }

    /// The key prefixes of the spilled generations that head records in `changes` refer to. Other generations were replaced or abandoned.
    pub(super) fn named_by(&self, changes: &Changes) -> Vec<Bytes> {
        changes
            .iter()
            .filter_map(|change| adopted_generation(change, Stamp::ZERO))
            .filter(|name| self.number_of(name).is_some())
            .collect()
    }

    /// Adds the spilled records to the changes. False if they exceed `bytes_max`.
    pub(super) fn restore(&self, changes: &mut Changes, bytes_max: usize) -> Result<bool, ViewError> {
        let runs = self.named_by(changes).iter().map(|name| self.merged(name)).collect::<Result<Vec<_>, _>>()?;
        let blocks = || runs.iter().flat_map(|runs| runs[0].blocks());
        if blocks().map(|block| block.extent.bytes).sum::<usize>() > bytes_max {
            return Ok(false);
        }
        let sub_key = |change: &Change| if let Change::Sub { key, .. } = change { Some(key.clone()) } else { None };
        let newer = BTreeSet::from_iter(changes.iter().filter_map(sub_key));
        for block in blocks() {
            let records = self.file.read(&block.place)?.into_iter();
            changes.extend(records.filter(|record| !newer.contains(&record.key)).map(to_change));
        }
        Ok(true)
    }

    /// Divides the records of these spilled generations into portions.
    pub(super) fn portions_of(&self, names: &[Bytes]) -> Result<Vec<StagedPortion>, ViewError> {
        let (mut portions, mut places, mut extent) = (Vec::new(), Vec::new(), Extent::default());
        for name in names {
            for block in self.merged(name)?[0].blocks() {
                if !extent.try_add(block.extent, self.portion_max) {
                    portions.push(self.stored(std::mem::take(&mut places)));
                    extent = block.extent;
                }
                places.push(block.place.clone());
            }
        }
        portions.extend((!places.is_empty()).then(|| self.stored(places)));
        Ok(portions)
    }

    /// Stages portions of records that have not spilled. Once their total exceeds the buffer, the rest go to the scratch file too.
    pub(super) fn put_aside(&self, portions: impl Iterator<Item = Changes>) -> impl Iterator<Item = StagedPortion> {
        let mut bytes = 0;
        portions.map(move |changes| {
            bytes += changes.iter().map(|change| change.bytes_len() + CHANGE_OVERHEAD_BYTES).sum::<usize>();
            if bytes <= self.buffer_bytes_max {
                return StagedPortion::in_memory(changes);
            }
            self.stored(vec![self.file.write(changes.into_iter().map(Into::into).collect())])
        })
    }

    fn stored(&self, places: Vec<BlockPlace>) -> StagedPortion {
        let file = self.file.clone();
        StagedPortion::stored(move || {
            mark!(PortionLoaded);
            let mut changes = Changes::new();
            for place in &places {
                changes.extend(file.read(place)?.into_iter().map(to_change));
            }
            Ok(changes)
        })
    }

    /// The number of the spilled generation that a key belongs to.
    fn number_of(&self, data_key: &[u8]) -> Option<u64> {
        let generations = Some(self.generations.borrow()).filter(|generations| !generations.is_empty())?;
        let (name, number) = generation_of(data_key)?;
        (generations.get(&number)?.name == name).then_some(number)
    }

    /// The records of the spilled generation that a key belongs to, as a single run.
    fn merged(&self, data_key: &[u8]) -> Result<Rc<Vec<SortedRun>>, ViewError> {
        let number = self.number_of(data_key);
        let mut generations = self.generations.borrow_mut();
        let runs =
            &mut number.and_then(|number| generations.get_mut(&number)).expect("the generation has spilled").runs;
        if runs.len() > 1 {
            *runs = Rc::new(vec![SortedRun::merge(runs, self.block_max, &self.file)?]);
        }
        Ok(runs.clone())
    }
}

fn to_change(WireChange { key, record, .. }: WireChange) -> Change {
    Change::Sub { key, record }
}

impl Memory for WorkMemory {
    fn may_hold(&self, bytes: usize) -> bool {
        self.claim.hold(bytes)
    }

    fn overflow(&self) -> Option<&dyn Overflow> {
        Some(self)
    }
}

impl Overflow for WorkMemory {
    fn buffer_bytes_max(&self) -> usize {
        self.buffer_bytes_max
    }

    fn may_keep(&self, bytes: usize) -> bool {
        let fits = self.kept_bytes.get() + bytes <= self.buffer_bytes_max;
        if fits {
            self.kept_bytes.update(|kept| kept + bytes);
        }
        fits
    }

    fn spill(&self, records: &mut dyn Iterator<Item = (Bytes, Bytes)>) {
        let mut records = records.map(|(key, record)| WireChange { key, record: Some(record), was: None }).peekable();
        let Some(first) = records.peek() else { return };
        mark!(NewValueSpills);
        let (name, number) = generation_of(&first.key).expect("only sub-records spill");
        let mut generations = self.generations.borrow_mut();
        let new = || SpilledGeneration { name: Bytes::copy_from_slice(name), runs: Rc::default() };
        let generation = generations.entry(number).or_insert_with(new);
        assert_eq!(generation.name, name, "two keys have the generation {number}");
        let runs = Rc::make_mut(&mut generation.runs);
        let mut run = runs.pop_if(|run| run.continues_with(&first.key)).unwrap_or_default();
        run.append(records, self.block_max, &self.file);
        runs.push(run);
    }

    fn discard_from(&self, version: u64) {
        self.generations.borrow_mut().extract_if(version.., |_, _| true).for_each(drop);
    }

    fn covers(&self, span: &Range<&[u8]>) -> bool {
        self.number_of(span.start).is_some_and(|number| {
            let name = &self.generations.borrow()[&number].name;
            span.end.starts_with(name) || key::prefix_successor(name).is_some_and(|end| *span.end <= end[..])
        })
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.merged(span.start)?[0].scan(span, direction, &self.file, visit)
    }
}
