//! [`each_removed_element`]: finds the elements that a write has removed from a collection, by comparing its records before and after.
//! The log has records and no commands, so this is how `dstore undo --merge` learns what applications have removed.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_rdb::{Decimal, ElementId, Intset, Listpack};
use dstore_storage::layout::collection;
use dstore_storage::layout::head::{Head, Kind};

use super::collection::dead_spans::DeadSpans;
use super::collection::members::{names_in_page, split_place};
use super::collection::records::Table;
use super::stream::dead;
use super::stream::stored_ids::{self, GroupNames};
use super::time_series::times_in_record;
use super::{hash, set};

/// The records of one key that a write has changed, by what follows the key's name in their storage keys. That is empty for the head.
/// `None` stands for a deleted record.
pub type ChangedRecords<'a> = BTreeMap<&'a [u8], Option<Bytes>>;

/// The records of that key before the write, by the same part of their storage keys.
pub trait RecordsBefore {
    /// Why they cannot be read.
    type Error;

    /// Reads one.
    ///
    /// # Errors
    /// If it cannot be read.
    fn read(&self, sub: &[u8]) -> Result<Option<Bytes>, Self::Error>;

    /// Lists those in a span, in any order.
    ///
    /// # Errors
    /// If they cannot be read.
    fn list(&self, subs: Range<&[u8]>) -> Result<Vec<Vec<u8>>, Self::Error>;
}

/// An element that a write has removed.
#[derive(Clone, Copy, Debug)]
pub struct Removal<'a> {
    /// Which element it is.
    pub element: ElementId<'a>,
    /// Whether it is a pending entry that was acknowledged, and not dropped with its consumer or group.
    pub is_acknowledgement: bool,
}

fn is_in(sub: &[u8], table: Table) -> bool {
    collection::decode(sub).is_some_and(|(_, number, _)| number == table as u8)
}

/// Visits the elements in a head record. Only a small collection and a stream have any.
fn each_in_head(record: &Bytes, visit: &mut dyn FnMut(ElementId<'_>)) {
    let Ok(head) = Head::decode(record) else { return };
    let value = head.into_value(record.clone());
    if head.kind == Kind::Stream || head.generation.is_none() {
        each_packed(head.kind, &value, visit);
    }
}

/// Visits the elements in the value behind a head, or in the chunk of a hash.
fn each_packed(kind: Kind, value: &[u8], visit: &mut dyn FnMut(ElementId<'_>)) {
    let Some((&flags, packed)) = value.split_first() else { return };
    let step = match kind {
        Kind::Stream => return stored_ids::each_in_head(packed, visit),
        Kind::Set if flags == set::FLAG_INTEGERS => {
            return Intset::trusted(packed).iter().for_each(|number| visit(ElementId::Member(&Decimal::new(number))));
        }
        Kind::Set => 1,
        Kind::Hash if flags & hash::FLAG_DEADLINES != 0 => 3,
        Kind::Hash | Kind::SortedSet => 2,
        Kind::String | Kind::List | Kind::Json | Kind::Suggestions | Kind::VectorSet | Kind::Array => return,
        Kind::BloomFilter | Kind::CuckooFilter | Kind::CountMin | Kind::TopK | Kind::TDigest => return,
        Kind::TimeSeries => return,
    };
    Listpack::trusted(packed).iter().step_by(step).for_each(|name| visit(ElementId::Member(&name.text())));
}

/// Visits the elements in a record. Those of a tombstone are the ones that it hides.
fn each_in_record(kind: Kind, sub: &[u8], record: &Bytes, groups: &GroupNames, visit: &mut dyn FnMut(ElementId<'_>)) {
    let Some((_, table, place)) = collection::decode(sub) else {
        return if sub.is_empty() { each_in_head(record, visit) } else { each_packed(kind, record, visit) };
    };
    if kind == Kind::Stream {
        stored_ids::each_in_record((table, place), record, groups, visit);
    } else if is_in(sub, Table::MemberPages) {
        names_in_page(record).for_each(|name| visit(ElementId::Member(name)));
    } else if is_in(sub, Table::Members) || is_in(sub, Table::Tombstones) {
        visit(ElementId::Member(split_place(place).1));
    }
}

/// [`each_removed_element`] for a time series. Each write has a chunk with hundreds of samples, so their ids are not encoded to be compared.
fn each_removed_sample<E>(
    changed: &ChangedRecords<'_>,
    read_before: impl Fn(&[u8]) -> Result<Option<Bytes>, E>,
    visit: &mut dyn FnMut(Removal<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let times_in =
        |sub: &[u8], record: Option<&Bytes>| record.and_then(|it| times_in_record(sub, it)).unwrap_or_default();
    let mut stored = Vec::from_iter(changed.iter().flat_map(|(sub, after)| times_in(sub, after.as_ref())));
    stored.sort();
    for sub in changed.keys() {
        for time_ms in times_in(sub, read_before(sub)?.as_ref()) {
            if stored.binary_search(&time_ms).is_err() {
                visit(Removal { element: ElementId::Member(&time_ms.to_be_bytes()), is_acknowledgement: false })?;
            }
        }
    }
    Ok(())
}

/// Visits the elements that a write has removed from a hash, set, sorted set, stream or time series. `changed` must be of the key's current
/// generation.
///
/// Members that a sorted set only detaches count as removed when the sweep deletes them. The dead spans of a stream count at once.
///
/// # Errors
/// The first error of `before` or `visit`.
pub fn each_removed_element<E>(
    kind: Kind,
    changed: &ChangedRecords<'_>,
    before: &dyn RecordsBefore<Error = E>,
    visit: &mut dyn FnMut(Removal<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let generation = changed.keys().find_map(|sub| collection::decode(sub)).map(|(generation, ..)| generation);
    match (kind, generation) {
        (Kind::TimeSeries, _) => each_removed_sample(changed, |sub| before.read(sub), visit),
        (Kind::Stream, Some(generation)) => each_removed_from_stream(generation, changed, before, visit),
        _ => each_removed_from_records(kind, changed, |sub| before.read(sub), visit),
    }
}

/// [`each_removed_element`] for a stream with records. A record counts as deleted from the write on that declares it dead.
fn each_removed_from_stream<E>(
    generation: u64,
    changed: &ChangedRecords<'_>,
    before: &dyn RecordsBefore<Error = E>,
    visit: &mut dyn FnMut(Removal<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let prefix = collection::generation(generation).prefix(b"");
    let sub_of = |place: &[u8]| [&prefix[..], place].concat();
    let decode = |record: Option<&Bytes>| record.and_then(|record| DeadSpans::decode(record)).unwrap_or_default();
    let list_sub = sub_of(&[Table::Detached as u8]);
    let was_dead = decode(before.read(&list_sub)?.as_ref());
    let is_dead = changed.get(&list_sub[..]).map_or_else(|| was_dead.clone(), |record| decode(record.as_ref()));

    let mut declared = Vec::new();
    for span in is_dead.all() {
        for part in was_dead.live_parts(&span.keys.start..&span.keys.end) {
            for sub in before.list(&sub_of(part.start)..&sub_of(part.end))? {
                declared.push(dead::pending_place(span, &sub[prefix.len()..]).map_or(sub, |place| sub_of(&place)));
            }
        }
    }
    let if_live = |spans: &DeadSpans, sub: &[u8], record: Option<Bytes>| {
        record.filter(|record| !sub.strip_prefix(&prefix[..]).is_some_and(|place| dead::is_dead(spans, place, record)))
    };
    let mut live: ChangedRecords<'_> = declared.iter().map(|sub| (&sub[..], None)).collect();
    live.extend(changed.iter().map(|(sub, record)| (*sub, if_live(&is_dead, sub, record.clone()))));
    each_removed_from_records(Kind::Stream, &live, |sub| Ok(if_live(&was_dead, sub, before.read(sub)?)), visit)
}

fn each_removed_from_records<E>(
    kind: Kind,
    changed: &ChangedRecords<'_>,
    read_before: impl Fn(&[u8]) -> Result<Option<Bytes>, E>,
    visit: &mut dyn FnMut(Removal<'_>) -> Result<(), E>,
) -> Result<(), E> {
    // Each change of a consumer or a pending entry also writes or deletes the record of its group.
    let mut groups = GroupNames::new();
    for (sub, after) in changed.iter().filter(|(sub, _)| is_in(sub, Table::Groups)) {
        let name = collection::decode(sub).map_or(&[][..], |(.., name)| name);
        for record in after.iter().chain(&read_before(sub)?) {
            groups.extend(stored_ids::group_number(record).map(|number| (number, name.to_vec())));
        }
    }
    let is_owner = |sub: &[u8]| is_in(sub, Table::Groups) || is_in(sub, Table::Consumers);
    let drops_owner = changed.iter().any(|(sub, after)| after.is_none() && is_owner(sub));

    // Elements move between records, so first count those that the write stores. A tombstone counts in the opposite direction.
    let mut stored = BTreeMap::<Vec<u8>, u32>::new();
    for (sub, after) in changed {
        if let Some(record) = if is_in(sub, Table::Tombstones) { read_before(sub)? } else { after.clone() } {
            each_in_record(kind, sub, &record, &groups, &mut |id| *stored.entry(id.to_bytes()).or_default() += 1);
        }
    }
    // The earlier records are read one at a time, since a trim may delete gigabytes of them.
    let mut visited = Ok(());
    for (sub, after) in changed {
        if let Some(record) = if is_in(sub, Table::Tombstones) { after.clone() } else { read_before(sub)? } {
            each_in_record(kind, sub, &record, &groups, &mut |element| match stored.get_mut(&element.to_bytes()) {
                Some(count) if *count > 0 => *count -= 1,
                _ if visited.is_ok() => {
                    let is_acknowledgement = matches!(element, ElementId::Pending(..)) && !drops_owner;
                    visited = visit(Removal { element, is_acknowledgement });
                }
                _ => {}
            });
        }
    }
    visited
}
