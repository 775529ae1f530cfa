//! [`StoredSize`]: the size of a range with a span, as `maxmemory` counts it.
//!
//! There is one record for each database, so that FLUSHDB takes constant time. The leader writes it in the entry that changes the data.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_kv::{View, ViewError, has_size, size_of_record};
use dstore_storage::layout::{key, local};
use dstore_storage::{RangeId, WriteOp};
use dstore_wire::DATABASES;

/// An upper bound for the bytes that [`add_sizes`] adds to an entry.
pub(crate) const SIZES_BYTES_MAX: usize = DATABASES as usize * 32;

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredSize {
    databases: [u64; DATABASES as usize],
    /// The cluster is above its limit, and this range has no key that the policy may evict.
    pub(crate) is_exhausted: bool,
}

impl StoredSize {
    pub(crate) fn read(range: RangeId, view: &dyn View) -> Result<StoredSize, ViewError> {
        let mut databases = [0; DATABASES as usize];
        for (db, bytes) in (0..).zip(&mut databases) {
            *bytes = decode(view.get(&local::size_key(range, db))?.as_ref());
        }
        Ok(StoredSize { databases, is_exhausted: view.get(&local::exhausted_key(range))?.is_some() })
    }

    /// Takes in the next operation of the log.
    pub(crate) fn note(&mut self, op: &WriteOp) {
        let stored = if let WriteOp::Put { value, .. } = op { Some(value) } else { None };
        match op.key().and_then(|key| local::size_suffix(key)) {
            Some([]) => self.is_exhausted = stored.is_some(),
            Some(&[db @ ..DATABASES]) => self.databases[usize::from(db)] = decode(stored),
            _ => {}
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.databases.iter().copied().fold(0, u64::saturating_add)
    }
}

fn decode(stored: Option<&Bytes>) -> u64 {
    stored.and_then(|stored| local::decode_count(stored)).unwrap_or(0)
}

/// Adds the new sizes to `effects`, which are about to change `view`. Commands read what they replace, so this seldom waits for the disk.
pub(crate) fn add_sizes(effects: &mut Vec<WriteOp>, range: RangeId, view: &dyn View) -> Result<(), ViewError> {
    let (mut newest, mut is_emptied) = (BTreeMap::<&Bytes, u64>::new(), [false; DATABASES as usize]);
    for op in &*effects {
        match op {
            WriteOp::Put { key, value } if has_size(key) => _ = newest.insert(key, size_of_record(key, value)),
            WriteOp::Delete { key } if has_size(key) => _ = newest.insert(key, 0),
            WriteOp::Put { .. } | WriteOp::Delete { .. } => {}
            // It takes everything that the range has of a database, or nothing.
            WriteOp::DeleteRange { start, end } => {
                newest.retain(|key, _| !(start..end).contains(key));
                for (span, is_emptied) in (0..DATABASES).map(key::db_span).zip(&mut is_emptied) {
                    *is_emptied |= span.start[..] < end[..] && start[..] < span.end[..];
                }
            }
        }
    }
    let mut grown = [0; DATABASES as usize];
    for (key, bytes) in newest.into_iter().filter(|(key, _)| key[1] < DATABASES) {
        let db = usize::from(key[1]);
        let replaced = if is_emptied[db] { None } else { view.get(key)? };
        let change = bytes.wrapping_sub(replaced.map_or(0, |stored| size_of_record(key, &stored)));
        grown[db] = change.cast_signed().saturating_add(grown[db]);
    }
    for (db, (grown, is_emptied)) in (0..).zip(grown.into_iter().zip(is_emptied)) {
        if grown == 0 && !is_emptied {
            continue;
        }
        let key = local::size_key(range, db);
        let before = decode(view.get(&key)?.as_ref());
        match (if is_emptied { 0 } else { before }).saturating_add_signed(grown) {
            after if after == before => {}
            0 => effects.push(WriteOp::Delete { key }),
            after => effects.push(WriteOp::Put { key, value: local::encode_count(after) }),
        }
    }
    Ok(())
}
