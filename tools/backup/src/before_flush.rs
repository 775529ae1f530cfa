//! Finds the writes that share a log entry with a flush, and precede it.
//!
//! An entry has one timestamp, so going back to just before a flush would lose these writes, although their clients got replies. An entry's
//! operations are in the order of its commands, and a flush comes first within its own command or MULTI. So the operations before the flush
//! lead to a state that commands have seen.

use dstore_storage::WriteOp;
use dstore_storage::layout::{Stamp, key, local};
use dstore_transaction::messages::Record;
use prost::Message as _;

/// Whether an operation flushes a database, or prepares a transaction that does.
fn begins_flush(op: &WriteOp) -> bool {
    match op {
        WriteOp::DeleteRange { start, .. } => key::is_users(start),
        WriteOp::Put { key, value } if local::decode_transaction(key).is_some() => {
            // A prepared flush is the removal of a key that has only the tag, or the tag and a database.
            Record::decode(value.clone()).is_ok_and(|record| {
                let mut keys = record.part.changes.iter().map(|change| &change.key);
                !record.is_committed && keys.any(|key| key::is_users(key) && key.len() <= 2)
            })
        }
        WriteOp::Put { .. } | WriteOp::Delete { .. } => false,
    }
}

/// The writes to user keys before the first flush in `ops`, if the entry's timestamp is the one at which a replay ends.
pub(crate) fn writes_before_flush(ops: &[WriteOp], stamp: Stamp, end: Stamp) -> Vec<WriteOp> {
    let count = if stamp == end { ops.iter().position(begins_flush).unwrap_or(0) } else { 0 };
    ops[..count].iter().filter(|op| op.key().is_some_and(|key| key::is_users(key))).cloned().collect()
}

#[cfg(test)]
mod tests {
    use dstore_storage::RangeId;
    use dstore_transaction::messages::WireChange;

    use super::*;

    #[test]
    fn only_the_entry_of_the_flush_is_divided() {
        let (span, end) = (key::db_span(0), Stamp::from_u64(5));
        let mut prepared = Record::default();
        prepared.part.changes.push(WireChange { key: span.start.clone().into(), ..WireChange::default() });
        let key = local::transaction_key(RangeId(1), [1; 3]);
        let flushes = [
            WriteOp::DeleteRange { start: span.start.into(), end: span.end.into() },
            WriteOp::Put { key, value: prepared.encode_to_vec().into() },
        ];
        let [before, after] = [b"a", b"b"].map(|name| WriteOp::Delete { key: key::encode(0, name) });
        for flush in flushes {
            let ops = [before.clone(), flush, after.clone()];
            assert_eq!(writes_before_flush(&ops, end, end), ops[..1]);
            assert_eq!(writes_before_flush(&ops, Stamp::from_u64(6), end), []);
        }
        assert_eq!(writes_before_flush(&[before, after], end, end), []);
    }
}
