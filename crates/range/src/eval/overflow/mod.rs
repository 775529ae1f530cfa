//! [`SpillingMemoryBudget`]: bounds the memory of a command on a background thread, by spilling the large values that it creates to a
//! temporary file (see [`Overflow`]).
//!
//! COPY, RENAME or SUNIONSTORE can create a collection that does not fit into memory. Its elements therefore go through an external sort,
//! which keeps only a buffer and a block index in memory. Only background jobs spill, never the event loop.
//!
//! ```text
//!  new elements ──> sorted runs in the file ── merge ──> one run ──┬──> loaded in chunks, one per Raft log entry
//!                                                                  └──> read by later commands of the MULTI block or script
//! ```
//!
//! A spilled value is identified by its *generation*: a version number in the key prefix that all its elements share, as in a Kvrocks
//! subkey. [`staged`](super::staged) explains how the chunks are logged.

mod file;
mod run;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use dstore_kv::{CHANGE_OVERHEAD_BYTES, Change, Changes, Direction, Memory, Overflow, RowSpool, ViewError, Visitor};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Generation, Stamp, key};
use dstore_transaction::StagedPortion;
use dstore_transaction::messages::WireChange;
use dstore_wire::{Claim, Command, NodeLimits};

use self::file::{BlockFile, BlockLocation};
use self::run::{ChunkSize, SortedRun};
use crate::pool::NodeResources;

/// Maximum size of a block of records in the temporary file. Blocks are small, because looking up one record decodes a whole block, and
/// merging sorted runs keeps one block per run in memory.
const BLOCK_SIZE_MAX: ChunkSize = ChunkSize { records: 128, bytes: 32 << 10 };

/// Maximum bytes of a large value's records in one log entry; only a single record may exceed it. Replication keeps
/// several copies of each entry in memory.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// Maximum bytes of spilled records that are read back from the temporary file into one log entry.
const SPILLED_CHUNK_BYTES_MAX: usize = 1 << 20;

/// The rows of a cursor are spooled once their encoding has this size, or the size of the buffer for new values if that is less.
const UNSPOOLED_ROWS_BYTES_MAX: usize = 4 << 20;

/// The memory budget of a command or MULTI block on a background thread. New values that do not fit into the in-memory buffer spill to a
/// temporary file.
pub struct SpillingMemoryBudget {
    claim: Claim,
    /// The node's resources and the command's user, if the command may spool the rows of a cursor.
    spool_owner: Option<(NodeResources, Option<Bytes>)>,
    file: BlockFile,
    buffer_bytes_max: usize,
    deferred_bytes_max: Option<usize>,
    /// The memory of the portions that are not in the file.
    kept_portion_bytes: Cell<usize>,
    block_max: ChunkSize,
    portion_max: ChunkSize,
    /// The total size of the new values that were small enough to stay in memory. It never exceeds `buffer_bytes_max`.
    unspilled_bytes: Cell<usize>,
    /// The values that have spilled to the temporary file, by generation: a number that identifies each value created by this command or
    /// MULTI block.
    generations: RefCell<BTreeMap<u64, SpilledGeneration>>,
}

struct SpilledGeneration {
    prefix: Bytes,
    /// The value's sorted runs, oldest first; never empty. A scan clones the `Rc`, because the scan's callback may spill more records and
    /// so change the list.
    runs: Rc<Vec<SortedRun>>,
}

/// Parses the key of a collection's element. Returns the key prefix that all elements of that value share, and the
/// value's generation number.
pub(super) fn element_prefix_and_generation(data_key: &[u8]) -> Option<(&[u8], u64)> {
    let head = key::head(data_key).ok()?;
    let (generation, rest) = Generation::decode(&data_key[head.len()..])?;
    Some((&data_key[..data_key.len() - rest.len()], generation.number))
}

/// If `change` sets a key to a value whose elements are stored as separate records, returns the common prefix of these records. Returns
/// `None` for a value created before `stamp`.
pub(crate) fn referenced_new_value_prefix(change: &Change, stamp: Stamp) -> Option<Bytes> {
    let Change::Key { key, record: Some(record), .. } = change else { return None };
    let generation = Head::decode(record).ok()?.sub_records()?;
    (generation.number >= stamp.as_u64()).then(|| generation.prefix(key).into())
}

/// Maximum bytes of a large value's records in one log entry: at most half of the entry size limit.
pub(super) fn chunk_bytes_max(limits: &NodeLimits) -> usize {
    CHUNK_BYTES_MAX.min(limits.entry_bytes_max / 2)
}

impl SpillingMemoryBudget {
    /// Creates the memory budget of a background command, which takes its memory from the reservation `claim`.
    pub(super) fn new(
        claim: Claim,
        pool: NodeResources,
        limits: &NodeLimits,
        aggregation: Option<&Command>,
    ) -> SpillingMemoryBudget {
        // The buffer must fit into a log entry: the values that a MULTI keeps in memory count toward the entry's size.
        let buffer_bytes_max = limits.fetched_bytes_max.min(limits.entry_bytes_max) / 2;
        let (records, bytes) = (limits.staged_records_max, chunk_bytes_max(limits).min(SPILLED_CHUNK_BYTES_MAX));
        SpillingMemoryBudget {
            claim,
            deferred_bytes_max: pool
                .allows_large_writes()
                .then(|| limits.replies_bytes_max.max(limits.entry_bytes_max)),
            kept_portion_bytes: Cell::new(0),
            spool_owner: aggregation.map(|command| (pool.clone(), command.user.clone())),
            file: BlockFile::new(pool, buffer_bytes_max),
            buffer_bytes_max,
            block_max: ChunkSize {
                records: records.min(BLOCK_SIZE_MAX.records),
                bytes: bytes.min(BLOCK_SIZE_MAX.bytes),
            },
            portion_max: ChunkSize { records, bytes },
            unspilled_bytes: Cell::new(0),
            generations: RefCell::default(),
        }
    }

    /// The same budget for work that cannot defer changes, whatever the feature level.
    pub(crate) fn without_deferring(self) -> SpillingMemoryBudget {
        SpillingMemoryBudget { deferred_bytes_max: None, ..self }
    }

    /// Returns the key prefixes of the values in the temporary file that `changes` still refer to. The commands have since overwritten or
    /// abandoned the file's other values.
    pub(super) fn referenced_prefixes(&self, changes: &Changes) -> Vec<Bytes> {
        changes
            .iter()
            .filter_map(|change| referenced_new_value_prefix(change, Stamp::ZERO))
            .filter(|prefix| self.spilled_generation_number(prefix).is_some())
            .collect()
    }

    /// Reads the spilled records back into `changes`. Returns false, and adds nothing, if they exceed `bytes_max`.
    pub(super) fn load_spilled_records_into(&self, changes: &mut Changes, bytes_max: usize) -> Result<bool, ViewError> {
        let runs = self
            .referenced_prefixes(changes)
            .iter()
            .map(|prefix| self.merge_runs(prefix))
            .collect::<Result<Vec<_>, _>>()?;
        let blocks = || runs.iter().flat_map(|runs| runs[0].blocks());
        if blocks().map(|block| block.size.bytes).sum::<usize>() > bytes_max {
            return Ok(false);
        }
        let sub_key = |change: &Change| if let Change::Sub { key, .. } = change { Some(key.clone()) } else { None };
        let newer = BTreeSet::from_iter(changes.iter().filter_map(sub_key));
        for block in blocks() {
            let records = self.file.read(&block.location)?.into_iter();
            changes.extend(records.filter(|record| !newer.contains(&record.key)).map(to_change));
        }
        Ok(true)
    }

    /// Divides the temporary file's records whose keys start with one of `prefixes` into chunks, one per log entry.
    pub(super) fn spilled_chunks_under(&self, prefixes: &[Bytes]) -> Result<Vec<StagedPortion>, ViewError> {
        let (mut portions, mut locations, mut size) = (Vec::new(), Vec::new(), ChunkSize::default());
        for prefix in prefixes {
            for block in self.merge_runs(prefix)?[0].blocks() {
                if !size.try_add(block.size, self.portion_max) {
                    portions.push(self.file_backed_chunk(std::mem::take(&mut locations)));
                    size = block.size;
                }
                locations.push(block.location.clone());
            }
        }
        portions.extend((!locations.is_empty()).then(|| self.file_backed_chunk(locations)));
        Ok(portions)
    }

    /// Bounds the memory used by `portions`, which are runs of changes. Keeps the first ones in memory, up to the buffer size, and
    /// writes the rest to the temporary file.
    pub(super) fn spill_excess(&self, portions: impl Iterator<Item = Changes>) -> impl Iterator<Item = StagedPortion> {
        portions.map(move |changes| {
            let bytes = changes.iter().map(|change| change.bytes_len() + CHANGE_OVERHEAD_BYTES).sum::<usize>();
            self.kept_portion_bytes.update(|kept| kept + bytes);
            if self.kept_portion_bytes.get() <= self.buffer_bytes_max {
                return StagedPortion::in_memory(changes);
            }
            self.file_backed_chunk(vec![self.file.write(changes.into_iter().map(Into::into).collect())])
        })
    }

    fn file_backed_chunk(&self, locations: Vec<BlockLocation>) -> StagedPortion {
        let file = self.file.clone();
        StagedPortion::stored(move || {
            mark!(PortionLoaded);
            let mut changes = Changes::new();
            for location in &locations {
                changes.extend(file.read(location)?.into_iter().map(to_change));
            }
            Ok(changes)
        })
    }

    /// If `data_key` belongs to a value that has spilled to the temporary file, returns the generation number that identifies the value.
    fn spilled_generation_number(&self, data_key: &[u8]) -> Option<u64> {
        let generations = Some(self.generations.borrow()).filter(|generations| !generations.is_empty())?;
        let (prefix, number) = element_prefix_and_generation(data_key)?;
        (generations.get(&number)?.prefix == prefix).then_some(number)
    }

    /// Merges the sorted runs of the spilled value that `data_key` belongs to. The result holds exactly one run.
    fn merge_runs(&self, data_key: &[u8]) -> Result<Rc<Vec<SortedRun>>, ViewError> {
        let number = self.spilled_generation_number(data_key);
        let mut generations = self.generations.borrow_mut();
        let runs =
            &mut number.and_then(|number| generations.get_mut(&number)).expect("the generation has spilled").runs;
        if runs.len() > 1 {
            *runs = Rc::new(vec![SortedRun::merge(runs, self.block_max, &self.file)?]);
        }
        Ok(runs.clone())
    }
}

fn to_change(stored: WireChange) -> Change {
    stored.to_change().expect("it was made from a change")
}

impl Memory for SpillingMemoryBudget {
    fn may_hold(&self, bytes: usize) -> bool {
        self.claim.hold(bytes)
    }

    fn overflow(&self) -> Option<&dyn Overflow> {
        Some(self)
    }

    fn new_spool(&self) -> Option<Box<dyn RowSpool>> {
        let (pool, user) = self.spool_owner.as_ref()?;
        Some(pool.spools.new_writer(
            user.as_deref(),
            pool.scratch.clone(),
            self.buffer_bytes_max.min(UNSPOOLED_ROWS_BYTES_MAX),
        ))
    }
}

impl Overflow for SpillingMemoryBudget {
    fn buffer_bytes_max(&self) -> usize {
        self.buffer_bytes_max
    }

    fn deferred_bytes_max(&self) -> Option<usize> {
        self.deferred_bytes_max
    }

    fn may_keep(&self, bytes: usize) -> bool {
        let fits = self.unspilled_bytes.get() + bytes <= self.buffer_bytes_max;
        if fits {
            self.unspilled_bytes.update(|kept| kept + bytes);
        }
        fits
    }

    fn spill(&self, records: &mut dyn Iterator<Item = (Bytes, Bytes)>) {
        let mut records = records.map(|(key, record)| WireChange { key, record: Some(record), was: None }).peekable();
        let Some(first) = records.peek() else { return };
        mark!(NewValueSpills);
        let (prefix, number) = element_prefix_and_generation(&first.key).expect("only sub-records spill");
        let mut generations = self.generations.borrow_mut();
        let new = || SpilledGeneration { prefix: Bytes::copy_from_slice(prefix), runs: Rc::default() };
        let generation = generations.entry(number).or_insert_with(new);
        assert_eq!(generation.prefix, prefix, "two keys have the generation {number}");
        let runs = Rc::make_mut(&mut generation.runs);
        let mut run = runs.pop_if(|run| run.check_appendable_or_close(&first.key)).unwrap_or_default();
        run.append(records, self.block_max, &self.file);
        runs.push(run);
    }

    fn discard_from(&self, version: u64) {
        self.generations.borrow_mut().extract_if(version.., |_, _| true).for_each(drop);
    }

    fn covers(&self, span: &Range<&[u8]>) -> bool {
        self.spilled_generation_number(span.start).is_some_and(|number| {
            let prefix = &self.generations.borrow()[&number].prefix;
            span.end.starts_with(prefix) || key::prefix_successor(prefix).is_some_and(|end| *span.end <= end[..])
        })
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.merge_runs(span.start)?[0].scan(span, direction, &self.file, visit)
    }
}
