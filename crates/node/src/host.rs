//! [`Host`]: the process that a node runs in.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_range::NodeError;
use dstore_storage::PowerHistogram;
use dstore_storage::scratch::ScratchStorage;
use dstore_wire::Now;
use dstore_wire::dates::CertificateExpiry;

/// What only the process knows.
pub trait Host {
    /// Memory and processor time used by the process so far.
    fn usage(&self) -> Usage;

    /// The processor time that the process may use, in thousandths of a core, if that is known.
    fn allowed_millicores(&self) -> Option<u64> {
        None
    }

    /// For how long the calling thread has run or waited for a processor so far, if that is known.
    fn busy_time(&self) -> Option<Duration> {
        None
    }

    /// The long turns of the calling thread's loop so far: upper bounds of their processor time in milliseconds, each with a count.
    fn long_turns(&self) -> Vec<(u64, u64)> {
        Vec::new()
    }

    /// Size of the log.
    fn log(&self) -> LogUse;

    /// When its TLS certificates expire.
    fn certificates(&self) -> CertificateExpiry {
        CertificateExpiry::default()
    }

    /// Durably makes programs below this feature level refuse the data directory, if there is one. Returns the level that the directory
    /// needs now, which may be higher. It blocks for the disk only when that level rises.
    ///
    /// # Errors
    ///
    /// The directory cannot be written.
    fn fence(&self, level: u32) -> Result<u32, String> {
        Ok(level)
    }

    /// The path of the file that marks the data directory as a copy, while that file exists. The operator may delete it.
    fn copy_mark(&self) -> Option<String> {
        None
    }

    /// Deletes that file: the copy is known to lack nothing.
    fn remove_copy_mark(&self) {}

    /// The cluster's secrets, for a node that was invited.
    fn secrets(&self) -> Vec<Bytes>;

    /// Where long transactions keep the records of other nodes.
    fn scratch(&self) -> Arc<dyn ScratchStorage>;
}

/// Size of a node's log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogUse {
    /// Bytes on disk.
    pub bytes: u64,
    /// Number of entries, all ranges together.
    pub entries: u64,
    /// Duration of each sync in microseconds.
    pub sync_us: PowerHistogram,
    /// The part of their sum for which the log's writer waited for a processor.
    pub sync_run_delay_us: u64,
}

/// Memory and processor time used by a process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Resident memory, in bytes.
    pub resident_bytes: u64,
    /// Processor time in user mode, in microseconds.
    pub user_us: u64,
    /// Processor time in the kernel, in microseconds.
    pub system_us: u64,
}

/// The node's process: its host, its age, its peak memory, and the error that ends it.
pub(crate) struct Process {
    host: Box<dyn Host>,
    started_us: u64,
    /// The highest resident memory that INFO has seen.
    peak_bytes: Cell<u64>,
    /// The same for the size that `maxmemory` bounds.
    peak_data_bytes: Cell<u64>,
    failure: OnceCell<NodeError>,
}

impl Process {
    pub(crate) fn new(host: Box<dyn Host>, now: Now) -> Process {
        Process {
            host,
            started_us: now.wall_us,
            peak_bytes: Cell::new(0),
            peak_data_bytes: Cell::new(0),
            failure: OnceCell::new(),
        }
    }

    pub(crate) fn host(&self) -> &dyn Host {
        &*self.host
    }

    pub(crate) fn uptime_s(&self, now: Now) -> u64 {
        now.wall_us.saturating_sub(self.started_us) / 1_000_000
    }

    pub(crate) fn record_memory(&self, resident_bytes: u64) {
        self.peak_bytes.set(self.peak_bytes().max(resident_bytes));
    }

    /// Records the size that `maxmemory` bounds, and returns the highest one so far.
    pub(crate) fn record_data_size(&self, bytes: u64) -> u64 {
        self.peak_data_bytes.set(self.peak_data_bytes.get().max(bytes));
        self.peak_data_bytes.get()
    }

    pub(crate) fn peak_bytes(&self) -> u64 {
        self.peak_bytes.get()
    }

    /// Keeps a fatal error that cannot be returned where it occurs. The first one counts.
    pub(crate) fn fail(&self, error: NodeError) {
        self.failure.get_or_init(|| error);
    }

    #[inline]
    pub(crate) fn take_failure(&mut self) -> Result<(), NodeError> {
        // Each request comes here: look before moving anything.
        if self.failure.get().is_none() { Ok(()) } else { self.failure.take().map_or(Ok(()), Err) }
    }
}
