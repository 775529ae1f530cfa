//! [`ArchiveWriter`] appends log entries to the archive, and rotates its files.
//!
//! Each file begins where the writer's previous file ended, and the time that the archive covers never decreases.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::ends::{ArchiveId, EndRecorder};
use super::file::{LogFileEnd, log_file_name};
use super::frame;
use super::upload::{UploadQueue, UploadStatus};
use crate::error::{StoreError, io_error_context};
use crate::files::{StorageBackend, random_id};

/// A file is rotated when it reaches this size.
const FILE_ROTATION_BYTES: usize = 4 << 20;
/// The writer uploads its buffered entries after this time, even if they are smaller than `FILE_ROTATION_BYTES`. It batches uploads because
/// each S3 request costs money.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Appends Raft log entries to the archive. In a local directory, each append is synced to disk. For an S3 bucket, the entries are buffered
/// and uploaded as whole files.
#[derive(Debug)]
pub(crate) struct ArchiveWriter {
    files: Arc<dyn StorageBackend>,
    directory: String,
    writer: u64,
    recorder: EndRecorder,
    /// In a local directory, the file that was appended to last, and its size then.
    last_file: Option<(String, u64)>,
    /// The log index just before the current file's first entry. The next two fields hold that file's size and end position.
    after: u64,
    bytes: usize,
    end: LogFileEnd,
    /// In a multi-range archive, the time of the last complete restore point, at which all ranges are consistent. After this time, the
    /// archive may lack the writes of some ranges.
    complete_ms: Option<u64>,
    /// The log entries that await upload to a bucket. It is `None` for a local directory, where entries are written immediately.
    batch: Option<UploadBatch>,
}

/// Buffers encoded log entries until they are uploaded to the bucket as one file.
#[derive(Debug)]
struct UploadBatch {
    frames: Vec<u8>,
    due: Instant,
    uploads: UploadQueue,
}

impl ArchiveWriter {
    /// Creates a writer for a range's entries after the index `after`. Nothing is written yet.
    pub(crate) fn new(files: Arc<dyn StorageBackend>, cluster: &str, range: u64, after: u64) -> ArchiveWriter {
        ArchiveWriter::for_archive(files, &ArchiveId::of_range(cluster, range), after)
    }

    /// Creates a writer for an archive that holds the logs of several ranges. These logs share no index, so positions such as `after` are
    /// frame numbers, which the `points` module derives from timestamps.
    pub(super) fn new_multi_range(files: Arc<dyn StorageBackend>, cluster: &str, after: u64) -> ArchiveWriter {
        ArchiveWriter::for_archive(files, &ArchiveId::of_all_ranges(cluster), after)
    }

    fn for_archive(files: Arc<dyn StorageBackend>, archive: &ArchiveId, after: u64) -> ArchiveWriter {
        let (directory, writer) = (archive.directory(), random_id());
        let recorder = EndRecorder::new(files.clone(), archive, writer);
        let batch = || UploadBatch {
            frames: Vec::new(),
            due: Instant::now(),
            uploads: UploadQueue::start(files.clone(), recorder.clone()),
        };
        let (batch, end) = ((!files.supports_append()).then(batch), LogFileEnd { last: after, covered_ms: 0 });
        ArchiveWriter {
            files,
            directory,
            writer,
            recorder,
            last_file: None,
            after,
            bytes: 0,
            end,
            complete_ms: None,
            batch,
        }
    }

    /// The index of the last appended entry.
    pub(crate) fn last_index(&self) -> u64 {
        self.end.last
    }

    /// The time, in Unix milliseconds, up to which this writer has been given every write that the cluster acknowledged. Some of these
    /// writes may not be uploaded yet.
    pub(crate) fn appended_until_ms(&self) -> u64 {
        self.end.covered_ms
    }

    /// The time, in Unix milliseconds, up to which this writer has been given the writes of every range. Some ranges may be archived
    /// further.
    pub(crate) fn all_ranges_appended_until_ms(&self) -> u64 {
        self.complete_ms.unwrap_or(u64::MAX).min(self.end.covered_ms)
    }

    /// Records that the next append makes the archive consistent across all ranges at the time `at_ms`.
    pub(super) fn mark_next_append_consistent(&mut self, at_ms: u64) {
        self.complete_ms = Some(at_ms);
    }

    /// Appends the log entries up to index `last` to the archive. The caller guarantees that the archive then has every write that the
    /// cluster acknowledged up to `covered_ms`.
    pub(crate) fn append(&mut self, last: u64, covered_ms: u64, entries: &[u8]) -> Result<(), StoreError> {
        // Keep the archive's time monotonic despite clock skew between nodes.
        let covered_ms = covered_ms.max(self.end.covered_ms);
        let frame = frame::encode(covered_ms, entries)
            .map_err(io_error_context("write", &self.files.display_path(&self.directory)))?;
        match &mut self.batch {
            Some(batch) => batch.frames.extend_from_slice(&frame),
            None => self.append_to_file(&frame, LogFileEnd { last, covered_ms })?,
        }
        (self.bytes, self.end) = (self.bytes + frame.len(), LogFileEnd { last, covered_ms });
        if self.bytes >= FILE_ROTATION_BYTES {
            self.flush();
            (self.after, self.bytes) = (last, 0);
        }
        Ok(())
    }

    /// Appends a frame to the current file in a local directory, and records the new end.
    fn append_to_file(&mut self, frame: &[u8], end: LogFileEnd) -> Result<(), StoreError> {
        // An append would create a deleted file anew, without its beginning.
        if let Some((name, bytes)) = &self.last_file
            && self.files.append_offset(name)? < *bytes
        {
            return Err(StoreError::Vanished { path: self.files.display_path(name) });
        }
        let name = log_file_name(&self.directory, self.after, self.writer, None);
        self.files.append(&name, frame, &|_| {})?;
        let bytes = self.files.append_offset(&name)?;
        self.last_file = Some((name, bytes.max(1)));
        self.recorder.record(end, &|_| {})
    }

    /// Whether the upload interval has passed, so that the caller should upload the buffered log entries with [`ArchiveWriter::flush`].
    pub(crate) fn is_flush_due(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| Instant::now() >= batch.due)
    }

    /// Queues the buffered log entries for upload as one file. Does nothing for an archive in a local directory, which is not buffered.
    pub(crate) fn flush(&mut self) {
        let complete_ms = self.all_ranges_appended_until_ms();
        let Some(batch) = self.batch.as_mut().filter(|batch| !batch.frames.is_empty()) else { return };
        let name = log_file_name(&self.directory, self.after, self.writer, Some(self.end));
        batch.uploads.push(name, std::mem::take(&mut batch.frames), self.end, complete_ms);
        batch.due = Instant::now() + UPLOAD_INTERVAL;
        (self.after, self.bytes) = (self.end.last, 0);
    }

    pub(crate) fn upload_status(&self) -> UploadStatus {
        match &self.batch {
            Some(batch) => batch.uploads.upload_status(),
            None => UploadStatus {
                covered_ms: self.all_ranges_appended_until_ms(),
                last_file: self.last_file.as_ref().map(|(name, _)| name.clone()),
                ..UploadStatus::default()
            },
        }
    }
}
