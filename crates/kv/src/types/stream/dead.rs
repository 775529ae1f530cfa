//! What the [dead spans](crate::types::collection::dead_spans) of a stream mean for its pending entries.
//!
//! A pending entry has up to three records: in its group's table, in its consumer's, and in the claim order. Only one of the first two lies
//! in the span that a removal declares dead. The others die with that record:
//!
//! - XGROUP DESTROY declares the group's spans dead. No command reaches the records of its consumers any more.
//! - XGROUP DELCONSUMER declares the consumer's span dead. Its entries in the group's table are then *stale*, and readers skip them.

use super::groups::Pending;
use super::tables::{key, numbers};
use crate::eval::error::ViewError;
use crate::types::collection::dead_spans::{DeadSpan, DeadSpans};
use crate::types::collection::records::{Records, Table};
use crate::types::garbage::DeadRecord;

fn in_table(table: Table, rest: &[u8]) -> Vec<u8> {
    [&[table as u8], rest].concat()
}

/// Declares all records of a group or a consumer in a table dead. `group` is that of [`DeadSpan`].
pub(super) fn declare(records: &mut Records<'_>, table: Table, owner: u64, group: u64) {
    records.declare_dead(table, &key(owner, &[])..&key(owner + 1, &[]), group);
}

/// Whether the entries of this consumer are stale. The sweep shortens a span from its start, so this asks for a key behind all ids.
pub(super) fn is_deleted(spans: &DeadSpans, consumer: u64) -> bool {
    spans.at(&in_table(Table::Held, &key(consumer, &[u8::MAX; 17]))).is_some()
}

/// Whether a record is dead or stale. `place` is its key without the part up to the generation.
pub(crate) fn is_dead(spans: &DeadSpans, place: &[u8], record: &[u8]) -> bool {
    let is_stale = || numbers(record).is_some_and(|([consumer], _)| is_deleted(spans, Pending::consumer_in(consumer)));
    spans.at(place).is_some() || (place.first() == Some(&(Table::Pending as u8)) && is_stale())
}

/// For a record in the span of a deleted consumer: the place of the same entry in its group's table.
pub(crate) fn pending_place(span: &DeadSpan, place: &[u8]) -> Option<Vec<u8>> {
    let (_, id) = numbers::<1>(place.strip_prefix(&[Table::Held as u8])?)?;
    Some(in_table(Table::Pending, &key(span.group, id)))
}

/// The records that die with the record at `place` in a dead span.
pub(crate) fn dependents(
    records: &Records<'_>,
    span: &DeadSpan,
    place: &[u8],
    record: &[u8],
) -> Result<Vec<DeadRecord>, ViewError> {
    let mut dead = Vec::new();
    let decode = |record: &[u8]| Pending::decode(record).ok_or_else(|| records.corruption());
    let Some(([owner], id)) = numbers(&place[1..]) else { return Ok(dead) };
    if place[0] == Table::Pending as u8 {
        let pending = decode(record)?;
        dead.extend((!pending.is_released()).then(|| (in_table(Table::Held, &key(pending.consumer(), id)), 0)));
    } else if let Some(pending_place) = pending_place(span, place)
        && let Some(record) = records.get(Table::Pending, &pending_place[1..])?
        && let pending = decode(&record)?
        // Otherwise the entry was delivered again.
        && pending.consumer() == owner
    {
        let ranked = pending.rank().table_key(span.group, id);
        if let Some(ranked) = ranked
            && records.get(Table::ClaimOrder, &ranked)?.is_some()
        {
            dead.push((in_table(Table::ClaimOrder, &ranked), 0));
        }
        dead.push((pending_place, record.len()));
    }
    Ok(dead)
}
