//! The engine keys and the decoding of a range's transaction records ([`Record`]).

use bytes::Bytes;
use dstore_kv::{View, ViewError};
use dstore_storage::layout::local;
use dstore_storage::{RangeId, WriteOp};
use dstore_transaction::messages::{Id, Participant, Record};
use prost::Message as _;

/// The key of a transaction's record in a range.
pub fn key(range: RangeId, id: Id) -> Bytes {
    local::transaction_key(range, id.numbers())
}

/// The transaction whose record has this key.
#[inline]
pub fn id_of(key: &[u8]) -> Option<Id> {
    local::decode_transaction(key).map(Id::from_numbers)
}

/// Decodes a stored transaction record. Returns `None` if the record or any of its changes is invalid.
pub(crate) fn decode(stored: Bytes) -> Option<Record> {
    Record::decode(stored).ok().filter(|record| record.part.changes.iter().all(|change| change.to_change().is_some()))
}

/// Whether the record of a transaction still locks its keys.
pub fn is_prepared(stored: &[u8]) -> bool {
    Record::decode(stored).is_ok_and(|record| !record.is_committed)
}

/// Returns the operation that adds a committed transaction to the range's [atomicity checksum](dstore_transaction::balance_of). The
/// checksums of all ranges sum to zero unless a transaction was written in only some of its ranges.
pub(crate) fn atomicity_checksum_op(
    range: RangeId,
    id: Id,
    participants: &[Participant],
    view: &dyn View,
) -> Result<WriteOp, ViewError> {
    let key = local::balance_key(range);
    let before = view.get(&key)?.and_then(|stored| local::decode_count(&stored)).unwrap_or(0);
    let after = before.wrapping_add(dstore_transaction::balance_of(id, participants, range));
    Ok(WriteOp::Put { key, value: local::encode_count(after) })
}
