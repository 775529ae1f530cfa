//! [`ValueComparer`] finds what one log entry has changed in a key's value.
//!
//! A busy key has many changes, so reading a large value twice for each would take hours. The changed records usually name the members of a
//! hash, set or sorted set, and a stream usually changes at its ends. Other large values are read whole, within a budget.

use std::collections::BTreeSet;

use dstore_backup::{KeyChange, KeyRecords};
use dstore_storage::layout::head::Kind;
use dstore_storage::layout::{Generation, key};

use super::differences::{Differences, LINES_MAX};
use super::value::{Item, KeyValue};

/// A value up to this size is always read whole.
const SMALL_VALUE_BYTES_MAX: u64 = 16 << 10;
/// A larger value is never read whole, since its items would take too much memory.
const WHOLE_VALUE_BYTES_MAX: u64 = 64 << 20;
/// The total size of the other values that one history reads whole.
const BUDGET_BYTES: u64 = 1 << 30;

/// Why a change is listed without its values.
enum NotCompared {
    TooLarge,
    OverBudget,
    /// The records are amid a write of several log entries.
    Unreadable,
}

pub(super) struct ValueComparer<'a> {
    db: u8,
    name: &'a [u8],
    budget_bytes: u64,
}

impl<'a> ValueComparer<'a> {
    pub(super) fn new(db: u8, name: &'a [u8]) -> ValueComparer<'a> {
        ValueComparer { db, name, budget_bytes: BUDGET_BYTES }
    }

    /// The lines that show the old and new values of a change.
    pub(super) fn describe(&mut self, change: &KeyChange, records: &KeyRecords) -> Vec<String> {
        let old = change.before.as_ref().map(|state| KeyValue::before(self.db, self.name, state.head, records));
        let new = change.after.as_ref().map(|state| KeyValue::after(self.db, self.name, state.head, records));
        let mut found = Differences::default();
        let compared = match (&old, &new) {
            _ if !records.is_complete() && old.iter().chain(&new).any(|it| it.head.generation.is_some()) => {
                Err(NotCompared::TooLarge)
            }
            (Some(old), Some(new)) if old.head.kind == new.head.kind => self.compare([old, new], records, &mut found),
            _ => self.list_replacement([old.as_ref(), new.as_ref()], records, &mut found),
        };
        let note = match compared {
            Ok(()) => return found.into_lines(),
            Err(NotCompared::TooLarge) => "the value is too large to compare",
            Err(NotCompared::OverBudget) => "this large value changes too often to compare: try a later --since",
            Err(NotCompared::Unreadable) => "the value cannot be read at this log entry",
        };
        vec![note.to_owned()]
    }

    /// Compares two values of one type.
    fn compare(
        &mut self,
        values @ [old, new]: [&KeyValue<'_>; 2],
        records: &KeyRecords,
        found: &mut Differences,
    ) -> Result<(), NotCompared> {
        let kind = old.head.kind;
        match kind {
            Kind::Suggestions | Kind::VectorSet => {}
            Kind::BloomFilter | Kind::CuckooFilter | Kind::CountMin | Kind::TopK | Kind::TDigest => {}
            Kind::TimeSeries => {}
            Kind::String | Kind::Json => {
                self.charge(&values, records)?;
                let (old, new) = old.text().zip(new.text()).ok_or(NotCompared::Unreadable)?;
                if kind == Kind::Json { found.documents(&old, &new) } else { found.texts(&old, &new) }
            }
            Kind::Hash | Kind::Set | Kind::SortedSet | Kind::List | Kind::Stream | Kind::Array => {
                let (old_items, new_items) = match changed_items(values, records) {
                    Some(items) => items,
                    None => {
                        self.charge(&values, records)?;
                        old.items(usize::MAX).zip(new.items(usize::MAX)).ok_or(NotCompared::Unreadable)?
                    }
                };
                if kind == Kind::List {
                    found.lists(&old_items, &new_items);
                } else {
                    found.named_items(&old_items, &new_items);
                }
                found.named_items(&groups(Some(old))?, &groups(Some(new))?);
            }
        }
        Ok(())
    }

    /// Lists the first items of a value that is gone, and of one that is new.
    fn list_replacement(
        &mut self,
        [old, new]: [Option<&KeyValue<'_>>; 2],
        records: &KeyRecords,
        found: &mut Differences,
    ) -> Result<(), NotCompared> {
        if let Some(old) = old.filter(|old| matches!(old.head.kind, Kind::String | Kind::Json)) {
            self.charge(&[old], records)?;
            found.former_text(&old.text().ok_or(NotCompared::Unreadable)?);
        }
        found.named_items(&groups(old)?, &groups(new)?);
        let ((removed, more_removed), (added, more_added)) = (first_items(old)?, first_items(new)?);
        found.named_items(&removed, &[]);
        found.named_items(&[], &added);
        found.omit(more_removed + more_added);
        Ok(())
    }

    /// Takes the cost of reading these values whole out of the budget.
    fn charge(&mut self, values: &[&KeyValue<'_>], records: &KeyRecords) -> Result<(), NotCompared> {
        // A string of zeros may be far longer than its records.
        let lengths = values.iter().filter_map(|value| Some(value.head.chunked?.len));
        let bytes = lengths.fold(records.bytes() as u64, u64::max);
        if bytes > WHOLE_VALUE_BYTES_MAX {
            return Err(NotCompared::TooLarge);
        } else if bytes > SMALL_VALUE_BYTES_MAX {
            self.budget_bytes = self.budget_bytes.checked_sub(bytes).ok_or(NotCompared::OverBudget)?;
        }
        Ok(())
    }
}

fn groups(value: Option<&KeyValue<'_>>) -> Result<Vec<Item>, NotCompared> {
    let stream = value.filter(|value| value.head.kind == Kind::Stream);
    stream.map_or(Some(Vec::new()), KeyValue::groups).ok_or(NotCompared::Unreadable)
}

/// As many items of a collection as can be shown, and the number of the others.
fn first_items(value: Option<&KeyValue<'_>>) -> Result<(Vec<Item>, u64), NotCompared> {
    let Some((value, count)) = value.and_then(|value| Some((value, value.count()?))) else {
        return Ok((Vec::new(), 0));
    };
    let items = value.items(LINES_MAX).ok_or(NotCompared::Unreadable)?;
    let others = count.unsigned_abs().saturating_sub(items.len() as u64);
    Ok((items, others))
}

/// The old and new items that may differ, if they can be found without reading the whole collection.
fn changed_items([old, new]: [&KeyValue<'_>; 2], records: &KeyRecords) -> Option<(Vec<Item>, Vec<Item>)> {
    let generation = old.head.sub_records().filter(|own| new.head.sub_records() == Some(*own))?;
    let (old_items, new_items) = if old.head.kind == Kind::Stream {
        let beyond = |end: Vec<Item>, all: &str| end.first().map_or(all.into(), |(id, _)| [b"(", &id[..]].concat());
        let after_last = beyond(old.entries("XREVRANGE", [b"+", b"-"], 1)?, "-");
        let before_first = beyond(new.entries("XRANGE", [b"-", b"+"], 1)?, "+");
        (
            old.entries("XRANGE", [b"-", &before_first], usize::MAX)?,
            new.entries("XRANGE", [&after_last, b"+"], usize::MAX)?,
        )
    } else if matches!(old.head.kind, Kind::List | Kind::Array) {
        return None;
    } else {
        let names = changed_member_names(generation, records);
        (old.members(names.iter().copied())?, new.members(names.iter().copied())?)
    };
    // Otherwise an entry was deleted from the middle of a stream, or whole pages were detached from a sorted set.
    let is_all = new.count()? - old.count()? == new_items.len() as i64 - old_items.len() as i64;
    is_all.then_some((old_items, new_items))
}

/// The names of the members that the last log entry has stored differently.
fn changed_member_names(generation: Generation, records: &KeyRecords) -> BTreeSet<&[u8]> {
    let mut names = BTreeSet::new();
    for (record_key, old) in records.replaced() {
        let sub = key::head(record_key).ok().and_then(|head| Generation::decode(&record_key[head.len()..]));
        let Some((_, place)) = sub.filter(|(own, _)| *own == generation) else { continue };
        let [old, new] = [old.as_ref(), records.current().get(record_key)].map(|record| {
            BTreeSet::from_iter(record.into_iter().flat_map(|it| dstore_kv::members_in_record(place, it)))
        });
        names.extend(old.symmetric_difference(&new).map(|(name, _)| *name));
    }
    names
}
