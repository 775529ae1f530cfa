//! Per-key ordering (KV.ORDER): a session's commands for different ranges are sent in parallel, in separate request
//! streams (*lanes*).
//!
//! ```text
//!  Queue ── a run ───> lane of range A ──> outcomes ──┐
//!                 └──> lane of range B ──> outcomes ──┴──> in the order of the requests
//! ```
//!
//! Consecutive commands that are spread over the lanes form a *parallel run*. Two rules keep the commands for each key in order:
//!
//! - The whole run is routed at once, so the commands for a key share a lane even if their range splits meanwhile.
//! - The session sends nothing else until the whole run is answered.
//!
//! Each lane has its own [`Queue`], sequence numbers and deduplication record. A merged range keeps only one record per lane, so a lane
//! that had commands in flight to two ranges could lose a record that it still needs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dstore_raft::Time;
use dstore_wire::waits::Cause;
use dstore_wire::{Batch, Done, Item, LaneId, PerSession, SessionId, SessionLane};

use super::queue::{Queue, SubBatchLocation};
use super::watched::WatchedKeysByMulti;
use super::{FinishedSubBatch, Sender};

/// The maximum number of queues through which one session sends commands to different ranges in parallel. Further ranges share these
/// queues. Each queue may buffer the replies to one batch of commands.
const LANES_PER_SESSION_MAX: usize = 32;

/// The command queues of all sessions. Each session has a main queue, and may have extra queues for sending to several ranges in parallel.
#[derive(Debug, Default)]
pub(super) struct Queues {
    /// The main queue of each session.
    pub(super) own: PerSession<Queue>,
    lanes: PerSession<Lanes>,
    /// The setting `order-by-key`: the users whose commands are ordered only per key by default.
    by_key_users: String,
}

/// The extra queues (lanes) through which one session sends commands to several ranges in parallel. They last as long as the session,
/// because their sequence numbers must not restart.
#[derive(Debug, Default)]
struct Lanes {
    all: BTreeMap<u8, Lane>,
    /// The queue number of each unanswered command that was sent in parallel, in the order in which the client issued the commands.
    parallel_run: VecDeque<u8>,
}

#[derive(Debug, Default)]
struct Lane {
    queue: Queue,
    /// Results that are held back until the client's earlier commands in other queues are answered. This queue sends no further commands
    /// until then.
    answered: VecDeque<LaneOutcome>,
}

/// The result of one command that was sent in parallel with other commands of the same client.
#[derive(Debug)]
pub struct LaneOutcome {
    /// The batch of commands in which this command was sent.
    pub batch: Arc<Batch>,
    /// The command's position in `batch`.
    pub at: usize,
    /// The item's result.
    pub outcome: Done,
    /// Whether it is unknown if the command was executed.
    pub is_uncertain: bool,
}

impl Queues {
    #[inline]
    pub(super) fn get(&self, id: SessionLane) -> Option<&Queue> {
        match id.number() {
            0 => self.own.get(id.session()),
            number => Some(&self.lanes.get(id.session())?.all.get(&number)?.queue),
        }
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: SessionLane) -> Option<&mut Queue> {
        match id.number() {
            0 => self.own.get_mut(id.session()),
            _ => Some(&mut lane_mut(&mut self.lanes, id)?.queue),
        }
    }

    #[inline]
    pub(super) fn get_or_default(&mut self, id: SessionLane) -> &mut Queue {
        match id.number() {
            0 => self.own.get_or_default(id.session()),
            _ => &mut lane_mut(&mut self.lanes, id).expect("only a wave makes lanes").queue,
        }
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (SessionLane, &mut Queue)> {
        let lanes = self.lanes.iter_mut().flat_map(|(id, lanes)| {
            lanes.all.iter_mut().map(move |(number, lane)| (id.lane(*number), &mut lane.queue))
        });
        self.own.iter_mut().map(|(id, queue)| (id.first_lane(), queue)).chain(lanes)
    }

    /// Returns a session's main command queue, followed by its queues for sending in parallel.
    pub(super) fn of_session(&mut self, id: SessionId) -> impl Iterator<Item = &mut Queue> {
        let lanes = self.lanes.get_mut(id).into_iter().flat_map(|lanes| lanes.all.values_mut());
        self.own.get_mut(id).into_iter().chain(lanes.map(|lane| &mut lane.queue))
    }

    /// Drops the buffered results of the commands that a session sent in parallel. Returns the ids of the session's parallel queues, which
    /// the caller must clear.
    pub(super) fn end_parallel_run(&mut self, id: SessionId) -> Vec<SessionLane> {
        let Some(lanes) = self.lanes.get_mut(id) else { return Vec::new() };
        lanes.parallel_run.clear();
        lanes.all.values_mut().for_each(|lane| lane.answered.clear());
        lanes.all.keys().map(|number| id.lane(*number)).collect()
    }

    /// Removes a session's command queues. Returns the ids of the queues for which other nodes may still hold state, such as deduplication
    /// records.
    pub(super) fn remove(&mut self, id: SessionId) -> impl Iterator<Item = LaneId> + use<> {
        let lanes = self.lanes.remove(id).into_iter().flat_map(|lanes| lanes.all);
        let all = self.own.remove(id).map(|queue| (0, queue)).into_iter().chain(lanes.map(|(n, lane)| (n, lane.queue)));
        all.filter(|(_, queue)| queue.has_remote_state).map(move |(number, _)| id.lane(number).id())
    }

    /// Whether a session has unanswered commands that were sent in parallel.
    pub(super) fn has_parallel_commands_pending(&self, id: SessionId) -> bool {
        self.lanes.get(id).is_some_and(|lanes| !lanes.parallel_run.is_empty())
    }
}

#[cold]
fn lane_mut(lanes: &mut PerSession<Lanes>, id: SessionLane) -> Option<&mut Lane> {
    lanes.get_mut(id.session())?.all.get_mut(&id.number())
}

impl Sender {
    /// Sets whether a session's future commands on different keys may run out of order. With `None`, the session follows its user's
    /// default.
    pub fn set_per_key_ordering(&mut self, id: SessionId, is_on: Option<bool>) {
        let queue = self.queues.own.get_or_default(id);
        queue.has_own_order = is_on.is_some();
        queue.set_per_key_ordering(is_on.unwrap_or(false));
    }

    /// Sets the users whose commands are by default ordered only per key. Called once a second with the value of the setting
    /// `order-by-key`.
    pub fn set_per_key_ordering_users(&mut self, users: &str) {
        if self.queues.by_key_users != users {
            users.clone_into(&mut self.queues.by_key_users);
            self.queues
                .own
                .iter_mut()
                .filter(|(_, it)| !it.has_own_order)
                .for_each(|(_, it)| it.set_per_key_ordering(false));
        }
    }

    /// Orders a session's commands only per key if the setting `order-by-key` lists its user. Does nothing if the session has chosen an
    /// ordering with KV.ORDER.
    #[inline]
    pub fn apply_user_default_ordering(&mut self, id: SessionId, user: &[u8]) {
        if !self.queues.by_key_users.is_empty() {
            let is_on = self.queues.by_key_users.split(' ').any(|name| name == "*" || name.as_bytes() == user);
            Some(self.queues.own.get_or_default(id))
                .filter(|it| !it.has_own_order)
                .into_iter()
                .for_each(|it| it.set_per_key_ordering(is_on));
        }
    }

    /// Prepares the next commands to send for a session whose commands on different ranges may run in parallel. Returns the id of one queue
    /// that is ready to send. The caller gets the other ready queues from `pop_lane_to_retry`.
    pub(super) fn form_parallel_sub_batches(
        &mut self,
        id: SessionId,
        watches: &mut WatchedKeysByMulti,
    ) -> Option<SessionLane> {
        let (queue, lanes) = (self.queues.own.get_mut(id)?, self.queues.lanes.get_or_default(id));
        // Send nothing in parallel while keyspace notifications are on: a connection's events must stay in order, and
        // each leader sends its own.
        if lanes.parallel_run.is_empty() && !self.fences.events.is_any() {
            for at in queue.plan_parallel_run(&self.router) {
                let number = (1 + at % LANES_PER_SESSION_MAX) as u8;
                queue.move_next_item_to_lane(&mut lanes.all.entry(number).or_default().queue);
                lanes.parallel_run.push_back(number);
            }
        }
        if lanes.parallel_run.is_empty() {
            return queue
                .form_sub_batch(&self.router, self.timeout, self.late_after_ns, watches)
                .then_some(id.first_lane());
        }
        let mut formed = lanes.all.iter_mut().filter_map(|(number, Lane { queue, answered })| {
            (answered.is_empty() && queue.form_sub_batch(&self.router, self.timeout, self.late_after_ns, watches))
                .then_some(id.lane(*number))
        });
        let first = formed.next();
        self.retries.due.extend(formed);
        first
    }

    /// Buffers the results of commands that ran in parallel, so that [`Sender::pop_outcome_in_order`] can return them in the client's
    /// order.
    pub fn buffer_outcomes(&mut self, FinishedSubBatch { lane, batch, outcomes, is_uncertain }: FinishedSubBatch) {
        let Some(lane) = lane_mut(&mut self.queues.lanes, lane) else { return };
        let answered = |(at, outcome)| LaneOutcome { batch: batch.clone(), at, outcome, is_uncertain };
        lane.answered.extend(outcomes.into_iter().enumerate().map(answered));
    }

    /// Takes the result of the oldest unanswered command that the session sent in parallel, if that result has arrived.
    pub fn pop_outcome_in_order(&mut self, now: Time, id: SessionId) -> Option<LaneOutcome> {
        let (queue, lanes) = self.queues.own.get_mut(id).zip(self.queues.lanes.get_mut(id))?;
        let lane = lanes.all.get_mut(lanes.parallel_run.front()?)?;
        let answered = lane.answered.pop_front()?;
        lanes.parallel_run.pop_front();
        answered.batch.stopwatch.note(lane.queue.answered..now, Cause::Connection, None);
        (queue.answered, lane.queue.answered) = (now, now);
        Some(answered)
    }

    /// A session's commands that may have been executed, but whose results the session has not taken. Each comes with its result, if known.
    pub fn unanswered_items(&self, id: SessionId) -> impl Iterator<Item = (&Item, Option<&Done>)> {
        let lanes = self.queues.lanes.get(id).into_iter().flat_map(|lanes| lanes.all.values());
        let queues = self.queues.own.get(id).into_iter().chain(lanes.clone().map(|lane| &lane.queue));
        let sent =
            queues.filter_map(Queue::sub_batch).filter(|it| it.place != SubBatchLocation::Held || it.maybe_executed);
        let in_flight = sent.flat_map(|sub_batch| sub_batch.batch.items.iter()).map(|item| (item, None));
        let kept = lanes.flat_map(|lane| &lane.answered);
        kept.map(|it| (&it.batch.items[it.at], (!it.is_uncertain).then_some(&it.outcome))).chain(in_flight)
    }

    /// The size in bytes of a session's replies that are buffered to restore the order of commands sent in parallel.
    pub fn buffered_reply_bytes(&self, id: SessionId) -> usize {
        let lanes = self.queues.lanes.get(id).into_iter().flat_map(|lanes| lanes.all.values());
        lanes.flat_map(|lane| &lane.answered).map(|answered| answered.outcome.bytes()).sum()
    }
}

#[cfg(test)]
mod tests {
    use dstore_resp::Reply;

    use super::*;
    use crate::send::queue::tests::item;
    use crate::send::tests::sender;

    #[test]
    fn the_items_of_all_lanes_are_unanswered_until_the_session_is_cancelled() {
        let (mut sender, id) = (sender(), SessionId::new(0, 1));
        for (number, place) in [(1, SubBatchLocation::Here), (2, SubBatchLocation::Here), (3, SubBatchLocation::Held)] {
            sender.submit(id, item("DEL a"), None, item("DEL a").work.bytes());
            let queue = &mut sender.queues.lanes.get_or_default(id).all.entry(number).or_default().queue;
            sender.queues.own.get_or_default(id).move_next_item_to_lane(queue);
            assert!(queue.form_sub_batch(&sender.router, sender.timeout, 0, &mut WatchedKeysByMulti::default()));
            queue.sub_batch_mut().unwrap().place = place;
        }
        let finished =
            sender.complete_sub_batch(Time::from_millis(1), id.lane(2), 1, vec![Done::Reply(Reply::Integer(1))]);
        sender.buffer_outcomes(finished.unwrap());
        assert_eq!(Vec::from_iter(sender.unanswered_items(id).map(|(_, outcome)| outcome.is_some())), [true, false]);
        sender.cancel_session_work(id);
        assert_eq!(sender.unanswered_items(id).count(), 0);
    }
}
