//! [`OverwriteDetector`]: finds the keys of the cluster that an import with `--existing keep` overwrites, changes or deletes.
//!
//! Before its first write to a key, the import checks whether the key exists. So each key counts once, even if commands are retried.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Context as _;
use dstore_resp::Reply;
use dstore_resp_client::reply::parse_integer;
use dstore_resp_client::{Connection, is_permanent_error_reply};
use dstore_transfer::command::{Command, Key};

use crate::definitions::is_search_definition;

/// The number of hashes in each bucket of [`WrittenKeys`]. The next constant is the number of buckets in the first hash table.
const HASHES_PER_BUCKET: usize = 64;
const FIRST_HASH_TABLE_BUCKETS: u64 = 1 << 10;
/// Each hash table in the file of written keys is this many times as large as the table before it.
const HASH_TABLE_GROWTH_FACTOR: u64 = 4;
/// Maximum number of EXISTS commands in one pipeline.
const EXISTS_PIPELINE_MAX: usize = 1000;

/// For each key that the import is about to write for the first time: whether the cluster has it.
pub(crate) type ExistenceByKey = BTreeMap<Key, bool>;

/// Tracks the keys that the import has written, to detect first writes to existing keys. All threads of an import share it.
pub(crate) struct OverwriteDetector(Mutex<WrittenKeys>);

/// The set of keys that the import has written, stored as hashes in a sparse file. The file holds a series of hash tables; if a hash's
/// bucket is full in one table, the hash goes to the next.
struct WrittenKeys {
    file: File,
    hasher: RandomState,
}

impl WrittenKeys {
    /// The file offset of the free slot for a key's hash, and that hash. None if the hash is stored already.
    fn find_free_slot_for_key(&self, key: &Key) -> io::Result<Option<(u64, [u8; 8])>> {
        let hash = self.hasher.hash_one((key.database, &key.name)).max(1);
        let (mut first, mut buckets) = (0, FIRST_HASH_TABLE_BUCKETS);
        loop {
            let mut bucket = [[0; 8]; HASHES_PER_BUCKET];
            let offset = (first + hash % buckets) * size_of_val(&bucket) as u64;
            // A short read at the end of the file leaves zeros, which are empty slots.
            let _read = self.file.read_at(bucket.as_flattened_mut(), offset)?;
            if let Some(at) = bucket.iter().position(|slot| [0, hash].contains(&u64::from_le_bytes(*slot))) {
                return Ok((bucket[at] == [0; 8]).then_some((offset + 8 * at as u64, hash.to_le_bytes())));
            }
            first += buckets;
            buckets *= HASH_TABLE_GROWTH_FACTOR;
        }
    }

    /// Inserts the key's hash. Returns whether it is new.
    fn insert(&mut self, key: &Key) -> io::Result<bool> {
        let Some((offset, hash)) = self.find_free_slot_for_key(key)? else { return Ok(false) };
        self.file.write_all_at(&hash, offset).map(|()| true)
    }
}

fn written_keys_of(command: &Command) -> Vec<Key> {
    command.written_keys().filter(|_| !is_search_definition(command)).unwrap_or_default()
}

impl OverwriteDetector {
    pub(crate) fn new(directory: &Path) -> anyhow::Result<OverwriteDetector> {
        Ok(OverwriteDetector(Mutex::new(WrittenKeys {
            file: tempfile::tempfile_in(directory)
                .with_context(|| format!("cannot write to {}", directory.display()))?,
            hasher: RandomState::new(),
        })))
    }

    fn lock_written_keys(&self) -> MutexGuard<'_, WrittenKeys> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For each key in `commands` that the import has not written before, checks whether the cluster already has that key. Call this before
    /// sending the commands.
    pub(crate) fn probe_keys_before_first_write(
        &self,
        commands: &[Command],
        cluster: &mut Connection,
    ) -> anyhow::Result<ExistenceByKey> {
        let (mut new, mut first_writes) = (Vec::new(), ExistenceByKey::new());
        for key in commands.iter().flat_map(written_keys_of) {
            if self.lock_written_keys().find_free_slot_for_key(&key)?.is_some() {
                new.push(key);
            }
        }
        new.sort();
        new.dedup();
        for keys in
            new.chunk_by(|one, other| one.database == other.database).flat_map(|keys| keys.chunks(EXISTS_PIPELINE_MAX))
        {
            first_writes.extend(cluster.run_with_retries(keys[0].database, |client| {
                for key in keys {
                    client.queue_command(&[&b"EXISTS"[..], &key.name]);
                }
                // Treat a forbidden key as absent: this user cannot overwrite it.
                let mut exists = || match client.read_reply()? {
                    Reply::Error(text) if is_permanent_error_reply(&text) => Ok(false),
                    reply => parse_integer(&reply).map(|count| count > 0),
                };
                keys.iter().map(|key| Ok((key.clone(), exists()?))).collect::<anyhow::Result<Vec<_>>>()
            })?);
        }
        Ok(first_writes)
    }

    /// Records the keys that an executed command has written. Returns those that the import has written for the first time and that already
    /// existed in the cluster.
    pub(crate) fn record_written_keys(&self, command: &Command, first_writes: &ExistenceByKey) -> io::Result<Vec<Key>> {
        let mut overwritten = Vec::new();
        for key in written_keys_of(command) {
            if let Some(existed) = first_writes.get(&key)
                && self.lock_written_keys().insert(&key)?
                && *existed
            {
                overwritten.push(key);
            }
        }
        Ok(overwritten)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_keys_than_the_first_table_holds_are_each_new_once() {
        let overwrites = OverwriteDetector::new(&std::env::temp_dir()).unwrap();
        for is_new in [true, false] {
            for at in 0..FIRST_HASH_TABLE_BUCKETS * HASHES_PER_BUCKET as u64 + 100 {
                let key = Key { database: at % 2, name: (at / 2).to_string().into() };
                assert_eq!(overwrites.lock_written_keys().insert(&key).unwrap(), is_new);
            }
        }
    }
}
