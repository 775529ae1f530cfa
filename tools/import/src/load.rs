//! [`ParallelKeyLoader`] loads keys into the cluster by sending RESTORE commands over several connections in parallel.
//!
//! RESTORE is idempotent, so when a connection is lost, its keys are simply restored again.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::reply::parse_number;
use dstore_resp_client::{
    Client, Connection, ErrorReply, RETRY_INTERVAL, RETRY_TIMEOUT, Target, cluster_time_ms, is_permanent_error_reply,
};
use dstore_transfer::command::{Command, Key};

use crate::counts::SkipReason;
use crate::databases::KnownTargetDatabases;
use crate::deadlines::original_deadline_ms;
use crate::report::ImportReport;

/// The limits on the number and the total size of the commands that a connection sends in one pipeline.
const PIPELINE_COMMANDS_MAX: usize = 1024;
const PIPELINE_TARGET_BYTES: usize = 1 << 20;
/// The maximum size of a command for the workers. This bounds their memory.
pub(crate) const QUEUED_COMMAND_BYTES_MAX: usize = 2 << 20;
/// The longest time for which a node may keep executing a command after the client's connection is lost.
const RUNTIME_AFTER_DISCONNECT_MAX: Duration = Duration::from_secs(15);
/// The error of a RESTORE without REPLACE if the key exists.
const BUSYKEY_ERROR_PREFIX: &[u8] = b"BUSYKEY ";

/// A pool of worker threads that restore keys, each over its own connection.
pub(crate) struct ParallelKeyLoader {
    target: Target,
    databases: KnownTargetDatabases,
    /// The commands of the next pipeline, and their size.
    batch: Vec<Command>,
    batch_bytes: usize,
    /// Passes a pipeline to an idle worker. Dropping it tells the workers to end.
    queue: Option<SyncSender<Vec<Command>>>,
    workers: Vec<JoinHandle<anyhow::Result<()>>>,
    shared: Arc<SharedLoaderState>,
}

struct SharedLoaderState {
    report: ImportReport,
    /// When a connection was last lost with commands in flight.
    lost_at: Mutex<Option<Instant>>,
    /// The cluster's clock in milliseconds, and when it was read; none if TIME failed, as it does without the permission.
    date: Option<(i64, Instant)>,
}

impl SharedLoaderState {
    fn count_if_expired(&self, stored_ms: i64) {
        let (deadline_ms, why) = original_deadline_ms(stored_ms)
            .map_or((stored_ms, SkipReason::Expired), |ms| (ms, SkipReason::ExpiredUnlessRenewed));
        if self.date.is_some_and(|(ms, at)| deadline_ms.saturating_sub(ms) <= at.elapsed().as_millis() as i64) {
            self.report.record_skipped_key(why);
        }
    }
}

struct KeyLoadWorker {
    target: Target,
    client: Client,
    /// The database that the connection has selected.
    database: u64,
    shared: Arc<SharedLoaderState>,
}

impl ParallelKeyLoader {
    /// Starts `connections` worker threads, each with its own connection to the cluster.
    pub(crate) fn new(target: &Target, connections: usize, report: &ImportReport) -> anyhow::Result<ParallelKeyLoader> {
        let (queue, commands) = sync_channel(0);
        let commands = Arc::new(Mutex::new(commands));
        let date = cluster_time_ms(&mut target.connect()?).ok().map(|ms| (ms, Instant::now()));
        let shared = Arc::new(SharedLoaderState { report: report.clone(), lost_at: Mutex::default(), date });
        let mut workers = Vec::new();
        for _ in 0..connections {
            let worker = KeyLoadWorker {
                target: target.clone(),
                client: connect_with_per_key_order(target)?,
                database: 0,
                shared: shared.clone(),
            };
            let commands = commands.clone();
            let thread = std::thread::Builder::new().name("load".to_owned()).spawn(move || worker.run(&commands))?;
            workers.push(thread);
        }
        Ok(ParallelKeyLoader {
            target: target.clone(),
            databases: KnownTargetDatabases::default(),
            batch: Vec::new(),
            batch_bytes: 0,
            queue: Some(queue),
            workers,
            shared,
        })
    }

    /// Counts a key as expired if the deadline that it was written with, which may be postponed, has passed by the cluster's clock.
    pub(crate) fn count_if_expired(&self, stored_ms: i64) {
        self.shared.count_if_expired(stored_ms);
    }

    /// Queues a RESTORE command for a worker thread. The command must use ABSTTL, and may be executed more than once if a connection is
    /// lost.
    pub(crate) fn queue_restore(&mut self, command: Command) -> anyhow::Result<()> {
        self.databases.check_database_exists(&self.target, command.database)?;
        self.batch_bytes += command.memory_bytes();
        self.batch.push(command);
        let is_full = self.batch.len() >= PIPELINE_COMMANDS_MAX || self.batch_bytes >= PIPELINE_TARGET_BYTES;
        if is_full { self.send_queued() } else { Ok(()) }
    }

    /// Passes the queued commands to a worker, without waiting for their execution. Call it before a wait for the source.
    pub(crate) fn send_queued(&mut self) -> anyhow::Result<()> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        if !batch.is_empty() && self.queue.as_ref().is_none_or(|queue| queue.send(batch).is_err()) {
            return Err(self.join_failed_workers());
        }
        Ok(())
    }

    /// Waits until all commands are executed.
    pub(crate) fn finish(mut self) -> anyhow::Result<()> {
        self.send_queued()?;
        self.queue = None;
        while let Some(worker) = self.workers.pop() {
            worker.join().map_err(|_| anyhow!("a thread has panicked"))??;
        }
        // Wait until commands sent on a lost connection can no longer run, or they could overwrite later writes.
        let lost_at = *self.shared.lost_at.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lost_at) = lost_at {
            std::thread::sleep(RUNTIME_AFTER_DISCONNECT_MAX.saturating_sub(lost_at.elapsed()));
        }
        Ok(())
    }

    /// Joins the workers after they have all stopped, and returns the first error.
    fn join_failed_workers(&mut self) -> anyhow::Error {
        for worker in self.workers.drain(..) {
            match worker.join() {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return error,
                Err(_) => return anyhow!("a thread has panicked"),
            }
        }
        anyhow!("the connections to the cluster have ended")
    }
}

/// Waits for the worker threads to end. Otherwise a worker could load a key with a postponed expiry time after a failed import has already
/// restored the original expiry times.
impl Drop for ParallelKeyLoader {
    fn drop(&mut self) {
        // The import has failed already, and reports that error.
        _ = self.send_queued();
        self.queue = None;
        self.workers.drain(..).for_each(|worker| drop(worker.join()));
    }
}

impl KeyLoadWorker {
    fn run(mut self, queue: &Mutex<Receiver<Vec<Command>>>) -> anyhow::Result<()> {
        let mut reader = Connection::to_cluster(&self.target);
        loop {
            let Ok(batch) = queue.lock().unwrap_or_else(PoisonError::into_inner).recv() else { return Ok(()) };
            let until = Instant::now() + RETRY_TIMEOUT;
            let (first_writes, mut is_repeated) =
                (self.shared.report.probe_preexisting_keys(&batch, &mut reader)?, false);
            let errors = loop {
                let error = match self.execute_and_collect_errors(&batch) {
                    Ok(errors) => break errors,
                    Err(error) => error,
                };
                is_repeated = true;
                *self.shared.lost_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
                if Instant::now() >= until {
                    return Err(error).context("the cluster accepts no keys");
                }
                self.shared.report.report_cluster_unavailable(&error);
                std::thread::sleep(RETRY_INTERVAL);
                self.client = connect_with_per_key_order(&self.target)?;
                self.database = 0;
            };
            for (command, error) in batch.iter().zip(errors) {
                match error {
                    None => {
                        if let Some(stored_ms) = parse_number(&command.args[2]).filter(|ms| *ms != 0) {
                            self.shared.count_if_expired(stored_ms);
                        }
                        self.shared.report.record_overwritten_keys(command, &first_writes)?;
                    }
                    Some(text) if text.starts_with(BUSYKEY_ERROR_PREFIX) => {
                        let key = Key { database: command.database, name: command.args[1].clone() };
                        self.shared.report.record_kept_existing_key(&key, is_repeated);
                    }
                    Some(text) => self.shared.report.record_refused_key(command, &String::from_utf8_lossy(&text)),
                }
            }
        }
    }

    /// Sends the commands in `batch` to the cluster as one pipeline. Returns an entry for each command, which holds the error if the
    /// cluster has refused that command permanently.
    fn execute_and_collect_errors(&mut self, batch: &[Command]) -> anyhow::Result<Vec<Option<Bytes>>> {
        let mut database = self.database;
        for command in batch {
            if command.database != database {
                database = command.database;
                self.client.queue_command(&["SELECT", &database.to_string()]);
            }
            self.client.queue_command(&command.args);
        }
        let mut errors = Vec::new();
        for command in batch {
            if command.database != self.database {
                if let Reply::Error(text) = self.client.read_reply()? {
                    return Err(ErrorReply::new(text).into());
                }
                self.database = command.database;
            }
            match self.client.read_reply()? {
                Reply::Error(text) if is_permanent_error_reply(&text) || text.starts_with(BUSYKEY_ERROR_PREFIX) => {
                    errors.push(Some(text))
                }
                Reply::Error(text) => return Err(ErrorReply::new(text).into()),
                _ => errors.push(None),
            }
        }
        Ok(errors)
    }
}

/// Opens a connection and sends `KV.ORDER KEY`, which makes the cluster keep pipelined commands in order only per key. Commands for
/// different ranges can then run concurrently.
fn connect_with_per_key_order(target: &Target) -> anyhow::Result<Client> {
    let mut client = target.connect()?;
    // Ignore errors, such as from an older cluster or a missing permission: this only adds speed. The next command detects a lost
    // connection.
    _ = client.call(&["KV.ORDER", "KEY"]);
    Ok(client)
}
