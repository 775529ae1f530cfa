//! [`KeyStats`]: key counts and sizes per database; and [`KeyStatsDelta`], the change that a command makes to them.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{DatabaseSet, PerDatabase, RecordSize, SizeChange, SizedKey, View, ViewError};
use dstore_storage::layout::key;
use dstore_storage::{Direction, EngineError, Reader, WriteOp};

/// The key counts and the size of one Redis database. The type can also hold a change to these figures, in which a decrease wraps around
/// modulo 2^64.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DatabaseKeyStats {
    pub(crate) keys: u64,
    /// The number of keys with an expiry.
    pub(crate) expiring: u64,
    /// The size, as `maxmemory` counts it.
    pub(crate) bytes: u64,
}

impl DatabaseKeyStats {
    /// What one stored record adds to its database's key counts and size.
    fn of_record(key: SizedKey, stored: &[u8]) -> DatabaseKeyStats {
        let RecordSize { bytes, expires } = key.measure(stored);
        DatabaseKeyStats { keys: key.is_head.into(), expiring: expires.into(), bytes }
    }

    /// How a database's key counts and size change when a record is replaced, created or deleted.
    fn of_change(key: SizedKey, old: Option<&Bytes>, new: Option<&Bytes>) -> DatabaseKeyStats {
        let of = |stored: Option<&Bytes>| stored.map(|it| DatabaseKeyStats::of_record(key, it)).unwrap_or_default();
        of(new).zip_with(of(old), u64::wrapping_sub)
    }

    fn zip_with(self, other: DatabaseKeyStats, by: fn(u64, u64) -> u64) -> DatabaseKeyStats {
        let (keys, expiring) = (by(self.keys, other.keys), by(self.expiring, other.expiring));
        DatabaseKeyStats { keys, expiring, bytes: by(self.bytes, other.bytes) }
    }

    fn add(&mut self, more: DatabaseKeyStats) {
        *self = self.zip_with(more, u64::wrapping_add);
    }
}

/// The key counts and the size of each database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyStats {
    keys: PerDatabase,
    expiring: PerDatabase,
    bytes: PerDatabase,
}

impl KeyStats {
    /// Returns a handle, and a job that counts the keys and bytes within `span` in the engine snapshot `data`. Dropping the handle cancels
    /// the job.
    pub(crate) fn count_keys_in_span_job(
        data: Box<dyn Reader + Send + Sync>,
        span: Range<Bytes>,
    ) -> (Arc<()>, impl FnOnce() -> Result<Option<KeyStats>, EngineError>) {
        let wanted = Arc::new(());
        let is_wanted = Arc::downgrade(&wanted);
        let count = move || {
            let (mut cursor, mut tally) = (data.scan(&span.start..&span.end, Direction::Forward)?, KeyStats::default());
            while let Some((key, stored)) = cursor.entry() {
                if is_wanted.strong_count() == 0 {
                    return Ok(None);
                }
                if let Some(sized) = SizedKey::of(key) {
                    tally.add_to(sized.db, DatabaseKeyStats::of_record(sized, stored));
                }
                cursor.advance()?;
            }
            Ok(Some(tally))
        };
        (wanted, count)
    }

    /// Computes how writing `records` to `data` would change the key counts and sizes. A record without a value is a deletion, and no key
    /// may occur twice. Looking up the old records seldom waits for the disk, because the commands have already read them.
    pub(crate) fn of_changes<'a>(
        records: impl Iterator<Item = (&'a Bytes, Option<&'a Bytes>)>,
        data: &dyn Reader,
    ) -> Result<KeyStats, EngineError> {
        let mut tally = KeyStats::default();
        for (key, new) in records {
            if let Some(sized) = SizedKey::of(key) {
                tally.add_to(sized.db, DatabaseKeyStats::of_change(sized, data.get(key)?.as_ref(), new));
            }
        }
        Ok(tally)
    }

    pub(crate) fn add(&mut self, other: &KeyStats) {
        self.keys.merge(&other.keys, u64::wrapping_add);
        self.expiring.merge(&other.expiring, u64::wrapping_add);
        self.bytes.merge(&other.bytes, u64::wrapping_add);
    }

    fn add_to(&mut self, db: u8, more: DatabaseKeyStats) {
        self.keys[db] = self.keys[db].wrapping_add(more.keys);
        self.expiring[db] = self.expiring[db].wrapping_add(more.expiring);
        self.bytes[db] = self.bytes[db].wrapping_add(more.bytes);
    }

    pub(crate) fn clear_databases(&mut self, databases: DatabaseSet) {
        if !databases.is_empty() {
            for numbers in [&mut self.keys, &mut self.expiring, &mut self.bytes] {
                numbers.clear(databases);
            }
        }
    }

    pub(crate) fn apply_delta(&mut self, delta: &KeyStatsDelta) {
        self.clear_databases(delta.emptied);
        delta.changes.iter().for_each(|(db, more)| self.add_to(*db, *more));
    }

    pub(crate) fn key_counts(&self) -> &PerDatabase {
        &self.keys
    }

    pub(crate) fn expiring_key_counts(&self) -> &PerDatabase {
        &self.expiring
    }

    pub(crate) fn bytes(&self) -> &PerDatabase {
        &self.bytes
    }
}

/// The change that one command makes to key counts and sizes: first some databases are emptied, then the counts change.
#[derive(Debug, Default)]
pub(crate) struct KeyStatsDelta {
    pub(crate) emptied: DatabaseSet,
    /// The change in key counts and size for each database in which the command writes or deletes single records.
    pub(crate) changes: Vec<(u8, DatabaseKeyStats)>,
    /// The change in size of the generations that the leader follows as garbage, by their prefixes.
    pub(crate) generations: Vec<(Bytes, i64)>,
}

impl KeyStatsDelta {
    /// Computes how `effects` change the key counts and sizes; `view` must not contain these writes yet. Looking up the old records seldom
    /// waits for the disk, because the command has already read them. `followed` gives the prefix of a record's generation, if its
    /// size is wanted too.
    pub(crate) fn from_write_ops<'p>(
        effects: &[WriteOp],
        view: &dyn View,
        followed: impl Fn(&[u8]) -> Option<&'p Bytes>,
    ) -> Result<KeyStatsDelta, ViewError> {
        let (mut writes, mut delta) = (Vec::with_capacity(effects.len()), KeyStatsDelta::default());
        for op in effects {
            match op {
                WriteOp::Put { key, value } if key::is_users(key) => writes.push((key, Some(value))),
                WriteOp::Delete { key } if key::is_users(key) => writes.push((key, None)),
                WriteOp::Put { .. } | WriteOp::Delete { .. } => {}
                // A `DeleteRange` removes all the keys that this replica has in a database, or none.
                WriteOp::DeleteRange { start, end } => {
                    writes.retain(|(key, _)| !(start..end).contains(key));
                    let emptied = key::databases_in(start, end).into_iter().flatten();
                    delta.emptied = delta.emptied | emptied.map(DatabaseSet::of).collect();
                }
            }
        }
        // The sort is stable, so the last write of a key stays its last.
        writes.sort_by_key(|(key, _)| *key);
        for &(key, new) in writes.chunk_by(|a, b| a.0 == b.0).filter_map(<[_]>::last) {
            if let Some(sized @ SizedKey { db, .. }) = SizedKey::of(key) {
                let old = if delta.emptied.has(db) { None } else { view.get(key)? };
                let change = DatabaseKeyStats::of_change(sized, old.as_ref(), new);
                delta.add(db, change);
                match (followed(key), delta.generations.last_mut()) {
                    (Some(prefix), Some((last, grown))) if prefix == last => *grown += change.bytes.cast_signed(),
                    (Some(prefix), _) => delta.generations.push((prefix.clone(), change.bytes.cast_signed())),
                    (None, _) => {}
                }
            }
        }
        Ok(delta)
    }

    /// The change in size, if it is that of a single database, which is not emptied.
    pub(crate) fn growth_of_one_database(&self) -> Option<SizeChange> {
        let [(db, grown)] = self.changes[..] else { return None };
        self.emptied.is_empty().then_some(SizeChange { db, bytes: grown.bytes.cast_signed() })
    }

    fn add(&mut self, db: u8, more: DatabaseKeyStats) {
        match self.changes.iter_mut().find(|(known, _)| *known == db) {
            Some((_, counts)) => counts.add(more),
            None => self.changes.push((db, more)),
        }
    }
}
