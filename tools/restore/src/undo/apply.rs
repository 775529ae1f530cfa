//! [`UndoWritePhase`]: writes the old values of an undo to the running cluster, over several connections. Keys created after the undo's
//! target time are deleted only afterwards, and only if no key has failed to restore.

use std::panic::resume_unwind;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use dstore_config::terminal::say;
use dstore_import::Target;
use dstore_import::undo::{BackedUpKeyMetadata, KeyOutcome, KeyReverter, UndoOptions};
use dstore_storage::layout::library::catalog;
use indicatif::HumanCount;

use super::old_state::KeyspaceAtCutoff;
use super::scope::UndoKeyFilter;
use super::tally::OutcomeCounts;
use crate::debug::describe::quote_truncated;
use crate::restore::SearchDefinitions;

/// The undo hands keys to its worker threads in batches. A batch is full at `UNDO_BATCH_KEYS_MAX` keys or `UNDO_BATCH_BYTES_MAX` bytes.
const UNDO_BATCH_KEYS_MAX: usize = 512;
const UNDO_BATCH_BYTES_MAX: u64 = 256 << 10;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Appended to the key prefix to form the upper bound of the scan for newly created keys.
const SCAN_UPPER_BOUND_SUFFIX: [u8; 1024] = [u8::MAX; 1024];

/// A database number, and keys to revert in that database. Each key comes with its metadata at the undo's target time, or `None` if the key
/// did not exist then.
type UndoKeyBatch = (u8, Vec<(Bytes, Option<BackedUpKeyMetadata>)>);
type BatchSink<'a> = dyn FnMut(UndoKeyBatch) -> anyhow::Result<()> + 'a;

/// The write phase of an undo: distributes batches of keys to worker threads, each with its own connection.
pub(super) struct UndoWritePhase<'a> {
    pub(super) target: &'a Target,
    pub(super) state: &'a KeyspaceAtCutoff,
    pub(super) scope: &'a UndoKeyFilter,
    pub(super) rules: &'a UndoOptions,
    pub(super) connections: usize,
    pub(super) tally: &'a Mutex<OutcomeCounts>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl UndoWritePhase<'_> {
    pub(super) fn run(&self, removes_newer: bool) -> anyhow::Result<()> {
        let mut writer = KeyReverter::new(self.target, self.state, self.rules)?;
        self.remove_temporary_keys(&mut writer)?;
        self.run_batches_in_parallel(|send| self.send_keys_to_restore(send))?;
        // Delete keys created after the cutoff only if no restore failed: after a RENAME, one may hold a value's only copy.
        if removes_newer && lock(self.tally).failed_key_count() == 0 {
            self.run_batches_in_parallel(|send| self.send_keys_created_after_cutoff(&mut writer, send))?;
        }
        self.remove_temporary_keys(&mut writer)?;
        let (are_defined, failures) =
            (self.restore_search_definitions(&mut writer)?, lock(self.tally).failed_key_count());
        ensure!(failures == 0, "the cluster has refused {} of the keys", HumanCount(failures));
        ensure!(are_defined, "the cluster has refused an index, an alias or a dictionary");
        Ok(())
    }

    fn remove_temporary_keys(&self, writer: &mut KeyReverter<'_>) -> anyhow::Result<()> {
        self.scope
            .databases
            .clone()
            .filter(|_| !self.rules.is_dry)
            .try_for_each(|db| writer.remove_temporary_keys(db.into()))
    }

    fn send_keys_to_restore(&self, send: &mut BatchSink<'_>) -> anyhow::Result<()> {
        for db in self.scope.databases.clone() {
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
        for db in self.scope.databases.clone() {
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
        loop {
            let Ok((db, keys)) = lock(batches).recv() else { return Ok(()) };
            writer.revert_keys(db.into(), keys, &mut |name, fate| lock(self.tally).add(db, name, &fate))?;
        }
    }

    /// Recreates the search indexes, aliases and dictionaries that the cluster lacks. With `--match`, it only reports them as missing.
    /// Returns false if the cluster refuses to create any of them.
    fn restore_search_definitions(&self, writer: &mut KeyReverter<'_>) -> anyhow::Result<bool> {
        let (SearchDefinitions { indexes, dictionaries }, mut all) =
            (SearchDefinitions::read(&self.state.engine)?, Vec::new());
        for (index, aliases) in indexes {
            let name = Bytes::copy_from_slice(index.name());
            all.push(("index", ["FT.INFO".into(), name.clone()], index.to_create_commands()));
            for alias in aliases {
                all.push((
                    "alias",
                    ["FT.INFO".into(), alias.clone()],
                    vec![vec!["FT.ALIASADD".into(), alias, name.clone()]],
                ));
            }
        }
        for (name, dictionary) in dictionaries {
            let add =
                ["FT.DICTADD".into(), name.clone()].into_iter().chain(dictionary.terms().map(Bytes::copy_from_slice));
            all.push(("dictionary", ["FT.DICTDUMP".into(), name], vec![add.collect()]));
        }
        let mut are_defined = true;
        for (what, probe, commands) in all {
            let table = if probe[0] == "FT.INFO" { catalog::SPAN } else { catalog::DICTIONARY_SPAN };
            if self.state.has_change_to_preserve(&[&table.start[..], &probe[1]].concat())? {
                continue;
            }
            let outcome = match writer.ensure_search_definition(&probe, &commands, self.scope.pattern.is_none())? {
                None => "is missing too. Only an undo without --match creates it".to_owned(),
                Some(KeyOutcome::Added) if self.rules.is_dry => "would be created again".to_owned(),
                Some(KeyOutcome::Added) => "is created again".to_owned(),
                Some(KeyOutcome::Failed(why)) => {
                    are_defined = false;
                    format!("FAILED: {why}")
                }
                Some(_) => continue,
            };
            say(&format!("The {what} {} {outcome}.\n", quote_truncated(&probe[1], usize::MAX)));
        }
        Ok(are_defined)
    }
}
