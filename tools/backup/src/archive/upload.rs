//! [`UploadQueue`]: the queue of log files that are not yet uploaded to the bucket.
//!
//! A background thread uploads the files, so that the archiver can keep reading the cluster's log during an S3 outage. The thread retries
//! each file until it is stored before it starts the next, so a failed upload leaves no gap. Retries are idempotent: they write the same
//! bytes under the same name.

use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::ends::EndRecorder;
use super::file::LogFileEnd;
use crate::error::StoreError;
use crate::files::{StorageBackend, lock};

/// Pause before an upload is repeated, after the S3 client has used up its retries or the service has refused the file.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How much of the log archive is durably stored, and the size and errors of the uploads still pending.
#[derive(Clone, Debug, Default)]
pub(crate) struct UploadStatus {
    /// Every write that was acknowledged until this time is durably stored.
    pub(crate) covered_ms: u64,
    /// The name of the file that was stored last.
    pub(crate) last_file: Option<String>,
    /// Memory used by the queued files.
    pub(crate) backlog_bytes: usize,
    /// The last upload error of the first queued file.
    pub(crate) failure: Option<String>,
    /// How many attempts to upload the first queued file have failed. The S3 client's own retries are not counted separately.
    pub(crate) failures: u64,
}

#[derive(Debug)]
struct Upload {
    name: String,
    content: Vec<u8>,
    end: LogFileEnd,
    covered_ms: u64,
}

impl Upload {
    fn memory_bytes(&self) -> usize {
        size_of::<Upload>() + self.name.capacity() + self.content.capacity()
    }
}

/// An upload queue with its thread. After the queue is dropped, the thread ends at the next failure or after the last file.
#[derive(Debug)]
pub(super) struct UploadQueue {
    queue: Sender<Upload>,
    stored: Arc<Mutex<UploadStatus>>,
}

impl UploadQueue {
    pub(super) fn start(files: Arc<dyn StorageBackend>, recorder: EndRecorder) -> UploadQueue {
        let ((queue, waiting), stored) = (mpsc::channel::<Upload>(), Arc::<Mutex<UploadStatus>>::default());
        let uploads = UploadQueue { queue, stored: stored.clone() };
        thread::spawn(move || {
            let warn = |why| lock(&stored).failure = Some(why);
            for upload in waiting {
                let mut is_uploaded = false;
                let mut store = || -> Result<(), StoreError> {
                    if !is_uploaded {
                        files.upload_once(&upload.name, &upload.content, &warn)?;
                        is_uploaded = true;
                    }
                    recorder.record(upload.end, &warn)
                };
                while let Err(error) = store() {
                    if Arc::strong_count(&stored) == 1 {
                        return;
                    }
                    warn(error.to_string());
                    lock(&stored).failures += 1;
                    thread::sleep(RETRY_INTERVAL);
                }
                let mut stored = lock(&stored);
                let backlog_bytes = stored.backlog_bytes - upload.memory_bytes();
                let (covered_ms, last_file) = (upload.covered_ms, Some(upload.name));
                *stored = UploadStatus { covered_ms, last_file, backlog_bytes, ..UploadStatus::default() };
            }
        });
        uploads
    }

    /// Queues an archive file for upload. The queue is unbounded, so the caller must limit how much it adds.
    pub(super) fn push(&self, name: String, mut content: Vec<u8>, end: LogFileEnd, covered_ms: u64) {
        content.shrink_to_fit();
        let upload = Upload { name, content, end, covered_ms };
        lock(&self.stored).backlog_bytes += upload.memory_bytes();
        self.queue.send(upload).expect("the thread runs as long as the queue exists");
    }

    pub(super) fn upload_status(&self) -> UploadStatus {
        lock(&self.stored).clone()
    }
}
