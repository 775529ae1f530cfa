//! [`Job`]: work that may block on a disk or take long, and therefore runs on another thread.
//!
//! The loop hands a job over with [`Platform::start`](crate::Platform::start) and gets the result as [`Mail`]. The executor
//! calls [`Job::step`] until the job is done. Jobs are independent: they may run in any order and concurrently.

use std::time::Duration;

use bytes::Bytes;
use dstore_node::{Applied, BackupRead, NodeError, Reading, WriteBack, ranges_in};
use dstore_rpc::StreamId;
use dstore_storage::snapshot::{Checksum, Export, Install, InstallError};
use dstore_storage::{Engine, EngineError, LogIndex, RangeId, WriteOp};

use crate::mail::Mail;
use crate::snapshots::{News, Taker};

/// Bytes of data per step of a checksum.
pub const STEP_BYTES: usize = 1 << 20;

/// Pause after each step of a checksum: it is not urgent, and clients read from the same disk. This limits it to 200 MB
/// per second for one range.
const SUM_REST: Duration = Duration::from_millis(5);

/// Work to run off the loop.
pub enum Job<E> {
    /// Write a batch of the write buffer to the engine. One at a time.
    WriteBack(WriteBack),
    /// Read data for a client, a sweep or consensus.
    Read(Reading),
    /// Flush the engine, so that the log can be cut. One at a time.
    Flush(E),
    /// Compute the checksum of a range's data.
    Sum {
        /// The range.
        range: RangeId,
        /// The checksum so far.
        checksum: Checksum,
    },
    /// Read the next chunk of an outgoing snapshot.
    Export {
        /// The transfer.
        transfer: u64,
        /// The source of the data.
        export: Export,
    },
    /// Read a piece of a backup.
    BackUp(BackupRead),
    /// Store received pieces of a snapshot.
    Take {
        /// The stream that they arrived on.
        stream: StreamId,
        /// The destination.
        taker: Taker,
        /// The received bytes.
        pieces: Vec<Bytes>,
    },
    /// Replace the data of a range with a snapshot.
    Install {
        /// The range.
        range: RangeId,
        /// The staged snapshot.
        install: Install,
        /// Writes that belong to the same atomic step.
        ops: Vec<WriteOp>,
    },
}

/// The result of one step of a job.
pub enum Step<E> {
    /// The job is done; send this to the loop.
    Done(Mail),
    /// The job continues after a pause.
    Rest(Job<E>, Duration),
}

impl<E: Engine> Job<E> {
    /// Runs the job, or a part of it that processes about `bytes` of data if the job can be split.
    pub fn step(self, bytes: usize) -> Step<E> {
        Step::Done(match self {
            Job::WriteBack(write_back) => Mail::WrittenBack(write_back.run()),
            Job::Read(reading) => Mail::Read(reading.run()),
            Job::Flush(engine) => Mail::Flushed(flush(&engine)),
            Job::Sum { range, mut checksum } => match checksum.step(bytes) {
                Ok(None) => return Step::Rest(Job::Sum { range, checksum }, SUM_REST),
                Ok(Some(sum)) => Mail::Summed(range, Ok(sum)),
                Err(error) => Mail::Summed(range, Err(error)),
            },
            Job::Export { transfer, mut export } => {
                let chunk = export.next_chunk();
                Mail::Snapshot(Box::new(News::Read { transfer, export, chunk }))
            }
            Job::BackUp(read) => Mail::BackedUp(Box::new(read.run())),
            Job::Take { stream, mut taker, pieces } => {
                let result = taker.take(&pieces);
                Mail::Snapshot(Box::new(News::Taken { stream, taker, result }))
            }
            Job::Install { range, install, ops } => {
                let result = match install.finish(&ops) {
                    Ok(sum) => Ok(sum.records),
                    Err(InstallError::Engine(error)) => Err(error),
                    Err(InstallError::Chunk(error)) => Err(EngineError::Failed(error.to_string())),
                };
                Mail::Snapshot(Box::new(News::Installed(range, result)))
            }
        })
    }
}

/// Flushes the engine. Returns up to which entry each range would survive a power loss now.
///
/// # Errors
///
/// The disk failed: the node must stop.
pub fn flush<E: Engine>(engine: &E) -> Result<Vec<(RangeId, LogIndex)>, NodeError> {
    engine.flush()?;
    persisted(engine)
}

/// Up to which entry each range would survive a power loss now.
///
/// # Errors
///
/// The disk failed: the node must stop.
pub fn persisted<E: Engine>(engine: &E) -> Result<Vec<(RangeId, LogIndex)>, NodeError> {
    let applied = |range| {
        let applied = Applied::decode(engine.get_persisted(&Applied::key(range))?.as_deref())?;
        Ok((range, applied.position.index))
    };
    ranges_in(engine)?.into_iter().map(applied).collect()
}
