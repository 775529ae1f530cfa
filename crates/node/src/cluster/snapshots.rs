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
use dstore_raft::{NodeId, ProgressState, Time};
use dstore_range::{METADATA_RANGE, RangeCommand, SYSTEM_RANGE};
use dstore_storage::RangeId;
use dstore_storage::snapshot::Export;
use dstore_wire::Now;
use dstore_wire::messages::SnapshotOpening;
use prost::Message as _;

use super::health::{Disks, Space};
use crate::NodeError;
use crate::cluster::store::Store;
use crate::output::Output;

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
    range == SYSTEM_RANGE || range == METADATA_RANGE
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
    fn is_wanted(&self, ranges: &impl Store) -> bool {
        let peers = ranges.raft_status(self.range).map(|status| status.peers).unwrap_or_default();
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
    pub(super) fn advance(&mut self, now: Now, disks: &Disks, ranges: &mut impl Store) -> Result<(), NodeError> {
        self.sending.retain(|_, transfer| transfer.is_wanted(ranges));
        while let Some((range, to)) = self.pop(now.mono) {
            if self.may_try(now.mono, (range, to), disks.peer_space(now.mono, to)) {
                self.last_id += 1;
                if let unsent @ Some(_) = ranges.begin_snapshot(now, range, to, self.last_id)? {
                    self.sending.insert(self.last_id, Transfer { range, to, unsent });
                }
            } else {
                // The follower would refuse it now; it asks again later.
                ranges.send(now, range, RangeCommand::SnapshotFailed(to));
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

    /// Consensus has produced the message that opens the snapshot's stream.
    pub(super) fn handle_ready(&mut self, range: RangeId, to: NodeId, raft: Bytes) -> Option<Output> {
        let (&id, transfer) = self.sending.iter_mut().find(|(_, it)| (it.range, it.to) == (range, to))?;
        let (export, opening) = transfer.unsent.take()?;
        let body = SnapshotOpening { raft, ..opening }.encode_to_vec().into();
        Some(Output::SendSnapshot { to, transfer: id, body, export })
    }

    /// The receiver has stored the whole snapshot, or the transfer failed.
    pub(super) fn handle_sent(&mut self, now: Now, id: u64, result: Result<(), String>, ranges: &mut impl Store) {
        let Some(Transfer { range, to, .. }) = self.sending.remove(&id) else { return };
        if ranges.status(range).is_none() {
            return;
        }
        ranges.send(
            now,
            range,
            if result.is_ok() { RangeCommand::SnapshotSent(to) } else { RangeCommand::SnapshotFailed(to) },
        );
        if let Err(why) = result {
            tracing::warn!("range {range}: node {:016x} did not get the snapshot: {why}", to.0);
            self.failures.entry(to).or_default().push((range, now.mono));
        } else {
            tracing::info!("range {range}: node {:016x} has the snapshot", to.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::testing::NOW;
    use crate::ranges::testing::empty_replicas;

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
        queue.push(crate::metadata::USER_RANGE, NodeId(2));
        queue.advance(Now { mono: NOW, wall_us: 0 }, &Disks::default(), &mut ranges).unwrap();
        assert!(queue.waiting.is_empty() && queue.sending.is_empty());
    }

    #[test]
    fn places_are_shared_among_receivers_and_urgent_snapshots_have_their_own() {
        let mut queue = SnapshotQueue::default();
        let all: Vec<_> = (1..5).flat_map(|to| [(3, to), (4, to), (5, to)]).collect();
        assert_eq!(begun(&mut queue, NOW, &all), [(3, 1), (4, 1), (3, 2), (4, 2), (3, 3), (4, 3)]);
        let urgent = [(SYSTEM_RANGE.0, 1), (METADATA_RANGE.0, 1)];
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
