//! [`Workers`]: threads that block on the disk in place of the loop.
//!
//! Jobs of one kind share a *lane* with its own threads, so a client's read does not wait for a snapshot. Threads are
//! started on demand, up to a limit per lane. They mostly wait, and their number determines the queue depth of the
//! disk.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use dstore_config::YIELDING;
use dstore_driver::{Job, Mail, STEP_BYTES, SnapshotJob, Step};
use dstore_net::Mailbox;
use dstore_node::JobPurpose;
use dstore_storage_rocksdb::RocksEngine;
use rustix::time::{ClockId, clock_gettime};

use crate::allocator;

/// A job that takes less processor time has not freed much memory. A needless purge costs page faults, and breaks up huge pages.
const PURGE_AFTER: Duration = Duration::from_millis(5);

/// More scans over much data take turns.
const SCANNERS_MAX: usize = 8;

/// Searches get a thread for each core, within these limits.
const SEARCHERS_MIN: usize = 2;
const SEARCHERS_MAX: usize = 16;

/// More ranges that fill or merge indexes take turns. Each step holds a few MiB of documents, and keeps a processor busy.
const INDEXERS_MAX: usize = 2;

/// More transfers take turns, chunk by chunk.
const SNAPSHOTS_MAX: usize = 4;

/// More clients that take backups wait for each other.
const BACKUPS_MAX: usize = 2;

/// One checksum per range.
const SUMS_MAX: usize = 2;

/// The number of concurrent reads. They mostly wait for the disk, so a core serves several. Each may hold a few MiB.
fn readers(cores: usize, memory_bytes_max: usize) -> usize {
    (4 * cores).min(memory_bytes_max / (64 << 20)).clamp(8, 64)
}

/// The number of the engine's threads for flushes and compactions. They leave half of the cores to requests, and need memory for buffers.
pub fn engine_threads(memory_bytes_max: usize) -> usize {
    (cores() / 2).min(memory_bytes_max / (256 << 20)).clamp(2, 8)
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The engine of a node, shared between its loop and its workers.
pub type SharedEngine = Arc<RocksEngine>;

type Work = Job<SharedEngine>;

/// See the [module](self).
pub struct Workers {
    write_back: Lane,
    flusher: Lane,
    readers: Lane,
    searchers: Lane,
    scanners: Lane,
    indexers: Lane,
    snapshots: Lane,
    /// Apart from the transfers, since writes may wait for an install.
    installs: Lane,
    backups: Lane,
    sums: Lane,
}

impl Workers {
    /// Starts without threads.
    pub fn new(memory_bytes_max: usize) -> Workers {
        // The caches take up to three quarters.
        let of_readers = || Shared { purge_above: Some(memory_bytes_max as u64 / 4 * 3), ..Shared::default() };
        // Steps of indexers follow each other closely and reuse their memory, so they return it only near the bound of the process.
        let of_indexers = Shared { purge_above: Some(memory_bytes_max as u64 / 4 * 5), ..Shared::default() };
        let yielding = |lane| Lane { shared: Arc::new(of_readers()), niceness: YIELDING, ..lane };
        let cores = cores();
        Workers {
            write_back: Lane::new("write-back", 1),
            flusher: Lane::new("flusher", 1),
            readers: Lane { shared: Arc::new(of_readers()), ..Lane::new("reader", readers(cores, memory_bytes_max)) },
            searchers: yielding(Lane::new("searcher", cores.clamp(SEARCHERS_MIN, SEARCHERS_MAX))),
            scanners: yielding(Lane::new("scanner", SCANNERS_MAX)),
            indexers: Lane { shared: Arc::new(of_indexers), ..Lane::new("indexer", INDEXERS_MAX) },
            snapshots: Lane { niceness: YIELDING, ..Lane::new("snapshot", SNAPSHOTS_MAX) },
            installs: Lane::new("install", 1),
            backups: Lane { niceness: YIELDING, ..Lane::new("backup", BACKUPS_MAX) },
            sums: Lane { niceness: YIELDING, ..Lane::new("checksum", SUMS_MAX) },
        }
    }

    /// Starts a job. Its result is posted to `mailbox`.
    ///
    /// # Errors
    ///
    /// There is no thread for it, and none could be started.
    pub fn start(&mut self, job: Work, mailbox: &Mailbox<Mail>) -> std::io::Result<()> {
        match &job {
            Job::Read(reading) => match reading.purpose() {
                JobPurpose::Consensus => self.readers.start(job, true, mailbox),
                JobPurpose::Clients | JobPurpose::Prefetch => self.readers.start(job, false, mailbox),
                JobPurpose::Search => self.searchers.start(job, false, mailbox),
                JobPurpose::Scan => self.scanners.start(job, false, mailbox),
                JobPurpose::Indexing => self.indexers.start(job, false, mailbox),
                JobPurpose::Check => self.sums.start(job, false, mailbox),
            },
            Job::WriteBack(_) => self.write_back.start(job, false, mailbox),
            Job::Flush(_) => self.flusher.start(job, false, mailbox),
            Job::Checksum(..) => self.sums.start(job, false, mailbox),
            Job::BackUp(_) => self.backups.start(job, false, mailbox),
            Job::Snapshot(SnapshotJob::Install(..)) => self.installs.start(job, false, mailbox),
            Job::Snapshot(_) => self.snapshots.start(job, false, mailbox),
        }
    }

    /// Waits for running jobs; others are dropped. Afterwards no job uses the engine any more, except for a flush that
    /// is abandoned after a disk failure.
    pub fn end(self, has_failed: bool) {
        for lane in [
            self.readers,
            self.searchers,
            self.scanners,
            self.indexers,
            self.snapshots,
            self.installs,
            self.backups,
            self.sums,
            self.write_back,
        ] {
            lane.end();
        }
        if !has_failed {
            self.flusher.end();
        }
    }
}

/// That of the calling thread.
pub(crate) fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// The threads for one kind of job.
struct Lane {
    name: &'static str,
    threads_max: usize,
    /// By how much its threads lower their priority.
    niceness: i32,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Signals new work or the end.
    came: Condvar,
    /// After a long command or step of an indexer, freed memory is returned if the process is larger than this.
    purge_above: Option<u64>,
}

#[derive(Default)]
struct State {
    /// Bounded by the clients, each of which waits for one read at a time, and by the core, which starts at most one
    /// other job of each kind per range.
    work: VecDeque<Work>,
    /// Idle threads, including those already woken for jobs in `work` that they have not taken yet.
    idle: usize,
    ended: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No operation under this lock can leave inconsistent state.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next job; none at the end.
    fn next(&self) -> Option<Work> {
        let mut state = self.lock();
        loop {
            if state.ended {
                return None;
            }
            if let Some(job) = state.work.pop_front() {
                return Some(job);
            }
            state.idle += 1;
            state = self.came.wait(state).unwrap_or_else(PoisonError::into_inner);
            state.idle -= 1;
        }
    }

    /// Runs a job to its end, unless the node stops first.
    fn finish(&self, mut job: Work) -> Option<Mail> {
        let purpose = if let Job::Read(reading) = &job { Some(reading.purpose()) } else { None };
        // Asking for the processor time is a system call, which a short prefetch would notice.
        let purges_at = (purpose != Some(JobPurpose::Prefetch)).then(|| processor_time() + PURGE_AFTER);
        let is_indexing = purpose == Some(JobPurpose::Indexing);
        loop {
            match job.step(STEP_BYTES) {
                Step::Done(Mail::Read(done))
                    if (is_indexing || done.is_of_long_command())
                        && purges_at.is_some_and(|at| processor_time() >= at) =>
                {
                    self.purge_above.into_iter().for_each(allocator::purge_above);
                    return Some(Mail::Read(done));
                }
                Step::Done(mail) => return Some(mail),
                Step::Pause(rest_of_job, pause) => {
                    job = rest_of_job;
                    std::thread::sleep(pause);
                }
            }
            if self.lock().ended {
                return None;
            }
        }
    }
}

impl Lane {
    fn new(name: &'static str, threads_max: usize) -> Lane {
        Lane { name, threads_max, niceness: 0, shared: Arc::default(), threads: Vec::new() }
    }

    fn start(&mut self, job: Work, is_urgent: bool, mailbox: &Mailbox<Mail>) -> std::io::Result<()> {
        let finds_idle = {
            let mut state = self.shared.lock();
            if is_urgent {
                state.work.push_front(job);
            } else {
                state.work.push_back(job);
            }
            state.idle >= state.work.len()
        };
        if finds_idle {
            self.shared.came.notify_one();
        } else if self.threads.len() < self.threads_max {
            match self.add_thread(mailbox.clone()) {
                Ok(thread) => self.threads.push(thread),
                Err(error) if self.threads.is_empty() => return Err(error),
                // The existing threads will run it.
                Err(error) => tracing::warn!("cannot start another thread for a {}: {error}", self.name),
            }
        }
        Ok(())
    }

    fn add_thread(&self, mailbox: Mailbox<Mail>) -> std::io::Result<JoinHandle<()>> {
        let (shared, niceness) = (self.shared.clone(), self.niceness);
        let work = move || {
            // On Linux, this is about the calling thread. Without it, the jobs are done as well.
            let _ = rustix::process::nice(niceness);
            while let Some(mail) = shared.next().and_then(|job| shared.finish(job)) {
                if mailbox.post(mail).is_err() {
                    return;
                }
            }
        };
        std::thread::Builder::new().name(format!("{}-{}", self.name, self.threads.len())).spawn(work)
    }

    fn end(self) {
        {
            let mut state = self.shared.lock();
            state.ended = true;
            state.work.clear();
        }
        self.shared.came.notify_all();
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a {} panicked", self.name);
            }
        }
    }
}
