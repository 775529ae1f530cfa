//! Events for the loop: [`Mail`] from other threads, and timers.

use dstore_node::{Attempt, BackupDone, LogIn, NodeError, ReadDone, Space};
use dstore_rpc::driver::RpcTimer;
use dstore_storage::snapshot::SpanSum;
use dstore_storage::{EngineError, LogError, LogIndex, RangeId};

use crate::snapshots::News;
use crate::standing::Standing;
use crate::survey::Survey;

/// A closure that the loop calls with the node's status; it must be fast.
pub type Look = Box<dyn FnOnce(Standing) + Send>;

/// A closure that the loop calls with the answer to an attempt to log in; it must be fast.
pub type Knock = Box<dyn FnOnce(LogIn) + Send>;

/// A message from another thread to the loop.
pub enum Mail {
    /// The log writes of a range up to this ticket are durable, or have failed.
    Durable(RangeId, u64, Result<(), LogError>),
    /// The node was asked to stop.
    Stop,
    /// Free space on the disk, as a level and in bytes.
    Space(Space, u64),
    /// Space is short, and a frozen view keeps removed data on the disk.
    SpaceHeld,
    /// The result of a flush: the entry up to which each range is durable in the engine.
    Flushed(Result<Vec<(RangeId, LogIndex)>, NodeError>),
    /// The result of a write-back.
    WrittenBack(Result<(), EngineError>),
    /// The checksum of a range's data.
    Summed(RangeId, Result<SpanSum, EngineError>),
    /// The result of a read.
    Read(ReadDone),
    /// Progress of a snapshot. Boxed because it is large and other mail is frequent.
    Snapshot(Box<News>),
    /// A piece of a client's backup.
    BackedUp(Box<BackupDone>),
    /// A monitoring request for the node's status.
    Look(Look),
    /// The web console wants to know how all nodes are.
    Survey(Box<Survey>),
    /// Somebody wants to look at the web console.
    LogIn(Box<Attempt>, Knock),
}

/// Timers of the loop.
pub enum Timer {
    /// The core has work.
    Node,
    /// The connections to peers have work.
    Rpc(RpcTimer),
    /// This transfer may read more: see [`Carriage::bytes_per_second`](crate::Carriage).
    Transfer(u64),
}

impl From<RpcTimer> for Timer {
    fn from(timer: RpcTimer) -> Timer {
        Timer::Rpc(timer)
    }
}
