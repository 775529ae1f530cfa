//! [`Queue`] holds a session's pending commands. Consecutive commands for which the [`Router`] chooses the same destination are sent
//! together, as a [sub-batch](SubBatch).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::Wait;
use dstore_raft::{NodeId, Time};
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::{RangeId, Term};
use dstore_wire::large_answer::KeptAnswer;
use dstore_wire::waits::Stopwatch;
use dstore_wire::{Batch, Command, Done, Hint, Item, Routing, Work, array_of, is_blocking_pop, joining};

use super::fences::LastPublisher;
use super::lost_leaders::LostLeaders;
use super::router::{Router, Target};
use super::watched::WatchedKeysByMulti;
use crate::search::indexes::searched_index;

/// Limits on the commands that are sent together: the bytes of their arguments, and their number. A single command may exceed the byte
/// limit. Commands that do not fit are sent later.
const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCH_ITEMS_MAX: usize = 1024;

/// A MULTI that watches more keys goes alone, since they may make it too large to be forwarded.
const BATCH_WATCHED_KEYS_MAX: usize = 100;

/// Consecutive commands of one session that are sent together to one range, or to the transaction coordinator.
#[derive(Debug)]
pub(super) struct SubBatch {
    /// The receiver of the commands. A change in the range cache does not redirect them as long as their outcome is unknown.
    pub(super) target: Target,
    pub(super) routing: Routing,
    pub(super) batch: Arc<Batch>,
    pub(super) place: SubBatchLocation,
    /// The client gets an error at this time if there is no outcome.
    pub(super) deadline: Time,
    /// When this node last asked the leader whether it is still processing these commands.
    pub(super) asked_at: Time,
    /// When these commands were last sent to another node.
    pub(super) sent_at: Time,
    /// Whether a leader that never responded may have executed these commands.
    pub(super) maybe_executed: bool,
    /// The range to which the sub-batch was sent, and the highest Raft term in which it was sent. The sender never resends it to the leader
    /// of an earlier term, which would not know that the sub-batch has already run.
    pub(super) sent_to: Option<(RangeId, Term)>,
    /// Whether a range may have a deduplication record for these commands. This is set when commands that include a write are sent to
    /// another node.
    pub(super) is_recorded: bool,
    /// Whether these commands must go to the leader because this node's replica could not serve them.
    pub(super) needs_leader: bool,
    /// Set if CLIENT UNBLOCK was called for this blocking command. The value is true if the client must get an error reply.
    pub(super) unblocked: Option<bool>,
    pub(super) lost_leaders: LostLeaders,
    /// After these commands conflicted with other requests, the range whose leader is suggested to coordinate the retry.
    contended: Option<RangeId>,
    /// Whether a home has handed these commands back. They then go to no home again, which could hand them back without end.
    has_left_home: bool,
    /// Whether a range has returned the first command, because it is too long for the event loop.
    is_long: bool,
    bytes: usize,
    /// The client's blocking XREAD, set aside until a lookup has replaced each `$` with the stream's last id: see
    /// [`replace_xread_with_id_lookup`].
    xread: Option<Box<Item>>,
}

impl SubBatch {
    /// Whether this is a single command or MULTI that exceeds the size of a batch, and does not block.
    #[inline]
    pub(super) fn is_oversized(&self) -> bool {
        self.bytes > BATCH_BYTES_MAX && self.batch.waiting_command().is_none()
    }

    /// Records the routing advice that came with the refusal of these commands. The advice names the contended key and the range to forward
    /// to, and says whether a blocking command has already waited.
    pub(super) fn apply_routing_hint(&mut self, now: Time, hint: &Hint, router: &mut Router) {
        if hint.has_waited && self.batch.waiting_command().is_some() {
            let mut items = self.batch.items.clone();
            items[0].has_waited = true;
            self.batch = self.batch.with_items(items);
        }
        self.is_long = hint.is_long;
        let Some(data_key) = &hint.contended else { return };
        self.contended = Some(hint.home.map_or_else(|| router.ranges.target_range_for_key(data_key), RangeId));
        match hint.home {
            Some(home) => router.homes.record_blocked_key(now, data_key, RangeId(home)),
            None => {
                let ranges = Vec::from_iter(self.batch.data_keys().map(|key| router.ranges.target_range_for_key(&key)));
                router.homes.record_conflict(now, data_key, ranges, hint.is_crowded);
            }
        }
    }
}

/// Where a client's unfinished commands are, such as waiting for a leader or sent to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubBatchLocation {
    /// The commands wait to be routed, because they are new or no leader accepts them at the moment.
    Held,
    /// The commands were handed to a range or to the transaction coordinator on this node.
    Here,
    /// The sub-batch was sent to another node, the range's leader in `term`. `token` identifies the RPC.
    Sent { token: u64, leader: NodeId, term: Term },
    /// Another node has executed the commands, but the response is too large for one message. That node keeps the response until this node
    /// fetches it.
    Kept(KeptAnswer),
}

/// A queue of one client's unanswered commands. They are sent one group at a time, so that they take effect in order.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The requests that are not yet part of a sub-batch. A MULTI block is paired with the number that identifies its watched keys in
    /// `WatchedKeysByMulti`.
    unsent: VecDeque<(Item, Option<u64>)>,
    sub_batch: Option<SubBatch>,
    /// The total bytes of the arguments of this queue's commands, both unsent and in flight.
    bytes: usize,
    /// The sequence number of the last command that was completed, abandoned or moved to a parallel queue.
    last_number: u64,
    /// Commands up to this sequence number must not be combined into a cross-range transaction. Either a range may already have a
    /// deduplication record for them, or they were excluded from such a transaction before.
    by_runs_until: u64,
    /// The sequence number of the last command that was sent as part of a cross-range transaction.
    joined_until: u64,
    /// Whether a range has refused the last command although it seemed to have all its keys. The next commands are likely to need other
    /// ranges too, so they run as one cross-range transaction.
    joins_next: bool,
    /// When this queue last received results. The timeout of the commands still queued starts no earlier than this.
    pub(super) answered: Time,
    /// After this sequence number, commands on different keys may run out of order. It is `None` if the session has never enabled per-key
    /// ordering.
    by_key_after: Option<u64>,
    /// A pending CLIENT UNBLOCK for a blocking command that is not sent yet; true if the reply must be an error.
    unblocked: Option<bool>,
    /// Whether the client has chosen its command ordering with KV.ORDER, which overrides the user's default.
    pub(super) has_own_order: bool,
    /// Whether a leader on another node may have a deduplication record or a blocked command of this session.
    pub(super) has_remote_state: bool,
    pub(super) last_publisher: LastPublisher,
}

impl Queue {
    #[inline]
    pub(super) fn push(&mut self, item: Item, transaction: Option<u64>, bytes: usize) {
        self.bytes += bytes;
        self.unsent.push_back((item, transaction));
    }

    pub(super) fn unsent(&self) -> &VecDeque<(Item, Option<u64>)> {
        &self.unsent
    }

    pub(super) fn sub_batch(&self) -> Option<&SubBatch> {
        self.sub_batch.as_ref()
    }

    pub(super) fn sub_batch_mut(&mut self) -> Option<&mut SubBatch> {
        self.sub_batch.as_mut()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn can_form_sub_batch(&self) -> bool {
        self.sub_batch.is_none() && !self.unsent.is_empty()
    }

    /// Ends the wait of the blocking command at the head of the queue, even if it has not reached its range yet. False if there is none.
    pub(super) fn unblock(&mut self, with_error: bool) -> bool {
        let (blocks, unblocked) = match &mut self.sub_batch {
            Some(SubBatch { batch, xread, unblocked, .. }) => {
                (xread.is_some() || batch.waiting_command().is_some(), unblocked)
            }
            None => (
                self.unsent.front().is_some_and(|(item, _)| blocking_timeout(&item.work).is_some()),
                &mut self.unblocked,
            ),
        };
        *unblocked = blocks.then_some(with_error);
        blocks
    }

    /// Sets the arrival time of all unsent requests to `now`.
    pub(super) fn reset_unsent_arrival_times(&mut self, now: Time) {
        for (item, _) in &mut self.unsent {
            item.arrived = now;
        }
    }

    /// Sets whether the commands queued from now on may run out of order if they use different keys.
    pub(super) fn set_per_key_ordering(&mut self, is_on: bool) {
        let waiting = self.unsent.len() + self.sub_batch.as_ref().map_or(0, |sub_batch| sub_batch.batch.items.len());
        self.by_key_after = match is_on {
            true => Some(self.by_key_after.unwrap_or(u64::MAX).min(self.last_number + waiting as u64)),
            false => self.by_key_after.and(Some(u64::MAX)),
        };
    }

    pub(super) fn has_per_key_ordering(&self) -> bool {
        self.by_key_after.is_some()
    }

    /// Finds the commands at the head of the queue that may be sent in parallel, and returns the position of each command's range in the
    /// range cache. The result is empty unless the commands go to at least two ranges.
    pub(super) fn plan_parallel_run(&self, router: &Router) -> Vec<usize> {
        // Commands that a range may already have run must stay in this queue, because retries are recognized by the queue's id.
        let behind = self.by_key_after.unwrap_or(u64::MAX).max(self.by_runs_until);
        if router.ranges.range_of_all_keys().is_some() || self.sub_batch.is_some() || self.last_number < behind {
            return Vec::new();
        }
        let works = self.unsent.iter().take(BATCH_ITEMS_MAX).map(|(item, _)| &item.work);
        let places: Vec<usize> = works
            .take_while(|work| is_nonblocking_with_known_keys(work))
            .map_while(|work| router.owner_position(work))
            .collect();
        if places.iter().all(|at| *at == places[0]) { Vec::new() } else { places }
    }

    /// Moves the next unsent command to `lane`, one of the queues through which the session sends to several ranges in parallel.
    pub(super) fn move_next_item_to_lane(&mut self, lane: &mut Queue) {
        let (item, _) = self.unsent.pop_front().expect("it is in the wave");
        let bytes = item.work.bytes();
        (self.bytes, self.last_number, lane.answered) = (self.bytes - bytes, self.last_number + 1, self.answered);
        lane.push(item, None, bytes);
    }

    /// Groups as many of the next commands as can be sent together to one destination. Returns false if no command is queued, or if earlier
    /// commands are still in flight.
    pub(super) fn form_sub_batch(
        &mut self,
        router: &Router,
        timeout: Duration,
        late_after_ns: u64,
        watches: &mut WatchedKeysByMulti,
    ) -> bool {
        let (None, Some((first, _))) = (&self.sub_batch, self.unsent.front()) else { return false };
        let next = self.unsent.iter().take(BATCH_ITEMS_MAX).map(|(item, _)| &item.work);
        let evident = router.evident_range(next).filter(|_| !self.joins_next);
        let joined = if evident.is_some() { 0 } else { self.cross_range_item_count(router, watches) };
        let start = first.arrived.max(self.answered);
        let late_at = Time::from_nanos(first.arrived.as_nanos().saturating_add(late_after_ns));
        let mut target = match evident {
            Some(range) => Target::Range(range),
            None if joined > 0 => Target::Coordinator,
            None => router.target_of(&first.work),
        };
        let (first, transaction) = &mut self.unsent[0];
        if attach_watched_keys(first, transaction.take(), watches)
            && matches!(target, Target::Range(own) if router.watches_other_range(&first.work, own))
        {
            target = Target::Coordinator;
        }
        // The timeout of a blocking command starts once all earlier commands are answered.
        let wait = blocking_timeout(&first.work);
        let (count, bytes) = self.measure_sub_batch(target, watches.key_count(), |at, work| match target {
            Target::Coordinator => at >= joined,
            Target::Range(_) => evident.is_none() && router.target_of(work) != target,
        });
        let mut items = self.take_unsent(count, watches);
        let (deadline, mut xread) = (start + timeout + wait.unwrap_or_default(), None);
        if wait.is_some() {
            items[0].arrived = start;
            xread = replace_xread_with_id_lookup(&mut items[0]);
        }
        self.by_runs_until = self.by_runs_until.max(self.last_number + items.len() as u64);
        self.joins_next = false;
        if joined > 0 {
            self.joined_until = self.by_runs_until;
        }
        let (stopwatch, users_version) = (Stopwatch::new(start, late_at), router.users_version);
        let batch = Arc::new(Batch { first: self.last_number + 1, items, stopwatch, users_version });
        let (target, routing) = first_route(router, target, &batch, bytes);
        self.sub_batch = Some(SubBatch {
            target,
            routing,
            batch,
            place: SubBatchLocation::Held,
            deadline,
            asked_at: Time::default(),
            sent_at: start,
            maybe_executed: false,
            is_recorded: false,
            needs_leader: false,
            unblocked: self.unblocked.take(),
            lost_leaders: LostLeaders::default(),
            contended: None,
            has_left_home: false,
            is_long: false,
            sent_to: None,
            bytes,
            xread,
        });
        true
    }

    #[inline]
    fn take_unsent(&mut self, count: usize, watches: &mut WatchedKeysByMulti) -> Vec<Item> {
        let take = |(mut item, transaction)| {
            attach_watched_keys(&mut item, transaction, watches);
            item
        };
        self.unsent.drain(..count).map(take).collect()
    }

    /// The number of the next commands that go to `target` together, and the bytes of their arguments. The first always goes. `is_apart` tells
    /// whether the command at a position goes elsewhere. A blocking command goes alone, unless it is a pop for a range: that mostly finds an element.
    #[inline]
    fn measure_sub_batch(
        &self,
        target: Target,
        watched_keys: usize,
        is_apart: impl Fn(usize, &Work) -> bool,
    ) -> (usize, usize) {
        let (mut count, mut bytes, mut has_lone) = (0, 0, false);
        // Many watched keys hold a MULTI back as a WATCH does, so that it begins a sub-batch of its own.
        let mut has_watch = watched_keys > BATCH_WATCHED_KEYS_MAX;
        let pipelines_pops = target != Target::Coordinator;
        for (Item { work, .. }, transaction) in self.unsent.iter().take(BATCH_ITEMS_MAX) {
            let more = work.bytes();
            let is_full = bytes > 0 && bytes + more > BATCH_BYTES_MAX;
            // A MULTI must carry the key versions that WATCH returns, so it waits for WATCH's reply.
            let needs_versions = has_watch && transaction.is_some();
            if let Work::One(command) = work
                && command.may_wait()
            {
                // Reads stay apart from a pop, which would make their outcome uncertain after a failure.
                let writes = || self.unsent.range(..count.max(1)).any(|(item, _)| item.work.writes());
                has_lone |= !(pipelines_pops && is_blocking_pop(command.spec) && writes());
            }
            if count > 0 && (is_full || needs_versions || has_lone || is_apart(count, work)) {
                break;
            }
            (count, bytes) = (count + 1, bytes + more);
            has_watch |= matches!(work, Work::Watch { .. });
            has_lone |= matches!(work, Work::Block { watched, .. } if watched.len() > BATCH_WATCHED_KEYS_MAX);
        }
        (count, bytes)
    }

    /// How many of the next pipelined commands should run as one cross-range transaction; 0 if they are sent range by range.
    #[inline]
    fn cross_range_item_count(&self, router: &Router, watches: &WatchedKeysByMulti) -> usize {
        if self.unsent.len() == 1
            || (router.ranges.range_of_all_keys().is_some() && !self.joins_next)
            || !router.ranges.has_coordinators()
            || self.last_number < self.by_runs_until
        {
            return 0;
        }
        let unwatched = self.unsent.iter().take_while(|(_, of)| of.is_none_or(|number| !watches.has(number)));
        let items = unwatched.map(|(item, _)| item);
        if self.joins_next { joining(items).count() } else { router.cross_range_prefix_len(items) }
    }

    /// Reroutes commands that went to [the wrong range](dstore_wire::RefusalCode::Elsewhere). The first command gets a new destination, and
    /// the others return to the queue.
    pub(super) fn reroute_sub_batch(&mut self, now: Time, router: &Router, timeout: Duration) {
        let Some(sub_batch) = self.sub_batch.take() else { return };
        let (items, rest) = sub_batch.batch.items.split_at(1);
        rest.iter().rev().for_each(|item| self.unsent.push_front((item.clone(), None)));
        // After a split, the cache may map the key to a new range.
        let is_new = |target: &Target| {
            *target != Target::Coordinator && (*target != sub_batch.target || sub_batch.routing == Routing::ToHome)
        };
        let target = Some(router.target_of(&items[0].work)).filter(is_new);
        // If a blocking pop's keys now span several ranges, forward the command to the range where other clients wait for those keys.
        let is_parted = sub_batch.routing == Routing::Direct
            && sub_batch.batch.blocking_pop().is_some()
            && router.target_of(&items[0].work) == Target::Coordinator;
        let home = is_parted
            .then(|| router.initial_forward_target(&sub_batch.batch))
            .flatten()
            .map(|home| (Target::Range(home), Routing::ToHome));
        let returned = (Target::Coordinator, if sub_batch.is_long { Routing::Long } else { Routing::Returned });
        let (target, routing) = target.map(|target| (target, Routing::Direct)).or(home).unwrap_or(returned);
        // The range has run none of the commands. Those that have left a transaction before must not join one again.
        let was_direct = sub_batch.routing == Routing::Direct && sub_batch.target != Target::Coordinator;
        if was_direct && routing == Routing::Returned && !rest.is_empty() && self.last_number >= self.joined_until {
            (self.joins_next, self.by_runs_until) = (true, self.last_number + 1);
        }
        self.sub_batch = Some(SubBatch {
            target,
            routing,
            batch: sub_batch.batch.with_items(items.to_vec()),
            place: SubBatchLocation::Held,
            deadline: sub_batch.deadline.max(now + timeout),
            maybe_executed: false,
            is_recorded: false,
            is_long: false,
            has_left_home: sub_batch.has_left_home || sub_batch.routing == Routing::ToHome,
            bytes: sub_batch.bytes - rest.iter().map(|item| item.work.bytes()).sum::<usize>(),
            ..sub_batch
        });
    }

    /// Reroutes commands that were [refused because of a conflict](dstore_wire::RefusalCode::Contended). They go to the leader that
    /// combines the competing requests for the key into one transaction. If there is no such leader, they go to this node's coordinator.
    pub(super) fn forward_to_contended_range(&mut self, router: &Router) {
        // A coordinator takes a blocking command only alone.
        self.cut_sub_batch_at_blocking_command();
        let Some(sub_batch) = &mut self.sub_batch else { return };
        let home =
            router.forward_target(&sub_batch.batch, sub_batch.contended.take()).filter(|_| !sub_batch.has_left_home);
        (sub_batch.target, sub_batch.routing) =
            home.map_or((Target::Coordinator, Routing::Returned), |home| (Target::Range(home), Routing::ToHome));
        (sub_batch.place, sub_batch.maybe_executed, sub_batch.is_recorded) = (SubBatchLocation::Held, false, false);
    }

    /// Ends the sub-batch before its first blocking command, or behind it if that is its first command. The others, which must not have
    /// run, return to the queue.
    pub(super) fn cut_sub_batch_at_blocking_command(&mut self) {
        self.cut_sub_batch(self.sub_batch.as_ref().map_or(0, |sub_batch| sub_batch.batch.items_before_waiting().len()));
    }

    /// Keeps the first `count` items of the sub-batch, but at least one. The others, which must not have run, return to the queue.
    pub(super) fn cut_sub_batch(&mut self, count: usize) {
        let Some(sub_batch) = &mut self.sub_batch else { return };
        let (items, rest) = sub_batch.batch.items.split_at(count.max(1));
        if !rest.is_empty() {
            rest.iter().rev().for_each(|item| self.unsent.push_front((item.clone(), None)));
            sub_batch.bytes -= rest.iter().map(|item| item.work.bytes()).sum::<usize>();
            sub_batch.batch = sub_batch.batch.with_items(items.to_vec());
        }
    }

    /// Completes and returns the commands in flight, provided that they begin at sequence number `first`. Commands that have no result in
    /// `outcomes` are queued again.
    pub(super) fn complete_sub_batch(&mut self, now: Time, first: u64, outcomes: &mut Vec<Done>) -> Option<Arc<Batch>> {
        let SubBatch { mut batch, bytes, xread, unblocked, .. } =
            self.sub_batch.take_if(|sub_batch| sub_batch.batch.first == first)?;
        assert!((1..=batch.items.len()).contains(&outcomes.len()), "{} outcomes", outcomes.len());
        self.last_number += outcomes.len() as u64;
        self.bytes -= bytes;
        batch.items[outcomes.len()..].iter().rev().for_each(|item| self.requeue(item.clone()));
        if let Some(mut item) = xread {
            if let (Some(ids), Work::One(command)) = (stream_ids_from_reply(&outcomes[0]), &mut item.work) {
                command.args = dstore_kv::with_last_ids(command.spec, &command.args, ids);
                self.requeue(*item);
                self.unblocked = unblocked;
                outcomes.clear();
                return Some(batch);
            }
            // Resolving `$` has failed, so that error is the reply to the XREAD.
            batch = batch.with_items(vec![*item]);
        }
        self.answered = now;
        Some(batch)
    }

    /// Takes the last command that is not sent yet.
    pub(super) fn take_last_unsent(&mut self) -> Option<Item> {
        let (item, _) = self.unsent.pop_back()?;
        self.bytes -= item.work.bytes();
        Some(item)
    }

    pub(super) fn requeue(&mut self, item: Item) {
        self.bytes += item.work.bytes();
        self.unsent.push_front((item, None));
    }

    /// Stops waiting for the commands in flight, and returns them. Their sequence numbers are skipped, so that a late result is not
    /// attributed to later commands.
    pub(super) fn abandon_sub_batch(&mut self) -> Option<SubBatch> {
        let sub_batch = self.sub_batch.take()?;
        self.bytes -= sub_batch.bytes;
        self.last_number += sub_batch.batch.items.len() as u64;
        Some(sub_batch)
    }

    /// Drops all of this queue's commands, and returns those that were in flight.
    pub(super) fn clear(&mut self) -> Option<SubBatch> {
        self.bytes -= self.unsent.drain(..).map(|(item, _)| item.work.bytes()).sum::<usize>();
        self.unblocked = None;
        self.abandon_sub_batch()
    }
}

/// Where a new sub-batch of so many bytes goes first, if its keys belong to `target`.
#[inline]
fn first_route(router: &Router, target: Target, batch: &Batch, bytes: usize) -> (Target, Routing) {
    match target {
        _ if let [item] = &batch.items[..]
            && router.is_too_large_to_forward(&item.work, bytes) =>
        {
            mark!(RequestTooLargeToForward);
            (Target::Coordinator, Routing::Long)
        }
        Target::Coordinator if let Some(home) = router.initial_forward_target(batch) => {
            (Target::Range(home), Routing::ToHome)
        }
        _ => (target, Routing::Direct),
    }
}

/// Moves the keys that the MULTI with the number `transaction` has watched into its item. False if the item is no such MULTI.
#[inline]
fn attach_watched_keys(item: &mut Item, transaction: Option<u64>, watches: &mut WatchedKeysByMulti) -> bool {
    let (Work::Block { watched, .. }, Some(number)) = (&mut item.work, transaction) else { return false };
    *watched = watches.take(number);
    true
}

/// How long a blocking command waits for data. A command with invalid arguments fails at once.
fn blocking_timeout(work: &Work) -> Option<Duration> {
    let Work::One(command) = work else { return None };
    command.may_wait().then(|| Wait::of(command.spec, &command.args).map_or(Duration::ZERO, |wait| wait.timeout))
}

/// Whether `work` is a single command that does not block and that names all its keys in its arguments.
fn is_nonblocking_with_known_keys(work: &Work) -> bool {
    // Exclude these commands: only the key's replicas have its access statistics.
    let asks_for_uses = |id| matches!(id, CommandId::ObjectFreq | CommandId::ObjectIdleTime);
    let Work::One(command) = work else { return false };
    !command.may_wait()
        && command.names_all_keys()
        && !asks_for_uses(command.spec.id)
        && searched_index(command).is_none()
}

/// If `item` is a blocking XREAD that uses `$`, replaces it with a lookup of the streams' last ids, and returns the XREAD. The ids must be
/// fixed first because the XREAD may be resent to another leader, where `$` could mean a later entry.
///
/// ```text
///  XREAD BLOCK 0 STREAMS key $ ── KV.LASTID key ──> 7-0 ──> XREAD BLOCK 0 STREAMS key 7-0 ──> waits
/// ```
fn replace_xread_with_id_lookup(item: &mut Item) -> Option<Box<Item>> {
    let Work::One(command) = &item.work else { return None };
    let args = dstore_kv::last_ids_wanted(command.spec, &command.args)?;
    let question = Command::new(CommandSpec::of(CommandId::KvLastId), args, command.db);
    Some(Box::new(Item { work: std::mem::replace(&mut item.work, Work::One(question)), ..*item }))
}

/// The stream ids in the reply to KV.LASTID; none if the reply is an error.
fn stream_ids_from_reply(outcome: &Done) -> Option<Vec<Bytes>> {
    let Done::Reply(reply) = outcome else { return None };
    array_of(reply)?.into_iter().map(|id| if let Reply::Bulk(id) = id { Some(id) } else { None }).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use dstore_storage::layout::key;

    use super::*;

    pub(crate) fn item(line: &'static str) -> Item {
        let args: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        let command = Command::new(dstore_resp::resolve(&args).unwrap(), args, 0);
        Item {
            work: Work::One(command),
            version: Default::default(),
            no_touch: false,
            tracks: Default::default(),
            has_waited: false,
            arrived: Time::default(),
        }
    }

    /// A dummy range id for the sub-batches that go to the coordinator.
    const COORDINATOR_RANGE_ID: u64 = 0;

    /// Queues the commands in `lines`, and returns the range, first sequence number and length of each resulting sub-batch. Range 2 starts
    /// at the key `h`, and range 3 at the key `p`.
    fn sub_batches(lines: &[&'static str], outcomes_max: usize) -> Vec<(u64, u64, usize)> {
        let mut router = Router::new(crate::cache::RangeCache::new(RangeId(1)), &dstore_wire::NodeLimits::default());
        let (mut queue, mut sub_batches) = (Queue::default(), Vec::new());
        for (range, name) in [(2, b"h"), (3, b"p")] {
            router.ranges.update_span(RangeId(range), (&key::encode(0, name), &Bytes::new()), range);
        }
        lines.iter().for_each(|line| queue.push(item(line), None, item(line).work.bytes()));
        while queue.form_sub_batch(&router, Duration::ZERO, 0, &mut WatchedKeysByMulti::default()) {
            assert!(!queue.can_form_sub_batch(), "one sub-batch at a time");
            let SubBatch { target, batch, .. } = queue.sub_batch().unwrap();
            let (first, len) = (batch.first, batch.items.len());
            sub_batches.push((
                if let Target::Range(range) = target { range.0 } else { COORDINATOR_RANGE_ID },
                first,
                len,
            ));
            queue.complete_sub_batch(Time::default(), first, &mut vec![Done::Reply(Reply::OK); len.min(outcomes_max)]);
        }
        assert_eq!(queue.bytes(), 0);
        sub_batches
    }

    #[test]
    fn a_pipeline_is_cut_where_its_range_changes() {
        let lines = ["SET a 1", "GET g", "GET h", "DBSIZE", "MGET a z", "DBSIZE", "SET z 1", "MGET p q", "GET b"];
        let across = [4, 5, 6].map(|first| (COORDINATOR_RANGE_ID, first, 1));
        assert_eq!(sub_batches(&lines, 9), [&[(1, 1, 2), (2, 3, 1)][..], &across, &[(3, 7, 2), (1, 9, 1)]].concat());
    }

    #[test]
    fn a_pipeline_of_many_runs_is_one_transaction_but_only_once() {
        let lines = ["SET a 1", "GET h", "SET z 1", "GET b"];
        assert_eq!(sub_batches(&lines, 9), [(COORDINATOR_RANGE_ID, 1, 4)]);
        assert_eq!(sub_batches(&lines, 1), [(COORDINATOR_RANGE_ID, 1, 4), (2, 2, 1), (3, 3, 1), (1, 4, 1)]);
        assert_eq!(sub_batches(&["GET a", "MGET a z"], 9), [(COORDINATOR_RANGE_ID, 1, 2)]);
    }

    #[test]
    fn unanswered_items_keep_their_numbers_and_a_blocking_command_travels_alone() {
        let lines = ["GET a", "GET a", "GET a", "XREAD BLOCK 0 STREAMS a 0", "GET a"];
        assert_eq!(sub_batches(&lines, 2), [(1, 1, 3), (1, 3, 1), (1, 4, 1), (1, 5, 1)]);
    }

    #[test]
    fn blocking_pops_travel_with_the_other_commands_of_their_range() {
        let lines = ["RPUSH a x", "BLPOP a 0", "BZPOPMIN b 0", "GET a", "BLPOP a z 0", "GET z", "BLPOP z 0", "GET z"];
        assert_eq!(sub_batches(&lines, 9), [(1, 1, 4), (1, 5, 1), (3, 6, 1), (3, 7, 2)]);
    }
}
