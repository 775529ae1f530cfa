//! [`BlockedClients`]: the clients of BLPOP, BZPOPMIN and similar commands.
//!
//! A blocking command first runs like any other. If it finds no data, it waits at the leader, where the clients of all nodes queue in
//! arrival order. After a write to one of its keys, it runs again before any other command, so that nobody can take its element first. The
//! pop normally shares a log entry with the write. If one event loop iteration cannot serve all clients, the next one continues.
//!
//! A client that still finds nothing does not run again until the next change, however many of its keys were written.
//!
//! ```text
//!  BLPOP k ── nothing there ──> waits ─ k was written ──> evaluated again ──> waits for its entry ──> answered
//!                                └───── its time is up ──> answered with nothing
//! ```
//!
//! The queue is only in the leader's memory. After a leader change, the clients' nodes resend the commands and say how long each has
//! waited, which restores the order. A pop is logged together with its deduplication record, so a resend pops no second element.
//!
//! This module tracks which clients wait for which key. `Leader::wake_blocked` in `leader/waking.rs` evaluates their commands.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{Change, claim_interval, releasing_stream};
use dstore_raft::Time;
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_storage::layout::key;
use dstore_transaction::messages::Subject;

use crate::blocking::{StillBlockedReason, WakeCondition, is_consumer_group_read};
use crate::executor::prefetch::PrefetchState;
use crate::job::Token;
use crate::scheduler::{ResumeAction, Scheduler, Task, WaitReason};

/// A client's position in a key's wait queue: its arrival time, then the token (id) of its batch.
pub(crate) type QueuePosition = (Time, Token);

/// The clients that wait in blocking commands, indexed by key and by deadline. A client's command waits either at this leader, with
/// [`WaitReason::Key`], or at a transaction coordinator.
#[derive(Debug, Default)]
pub(crate) struct BlockedClients {
    clients: BTreeMap<Token, BlockedClient>,
    /// Waiting clients by encoded key.
    keys: BTreeMap<Bytes, BTreeSet<QueuePosition>>,
    /// The deadlines of the clients that have one.
    deadlines: BTreeSet<(Time, QueuePosition)>,
    /// The clients blocked in XREADGROUP CLAIM, ordered by how often their command must be retried ([`claim_interval`]). They all share one
    /// timer.
    claimers: BTreeSet<(Duration, Token)>,
    /// When the timer that re-evaluates the XREADGROUP CLAIM clients last fired.
    claimed_at: Time,
    /// The ready keys: written keys whose blocked clients must be evaluated again. `is_ready` prevents duplicates.
    ready: VecDeque<Bytes>,
    is_ready: BTreeSet<Bytes>,
    /// Keys with new data whose first blocked client waits for a lock.
    behind_locks: Vec<Bytes>,
    /// Counts how often a key with blocked clients was marked as ready. A client's cached result is valid only while this counter is
    /// unchanged.
    changes: u64,
    /// The number of blocked clients whose requests a range leader has forwarded to its node's transaction coordinator.
    forwarded_requests: usize,
    /// The number of clients blocked in XREADGROUP.
    of_groups: usize,
    /// The disk prefetches for the next client to serve. Later clients wait for them too, to keep the order.
    prefetches: PrefetchState,
}

#[derive(Debug)]
struct BlockedClient {
    arrived: Time,
    deadline: Time,
    keys: Vec<Bytes>,
    is_group_read: bool,
    claim_interval: Option<Duration>,
    /// The reply after a timeout.
    nothing: Reply,
    /// Why the client stayed blocked when its command last ran. This cached reason is valid as long as `BlockedClients::changes` equals the
    /// stored number.
    found: Option<(u64, StillBlockedReason)>,
    /// Set if the blocked command runs at a transaction coordinator, not in this range. Identifies its transaction and the kind of key that
    /// it waits for.
    remote: Option<(Subject, WakeCondition)>,
    /// The range whose leader forwarded the client's request to the transaction coordinator, if any.
    home: Option<RangeId>,
}

/// The keys and the wake condition of a client whose cross-range command is blocked at a coordinator.
pub(crate) struct RemoteWait {
    pub(crate) keys: Vec<Bytes>,
    pub(crate) kind: WakeCondition,
    /// Set if the client's request reached the transaction coordinator through a range's leader. The value is that range's id.
    pub(crate) home: Option<RangeId>,
    /// How often to retry a blocked XREADGROUP CLAIM, since entries become claimable without any write: see [`claim_interval`].
    pub(crate) claim_interval: Option<Duration>,
}

impl BlockedClients {
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// Whether a key that clients wait for was written.
    pub(crate) fn has_ready_keys(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Records a change to a key, or to all keys of a database.
    pub(super) fn record_change(&mut self, change: &Change) {
        match change {
            // Only XREADGROUP needs to wake on a deletion. Waking other clients has a cost: when a cross-range transaction pushes and pops
            // an element, readers would have to wait until its commit is applied.
            Change::Key { record: None, .. } if self.of_groups == 0 => {}
            Change::Key { key, .. } => self.signal_key_ready(key),
            Change::Emptied { db } => {
                // A flush leaves nothing to pop. But a client in XREADGROUP must be told that its group is gone.
                let is_selected = |key: &&Bytes| db.is_none_or(|db| key.get(1) == Some(&db));
                let of_groups = self.clients.values().filter(|client| client.is_group_read);
                let keys: Vec<Bytes> =
                    of_groups.filter_map(|client| client.keys.first()).filter(is_selected).cloned().collect();
                keys.iter().for_each(|key| self.signal_key_ready(key));
            }
            Change::Sub { .. } if self.claimers.is_empty() => {}
            Change::Sub { .. } => releasing_stream(change).iter().for_each(|key| self.signal_key_ready(key)),
        }
    }

    /// Whether a client waits for this key.
    pub(crate) fn is_awaited(&self, data_key: &[u8]) -> bool {
        self.keys.contains_key(data_key)
    }

    /// Queues a key so that the leader retries the commands that are blocked on it. Does nothing if no client waits for the key.
    pub(crate) fn signal_key_ready(&mut self, data_key: &Bytes) {
        if self.keys.contains_key(data_key) {
            self.changes += 1;
            if self.is_ready.insert(data_key.clone()) {
                self.ready.push_back(data_key.clone());
            }
        }
    }

    /// When the next client times out, or the XREADGROUP CLAIM clients must be retried, whichever is earlier.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(end, _)| *end).into_iter().chain(self.next_stream_claim_at()).min()
    }

    fn next_stream_claim_at(&self) -> Option<Time> {
        self.claimers.first().map(|(interval, _)| self.claimed_at + *interval)
    }

    /// Makes the leader re-evaluate a blocked client at least at this interval, for XREADGROUP CLAIM.
    pub(super) fn set_stream_claim_interval(&mut self, now: Time, token: Token, interval: Option<Duration>) {
        let Some((client, interval)) = self.clients.get_mut(&token).zip(interval) else { return };
        if self.claimers.is_empty() {
            self.claimed_at = now;
        }
        client.claim_interval = Some(interval);
        self.claimers.insert((interval, token));
    }

    /// Schedules the XREADGROUP CLAIM clients for re-evaluation when their timer is due, by marking their keys as ready. The round is
    /// skipped if any ready key is still unprocessed. Otherwise the clients at the end of a long queue could starve.
    pub(crate) fn wake_claiming_readers(&mut self, now: Time) {
        if self.next_stream_claim_at().is_none_or(|next| now < next) {
            return;
        }
        self.claimed_at = now;
        if !self.has_ready_keys() {
            let keys = self.claimers.iter().filter_map(|(_, token)| self.clients[token].keys.first());
            keys.cloned().collect::<BTreeSet<Bytes>>().iter().for_each(|key| self.signal_key_ready(key));
        }
    }

    pub(crate) fn prefetch_state_mut(&mut self) -> &mut PrefetchState {
        &mut self.prefetches
    }

    /// Whether the leader should retry blocked commands now: one of their keys was written, and no disk read for them is running.
    pub(crate) fn has_clients_to_wake(&self) -> bool {
        self.has_ready_keys() && !self.prefetches.is_running()
    }

    /// Blocks a client whose command found no data, until data arrives or the command times out. If the timeout has already passed, returns
    /// the task with its timeout reply, `nothing`.
    pub(crate) fn block(
        &mut self,
        now: Time,
        task: Task,
        nothing: Reply,
        scheduler: &mut Scheduler,
    ) -> Option<(Task, Reply)> {
        let (arrived, command) = (task.batch().items[0].arrived, task.batch().waiting_command());
        let wait = command
            .and_then(|command| dstore_kv::Wait::of(command.spec, &command.args))
            .filter(|wait| now < arrived + wait.timeout);
        let Some((command, wait)) = command.zip(wait) else { return Some((task, nothing)) };
        mark!(ClientLinesUp);
        let keys: Vec<Bytes> = wait.keys.iter().map(|name| key::encode(command.db, name)).collect();
        let (deadline, is_group_read) = (arrived + wait.timeout, is_consumer_group_read(command));
        let (interval, has_waited) = (claim_interval(command.spec, &command.args), task.batch().items[0].has_waited);
        // A resent command replaces its blocked copy.
        scheduler
            .parked_by_connection(task.origin())
            .into_iter()
            .for_each(|(_, token)| drop(self.take(token, scheduler)));
        let token = scheduler.park(now, task, WaitReason::Key, ResumeAction::Write(None));
        self.insert(
            token,
            BlockedClient {
                arrived,
                deadline,
                keys,
                is_group_read,
                nothing,
                found: None,
                remote: None,
                home: None,
                claim_interval: None,
            },
        );
        self.set_stream_claim_interval(now, token, interval);
        if has_waited {
            // Check all keys again: the command may have stopped at a key of the wrong type, before one that has data.
            self.clients[&token].keys.clone().iter().for_each(|key| self.signal_key_ready(key));
        }
        None
    }

    /// Adds a client that has just found no data to the wait queues of its keys. The client's command waits at a transaction coordinator,
    /// so this leader does not hold it.
    pub(super) fn block_remote_client(&mut self, (arrived, token): QueuePosition, subject: Subject, wait: RemoteWait) {
        let RemoteWait { keys, kind, home, .. } = wait;
        let (found, remote) = (Some((self.changes, StillBlockedReason::NothingForItself)), Some((subject, kind)));
        let (deadline, is_group_read, nothing) = (Time::FAR_FUTURE, kind == WakeCondition::AnyChange, Reply::Null);
        self.insert(
            token,
            BlockedClient {
                arrived,
                deadline,
                keys,
                is_group_read,
                nothing,
                found,
                remote,
                home,
                claim_interval: None,
            },
        );
    }

    /// Returns a blocked client's transaction, the condition that wakes it, and the keys that it waits for. Returns `None` unless a
    /// transaction coordinator runs the client's command.
    pub(crate) fn remote_wait(&self, token: Token) -> Option<(Subject, WakeCondition, &[Bytes])> {
        let client = self.clients.get(&token)?;
        client.remote.map(|(subject, kind)| (subject, kind, &client.keys[..]))
    }

    /// The clients that wait for a key, in their order.
    pub(crate) fn waiters_for_key(&self, data_key: &[u8]) -> impl DoubleEndedIterator<Item = Token> {
        self.keys.get(data_key).into_iter().flatten().map(|(_, token)| *token)
    }

    /// The range whose leader has forwarded a client's request to a coordinator, if any.
    pub(crate) fn forwarding_range_of_client(&self, token: Token) -> Option<RangeId> {
        self.clients.get(&token)?.home
    }

    /// Returns the range whose leader forwarded the requests of the clients blocked on a key. Only the first and the last client are
    /// checked, and the result is `None` unless the same range forwarded both.
    pub(crate) fn forwarding_range_of_key(&self, data_key: &[u8]) -> Option<RangeId> {
        let mut homes = self.waiters_for_key(data_key).map(|token| self.forwarding_range_of_client(token));
        homes.next()?.filter(|first| homes.next_back().is_none_or(|last| last == Some(*first)))
    }

    /// Whether any blocked client's request was forwarded to a coordinator by a leader.
    #[inline]
    pub(crate) fn has_forwarded_requests(&self) -> bool {
        self.forwarded_requests > 0
    }

    /// Removes a client from this range's wait queues, when its blocking command is run by a transaction coordinator.
    pub(super) fn remove_remote(&mut self, token: Token) {
        self.remove(token);
    }

    fn insert(&mut self, token: Token, client: BlockedClient) {
        for key in &client.keys {
            self.keys.entry(key.clone()).or_default().insert((client.arrived, token));
        }
        if client.deadline < Time::FAR_FUTURE {
            self.deadlines.insert((client.deadline, (client.arrived, token)));
        }
        self.forwarded_requests += usize::from(client.home.is_some());
        self.of_groups += usize::from(client.is_group_read);
        self.clients.insert(token, client);
    }

    /// Removes a blocked client. Returns the task with its command, and the reply to send if the command has timed out.
    pub(crate) fn take(&mut self, token: Token, scheduler: &mut Scheduler) -> Option<(Task, Reply)> {
        let client = self.remove(token)?;
        Some((
            scheduler.take_parked(WaitReason::Key, token).expect("a blocked client is in the table").task,
            client.nothing,
        ))
    }

    fn remove(&mut self, token: Token) -> Option<BlockedClient> {
        let client = self.clients.remove(&token)?;
        let place = (client.arrived, token);
        self.forwarded_requests -= usize::from(client.home.is_some());
        self.of_groups -= usize::from(client.is_group_read);
        for key in &client.keys {
            if let Some(places) = self.keys.get_mut(key) {
                places.remove(&place);
                if places.is_empty() {
                    self.keys.remove(key);
                }
            }
        }
        if let Some(interval) = client.claim_interval {
            self.claimers.remove(&(interval, token));
        }
        self.deadlines.remove(&(client.deadline, place));
        Some(client)
    }

    /// The next client whose deadline has passed.
    pub(crate) fn next_timed_out(&self, now: Time) -> Option<Token> {
        self.deadlines.first().filter(|(deadline, _)| *deadline <= now).map(|(_, (_, token))| *token)
    }

    /// Returns the next position after `behind` in the queue of clients blocked on `data_key`, or the first position if `behind` is `None`.
    pub(crate) fn next_waiter(&self, data_key: &[u8], behind: Option<QueuePosition>) -> Option<QueuePosition> {
        self.keys
            .get(data_key)?
            .range((behind.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
            .next()
            .copied()
    }

    /// Returns why a client stayed blocked when its command last ran, unless a key that any client waits for has changed since then.
    pub(crate) fn cached_empty_result(&self, token: Token) -> Option<StillBlockedReason> {
        let (changes, found) = self.clients.get(&token)?.found?;
        (changes == self.changes).then_some(found)
    }

    /// Remembers why a client stayed blocked, so that its command need not run again until an awaited key changes.
    pub(crate) fn cache_empty_result(&mut self, token: Token, found: StillBlockedReason) {
        if let Some(client) = self.clients.get_mut(&token) {
            client.found = Some((self.changes, found));
        }
    }

    /// Removes and returns the next ready key.
    pub(crate) fn pop_ready_key(&mut self) -> Option<Bytes> {
        let data_key = self.ready.pop_front()?;
        self.is_ready.remove(&data_key);
        Some(data_key)
    }

    /// Returns a key to the front of the ready queue.
    pub(crate) fn requeue_ready_key(&mut self, data_key: Bytes) {
        if self.is_ready.insert(data_key.clone()) {
            self.ready.push_front(data_key);
        }
    }

    /// Postpones serving the clients that are blocked on this key until some locks are released.
    pub(crate) fn defer_key_until_unlocked(&mut self, data_key: Bytes) {
        self.behind_locks.push(data_key);
    }

    pub(super) fn requeue_deferred_keys(&mut self) {
        std::mem::take(&mut self.behind_locks).into_iter().for_each(|data_key| self.requeue_ready_key(data_key));
    }
}

/// The result of trying to serve a blocked client whose key was written.
pub(crate) enum WakeOutcome {
    /// The client no longer waits.
    Done,
    /// The client stays blocked, for this reason.
    Found(StillBlockedReason),
    /// The client's command needs a locked key. The leader tries it again when locks are released.
    Locked,
    /// The leader cannot serve the client yet, and must try again later. For example, the current log entry is full, or the client's data
    /// must first be read from disk.
    NotYet,
}
