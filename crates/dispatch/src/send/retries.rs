//! [`Retries`]: resends the commands that were refused, that found no leader, or whose leader or range has changed.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_wire::{CLAIM_INTERVAL, Hint, RefusalCode, SessionLane};

use super::queue::{Queue, SubBatch, SubBatchLocation};
use super::{Sender, Target, sub_batches};
use crate::cache::Route;

/// The delay before this node retries commands that found no leader. An event such as a leader change triggers the retry earlier.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The client queues whose commands got no result, grouped by whether and when the commands can be retried.
#[derive(Default)]
pub(super) struct Retries {
    /// The client queues whose commands wait for a leader. The commands are retried at `next_at`.
    pub(super) held: Vec<SessionLane>,
    next_at: Time,
    pub(super) due: VecDeque<SessionLane>,
    /// The client queues whose commands may or may not have been executed. There is no way left to find out, so a retry is not safe.
    pub(super) in_doubt: VecDeque<SessionLane>,
    /// The client queues whose commands are for a range that is down.
    pub(super) range_down: VecDeque<SessionLane>,
    /// The client queues whose commands have [lost too many leaders](super::lost_leaders).
    pub(super) given_up: VecDeque<SessionLane>,
}

impl Retries {
    pub(super) fn hold_for_retry(&mut self, id: SessionLane, sub_batch: &mut SubBatch) {
        sub_batch.place = SubBatchLocation::Held;
        self.held.push(id);
    }
}

impl Sender {
    /// Handles commands that their receiver refused, or whose outcome is unknown. Schedules a retry if that is safe.
    pub fn handle_refusal(&mut self, now: Time, id: SessionLane, first: u64, why: RefusalCode) {
        let sub_batch = self.queues.get_mut(id).and_then(Queue::sub_batch_mut);
        let Some(sub_batch) = sub_batch.filter(|sub_batch| sub_batch.batch.first == first) else { return };
        sub_batch.needs_leader |= sub_batch.place == SubBatchLocation::Here;
        match why {
            RefusalCode::Elsewhere => {
                self.queues.get_or_default(id).reroute_sub_batch(now, &self.router, self.timeout);
                return self.retries.due.push_back(id);
            }
            RefusalCode::Contended => {
                self.queues.get_or_default(id).forward_to_contended_range(&self.router);
                return self.retries.due.push_back(id);
            }
            RefusalCode::Lost if sub_batch.is_recorded => sub_batch.maybe_executed |= sub_batch.batch.writes(),
            // The write may already have committed, and no record shows whether it did. A resend could run it twice.
            RefusalCode::Lost | RefusalCode::Forgotten if sub_batch.batch.writes() => {
                return self.retries.in_doubt.push_back(id);
            }
            _ => {}
        }
        self.retries.hold_for_retry(id, sub_batch);
    }

    /// Records the routing advice, such as a contended key, that came with the refusal of a client's commands.
    pub fn apply_routing_hint(&mut self, now: Time, id: SessionLane, hint: &Hint) {
        if let Some(sub_batch) = self.queues.get_mut(id).and_then(Queue::sub_batch_mut) {
            sub_batch.apply_routing_hint(now, hint, &mut self.router);
        }
    }

    /// Reroutes the commands in flight to ranges that no longer exist. The commands go to the range that inherited the removed range's
    /// first key and deduplication records.
    pub fn reroute_removed_ranges(&mut self, now: Time) {
        let successors = self.router.ranges.take_range_successors();
        for (id, sub_batch) in sub_batches(&mut self.queues) {
            let Target::Range(range) = &mut sub_batch.target else { continue };
            let Some(successor) = successors.get(range) else { continue };
            *range = *successor;
            if let SubBatchLocation::Sent { token, .. } = sub_batch.place {
                mark!(BatchRerouted);
                self.calls.remove(&token);
                sub_batch.maybe_executed |= sub_batch.batch.writes();
                self.retries.hold_for_retry(id, sub_batch);
            }
        }
        self.retry_held_sub_batches(now);
    }

    /// Updates a range's route, which names its leader, and schedules a resend of the commands in flight to an earlier leader. Returns the
    /// previous route.
    pub(crate) fn set_route(&mut self, now: Time, range: RangeId, route: Route) -> Route {
        let before = self.router.ranges.set_route(range, route);
        if route.leader != before.leader {
            self.record_leader_change_waits(now, range, before.leader.is_some());
        }
        if let Some((_, current)) = route.leader.filter(|_| route.leader != before.leader) {
            self.calls.retain(|call, id| {
                let Some(sub_batch) = self.queues.get_mut(*id).and_then(Queue::sub_batch_mut) else { return false };
                let SubBatchLocation::Sent { token, term, .. } = sub_batch.place else { return false };
                if token == *call && sub_batch.target == Target::Range(range) && term != current {
                    mark!(BatchRerouted);
                    sub_batch.maybe_executed |= sub_batch.batch.writes();
                    self.retries.hold_for_retry(*id, sub_batch);
                    return false;
                }
                token == *call
            });
        }
        if route.leader != before.leader || (route.is_served_here && !before.is_served_here) {
            self.retry_held_sub_batches(now);
        }
        before
    }

    /// Retries the commands that wait for a leader, if the retry timer is due.
    #[inline]
    pub(crate) fn handle_timeout(&mut self, now: Time) {
        if !self.retries.held.is_empty() && now >= self.retries.next_at {
            self.retry_held_sub_batches(now);
        }
    }

    /// Returns when this node should next retry commands that wait for a leader, or resume the download of a large response.
    #[inline]
    pub(crate) fn next_retry_or_fetch_at(&self, now: Time) -> Time {
        let retry = if self.retries.held.is_empty() { Time::FAR_FUTURE } else { self.retries.next_at };
        if self.large_answers.has_waiting_downloads() { retry.min(now + CLAIM_INTERVAL) } else { retry }
    }

    pub(super) fn retry_held_sub_batches(&mut self, now: Time) {
        self.retries.next_at = now + RETRY_INTERVAL;
        let mut held = std::mem::take(&mut self.retries.held);
        held.sort_unstable();
        held.dedup();
        held.retain(|id| self.sub_batch(*id).is_some_and(|sub_batch| sub_batch.place == SubBatchLocation::Held));
        for sub_batch in held.iter().filter_map(|id| self.sub_batch(*id)) {
            sub_batch.record_wait_time(now, &[]);
        }
        // Resend blocking commands first and in arrival order, so that they rejoin their wait queues before others write their keys.
        held.sort_by_key(|id| {
            self.sub_batch(*id)
                .filter(|sub_batch| sub_batch.batch.waiting_command().is_some())
                .map_or(Time::FAR_FUTURE, |sub_batch| sub_batch.batch.items[0].arrived)
        });
        self.retries.due.extend(held);
    }

    /// Takes the id of the next client queue whose commands are due to be sent, for example because they first went to the wrong range.
    #[inline]
    pub fn pop_lane_to_retry(&mut self) -> Option<SessionLane> {
        self.retries.due.pop_front()
    }

    /// Whether any client's commands are due to be routed again.
    pub fn has_retries(&self) -> bool {
        !self.retries.due.is_empty()
    }

    /// The number of client queues whose commands wait for a leader.
    pub fn leaderless_sub_batch_count(&self) -> usize {
        self.retries.held.len()
    }
}
