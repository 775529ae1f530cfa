//! [`Batch`]: the documents for one new segment.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use bytes::Bytes;
use dstore_call::Limits;
use dstore_search::{Content, Document, IndexDefinition, Page, Segment, SegmentBuilder, SegmentCache};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key};

use crate::eval::catalog::INDEXED_DB;
use crate::eval::context::{Context, Mode, RangeState};
use crate::eval::cursors::Cursors;
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::meter::{Meter, RECORD_BYTES};
use crate::eval::stop::Stop;
use crate::eval::view::{Metered, View};
use crate::search::reader::{Loaded, Reader, first_deadline_ms};

/// The definition for head segments, which hold deadlines and later versions. A schema needs a field, but no row has this one.
pub(super) static HEADS: LazyLock<IndexDefinition> = LazyLock::new(|| {
    IndexDefinition::create(b"heads", &["SCHEMA", "none", "TAG"].map(Bytes::from)).expect("the schema is valid")
});

/// Calls `work` with a reader for which nothing has expired. So a segment does not depend on when it was built.
pub(super) fn with_reader<T>(
    view: &dyn View,
    index: &IndexDefinition,
    limits: &Limits,
    segments: SegmentCache,
    work: impl FnOnce(&Reader<'_, '_>) -> T,
) -> T {
    with_metered_reader(view, index, limits, segments, &Meter::new(u64::MAX), work)
}

/// As [`with_reader`], within the limit of a meter.
pub(super) fn with_metered_reader<T>(
    view: &dyn View,
    index: &IndexDefinition,
    limits: &Limits,
    segments: SegmentCache,
    meter: &Meter<'_>,
    work: impl FnOnce(&Reader<'_, '_>) -> T,
) -> T {
    let cursors = &mut Cursors::new(0);
    let (mode, state) = (Mode::Read { applied: Stamp::ZERO }, &RangeState { segments, ..RangeState::default() });
    let context = Context { db: INDEXED_DB, mode, now_ms: 0, limits, state, cursors, meter, user: None };
    work(&Reader::new(&Evaluation::new(&Metered { view, meter }, context), index))
}

/// Succeeds if work has stopped because its section is damaged. That section can be built again, so the node need not stop.
pub(super) fn blame_section(stop: Stop) -> Result<(), ViewError> {
    match stop {
        Stop::Reply(_)
        | Stop::Own(..)
        | Stop::NeedsTime
        | Stop::View(ViewError::Corrupt { reason: CorruptReason::Section, .. }) => Ok(()),
        Stop::View(error) => Err(error),
    }
}

enum Entry {
    /// The key is gone, or has another type.
    Absent,
    Document(Loaded),
    /// Some of its records are missing.
    Incomplete,
}

/// See the [module](self).
pub(super) struct Batch<'a, 'e> {
    reader: &'a Reader<'a, 'e>,
    entries: BTreeMap<Vec<u8>, Entry>,
    /// Each key, with its head if it needs a row in the head segments for its deadline or its later version.
    /// It also has the keys whose own rows still hold.
    heads: BTreeMap<Vec<u8>, Option<Head>>,
    bytes: u64,
    bytes_left: u64,
}

impl<'a, 'e> Batch<'a, 'e> {
    /// An empty batch that is full after about so many bytes were read, or are to be indexed.
    pub(super) fn new(reader: &'a Reader<'a, 'e>, bytes: u64) -> Batch<'a, 'e> {
        Batch { reader, entries: BTreeMap::new(), heads: BTreeMap::new(), bytes, bytes_left: bytes }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes_left == 0
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.entries.keys().map(Vec::as_slice)
    }

    pub(super) fn keys_of_heads(&self) -> impl Iterator<Item = &[u8]> {
        self.heads.keys().map(Vec::as_slice)
    }

    /// Adds a key whose row still holds.
    pub(super) fn add_head(&mut self, key: Vec<u8>) -> Result<(), Stop> {
        if !self.heads.contains_key(&key) {
            let head = self.reader.head(&key)?;
            self.bytes_left = self.bytes_left.saturating_sub(RECORD_BYTES + key.len() as u64);
            self.heads.insert(key, head);
        }
        Ok(())
    }

    pub(super) fn add_key(&mut self, key: Vec<u8>) -> Result<(), Stop> {
        if self.entries.contains_key(&key) {
            return Ok(());
        }
        let evaluation = self.reader.evaluation;
        self.add(key, |key| evaluation.open(key))
    }

    /// Adds the first documents of a span whose keys are `wanted`. The span loses what was read.
    pub(super) fn add_span(&mut self, span: &mut Range<Bytes>, wanted: impl Fn(&[u8]) -> bool) -> Result<(), Stop> {
        for (key, slot) in self.reader.next_slots(span, self.bytes_left, wanted)? {
            if self.is_full() {
                span.start = key::encode_prefix(INDEXED_DB, &key).into();
                break;
            }
            self.add(key, |_| Ok(slot))?;
        }
        Ok(())
    }

    fn add(&mut self, key: Vec<u8>, open: impl FnOnce(&[u8]) -> Result<Slot, Stop>) -> Result<(), Stop> {
        let meter = self.reader.evaluation.context.meter;
        let before = meter.spent();
        let entry = match self.reader.load_covered(open(&key)?) {
            // A Finish that takes several entries leaves a document incomplete until its last one, which journals the key again.
            Err(Stop::View(ViewError::Corrupt { .. })) => Entry::Incomplete,
            loaded => loaded?.map_or(Entry::Absent, Entry::Document),
        };
        let (index, budget) = (self.reader.index, &Reader::new(self.reader.evaluation, self.reader.index));
        let weigh = |loaded: &Loaded| {
            catch_unwind(AssertUnwindSafe(|| SegmentBuilder::document_indexed_bytes(index, loaded.named(&key), budget)))
        };
        let weight = if let Entry::Document(loaded) = &entry { weigh(loaded).unwrap_or(0) as u64 } else { 0 };
        self.bytes_left = self.bytes_left.saturating_sub(weight.max(meter.spent() - before) + key.len() as u64);
        let head = if let Entry::Document(loaded) = &entry { loaded.deadline_ms().map(|_| loaded.head) } else { None };
        self.heads.insert(key.clone(), head);
        self.entries.insert(key, entry);
        Ok(())
    }

    /// The head segment in the file with this number, unless it has no rows.
    pub(super) fn build_heads(&self, file: u64, written: &mut Vec<Page>) -> Result<Option<Segment>, Stop> {
        let budget = Reader::new(self.reader.evaluation, &HEADS);
        let mut builder = budget.conclude(SegmentBuilder::new(budget.index, file, &budget))?;
        for (key, head) in self.heads.iter().filter_map(|(key, head)| Some((key, head.as_ref()?))) {
            let document = Document {
                key,
                version: head.version,
                content: Content::Hash(&[]),
                exceeds_limits: false,
                text_length: None,
            };
            budget.conclude(builder.add(document, first_deadline_ms(head)))?;
        }
        Ok(builder.finish(self.bytes as usize, written))
    }

    /// The segment of documents in the file with this number, unless it has no rows.
    pub(super) fn build(self, file: u64, written: &mut Vec<Page>) -> Result<Option<Segment>, Stop> {
        // A document that exhausts this budget must not fail the caller's other work.
        let budget = Reader::new(self.reader.evaluation, self.reader.index);
        let mut builder = budget.conclude(SegmentBuilder::new(budget.index, file, &budget))?;
        for (key, entry) in self.entries {
            // After a panic, each later leader would meet the same document.
            let is_added = match entry {
                Entry::Absent => true,
                Entry::Document(loaded) => {
                    catch_unwind(AssertUnwindSafe(|| builder.add(loaded.named(&key), None))).is_ok_and(|it| it.is_ok())
                }
                Entry::Incomplete => false,
            };
            if !is_added {
                builder.add_oversized_document(&key);
            }
        }
        Ok(builder.finish(self.bytes as usize, written))
    }
}
