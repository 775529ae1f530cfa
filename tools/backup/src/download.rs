//! [`BackupDownload`] streams snapshots of ranges from a node into the backup store. One rate limit covers all ranges.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_resp::Reply;
use dstore_resp_client::{Client, ErrorReply};
use dstore_storage::RangeId;
use dstore_storage::snapshot::{Install, spans_in};

use crate::chunker::{ChunkProgress, Chunker};
use crate::files::lock;
use crate::manifest::RangeBackup;
use crate::store::Store;

/// The rate limit and the progress of one backup attempt. Several threads may share it.
pub(crate) struct BackupDownload {
    store: Arc<Store>,
    /// The rate limit for all threads together; 0 for no limit.
    bytes_per_second: u64,
    /// The earliest time at which the rate limit allows the download to continue.
    due: Mutex<Instant>,
    /// The progress of each range whose download has begun.
    range_progress: Mutex<Vec<Arc<Mutex<ChunkProgress>>>>,
}

impl BackupDownload {
    pub(crate) fn new(store: Arc<Store>, bytes_per_second: u64) -> BackupDownload {
        BackupDownload { store, bytes_per_second, due: Mutex::new(Instant::now()), range_progress: Mutex::default() }
    }

    /// Sums a progress counter over all ranges.
    pub(crate) fn sum_progress_counter(&self, figure: impl Fn(&ChunkProgress) -> u64) -> u64 {
        lock(&self.range_progress).iter().map(|progress| figure(&lock(progress))).sum()
    }

    /// Downloads the range snapshot that is open on `client` into the backup store, and calls `watch` as data arrives. The requests are
    /// pipelined, so one reply to `KV.BACKUP NEXT` is still unread on `client` when this function returns.
    pub(crate) fn download_range_snapshot(
        &self,
        client: &mut Client,
        (range, start): (RangeId, &[u8]),
        [index, term, stamp]: [u64; 3],
        mut watch: impl FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<RangeBackup> {
        let next = ["KV.BACKUP", "NEXT"];
        let Reply::Bulk(first) = client.call(&next)? else { bail!("the backup ended before it began") };
        let spans = spans_in(&first)?;
        let progress = Arc::new(Mutex::new(ChunkProgress::default()));
        lock(&self.range_progress).push(progress.clone());
        let chunker = Chunker::new(range, self.store.clone(), progress.clone());
        let mut install = Install::into_stage(Box::new(chunker), 0, spans.clone());
        install.add(&first)?;
        client.queue_command(&next);
        loop {
            let chunk = match client.read_reply()? {
                Reply::Bulk(chunk) => chunk,
                Reply::Error(text) => bail!(ErrorReply::new(text)),
                _ => bail!("the backup ended too early"),
            };
            // Ask for the next chunk now, so the node reads it as this one is stored.
            client.queue_command(&next);
            client.send_queued()?;
            let added = install.add(&chunk);
            lock(&progress).read_bytes = install.received().bytes;
            match added {
                Ok(false) => {}
                Ok(true) => break,
                Err(error) => return Err(recorded_store_error_or(&progress, error)),
            }
            watch()?;
            self.throttle(chunk.len());
        }
        let sum = install.finish(&[]).map_err(|error| recorded_store_error_or(&progress, error))?;
        let mut progress = lock(&progress);
        // A backup without receipts keeps the format that older releases know.
        let has_receipts = progress.has_receipts;
        let spans = spans.iter().filter(|span| has_receipts || !dstore_range::is_receipt_span(span));
        let spans = spans.map(|span| [hex::encode(&span.start), hex::encode(&span.end)]);
        Ok(RangeBackup {
            range: range.0,
            start: hex::encode(start),
            index,
            term,
            stamp,
            spans: spans.collect(),
            keys: progress.keys,
            records: sum.records,
            bytes: sum.bytes,
            crc32c: sum.crc32c,
            chunks: std::mem::take(&mut progress.chunks),
            starts: std::mem::take(&mut progress.starts),
        })
    }

    /// Sleeps as long as the rate limit requires for `bytes`.
    fn throttle(&self, bytes: usize) {
        let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_second) else { return };
        let (now, mut due) = (Instant::now(), lock(&self.due));
        *due = now.max(*due) + Duration::from_nanos(nanos);
        let pause = *due - now;
        drop(due);
        std::thread::sleep(pause);
    }
}

/// Returns the root cause of a failed download. That is the error from writing a chunk to the backup store if `progress` has one, and
/// `error` otherwise.
fn recorded_store_error_or(progress: &Mutex<ChunkProgress>, error: impl Into<anyhow::Error>) -> anyhow::Error {
    lock(progress).failure.take().map_or_else(|| error.into(), anyhow::Error::from)
}
