//! [`UndoWritePhase`]: writes the old values of an undo to the running cluster, over several connections. Keys created after the undo's
//! target time are deleted only afterwards, and only if no key has failed to restore.

use std::panic::resume_unwind;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use dstore_resp_client::Target;
use dstore_transfer::ValueType;
use dstore_transfer::command::Key;
use dstore_transfer::key_set::SpillingKeySet;
use dstore_transfer::merge::UndoSource as _;
use dstore_transfer::old_value::BackedUpKeyMetadata;

use super::beside::{BesideWriter, RelocatedKeys};
use super::old_state::KeyspaceAtCutoff;
use super::scope::UndoKeyFilter;
use super::tally::OutcomeCounts;
use crate::undo::revert::{KeyOutcome, KeyReverter, UndoOptions};

/// The undo hands keys to its worker threads in batches. A batch is full at `UNDO_BATCH_KEYS_MAX` keys or `UNDO_BATCH_BYTES_MAX` bytes.
const UNDO_BATCH_KEYS_MAX: usize = 512;
const UNDO_BATCH_BYTES_MAX: u64 = 256 << 10;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Appended to the key prefix to form the upper bound of the scan for newly created keys.
const SCAN_UPPER_BOUND_SUFFIX: [u8; 1024] = [u8::MAX; 1024];

/// Keys to revert. Each comes with its metadata at the undo's target time, or `None` if it did not exist then.
type UndoKeys = Vec<(Bytes, Option<BackedUpKeyMetadata>)>;
/// A database number, and keys of that database.
type UndoKeyBatch = (u8, UndoKeys);
type BatchSink<'a> = dyn FnMut(UndoKeyBatch) -> anyhow::Result<()> + 'a;

/// The databases of `--into-db`: the only one that has old keys, and the one that gets them.
#[derive(Clone, Copy)]
pub(super) struct Relocation {
    pub(super) from_db: u8,
    pub(super) into_db: u8,
}

/// The write phase of an undo: distributes batches of keys to worker threads, each with its own connection.
pub(super) struct UndoWritePhase<'a> {
    pub(super) target: &'a Target,
    pub(super) state: &'a KeyspaceAtCutoff,
    pub(super) scope: &'a UndoKeyFilter,
    pub(super) rules: &'a UndoOptions,
    pub(super) relocation: Option<Relocation>,
    pub(super) connections: usize,
    pub(super) tally: &'a Mutex<OutcomeCounts>,
    /// The keys that may have links, and were merged or brought back so far.
    pub(super) linked_keys: Mutex<SpillingKeySet>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl UndoWritePhase<'_> {
    pub(super) fn run(&self, removes_newer: bool) -> anyhow::Result<()> {
        let mut writer = KeyReverter::new(self.target, self.state, self.rules)?;
        self.remove_temporary_keys(&mut writer)?;
        self.run_batches_in_parallel(|send| self.send_keys_to_restore(send))?;
        self.backfill_rules(&mut writer)?;
        // Delete keys created after the cutoff only if no restore failed: after a RENAME, one may hold a value's only copy.
        if removes_newer && lock(self.tally).failed_key_count() == 0 {
            self.run_batches_in_parallel(|send| self.send_keys_created_after_cutoff(&mut writer, send))?;
        }
        self.remove_temporary_keys(&mut writer)?;
        Ok(())
    }

    fn backfill_rules(&self, writer: &mut KeyReverter<'_>) -> anyhow::Result<()> {
        let batches = lock(&self.linked_keys).drain_batches()?;
        for batch in batches {
            let (database, names) = batch?;
            let keys = Vec::from_iter(names.into_iter().map(|name| Key { database, name }));
            for (key, written) in writer.backfill_rules(&keys)? {
                match written {
                    Ok(buckets) => lock(self.tally).merges.buckets += buckets,
                    Err(why) => lock(self.tally).add(key.database.try_into()?, &key.name, &KeyOutcome::Failed(why)),
                }
            }
            lock(self.tally).show_progress();
        }
        Ok(())
    }

    fn remove_temporary_keys(&self, writer: &mut KeyReverter<'_>) -> anyhow::Result<()> {
        let databases = self.scope.databases.iter().copied().chain(self.relocation.map(|it| it.into_db));
        databases.filter(|_| !self.rules.is_dry).try_for_each(|db| writer.remove_temporary_keys(db.into()))
    }

    fn send_keys_to_restore(&self, send: &mut BatchSink<'_>) -> anyhow::Result<()> {
        for db in self.scope.databases.iter().copied() {
            let (mut keys, mut bytes) = (Vec::new(), 0);
            self.state.for_each_key(self.scope, db, |name, old| {
                keys.push((name, Some(old)));
                bytes += old.bytes;
                if keys.len() < UNDO_BATCH_KEYS_MAX && bytes < UNDO_BATCH_BYTES_MAX {
                    return Ok(());
                }
                bytes = 0;
                send((db, std::mem::take(&mut keys)))
            })?;
            send((db, keys))?;
        }
        Ok(())
    }

    fn send_keys_created_after_cutoff(
        &self,
        writer: &mut KeyReverter<'_>,
        send: &mut BatchSink<'_>,
    ) -> anyhow::Result<()> {
        // The scan's end key must start with the `--match` prefix too: the user's ACL may forbid other keys.
        let end = [self.scope.literal_key_prefix(), &SCAN_UPPER_BOUND_SUFFIX].concat();
        for db in self.scope.databases.iter().copied() {
            let mut start = self.scope.literal_key_prefix().to_vec();
            while let names @ [.., last] = &writer.read_key_name_page(db.into(), &start, &end)?[..] {
                let mut keys = Vec::new();
                for name in names {
                    if self.scope.selects_key(name) && !self.state.key_existed(db, name)? {
                        keys.push((name.clone(), None));
                    }
                }
                send((db, keys))?;
                // Stop at the first short page: an empty one may never come while clients keep adding keys.
                if names.len() < KeyReverter::KEY_NAMES_PER_PAGE {
                    break;
                }
                start = [&last[..], &[0]].concat();
            }
        }
        Ok(())
    }

    /// Reverts the batches of keys that `produce` sends, on several worker threads with one connection each. The first error stops all
    /// workers.
    fn run_batches_in_parallel(
        &self,
        produce: impl FnOnce(&mut BatchSink<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let ((queue, batches), failure) = (sync_channel(self.connections), Mutex::new(None));
        // The last worker to exit drops the receiver, which unblocks the producer.
        let batches = Arc::new(Mutex::new(batches));
        let note = &|result: anyhow::Result<()>| {
            if let Err(error) = result {
                lock(&failure).get_or_insert(error);
                self.rules.is_stopped.store(true, Ordering::Relaxed);
            }
        };
        std::thread::scope(|threads| {
            let workers = std::iter::repeat_n(batches, self.connections).enumerate();
            let workers = Vec::from_iter(
                workers.map(|(number, batches)| threads.spawn(move || note(self.run_worker(number, &batches)))),
            );
            note(produce(&mut |batch| {
                ensure!(!self.rules.is_stopped.load(Ordering::Relaxed) && queue.send(batch).is_ok(), "interrupted");
                Ok(())
            }));
            drop(queue);
            for worker in workers {
                // Keep the progress display alive while waiting, since one large key may take minutes.
                while !worker.is_finished() {
                    lock(self.tally).show_progress();
                    std::thread::sleep(POLL_INTERVAL);
                }
                worker.join().unwrap_or_else(|panic| resume_unwind(panic));
            }
        });
        lock(&failure).take().map_or(Ok(()), Err)
    }

    fn run_worker(&self, number: usize, batches: &Mutex<Receiver<UndoKeyBatch>>) -> anyhow::Result<()> {
        let mut target = self.target.clone();
        target.addresses.rotate_left(number % self.target.addresses.len());
        let mut writer = KeyReverter::new(&target, self.state, self.rules)?;
        let relocated =
            self.relocation.map(|it| (RelocatedKeys { state: self.state, from_db: it.from_db }, it.into_db));
        let (beside_rules, mut beside) = (UndoOptions { merges: None, ..self.rules.clone() }, None);
        if let Some((keys, into_db)) = &relocated {
            beside = Some(BesideWriter { writer: KeyReverter::new(&target, keys, &beside_rules)?, into_db: *into_db });
        }
        loop {
            let Ok((db, mut keys)) = lock(batches).recv() else { return Ok(()) };
            if self.rules.merges.is_some() || beside.is_none() {
                keys = self.revert_batch(&mut writer, db, keys)?;
            }
            if let Some(beside) = &mut beside {
                beside.write_keys(keys, &mut |name, fate| lock(self.tally).add(db, name, &fate))?;
            }
        }
    }

    /// Reverts keys in their own database. With `--into-db`, returns those that are not set back, and leaves their outcome open.
    fn revert_batch(&self, writer: &mut KeyReverter<'_>, db: u8, keys: UndoKeys) -> anyhow::Result<UndoKeys> {
        let (mut left, mut linked) = (Vec::new(), Vec::new());
        writer.revert_keys(db.into(), keys, &mut |name, old, fate| {
            let is_left = old.is_some() && matches!(fate, KeyOutcome::Differs | KeyOutcome::Protected);
            if is_left {
                left.push((name.clone(), old));
            }
            let is_written = matches!(fate, KeyOutcome::Merged(_) | KeyOutcome::Added) && !self.rules.is_dry;
            if is_written && old.is_some_and(|old| ValueType::of(old.kind).has_links) {
                linked.push(Key { database: db.into(), name: name.clone() });
            }
            if !is_left || self.relocation.is_none() {
                lock(self.tally).add(db, name, &fate);
            }
        })?;
        linked.into_iter().try_for_each(|key| lock(&self.linked_keys).insert(key))?;
        for (name, old) in left.iter().filter(|_| self.relocation.is_none()) {
            if old.as_ref().map_or(Ok(false), |old| self.state.is_unharmed(db, name, old))? {
                lock(self.tally).unharmed_keys += 1;
                continue;
            }
            lock(self.tally).unrestored_keys += 1;
            let later = self.state.later_changes(&Key { database: db.into(), name: name.clone() })?;
            let may_merge = self.rules.merges.is_none()
                && !later.is_deleted
                && old.is_some_and(|old| ValueType::of(old.kind).is_mergeable());
            let leftovers = &mut lock(self.tally).leftovers;
            if may_merge { &mut leftovers.mergeable } else { &mut leftovers.unmergeable }.insert(db);
        }
        Ok(left)
    }
}
