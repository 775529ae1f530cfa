//! [`Guard`]: stands between RocksDB and its files, so that background work never fills the disk and no failed sync is ignored.
//!
//! The output of a compaction cannot be predicted: it depends on frozen views, on compression, and on the files that RocksDB picks.
//! Other programs take space too. So free space is measured before each write to a table or blob file, about once per MiB:
//!
//! | writer | when space is short |
//! |---|---|
//! | compaction | is aborted before it touches the reserve. Its outputs are deleted, and the engine stays usable |
//! | flush | may use the reserve, and then waits for space. Writes are refused as busy when the memtables are full |
//!
//! RocksDB goes on after some failed syncs: of its options file, of the trash, and of the directory after a deletion. The guard sees
//! them all and keeps the first, which fails the engine.
//!
//! The guard can also hide the end of the manifest, so that a repair is tried without changing the file.

#![allow(unsafe_code)] // the Rust binding lacks `FileSystem`

use std::ffi::{CStr, c_char, c_void};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, Options};

use crate::error::is_full;

/// The state that `guard.cc` reads and writes too.
#[derive(Default)]
#[repr(C)]
struct Shared {
    /// Free space that compactions leave. With 0, new files are not guarded.
    reserve_bytes: AtomicU64,
    /// RocksDB sees only so much of the manifest. With 0, it sees all.
    manifest_bytes_max: AtomicU64,
    flushes_waiting: AtomicU64,
    has_aborted: AtomicBool,
    /// A flush fails instead of waiting.
    is_closing: AtomicBool,
    /// A flush has failed for that reason.
    has_given_up: AtomicBool,
}

/// The first failed sync, as text that names the file.
#[derive(Default)]
pub(crate) struct FailedSync(OnceLock<String>);

impl FailedSync {
    /// Some filesystems report a full disk only at the sync. That is left to the writer, like a write without space.
    pub(crate) fn report(&self, text: &str) {
        if !is_full(text) {
            self.0.get_or_init(|| text.to_owned());
        }
    }

    pub(crate) fn get(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}

/// How `guard.cc` calls [`FailedSync::report`], from any thread.
#[repr(C)]
struct SyncReporter {
    context: *const c_void,
    report: unsafe extern "C" fn(context: *const c_void, text: *const c_char),
}

unsafe extern "C" fn report(context: *const c_void, text: *const c_char) {
    // SAFETY: the context is the `FailedSync` of a guard, which outlives all files. The text ends with a zero byte.
    let (failed, text) = unsafe { (&*context.cast::<FailedSync>(), CStr::from_ptr(text)) };
    failed.report(&text.to_string_lossy());
}

unsafe extern "C" {
    fn dstore_guard_attach(
        options: *mut ffi::rocksdb_options_t,
        shared: *const Shared,
        reporter: SyncReporter,
    ) -> *mut c_void;
    fn dstore_guard_destroy(env: *mut c_void);
}

/// See the [module](self).
pub(crate) struct Guard {
    /// RocksDB's `Env`, which refers to the other fields.
    env: *mut c_void,
    shared: Arc<Shared>,
    failed_sync: Arc<FailedSync>,
}

// SAFETY: an `Env` is made for use on all threads, and this type only destroys it.
unsafe impl Send for Guard {}
// SAFETY: shared references reach only atomics and a `OnceLock`.
unsafe impl Sync for Guard {}

impl Guard {
    /// Guards the database that will be opened with these options.
    ///
    /// # Safety
    /// The guard must outlive every database, trash and table writer that is made with the options or their clones.
    pub(crate) unsafe fn attach(options: &mut Options) -> Guard {
        let shared = Arc::<Shared>::default();
        let failed_sync = Arc::<FailedSync>::default();
        let reporter = SyncReporter { context: Arc::as_ptr(&failed_sync).cast(), report };
        // SAFETY: the options are borrowed exclusively, and `shared` and `failed_sync` are freed after the `Env`.
        let env = unsafe { dstore_guard_attach(options.as_raw_ptr(), Arc::as_ptr(&shared), reporter) };
        Guard { env, shared, failed_sync }
    }

    pub(crate) fn failed_sync(&self) -> &FailedSync {
        &self.failed_sync
    }

    pub(crate) fn set_reserve(&self, bytes: u64) {
        self.shared.reserve_bytes.store(bytes, SeqCst);
    }

    pub(crate) fn end_manifest_at(&self, bytes: u64) {
        self.shared.manifest_bytes_max.store(bytes, SeqCst);
    }

    /// Whether a compaction was aborted since the last call.
    pub(crate) fn take_aborted(&self) -> bool {
        self.shared.has_aborted.swap(false, SeqCst)
    }

    pub(crate) fn is_flush_waiting(&self) -> bool {
        self.shared.flushes_waiting.load(SeqCst) > 0
    }

    pub(crate) fn has_given_up(&self) -> bool {
        self.shared.has_given_up.load(SeqCst)
    }

    /// From now on, a flush without space fails.
    pub(crate) fn stop_waiting(&self) {
        self.shared.is_closing.store(true, SeqCst);
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // SAFETY: nothing uses the `Env` any more, as `attach` requires.
        unsafe { dstore_guard_destroy(self.env) }
    }
}
