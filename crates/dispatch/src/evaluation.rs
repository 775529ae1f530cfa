//! [`Evaluation`]: the replies, read set and write set from executing commands optimistically over one applied state of each range. Those
//! states may be stale, so the result takes effect only after the range leaders have validated it.

use std::collections::BTreeMap;
use std::sync::Arc;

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
    /// The leaders' wall-clock time, if they have granted locks. Otherwise this node's clock is used.
    pub(crate) date_ms: Option<u64>,
    /// The quota state that leaders have reported when they refused earlier attempts for lack of space.
    pub(crate) quota_state: QuotaState,
    /// The evaluation reads these ranges at these timestamps or later.
    pub(crate) at_least: BTreeMap<RangeId, u64>,
    pub(crate) snapshot: Option<SnapshotUse>,
}

/// One consistent state of some keys in all their ranges, shared by several searches. Its data is kept until this value is dropped.
#[derive(Debug)]
pub(crate) struct SharedSnapshot {
    pub(crate) number: u64,
    pub(crate) keys: KeySet,
}

/// Whether an evaluation takes or reads a cross-range snapshot that searches share.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotUse {
    /// The evaluation runs no commands. It takes the snapshot, and counts as a read of the snapshot's keys.
    Freezes(Arc<SharedSnapshot>),
    /// The evaluation runs its commands over the snapshot.
    Reads(Arc<SharedSnapshot>),
}

/// The requests of a batch, with the coordinator's state that their evaluation needs.
#[derive(Debug)]
pub(crate) struct BatchRequests {
    /// The requests, in the order of their arrival.
    pub(crate) all: Vec<Member>,
    /// The range in whose contention queue the requests have waited, if any.
    pub(crate) home: Option<RangeId>,
    /// The outcome (true for commit) of each transaction of this node that is decided, but may not be finished everywhere.
    pub(crate) outcomes: BTreeMap<Id, bool>,
}

impl EvaluationRequest {
    /// The work of each client that this evaluation serves.
    pub(crate) fn batches(&self) -> impl Iterator<Item = &Batch> {
        let others = self.members.iter().flat_map(|members| &members.all[1..]);
        std::iter::once(&*self.batch).chain(others.map(|member| &*member.request.batch))
    }
}

/// Whether a batch is `KV.BACKUP POINT`: a read of all keys, whose result is the log positions of the ranges.
pub(crate) fn is_restore_point_request(batch: &Batch) -> bool {
    matches!(&batch.items[0].work, Work::One(command) if command.spec.id == CommandId::KvBackup)
}

/// The FROM version, if the work is a standalone `KV.WATCH ... FROM`.
pub(crate) fn feed_cursor(work: &Work) -> Option<u64> {
    match work {
        Work::One(command) if command.spec.id == CommandId::KvWatch => dstore_kv::feed_cursor(&command.args),
        Work::One(_) | Work::Block { .. } | Work::Watch { .. } => None,
    }
}

/// The result or the progress of an [`EvaluationRequest`].
#[derive(Debug)]
pub(crate) enum EvaluationStatus {
    /// A progress report: the long-running commands have started on a snapshot that includes the ranges in [`EvaluationRequest::at_least`].
    /// A later status carries the result.
    Frozen(Assumptions),
    /// The evaluation is complete.
    Done(Box<Evaluation>),
    /// The request exceeds a limit. The value is the error reply for the client.
    Refused(Done),
    /// This node lacks the data of a range at the moment.
    Unavailable,
    /// The leader of this range has not answered a fetch, or has refused it.
    Unreachable(RangeId),
    /// The requests of a batch cannot be evaluated together.
    Regroup(Regroup),
}

/// Why the requests of a batch cannot be evaluated together, which tells the coordinator how to regroup them.
#[derive(Debug)]
pub(crate) enum Regroup {
    /// The requests read or write too much together.
    TooMany,
    /// The requests at these positions cannot run in a batch. The others need a new evaluation.
    Excluded(Vec<usize>),
    /// The ranges of the batch or its blocked clients have changed. All requests need a new evaluation.
    Outdated,
    /// Only the first N requests can share this batch. They need a new evaluation.
    Fewer(usize),
}

/// The replies, reads and writes of an optimistically executed transaction, before the leaders validate them.
#[derive(Debug, Default)]
pub(crate) struct Evaluation {
    /// The result of an unbatched request. For a WATCH, it is filled in after validation.
    pub(crate) done: Vec<Done>,
    /// The results of a batch. The requests that fitted into the batch (at least one) come first, followed by the blocked clients in
    /// `woken`.
    pub(crate) results: Vec<MemberResult>,
    /// The blocked clients for which a batch has popped elements.
    pub(crate) woken: Vec<Waiter>,
    /// The locks and changes for each range that the evaluation has read or changed; at least one.
    pub(crate) parts: BTreeMap<RangeId, (Locks, Part)>,
    /// The lowest and the highest user key that the evaluation has read. In a batch, only the first request counts.
    pub(crate) ends: Option<(Bytes, Bytes)>,
    /// The ranges in which the evaluation has read a key that a prepared transaction writes.
    pub(crate) locked_ranges: Vec<RangeId>,
    /// For a batch: the keys that it has read and that a prepared transaction writes.
    pub(crate) locked_keys: Vec<Bytes>,
    /// The scripts, functions and indexes that the evaluation has read.
    pub(crate) used_code: KeySet,
    /// Whether the request is [`KV.BACKUP POINT`](is_restore_point_request). If so, the node's data remains in the state that the
    /// evaluation read until the node handles its next input.
    pub(crate) is_point: bool,
    /// The messages to publish once the evaluation is committed.
    pub(crate) messages: Vec<Outgoing>,
    /// The commands that the evaluation's scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// Charges a large result to the node's reply memory budget.
    pub(crate) charge: Option<Charge>,
    /// The range states that a standalone `KV.WATCH ... FROM` has read. The leaders do not validate such a read, so `parts` is empty when
    /// this field is set.
    pub(crate) feed: Option<FeedRead>,
    /// Whether the transaction flushes only empty databases. No range then sends cache invalidations to tracking clients.
    pub(crate) flushes_nothing: bool,
    /// New values that are too large for a Prepare, and must be logged before it.
    pub(crate) staged: Option<StagedRecords>,
    /// The spans that the evaluation has read through indexes. Empty below feature level 13.
    pub(crate) searched: KeySet,
}

/// The result of one request in a batch, to be sent once the batch is committed or validated.
#[derive(Debug, Default)]
pub(crate) struct MemberResult {
    /// The result of each item.
    pub(crate) done: Vec<Done>,
    /// The commands that the request's scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// Whether the request is a blocking command that found no data. `done` then holds its timeout reply.
    pub(crate) blocks: bool,
}

/// The records of the large collections and strings that an evaluation creates.
#[derive(Debug, Default)]
pub(crate) struct StagedRecords {
    /// The records in chunks of one log entry each, range by range. Empty if the attempt held no locks.
    pub(crate) portions: PortionQueue,
    /// A semaphore permit that makes the evaluation count as long-running until these records are dropped. The node limits the number of
    /// such evaluations to bound their memory use.
    pub(crate) slot: Arc<()>,
}

/// The applied states of the ranges that a `KV.WATCH ... FROM` has read, and the version up to which those states contain all changes.
#[derive(Debug)]
pub(crate) struct FeedRead {
    /// The watched prefix, in key encoding.
    pub(crate) prefix: Bytes,
    /// The FROM version.
    pub(crate) cursor: u64,
    /// The ranges of the prefix, with their applied states.
    pub(crate) ranges: BTreeMap<RangeId, State>,
    /// The resolved version: `ranges` have all changes up to it, and the reply has no later ones.
    pub(crate) complete_to: u64,
}

impl Evaluation {
    /// Sets two flags for all participants: whether the client waits until the commit is applied, and whether a blocked
    /// client was served.
    pub(crate) fn set_participant_flags(&mut self, is_awaited: bool, has_woken: bool) {
        for (_, part) in self.parts.values_mut() {
            part.is_awaited |= is_awaited;
            part.has_woken |= has_woken;
        }
    }

    /// Whether the evaluation writes nothing and does not depend on a time later than `stamp`. The second check is needed because a remote
    /// read may have raised the evaluation's timestamp.
    pub(crate) fn is_read_only_at(&self, stamp: u64) -> bool {
        !self.has_writes()
            && self.parts.values().all(|(_, part)| !part.assumptions.needs_time || part.assumptions.stamp <= stamp)
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.parts.values().any(|(locks, part)| !locks.writes.is_empty() || !part.forwarded_requests.is_empty())
    }
}
