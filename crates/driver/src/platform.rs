//! [`Platform`]: the environment of a driver, except for its sockets and the log.
//!
//! Work that may block on a disk or take long is a [`Job`]. The loop hands it over with [`Platform::start`] and gets the result as
//! [`Mail`]. The executor calls [`Job::step`] until the job is done. Jobs are independent: they may run in any order and concurrently.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use dstore_net::{LoopError, Mailbox, Target};
use dstore_node::{
    Attempt, BackupDone, BackupRead, LogIn, NodeError, Now, Output, RdbClientState, RdbRequest, RdbStep, ReadDone,
    Reading, SessionId, Space, Witnessed, WriteBack,
};
use dstore_rpc::service::{Incoming, Origin, Outcome};
use dstore_storage::snapshot::{Checksum, SpanSum};
use dstore_storage::{Engine, EngineError, LogError, LogIndex, RangeId};

use crate::internal::InternalMail;
use crate::io::Events;
use crate::log::flush;
use crate::snapshots::{SnapshotDone, SnapshotJob};
use crate::status::{Callback, DriverStatus, OverviewRequest};
use crate::visits::Visit;

/// Bytes of data per step of a checksum.
pub const STEP_BYTES: usize = 1 << 20;

/// Pause after each step of a checksum: it is not urgent, and clients read from the same disk. This limits it to 200 MB
/// per second for one range.
const CHECKSUM_PAUSE: Duration = Duration::from_millis(5);

/// Pause of an install while the engine refuses writes. RocksDB charges refused writes too, so quick retries would never pass.
const BUSY_PAUSE: Duration = Duration::from_millis(250);

/// The clocks, engine and threads of a node: real ones in the server, simulated ones in the simulator.
pub trait Platform: Sized + 'static {
    /// The storage engine.
    type Engine: Engine + Clone;

    /// The current time.
    fn now(&self) -> Now;

    /// Runs a job off the loop. Its result is posted to `mailbox`.
    ///
    /// # Errors
    ///
    /// No thread could be started.
    fn start(&mut self, job: Job<Self::Engine>, mailbox: &Mailbox<Mail>) -> std::io::Result<()>;

    /// Carries out [`Output::Witnessed`], without blocking. A failure of the disk is posted to `mailbox`.
    fn store_witnessed(&mut self, witnessed: Witnessed, mailbox: Mailbox<Mail>);

    /// Carries out [`Output::PasswordStored`].
    fn note_password(&mut self, _digest: &str) {}

    /// Parses a peer's address, as nodes exchange them.
    ///
    /// # Errors
    ///
    /// The address is invalid; the text says why.
    fn target(&self, address: &str) -> Result<Target, String>;

    /// Answers a peer's request that is for the process around the node rather than for the node.
    ///
    /// # Errors
    ///
    /// Returns the request if it is for the node.
    fn answer(&mut self, _origin: &Origin, incoming: Incoming) -> Result<Option<Outcome>, Incoming> {
        Err(incoming)
    }

    /// Carries out [`Output::Rdb`] off the loop. Its steps are posted to `mailbox` as [`Mail::Rdb`].
    ///
    /// # Errors
    ///
    /// The transfer cannot begin; the text tells the client why.
    fn start_rdb_transfer(&mut self, _request: RdbRequest, _mailbox: Mailbox<Mail>) -> Result<(), String> {
        Err("this node cannot write files".to_owned())
    }

    /// Called once in each turn of the loop, after the node's work.
    #[inline]
    fn note_turn(&mut self) {}

    /// Called with each output of the core before it is carried out. The simulator records it, and changes it to imitate later versions.
    #[inline]
    fn see(&mut self, _output: &mut Output) {}
}

/// Work to run off the loop.
pub enum Job<E> {
    /// Write a batch of the write buffer to the engine. One at a time.
    WriteBack(WriteBack),
    /// Read data for a client, a sweep or consensus.
    Read(Reading),
    /// Flush the engine, so that the log can be cut. One at a time.
    Flush(E),
    /// Compute the checksum of a range's data.
    Checksum(RangeId, Checksum),
    /// Read a piece of a backup.
    BackUp(BackupRead),
    /// Read, store or install a snapshot.
    Snapshot(SnapshotJob),
}

/// The result of one step of a job.
pub enum Step<E> {
    /// The job is done; send this to the loop.
    Done(Mail),
    /// The job continues after a pause.
    Pause(Job<E>, Duration),
}

impl<E: Engine> Job<E> {
    /// Runs the job, or a part of it that processes about `bytes` of data if the job can be split.
    pub fn step(self, bytes: usize) -> Step<E> {
        Step::Done(match self {
            Job::WriteBack(write_back) => Mail::WrittenBack(write_back.run()),
            Job::Read(reading) => Mail::Read(reading.run()),
            Job::Flush(engine) => Mail::Flushed(flush(&engine)),
            Job::Checksum(range, mut checksum) => match checksum.step(bytes) {
                Ok(None) => return Step::Pause(Job::Checksum(range, checksum), CHECKSUM_PAUSE),
                Ok(Some(sum)) => Mail::Checksum(range, Ok(sum)),
                Err(error) => Mail::Checksum(range, Err(error)),
            },
            Job::BackUp(read) => Mail::BackedUp(Box::new(read.run())),
            Job::Snapshot(job) => match job.run() {
                ControlFlow::Break(done) => Mail::Snapshot(Box::new(done)),
                ControlFlow::Continue(job) => return Step::Pause(Job::Snapshot(job), BUSY_PAUSE),
            },
        })
    }
}

/// A message from another thread to the loop.
pub enum Mail {
    /// The log writes of these ranges up to their tickets are durable, or have failed.
    Durable(Vec<(RangeId, u64)>, Result<(), LogError>),
    /// What an I/O thread has seen, or why it has ended.
    Io(Result<Events, Box<LoopError>>),
    /// The node was asked to stop.
    Stop,
    /// The node's password file has this new password.
    Password(Bytes),
    /// Free space on the disk, as a level and in bytes.
    Space(Space, u64),
    /// Space is short, and a frozen view keeps removed data on the disk.
    SpaceHeld,
    /// The result of a flush: the entry up to which each range is durable in the engine.
    Flushed(Result<Vec<(RangeId, LogIndex)>, NodeError>),
    /// The result of a write-back.
    WrittenBack(Result<(), EngineError>),
    /// The checksum of a range's data.
    Checksum(RangeId, Result<SpanSum, EngineError>),
    /// The result of a read.
    Read(ReadDone),
    /// Progress of a snapshot. Boxed because it is large and other mail is frequent.
    Snapshot(Box<SnapshotDone>),
    /// A piece of a client's backup.
    BackedUp(Box<BackupDone>),
    /// A step of a client's `.rdb` file. The callback gets the client's state after it.
    Rdb(SessionId, Box<RdbStep>, Callback<RdbClientState>),
    /// A monitoring request for the node's status.
    Status(Callback<DriverStatus>),
    /// The web console wants to know how all nodes are.
    Overview(Box<OverviewRequest>),
    /// An attempt to log in to the web console.
    LogIn(Box<Attempt>, Callback<LogIn>),
    /// The web console reads data.
    Visit(Box<Visit>),
    /// A thread of the node sends commands.
    Internal(Box<InternalMail>),
}
