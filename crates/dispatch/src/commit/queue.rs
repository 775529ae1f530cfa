//! [`BatchQueue`]: a queue of requests that contend for keys. Its batches run one at a time, so they do not conflict with each other. The
//! next batch also starts if the running one is slow.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_range::GroupCommitDelay;
use dstore_storage::RangeId;
use dstore_transaction::Locks;
use dstore_transaction::messages::TransactionName;
use dstore_wire::waits::Cause;

use super::batch_size::BatchSizeLimit;
use super::clients::BatchMember;
use super::locking::BatchLocks;
use super::outbox::Outbox;

/// With more clients than this, batches fill without a group commit delay.
const GROUP_COMMIT_WRITERS_MAX: usize = 8;

/// The longest time that a batch waits for more writers to share its commit.
const GROUP_COMMIT_DELAY_MAX: Duration = Duration::from_millis(2);

/// Identifies a request queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueueId {
    /// The queue of the requests that contend for keys of this range.
    Home(RangeId),
    /// The queue for the writes of this node's clients while conflicts are frequent. Before such a batch runs, it locks those of its keys
    /// that are free, without waiting for the others.
    Reserving,
}

impl QueueId {
    pub(super) fn contended_range(self) -> Option<RangeId> {
        if let QueueId::Home(range) = self { Some(range) } else { None }
    }
}

/// How long a conflict on a key is remembered. After a second conflict in that time, every batch of the queue locks the key.
const CONTENDED_KEY_TTL: Duration = Duration::from_secs(1);

/// The most contended keys that a queue remembers.
const CONTENDED_KEYS_MAX: usize = 64;

/// After this many consecutive batches have each used only one range, the leader stops redirecting single-range writes to the queue. It is
/// then cheaper for the leader to execute these writes directly.
const SINGLE_RANGE_STREAK_MAX: u32 = 4;

/// A queue of contending requests, with the conflict history that decides which keys its next batch locks.
#[derive(Debug, Default)]
pub(super) struct BatchQueue {
    pub(super) waiting: VecDeque<BatchMember>,
    /// The batch that the next one waits for.
    pub(super) running: Option<TransactionName>,
    /// Whether the last batch has met a conflict.
    pub(super) has_conflicted: bool,
    pub(super) size_limit: BatchSizeLimit,
    /// Additional keys for the next batch to lock, learned from conflicts.
    wanted: BTreeMap<RangeId, Locks>,
    /// Maps each key that had a recent conflict to the time at which to forget it, and whether it has conflicted more than once.
    contended: BTreeMap<Bytes, (Time, bool)>,
    /// The ranges of the batches that have ended since the last one began. The next batch needs them in order to see their writes.
    ranges: BTreeSet<RangeId>,
    /// How many consecutive batches from this queue have each used the keys of only one range.
    single_batches: u32,
    group_commit_delay: GroupCommitDelay,
}

impl BatchQueue {
    /// Expires old conflicts. True if the queue then has no requests, no running batch and no contended keys.
    pub(super) fn prune_and_check_unused(&mut self, now: Time) -> bool {
        self.contended.retain(|_, (until, _)| now < *until);
        self.waiting.is_empty() && self.running.is_none() && self.contended.is_empty()
    }

    /// The time until which the next batch is delayed to collect more requests; none if there is no delay.
    pub(super) fn delayed_until(&self, now: Time) -> Option<Time> {
        self.waiting.front()?;
        self.group_commit_delay.delayed_until(now, count_nonblocking_requests(&self.waiting))
    }

    /// Marks a batch as running, and records its requests' time in the queue.
    pub(super) fn begin_batch(&mut self, now: Time, name: TransactionName, members: &[BatchMember]) {
        self.running = Some(name);
        for member in members {
            member.inner.request.batch.stopwatch.note_until(now, Cause::Lock, None);
        }
        self.group_commit_delay.record_batch_start(now, count_nonblocking_requests(members));
    }

    /// Records that a batch has succeeded, and decides whether the next batch should wait for more writers.
    pub(super) fn record_batch_success(&mut self, now: Time) {
        self.has_conflicted = false;
        let waiting = count_nonblocking_requests(&self.waiting);
        self.group_commit_delay.record_batch_end(now, waiting, GROUP_COMMIT_WRITERS_MAX, GROUP_COMMIT_DELAY_MAX);
    }

    /// Remembers which ranges the last batch has accessed, and counts how many batches in a row have needed only one.
    pub(super) fn record_batch_ranges(&mut self, ranges: Vec<RangeId>) {
        self.single_batches = if ranges.len() == 1 { self.single_batches.saturating_add(1) } else { 0 };
        self.ranges.extend(ranges);
    }

    /// Records a conflict on a key, so that the next batch locks it. True if the key had another conflict within `CONTENDED_KEY_TTL`.
    pub(super) fn record_conflict(&mut self, now: Time, data_key: &Bytes, outbox: &Outbox<'_>) -> bool {
        add_key_lock(&mut self.wanted, data_key, outbox);
        let is_repeated = self.contended.get(data_key).is_some_and(|(until, _)| now < *until);
        if is_repeated || self.contended.len() < CONTENDED_KEYS_MAX {
            // Copy the key, so that it does not keep a large message buffer alive.
            self.contended.insert(Bytes::copy_from_slice(data_key), (now + CONTENDED_KEY_TTL, is_repeated));
        }
        is_repeated
    }

    /// Finds a key of the request that keeps conflicting, and returns it with the range that owns it and should take over the request. Only
    /// ranges with a lower id than `home` qualify, so that competing requests end up in one queue.
    pub(super) fn find_redirect_target(
        &self,
        now: Time,
        home: RangeId,
        member: &BatchMember,
        outbox: &Outbox<'_>,
    ) -> Option<(RangeId, Bytes)> {
        let batch = &member.inner.request.batch;
        if self.contended.is_empty() || batch.blocking_pop().is_some() {
            return None;
        }
        let contended = batch.data_keys().filter_map(|key| self.contended.get_key_value(&key[..]));
        contended
            .filter(|(_, (until, is_repeated))| *is_repeated && now < *until)
            .filter_map(|(key, _)| Some((outbox.ranges.owner_of(key).filter(|range| *range < home)?, key.clone())))
            .min()
    }

    /// Removes a key from the contended keys, so that later batches no longer lock it.
    pub(super) fn remove_contended_key(&mut self, data_key: &Bytes) {
        self.contended.remove(data_key);
    }

    /// Adds these locks to those that the next batch takes.
    pub(super) fn add_wanted_locks(&mut self, locks: &BTreeMap<RangeId, Locks>) {
        locks.iter().for_each(|(range, locks)| self.wanted.entry(*range).or_default().join(locks));
    }

    /// Returns the locks that a batch must take, and the timestamps that local replicas must apply, before the batch executes. The batch
    /// locks its keys in the queue's own range, which this node usually leads. Without these locks, single-range writes would keep changing
    /// a hot key between the batch's reads and its Prepare.
    pub(super) fn plan_batch_locks(
        &mut self,
        now: Time,
        id: QueueId,
        members: &[BatchMember],
        outbox: &Outbox<'_>,
    ) -> BatchLocks {
        let mut wanted = std::mem::take(&mut self.wanted);
        self.contended.retain(|_, (until, _)| now < *until);
        self.contended
            .iter()
            .filter(|(_, (_, is_repeated))| *is_repeated)
            .for_each(|(key, _)| add_key_lock(&mut wanted, key, outbox));
        let is_reservation = id == QueueId::Reserving;
        let is_locked =
            |range: &RangeId| id == QueueId::Home(*range) || (is_reservation && outbox.ranges.leader(*range).is_some());
        for command in members.iter().flat_map(|member| member.inner.request.batch.commands()) {
            let mut lock = |key: &[u8], writes: bool| {
                let Some(owner) = outbox.ranges.owner_of(key).filter(is_locked) else { return };
                let locks = wanted.entry(owner).or_default();
                locks.reads.add_record(key);
                if writes {
                    locks.writes.add_record(key);
                }
            };
            command.data_keys().for_each(|key| lock(&key, command.spec.writes()));
            command.receipt_name().into_iter().for_each(|name| lock(name, true));
        }
        let heard = |range: &RangeId| Some((*range, outbox.ranges.read_state(*range)?.heard));
        BatchLocks {
            wanted,
            is_reservation,
            inviting: id.contended_range().filter(|_| self.single_batches < SINGLE_RANGE_STREAK_MAX),
            after: std::mem::take(&mut self.ranges).iter().filter_map(heard).collect(),
        }
    }
}

/// Counts the requests that are not blocking pops. It stops once the count exceeds `GROUP_COMMIT_WRITERS_MAX`, because more writers
/// are never delayed.
fn count_nonblocking_requests<'a>(members: impl IntoIterator<Item = &'a BatchMember>) -> usize {
    members
        .into_iter()
        .filter(|member| member.inner.request.batch.blocking_pop().is_none())
        .take(GROUP_COMMIT_WRITERS_MAX + 1)
        .count()
}

fn add_key_lock(wanted: &mut BTreeMap<RangeId, Locks>, data_key: &[u8], outbox: &Outbox<'_>) {
    if let Some(Locks { reads, writes }) =
        outbox.ranges.owner_of(data_key).map(|range| wanted.entry(range).or_default())
    {
        [reads, writes].into_iter().for_each(|keys| keys.add(data_key));
    }
}
