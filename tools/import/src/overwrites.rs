//! [`Overwrites`]: finds the keys of the cluster that an import with `--existing keep` overwrites, changes or deletes.
//!
//! Before the import writes a key for the first time, it asks whether the cluster has it. So each key counts once, also if commands are repeated.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dstore_resp::Reply;
use dstore_transfer::command::{Command, Key};
use dstore_transfer::command_file::scratch_file;
use dstore_transfer::reply::integer;

use crate::connection::Connection;
use crate::definitions::is_definition;
use crate::target::is_final;

/// Hashes in a bucket of [`WrittenKeys`], and buckets in its first table.
const BUCKET_HASHES: usize = 64;
const FIRST_BUCKETS: u64 = 1 << 10;
/// Size of each overflow table, as a multiple of the previous table.
const GROWTH: u64 = 4;
/// Maximum number of EXISTS commands in one pipeline.
const EXISTS_PIPELINE_MAX: usize = 1000;

/// For each key that the import is about to write for the first time: whether the cluster has it.
pub(crate) type FirstWrites = BTreeMap<Key, bool>;

/// Tracks the keys that the import has written, to detect first writes to existing keys. All threads of an import share it.
pub(crate) struct Overwrites(Mutex<WrittenKeys>);

/// The hashes of the keys that the import has written, in a sparse file. A hash whose bucket is full goes to the next table.
struct WrittenKeys {
    file: File,
    hasher: RandomState,
}

impl WrittenKeys {
    /// The file offset of the free slot for a key's hash, and that hash. None if the hash is stored already.
    fn free_slot(&self, key: &Key) -> io::Result<Option<(u64, [u8; 8])>> {
        let hash = self.hasher.hash_one((key.database, &key.name)).max(1);
        let (mut first, mut buckets) = (0, FIRST_BUCKETS);
        loop {
            let mut bucket = [[0; 8]; BUCKET_HASHES];
            let offset = (first + hash % buckets) * size_of_val(&bucket) as u64;
            // A short read at the end of the file leaves zeros, which are empty slots.
            let _read = self.file.read_at(bucket.as_flattened_mut(), offset)?;
            if let Some(at) = bucket.iter().position(|slot| [0, hash].contains(&u64::from_le_bytes(*slot))) {
                return Ok((bucket[at] == [0; 8]).then_some((offset + 8 * at as u64, hash.to_le_bytes())));
            }
            first += buckets;
            buckets *= GROWTH;
        }
    }

    /// Inserts the key's hash. Returns whether it is new.
    fn insert(&mut self, key: &Key) -> io::Result<bool> {
        let Some((offset, hash)) = self.free_slot(key)? else { return Ok(false) };
        self.file.write_all_at(&hash, offset).map(|()| true)
    }
}

fn keys_of(command: &Command) -> Vec<Key> {
    command.written_keys().filter(|_| !is_definition(command)).unwrap_or_default()
}

impl Overwrites {
    pub(crate) fn new(directory: &Path) -> anyhow::Result<Overwrites> {
        Ok(Overwrites(Mutex::new(WrittenKeys { file: scratch_file(directory)?, hasher: RandomState::new() })))
    }

    fn written(&self) -> MutexGuard<'_, WrittenKeys> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks whether the keys that `commands` write for the first time exist in the cluster. Call it before the commands are sent.
    pub(crate) fn check_first_writes(
        &self,
        commands: &[Command],
        cluster: &mut Connection,
    ) -> anyhow::Result<FirstWrites> {
        let (mut new, mut first_writes) = (Vec::new(), FirstWrites::new());
        for key in commands.iter().flat_map(keys_of) {
            if self.written().free_slot(&key)?.is_some() {
                new.push(key);
            }
        }
        new.sort();
        new.dedup();
        for keys in
            new.chunk_by(|one, other| one.database == other.database).flat_map(|keys| keys.chunks(EXISTS_PIPELINE_MAX))
        {
            first_writes.extend(cluster.run(keys[0].database, |client| {
                for key in keys {
                    client.put(&[&b"EXISTS"[..], &key.name]);
                }
                // A user without permission for the key cannot overwrite it either.
                let mut exists = || match client.reply()? {
                    Reply::Error(text) if is_final(&text) => Ok(false),
                    reply => integer(&reply).map(|count| count > 0),
                };
                keys.iter().map(|key| Ok((key.clone(), exists()?))).collect::<anyhow::Result<Vec<_>>>()
            })?);
        }
        Ok(first_writes)
    }

    /// Records the keys of an executed command. Returns the keys of the cluster that it has overwritten.
    pub(crate) fn note(&self, command: &Command, first_writes: &FirstWrites) -> io::Result<Vec<Key>> {
        let mut overwritten = Vec::new();
        for key in keys_of(command) {
            if let Some(existed) = first_writes.get(&key)
                && self.written().insert(&key)?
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
        let overwrites = Overwrites::new(&std::env::temp_dir()).unwrap();
        for is_new in [true, false] {
            for at in 0..FIRST_BUCKETS * BUCKET_HASHES as u64 + 100 {
                let key = Key { database: at % 2, name: (at / 2).to_string().into() };
                assert_eq!(overwrites.written().insert(&key).unwrap(), is_new);
            }
        }
    }
}
