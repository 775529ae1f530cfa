//! [`Records`]: the sub-records of a large collection, with the command's own changes on top, so that it sees them.
//!
//! ```text
//! data key of the head | 0x02 | generation (u64) | table (u8) | ...
//! ```
//!
//! All records below a collection's head are accessed through this type. The command stores the changes at its end.

use std::cell::{RefCell, RefMut};
use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;
use dstore_storage::layout::collection;
use dstore_storage::layout::key::{self, KeyBuf};
use dstore_storage::{Direction, join};
use smallvec::SmallVec;

use super::changed::Changed;
use super::dead_spans::{DeadSpan, DeadSpans, FLAG_DEAD_SPANS};
use super::recent_reads::{RecentReads, RecordName};
use crate::eval::change::Changes;
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::layer::{Bounds, scan_through};
use crate::eval::meter::Meter;
use crate::eval::overflow::{CHANGE_OVERHEAD_BYTES, Overflow};
use crate::eval::remote::RemoteRanges;
use crate::eval::size::ReplacedRecords;
use crate::eval::stop::Stop;
use crate::eval::view::{View, Visitor};

/// Room for a key behind its prefix that is kept for the next lookup. A command may have thousands of collections open.
const KEPT_KEY_BYTES_MAX: usize = 1 << 10;

/// Each changed record has its own copy of the collection's name, so a short request with a long name and many members could take
/// gigabytes. The meter therefore counts the part of each copy beyond this length.
const FREE_NAME_BYTES: usize = 512;
/// What the meter charges for each byte beyond that length.
const NAME_BYTE_COST: usize = 8;

/// Changed records of up to this size do not count against the memory for replies.
const UNHELD_CHANGE_BYTES_MAX: usize = 16 << 20;

/// The part of a collection that a record belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Table {
    /// Single members, ordered by hash: see [`members`](super::members).
    Members = 1,
    /// Members of a sorted set, ordered by score.
    Order = 2,
    /// Element counts of the parts of an ordered table: see [`counts`](super::counts).
    Counts = 3,
    /// The nodes of a list or a stream, or the parts of a JSON document.
    Nodes = 4,
    /// Fields of a hash, ordered by deadline.
    Deadlines = 5,
    /// The consumer groups of a stream, by name.
    Groups = 6,
    /// The consumers of each group, by name.
    Consumers = 7,
    /// The pending entries of each group.
    Pending = 8,
    /// The pending entries of each consumer.
    Held = 9,
    /// Boundaries of the parts counted in `Counts`.
    Boundaries = 10,
    /// What the sweep has yet to delete: see [`garbage`](crate::types::garbage).
    Detached = collection::DETACHED_TABLE,
    /// The pending entries of a group, in the order in which they are claimed.
    ClaimOrder = 20,
    /// A stream's one record about idempotent XADD.
    Idempotence = 21,
    /// Its producers, by name.
    Producers = 22,
    /// The messages of each producer, by idempotent id.
    Messages = 23,
    /// The same, oldest first.
    MessageQueue = 24,
    /// Suggestions, by their text in lower case.
    Suggestions = 25,
    /// The suggestions for each short prefix, best first.
    Rankings = 26,
    /// The ids of a vector set's elements, by name.
    ElementIds = 27,
    /// The vectors and names of these elements, by id.
    Vectors = 28,
    /// The attributes of these elements, by id.
    Attributes = 29,
    /// The list that has each element of a vector set.
    Places = 30,
    /// The pages of these lists.
    Lists = 31,
    /// The nodes of a vector set's tree, with the centroids of their children; and its centre.
    Centroids = 32,
    /// The parent of each list and node in that tree.
    Parents = 33,
    /// The rows of a vector set's matrix.
    Projection = 34,
    /// Pages of short members, ordered by hash.
    MemberPages = 35,
    /// The entries of these pages that no longer count.
    Tombstones = 36,
    /// The elements of a vector set, by the terms of their attributes.
    Postings = 37,
    /// The pages of a sketch's array.
    SketchPages = 38,
    /// The items that a top-k sketch lists, by id.
    TopItems = 39,
    /// The buffers with the pending bits of a Bloom filter.
    SketchBits = 44,
    /// The leaves of an array's tree, by id.
    ArrayLeaves = 40,
    /// Its branches, by id.
    ArrayBranches = 41,
    /// The long values of an array, by index.
    ArrayValues = 42,
    /// The older chunks of a time series, by their last time.
    SampleChunks = 46,
    /// The one record with the labels of a time series.
    Labels = 47,
    /// In the index of labels: the keys of time series, by label.
    LabelPostings = 48,
    /// In the index of labels: the labels of time series, by key.
    IndexedSeries = 49,
    /// The one record with the aggregates of the samples that a time series has freed for its retention.
    FreedBuckets = 50,
}

/// See the [module](self).
pub(crate) struct Records<'a> {
    view: &'a dyn View,
    /// The last key that was used. It begins with the common prefix of all their keys, which includes the generation.
    key: RefCell<Vec<u8>>,
    prefix_len: usize,
    generation: u64,
    changed: Changed,
    /// The memory of the records that were added to `changed` since the last spill.
    added_bytes: usize,
    has_spilled: bool,
    recent_reads: RecentReads,
    /// The stored records that the changes replace; none if too many of them were not among the recent reads.
    replaced: Option<ReplacedRecords>,
    /// None if there have been none since the command began.
    dead: Option<Box<DeadSpans>>,
}

/// Whether a record belongs to this table, by its key.
pub(crate) fn is_of(data_key: &[u8], table: Table) -> bool {
    let sub = key::head(data_key).map(|head| &data_key[head.len()..]);
    sub.is_ok_and(|sub| collection::decode(sub).is_some_and(|(_, number, _)| number == table as u8))
}

/// The parts of a record with `new` in place of some of its bytes.
pub(crate) fn spliced<'a>(record: &'a [u8], (start, end): (usize, usize), new: &'a [u8]) -> [&'a [u8]; 3] {
    [&record[..start], new, &record[end..]]
}

/// Concatenates the parts, without an allocation if they are short. Extending a `SmallVec` by each would cost more.
#[inline]
pub(crate) fn concat_short<const PARTS: usize>(parts: [&[u8]; PARTS]) -> SmallVec<[u8; 64]> {
    let (mut short, mut len) = ([0; 64], 0);
    for part in parts {
        let Some(room) = short.get_mut(len..len + part.len()) else { return parts.concat().into() };
        room.copy_from_slice(part);
        len += part.len();
    }
    SmallVec::from_buf_and_len(short, len)
}

impl<'a> Records<'a> {
    /// The records of one generation of the collection whose head is at `data_key`.
    #[inline]
    pub(crate) fn new(view: &'a dyn View, data_key: &[u8], generation: u64) -> Records<'a> {
        let prefix = collection::generation(generation).prefix(data_key);
        let prefix_len = prefix.len();
        Records {
            view,
            key: RefCell::new(prefix),
            prefix_len,
            generation,
            changed: Changed::new(prefix_len),
            added_bytes: 0,
            has_spilled: false,
            recent_reads: RecentReads::new(),
            replaced: Some(ReplacedRecords::default()),
            dead: None,
        }
    }

    /// The same for a list or a stream, whose head has these flags.
    #[inline]
    pub(crate) fn open(
        view: &'a dyn View,
        data_key: &[u8],
        generation: u64,
        flags: u8,
    ) -> Result<Records<'a>, ViewError> {
        let mut records = Records::new(view, data_key, generation);
        if flags & FLAG_DEAD_SPANS != 0 {
            records.read_dead_spans()?;
        }
        Ok(records)
    }

    /// The records of another generation, in the same view.
    pub(crate) fn empty_at(&self, data_key: &[u8], generation: u64) -> Records<'a> {
        Records::new(self.view, data_key, generation)
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// The length of the part that all keys share.
    pub(crate) fn prefix_len(&self) -> usize {
        self.prefix_len
    }

    /// The key of a record, in place of the last one.
    #[inline]
    fn at(&self, table: Table, rest: &[u8]) -> RefMut<'_, Vec<u8>> {
        let mut key = self.key.borrow_mut();
        key.truncate(self.prefix_len);
        key.push(table as u8);
        key.extend_from_slice(rest);
        key
    }

    fn prefix(&self) -> KeyBuf {
        KeyBuf::from_slice(&self.key.borrow()[..self.prefix_len])
    }

    fn key(&self, table: Table, rest: &[u8]) -> KeyBuf {
        KeyBuf::from_slice(&self.at(table, rest))
    }

    /// Reads the record at `rest` in a table.
    pub(crate) fn get(&self, table: Table, rest: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if rest.len() > KEPT_KEY_BYTES_MAX {
            return self.get_at(&[&self.at(table, &[]), rest].concat());
        }
        self.get_at(&self.at(table, rest))
    }

    /// As [`Records::get`], for a record that takes much less than a nanosecond for each byte. The caller counts its work.
    pub(crate) fn get_unread(&self, table: Table, rest: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let key = self.at(table, rest);
        self.changed
            .get(&key[..])
            .map_or_else(|| self.noted(&key, self.view.get_unread(&key)), |record| Ok(record.clone()))
    }

    /// As [`Records::get`], for a record in which the command only looks for one entry.
    pub(crate) fn get_searched(&self, table: Table, rest: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let key = self.at(table, rest);
        match self.changed.get(&key[..]) {
            Some(record) => self.count_unread(0).map(|()| record.clone()),
            None => self.noted(&key, self.view.get_unread(&key)),
        }
    }

    /// The error for a record that is missing or invalid.
    pub(crate) fn corruption(&self) -> ViewError {
        ViewError::corrupt(&self.prefix(), CorruptReason::Collection)
    }

    /// [`Records::corruption`], as the end of a command.
    pub(crate) fn corrupt(&self) -> Stop {
        self.corruption().into()
    }

    /// Whether the records may have to be fetched from another node.
    pub(crate) fn may_be_remote(&self) -> bool {
        self.view.remote().is_some_and(|remote| {
            let start = self.prefix();
            !remote.spans(&start..&self.key(Table::Members, &[])).is_empty()
        })
    }

    pub(crate) fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.view.remote()
    }

    pub(crate) fn meter(&self) -> Option<&Meter<'_>> {
        self.view.meter()
    }

    /// Fails if the meter would stop work of this size.
    pub(crate) fn expect(&self, bytes: u64) -> Result<(), ViewError> {
        self.view.meter().map_or(Ok(()), |meter| meter.expect(bytes))
    }

    /// Counts work as expensive as reading this many bytes.
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), ViewError> {
        self.view.meter().map_or(Ok(()), |meter| meter.spend(bytes as u64))
    }

    /// Fails if the added records and so many other bytes take more memory than the meter allows.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), ViewError> {
        self.view.meter().map_or(Ok(()), |meter| meter.hold(self.added_bytes + bytes))
    }

    /// Fails if the added records are too many to be kept in memory until they are deferred.
    #[inline]
    pub(crate) fn hold_changes(&self) -> Result<(), ViewError> {
        if self.added_bytes <= UNHELD_CHANGE_BYTES_MAX {
            return Ok(());
        }
        self.view.meter().map_or(Ok(()), |meter| meter.hold_changes(self.added_bytes))
    }

    #[inline]
    fn get_at(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        match self.changed.get(key) {
            Some(record) => {
                // The view does not see it, but the command spends as much time on it.
                self.count_unread(record.as_ref().map_or(0, Bytes::len))?;
                Ok(record.clone())
            }
            None => self.noted(key, self.view.get(key)),
        }
    }

    /// Passes on what the view has for a key, and remembers its size.
    #[inline]
    fn noted(&self, key: &[u8], found: Result<Option<Bytes>, ViewError>) -> Result<Option<Bytes>, ViewError> {
        if let Ok(record) = &found {
            self.recent_reads.note(key, self.prefix_len, record.as_ref().map(Bytes::len));
        }
        found
    }

    /// Tells the meter of work on a record that is not read from the view.
    pub(crate) fn count_unread(&self, bytes: usize) -> Result<(), ViewError> {
        self.view.meter().map_or(Ok(()), |meter| meter.count_own_record(bytes))
    }

    /// Says that two records are about to be read.
    pub(crate) fn preload(&self, table: Table, [one, other]: [&[u8]; 2]) {
        let one = self.key(table, one);
        self.view.preload(&[&one, &self.at(table, other)]);
    }

    /// The same for the records with these numbers.
    #[inline(never)]
    pub(crate) fn preload_numbered(&self, table: Table, numbers: impl ExactSizeIterator<Item = u32>) {
        let (keys, key_len) = self.numbered_keys(table, numbers);
        self.view.preload(&Vec::from_iter(keys.chunks(key_len)));
    }

    /// [`View::visit_cached`] for the records with these numbers.
    pub(crate) fn visit_cached(
        &self,
        table: Table,
        numbers: &[u32],
        mut visit: impl FnMut(usize, &[u8]),
    ) -> Result<(), ViewError> {
        let (keys, key_len) = self.numbered_keys(table, numbers.iter().copied());
        let keys = Vec::from_iter(keys.chunks(key_len));
        self.view.visit_cached(&keys, &mut |at, record| {
            if self.changed.get(keys[at]).is_none() {
                visit(at, record);
            }
        })
    }

    /// The concatenated keys of the records with these numbers, and the length of each.
    fn numbered_keys(&self, table: Table, numbers: impl ExactSizeIterator<Item = u32>) -> (Vec<u8>, usize) {
        let prefix = self.at(table, &[]);
        let key_len = prefix.len() + size_of::<u32>();
        let mut keys = Vec::with_capacity(numbers.len() * key_len);
        for number in numbers {
            keys.extend_from_slice(&prefix);
            keys.extend_from_slice(&number.to_be_bytes());
        }
        (keys, key_len)
    }

    /// Notes a new value of a record, or its removal.
    fn change(&mut self, key: Bytes, record: Option<Bytes>) {
        if self.prefix_len > FREE_NAME_BYTES
            && let Some(meter) = self.view.meter()
        {
            // A meter that has run out also fails the next read.
            let _ran_out = meter.spend(((self.prefix_len - FREE_NAME_BYTES) * NAME_BYTE_COST) as u64);
        }
        if let Some(dead) = self.dead.as_mut().filter(|_| record.is_some()) {
            dead.revive(&key[self.prefix_len..]);
        }
        let bytes = CHANGE_OVERHEAD_BYTES + key.len() + record.as_ref().map_or(0, Bytes::len);
        let known = self.replaced.is_some().then(|| {
            let name = RecordName::of(&key, self.prefix_len);
            name.and_then(|name| self.recent_reads.size_of(name)).ok_or_else(|| key.clone())
        });
        if self.changed.insert(key, record) {
            self.added_bytes += bytes;
            self.replaced.take_if(|replaced| !known.is_some_and(|known| replaced.add(known)));
        }
    }

    fn overflow(&self) -> Option<&'a dyn Overflow> {
        self.view.meter()?.overflow()
    }

    /// [Spills](crate::eval::overflow) the written records if they fill their buffer. The command must have begun the generation.
    /// Reading between two spills is slow, so the tables that it still reads are `kept`.
    pub(crate) fn maybe_spill(&mut self, kept: &[Table]) {
        if let Some(overflow) = self.overflow().filter(|overflow| self.added_bytes >= overflow.buffer_bytes_max()) {
            self.spill(overflow, kept);
        }
    }

    /// The new collection is complete. Spills the rest of it, unless all of it may stay in memory.
    pub(crate) fn maybe_spill_rest(&mut self) {
        if let Some(overflow) =
            self.overflow().filter(|overflow| self.has_spilled || !overflow.may_keep(self.added_bytes))
        {
            self.spill(overflow, &[]);
        }
    }

    /// The new records are complete, and replace the chunk of a hash. Spills them if the work has already rewritten `bytes_max`.
    pub(crate) fn maybe_spill_rewritten(&mut self, meter: &Meter<'_>, bytes_max: usize) -> Result<(), ViewError> {
        if let Some(overflow) = meter.overflow_for_rewrite(self.generation, self.added_bytes, bytes_max)? {
            self.spill(overflow, &[]);
        }
        Ok(())
    }

    fn spill(&mut self, overflow: &dyn Overflow, kept: &[Table]) {
        let is_kept = |key: &Bytes| kept.iter().any(|table| key[self.prefix_len] == *table as u8);
        overflow.spill(&mut self.changed.take_written(|key| !is_kept(key)));
        self.added_bytes = 0;
        self.has_spilled = true;
        self.replaced = None;
    }

    pub(crate) fn has_spilled(&self) -> bool {
        self.has_spilled
    }

    /// Whether the command has written or removed a record that it has not spilled.
    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Whether the command has written or removed this record.
    pub(crate) fn has_changed(&self, table: Table, rest: &[u8]) -> bool {
        !self.changed.is_empty() && self.changed.get(&self.at(table, rest)).is_some()
    }

    /// Writes a record.
    pub(crate) fn put(&mut self, table: Table, rest: &[u8], record: Bytes) {
        let key = join(&[&self.at(table, rest)]);
        self.change(key, Some(record));
    }

    /// Writes a record that consists of these parts. It shares its memory with its key.
    pub(crate) fn put_parts(&mut self, table: Table, rest: &[u8], parts: &[&[u8]]) {
        let (key, record) = self.copy(&self.at(table, rest), parts);
        self.change(key, Some(record));
    }

    /// Copies a key and the parts of its record: into the meter's arena, or else into one allocation.
    #[inline]
    fn copy(&self, key: &[u8], parts: &[&[u8]]) -> (Bytes, Bytes) {
        self.view.meter().and_then(|meter| meter.copy_to_arena(key, parts)).unwrap_or_else(|| {
            let mut all = SmallVec::<[&[u8]; 12]>::from_slice(&[key]);
            all.extend_from_slice(parts);
            let mut record = join(&all);
            (record.split_to(key.len()), record)
        })
    }

    /// Removes an existing record.
    pub(crate) fn remove(&mut self, table: Table, rest: &[u8]) {
        let key = join(&[&self.at(table, rest)]);
        self.change(key, None);
    }

    /// Visits the records of a table within these bounds, in order. Their keys are passed without the part up to the table.
    pub(crate) fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        let span = self.span(table, bounds);
        if let Some(dead) = &self.dead {
            return self.scan_live_parts(
                dead,
                &span.start[self.prefix_len..]..&span.end[self.prefix_len..],
                direction,
                visit,
            );
        }
        self.scan_span(&span.start..&span.end, self.prefix_len + 1, direction, visit)
    }

    /// Visits the records in a span, without the first `skipped` bytes of their keys.
    fn scan_span(
        &self,
        span: Range<&[u8]>,
        skipped: usize,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        let visit = &mut |key: &[u8], value: &[u8]| visit(&key[skipped..], value);
        if self.changed.is_empty() {
            return self.view.scan(span, direction, visit);
        }
        scan_through(&self.changed, span.clone(), direction, visit, |visit| self.view.scan(span, direction, visit))
    }

    fn span(&self, table: Table, (start, end): Bounds<'_>) -> Range<KeyBuf> {
        let behind = |rest: &[u8]| {
            let mut key = self.key(table, rest);
            key.push(0);
            key
        };
        let start = match start {
            Bound::Included(rest) => self.key(table, rest),
            Bound::Excluded(rest) => behind(rest),
            Bound::Unbounded => self.key(table, &[]),
        };
        let end = match end {
            Bound::Included(rest) => behind(rest),
            Bound::Excluded(rest) => self.key(table, rest),
            Bound::Unbounded => {
                let mut key = self.prefix();
                key.push(table as u8 + 1);
                key
            }
        };
        start..end
    }

    /// Visits the records of all tables. Their keys are passed without the part up to the generation.
    pub(crate) fn each(&self, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let prefix = self.prefix();
        let end = key::prefix_successor(&prefix).expect("it begins with tag 0x03");
        self.scan_span(&prefix..&end, prefix.len(), Direction::Forward, visit)
    }

    /// Writes a record whose key, without the part up to the generation, is `rest`: see [`Records::each`].
    pub(crate) fn put_at(&mut self, rest: &[u8], record: &[u8]) {
        let key = self.key.get_mut();
        key.truncate(self.prefix_len);
        key.extend_from_slice(rest);
        let (key, record) = self.copy(&self.key.borrow(), &[record]);
        self.change(key, Some(record));
    }

    /// Copies all records into a new generation of the key at `data_key`.
    pub(crate) fn copy_to(&self, data_key: &[u8], generation: u64) -> Result<Records<'a>, ViewError> {
        let mut copies = self.empty_at(data_key, generation);
        self.each(&mut |rest, record| {
            copies.put_at(rest, record);
            copies.maybe_spill(&[]);
            ControlFlow::Continue(())
        })?;
        copies.maybe_spill_rest();
        Ok(copies)
    }

    /// As [`Records::copy_to`], if these are all its records. The record cache answers their lookups, which a scan would pass by.
    pub(crate) fn copy_listed_to<'k>(
        &self,
        data_key: &[u8],
        generation: u64,
        listed: impl Iterator<Item = (Table, &'k [u8])>,
    ) -> Result<Records<'a>, ViewError> {
        let mut copies = self.empty_at(data_key, generation);
        for (table, rest) in listed {
            copies.put_parts(table, rest, &[&self.get(table, rest)?.ok_or_else(|| self.corruption())?]);
            copies.maybe_spill(&[]);
        }
        copies.maybe_spill_rest();
        Ok(copies)
    }

    /// Adds the command's changes to `changes`.
    #[inline]
    pub(crate) fn store(mut self, changes: &mut Changes) {
        if let Some(dead) = self.dead.take().filter(|dead| dead.is_changed()) {
            self.store_dead_spans(&dead);
        }
        if let Some(meter) = self.view.meter() {
            meter.replaced.note_sub_records(self.changed.len(), self.replaced);
        }
        self.changed.append_to(changes);
    }
}

/// The [dead spans](super::dead_spans).
impl Records<'_> {
    #[cold]
    fn read_dead_spans(&mut self) -> Result<(), ViewError> {
        if let Some(stored) = self.get(Table::Detached, &[])? {
            self.dead = Some(DeadSpans::decode(&stored).ok_or_else(|| self.corruption())?.into());
        }
        Ok(())
    }

    #[cold]
    fn store_dead_spans(&mut self, dead: &DeadSpans) {
        if dead.all().is_empty() {
            self.remove(Table::Detached, &[]);
        } else {
            self.put(Table::Detached, &[], dead.encode().into());
        }
    }

    /// Their list, if there may be any.
    pub(crate) fn dead(&self) -> Option<&DeadSpans> {
        self.dead.as_deref()
    }

    pub(crate) fn dead_spans(&self) -> &[DeadSpan] {
        self.dead().map_or(&[], DeadSpans::all)
    }

    /// The flags for the head of a list or a stream.
    pub(crate) fn head_flags(&self) -> u8 {
        if self.dead_spans().is_empty() { 0 } else { FLAG_DEAD_SPANS }
    }

    /// Whether it is cheaper to declare so many records dead than to delete them.
    pub(crate) fn is_bulk(&self, records: u64) -> bool {
        self.dead().unwrap_or(&DeadSpans::default()).pays_for(records)
    }

    /// Leaves the records in a span of a table to the sweep. The command must store the head, with [`Records::head_flags`].
    pub(crate) fn declare_dead(&mut self, table: Table, places: Range<&[u8]>, group: u64) {
        let [start, end] = [places.start, places.end].map(|place| [&[table as u8], place].concat());
        self.dead.get_or_insert_default().add(DeadSpan { keys: start..end, group });
    }

    /// Scans the records between two keys that lack the part up to the generation, and leaves out `skipped` more bytes of each key.
    fn scan_behind_prefix(
        &self,
        keys: Range<&[u8]>,
        skipped: usize,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        let [start, end] = [keys.start, keys.end].map(|key| [&self.prefix()[..], key].concat());
        self.scan_span(&start..&end, self.prefix_len + skipped, direction, visit)
    }

    #[cold]
    fn scan_live_parts(
        &self,
        dead: &DeadSpans,
        keys: Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        let (mut parts, mut flow) = (dead.live_parts(keys), ControlFlow::Continue(()));
        if direction == Direction::Backward {
            parts.reverse();
        }
        for part in parts {
            self.scan_behind_prefix(part, 1, direction, &mut |place, record| {
                flow = visit(place, record);
                flow
            })?;
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Visits the records of a dead span. Their keys are passed without the part up to the generation.
    pub(crate) fn scan_dead(&self, span: &DeadSpan, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.scan_behind_prefix(&span.keys.start..&span.keys.end, 0, Direction::Forward, visit)
    }

    /// Deletes the records with these keys. The first dead span then begins at `left`, or is gone.
    pub(crate) fn delete_dead<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>, left: Option<Vec<u8>>) {
        let prefix = self.prefix();
        for key in keys {
            self.change(join(&[&prefix, key]), None);
        }
        self.dead.get_or_insert_default().shorten_first(left);
    }
}
