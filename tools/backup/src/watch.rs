//! [`PlaceWatch`] reads the place again and again while an archiver runs. Successful writes do not prove that the earlier files still exist.
//!
//! Each look lists the backups, and probes a few chunks and log files. It renews the earliest restorable time that the cluster shows, and
//! tells the archiver when nothing that it writes could be restored. A look is a sample, and does not replace `dstore backup verify`.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::archive_reporter::{ArchiveReporter, BackupTask};
use crate::error::StoreError;
use crate::files::lock;
use crate::format_file::FORMAT_FILE;
use crate::location::StoreLocation;
use crate::manifest::Manifest;
use crate::store::{Store, manifest_path};

/// The time between two looks. Requests to a bucket cost money.
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(2);
const BUCKET_INTERVAL: Duration = Duration::from_secs(20);

/// A log file that is durably stored, and the time up to which the archive is complete with it.
type StoredFile = (String, u64);

/// See the [module](self). Its thread ends after this value is dropped.
pub(crate) struct PlaceWatch {
    shared: Arc<Mutex<Shared>>,
    _stop: Sender<()>,
}

#[derive(Default)]
struct Shared {
    last_file: Option<StoredFile>,
    /// The file that is missing, by its name in the store.
    lost: Option<String>,
}

impl PlaceWatch {
    /// Starts to watch the backups and the archive of the cluster with this id. `first_file` is one that the archive needs already.
    pub(crate) fn start(
        place: &StoreLocation,
        cluster_id: &str,
        first_file: Option<String>,
        reporter: ArchiveReporter,
    ) -> std::io::Result<PlaceWatch> {
        let (shared, (stop, stopped)) = (Arc::<Mutex<Shared>>::default(), mpsc::channel());
        let interval = if place.is_bucket() { BUCKET_INTERVAL } else { DIRECTORY_INTERVAL };
        let store = Store::open_unchecked(place).map_err(std::io::Error::other)?;
        let mut watcher = Watcher {
            store,
            cluster_id: cluster_id.to_owned(),
            backups: BTreeMap::new(),
            log_files: Vec::from_iter(first_file),
        };
        let state = shared.clone();
        std::thread::Builder::new().name("watcher".to_owned()).spawn(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                let last_file = lock(&state).last_file.clone();
                // A backup that replaces another during the first look can make both seem to be missing.
                let found = match watcher.look(last_file.as_ref()) {
                    Ok(Finding::Lost(_)) => watcher.look(last_file.as_ref()),
                    found => found,
                };
                if stopped.try_recv() == Err(mpsc::TryRecvError::Disconnected) {
                    break;
                }
                let failure = found.as_ref().err().map(ToString::to_string);
                reporter.set_failure(BackupTask::Watch, failure.as_deref());
                match found {
                    Ok(Finding::Restorable { earliest_ms }) => reporter.set_earliest_ms(earliest_ms),
                    Ok(Finding::Lost(name)) => {
                        reporter.set_earliest_ms(0);
                        lock(&state).lost = Some(name);
                    }
                    // The earliest time lapses unless a later look succeeds.
                    Err(_) => {}
                }
            }
            reporter.set_failure(BackupTask::Watch, None);
        })?;
        Ok(PlaceWatch { shared, _stop: stop })
    }

    /// Names the log file that was stored last, with which the archive is complete until `covered_ms`.
    pub(crate) fn set_last_file(&self, name: &str, covered_ms: u64) {
        lock(&self.shared).last_file = Some((name.to_owned(), covered_ms));
    }

    /// The name of a missing file, once the place has lost what a restore of the latest writes needs.
    pub(crate) fn lost_file(&self) -> Option<String> {
        lock(&self.shared).lost.clone()
    }
}

/// The result of one look.
enum Finding {
    Restorable { earliest_ms: u64 },
    Lost(String),
}

/// What a look needs of one of the cluster's manifests.
struct WatchedBackup {
    state_ms: u64,
    /// The files of its first, middle and last chunk.
    chunks: Vec<String>,
}

impl WatchedBackup {
    fn of(backup: &Manifest) -> WatchedBackup {
        let all = Vec::from_iter(backup.chunks());
        let sample = [all.first(), all.get(all.len() / 2), all.last()];
        let mut chunks = Vec::from_iter(sample.into_iter().flatten().map(|id| id.file_path()));
        chunks.dedup();
        WatchedBackup { state_ms: backup.snapshot_time_ms(), chunks }
    }
}

struct Watcher {
    store: Store,
    cluster_id: String,
    /// The listed backups by name. `None` stands for one of another cluster, or one whose manifest is unreadable.
    backups: BTreeMap<String, Option<WatchedBackup>>,
    /// The oldest log file that is known to be still needed, and the newest of the previous look.
    log_files: Vec<String>,
}

impl Watcher {
    fn look(&mut self, last_file: Option<&StoredFile>) -> Result<Finding, StoreError> {
        if !self.store.backend().list("")?.iter().any(|file| file.name == FORMAT_FILE) {
            return Ok(Finding::Lost(FORMAT_FILE.to_owned()));
        }
        self.read_new_manifests()?;
        let own = || self.backups.iter().filter_map(|(name, backup)| Some((name, backup.as_ref()?)));
        let Some((newest, backup)) = own().next_back() else { return Ok(Finding::Lost(manifest_path(""))) };
        if let Some(file) = self.first_missing(&backup.chunks)? {
            return Ok(Finding::Lost(file));
        }
        let (mut earliest_ms, standalone) = (backup.state_ms, self.store.standalone_backup_names()?);
        for (name, older) in own().filter(|(name, _)| *name != newest && !standalone.contains(*name)) {
            if self.first_missing(older.chunks.iter().chain([&manifest_path(name)]))?.is_none() {
                earliest_ms = older.state_ms;
                break;
            }
        }
        let Some((last_name, covered_ms)) = last_file else { return Ok(Finding::Restorable { earliest_ms }) };
        if let Some(file) = self.first_missing(self.log_files.iter().chain([last_name]))? {
            // The removal of old backups deletes log files too, but leaves the archive after the newest one whole.
            let manifest = self.store.read_manifest(newest)?;
            let reached_ms = match self.store.archived_until_ms(&[manifest]) {
                Err(StoreError::Damaged { .. }) => 0,
                reached => reached?[0],
            };
            if reached_ms.max(backup.state_ms) < *covered_ms {
                return Ok(Finding::Lost(file));
            }
            self.log_files.clear();
        }
        self.log_files.truncate(1);
        self.log_files.push(last_name.clone());
        Ok(Finding::Restorable { earliest_ms })
    }

    fn read_new_manifests(&mut self) -> Result<(), StoreError> {
        let names = self.store.list_backup_names()?;
        self.backups.retain(|name, _| names.binary_search(name).is_ok());
        for name in names {
            if self.backups.contains_key(&name) {
                continue;
            }
            let backup = match self.store.read_manifest(&name) {
                Ok(backup) => (backup.cluster_id() == self.cluster_id).then(|| WatchedBackup::of(&backup)),
                Err(StoreError::Damaged { .. } | StoreError::Cold { .. }) => None,
                Err(StoreError::NoBackup { .. }) => continue,
                Err(error) => return Err(error),
            };
            self.backups.insert(name, backup);
        }
        Ok(())
    }

    fn first_missing<'a>(&self, files: impl IntoIterator<Item = &'a String>) -> Result<Option<String>, StoreError> {
        for file in files {
            if !self.store.is_readable(file)? {
                return Ok(Some(file.clone()));
            }
        }
        Ok(None)
    }
}
