//! [`Receiver`]: all incoming snapshots. The loop queues pieces as they arrive, and a job stores them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_node::{SNAPSHOT, is_urgent_snapshot};
use dstore_rpc::driver::{Host, Rpc, StreamEvent};
use dstore_rpc::{Code, NodeId, Status, StreamId};
use dstore_storage::EngineError;
use dstore_storage::snapshot::InstallError;

use super::staging::{ReceiveError, Staging};
use super::{Action, Actions, Offer, Progress, RESUME_WITHIN, SnapshotJob, refusal};
use crate::peers::node_text;

/// Snapshots that a node receives at a time, besides urgent ones.
const INCOMING_MAX: usize = 6;
/// A complete snapshot waits so long for a split, a merge or a drop that is in its way. That is cheaper than another transfer.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// See the [module](self).
#[derive(Default)]
pub(super) struct Receiver {
    /// By their numbers; at most one for each range.
    transfers: BTreeMap<u64, Incoming>,
    last_number: u64,
    /// The free space on the disk, if it was measured.
    free_bytes: Option<u64>,
}

/// A snapshot being received.
pub(super) struct Incoming {
    offer: Offer,
    /// The space that it has asked for.
    room_bytes: u64,
    /// Its stream, or when that broke.
    stream: Result<StreamId, Instant>,
    /// None while a job has it.
    staging: Option<Staging>,
    /// Bytes that were given to jobs. A new stream continues here.
    offset: u64,
    /// Pieces of the current stream behind `offset`. Bounded by its window.
    pieces: Vec<Bytes>,
    /// Whether the sender has ended the current stream.
    is_ended: bool,
    completed_at: Option<Instant>,
    progress: Progress,
}

impl Receiver {
    pub(super) fn is_idle(&self) -> bool {
        self.transfers.is_empty()
    }

    pub(super) fn set_free_bytes(&mut self, bytes: u64) {
        self.free_bytes = Some(bytes);
    }

    /// Begins a transfer, unless there are too many or it does not fit.
    pub(super) fn add(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        (stream, offer): (StreamId, Offer),
        staging: Staging,
        out: &mut Actions,
    ) {
        let room_bytes = SNAPSHOT.decode(offer.body.clone()).map_or(0, |opening| opening.room_bytes);
        let is_full = self.transfers.len() >= INCOMING_MAX;
        let older = self.find(|other| other.offer.range == offer.range);
        if let Some(number) = older.or_else(|| self.find(|other| is_full && other.stream.is_err())) {
            self.end(rpc, now, number, refusal(Code::Cancelled, "a newer snapshot comes"), out);
        }
        if let Some(why) = self.objection(room_bytes).filter(|_| !is_urgent_snapshot(offer.range)) {
            rpc.stream_reset(now, stream, refusal(Code::Overloaded, &why));
            return out.push_back(Action::Start(SnapshotJob::Discard(staging)));
        }
        self.last_number += 1;
        let incoming = Incoming {
            offer,
            room_bytes,
            stream: Ok(stream),
            staging: Some(staging),
            offset: 0,
            pieces: Vec::new(),
            is_ended: false,
            completed_at: None,
            progress: Progress::new(now),
        };
        self.transfers.insert(self.last_number, incoming);
    }

    fn objection(&self, room_bytes: u64) -> Option<String> {
        if self.transfers.len() >= INCOMING_MAX {
            return Some(format!("this node receives {INCOMING_MAX} snapshots already"));
        }
        let promised = self.transfers.values().map(|other| other.room_bytes.saturating_sub(other.offset));
        let left = promised.fold(self.free_bytes?, u64::saturating_sub);
        (room_bytes > left).then(|| {
            format!("the snapshot does not fit: it has {} MiB, and {} MiB are left", room_bytes >> 20, left >> 20)
        })
    }

    /// The transfer with this opening. That names term and number of a snapshot, so it fits no other.
    pub(super) fn opened_with(&mut self, from: NodeId, body: &Bytes) -> Option<&mut Incoming> {
        self.transfers.values_mut().find(|incoming| incoming.offer.from == from && incoming.offer.body == body)
    }

    /// Ignores the streams of others.
    pub(super) fn handle_stream(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        event: StreamEvent,
        out: &mut Actions,
    ) {
        let (StreamEvent::Chunk { stream, .. } | StreamEvent::Writable(stream) | StreamEvent::Closed(stream, _)) =
            event;
        let Some((&number, incoming)) = self.transfers.iter_mut().find(|(_, it)| it.stream == Ok(stream)) else {
            return;
        };
        match event {
            StreamEvent::Chunk { body, end, .. } => {
                incoming.is_ended |= end;
                incoming.pieces.extend(Some(body).filter(|piece| !piece.is_empty()));
            }
            StreamEvent::Closed(_, Err(status)) if status.code == Code::Unavailable => incoming.set_stream(Err(now)),
            StreamEvent::Closed(_, Err(status)) => self.end(rpc, now, number, status, out),
            // A stream ends well only after the acknowledgement.
            StreamEvent::Closed(_, Ok(())) | StreamEvent::Writable(_) => {}
        }
    }

    /// A job has stored pieces. `result` is true if the snapshot is complete.
    pub(super) fn handle_staged(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        (number, staging): (u64, Staging),
        result: Result<bool, ReceiveError>,
        out: &mut Actions,
    ) {
        if let Some(incoming) = self.transfers.get_mut(&number) {
            incoming.staging = Some(staging);
            incoming.completed_at = matches!(result, Ok(true)).then_some(now);
        } else {
            out.push_back(Action::Start(SnapshotJob::Discard(staging)));
        }
        if let Err(error) = result {
            self.refuse(rpc, now, number, error, out);
        }
    }

    /// Stores what has arrived, hands over complete snapshots that the core `can_take`, and drops those that stay broken.
    pub(super) fn advance(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        can_take: impl Fn(&Offer) -> bool,
        out: &mut Actions,
    ) {
        let mut next = 0;
        while let Some((&number, incoming)) = self.transfers.range_mut(next..).next() {
            next = number + 1;
            if let Some(since) = incoming.completed_at {
                if can_take(&incoming.offer) || now - since >= HOLD_MAX {
                    out.extend(self.transfers.remove(&number).and_then(|incoming| incoming.acknowledge(rpc, now)));
                }
            } else if incoming.stream.is_err_and(|since| now - since >= RESUME_WITHIN) {
                self.end(rpc, now, number, refusal(Code::Cancelled, "the sender is gone"), out);
            } else {
                match incoming.next_job(rpc, now, number) {
                    Ok(job) => out.extend(job.map(Action::Start)),
                    Err(error) => self.refuse(rpc, now, number, error, out),
                }
            }
        }
    }

    pub(super) fn cancel_all(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, out: &mut Actions) {
        while let Some(&number) = self.transfers.keys().next() {
            self.end(rpc, now, number, refusal(Code::Cancelled, "the node that takes it stops"), out);
        }
    }

    fn find(&self, is_wanted: impl Fn(&Incoming) -> bool) -> Option<u64> {
        self.transfers.iter().find(|(_, incoming)| is_wanted(incoming)).map(|(number, _)| *number)
    }

    fn refuse(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, number: u64, why: ReceiveError, out: &mut Actions) {
        if let Some(Incoming { offer, .. }) = self.transfers.get(&number) {
            let is_local = matches!(why, ReceiveError::Install(InstallError::Engine(_)));
            let code = if is_local { Code::Overloaded } else { Code::InvalidRequest };
            tracing::warn!("range {}: the snapshot of node {} is refused: {why}", offer.range, node_text(offer.from));
            self.end(rpc, now, number, refusal(code, &why.to_string()), out);
        }
        // After any other error the existing data is unchanged, and the node continues.
        if let ReceiveError::Install(InstallError::Engine(error @ EngineError::Failed(_))) = why {
            out.push_back(Action::Fail(error));
        }
    }

    fn end(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, number: u64, status: Status, out: &mut Actions) {
        let Some(incoming) = self.transfers.remove(&number) else { return };
        if let Ok(stream) = incoming.stream {
            rpc.stream_reset(now, stream, status);
        }
        out.extend(incoming.staging.map(|staging| Action::Start(SnapshotJob::Discard(staging))));
    }
}

impl Incoming {
    /// Continues on a new stream.
    pub(super) fn resume(&mut self, rpc: &mut Rpc<impl Host>, now: Instant, stream: StreamId) {
        // The sender may be the first to notice a break.
        if let Ok(older) = self.stream {
            rpc.stream_reset(now, older, refusal(Code::Cancelled, "the snapshot continues on another stream"));
        }
        self.set_stream(Ok(stream));
        // After a failure, the stream ends or the sender gives up.
        let _ = rpc.stream_send(now, stream, Bytes::copy_from_slice(&self.offset.to_le_bytes()));
    }

    fn set_stream(&mut self, stream: Result<StreamId, Instant>) {
        (self.stream, self.pieces, self.is_ended) = (stream, Vec::new(), false);
    }

    /// The job that stores the waiting pieces, unless one is running. This returns credit to the sender. Fails if the stream ended
    /// before the snapshot was complete.
    fn next_job(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        number: u64,
    ) -> Result<Option<SnapshotJob>, ReceiveError> {
        let (Ok(stream), Some(staging)) = (self.stream, &self.staging) else { return Ok(None) };
        if self.pieces.is_empty() {
            return if self.is_ended { Err(ReceiveError::CutShort { next: staging.next_number() }) } else { Ok(None) };
        }
        let bytes = self.pieces.iter().map(Bytes::len).sum();
        rpc.stream_consumed(now, stream, bytes);
        self.offset += bytes as u64;
        if let Some((mib, seconds)) = self.progress.poll_report(now, self.offset) {
            let (range, from) = (self.offer.range, node_text(self.offer.from));
            tracing::info!("range {range}: {mib} MiB of a snapshot taken in from node {from} in {seconds} s");
        }
        Ok(self.staging.take().map(|staging| SnapshotJob::Stage(number, staging, std::mem::take(&mut self.pieces))))
    }

    fn acknowledge(self, rpc: &mut Rpc<impl Host>, now: Instant) -> Option<Action> {
        if let Ok(stream) = self.stream {
            // A sender that has disconnected learns the result from consensus.
            let _ = rpc.stream_end(now, stream);
        }
        Some(Action::Received(self.offer, self.staging?.into_install()))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any instant will do
mod tests {
    use dstore_storage::RangeId;

    use super::*;

    #[test]
    fn space_that_other_snapshots_still_need_is_not_free_and_their_number_is_bounded() {
        let incoming = |room_bytes, offset| {
            let (offer, now) = (Offer { from: NodeId(1), range: RangeId(3), body: Bytes::new() }, Instant::now());
            let (stream, pieces, progress) = (Err(now), Vec::new(), Progress::new(now));
            Incoming {
                offer,
                room_bytes,
                stream,
                staging: None,
                offset,
                pieces,
                is_ended: false,
                completed_at: None,
                progress,
            }
        };
        let mut receiver = Receiver::default();
        assert_eq!(receiver.objection(u64::MAX), None, "nothing is measured");
        receiver.set_free_bytes(100);
        receiver.transfers.insert(0, incoming(50, 20));
        assert!(receiver.objection(70).is_none() && receiver.objection(71).unwrap().contains("does not fit"));
        for number in 1..INCOMING_MAX as u64 {
            assert_eq!(receiver.objection(0), None);
            receiver.transfers.insert(number, incoming(u64::MAX, 0));
        }
        assert!(receiver.objection(0).is_some());
    }
}
