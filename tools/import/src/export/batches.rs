//! [`ParallelBatches`]: works through the keys of a scan, several batches at a time.
//!
//! A batch waits for the cluster, for this program and for the target in turn. With one at a time, two of the three would be idle.

use std::collections::VecDeque;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use bytes::Bytes;
use dstore_resp_client::Connection;
use dstore_transfer::key_set::KEYS_PER_READ_BATCH;
use dstore_transfer::scan::KeyspaceScan;

use super::copier::KeyCopier;

/// Each running batch has a thread, a connection to each side, and the memory for one large value.
const RUNNING_BATCHES_MAX: usize = 3;

/// Some keys of one database.
pub(super) struct Batch {
    pub(super) database: u64,
    pub(super) names: Vec<Bytes>,
}

type Work<T> = dyn Fn(&mut KeyCopier, &Batch) -> anyhow::Result<T> + Send + Sync;
/// A thread's connections, and its batch with the result.
type Finished<T> = (KeyCopier, anyhow::Result<(Batch, T)>);

/// One pass over the keys of a scan. It ends a database before it begins the next, and waits for its threads when it is dropped.
pub(super) struct ParallelBatches<T> {
    scan: KeyspaceScan,
    scanned_side: fn(&mut KeyCopier) -> &mut Connection,
    work: Arc<Work<T>>,
    waiting: VecDeque<Batch>,
    /// In the order of the scan. All are of `database`.
    running: VecDeque<JoinHandle<Finished<T>>>,
    database: u64,
    idle: Vec<KeyCopier>,
}

impl<T: Send + 'static> ParallelBatches<T> {
    pub(super) fn new(
        scan: KeyspaceScan,
        scanned_side: fn(&mut KeyCopier) -> &mut Connection,
        work: impl Fn(&mut KeyCopier, &Batch) -> anyhow::Result<T> + Send + Sync + 'static,
    ) -> ParallelBatches<T> {
        let (waiting, running) = (VecDeque::new(), VecDeque::new());
        ParallelBatches { scan, scanned_side, work: Arc::new(work), waiting, running, database: 0, idle: Vec::new() }
    }

    /// Returns the next batch with the result of its work. The scan uses a connection of `sides`.
    pub(super) fn next_result(&mut self, sides: &mut KeyCopier) -> anyhow::Result<Option<(Batch, T)>> {
        while self.running.len() < RUNNING_BATCHES_MAX {
            while self.waiting.is_empty()
                && let Some((database, names)) = self.scan.next_key_page((self.scanned_side)(sides))?
            {
                let batches = names.chunks(KEYS_PER_READ_BATCH).map(|names| Batch { database, names: names.to_vec() });
                self.waiting.extend(batches);
            }
            let may_begin = |batch: &mut Batch| self.running.is_empty() || batch.database == self.database;
            let Some(batch) = self.waiting.pop_front_if(may_begin) else { break };
            self.database = batch.database;
            let (mut own, work) = (self.idle.pop().unwrap_or_else(|| with_other_connections(sides)), self.work.clone());
            self.running.push_back(Builder::new().name("batch".to_owned()).spawn(move || {
                let result = work(&mut own, &batch);
                (own, result.map(|result| (batch, result)))
            })?);
        }
        let Some(oldest) = self.running.pop_front() else { return Ok(None) };
        let (own, result) = oldest.join().unwrap_or_else(|panic| resume_unwind(panic));
        self.idle.push(own);
        result.map(Some)
    }
}

/// A batch that ran on could overwrite a later copy of its keys.
impl<T> Drop for ParallelBatches<T> {
    fn drop(&mut self) {
        for thread in self.running.drain(..) {
            drop(thread.join());
        }
    }
}

fn with_other_connections(sides: &KeyCopier) -> KeyCopier {
    KeyCopier {
        cluster: sides.cluster.another(),
        target: sides.target.another(),
        capabilities: sides.capabilities.clone(),
        selection: sides.selection.clone(),
        directory: sides.directory.clone(),
    }
}
