//! [`Evaluation`]: the replies, read set and write set from executing commands optimistically over one applied state of each range. Those
//! states may be stale, so the result takes effect only after the range leaders have validated it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::ScriptCalls;
use dstore_resp::CommandId;
use dstore_storage::RangeId;
use dstore_transaction::messages::fetch::State;
use dstore_transaction::messages::{Assumptions, Id, Part, QuotaState, TransactionName};
use dstore_transaction::{KeySet, Locks, Member, PortionQueue, Waiter};
use dstore_wire::{Batch, Charge, Done, Outgoing, Work};

/// A request to execute a transaction's commands optimistically, without committing them.
#[derive(Clone, Debug)]
pub(crate) struct EvaluationRequest {
    /// The transaction that gets the result.
    pub(crate) name: TransactionName,
    /// The commands of the request. If several requests are evaluated together, this holds only the first request's commands.
    pub(crate) batch: Arc<Batch>,
    /// The requests, if several are evaluated as one transaction.
    pub(crate) members: Option<Arc<BatchRequests>>,
    /// For an unbatched request that a leader has forwarded: that leader's range, and the request.
    pub(crate) forwarded: Option<(RangeId, Member)>,
    /// Whether the request is already known to be too expensive for the event loop.
    pub(crate) is_long: bool,
    /// Whether its changes must be deferred however few they are, because a leader has found that they exceed an entry.
    pub(crate) must_defer: bool,
    /// The wall-clock time that the range leaders reported when they granted the transaction's locks. If it is `None`, the transaction
    /// holds no locks and uses this node's clock.
    pub(crate) date_ms: Option<u64>,
    /// Which commands to refuse for lack of space, as leaders have reported in earlier attempts of the transaction.
    pub(crate) quota_state: QuotaState,
    /// The minimum timestamp at which the transaction must read each of these ranges.
    pub(crate) at_least: BTreeMap<RangeId, u64>,
    pub(crate) snapshot: Option<SnapshotUse>,
}

/// A handle to a consistent cross-range snapshot of `keys`, which several searches share. The node keeps the snapshot's data until this
/// handle is dropped.
#[derive(Debug)]
pub(crate) struct SharedSnapshot {
    pub(crate) number: u64,
    pub(crate) keys: KeySet,
}

/// How a transaction uses a snapshot that several searches share: it either creates the snapshot or reads from it.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotUse {
    /// The transaction creates this snapshot and runs no commands. Range leaders validate it as if it had read every key in the snapshot.
    Freezes(Arc<SharedSnapshot>),
    /// The transaction's commands read from this existing snapshot.
    Reads(Arc<SharedSnapshot>),
}

/// The requests that run together as one transaction (a *batch*), with the coordinator's state that their evaluation needs.
#[derive(Debug)]
pub(crate) struct BatchRequests {
    /// The requests, in the order of their arrival.
    pub(crate) all: Vec<Member>,
    /// The range whose keys the requests contend for, if the batch came from that range's queue.
    pub(crate) home: Option<RangeId>,
    /// The outcome (true for commit) of each of this node's transactions that is decided, but that some range may not have applied yet.
    pub(crate) outcomes: BTreeMap<Id, bool>,
    /// False for a while after a leader has refused a blind write.
    pub(crate) may_write_blind: bool,
}

impl EvaluationRequest {
    /// Returns the commands of each client request that this transaction executes.
    pub(crate) fn batches(&self) -> impl Iterator<Item = &Batch> {
        let others = self.members.iter().flat_map(|members| &members.all[1..]);
        std::iter::once(&*self.batch).chain(others.map(|member| &*member.request.batch))
    }
}

/// Whether a batch is `KV.BACKUP POINT`: a read of all keys, whose result is the log positions of the ranges.
pub(crate) fn is_restore_point_request(batch: &Batch) -> bool {
    matches!(&batch.items[0].work, Work::One(command) if command.spec.id == CommandId::KvBackup)
}

/// Returns the version after `FROM` if `work` is a `KV.WATCH ... FROM` command outside MULTI.
pub(crate) fn feed_cursor(work: &Work) -> Option<u64> {
    match work {
        Work::One(command) if command.spec.id == CommandId::KvWatch => dstore_kv::feed_cursor(&command.args),
        Work::One(_) | Work::Block { .. } | Work::Watch { .. } => None,
    }
}

/// The result or the progress of an [`EvaluationRequest`].
#[derive(Debug)]
pub(crate) enum EvaluationStatus {
    /// A long-running transaction has taken its snapshot and started to run its commands. Its result follows in a later status.
    Frozen(Assumptions),
    /// A long-running transaction has stopped, and waits for memory or for a thread again.
    Requeued,
    /// The evaluation is complete.
    Done(Box<Evaluation>),
    /// The request exceeds a limit. The value is the error reply for the client.
    Refused(Done),
    /// The commands cannot run yet, because this node has no data for a range that they need.
    Unavailable,
    /// The leader of this range has not answered a fetch, or has refused it.
    Unreachable(RangeId),
    /// The request was admitted by older users than the current ones, so its gateway must admit it again.
    Readmit,
    /// The requests of a batch cannot be evaluated together.
    Regroup(Regroup),
}

/// Why the requests of a batch cannot run as one transaction, and so how the coordinator must retry them.
#[derive(Debug)]
pub(crate) enum Regroup {
    /// The requests' combined reads or writes exceed the limits of one transaction.
    TooMany,
    /// The requests at these indexes must run on their own. The rest of the batch must execute again without them.
    Excluded(Vec<usize>),
    /// The ranges or the blocked clients that the requests relied on have changed, so all the requests must execute again.
    Outdated,
    /// Only this many requests from the front of the batch can run in one transaction. They must execute again without the rest.
    Fewer(usize),
}

/// The replies, reads and writes of an optimistically executed transaction, before the leaders validate them.
#[derive(Debug, Default)]
pub(crate) struct Evaluation {
    /// The command results, if the transaction serves a single request. The result of a WATCH is added only after the range leaders have
    /// validated the transaction.
    pub(crate) done: Vec<Done>,
    /// The results of a batch. The requests that fitted into the batch (at least one) come first, followed by the blocked clients in
    /// `woken`.
    pub(crate) results: Vec<BatchedRequestResult>,
    /// The clients, blocked in commands such as BLPOP, for which this transaction has popped elements.
    pub(crate) woken: Vec<Waiter>,
    /// The locks and changes for each range that the evaluation has read or changed. Not empty, unless `feed` is set.
    pub(crate) parts: BTreeMap<RangeId, (Locks, Part)>,
    /// The lowest and the highest user key that the transaction read. If the transaction serves several requests, this covers only the
    /// first request's reads.
    pub(crate) ends: Option<(Bytes, Bytes)>,
    /// The ranges in which the evaluation has read a key that a prepared transaction writes.
    pub(crate) locked_ranges: Vec<RangeId>,
    /// The keys that a batch has read and that another, already prepared transaction is about to change. They are reported as the batch's
    /// conflicts.
    pub(crate) locked_keys: Vec<Bytes>,
    /// The scripts, functions and indexes that the evaluation has read.
    pub(crate) used_code: KeySet,
    /// Whether the request creates a restore point with [`KV.BACKUP POINT`](is_restore_point_request). If so, this node's data matches the
    /// restore point until the node handles its next input.
    pub(crate) is_point: bool,
    /// The messages to publish once the evaluation is committed.
    pub(crate) messages: Vec<Outgoing>,
    /// The commands that the evaluation's scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// The memory that a large result has reserved from the node's budget for replies.
    pub(crate) charge: Option<Charge>,
    /// If the request is a single `KV.WATCH ... FROM` command, this holds the state of each range that it read. Range leaders do not
    /// validate such a read, so `parts` is then empty.
    pub(crate) feed: Option<FeedRead>,
    /// Whether the transaction flushes only empty databases. No range then sends cache invalidations to tracking clients.
    pub(crate) flushes_nothing: bool,
    /// The changes that are too many for the transaction's Prepare. Their ranges must log them first.
    pub(crate) staged: Option<StagedRecords>,
    /// For a single request that writes: the time from its evaluation until the first key expires that it has read.
    pub(crate) read_keys_expire_in: Option<Duration>,
    /// The key spans that the transaction read through search indexes.
    pub(crate) searched: KeySet,
}

/// The result of one request in a batch, to be sent once the batch is committed or validated.
#[derive(Debug, Default)]
pub(crate) struct BatchedRequestResult {
    /// The result of each command or MULTI block in the request.
    pub(crate) done: Vec<Done>,
    /// The commands that the request's scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// Whether the request is a blocking command that found no data. `done` then holds its timeout reply.
    pub(crate) blocks: bool,
}

/// The changes of a large transaction, which their ranges replicate before the transaction prepares.
#[derive(Debug, Default)]
pub(crate) struct StagedRecords {
    /// The records, grouped by range and split into chunks that each fit in one Raft log entry. Empty if this attempt held no locks: such
    /// an attempt only finds the keys that the next one must lock.
    pub(crate) portions: PortionQueue,
    /// A semaphore permit that makes the evaluation count as long-running until these records are dropped. The node limits the number of
    /// such evaluations to bound their memory use.
    pub(crate) slot: Arc<()>,
}

/// Describes what a `KV.WATCH ... FROM` command read: the state of each range, and the version up to which no change is missing.
#[derive(Debug)]
pub(crate) struct FeedRead {
    /// The watched prefix, in key encoding.
    pub(crate) prefix: Bytes,
    /// The version that the client passed to `KV.WATCH ... FROM`.
    pub(crate) cursor: u64,
    /// The applied state of each range that overlaps the watched key prefix.
    pub(crate) ranges: BTreeMap<RangeId, State>,
    /// The version up to which `KV.WATCH` has seen every change in every range. The reply contains no later change.
    pub(crate) complete_to: u64,
}

impl Evaluation {
    /// Records for each participating range whether the client waits until the commit is applied (`is_awaited`), and whether the
    /// transaction has served a blocked client (`has_woken`).
    pub(crate) fn set_await_and_wakeup_flags(&mut self, is_awaited: bool, has_woken: bool) {
        for (_, part) in self.parts.values_mut() {
            part.is_awaited |= is_awaited;
            part.has_woken |= has_woken;
        }
    }

    /// Whether the transaction writes nothing and does not depend on a time later than `stamp`. It can depend on a later time if reading
    /// from another node advanced its timestamp.
    pub(crate) fn is_read_only_at(&self, stamp: u64) -> bool {
        !self.has_writes()
            && self.parts.values().all(|(_, part)| !part.assumptions.needs_time || part.assumptions.stamp <= stamp)
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.parts.values().any(|(locks, part)| !locks.writes.is_empty() || !part.forwarded_requests.is_empty())
    }
}
