//! [`Bucket`]: the files of a store in Amazon S3, or in a service that speaks its protocol.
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
//! Each request takes a while, so several run at the same time.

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

use self::http::REQUESTS;
use self::remote::Remote;
use crate::error::{StoreError, at};
use crate::files::{Claim, Files, Listed, Use, lock, now_ms, unique};

/// The directory of claims (leases): one file for each process that adds or removes files. The process renews its claim by rewriting the file.
const CLAIMS: &str = "claims";
const CLAIM_INTERVAL: Duration = Duration::from_secs(60);
/// A claim expires if it is not renewed for this time: its process is assumed to have crashed.
const CLAIM_MS_MAX: u64 = 10 * 60_000;

/// The S3 implementation of `Files`. Writes and removals run in the background, and `sync` waits for them.
#[derive(Debug)]
pub(crate) struct Bucket {
    remote: Arc<Remote>,
    running: Arc<Running>,
    /// A cache of file names for `has`, by top-level directory. The first lookup fills it, writes add to it, and `sync` clears it.
    known: Mutex<HashMap<String, HashSet<String>>>,
}

/// Tracks the background requests in flight.
#[derive(Debug, Default)]
struct Running {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    count: usize,
    /// The first failure, until it is returned to a caller.
    failure: Option<StoreError>,
    /// Whether any background request has failed. This is sticky: all later writes, removals and syncs fail.
    has_failed: bool,
}

impl Bucket {
    pub(crate) fn new(name: &str, prefix: &str) -> io::Result<Bucket> {
        let remote = Arc::new(Remote::new(name, prefix).map_err(|error| io::Error::other(format!("{error:#}")))?);
        Ok(Bucket { remote, running: Arc::default(), known: Mutex::default() })
    }

    /// Runs a request on another thread, as soon as fewer than [`REQUESTS`] run.
    fn start(
        &self,
        request: impl FnOnce(&Remote) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        self.running.wait_until_below(REQUESTS)?;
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

impl Running {
    /// Waits until fewer than `count` requests are in flight. Fails if any request has failed.
    fn wait_until_below(&self, count: usize) -> Result<(), StoreError> {
        let state = self.changed.wait_while(lock(&self.state), |state| state.count >= count);
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        match state.failure.take() {
            Some(failure) => Err(failure),
            None if state.has_failed => {
                Err(at("use", Path::new("the bucket"))(io::Error::other("an earlier request has failed")))
            }
            None => Ok(()),
        }
    }
}

impl Files for Bucket {
    fn shown(&self, name: &str) -> PathBuf {
        self.remote.shown(name)
    }

    fn read(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
        self.remote.get(name, bytes_max)
    }

    fn has(&self, name: &str) -> Result<bool, StoreError> {
        let directory = name.split('/').next().unwrap_or_default();
        let mut known = lock(&self.known);
        if !known.contains_key(directory) {
            let files = self.list_below(directory)?.into_iter().filter(|file| file.bytes > 0 && !file.is_cold);
            known.insert(directory.to_owned(), files.map(|file| file.name).collect());
        }
        Ok(known[directory].contains(name))
    }

    fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), StoreError> {
        if let Some(known) = lock(&self.known).get_mut(name.split('/').next().unwrap_or_default()) {
            known.insert(name.to_owned());
        }
        let name = name.to_owned();
        self.start(move |remote| remote.put(&name, &bytes, &|_| {}))
    }

    fn sync(&self, _: &BTreeSet<String>) -> Result<(), StoreError> {
        lock(&self.known).clear();
        self.running.wait_until_below(1)
    }

    fn append(&self, name: &str, bytes: &[u8], warn: &dyn Fn(String)) -> Result<(), StoreError> {
        self.remote.put(name, bytes, warn)
    }

    fn can_grow(&self) -> bool {
        false
    }

    fn list(&self, directory: &str) -> Result<Vec<Listed>, StoreError> {
        self.remote.list(directory, true)
    }

    fn list_below(&self, directory: &str) -> Result<Vec<Listed>, StoreError> {
        self.remote.list(directory, false)
    }

    /// Does nothing: S3 creates an object atomically.
    fn remove_unfinished(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let name = name.to_owned();
        self.start(move |remote| remote.delete(&name))
    }

    /// Writes its own claim before it looks at those of others. So of two processes at the same time, at least one sees the other.
    fn claim(&self, purpose: Use) -> Result<Box<dyn Claim>, StoreError> {
        let kind = match purpose {
            // Readers take no claim. Their backup may be removed meanwhile, like any file of a bucket, but that harms no other process.
            Use::Reads => return Ok(Box::new(Unclaimed)),
            Use::Adds => "adds",
            Use::Removes => "removes",
        };
        let name = format!("{CLAIMS}/{kind}-{:016x}", unique());
        let claimed = Claimed::new(self.remote.clone(), self.running.clone(), name.clone())?;
        let claims = self.list(CLAIMS)?;
        let now_ms = claims.iter().find(|claim| claim.name == name).map_or(0, |claim| claim.changed_ms);
        let conflicts = |claim: &Listed| {
            let is_recent = claim.changed_ms + CLAIM_MS_MAX > now_ms;
            let excludes = purpose == Use::Removes || claim.last_part().starts_with("removes");
            claim.name != name && is_recent && excludes
        };
        if claims.iter().any(conflicts) {
            return Err(StoreError::InUse { path: self.shown(""), may_be_dead: true });
        }
        Ok(Box::new(claimed))
    }
}

#[derive(Debug)]
struct Unclaimed;

impl Claim for Unclaimed {}

/// A claim (lease) on a bucket. A thread renews its file, and removes the file on drop.
#[derive(Debug)]
struct Claimed {
    running: Arc<Running>,
    /// When the claim was last renewed. [`u64::MAX`] once it has expired.
    renewed_ms: Arc<AtomicU64>,
    /// Tells the thread to end, by being dropped.
    is_over: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Claimed {
    fn new(remote: Arc<Remote>, running: Arc<Running>, name: String) -> Result<Claimed, StoreError> {
        let renewed_ms = Arc::new(AtomicU64::new(now_ms()));
        remote.put(&name, &[], &|_| {})?;
        let ((is_over, over), renewed) = (mpsc::channel(), renewed_ms.clone());
        let thread = thread::spawn(move || {
            while over.recv_timeout(CLAIM_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let begun_ms = now_ms();
                if !is_recent(renewed.load(Ordering::Relaxed)) {
                    renewed.store(u64::MAX, Ordering::Relaxed);
                } else if remote.put(&name, &[], &|_| {}).is_ok() && is_recent(renewed.load(Ordering::Relaxed)) {
                    renewed.store(begun_ms, Ordering::Relaxed);
                }
            }
            // If the removal fails, the claim expires after `CLAIM_MS_MAX`.
            let _ = remote.delete(&name);
        });
        Ok(Claimed { running, renewed_ms, is_over: Some(is_over), thread: Some(thread) })
    }
}

/// Whether a claim that was renewed at `renewed_ms` has not expired, so that other processes still respect it.
fn is_recent(renewed_ms: u64) -> bool {
    renewed_ms.saturating_add(CLAIM_MS_MAX) > now_ms() && renewed_ms != u64::MAX
}

impl Claim for Claimed {
    fn is_held(&self) -> bool {
        is_recent(self.renewed_ms.load(Ordering::Relaxed))
    }
}

impl Drop for Claimed {
    fn drop(&mut self) {
        // Requests in flight may remove files, so the claim must outlast them.
        let _ = self.running.wait_until_below(1);
        self.is_over = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join(); // it does not panic
        }
    }
}
