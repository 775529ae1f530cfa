//! Outgoing and incoming snapshots. The core decides what is sent and accepted, jobs read and write the disk, and the
//! loop moves bytes between jobs and streams.
//!
//! ```text
//!  Output::SendSnapshot ──> SnapshotJob::Export ──chunk──> Outgoing ──as credit allows──> stream ═══> peer
//!  peer ═══> stream ──pieces──> Incoming ──> SnapshotJob::Stage ──> Node::handle_snapshot ──> Output::Install ──> SnapshotJob::Install
//! ```
//!
//! Invariants:
//!
//! 1. The loop never reads or writes a disk and never waits for a job. The sender is limited by stream credit, by the
//!    node's budget, and by how far it may read ahead. The receiver returns credit as a job consumes the bytes.
//! 2. Memory is bounded whatever the size of the data: for each transfer, the sender holds `AHEAD_CHUNKS` and one stream window, the
//!    receiver two windows and one chunk.
//! 3. Every `SendSnapshot` ends in one `handle_snapshot_sent`, however the stream ends; every `Install` in one
//!    `handle_installed`, unless the node stops first.
//!
//! On the stream, each chunk of `dstore-storage` follows its length (4 bytes, little-endian). The bytes are split into
//! pieces as credit allows, so a chunk may be larger than the stream's window.
//!
//! When a connection breaks, both ends keep the transfer. The sender opens a stream of `SNAPSHOT_REST`, and the receiver says where to
//! continue. A receiver that was restarted or does not know the method refuses, and the core begins another snapshot.

mod backlog;
mod budget;
mod outgoing;
mod receiving;
mod sending;
mod staging;

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_node::Node;
use dstore_rpc::driver::{Host, Rpc, StreamEvent};
use dstore_rpc::{Code, Execution, NodeId, Status, StreamId};
use dstore_storage::snapshot::{Export, Install, InstallError};
use dstore_storage::{Engine, EngineError, RangeId};

use self::outgoing::Outgoing;
use self::receiving::Receiver;
use self::sending::Sender;
use self::staging::ReceiveError;
pub use self::staging::Staging;

/// The budget of a node that has neither a setting nor a policy.
const BYTES_PER_SECOND: u64 = 64 << 20;
/// How long a broken transfer is kept. Its frozen view and its staged files take disk space meanwhile.
const RESUME_WITHIN: Duration = Duration::from_secs(30);
/// While there are transfers, their deadlines and the core are checked at this interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Why a transfer ends that the core has given up.
const UNWANTED: &str = "the snapshot is not needed any more";
/// Interval between log lines about a snapshot in progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Limits for sending and receiving snapshots.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotLimits {
    /// Maximum bytes sent per second, by all transfers together; 0 for no limit. The cluster's policy may allow less.
    pub bytes_per_second: Option<u64>,
    /// Maximum size of a received chunk.
    pub chunk_bytes_max: usize,
}

impl SnapshotLimits {
    /// The bytes per second that both these limits and the policy allow; 0 for no limit.
    fn budget(&self, of_policy: Option<u64>) -> u64 {
        match [self.bytes_per_second, of_policy] {
            [None, None] => BYTES_PER_SECOND,
            limits => limits.into_iter().flatten().filter(|limit| *limit > 0).min().unwrap_or(0),
        }
    }
}

/// The disk work of a snapshot.
pub enum SnapshotJob {
    /// Read the next chunk of the transfer with this number.
    Export(u64, Export),
    /// Store pieces of the incoming transfer with this number.
    Stage(u64, Staging, Vec<Bytes>),
    /// Delete what was stored of a snapshot.
    Discard(Staging),
    /// Replace the data of a range with a staged snapshot. The writes belong to the same atomic step.
    Install(RangeId, Install),
}

/// The result of a [`SnapshotJob`].
pub enum SnapshotDone {
    /// The next chunk of a transfer; none at the end.
    Exported(u64, Export, Result<Option<Bytes>, EngineError>),
    /// Pieces were stored. True if the snapshot is complete.
    Staged(u64, Staging, Result<bool, ReceiveError>),
    /// A part of a snapshot was deleted.
    Discarded,
    /// A snapshot with this many records has replaced the data of a range.
    Installed(RangeId, Result<u64, EngineError>),
}

impl SnapshotJob {
    /// Continues with the same job if the engine is busy.
    pub(crate) fn run(self) -> ControlFlow<SnapshotDone, SnapshotJob> {
        ControlFlow::Break(match self {
            SnapshotJob::Export(transfer, mut export) => {
                let chunk = export.next_chunk();
                SnapshotDone::Exported(transfer, export, chunk)
            }
            SnapshotJob::Stage(number, mut staging, pieces) => {
                let result = staging.store(&pieces);
                SnapshotDone::Staged(number, staging, result)
            }
            SnapshotJob::Discard(_) => SnapshotDone::Discarded,
            SnapshotJob::Install(range, mut install) => {
                let finished = match install.prepare() {
                    Ok(()) => install.finish(&[]),
                    Err(EngineError::Busy(_)) => return ControlFlow::Continue(SnapshotJob::Install(range, install)),
                    Err(error) => Err(error.into()),
                };
                let result = match finished {
                    Ok(sum) => Ok(sum.records),
                    Err(InstallError::Engine(error)) => Err(error),
                    Err(InstallError::Chunk(error)) => Err(EngineError::Failed(error.to_string())),
                };
                SnapshotDone::Installed(range, result)
            }
        })
    }
}

/// What the driver must do for a snapshot.
pub(crate) enum Action {
    Start(SnapshotJob),
    /// Call [`Snapshots::handle_timeout`] at this time.
    SetTimer(Instant),
    /// Tell the core how a transfer has ended.
    Sent(u64, Result<(), String>),
    /// Pass a complete snapshot to the core.
    Received(Offer, Install),
    /// Tell the core that an install has ended.
    Installed(RangeId, Result<(), EngineError>),
    /// Stop the node.
    Fail(EngineError),
}

type Actions = VecDeque<Action>;

/// A snapshot that a peer offers.
pub(crate) struct Offer {
    pub(crate) from: NodeId,
    pub(crate) range: RangeId,
    /// The opening of the stream.
    pub(crate) body: Bytes,
}

/// The snapshot transfers of one node. After any input, call [`Snapshots::advance`] and carry out the actions.
pub(crate) struct Snapshots {
    limits: SnapshotLimits,
    sender: Sender,
    receiver: Receiver,
    /// Ranges whose data is being replaced, and since when.
    installing: BTreeMap<RangeId, Instant>,
    /// The times of the timers that are set, descending.
    timers: Vec<Instant>,
    actions: Actions,
}

impl Snapshots {
    pub(crate) fn new(limits: SnapshotLimits) -> Snapshots {
        let (sender, receiver) = (Sender::default(), Receiver::default());
        Snapshots { limits, sender, receiver, installing: BTreeMap::new(), timers: Vec::new(), actions: Actions::new() }
    }

    /// Begins to send a snapshot to a peer.
    pub(crate) fn send(
        &mut self,
        now: Instant,
        node: &Node<impl Engine>,
        to: NodeId,
        transfer: u64,
        body: Bytes,
        export: Export,
    ) {
        match node.range_of_transfer(transfer) {
            Some(range) => self.sender.add(transfer, Outgoing::new(now, range, to, body, export)),
            None => self.actions.push_back(Action::Sent(transfer, Err(UNWANTED.to_owned()))),
        }
    }

    /// Begins to receive a snapshot that the core has accepted.
    pub(crate) fn receive(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        stream: StreamId,
        offer: Offer,
        install: Install,
    ) {
        let staging = Staging::new(install, self.limits.chunk_bytes_max);
        self.receiver.add(rpc, now, (stream, offer), staging, &mut self.actions);
    }

    /// A peer continues the snapshot that it opened with `body`.
    pub(crate) fn resume(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        from: NodeId,
        stream: StreamId,
        body: &Bytes,
    ) {
        match self.receiver.opened_with(from, body) {
            Some(incoming) => incoming.resume(rpc, now, stream),
            None => rpc.stream_reset(now, stream, refusal(Code::Cancelled, "the start of the snapshot is gone")),
        }
    }

    /// Begins to replace the data of a range with a snapshot.
    pub(crate) fn install(&mut self, now: Instant, range: RangeId, install: Install) {
        self.installing.insert(range, now);
        self.actions.push_back(Action::Start(SnapshotJob::Install(range, install)));
    }

    /// The node is stopping: ends all transfers. A snapshot that the core has taken may still be installed.
    pub(crate) fn cancel_all(&mut self, rpc: &mut Rpc<impl Host>, now: Instant) {
        self.receiver.cancel_all(rpc, now, &mut self.actions);
        self.sender.retain(rpc, now, &mut self.actions, |_, _, _| Err("the node that sends it stops"));
    }

    pub(crate) fn set_free_bytes(&mut self, bytes: u64) {
        self.receiver.set_free_bytes(bytes);
    }

    /// The earliest timer has expired.
    pub(crate) fn handle_timeout(&mut self) {
        self.timers.pop();
    }

    pub(crate) fn handle_stream(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, event: StreamEvent) {
        self.sender.handle_stream(rpc, now, &event, &mut self.actions);
        self.receiver.handle_stream(rpc, now, event, &mut self.actions);
    }

    pub(crate) fn handle_done(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, done: SnapshotDone) {
        match done {
            SnapshotDone::Exported(transfer, export, Ok(chunk)) => self.sender.handle_read(transfer, export, chunk),
            // Data that cannot be read for a snapshot cannot be read for clients either: the node must stop.
            SnapshotDone::Exported(_, _, Err(error)) => self.actions.push_back(Action::Fail(error)),
            SnapshotDone::Staged(number, staging, result) => {
                self.receiver.handle_staged(rpc, now, (number, staging), result, &mut self.actions);
            }
            SnapshotDone::Discarded => {}
            SnapshotDone::Installed(range, result) => {
                let millis = self.installing.remove(&range).map_or(0, |since| (now - since).as_millis());
                if let Ok(records) = &result {
                    tracing::info!("range {range}: installed a snapshot of {records} records in {millis} ms");
                }
                self.actions.push_back(Action::Installed(range, result.map(drop)));
            }
        }
    }

    /// Takes every transfer as far as it can go now.
    pub(crate) fn advance(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, node: &Node<impl Engine>) {
        let Snapshots { limits, sender, receiver, timers, actions, .. } = self;
        receiver.advance(rpc, now, |offer| node.can_take_snapshot(offer.from, &offer.body), actions);
        sender.retain(rpc, now, actions, |rpc, transfer, outgoing| {
            node.range_of_transfer(transfer).ok_or(UNWANTED)?;
            outgoing.connect(rpc, now)
        });
        let wait = sender.pump(rpc, now, limits.budget(node.move_bytes_per_second()), actions);
        let at = now + wait.map_or(CHECK_INTERVAL, |wait| wait.min(CHECK_INTERVAL));
        if !(sender.is_idle() && receiver.is_idle()) && timers.last().is_none_or(|earliest| at < *earliest) {
            timers.push(at);
            actions.push_back(Action::SetTimer(at));
        }
    }

    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }
}

/// The status with which a snapshot's stream is reset.
pub(crate) fn refusal(code: Code, why: &str) -> Status {
    Status::new(code, Execution::NotExecuted, why)
}

/// How far a transfer is, for the log.
struct Progress {
    begun: Instant,
    reported: Instant,
}

impl Progress {
    fn new(now: Instant) -> Progress {
        Progress { begun: now, reported: now }
    }

    /// The MiB and the seconds so far if a log line is due.
    fn poll_report(&mut self, now: Instant, bytes: u64) -> Option<(u64, u64)> {
        (now - self.reported >= REPORT_INTERVAL).then(|| {
            self.reported = now;
            (bytes >> 20, (now - self.begun).as_secs())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lower_of_setting_and_policy_counts() {
        let budgets = |bytes_per_second| {
            [None, Some(0), Some(3), Some(1 << 30)]
                .map(|policy| SnapshotLimits { bytes_per_second, chunk_bytes_max: 1 }.budget(policy))
        };
        assert_eq!(budgets(None), [BYTES_PER_SECOND, 0, 3, 1 << 30]);
        assert_eq!(budgets(Some(0)), [0, 0, 3, 1 << 30]);
        assert_eq!(budgets(Some(5)), [5, 5, 3, 5]);
    }
}
