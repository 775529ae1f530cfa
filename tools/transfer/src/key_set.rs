//! [`SpillingKeySet`]: collects keys for a later comparison. It spills to disk, so its memory is bounded for any number of keys.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::command::{Command, Key};
use crate::command_file::CommandFile;

/// A `KeySet` moves its keys to a temporary file once they take this much memory.
const MEMORY_BYTES_MAX: usize = 16 << 20;
const KEY_OVERHEAD_BYTES: usize = 96;
/// Number of keys that are read from a server in one batch.
pub const KEYS_PER_READ_BATCH: usize = 256;

/// A set of keys that spills to disk. Only the keys in memory are deduplicated, so a key that is inserted again after a spill appears
/// twice.
pub struct SpillingKeySet {
    directory: PathBuf,
    recent: BTreeSet<Key>,
    recent_bytes: usize,
    earlier: CommandFile,
}

impl SpillingKeySet {
    /// Creates an empty set with its file in `directory`.
    pub fn new(directory: &Path) -> anyhow::Result<SpillingKeySet> {
        Ok(SpillingKeySet {
            directory: directory.to_owned(),
            recent: BTreeSet::new(),
            recent_bytes: 0,
            earlier: CommandFile::new(directory)?,
        })
    }

    /// The number of keys, with those that appear twice.
    pub fn count(&self) -> u64 {
        self.earlier.count() + self.recent.len() as u64
    }

    /// Adds a key.
    pub fn insert(&mut self, key: Key) -> io::Result<()> {
        let bytes = key.name.len() + KEY_OVERHEAD_BYTES;
        if self.recent.insert(key) {
            self.recent_bytes += bytes;
        }
        if self.recent_bytes >= MEMORY_BYTES_MAX { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> io::Result<()> {
        self.recent_bytes = 0;
        let mut keys = std::mem::take(&mut self.recent).into_iter();
        keys.try_for_each(|key| {
            self.earlier.push(&Command { database: key.database, args: vec![key.name], change: None })
        })
    }

    /// Empties the set and returns its keys in batches. Each batch is a database number and the names of some keys in that database.
    pub fn drain_batches(&mut self) -> anyhow::Result<impl Iterator<Item = io::Result<(u64, Vec<Bytes>)>> + use<>> {
        self.spill()?;
        let records = std::mem::replace(&mut self.earlier, CommandFile::new(&self.directory)?);
        Ok(records.read_batches(KEYS_PER_READ_BATCH, usize::MAX).map(|batch| {
            batch.map(|(database, records)| (database, records.into_iter().flat_map(|record| record.args).collect()))
        }))
    }

    /// The keys that are in both sets. It reads `other` once for each part of this set that fits into memory.
    pub fn intersection(&self, other: &SpillingKeySet) -> anyhow::Result<SpillingKeySet> {
        let (mut both, mut keys) = (SpillingKeySet::new(&self.directory)?, self.keys().peekable());
        while keys.peek().is_some() {
            let (mut part, mut bytes) = (BTreeSet::new(), 0);
            while bytes < MEMORY_BYTES_MAX
                && let Some(key) = keys.next().transpose()?
            {
                bytes += key.name.len() + KEY_OVERHEAD_BYTES;
                part.insert(key);
            }
            for key in other.keys() {
                if let Some(key) = part.take(&key?) {
                    both.insert(key)?;
                }
            }
        }
        Ok(both)
    }

    fn keys(&self) -> impl Iterator<Item = io::Result<Key>> {
        let as_key = |mut record: Command| Key { database: record.database, name: record.args.swap_remove(0) };
        let earlier = self.earlier.clone().read().map(move |record| record.map(as_key));
        earlier.chain(self.recent.iter().cloned().map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_beyond_the_memory_come_back_from_disk() {
        let mut set = SpillingKeySet::new(&std::env::temp_dir()).unwrap();
        let keys: BTreeSet<Key> =
            (0..500).map(|at| Key { database: at % 3, name: format!("{at:<60000}").into() }).collect();
        for key in &keys {
            set.insert(key.clone()).unwrap();
            assert!(set.recent_bytes < MEMORY_BYTES_MAX);
        }
        let batches = set.drain_batches().unwrap().map(Result::unwrap);
        assert!(
            batches.flat_map(|(database, names)| names.into_iter().map(move |name| Key { database, name })).eq(keys)
        );
        assert_eq!(set.count(), 0);
    }

    #[test]
    fn an_intersection_includes_the_keys_on_disk_and_leaves_both_sets_whole() {
        let key = |at: u64| Key { database: at % 3, name: format!("{at:<60000}").into() };
        let [one, other] = [0..400, 200..600].map(|numbers| {
            let mut set = SpillingKeySet::new(&std::env::temp_dir()).unwrap();
            numbers.for_each(|at| set.insert(key(at)).unwrap());
            set
        });
        for both in [one.intersection(&other), other.intersection(&one)] {
            assert!(BTreeSet::from_iter(both.unwrap().keys().map(Result::unwrap)) == (200..400).map(key).collect());
        }
    }
}
