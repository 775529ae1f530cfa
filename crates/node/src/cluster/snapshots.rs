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
//! 3. A node sends a bounded number of snapshots at a time, and a range receives one at a time. No receiver gets all places.
//! 4. A snapshot of keys is not older than its receiver's membership. Otherwise a merge might follow it that has not waited for this node.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{Body, Message, NodeId, ProgressState, SnapshotMeta, Time};
use dstore_range::{Applied, LIBRARY_RANGE, SYSTEM_RANGE, Shape, entry_id, spans_of};
use dstore_rpc::{Code, Execution, Status};
use dstore_storage::layout::local;
use dstore_storage::snapshot::{Export, Install, Spans};
use dstore_storage::{Engine, RangeId};
use dstore_wire::messages::SnapshotOpening;
use dstore_wire::{RaftBody, planted};
use prost::Message as _;

use super::health::{Disks, Space};
use crate::output::Output;
use crate::ranges::Ranges;
use crate::{NodeError, metadata};

/// Delay before a failed snapshot is sent again.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// A receiver with so many failures within that time gets nothing else either. Each attempt freezes the engine and reads ahead.
const FAILURES_MAX: usize = 8;
/// Snapshots that a node sends at a time. Urgent ones have as many places of their own.
const SENDING_MAX: usize = 6;
/// The same for one receiver.
const SENDING_TO_ONE_MAX: usize = 2;
/// Interval between snapshots for a node with low space.
const SNAPSHOT_INTERVAL_LOW: Duration = Duration::from_secs(10);

/// Whether the snapshots of a range never wait for those of keys. They are small, and a node cannot serve without them.
pub fn is_urgent_snapshot(range: RangeId) -> bool {
    range == SYSTEM_RANGE || range == LIBRARY_RANGE
}

/// A snapshot that is being sent.
#[derive(Debug)]
struct Transfer {
    range: RangeId,
    to: NodeId,
    /// Its data, and its opening without the consensus message, until the driver takes them.
    unsent: Option<(Export, SnapshotOpening)>,
}

impl Transfer {
    /// False after a change of leader, a merge, or a move that was withdrawn.
    fn is_wanted(&self, ranges: &Ranges<impl Engine>) -> bool {
        let peers = ranges.get(self.range).map(|replica| replica.status().peers).unwrap_or_default();
        peers.iter().any(|peer| peer.id == self.to && matches!(peer.state, ProgressState::SnapshotSent { .. }))
    }
}

/// The queue of outgoing snapshots.
#[derive(Debug, Default)]
pub(crate) struct SnapshotQueue {
    /// Followers that wait for a snapshot, in order.
    waiting: VecDeque<(RangeId, NodeId)>,
    /// By their ids.
    sending: BTreeMap<u64, Transfer>,
    last_id: u64,
    /// The recent failures for each receiver.
    failures: BTreeMap<NodeId, Vec<(RangeId, Time)>>,
    /// When followers with low space were last sent a snapshot.
    tried_at: BTreeMap<(RangeId, NodeId), Time>,
}

impl SnapshotQueue {
    /// A follower needs entries that the log no longer has.
    pub(super) fn push(&mut self, range: RangeId, to: NodeId) {
        if !self.waiting.contains(&(range, to)) {
            self.waiting.push_back((range, to));
        }
    }

    /// The range and the receiver of each snapshot that is being sent.
    pub(crate) fn sending(&self) -> impl Iterator<Item = (RangeId, NodeId)> {
        self.sending.values().map(|transfer| (transfer.range, transfer.to))
    }

    pub(crate) fn range_of(&self, id: u64) -> Option<RangeId> {
        self.sending.get(&id).map(|transfer| transfer.range)
    }

    /// Gives up the snapshots that are of no use any more, and begins those that have a place.
    pub(super) fn advance(
        &mut self,
        now: Time,
        disks: &Disks,
        ranges: &mut Ranges<impl Engine>,
    ) -> Result<(), NodeError> {
        self.sending.retain(|_, transfer| transfer.is_wanted(ranges));
        while let Some((range, to)) = self.pop(now) {
            if self.may_try(now, (range, to), disks.peer_space(now, to)) {
                self.produce(range, to, ranges)?;
            } else if let Some(replica) = ranges.get_mut(range) {
                // The follower would refuse it now; it asks again later.
                replica.snapshot_sent(to, false);
            }
        }
        Ok(())
    }

    /// Takes the first waiting follower that has a place.
    fn pop(&mut self, now: Time) -> Option<(RangeId, NodeId)> {
        self.failures.retain(|_, failures| {
            failures.retain(|(_, at)| now.since(*at) < RETRY_AFTER);
            !failures.is_empty()
        });
        self.waiting.remove(self.waiting.iter().position(|&(range, to)| self.has_place(range, to))?)
    }

    fn has_place(&self, range: RangeId, to: NodeId) -> bool {
        let is_urgent = is_urgent_snapshot(range);
        let rivals = || self.sending().filter(|(other, _)| is_urgent_snapshot(*other) == is_urgent);
        let failures = self.failures.get(&to).map_or(&[][..], Vec::as_slice);
        rivals().count() < SENDING_MAX
            && rivals().filter(|(_, other)| *other == to).count() < SENDING_TO_ONE_MAX
            && failures.iter().all(|(failed, _)| *failed != range)
            && (is_urgent || failures.len() < FAILURES_MAX)
    }

    /// Whether to send a node a snapshot now. With low space it is tried now and then: after deletes it may be small, and
    /// nothing else removes that node's old data.
    fn may_try(&mut self, now: Time, follower: (RangeId, NodeId), space: Space) -> bool {
        self.tried_at.retain(|_, at| now.since(*at) < SNAPSHOT_INTERVAL_LOW);
        let tries_anyway = space == Space::Low && !self.tried_at.contains_key(&follower);
        if tries_anyway {
            self.tried_at.insert(follower, now);
        }
        space == Space::Ample || tries_anyway
    }

    fn produce(&mut self, range: RangeId, to: NodeId, ranges: &mut Ranges<impl Engine>) -> Result<(), NodeError> {
        // Applied entries are committed, so a leader that does not serve yet may send them too. A follower ignores a
        // snapshot from a node that no longer leads.
        if planted!(ranges, DropSnapshotWish) && ranges.served_mut(range).is_none() {
            return Ok(());
        }
        // While the follower has waited, the range may have moved away, and may be coming back as an empty replica.
        let Some(leader) = ranges.get(range).filter(|replica| replica.leads()) else { return Ok(()) };
        let shape = leader.shape().cloned();
        self.last_id += 1;
        let export = Export::begin(
            ranges.engine(),
            self.last_id,
            spans(range, shape.as_ref(), planted!(ranges, RequestsStayBehind)),
        );
        let mut applied = metadata::applied(export.reader(), range)?;
        if planted!(ranges, SnapshotAtFlushed) {
            applied = Applied::decode(ranges.engine().get_persisted(&Applied::key(range))?.as_deref())?;
        }
        let configuration = metadata::members(export.reader(), range)?.ok_or(NodeError::Members { range })?;
        if range != SYSTEM_RANGE && !configuration.is_member(to) {
            ranges.get_mut(range).into_iter().for_each(|replica| replica.snapshot_sent(to, false));
            return Ok(());
        }
        // The size ignores compression. A move can go elsewhere, but a voter must get its chance to catch up.
        let is_move = shape.is_some() && !configuration.is_voter(to);
        let room_bytes = ranges.get(range).filter(|_| is_move).and_then(|replica| replica.data_bytes()).unwrap_or(0);
        let meta = SnapshotMeta { last: entry_id(applied.position), configuration };
        if ranges.get_mut(range).is_some_and(|replica| replica.snapshot_produced(to, meta)) {
            tracing::info!("range {range}: sending node {:016x} a snapshot at entry {}", to.0, applied.position);
            let (id, span) = (self.last_id, shape.as_ref().map(Shape::encode));
            let opening = SnapshotOpening { raft: Bytes::new(), id, span, room_bytes };
            self.sending.insert(id, Transfer { range, to, unsent: Some((export, opening)) });
        }
        Ok(())
    }

    /// Consensus has produced the message that opens the snapshot's stream.
    pub(super) fn handle_ready(&mut self, range: RangeId, to: NodeId, raft: Bytes) -> Option<Output> {
        let (&id, transfer) = self.sending.iter_mut().find(|(_, it)| (it.range, it.to) == (range, to))?;
        let (export, opening) = transfer.unsent.take()?;
        let body = SnapshotOpening { raft, ..opening }.encode_to_vec().into();
        Some(Output::SendSnapshot { to, transfer: id, body, export })
    }

    /// The receiver has stored the whole snapshot, or the transfer failed.
    pub(super) fn handle_sent(
        &mut self,
        now: Time,
        id: u64,
        result: Result<(), String>,
        ranges: &mut Ranges<impl Engine>,
    ) {
        let Some(Transfer { range, to, .. }) = self.sending.remove(&id) else { return };
        let Some(replica) = ranges.get_mut(range) else { return };
        replica.snapshot_sent(to, result.is_ok());
        if let Err(why) = result {
            tracing::warn!("range {range}: node {:016x} did not get the snapshot: {why}", to.0);
            self.failures.entry(to).or_default().push((range, now));
        } else {
            tracing::info!("range {range}: node {:016x} has the snapshot", to.0);
        }
    }
}

/// The opening of a snapshot that a peer sends.
pub(crate) struct IncomingSnapshot {
    id: u64,
    range: RangeId,
    shape: Option<Shape>,
    meta: SnapshotMeta,
    message: Message,
}

impl IncomingSnapshot {
    pub(crate) fn decode(from: NodeId, to: NodeId, body: &Bytes) -> Option<IncomingSnapshot> {
        let SnapshotOpening { raft, id, span, .. } = SnapshotOpening::decode(body.clone()).ok()?;
        let shape = match span {
            Some(stored) => Some(Shape::decode(&stored)?),
            None => None,
        };
        let raft = RaftBody::decode(raft).ok()?;
        let (range, message) = (RangeId(raft.range), raft.message(from, to)?);
        let Body::Snapshot(meta) = &message.body else { return None };
        Some(IncomingSnapshot { id, range, shape, meta: SnapshotMeta::clone(meta), message })
    }

    /// Prepares to store the chunks, or refuses them.
    pub(crate) fn accept(self, space: Space, ranges: &mut Ranges<impl Engine>) -> Result<(RangeId, Install), Status> {
        let refuse = |code, message: String| Status::new(code, Execution::NotExecuted, message);
        let (range, spans) = (self.range, spans(self.range, self.shape.as_ref(), planted!(ranges, RequestsStayBehind)));
        if let Some(why) = ranges.objection_to_snapshot(range, self.shape.as_ref()) {
            return Err(refuse(Code::Overloaded, why));
        }
        let Some(replica) = ranges.get_mut(range) else {
            return Err(refuse(Code::InvalidRequest, format!("there is no range {range} here")));
        };

        if replica.is_being_replaced() {
            mark!(SnapshotRefusedBusy);
            return Err(refuse(Code::Overloaded, format!("range {range} is being replaced by a snapshot already")));
        }
        // With low space, a second copy of the data may still fit. The engine ends a snapshot that does not.
        if space == Space::Critical {
            mark!(SnapshotRefusedFull);
            return Err(refuse(Code::Overloaded, "the disk of this node is nearly full".to_owned()));
        }
        let install = replica.offer_snapshot(self.id, spans);
        Ok((range, install.map_err(|error| refuse(Code::Overloaded, error.to_string()))?))
    }

    pub(crate) fn fits(&self, ranges: &Ranges<impl Engine>) -> bool {
        ranges.objection_to_snapshot(self.range, self.shape.as_ref()).is_none()
    }

    /// Gives the complete snapshot to its range, unless the replicas have changed meanwhile so that it no longer fits.
    pub(crate) fn deliver(self, now: Time, install: Install, ranges: &mut Ranges<impl Engine>) {
        if self.fits(ranges)
            && let Some(replica) = ranges.get_mut(self.range).filter(|replica| !replica.is_being_replaced())
        {
            replica.handle_snapshot(now, (&self.meta, self.shape.as_ref()), self.message, install);
            ranges.expect_install(self.range, self.shape);
        }
    }
}

/// The spans in a range's snapshot. Only a planted bug omits the request records.
fn spans(range: RangeId, shape: Option<&Shape>, omits_requests: bool) -> Spans {
    if omits_requests {
        let requests = [0, u64::MAX].map(|bound| Bytes::from(local::request_bound(range, bound, bound)));
        let spans = spans_of(range, shape);
        let [before, behind] = requests;
        let around = spans.iter().flat_map(|span| {
            let halves = [span.start.clone()..before.clone(), behind.clone()..span.end.clone()];
            if span.contains(&before) { halves.to_vec() } else { vec![span.clone()] }
        });
        return Spans::new(around.collect()).expect("they ascend");
    }
    spans_of(range, shape)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::testing::{NOW, empty_replicas};

    /// Adds followers as (range, node), and returns all that get a place.
    fn begun(queue: &mut SnapshotQueue, now: Time, followers: &[(u64, u64)]) -> Vec<(u64, u64)> {
        followers.iter().for_each(|&(range, to)| queue.push(RangeId(range), NodeId(to)));
        let begin = || {
            let (range, to) = queue.pop(now)?;
            queue.last_id += 1;
            queue.sending.insert(queue.last_id, Transfer { range, to, unsent: None });
            Some((range.0, to.0))
        };
        std::iter::from_fn(begin).collect()
    }

    #[test]
    fn a_follower_that_has_waited_longer_than_the_replica_lived_gets_nothing() {
        let (mut queue, mut ranges) = (SnapshotQueue::default(), empty_replicas());
        queue.push(metadata::USER_RANGE, NodeId(2));
        queue.advance(NOW, &Disks::default(), &mut ranges).unwrap();
        assert!(queue.waiting.is_empty() && queue.sending.is_empty());
    }

    #[test]
    fn places_are_shared_among_receivers_and_urgent_snapshots_have_their_own() {
        let mut queue = SnapshotQueue::default();
        let all: Vec<_> = (1..5).flat_map(|to| [(3, to), (4, to), (5, to)]).collect();
        assert_eq!(begun(&mut queue, NOW, &all), [(3, 1), (4, 1), (3, 2), (4, 2), (3, 3), (4, 3)]);
        let urgent = [(SYSTEM_RANGE.0, 1), (LIBRARY_RANGE.0, 1)];
        assert_eq!(begun(&mut queue, NOW, &urgent), urgent);
        queue.sending.remove(&3);
        assert_eq!(begun(&mut queue, NOW, &[]), [(5, 2)]);
    }

    #[test]
    fn a_failure_delays_its_range_and_many_delay_their_receiver() {
        let mut queue = SnapshotQueue::default();
        queue.failures.insert(NodeId(1), vec![(RangeId(3), NOW)]);
        queue.failures.insert(NodeId(2), (10..).map(|range| (RangeId(range), NOW)).take(FAILURES_MAX).collect());
        assert_eq!(begun(&mut queue, NOW, &[(3, 1), (4, 1), (3, 2), (0, 2), (3, 3)]), [(4, 1), (0, 2), (3, 3)]);
        assert_eq!(begun(&mut queue, NOW + RETRY_AFTER, &[]), [(3, 1), (3, 2)]);
    }

    #[test]
    fn a_follower_with_low_space_is_tried_now_and_then_and_a_full_one_never() {
        let mut queue = SnapshotQueue::default();
        let mut may_try = |now, space| queue.may_try(now, (RangeId(1), NodeId(2)), space);
        assert!(!may_try(NOW, Space::Critical) && may_try(NOW, Space::Low));
        assert!(!may_try(NOW + RETRY_AFTER, Space::Low) && may_try(NOW + RETRY_AFTER, Space::Ample));
        assert!(may_try(NOW + SNAPSHOT_INTERVAL_LOW, Space::Low));
    }
}
