//! [`Bucket`]: the files of a backup store in Amazon S3, or in a service that speaks its protocol.
//!
//! | module | contents |
//! |---|---|
//! | `remote` | the requests: signed by `reqsign`, checked, and retried by `backon` |
//! | `claim` | keeps removals apart from new backups |
//! | `xml` | errors and listings |
//! | `endpoint` | where the bucket is |
//! | `providers` | where credentials come from |
//! | `credentials` | when credentials are renewed |
//! | `host` | environment, files and hashes for `reqsign` |
//! | `http` | sends one request |
//!
//! Writes and removals run concurrently in the background, to hide S3's latency. They are known to be durable only
//! after `sync`.

mod claim;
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
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;

pub use self::claim::CLAIM_TTL;
use self::claim::{Claim, ClaimDeadline};
use self::http::CONCURRENT_REQUESTS_MAX;
use self::remote::S3Client;
use crate::error::{StoreError, io_error_context};
use crate::files::{AccessMode, DirEntry, NoLock, StorageBackend, StoreLock, lock};

/// The S3 implementation of `StorageBackend`. Writes and removals run in the background, and `sync` waits for them.
#[derive(Debug)]
pub(crate) struct Bucket {
    remote: Arc<S3Client>,
    running: Arc<InFlightRequests>,
    /// The cached names of existing files, grouped by top-level directory. The method `has` fills the cache on its first lookup, writes add
    /// names, and `sync` clears the cache.
    known: Mutex<HashMap<String, HashSet<String>>>,
    /// The removals that the bucket has refused.
    refused: Arc<Mutex<Vec<(String, StoreError)>>>,
    /// The deadline of this process's latest claim.
    deadline: Mutex<Option<Arc<ClaimDeadline>>>,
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
        Ok(Bucket {
            remote,
            running: Arc::default(),
            known: Mutex::default(),
            refused: Arc::default(),
            deadline: Mutex::default(),
        })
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
        let (name, refused, deadline) = (name.to_owned(), self.refused.clone(), lock(&self.deadline).clone());
        self.spawn_request(move |remote| {
            // Once the claim has lapsed, a new backup may count on the file.
            match remote.delete(&name, &|| deadline.as_deref().map(ClaimDeadline::time_left)) {
                Err(error @ StoreError::Io { .. }) => lock(&refused).push((name, error)),
                result => result?,
            }
            Ok(())
        })
    }

    fn take_refused_removals(&self) -> Vec<(String, StoreError)> {
        std::mem::take(&mut lock(&self.refused))
    }

    fn acquire_lock(&self, purpose: AccessMode) -> Result<Box<dyn StoreLock>, StoreError> {
        // Readers take no claim. A concurrent removal may make their read fail, but cannot corrupt the store.
        if purpose == AccessMode::Reads {
            return Ok(Box::new(NoLock));
        }
        let (claim, ended) = Claim::acquire(&self.remote, purpose)?;
        *lock(&self.deadline) = Some(claim.deadline.clone());
        let claimed = BucketLock { running: self.running.clone(), claim };
        if purpose == AccessMode::Removes {
            ended.iter().try_for_each(|name| self.remove(name))?;
        }
        Ok(Box::new(claimed))
    }
}

/// A claim that is released only after all background requests have ended, since they may delete files.
#[derive(Debug)]
struct BucketLock {
    running: Arc<InFlightRequests>,
    claim: Claim,
}

impl StoreLock for BucketLock {
    fn is_held(&self) -> bool {
        self.claim.deadline.is_held()
    }
}

impl Drop for BucketLock {
    fn drop(&mut self) {
        // A failure is sticky, so the store's next call still reports it.
        let _ = self.running.wait_until_fewer_in_flight(1);
    }
}
