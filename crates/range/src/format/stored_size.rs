//! [`StoredSize`]: the size of a range as `maxmemory` counts it. Stored only if the key space is split.
//!
//! There is one record for each database, so that FLUSHDB takes constant time. The leader updates the record in the log entry that changes
//! the data.

use bytes::Bytes;
use dstore_kv::{PerDatabase, View, ViewError};
use dstore_storage::layout::local;
use dstore_storage::{RangeId, WriteOp};
use dstore_wire::DATABASES;

/// The maximum bytes that one log entry needs to update the database sizes and the counts of keys with an expiry.
pub(crate) const SIZE_RECORDS_BYTES_MAX: usize = DATABASES as usize * (32 + 8) + 32;

/// An in-memory copy of a range's size records: the bytes of each database.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredSize(pub(crate) PerDatabase);

impl StoredSize {
    pub(crate) fn read(range: RangeId, view: &dyn View) -> Result<StoredSize, ViewError> {
        let mut databases = PerDatabase::default();
        for (db, bytes) in (0..).zip(&mut databases) {
            *bytes = decode(view.get(&local::size_key(range, db))?.as_ref());
        }
        Ok(StoredSize(databases))
    }

    /// Updates the in-memory sizes if `op` writes or deletes a size record. The caller must pass operations in log order.
    #[inline]
    pub(crate) fn apply_op(&mut self, op: &WriteOp) {
        if let Some(&[db @ ..DATABASES]) = op.key().and_then(|key| local::size_suffix(key)) {
            self.0[usize::from(db)] = decode(if let WriteOp::Put { value, .. } = op { Some(value) } else { None });
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.iter().copied().fold(0, u64::saturating_add)
    }

    /// Returns the operation that adds `grown` bytes to a database's stored size, or `None` if the size is unchanged. If `is_emptied` is
    /// true, the size is first reset to zero.
    pub(crate) fn size_update_op(&self, range: RangeId, db: u8, is_emptied: bool, grown: i64) -> Option<WriteOp> {
        let before = self.0[usize::from(db)];
        match (if is_emptied { 0 } else { before }).saturating_add_signed(grown) {
            after if after == before => None,
            0 => Some(WriteOp::Delete { key: local::size_key(range, db) }),
            after => Some(WriteOp::Put { key: local::size_key(range, db), value: local::encode_count(after) }),
        }
    }
}

fn decode(stored: Option<&Bytes>) -> u64 {
    stored.and_then(|stored| local::decode_count(stored)).unwrap_or(0)
}
