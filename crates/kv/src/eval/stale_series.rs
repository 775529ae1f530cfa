//! [`StaleSeries`]: the time series that the index of labels may still list, although they are gone.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dstore_storage::layout::head::Kind;
use dstore_storage::layout::key;

use crate::eval::change::Change;

/// Bounds the memory. A series that finds no room is noted again by the next read that meets it.
const BYTES_MAX: usize = 8 << 20;
/// The memory of a key, besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The data keys that a node's sweeps, evictions and reads have noted. They are only hints: KV.TSUNLIST checks each series.
#[derive(Debug, Default)]
pub struct StaleSeries(Mutex<Noted>);

#[derive(Debug, Default)]
struct Noted {
    data_keys: BTreeSet<Bytes>,
    bytes: usize,
}

impl StaleSeries {
    fn lock(&self) -> MutexGuard<'_, Noted> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the series with this data key.
    pub fn note(&self, data_key: &[u8]) {
        let mut noted = self.lock();
        if noted.bytes < BYTES_MAX && noted.data_keys.insert(Bytes::copy_from_slice(data_key)) {
            noted.bytes += data_key.len() + KEY_OVERHEAD_BYTES;
        }
    }

    /// Takes some series of one database, whose names have up to about `bytes_max` of memory. Returns that database and the names.
    pub fn take(&self, bytes_max: usize) -> Option<(u8, Vec<Bytes>)> {
        let mut noted = self.lock();
        let (db, bytes_before, mut names) = (noted.data_keys.first()?[1], noted.bytes, Vec::new());
        while bytes_before - noted.bytes < bytes_max && noted.data_keys.first().is_some_and(|first| first[1] == db) {
            let data_key = noted.data_keys.pop_first()?;
            noted.bytes -= data_key.len() + KEY_OVERHEAD_BYTES;
            names.extend(key::decode(&data_key).map(|decoded| Bytes::from(decoded.key)));
        }
        Some((db, names))
    }
}

/// The data keys of the series that these changes remove.
pub(crate) fn removed_series(changes: &[Change]) -> impl Iterator<Item = &Bytes> {
    changes.iter().filter_map(|change| match change {
        Change::Key { key, record: None, was: Some(was) } if was.kind == Kind::TimeSeries => Some(key),
        _ => None,
    })
}
