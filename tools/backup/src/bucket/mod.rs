//! [`Bucket`]: the files of a backup store in Amazon S3, or in a service that speaks its protocol.
//!
//! | module | contents |
//! |---|---|
//! | `remote` | the requests: signed by `reqsign`, checked, and retried by `backon` |
//! | `xml` | errors and listings |
//! | `endpoint` | where the bucket is |
//! | `providers` | where credentials come from |
//! | `credentials` | when credentials are renewed |
//! | `host` | environment, files and hashes for `reqsign` |
//! | `http` | sends one request |
//!
//! Writes and removals run concurrently in the background, to hide S3's latency. They are known to be durable only
//! after `sync`.

mod credentials;
mod endpoint;
mod host;
mod http;
mod providers;
mod remote;
mod xml;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use self::http::CONCURRENT_REQUESTS_MAX;
use self::remote::S3Client;
use crate::error::{StoreError, io_error_context};
use crate::files::{AccessMode, DirEntry, StorageBackend, StoreLock, lock, now_ms, random_id};

/// The directory of leases: one file for each process that adds or removes files. The process renews its lease by
/// rewriting the file.
const LEASES_DIR: &str = "claims";
const LEASE_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// A lease expires if it is not renewed for this time: its process is assumed to have crashed.
const LEASE_TTL_MS: u64 = 10 * 60_000;

/// The S3 implementation of `StorageBackend`. Writes and removals run in the background, and `sync` waits for them.
#[derive(Debug)]
pub(crate) struct Bucket {
    remote: Arc<S3Client>,
    running: Arc<InFlightRequests>,
    /// The cached names of existing files, grouped by top-level directory. The method `has` fills the cache on its first lookup, writes add
    /// names, and `sync` clears the cache.
    known: Mutex<HashMap<String, HashSet<String>>>,
}

/// Tracks the S3 uploads and deletions that run on background threads.
#[derive(Debug, Default)]
struct InFlightRequests {
    state: Mutex<InFlightRequestState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct InFlightRequestState {
    count: usize,
    /// The first error of a background S3 request, kept until it is returned to a caller.
    failure: Option<StoreError>,
    /// Whether any background request has failed. This is sticky: all later writes, removals and syncs fail.
    has_failed: bool,
}

impl Bucket {
    pub(crate) fn new(name: &str, prefix: &str) -> io::Result<Bucket> {
        let remote = Arc::new(S3Client::new(name, prefix).map_err(|error| io::Error::other(format!("{error:#}")))?);
        Ok(Bucket { remote, running: Arc::default(), known: Mutex::default() })
    }

    /// Runs an S3 request on a new thread. First waits until fewer than [`CONCURRENT_REQUESTS_MAX`] requests are in flight.
    fn spawn_request(
        &self,
        request: impl FnOnce(&S3Client) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        self.running.wait_until_fewer_in_flight(CONCURRENT_REQUESTS_MAX)?;
        lock(&self.running.state).count += 1;
        let (remote, running) = (self.remote.clone(), self.running.clone());
        thread::spawn(move || {
            let result = request(&remote);
            let mut state = lock(&running.state);
            state.count -= 1;
            state.has_failed |= result.is_err();
            state.failure = state.failure.take().or(result.err());
            running.changed.notify_all();
        });
        Ok(())
    }
}

impl InFlightRequests {
    /// Waits until fewer than `count` requests are in flight. Fails if any request has failed.
    fn wait_until_fewer_in_flight(&self, count: usize) -> Result<(), StoreError> {
        let state = self.changed.wait_while(lock(&self.state), |state| state.count >= count);
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        match state.failure.take() {
            Some(failure) => Err(failure),
            None if state.has_failed => {
                Err(io_error_context("use", Path::new("the bucket"))(io::Error::other("an earlier request has failed")))
            }
            None => Ok(()),
        }
    }
}

impl StorageBackend for Bucket {
    fn display_path(&self, name: &str) -> PathBuf {
        self.remote.display_path(name)
    }

    fn read(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
        self.remote.get(name, bytes_max)
    }

    fn has(&self, name: &str) -> Result<bool, StoreError> {
        let directory = name.split('/').next().unwrap_or_default();
        let mut known = lock(&self.known);
        if !known.contains_key(directory) {
            let files = self.list_recursive(directory)?.into_iter().filter(|file| file.bytes > 0 && !file.is_cold);
            known.insert(directory.to_owned(), files.map(|file| file.name).collect());
        }
        Ok(known[directory].contains(name))
    }

    fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), StoreError> {
        if let Some(known) = lock(&self.known).get_mut(name.split('/').next().unwrap_or_default()) {
            known.insert(name.to_owned());
        }
        let name = name.to_owned();
        self.spawn_request(move |remote| remote.put(&name, &bytes, &|_| {}))
    }

    fn sync(&self, _: &BTreeSet<String>) -> Result<(), StoreError> {
        lock(&self.known).clear();
        self.running.wait_until_fewer_in_flight(1)
    }

    fn append(&self, name: &str, bytes: &[u8], warn: &dyn Fn(String)) -> Result<(), StoreError> {
        self.remote.put(name, bytes, warn)
    }

    fn supports_append(&self) -> bool {
        false
    }

    fn list(&self, directory: &str) -> Result<Vec<DirEntry>, StoreError> {
        self.remote.list(directory, true)
    }

    fn list_recursive(&self, directory: &str) -> Result<Vec<DirEntry>, StoreError> {
        self.remote.list(directory, false)
    }

    /// Does nothing. S3 creates objects atomically, so this backend uses no temporary files.
    fn remove_temp_files(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let name = name.to_owned();
        self.spawn_request(move |remote| remote.delete(&name))
    }

    /// Writes this process's lease file before listing the others. So if two processes race, at least one sees the
    /// conflict.
    fn acquire_lock(&self, purpose: AccessMode) -> Result<Box<dyn StoreLock>, StoreError> {
        let kind = match purpose {
            // Readers take no lease. A concurrent removal may make their read fail, but cannot corrupt the store.
            AccessMode::Reads => return Ok(Box::new(NoLease)),
            AccessMode::Adds => "adds",
            AccessMode::Removes => "removes",
        };
        let name = format!("{LEASES_DIR}/{kind}-{:016x}", random_id());
        let claimed = BucketLease::new(self.remote.clone(), self.running.clone(), name.clone())?;
        let claims = self.list(LEASES_DIR)?;
        let now_ms = claims.iter().find(|claim| claim.name == name).map_or(0, |claim| claim.changed_ms);
        let conflicts = |claim: &DirEntry| {
            let is_unexpired = claim.changed_ms + LEASE_TTL_MS > now_ms;
            let excludes = purpose == AccessMode::Removes || claim.file_name().starts_with("removes");
            claim.name != name && is_unexpired && excludes
        };
        if claims.iter().any(conflicts) {
            return Err(StoreError::InUse { path: self.display_path(""), may_be_dead: true });
        }
        Ok(Box::new(claimed))
    }
}

#[derive(Debug)]
struct NoLease;

impl StoreLock for NoLease {}

/// This process's lease on a backup store in S3, represented by a file in the bucket. A background thread renews the lease by rewriting the
/// file, and deletes the file when this value is dropped.
#[derive(Debug)]
struct BucketLease {
    running: Arc<InFlightRequests>,
    /// When the lease was last renewed. [`u64::MAX`] once the lease has expired.
    renewed_ms: Arc<AtomicU64>,
    /// Dropping this sender stops the thread that renews the lease.
    stop_sender: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl BucketLease {
    fn new(remote: Arc<S3Client>, running: Arc<InFlightRequests>, name: String) -> Result<BucketLease, StoreError> {
        let renewed_ms = Arc::new(AtomicU64::new(now_ms()));
        remote.put(&name, &[], &|_| {})?;
        let ((stop_sender, over), renewed) = (mpsc::channel(), renewed_ms.clone());
        let thread = thread::spawn(move || {
            while over.recv_timeout(LEASE_RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let begun_ms = now_ms();
                if !is_lease_unexpired(renewed.load(Ordering::Relaxed)) {
                    renewed.store(u64::MAX, Ordering::Relaxed);
                } else if remote.put(&name, &[], &|_| {}).is_ok() && is_lease_unexpired(renewed.load(Ordering::Relaxed))
                {
                    renewed.store(begun_ms, Ordering::Relaxed);
                }
            }
            // If the removal fails, the lease expires after `LEASE_TTL_MS`.
            let _ = remote.delete(&name);
        });
        Ok(BucketLease { running, renewed_ms, stop_sender: Some(stop_sender), thread: Some(thread) })
    }
}

/// Whether a lease that was renewed at `renewed_ms` has not expired, so that other processes still respect it.
fn is_lease_unexpired(renewed_ms: u64) -> bool {
    renewed_ms.saturating_add(LEASE_TTL_MS) > now_ms() && renewed_ms != u64::MAX
}

impl StoreLock for BucketLease {
    fn is_held(&self) -> bool {
        is_lease_unexpired(self.renewed_ms.load(Ordering::Relaxed))
    }
}

impl Drop for BucketLease {
    fn drop(&mut self) {
        // Keep the store locked until all S3 requests end: they may delete files.
        let _ = self.running.wait_until_fewer_in_flight(1);
        self.stop_sender = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join(); // it does not panic
        }
    }
}
