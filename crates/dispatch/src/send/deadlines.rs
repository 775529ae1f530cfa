//! Timeouts for clients' commands in flight. After a timeout, a client is told "not executed" only if its commands have certainly changed
//! nothing.
//!
//! Commands fail `request_timeout` after the last sign of progress, or at once if their range is down. A slow command on a healthy leader
//! should not time out, so the two nodes exchange keepalives. This node lists the commands that it still awaits, and the leader answers
//! with those that it is still processing. Either side gives up when the other falls silent.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_resp::Reply;
use dstore_wire::messages::{AWAITED, Awaited};
use dstore_wire::{Done, SessionId, SessionLane, planted};

use super::cancel::send_unblock;
use super::queue::SubBatchLocation;
use super::{FinishedSubBatch, Sender, Target, sub_batches};

/// If a client's commands show no progress for this long, this node asks the leader whether they are still being processed. It asks after a
/// quarter of the request timeout if that is shorter.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);

impl Sender {
    /// Asks the leaders whether slow commands are still being processed. Returns the ids of the client queues whose commands in flight are
    /// overdue, which the caller passes to [`Sender::time_out_sub_batch`].
    pub fn check_deadlines(&mut self, now: Time, working_on: impl Fn(&Awaited) -> Awaited) -> Vec<SessionLane> {
        let interval = KEEPALIVE_INTERVAL.min(self.timeout / 4);
        self.router.homes.expire(now);
        let mut slow: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for (id, sub_batch) in sub_batches(&mut self.queues) {
            // Resend a pending CLIENT UNBLOCK: it is lost if the range splits, merges or changes its leader.
            send_unblock((self.node, id), sub_batch, &self.router.ranges, &mut self.out);
            let Target::Range(range) = sub_batch.target else {
                // Leave the timeout to the coordinator, which knows which range is not answering.
                if sub_batch.place == SubBatchLocation::Here {
                    sub_batch.deadline = sub_batch.deadline.max(now + self.timeout);
                }
                continue;
            };
            let is_slow = sub_batch.deadline.since(now) + interval <= self.timeout;
            let leader = match sub_batch.place {
                SubBatchLocation::Here if is_slow => self.node,
                SubBatchLocation::Sent { leader, .. } if is_slow => leader,
                SubBatchLocation::Kept(answer) => NodeId(answer.node),
                SubBatchLocation::Here | SubBatchLocation::Sent { .. } | SubBatchLocation::Held => continue,
            };
            if now.since(sub_batch.asked_at) >= interval {
                sub_batch.asked_at = now;
                slow.entry((leader, range)).or_default().push(id.id().encode());
            }
        }
        for ((leader, range), mut connections) in slow {
            connections.sort_unstable();
            let awaited = Awaited { range: range.0, incarnation: self.incarnation.0, connections };
            if leader == self.node {
                self.extend_timeouts(now, &working_on(&awaited));
            } else {
                self.out.send(leader, AWAITED.number, &awaited);
            }
        }
        sub_batches(&mut self.queues).filter(|(_, sub_batch)| sub_batch.deadline <= now).map(|(id, _)| id).collect()
    }

    /// Restarts the timeouts of the commands that a leader says it is still processing.
    pub fn extend_timeouts(&mut self, now: Time, working: &Awaited) {
        for (id, sub_batch) in sub_batches(&mut self.queues) {
            if working.incarnation == self.incarnation.0 && working.connections.binary_search(&id.id().encode()).is_ok()
            {
                mark!(BatchProlonged);
                sub_batch.deadline = sub_batch.deadline.max(now + self.timeout);
            }
        }
    }

    /// Restarts the timeouts and latency measurements of a session's unsent commands, so that the time the client took to read earlier
    /// replies does not count.
    pub fn restart_timeouts(&mut self, now: Time, id: SessionId) {
        if planted!(self, CountClientPause) {
            return;
        }
        for queue in self.queues.of_session(id) {
            queue.reset_unsent_arrival_times(now);
        }
    }

    /// Fails a client's commands in flight because their deadline has passed. The error says whether they may have been executed.
    pub fn time_out_sub_batch(&mut self, now: Time, id: SessionLane) -> Option<FinishedSubBatch> {
        // If the next queued request is for another range, restart its timeout: that range may be healthy.
        let (target, queue) = (self.sub_batch(id)?.target, self.queues.get_mut(id)?);
        let is_for_other = queue.unsent().front().is_some_and(|(next, _)| self.router.target_of(&next.work) != target);
        if is_for_other && self.router.ranges.leaders().any(|(other, _)| Target::Range(other) != target) {
            queue.answered = now;
        }
        let (sub_batch, timeout_ms) = (self.sub_batch(id)?, self.timeout.as_millis());
        sub_batch.record_wait_time(now, &[]);
        let under_way = sub_batch.place != SubBatchLocation::Held && sub_batch.batch.writes();
        if (under_way || sub_batch.maybe_executed) && !planted!(self, CallUncertainNotExecuted) {
            mark!(BatchToldUncertain);
            let text = format!(
                "UNCERTAIN whether the command was executed is unknown: no answer within {timeout_ms} ms; the \
                 connection closes"
            );
            self.fail_sub_batch(id, &text, true)
        } else {
            mark!(BatchToldNotExecuted);
            let nodes = match target {
                Target::Range(range) if self.ranges().range_of_all_keys() != Some(range) => format!("range {range}"),
                _ => "nodes".to_owned(),
            };
            let text = format!("NOQUORUM not executed: no quorum of {nodes} answered within {timeout_ms} ms");
            self.fail_sub_batch(id, &text, false)
        }
    }

    /// Gives up on the next group of commands whose range is down or whose outcome can never be known, and returns it with an error as its
    /// result.
    pub fn pop_failed(&mut self, now: Time) -> Option<FinishedSubBatch> {
        while let Some(id) = self.retries.range_down.pop_front() {
            if self.sub_batch(id).is_some_and(|sub_batch| sub_batch.deadline == Time::default()) {
                return self.time_out_sub_batch(now, id);
            }
        }
        while let Some(id) = self.retries.given_up.pop_front() {
            if let finished @ Some(_) = self.fail_for_lost_leaders(id) {
                return finished;
            }
        }
        loop {
            let id = self.retries.in_doubt.pop_front()?;
            mark!(BatchInDoubtAtOnce);
            let text = "UNCERTAIN whether the command was executed is unknown, or it was and its reply is lost; \
                        the connection closes";
            if let Some(finished) = self.fail_sub_batch(id, text, true) {
                return Some(finished);
            }
        }
    }

    pub(super) fn fail_on_unreadable_answer(&mut self, id: SessionLane, why: &str) -> Option<FinishedSubBatch> {
        self.fail_sub_batch(id, &format!("UNCERTAIN the leader's answer cannot be read: {why}"), true)
    }

    /// Fails each of a client's commands in flight with the error `text`. If their outcome is unknown (`is_uncertain`), only the first
    /// command gets the error, because the connection then closes. A blocking command that is not the first is queued again, and goes on waiting.
    pub(super) fn fail_sub_batch(
        &mut self,
        id: SessionLane,
        text: &str,
        is_uncertain: bool,
    ) -> Option<FinishedSubBatch> {
        let sub_batch = self.update_queue(id, |queue| {
            if !is_uncertain {
                queue.cut_sub_batch_at_blocking_command();
            }
            queue.abandon_sub_batch()
        })?;
        self.cancel_local_sub_batch(id, &sub_batch);
        let outcomes =
            vec![Done::Reply(Reply::error(text)); if is_uncertain { 1 } else { sub_batch.batch.items.len() }];
        Some(FinishedSubBatch { lane: id, batch: sub_batch.batch, outcomes, is_uncertain })
    }
}
