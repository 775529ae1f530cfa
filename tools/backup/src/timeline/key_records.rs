//! [`KeyRecords`]: a copy of one key's storage records that follows the archived log, so that old and new values can be read.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_storage::WriteOp;

/// Beyond this size only the key's head is kept.
const RECORDS_BYTES_MAX: usize = 128 << 20;
/// The memory that a record takes besides its key and value.
const RECORD_OVERHEAD_BYTES: usize = 100;

/// The records of one key, before and after the last log entry.
#[derive(Debug)]
pub struct KeyRecords {
    data_key: Bytes,
    current: BTreeMap<Bytes, Bytes>,
    replaced: BTreeMap<Bytes, Option<Bytes>>,
    /// The memory that `current` takes.
    bytes: usize,
    is_complete: bool,
}

fn record_bytes(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + RECORD_OVERHEAD_BYTES
}

impl KeyRecords {
    pub(super) fn new(data_key: Bytes) -> KeyRecords {
        KeyRecords { data_key, current: BTreeMap::new(), replaced: BTreeMap::new(), bytes: 0, is_complete: true }
    }

    /// The records after the last entry.
    pub fn current(&self) -> &BTreeMap<Bytes, Bytes> {
        &self.current
    }

    /// The records that the last entry has changed, as they were before it; `None` for those that it has created.
    pub fn replaced(&self) -> &BTreeMap<Bytes, Option<Bytes>> {
        &self.replaced
    }

    /// Whether the sub-records are kept. They are dropped once the key is too large.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The size of the current and the replaced records.
    pub fn bytes(&self) -> usize {
        let replaced = self.replaced.iter().filter_map(|(key, old)| Some(record_bytes(key, old.as_ref()?)));
        self.bytes + replaced.sum::<usize>()
    }

    /// Adds a record of a backup.
    pub(super) fn load(&mut self, key: &[u8], value: &[u8]) {
        self.set(key, Some(value));
        self.replaced.clear();
    }

    /// Applies the operations of the next log entry, of any range.
    pub(super) fn apply(&mut self, ops: &[WriteOp]) {
        self.replaced.clear();
        for op in ops {
            match op {
                WriteOp::Put { key, value } => self.set(key, Some(value)),
                WriteOp::Delete { key } => self.set(key, None),
                WriteOp::DeleteRange { start, end } if (start..end).contains(&&self.data_key) => {
                    for (key, old) in std::mem::take(&mut self.current) {
                        self.replaced.entry(key).or_insert(Some(old));
                    }
                    self.bytes = 0;
                }
                WriteOp::DeleteRange { .. } => {}
            }
        }
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        if !key.starts_with(&self.data_key) || !(self.is_complete || *key == self.data_key) {
            return;
        }
        // Copy the bytes: a slice would keep a whole frame of the archive in memory.
        let key = Bytes::copy_from_slice(key);
        let old = match value {
            Some(value) => self.current.insert(key.clone(), Bytes::copy_from_slice(value)),
            None => self.current.remove(&key),
        };
        self.bytes += value.map_or(0, |value| record_bytes(&key, value));
        self.bytes -= old.as_ref().map_or(0, |old| record_bytes(&key, old));
        self.replaced.entry(key).or_insert(old);
        if self.is_complete && self.bytes > RECORDS_BYTES_MAX {
            self.is_complete = false;
            self.current.retain(|key, _| *key == self.data_key);
            self.bytes = self.current.iter().map(|(key, head)| record_bytes(key, head)).sum();
        }
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::key;

    use super::*;

    #[test]
    fn only_the_head_of_a_huge_key_is_kept() {
        let data_key = key::encode(0, b"k");
        let (mut records, chunk) = (KeyRecords::new(data_key.clone()), vec![0; RECORDS_BYTES_MAX / 4]);
        records.load(&data_key, b"old");
        records.load(&key::encode(0, b"k2"), b"of another key");
        for number in 0..5 {
            assert_eq!(records.is_complete(), number < 4);
            records.load(&[&data_key[..], &[number]].concat(), &chunk);
        }
        records.apply(&[WriteOp::Put { key: data_key.clone(), value: "new".into() }]);
        assert_eq!(*records.current(), [(data_key.clone(), "new".into())].into());
        assert_eq!(*records.replaced(), [(data_key, Some("old".into()))].into());
        assert!(records.bytes() < 1000);
    }
}
