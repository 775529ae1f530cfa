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
//! 1. The loop never reads or writes a disk and never waits for a job. The sender is limited by stream credit, by its
//!    rate setting, and by how far it may read ahead. The receiver returns credit as a job consumes the bytes.
//! 2. Memory is bounded whatever the size of the data: the sender holds `AHEAD_CHUNKS` and one stream window, the
//!    receiver two windows and one chunk.
//! 3. Every `SendSnapshot` ends in one `handle_snapshot_sent`, however the stream ends; every `Install` in one
//!    `handle_installed`, unless the node stops first.
//!
//! On the stream, each chunk of `dstore-storage` follows its length (4 bytes, little-endian). The bytes are split into
//! pieces as credit allows, so a chunk may be larger than the stream's window.

mod receiving;
mod sending;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_node::SNAPSHOT;
use dstore_rpc::driver::{Host, Rpc, StreamEvent};
use dstore_rpc::{Code, Execution, NodeId, Status, StreamId, TraceId};
use dstore_storage::snapshot::{Export, Install, InstallError};
use dstore_storage::{EngineError, RangeId};

pub use self::receiving::Staging;
use self::receiving::{Incoming, ReceiveError};
use self::sending::Outgoing;
use crate::peers::node_text;

/// Interval between log lines about a snapshot in progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Limits for sending and receiving snapshots.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotLimits {
    /// Maximum bytes sent per second; 0 for no limit.
    pub bytes_per_second: u64,
    /// Maximum size of a received chunk.
    pub chunk_bytes_max: usize,
}

/// The disk work of a snapshot.
pub enum SnapshotJob {
    /// Read the next chunk of the transfer with this number.
    Export(u64, Export),
    /// Store pieces that have arrived on a stream.
    Stage(StreamId, Staging, Vec<Bytes>),
    /// Replace the data of a range with a staged snapshot. The writes belong to the same atomic step.
    Install(RangeId, Install),
}

/// The result of a [`SnapshotJob`].
pub enum SnapshotDone {
    /// The next chunk of a transfer; none at the end.
    Exported(u64, Export, Result<Option<Bytes>, EngineError>),
    /// Pieces were stored. True if the snapshot is complete.
    Staged(StreamId, Staging, Result<bool, ReceiveError>),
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
            SnapshotJob::Stage(stream, mut staging, pieces) => {
                let result = staging.store(&pieces);
                SnapshotDone::Staged(stream, staging, result)
            }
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
    /// Call [`Snapshots::handle_timeout`] for this transfer at this time.
    SetTimer(u64, Instant),
    /// Tell the core how a transfer has ended.
    Sent(u64, Result<(), String>),
    /// Pass a complete snapshot to the core.
    Received(Offer, Install),
    /// Tell the core that an install has ended.
    Installed(RangeId, Result<(), EngineError>),
    /// Stop the node.
    Fail(EngineError),
}

/// A snapshot that a peer offers.
pub(crate) struct Offer {
    pub(crate) from: NodeId,
    pub(crate) stream: StreamId,
    pub(crate) range: RangeId,
    /// The opening of the stream.
    pub(crate) body: Bytes,
}

/// The snapshot transfers of one node.
pub(crate) struct Snapshots {
    limits: SnapshotLimits,
    outgoing: Option<Outgoing>,
    /// At most one for each range.
    incoming: BTreeMap<StreamId, (Offer, Incoming)>,
    /// Ranges whose data is being replaced, and since when.
    installing: BTreeMap<RangeId, Instant>,
}

impl Snapshots {
    pub(crate) fn new(limits: SnapshotLimits) -> Snapshots {
        Snapshots { limits, outgoing: None, incoming: BTreeMap::new(), installing: BTreeMap::new() }
    }

    /// Begins to send a snapshot to a peer.
    pub(crate) fn send(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        to: NodeId,
        transfer: u64,
        body: Bytes,
        export: Export,
    ) -> Option<Action> {
        let Some(stream) = rpc.open_stream_raw(now, to, SNAPSHOT.number, body, TraceId(0)) else {
            return Some(Action::Sent(transfer, Err("it is no peer of this node any more".to_owned())));
        };
        let outgoing = Outgoing::new(now, to, stream, transfer, export, self.limits.bytes_per_second);
        self.outgoing.insert(outgoing).next_read(now)
    }

    /// Begins to receive a snapshot that the core has accepted.
    pub(crate) fn receive(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, offer: Offer, install: Install) {
        if let Some((&older, _)) = self.incoming.iter().find(|(_, (older, _))| older.range == offer.range) {
            self.incoming.remove(&older);
            rpc.stream_reset(now, older, refusal(Code::Cancelled, "a newer snapshot comes"));
        }
        self.incoming.insert(offer.stream, (offer, Incoming::new(now, install, self.limits.chunk_bytes_max)));
    }

    /// Begins to replace the data of a range with a snapshot.
    pub(crate) fn install(&mut self, now: Instant, range: RangeId, install: Install) -> Action {
        self.installing.insert(range, now);
        Action::Start(SnapshotJob::Install(range, install))
    }

    /// The node is stopping: ends all transfers. A snapshot that has arrived completely may still be installed.
    pub(crate) fn cancel_all(&mut self, rpc: &mut Rpc<impl Host>, now: Instant) -> Option<Action> {
        for stream in std::mem::take(&mut self.incoming).into_keys() {
            rpc.stream_reset(now, stream, refusal(Code::Cancelled, "the node that takes it stops"));
        }
        let (outgoing, why) = (self.outgoing.take()?, "the node that sends it stops");
        rpc.stream_reset(now, outgoing.stream, refusal(Code::Cancelled, why));
        Some(Action::Sent(outgoing.transfer, Err(why.to_owned())))
    }

    /// The pause of a transfer for the rate limit is over.
    pub(crate) fn handle_timeout(&mut self, now: Instant, transfer: u64) -> Option<Action> {
        self.outgoing.as_mut().filter(|outgoing| outgoing.transfer == transfer)?.resume(now)
    }

    pub(crate) fn handle_stream(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        event: StreamEvent,
    ) -> Option<Action> {
        match event {
            StreamEvent::Chunk { stream, body, end } => {
                match self.incoming.get_mut(&stream) {
                    Some((_, incoming)) => incoming.push(body, end),
                    None => rpc.stream_consumed(now, stream, body.len()),
                }
                self.stage(rpc, now, stream)
            }
            StreamEvent::Writable(_) => self.outgoing.as_mut()?.pump(rpc, now),
            StreamEvent::Closed(stream, result) => {
                self.incoming.remove(&stream);
                let outgoing = self.outgoing.take_if(|outgoing| outgoing.stream == stream)?;
                Some(Action::Sent(outgoing.transfer, result.map_err(|status| status.to_string())))
            }
        }
    }

    pub(crate) fn handle_done(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, done: SnapshotDone) -> Option<Action> {
        match done {
            SnapshotDone::Exported(transfer, export, chunk) => {
                let outgoing = self.outgoing.as_mut().filter(|outgoing| outgoing.transfer == transfer)?;
                match chunk {
                    Ok(chunk) => outgoing.add(now, export, chunk),
                    // Data that cannot be read for a snapshot cannot be read for clients either: the node must stop.
                    Err(error) => return Some(Action::Fail(error)),
                }
                outgoing.pump(rpc, now)
            }
            SnapshotDone::Staged(stream, staging, Ok(false)) => {
                self.incoming.get_mut(&stream)?.1.give_back(staging);
                self.stage(rpc, now, stream)
            }
            SnapshotDone::Staged(stream, staging, Ok(true)) => {
                let (offer, _) = self.incoming.remove(&stream)?;
                // The acknowledgement. It fails only if the sender has disconnected; it will send the snapshot again if needed.
                let _ = rpc.stream_end(now, stream);
                Some(Action::Received(offer, staging.into_install()))
            }
            SnapshotDone::Staged(stream, _, Err(error)) => self.refuse(rpc, now, stream, error),
            SnapshotDone::Installed(range, result) => {
                let millis = self.installing.remove(&range).map_or(0, |since| (now - since).as_millis());
                if let Ok(records) = &result {
                    tracing::info!("range {range}: installed a snapshot of {records} records in {millis} ms");
                }
                Some(Action::Installed(range, result.map(drop)))
            }
        }
    }

    /// Starts a job that stores the received pieces, unless one is running. This returns credit to the sender.
    fn stage(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, stream: StreamId) -> Option<Action> {
        let (offer, incoming) = self.incoming.get_mut(&stream)?;
        match incoming.next_job(rpc, now, offer) {
            Ok(job) => job.map(Action::Start),
            Err(error) => self.refuse(rpc, now, stream, error),
        }
    }

    fn refuse(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        stream: StreamId,
        why: ReceiveError,
    ) -> Option<Action> {
        if let Some((Offer { from, range, .. }, _)) = self.incoming.remove(&stream) {
            let is_local = matches!(why, ReceiveError::Install(InstallError::Engine(_)));
            let code = if is_local { Code::Overloaded } else { Code::InvalidRequest };
            tracing::warn!("range {range}: the snapshot of node {} is refused: {why}", node_text(from));
            rpc.stream_reset(now, stream, refusal(code, &why.to_string()));
        }
        // After any other error the existing data is unchanged, and the node continues.
        let ReceiveError::Install(InstallError::Engine(error @ EngineError::Failed(_))) = why else { return None };
        Some(Action::Fail(error))
    }
}

/// The status with which a snapshot's stream is reset.
pub(crate) fn refusal(code: Code, why: &str) -> Status {
    Status::new(code, Execution::NotExecuted, why)
}

/// How far a transfer is, for the log.
struct Progress {
    bytes: u64,
    begun: Instant,
    reported: Instant,
}

impl Progress {
    fn new(now: Instant) -> Progress {
        Progress { bytes: 0, begun: now, reported: now }
    }

    /// Counts bytes. Returns the MiB and the seconds so far if a log line is due.
    fn add(&mut self, now: Instant, bytes: usize) -> Option<(u64, u64)> {
        self.bytes += bytes as u64;
        (now - self.reported >= REPORT_INTERVAL).then(|| {
            self.reported = now;
            (self.bytes >> 20, (now - self.begun).as_secs())
        })
    }
}
