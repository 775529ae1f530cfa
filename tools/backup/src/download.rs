//! [`BackupDownload`] streams snapshots of ranges from a node into a backup store or an engine. One rate limit covers all ranges.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use anyhow::bail;
use dstore_resp::Reply;
use dstore_resp_client::{Client, ErrorReply};
use dstore_storage::layout::{key, local, tag};
use dstore_storage::snapshot::{Install, InstallError, Stage, spans_in};
use dstore_storage::{Engine, EngineError, RangeId, WriteOp};
use dstore_transfer::rate_limit::RateLimit;

use crate::chunker::{ChunkProgress, Chunker};
use crate::files::lock;
use crate::manifest::RangeBackup;
use crate::store::Store;

/// Where the records of a snapshot go.
#[derive(Clone, Copy)]
pub(crate) enum Destination<'a> {
    Store(&'a Arc<Store>),
    Engine(&'a dyn Engine),
}

/// The rate limit and the progress of one backup attempt. Several threads may share it.
pub(crate) struct BackupDownload<'a> {
    destination: Destination<'a>,
    rate: RateLimit,
    /// The progress of each range whose download has begun.
    range_progress: Mutex<Vec<Arc<Mutex<ChunkProgress>>>>,
}

impl<'a> BackupDownload<'a> {
    pub(crate) fn new(destination: Destination<'a>, bytes_per_second: u64) -> BackupDownload<'a> {
        BackupDownload { destination, rate: RateLimit::new(bytes_per_second), range_progress: Mutex::default() }
    }

    /// Sums a progress counter over all ranges.
    pub(crate) fn sum_progress_counter(&self, figure: impl Fn(&ChunkProgress) -> u64) -> u64 {
        lock(&self.range_progress).iter().map(|progress| figure(&lock(progress))).sum()
    }

    /// Downloads the range snapshot that is open on `client`, and calls `watch` as data arrives. The requests are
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
        let stage: Box<dyn Stage> = match self.destination {
            Destination::Store(store) => Box::new(Chunker::new(store.clone(), progress.clone())),
            Destination::Engine(engine) => engine.stage(&spans)?,
        };
        let counter = KeyCounter { stage, count_span: local::count_span(range), progress: progress.clone() };
        let mut install = Install::into_stage(Box::new(counter), 0, spans.clone());
        install.add(&first)?;
        client.queue_command(&next);
        loop {
            let began = Instant::now();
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
                Err(error) => return Err(root_cause(&progress, error)),
            }
            watch()?;
            self.rate.wait(began, chunk.len() as u64);
        }
        let sum = install.finish(&[]).map_err(|error| root_cause(&progress, error))?;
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
}

/// Counts the keys among the records on their way into a stage.
struct KeyCounter {
    stage: Box<dyn Stage>,
    /// The span of the range's own counts of its keys.
    count_span: Range<Vec<u8>>,
    progress: Arc<Mutex<ChunkProgress>>,
}

impl Stage for KeyCounter {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), EngineError> {
        if key::is_users(key) {
            lock(&self.progress).keys += u64::from(key::is_head(key).unwrap_or(false));
        } else if key.starts_with(&[tag::RECEIPT]) {
            lock(&self.progress).has_receipts = true;
        } else if (&self.count_span.start[..]..&self.count_span.end[..]).contains(&key) {
            lock(&self.progress).keys_total += local::decode_count(value).unwrap_or(0);
        }
        self.stage.put(key, value)
    }

    fn commit(self: Box<Self>, ops: &[WriteOp]) -> Result<(), EngineError> {
        self.stage.commit(ops)
    }
}

/// The cause of a failed download. A failure of the destination keeps its own type, so that it is not retried.
fn root_cause(progress: &Mutex<ChunkProgress>, error: InstallError) -> anyhow::Error {
    match (lock(progress).failure.take(), error) {
        (Some(failure), _) => failure.into(),
        (None, InstallError::Engine(error)) => error.into(),
        (None, error) => error.into(),
    }
}
