//! [`ChangeCollector`]: collects the changes that a source's log names, as far as they concern selected keys.
//!
//! A source does not keep its log for a slow reader. So a thread keeps reading it, also while all keys are copied for hours.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use dstore_resp::DATABASES;
use dstore_resp_client::{FIRST_CONNECT_TIMEOUT, RETRY_INTERVAL, RETRY_TIMEOUT, has_error_code};
use dstore_transfer::changes::{Cause, ChangeLog, LoggedChange};
use dstore_transfer::command::Key;
use dstore_transfer::command_file::CommandFile;
use dstore_transfer::key_set::SpillingKeySet;
use dstore_transfer::selection::Selection;

use crate::progress::CappedListing;

/// The pause between two reads of the logs. With several ranges, each read makes writers wait for a round trip.
const READ_INTERVAL: Duration = Duration::from_millis(250);

/// Changes that are not copied yet.
pub(crate) struct Changes {
    pub(crate) keys: SpillingKeySet,
    /// The keys that have expired, and those that may have. [`ChangeCollector::take`] moves them to `keys`.
    expired: SpillingKeySet,
    unclear: SpillingKeySet,
    /// The commands that add receipts of KV.ONCE to the destination.
    pub(crate) receipts: CommandFile,
    pub(crate) flushed_databases: BTreeSet<u64>,
    pub(crate) has_definitions: bool,
    /// Why all keys must be copied again, if they must.
    pub(crate) loss: Option<&'static str>,
    /// These and the earlier changes include all writes that were acknowledged before this time.
    pub(crate) complete_until: Instant,
}

impl Changes {
    fn new(directory: &Path, complete_until: Instant) -> anyhow::Result<Changes> {
        let (keys, flushed_databases) = (SpillingKeySet::new(directory)?, BTreeSet::new());
        Ok(Changes {
            keys,
            expired: SpillingKeySet::new(directory)?,
            unclear: SpillingKeySet::new(directory)?,
            receipts: CommandFile::new(directory)?,
            flushed_databases,
            has_definitions: false,
            loss: None,
            complete_until,
        })
    }

    fn is_empty(&self) -> bool {
        self.keys.count() + self.receipts.count() == 0
            && self.flushed_databases.is_empty()
            && !self.has_definitions
            && self.loss.is_none()
    }

    /// Names each thing that has changed.
    fn into_listing(mut self) -> anyhow::Result<CappedListing> {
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
        let receipts = (self.receipts.count() > 0).then(|| "the receipts of KV.ONCE".to_owned());
        flushes.chain(definitions).chain(receipts).chain(unknown).for_each(|line| listing.push(line));
        Ok(listing)
    }
}

/// What the reading thread and the export share.
struct Collected {
    selection: Selection,
    changes: Changes,
    /// Those of the keys from [`ChangeCollector::watch`] that have not changed since.
    unchanged: BTreeSet<Key>,
    /// The error of the last read, if it has failed.
    read_failure: Option<String>,
    /// The error of a temporary file. Names of keys are lost with it, so it ends the export.
    spill_failure: Option<String>,
}

impl Collected {
    fn add(&mut self, change: LoggedChange) {
        match change {
            LoggedChange::Key { database, ref name, .. } if !self.selection.selects(database, name) => {}
            LoggedChange::Flush { database } if self.selection.destination(database).is_none() => {}
            LoggedChange::Key { database, name, cause } => {
                let key = Key { database, name };
                // A watched key has differed. An expiry may explain that, but only another comparison shows it.
                let was_watched = self.unchanged.remove(&key);
                let keys = match cause {
                    Cause::Write => &mut self.changes.keys,
                    Cause::Expiry if !was_watched => &mut self.changes.expired,
                    Cause::Expiry | Cause::Unclear => &mut self.changes.unclear,
                };
                if let Err(error) = keys.insert(key) {
                    self.spill_failure = Some(error.to_string());
                }
            }
            LoggedChange::Receipt(receipt) => {
                if let Some(Key { database, .. }) = self.selection.place(receipt.key.clone())
                    && let Err(error) = self.changes.receipts.push(&receipt.into_command(database))
                {
                    self.spill_failure = Some(error.to_string());
                }
            }
            LoggedChange::Flush { database } => {
                self.unchanged.retain(|key| key.database != database);
                self.changes.flushed_databases.insert(database);
            }
            LoggedChange::Definitions => self.changes.has_definitions = true,
            LoggedChange::Unknown { why } => {
                self.unchanged.clear();
                self.changes.loss = Some(why);
            }
        }
    }
}

/// The two locks are separate, so that the export can take changes while a read waits for a node.
struct Shared {
    name: &'static str,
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
        read.with_context(|| format!("cannot read {}", self.name))
    }

    fn read_log_within(&self, patience: Duration) -> anyhow::Result<()> {
        retry_within(patience, || self.read_log())
    }
}

/// Repeats a read that fails. It begins no further attempt after the time `patience`.
fn retry_within(patience: Duration, mut read: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let until = Instant::now() + patience;
    loop {
        match read() {
            Err(error) if Instant::now() < until && !has_error_code(&error, "NOPERM") => {
                std::thread::sleep(RETRY_INTERVAL);
            }
            read => return read,
        }
    }
}

/// Compares some keys of a database, and returns those that differ.
pub(crate) type FindDifferent<'a> = dyn FnMut(u64, &[Bytes]) -> anyhow::Result<Vec<Bytes>> + 'a;

/// Collects changes until it is dropped.
pub(crate) struct ChangeCollector {
    shared: Arc<Shared>,
    directory: PathBuf,
    /// For how long `catch_up` retries.
    pub(crate) patience: Duration,
    /// Dropping this ends the thread.
    _stop: Sender<()>,
}

impl ChangeCollector {
    /// Begins to collect the changes that are made from now on.
    pub(crate) fn start(
        log: Box<dyn ChangeLog>,
        selection: &Selection,
        directory: &Path,
    ) -> anyhow::Result<ChangeCollector> {
        let changes = Changes::new(directory, Instant::now())?;
        let collected = Collected {
            selection: selection.clone(),
            changes,
            unchanged: BTreeSet::new(),
            read_failure: None,
            spill_failure: None,
        };
        let shared = Arc::new(Shared { name: log.name(), log: Mutex::new(log), collected: Mutex::new(collected) });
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

    /// Collects all receipts of KV.ONCE that the source has, and from now on the new ones. `count` gets the bytes of each reply.
    ///
    /// The thread keeps reading the log meanwhile. So a receipt may be collected twice, which does no harm.
    pub(crate) fn include_receipts(&self, count: &mut dyn FnMut(u64)) -> anyhow::Result<()> {
        let stored = self.shared.log.lock().unwrap_or_else(PoisonError::into_inner).include_receipts();
        let Some(mut stored) = stored else { return Ok(()) };
        let mut read = || stored.read(&mut |change| self.shared.collected().add(change), count);
        // The first attempt may itself take longer than the patience.
        read().or_else(|_| retry_within(self.patience, read)).context("cannot read the receipts of KV.ONCE")
    }

    /// Collects all changes that were acknowledged so far.
    pub(crate) fn catch_up(&self) -> anyhow::Result<()> {
        self.shared.read_log_within(self.patience)
    }

    /// The same, but it begins no further attempt after the time `patience`.
    pub(crate) fn catch_up_within(&self, patience: Duration) -> anyhow::Result<()> {
        self.shared.read_log_within(patience)
    }

    /// Removes and returns the changes that are collected.
    pub(crate) fn take(&self) -> anyhow::Result<Changes> {
        let mut changes = self.take_apart()?;
        for batch in changes.expired.drain_batches()?.chain(changes.unclear.drain_batches()?) {
            let (database, names) = batch?;
            names.into_iter().try_for_each(|name| changes.keys.insert(Key { database, name }))?;
        }
        Ok(changes)
    }

    /// Whether the copy lacks a change that was collected before this call. An expiry is none, because the copy repeats it. If the cause of
    /// a change is unclear, `find_different` compares the key, and the change is forgotten if both sides are equal.
    pub(crate) fn has_writes(&self, find_different: &mut FindDifferent<'_>) -> anyhow::Result<bool> {
        let batches = {
            let mut collected = self.shared.collected();
            if !collected.changes.is_empty() || collected.spill_failure.is_some() {
                return Ok(true);
            }
            collected.changes.unclear.drain_batches()?
        };
        let mut has_writes = false;
        for batch in batches {
            let (database, names) = batch?;
            for name in find_different(database, &names)? {
                self.shared.collected().add(LoggedChange::Key { database, name, cause: Cause::Write });
                has_writes = true;
            }
        }
        Ok(has_writes)
    }

    /// Removes the collected changes, and names those that cannot be an expiry.
    pub(crate) fn take_listing(&self) -> anyhow::Result<CappedListing> {
        self.take_apart()?.into_listing()
    }

    fn take_apart(&self) -> anyhow::Result<Changes> {
        let mut collected = self.shared.collected();
        let complete_until = collected.changes.complete_until;
        if let Some(error) = &collected.spill_failure {
            bail!("cannot write to {}: {error}", self.directory.display());
        } else if let Some(error) =
            collected.read_failure.as_ref().filter(|_| complete_until.elapsed() >= RETRY_TIMEOUT)
        {
            bail!("cannot read {}: {error}", self.shared.name);
        }
        Ok(std::mem::replace(&mut collected.changes, Changes::new(&self.directory, complete_until)?))
    }

    /// The number of keys that are collected.
    pub(crate) fn key_count(&self) -> u64 {
        let changes = &self.shared.collected().changes;
        changes.keys.count() + changes.expired.count() + changes.unclear.count()
    }

    /// Why the log cannot be read at the moment.
    pub(crate) fn read_failure(&self) -> Option<String> {
        self.shared.collected().read_failure.clone()
    }

    /// Begins to watch these keys for changes, in place of the earlier ones.
    pub(crate) fn watch(&self, keys: BTreeSet<Key>) {
        self.shared.collected().unchanged = keys;
    }

    /// Whether a key is watched, and no change of it was collected since.
    pub(crate) fn is_unchanged(&self, key: &Key) -> bool {
        self.shared.collected().unchanged.contains(key)
    }
}
