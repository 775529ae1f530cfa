//! Events from log, engine and the threads that work on them.

use dstore_range::RangeCommand;
use dstore_storage::snapshot::SpanSum;
use dstore_storage::{Engine, EngineError, LogIndex, RangeId};
use dstore_wire::Now;

use super::Node;
use crate::NodeError;
use crate::backup_pieces::BackupDone;
use crate::cluster::health::Space;
use crate::cluster::store::Store;
use crate::job::ReadDone;

#[cfg(doc)]
use crate::output::Output;

impl<E: Engine> Node<E> {
    /// The writes of a range up to `ticket` are durable.
    pub fn handle_durable(&mut self, now: Now, range: RangeId, ticket: u64) {
        if !self.cluster.rollback.withholds(range, ticket) {
            self.ranges.handle_durable(now, range, ticket);
        }
    }

    /// If the probation ends now, tells the ranges which writes have become durable during it.
    #[inline]
    pub(super) fn maybe_end_probation(&mut self, now: Now) {
        let Some(withheld) = self.cluster.rollback.maybe_end_probation(now.mono) else { return };
        for (range, ticket) in withheld {
            self.ranges.handle_durable(now, range, ticket);
        }
    }

    /// True once when the engine should be flushed, however little was logged: the log of a dropped replica waits for that.
    #[inline]
    pub fn poll_flush(&mut self) -> bool {
        self.ranges.poll_flush()
    }

    /// The engine was flushed: after a power loss each range has at least these entries. Cuts the log up to where no member needs it.
    /// The list is empty after a flush that only [`Node::poll_flush`] has asked for.
    pub fn handle_flushed(&mut self, now: Now, persisted: &[(RangeId, LogIndex)]) {
        let is_archived = self.backups.is_archiving(now.mono);
        for &(range, persisted) in persisted {
            self.ranges.send(now, range, RangeCommand::Flushed { persisted, is_archived });
        }
        match self.ranges.delete_retired_logs(!persisted.is_empty()) {
            Ok(deleted) => deleted.into_iter().for_each(|range| self.drain_range(now, range)),
            Err(error) => self.process.fail(error),
        }
    }

    /// The read that [`Output::Read`] asked for has finished or failed.
    pub fn handle_read(&mut self, now: Now, done: ReadDone) -> Result<(), NodeError> {
        self.caches.end_job(&self.ranges);
        match done {
            ReadDone::Range(done) => {
                let range = done.range();
                if let Some(replica) = self.ranges.end_job(range) {
                    replica.handle_job_result(now, done)?;
                }
                self.drain_range(now, range);
            }
            ReadDone::Dispatcher(done) => {
                self.drain_transactions(now)?;
                self.gateway.dispatcher.handle_job_done(now, done, &mut self.ranges)?;
            }
        }
        self.process.take_failure()
    }

    /// The checksum that [`Output::Checksum`] asked for has finished.
    pub fn handle_checksum(&mut self, range: RangeId, result: Result<SpanSum, EngineError>) -> Result<(), NodeError> {
        self.ranges.end_job(range).map_or(Ok(()), |replica| replica.handle_checksum(result))
    }

    /// A staged snapshot has replaced the data of a range.
    pub fn handle_installed(&mut self, range: RangeId, result: Result<(), EngineError>) -> Result<(), NodeError> {
        self.ranges.get_mut(range).map_or(Ok(()), |replica| replica.handle_snapshot_installed(result))
    }

    /// The batch that [`Output::WriteBack`] handed to the engine is written, or has failed.
    pub fn handle_written_back(&mut self, now: Now, result: Result<(), EngineError>) -> Result<(), NodeError> {
        self.ranges.handle_written_back(now.mono, result)
    }

    /// Writes the applied entries that the engine lacks, unless the engine is busy. Blocks on the engine: only for a node that no longer serves.
    pub fn write_back_all(&self) -> Result<(), NodeError> {
        match self.ranges.engine().write_back_all() {
            Ok(()) | Err(EngineError::Busy(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Changes the size of the caches of records and of segments, together.
    pub fn set_cache_bytes(&mut self, bytes_max: usize) {
        self.caches.resize(bytes_max, &self.ranges);
    }

    /// Sets the free space on the filesystem of log and data.
    pub fn set_space(&mut self, now: Now, space: Space, free_bytes: u64) {
        self.cluster.health.set_space(now, space, free_bytes, &self.ranges, &mut self.outputs);
    }

    /// The storage engine.
    pub fn engine(&self) -> &E {
        self.ranges.engine().inner()
    }

    /// The piece of a backup that [`Output::BackUp`] asked for was read.
    pub fn handle_backed_up(&mut self, now: Now, done: BackupDone) -> Result<(), NodeError> {
        if let Some((session, reply)) = self.backups.take(now.mono, done, &self.ranges, &mut self.outputs)? {
            self.gateway.backed_up(at!(self, now), session, reply);
        }
        self.drain_gateway(now);
        self.process.take_failure()
    }
}
