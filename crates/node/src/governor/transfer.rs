//! Snapshots: a follower that needs entries the log no longer has gets the data instead.
//!
//! ```text
//!  leader                                                    follower
//!  Ready::snapshots_wanted                                   offer_snapshot ──> Install, taken in beside the data
//!  freeze, read what is applied in it                        handle_snapshot ──> Raft::step
//!  Raft::snapshot_produced ──> Output::SendSnapshot ═chunks═>  └─ accepted: Output::Install, log writes held back
//!  handle_snapshot_sent                                      handle_installed ──> replica as the data has it, writes go on
//! ```
//!
//! What must hold:
//!
//! 1. A snapshot's position is read from the same frozen state as its data.
//! 2. From the moment consensus accepts a snapshot until its data is installed, nothing is applied to or logged for the
//!    range. The log restarts after the data is in place, never before: a crash in between leaves data ahead of the
//!    log, which is a normal start.
//! 3. A node sends one snapshot at a time, and a range receives one at a time.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{Body, Configuration, NodeId, SnapshotMeta};
use dstore_range::{Applied, entry_id, spans_of};
use dstore_rpc::{Code, Execution, Status};
use dstore_storage::layout::local;
use dstore_storage::snapshot::{Export, Install, Spans};
use dstore_storage::{Engine, RangeId};
use dstore_wire::messages::SnapshotOpening;
use dstore_wire::{Now, RaftBody, planted};
use prost::Message as _;

use super::Governor;
use crate::NodeError;
use crate::output::Output;
use crate::transfer::Transfer;

/// Delay before a failed snapshot is sent again.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

impl<E: Engine> Governor<E> {
    /// A follower needs entries that the log no longer has.
    pub(crate) fn snapshot_wanted(&mut self, now: Now, range: RangeId, to: NodeId) -> Result<(), NodeError> {
        if !self.transfers.wanted.contains(&(range, to)) {
            self.transfers.wanted.push_back((range, to));
        }
        self.next_snapshot(now)
    }

    /// Begins to send the next snapshot in the queue.
    pub(crate) fn next_snapshot(&mut self, now: Now) -> Result<(), NodeError> {
        if self.transfers.not_before.is_some_and(|time| now.mono < time) {
            return Ok(());
        }
        while self.transfers.current.is_none()
            && let Some((range, to)) = self.transfers.wanted.pop_front()
        {
            if self.disk.try_snapshot(now.mono, range, to.0) {
                self.produce_snapshot(range, to)?;
            } else if let Some(here) = self.ranges.get_mut(range) {
                // The follower would refuse it now; it asks again later.
                here.snapshot_sent(to, false);
            }
        }
        Ok(())
    }

    #[cfg_attr(not(feature = "planted"), allow(clippy::unused_self))]
    fn spans_to_send(&self, range: RangeId) -> Spans {
        if planted!(self, RequestsStayBehind) {
            let requests = [0, u64::MAX].map(|bound| Bytes::from(local::request_bound(range, bound, bound)));
            let spans = spans_of(range);
            let [before, behind] = requests;
            let around = spans.iter().flat_map(|span| {
                let halves = [span.start.clone()..before.clone(), behind.clone()..span.end.clone()];
                if span.contains(&before) { halves.to_vec() } else { vec![span.clone()] }
            });
            return Spans::new(around.collect()).expect("they ascend");
        }
        spans_of(range)
    }

    fn produce_snapshot(&mut self, range: RangeId, to: NodeId) -> Result<(), NodeError> {
        // Applied entries are committed, so a leader that does not serve yet may send them too. A follower ignores a
        // snapshot from a node that no longer leads.
        let spans = self.spans_to_send(range);
        let Some(here) = self.ranges.get_mut(range) else { return Ok(()) };
        if planted!(self, DropSnapshotWish) && here.serving().is_none() {
            return Ok(());
        }
        self.transfers.last_id += 1;
        let id = self.transfers.last_id;
        let export = Export::begin(&self.engine, id, spans);
        let mut applied = Applied::decode(export.reader().get(&Applied::key(range))?.as_deref())?;
        if planted!(self, SnapshotAtFlushed) {
            applied = Applied::decode(self.engine.get_persisted(&Applied::key(range))?.as_deref())?;
        }
        let members = export.reader().get(&local::members_key(range))?;
        let configuration = members.and_then(|stored| Configuration::decode(&stored).ok());
        let meta = SnapshotMeta {
            last: entry_id(applied.position),
            configuration: configuration.ok_or(NodeError::Members { range })?,
        };
        if here.snapshot_produced(to, meta) {
            tracing::info!("range {range}: sending node {:016x} a snapshot at entry {}", to.0, applied.position);
            self.transfers.current = Some(Transfer { id, range, to, export: Some(export) });
        }
        Ok(())
    }

    /// Consensus has produced the message that opens the snapshot's stream.
    pub(crate) fn snapshot_ready(&mut self, range: RangeId, to: NodeId, raft: Bytes) {
        let current = self.transfers.current.as_mut().filter(|current| current.range == range && current.to == to);
        let Some((id, export)) = current.and_then(|current| Some((current.id, current.export.take()?))) else {
            return;
        };
        let body = SnapshotOpening { raft, id }.encode_to_vec().into();
        self.outputs.push_back(Output::SendSnapshot { to, transfer: id, body, export });
    }

    /// The receiver has stored the whole snapshot, or the transfer failed.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub(crate) fn handle_snapshot_sent(
        &mut self,
        now: Now,
        transfer: u64,
        result: Result<(), String>,
    ) -> Result<(), NodeError> {
        let Some(Transfer { range, to, .. }) = self.transfers.current.take_if(|current| current.id == transfer) else {
            return Ok(());
        };
        if let Some(here) = self.ranges.get_mut(range) {
            match result {
                Ok(()) => {
                    tracing::info!("range {range}: node {:016x} has the snapshot", to.0);
                    here.snapshot_sent(to, true);
                }
                Err(why) => {
                    tracing::warn!("range {range}: node {:016x} did not get the snapshot: {why}", to.0);
                    here.snapshot_sent(to, false);
                    self.transfers.not_before = Some(now.mono + AGAIN_AFTER);
                }
            }
        }
        self.next_snapshot(now)
    }

    /// A peer wants to send a snapshot; its stream begins with `body`. The chunks go into the returned `Install`, off the loop.
    ///
    /// # Errors
    ///
    /// The snapshot is not wanted now, is invalid, or there is no disk space for it.
    pub(crate) fn offer_snapshot(
        &mut self,
        from: dstore_rpc::NodeId,
        body: &Bytes,
    ) -> Result<(RangeId, Install), Status> {
        let refuse = |code, message: String| Status::new(code, Execution::NotExecuted, message);
        if !self.hears(from) {
            return Err(refuse(Code::InvalidRequest, "only members send snapshots".to_owned()));
        }
        let Some((opening, range, _)) = self.snapshot_message(from, body) else {
            return Err(refuse(Code::InvalidRequest, "a snapshot's opening cannot be read".to_owned()));
        };
        let Some(here) = self.ranges.get(range) else {
            return Err(refuse(Code::InvalidRequest, format!("there is no range {range} here")));
        };
        if here.is_being_replaced() {
            mark!(SnapshotRefusedBusy);
            return Err(refuse(Code::Overloaded, format!("range {range} is being replaced by a snapshot already")));
        }
        if !self.takes_snapshots() {
            mark!(SnapshotRefusedFull);
            return Err(refuse(Code::Overloaded, "the disk of this node is nearly full".to_owned()));
        }
        let spans = self.spans_to_send(range);
        let install = self.ranges.get_mut(range).map(|here| here.offer_snapshot(opening.id, spans));
        match install {
            Some(Ok(install)) => Ok((range, install)),
            Some(Err(error)) => Err(refuse(Code::Overloaded, error.to_string())),
            None => Err(refuse(Code::InvalidRequest, format!("there is no range {range} here"))),
        }
    }

    /// A snapshot has arrived completely. `body` is the opening of its stream; `install` holds its data.
    pub(crate) fn handle_snapshot(&mut self, now: Now, from: dstore_rpc::NodeId, body: &Bytes, install: Install) {
        let Some((_, range, (meta, message))) = self.snapshot_message(from, body) else { return };
        if let Some(here) = self.ranges.get_mut(range) {
            here.handle_snapshot(now.mono, &meta, message, install);
        }
    }

    fn snapshot_message(
        &self,
        from: dstore_rpc::NodeId,
        body: &Bytes,
    ) -> Option<(SnapshotOpening, RangeId, (SnapshotMeta, dstore_raft::Message))> {
        let opening = SnapshotOpening::decode(body.clone()).ok()?;
        let raft = RaftBody::decode(opening.raft.clone()).ok()?;
        let range = RangeId(raft.range);
        let message = raft.message(from, self.identity.node)?;
        let Body::Snapshot(meta) = &message.body else { return None };
        let meta = SnapshotMeta::clone(meta);
        Some((opening, range, (meta, message)))
    }

    /// Whether this node is sending a snapshot of a range to another node.
    pub(crate) fn sends_snapshot_to(&self, range: RangeId, node: u64) -> bool {
        self.transfers.current.as_ref().is_some_and(|current| current.range == range && current.to.0 == node)
    }
}
