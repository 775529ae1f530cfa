//! [`StoredSize`]: the size of a range as `maxmemory` counts it. Stored only if the key space is split.
//!
//! There is one record for each database, so that FLUSHDB takes constant time. The leader updates the record in the log entry that changes
//! the data.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{PerDatabase, View, ViewError};
use dstore_resp::{DATABASES, DatabaseCount};
use dstore_storage::layout::local;
use dstore_storage::{Direction, RangeId, WriteOp};

/// The maximum bytes that one log entry needs to update the database sizes and the counts of keys with an expiry.
pub(crate) fn size_records_bytes_max(databases: DatabaseCount) -> usize {
    databases.get() * (32 + 8) + 32
}

/// Reads the key counts or the sizes of a range. Each is a record in `span`, whose key ends with its database.
pub(crate) fn read_counters(span: Range<Vec<u8>>, view: &dyn View) -> Result<PerDatabase, ViewError> {
    let (mut counters, key_of) = (PerDatabase::default(), |db: u8| [&span.start[..], &[db]].concat());
    // Commands keep these records in the record cache. Further databases are rare, so one scan finds them all.
    for db in 0..DATABASES {
        counters[db] = decode(view.get(&key_of(db))?.as_ref());
    }
    view.scan(&key_of(DATABASES)[..]..&span.end[..], Direction::Forward, &mut |key, stored| {
        if let [db] = key[span.start.len()..] {
            counters[db] = local::decode_count(stored).unwrap_or(0);
        }
        ControlFlow::Continue(())
    })?;
    Ok(counters)
}

/// An in-memory copy of a range's size records: the bytes of each database.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredSize(pub(crate) PerDatabase);

impl StoredSize {
    pub(crate) fn read(range: RangeId, view: &dyn View) -> Result<StoredSize, ViewError> {
        read_counters(local::size_span(range), view).map(StoredSize)
    }

    /// Updates the in-memory sizes if `op` writes or deletes a size record. The caller must pass operations in log order.
    #[inline]
    pub(crate) fn apply_op(&mut self, op: &WriteOp) {
        if let Some(&[db]) = op.key().and_then(|key| local::size_suffix(key)) {
            self.0[db] = decode(if let WriteOp::Put { value, .. } = op { Some(value) } else { None });
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.total()
    }

    /// Returns the operation that adds `grown` bytes to a database's stored size, or `None` if the size is unchanged. If `is_emptied` is
    /// true, the size is first reset to zero.
    pub(crate) fn size_update_op(&self, range: RangeId, db: u8, is_emptied: bool, grown: i64) -> Option<WriteOp> {
        let before = self.0[db];
        let after = (if is_emptied { 0 } else { before }).saturating_add_signed(grown);
        (after != before).then(|| size_op(range, db, after))
    }
}

/// The operation that stores the size of a database.
pub(crate) fn size_op(range: RangeId, db: u8, bytes: u64) -> WriteOp {
    match bytes {
        0 => WriteOp::Delete { key: local::size_key(range, db) },
        _ => WriteOp::Put { key: local::size_key(range, db), value: local::encode_count(bytes) },
    }
}

fn decode(stored: Option<&Bytes>) -> u64 {
    stored.and_then(|stored| local::decode_count(stored)).unwrap_or(0)
}
