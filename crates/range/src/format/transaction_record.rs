//! Where a range keeps its parts of transactions. [`Record`] is their format.

use bytes::Bytes;
use dstore_storage::layout::local;
use dstore_storage::{Direction, RangeId, Reader};
use dstore_transaction::messages::{Id, Record};
use prost::Message as _;

use crate::error::NodeError;

pub(crate) fn key(range: RangeId, id: Id) -> Bytes {
    local::transaction_key(range, [id.node, id.incarnation, id.number])
}

/// The transaction whose record has this key.
#[inline]
pub(crate) fn id_of(key: &[u8]) -> Option<Id> {
    local::decode_transaction(key).map(|[node, incarnation, number]| Id { node, incarnation, number })
}

/// Decodes a record; none if it is invalid.
pub(crate) fn decode(stored: Bytes) -> Option<Record> {
    Record::decode(stored).ok().filter(|record| record.part.changes.iter().all(|change| change.to_change().is_some()))
}

/// Whether the record of a transaction still locks its keys.
pub fn is_prepared(stored: &[u8]) -> bool {
    Record::decode(stored).is_ok_and(|record| !record.is_committed)
}

/// All records of a range.
pub(crate) fn read_all(range: RangeId, data: &dyn Reader) -> Result<Vec<(Id, Record)>, NodeError> {
    let (span, mut records) = (local::transaction_span(range), Vec::new());
    let mut cursor = data.scan(&span.start..&span.end, Direction::Forward)?;
    while let Some((key, stored)) = cursor.entry() {
        records.push(id_of(key).zip(decode(Bytes::copy_from_slice(stored))).ok_or(NodeError::Ownership { range })?);
        cursor.advance()?;
    }
    Ok(records)
}
