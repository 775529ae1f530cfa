//! [`Hash`]: fields with values and optional deadlines.
//!
//! ```text
//! small    flags | listpack: field, value, field, value ...
//!                  or, where a field has a deadline: field, value, deadline (0: none) ...
//! whole    the same, in one chunk beside the head
//! large    flags | layout of its `MemberTable` | fields (u64) | [next rank (u64)]
//!          data of a field: tags (u8) | [deadline (u64), tag 1] | [rank (u64), tag 2] | value
//!          table 5:         deadline (u64) | field  =  nothing
//! ```
//!
//! A hash of a few long fields keeps its listpack beyond the size of other collections, as long as it is written [`whole`].
//!
//! Redis returns the fields of a `listpack` in the order of their insertion. While a large hash has that encoding, *ranks* keep this order.
//!
//! A field is invisible as soon as its deadline has passed; the sweep removes it soon after. The head stores when the next field may be due.

pub(crate) mod commands;
pub(crate) mod deadlines;
pub(super) mod descriptor;
pub(crate) mod handlers;
mod options;
pub(crate) mod sweep;
mod whole;

use std::ops::ControlFlow;

use bytes::{Buf, Bytes};
use dstore_rdb::{Entry, Position};
use dstore_storage::layout::head::{Head, Kind};

use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::members::{Builder, MemberTable};
use crate::types::collection::records::{Records, Table};
use crate::types::collection::{FLAG_OUTGROWN, SMALL_BYTES_MAX, Small, parts};

/// The listpack of a small hash contains deadlines.
pub(super) const FLAG_DEADLINES: u8 = 0x01;

const TAG_DEADLINE: u8 = 0x01;
const TAG_RANK: u8 = 0x02;

/// Fields are sorted by rank in memory. So a hash with more or longer fields has no order, whatever the settings for encodings are.
const RANKED_FIELDS_MAX: u64 = 4096;
const RANKED_FIELD_BYTES_MAX: usize = 4096;

/// A hash that a command reads or changes.
pub(crate) struct Hash<'a> {
    slot: Slot,
    fields: Fields<'a>,
    /// Number of fields. As in Redis, this includes expired fields that are not removed yet.
    len: u64,
    /// See [`FLAG_OUTGROWN`].
    outgrown: bool,
    /// The rank of the next new field, if this is a large hash that keeps its order.
    next_rank: Option<u64>,
    /// No field has an earlier deadline.
    expire_from_ms: Option<u64>,
    pub(crate) expires_at_ms: Option<u64>,
    /// The version that it will get, if it was needed already.
    version: Option<u64>,
    /// The size of the fields that the command has set.
    written_bytes: usize,
    /// The generation of the chunk that it was read from.
    chunk_generation: Option<u64>,
}

#[allow(clippy::large_enum_variant)] // a box would cost each command an allocation
enum Fields<'a> {
    /// All fields in a listpack, with this many entries per field: two, or three with deadlines.
    Small {
        listpack: Small,
        entries: usize,
    },
    Large(MemberTable<'a>),
}

/// The value and deadline of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Field<V = Bytes> {
    pub(crate) value: V,
    pub(crate) deadline_ms: Option<u64>,
    rank: Option<u64>,
}

/// Called with the name and the rest of each field; returns whether to continue.
pub(crate) type Visit<'v, R = Result<ControlFlow<()>, Stop>> = dyn FnMut(&[u8], Field<&[u8]>) -> R + 'v;

impl<V: Buf> Field<V> {
    #[inline]
    fn decode(mut value: V) -> Option<Field<V>> {
        let tags = value.try_get_u8().ok().filter(|tags| *tags <= TAG_DEADLINE | TAG_RANK)?;
        let mut number = |tag: u8| (tags & tag != 0).then(|| value.try_get_u64()).transpose().ok();
        let (deadline_ms, rank) = (number(TAG_DEADLINE)?, number(TAG_RANK)?);
        Some(Field { value, deadline_ms, rank })
    }
}

impl Field<&[u8]> {
    /// Passes the parts of its stored form to `write`.
    fn encode<T>(self, write: impl FnOnce(&[&[u8]]) -> T) -> T {
        let tags = self.deadline_ms.map_or(0, |_| TAG_DEADLINE) | self.rank.map_or(0, |_| TAG_RANK);
        let (deadline, rank) = (self.deadline_ms.map(u64::to_be_bytes), self.rank.map(u64::to_be_bytes));
        write(&[&[tags], deadline.as_slice().as_flattened(), rank.as_slice().as_flattened(), self.value])
    }
}

/// The rank for a new field, if the hash keeps its order.
fn take_rank(next_rank: &mut Option<u64>) -> Option<u64> {
    let rank = (*next_rank)?;
    next_rank.replace(rank + 1)
}

/// The text of a listpack entry.
fn text(entry: Entry<'_>) -> Bytes {
    Bytes::copy_from_slice(&entry.text())
}

/// The deadline in a listpack entry.
fn deadline(entry: Option<Entry<'_>>) -> Option<u64> {
    entry.and_then(Entry::integer).and_then(|ms| u64::try_from(ms).ok()).filter(|ms| *ms != 0)
}

/// Moves a field of a large hash within the index of deadlines.
fn move_deadline(records: &mut Records<'_>, name: &[u8], from_ms: Option<u64>, to_ms: Option<u64>) {
    let place = |deadline_ms: u64| [&deadline_ms.to_be_bytes()[..], name].concat();
    if from_ms != to_ms {
        from_ms.into_iter().for_each(|from_ms| records.remove(Table::Deadlines, &place(from_ms)));
        to_ms.into_iter().for_each(|to_ms| records.put(Table::Deadlines, &place(to_ms), Bytes::new()));
    }
}

impl<'a> Hash<'a> {
    /// The hash at a key, as clients see it.
    pub(crate) fn read(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Option<Hash<'a>>, Stop> {
        let hash = Hash::open(evaluation, key)?;
        Ok(hash.slot.live().is_some().then_some(hash))
    }

    /// The hash at a key, for changes; an empty one if there is none.
    pub(crate) fn open(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Hash<'a>, Stop> {
        Hash::of(evaluation, evaluation.open_as(Kind::Hash, key)?)
    }

    /// The hash in a slot.
    pub(crate) fn of(evaluation: &Evaluation<'a>, slot: Slot) -> Result<Hash<'a>, Stop> {
        let Some(record) = slot.live() else { return Ok(Hash::new(slot)) };
        let mut next_rank = None;
        let chunk_generation = record.chunks().map(|chunks| chunks.generation);
        let (flags, fields, len) = match record.head.generation.filter(|_| chunk_generation.is_none()) {
            Some(generation) => {
                let (mut table, flags, rest) = MemberTable::open(evaluation.view, record, generation)?;
                table.limit_rewrites(evaluation);
                let ([len, rank @ ..], []) = rest.as_chunks::<8>() else {
                    return Err(Record::corrupt(slot.data_key()));
                };
                next_rank = rank.first().copied().map(u64::from_be_bytes);
                (flags, Fields::Large(table), u64::from_be_bytes(*len))
            }
            None => {
                let (flags, rest) = parts(&slot, record, evaluation)?;
                let entries = if flags & FLAG_DEADLINES != 0 { 3 } else { 2 };
                let listpack = Small::Stored(rest);
                let len = listpack.read().len() / entries;
                (flags, Fields::Small { listpack, entries }, len as u64)
            }
        };
        let (outgrown, expire_from_ms) = (flags & FLAG_OUTGROWN != 0, record.head.members_expire_from_ms);
        let expires_at_ms = slot.expires_at_ms();
        Ok(Hash {
            slot,
            fields,
            len,
            outgrown,
            next_rank,
            expire_from_ms,
            expires_at_ms,
            version: None,
            written_bytes: 0,
            chunk_generation,
        })
    }

    /// An empty hash that replaces the value in a slot.
    pub(crate) fn new(slot: Slot) -> Hash<'a> {
        let fields = Fields::Small { listpack: Small::new(), entries: 2 };
        Hash {
            slot,
            fields,
            len: 0,
            outgrown: false,
            next_rank: None,
            expire_from_ms: None,
            expires_at_ms: None,
            version: None,
            written_bytes: 0,
            chunk_generation: None,
        }
    }

    /// Says that these fields are about to be looked up.
    #[inline]
    fn preload<'n>(&self, names: impl ExactSizeIterator<Item = &'n Bytes>) {
        if let Fields::Large(table) = &self.fields {
            table.preload(names);
        }
    }

    /// Number of fields; see [`Hash`].
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The name of its encoding in Redis.
    pub(crate) fn encoding(&self) -> &'static str {
        let had_deadlines = self.expire_from_ms.is_some() || matches!(self.fields, Fields::Small { entries: 3, .. });
        match (self.outgrown, had_deadlines) {
            (true, _) => "hashtable",
            (false, true) => "listpackex",
            (false, false) => "listpack",
        }
    }

    /// Reports a keyspace event about these fields.
    fn tell<'f>(
        &self,
        evaluation: &mut Evaluation<'_>,
        event: &'static str,
        fields: impl IntoIterator<Item = &'f Bytes>,
    ) {
        evaluation.tell(&self.slot, b'h', event, fields);
    }

    /// The field as clients see it.
    pub(crate) fn get(&self, evaluation: &Evaluation<'_>, name: &[u8]) -> Result<Option<Field>, Stop> {
        match self.find(name)? {
            Some(field) if !evaluation.has_passed(field.deadline_ms)? => Ok(Some(field)),
            _ => Ok(None),
        }
    }

    /// The stored field, expired or not.
    fn find(&self, name: &[u8]) -> Result<Option<Field>, Stop> {
        match &self.fields {
            Fields::Small { listpack, entries } => {
                let listpack = listpack.read();
                let Some(at) = listpack.find(name, *entries) else { return Ok(None) };
                let mut found = listpack.iter_from(at).skip(1);
                let value = found.next().map(text).unwrap_or_default();
                let deadline_ms = if *entries == 3 { deadline(found.next()) } else { None };
                Ok(Some(Field { value, deadline_ms, rank: None }))
            }
            Fields::Large(table) => match table.get(name)? {
                None => Ok(None),
                Some(data) => Field::decode(data).map(Some).ok_or_else(|| self.corrupt()),
            },
        }
    }

    fn corrupt(&self) -> Stop {
        Record::corrupt(self.slot.data_key())
    }

    /// Sets a field with this deadline, or none. Returns whether clients saw the field before.
    pub(crate) fn put(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        name: &[u8],
        value: &[u8],
        deadline_ms: Option<u64>,
    ) -> Result<bool, Stop> {
        if let Some(deadline_ms) = deadline_ms {
            self.widen();
            self.expire_from_ms = Some(self.expire_from_ms.map_or(deadline_ms, |from_ms| from_ms.min(deadline_ms)));
        }
        let (is_new, before_ms) = match &mut self.fields {
            Fields::Small { listpack, entries } => {
                let found = listpack.read().find(name, *entries);
                let before_ms =
                    found.filter(|_| *entries == 3).and_then(|at| deadline(listpack.read().iter_from(at).nth(2)));
                let listpack = listpack.edit();
                let mut at = found.unwrap_or_else(|| listpack.as_listpack().end());
                let mut write = |at: Position, text: &[u8]| match found {
                    Some(_) => listpack.replace(at, text),
                    None => listpack.insert(at, text),
                };
                at = write(at, name);
                at = write(at, value);
                if *entries == 3 {
                    write(at, itoa::Buffer::new().format(deadline_ms.unwrap_or(0)).as_bytes());
                }
                (found.is_none(), before_ms)
            }
            Fields::Large(table) => {
                let found = table.find(name)?;
                let before = found.data().and_then(Field::decode);
                let before_ms = before.and_then(|field| field.deadline_ms);
                move_deadline(&mut table.records, name, before_ms, deadline_ms);
                let rank = before.map_or_else(|| take_rank(&mut self.next_rank), |field| field.rank);
                let field = Field { value, deadline_ms, rank };
                // Applications often write all fields of an object, of which few have changed.
                if before != Some(field) {
                    field.encode(|data| table.put(&found, data))?;
                }
                (found.data().is_none(), before_ms)
            }
        };
        self.len += u64::from(is_new);
        let limits = evaluation.context.limits;
        self.outgrown |=
            name.len().max(value.len()) > limits.hash_max_listpack_value || self.len > limits.hash_max_listpack_entries;
        self.written_bytes += name.len() + value.len();
        self.enlarge_beyond(evaluation, SMALL_BYTES_MAX.max(self.chunk_bytes_max()))?;
        if self.outgrown || self.len > RANKED_FIELDS_MAX || name.len() + value.len() > RANKED_FIELD_BYTES_MAX {
            self.next_rank = None;
        }
        Ok(!is_new && !evaluation.has_passed(before_ms)?)
    }

    /// Adds deadlines to the listpack of a small hash.
    fn widen(&mut self) {
        let Fields::Small { listpack, entries: entries @ 2 } = &mut self.fields else { return };
        let wide = listpack.read().pairs().flat_map(|(name, value)| [name, value, Entry::Integer(0)]).collect();
        (*listpack, *entries) = (Small::Changed(wide), 3);
    }

    /// Converts a small hash into records if its listpack is longer than `bytes_max`.
    fn enlarge_beyond(&mut self, evaluation: &mut Evaluation<'a>, bytes_max: usize) -> Result<(), Stop> {
        let Fields::Small { listpack, .. } = &self.fields else { return Ok(()) };
        if listpack.read().as_bytes().len() <= bytes_max {
            return Ok(());
        }
        let (mut table, mut builder) = (MemberTable::create(evaluation, &self.slot)?, Builder::default());
        self.version = Some(table.records.generation());
        let mut next_rank = (!self.outgrown).then_some(0);
        self.each_stored(&mut |name, field| {
            move_deadline(&mut table.records, name, None, field.deadline_ms);
            Field { rank: take_rank(&mut next_rank), ..field }.encode(|data| builder.push(&table, name, data));
            ControlFlow::Continue(())
        })?;
        builder.finish(&mut table)?;
        (self.fields, self.next_rank) = (Fields::Large(table), next_rank);
        Ok(())
    }

    /// Removes a field. Returns whether clients saw it.
    pub(crate) fn remove(&mut self, evaluation: &Evaluation<'_>, name: &[u8]) -> Result<bool, Stop> {
        match self.take(name)? {
            Some(deadline_ms) => Ok(!evaluation.has_passed(deadline_ms)?),
            None => Ok(false),
        }
    }

    /// Removes a field, expired or not. If it existed, returns its deadline.
    fn take(&mut self, name: &[u8]) -> Result<Option<Option<u64>>, Stop> {
        let deadline_ms = match &mut self.fields {
            Fields::Small { listpack, entries } => {
                let Some(at) = listpack.read().find(name, *entries) else { return Ok(None) };
                let deadline_ms = if *entries == 3 { deadline(listpack.read().iter_from(at).nth(2)) } else { None };
                listpack.edit().remove(at, *entries);
                deadline_ms
            }
            Fields::Large(table) => {
                let found = table.find(name)?;
                let Some(data) = found.data() else { return Ok(None) };
                let field = Field::decode(data).ok_or_else(|| table.records.corrupt())?;
                move_deadline(&mut table.records, name, field.deadline_ms, None);
                table.remove(&found)?;
                field.deadline_ms
            }
        };
        // A pass that has yet to fetch tombstones from another node may find too many members.
        self.len = self.len.saturating_sub(1);
        Ok(Some(deadline_ms))
    }

    /// Visits the fields that clients see, until `visit` breaks or fails.
    pub(crate) fn each(&self, evaluation: &Evaluation<'_>, visit: &mut Visit<'_>) -> Result<(), Stop> {
        let mut ended = Ok(());
        self.each_stored(&mut |name, field| {
            let flow = match evaluation.has_passed(field.deadline_ms) {
                Ok(true) => Ok(ControlFlow::Continue(())),
                Ok(false) => visit(name, field),
                Err(stop) => Err(stop),
            };
            flow.unwrap_or_else(|stop| {
                ended = Err(stop);
                ControlFlow::Break(())
            })
        })?;
        ended
    }

    /// Visits all fields, expired or not.
    fn each_stored(&self, visit: &mut Visit<'_, ControlFlow<()>>) -> Result<(), Stop> {
        let table = match &self.fields {
            Fields::Small { listpack, entries } => {
                let mut all = listpack.read().iter();
                while let (Some(name), Some(value)) = (all.next(), all.next()) {
                    let deadline_ms = if *entries == 3 { deadline(all.next()) } else { None };
                    if visit(&name.text(), Field { value: &value.text(), deadline_ms, rank: None }).is_break() {
                        break;
                    }
                }
                return Ok(());
            }
            Fields::Large(table) => table,
        };
        // Each ranked field has the offsets of its name, its data and its end in `copies`.
        let (mut is_sound, mut ranked, mut copies) = (true, Vec::new(), Vec::new());
        table.walk(&mut |name, data| match Field::decode(data) {
            Some(Field { rank, .. }) if self.next_rank.is_some() => {
                let start = copies.len();
                copies.extend_from_slice(name);
                copies.extend_from_slice(data);
                ranked.push((rank.unwrap_or(0), [start, start + name.len(), copies.len()]));
                ControlFlow::Continue(())
            }
            Some(field) => visit(name, field),
            None => {
                is_sound = false;
                ControlFlow::Break(())
            }
        })?;
        ranked.sort_unstable_by_key(|(rank, _)| *rank);
        let _ = ranked.into_iter().try_for_each(|(_, [name, data, end])| {
            visit(&copies[name..data], Field::decode(&copies[data..end]).expect("it was decoded before"))
        });
        if is_sound { Ok(()) } else { Err(self.corrupt()) }
    }

    /// Stores the changes. A hash without fields is removed. A long listpack of which little was set moves to records.
    pub(crate) fn store(mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        if self.len == 0 {
            // The sweep removes the remaining records of the generation.
            evaluation.remove(&self.slot);
            return Ok(());
        }
        // A hash does not return to its head, where a small change would log more than it does in a page.
        let head_bytes_max = if self.chunk_generation.is_some() { 0 } else { SMALL_BYTES_MAX };
        let chunk_bytes_max = self.chunk_bytes_max().min(2 * self.written_bytes);
        self.enlarge_beyond(evaluation, head_bytes_max.max(chunk_bytes_max))?;
        let version = self.version.unwrap_or_else(|| evaluation.next_version());
        let outgrown = if self.outgrown { FLAG_OUTGROWN } else { 0 };
        let head =
            Head { members_expire_from_ms: self.expire_from_ms, ..Head::of(Kind::Hash, version, self.expires_at_ms) };
        match self.fields {
            Fields::Small { listpack, entries } => {
                let flags = outgrown | if entries == 3 { FLAG_DEADLINES } else { 0 };
                let listpack = listpack.read().as_bytes();
                if listpack.len() <= head_bytes_max {
                    return evaluation.put_collection(self.slot, head, flags, listpack);
                }
                let head = Head { generation: self.chunk_generation, ..head };
                whole::store(evaluation, self.slot, head, [&[flags], listpack])
            }
            Fields::Large(mut table) => {
                let numbers = [self.len, self.next_rank.unwrap_or(0)].map(u64::to_be_bytes);
                let stored = if self.next_rank.is_some() { &numbers[..] } else { &numbers[..1] };
                table.convert_some(evaluation, self.len)?;
                if let Some(bytes_max) = self.chunk_generation.and(evaluation.context.rewritten_bytes_max()) {
                    table.records.maybe_spill_rewritten(evaluation.context.meter, bytes_max)?;
                }
                table.store(evaluation, self.slot, head, outgrown, [stored.as_flattened(), &[]])
            }
        }
    }
}
