//! [`ChangeCollector`]: collects the changes that the cluster's logs name.
//!
//! Nodes cut their logs without regard to an export. So a thread keeps reading them, also while the export copies keys for hours.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use dstore_resp::DATABASES;
use dstore_resp_client::{FIRST_CONNECT_TIMEOUT, RETRY_INTERVAL, RETRY_TIMEOUT, has_error_code};
use dstore_transfer::changes::{ChangeLog, ClusterChange};
use dstore_transfer::command::Key;
use dstore_transfer::key_set::SpillingKeySet;

use crate::progress::CappedListing;

/// The pause between two reads of the logs. With several ranges, each read makes writers wait for a round trip.
const READ_INTERVAL: Duration = Duration::from_millis(250);

/// Changes that are not copied yet.
pub(super) struct Changes {
    pub(super) keys: SpillingKeySet,
    pub(super) flushed_databases: BTreeSet<u64>,
    pub(super) has_definitions: bool,
    /// Why all keys must be copied again, if they must.
    pub(super) loss: Option<&'static str>,
    /// These and the earlier changes include all writes that were acknowledged before this time.
    pub(super) complete_until: Instant,
}

impl Changes {
    fn new(directory: &Path, complete_until: Instant) -> anyhow::Result<Changes> {
        let (keys, flushed_databases) = (SpillingKeySet::new(directory)?, BTreeSet::new());
        Ok(Changes { keys, flushed_databases, has_definitions: false, loss: None, complete_until })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.count() == 0 && self.flushed_databases.is_empty() && !self.has_definitions && self.loss.is_none()
    }

    /// Names each thing that has changed.
    pub(super) fn into_listing(mut self) -> anyhow::Result<CappedListing> {
        let mut listing = CappedListing::default();
        for batch in self.keys.drain_batches()? {
            let (database, names) = batch?;
            names.into_iter().for_each(|name| listing.push(Key { database, name }.to_string()));
        }
        // The log shows FLUSHALL as a flush of 256 databases, most of which may not exist.
        let flushes = self
            .flushed_databases
            .iter()
            .take(DATABASES.into())
            .map(|database| format!("all keys of database {database}"));
        let definitions = self.has_definitions.then(|| "a function library or a search definition".to_owned());
        let unknown = self.loss.map(|why| format!("any key, because {why}"));
        flushes.chain(definitions).chain(unknown).for_each(|line| listing.push(line));
        Ok(listing)
    }
}

/// What the reading thread and the export share.
struct Collected {
    changes: Changes,
    /// Those of the keys from [`ChangeCollector::watch`] that have not changed since.
    unchanged: BTreeSet<Key>,
    /// The error of the last read, if it has failed.
    read_failure: Option<String>,
    /// The error of a temporary file. Names of keys are lost with it, so it ends the export.
    spill_failure: Option<String>,
}

impl Collected {
    fn add(&mut self, change: ClusterChange) {
        match change {
            ClusterChange::Key { database, name } => {
                let key = Key { database, name };
                self.unchanged.remove(&key);
                if let Err(error) = self.changes.keys.insert(key) {
                    self.spill_failure = Some(error.to_string());
                }
            }
            ClusterChange::Flush { database } => {
                self.unchanged.retain(|key| key.database != database);
                self.changes.flushed_databases.insert(database);
            }
            ClusterChange::Definitions => self.changes.has_definitions = true,
            ClusterChange::Unknown { why } => {
                self.unchanged.clear();
                self.changes.loss = Some(why);
            }
        }
    }
}

/// The two locks are separate, so that the export can take changes while a read waits for a node.
struct Shared {
    log: Mutex<Box<dyn ChangeLog>>,
    collected: Mutex<Collected>,
}

impl Shared {
    fn collected(&self) -> MutexGuard<'_, Collected> {
        self.collected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_log(&self) -> anyhow::Result<()> {
        let Ok(mut log) = self.log.lock() else { bail!("a thread has panicked") };
        let began = Instant::now();
        let read = log.read_changes(&mut |change| self.collected().add(change));
        let mut collected = self.collected();
        collected.read_failure = read.as_ref().err().map(|error| format!("{error:#}"));
        if read.is_ok() {
            collected.changes.complete_until = began;
        }
        read.context("cannot read the cluster's log")
    }

    fn read_log_within(&self, patience: Duration) -> anyhow::Result<()> {
        let until = Instant::now() + patience;
        loop {
            match self.read_log() {
                Err(error) if Instant::now() < until && !has_error_code(&error, "NOPERM") => {
                    std::thread::sleep(RETRY_INTERVAL);
                }
                read => return read,
            }
        }
    }
}

/// Collects changes until it is dropped.
pub(super) struct ChangeCollector {
    shared: Arc<Shared>,
    directory: PathBuf,
    /// For how long `catch_up` retries.
    pub(super) patience: Duration,
    /// Dropping this ends the thread.
    _stop: Sender<()>,
}

impl ChangeCollector {
    /// Begins to collect the changes that are made from now on.
    pub(super) fn start(log: Box<dyn ChangeLog>, directory: &Path) -> anyhow::Result<ChangeCollector> {
        let changes = Changes::new(directory, Instant::now())?;
        let collected = Collected { changes, unchanged: BTreeSet::new(), read_failure: None, spill_failure: None };
        let shared = Arc::new(Shared { log: Mutex::new(log), collected: Mutex::new(collected) });
        shared.read_log_within(FIRST_CONNECT_TIMEOUT)?;
        let ((stop, stopped), reader) = (channel(), shared.clone());
        std::thread::Builder::new().name("log".to_owned()).spawn(move || {
            while stopped.recv_timeout(READ_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // `take` reports a failure that lasts.
                let _ = reader.read_log();
            }
        })?;
        Ok(ChangeCollector { shared, directory: directory.to_owned(), patience: RETRY_TIMEOUT, _stop: stop })
    }

    /// Collects all changes that were acknowledged so far.
    pub(super) fn catch_up(&self) -> anyhow::Result<()> {
        self.shared.read_log_within(self.patience)
    }

    /// The same, but it begins no further attempt after the time `patience`.
    pub(super) fn catch_up_within(&self, patience: Duration) -> anyhow::Result<()> {
        self.shared.read_log_within(patience)
    }

    /// Removes and returns the changes that are collected.
    pub(super) fn take(&self) -> anyhow::Result<Changes> {
        let mut collected = self.shared.collected();
        let complete_until = collected.changes.complete_until;
        if let Some(error) = &collected.spill_failure {
            bail!("cannot write to {}: {error}", self.directory.display());
        } else if let Some(error) =
            collected.read_failure.as_ref().filter(|_| complete_until.elapsed() >= RETRY_TIMEOUT)
        {
            bail!("cannot read the cluster's log: {error}");
        }
        Ok(std::mem::replace(&mut collected.changes, Changes::new(&self.directory, complete_until)?))
    }

    /// Whether no change is collected.
    pub(super) fn is_empty(&self) -> bool {
        self.shared.collected().changes.is_empty()
    }

    /// The number of keys that are collected.
    pub(super) fn key_count(&self) -> u64 {
        self.shared.collected().changes.keys.count()
    }

    /// Why the log cannot be read at the moment.
    pub(super) fn read_failure(&self) -> Option<String> {
        self.shared.collected().read_failure.clone()
    }

    /// Begins to watch these keys for changes, in place of the earlier ones.
    pub(super) fn watch(&self, keys: BTreeSet<Key>) {
        self.shared.collected().unchanged = keys;
    }

    /// Whether a key is watched, and no change of it was collected since.
    pub(super) fn is_unchanged(&self, key: &Key) -> bool {
        self.shared.collected().unchanged.contains(key)
    }
}
