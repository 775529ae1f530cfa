//! [`Evaluation`]: the optimistic result of a batch, with its read and write sets, over one applied state of each range. It may be stale, so it counts
//! only once the leaders have confirmed it.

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

/// Asks the node for an evaluation.
#[derive(Clone, Debug)]
pub(crate) struct EvaluationRequest {
    /// The transaction.
    pub(crate) name: TransactionName,
    /// The one piece of work of a client that runs alone; or the work of the first member.
    pub(crate) batch: Arc<Batch>,
    /// Set for a batch.
    pub(crate) members: Option<Arc<Members>>,
    /// Set for a guest that runs alone: its home, and itself.
    pub(crate) guest: Option<(RangeId, Member)>,
    /// Whether a batch of this work alone has exceeded the limits of a short evaluation.
    pub(crate) is_long: bool,
    /// The leaders' date, if they have told it; else this node's is used.
    pub(crate) date_ms: Option<u64>,
    /// What leaders refuse for lack of space.
    pub(crate) quota_state: QuotaState,
    /// The evaluation reads these ranges at these stamps or later.
    pub(crate) at_least: BTreeMap<RangeId, u64>,
    pub(crate) moment: Option<MomentUse>,
}

/// One frozen state of some keys in all their ranges, which searches share. Its data is kept as long as it exists.
#[derive(Debug)]
pub(crate) struct Moment {
    pub(crate) number: u64,
    pub(crate) keys: KeySet,
}

/// What an evaluation does with a moment.
#[derive(Clone, Debug)]
pub(crate) enum MomentUse {
    /// It runs no work. It freezes the data, and counts as a read of the moment's keys.
    Freezes(Arc<Moment>),
    /// It runs its work over that data.
    Reads(Arc<Moment>),
}

/// What the evaluation of a batch needs.
#[derive(Debug)]
pub(crate) struct Members {
    /// The members, in the order of their arrival.
    pub(crate) all: Vec<Member>,
    /// The range in whose line the members have waited.
    pub(crate) home: Option<RangeId>,
    /// Whether each of this node's transactions is committed, for those that are decided and may not be finished everywhere.
    pub(crate) outcomes: BTreeMap<Id, bool>,
}

impl EvaluationRequest {
    /// The work of all its clients.
    pub(crate) fn batches(&self) -> impl Iterator<Item = &Batch> {
        let others = self.members.iter().flat_map(|members| &members.all[1..]);
        std::iter::once(&*self.batch).chain(others.map(|member| &*member.request.batch))
    }
}

/// Whether a batch is `KV.BACKUP POINT`: a read of all keys, whose result is the log positions of the ranges.
pub(crate) fn asks_for_point(batch: &Batch) -> bool {
    matches!(&batch.items[0].work, Work::One(command) if command.spec.id == CommandId::KvBackup)
}

/// The version behind FROM, if the work is a `KV.WATCH` that only follows a feed.
pub(crate) fn feed_cursor(work: &Work) -> Option<u64> {
    match work {
        Work::One(command) if command.spec.id == CommandId::KvWatch => dstore_kv::feed_cursor(&command.args),
        Work::One(_) | Work::Block { .. } | Work::Watch { .. } => None,
    }
}

/// What became of an [`EvaluationRequest`].
#[derive(Debug)]
pub(crate) enum Evaluated {
    /// The work is long, and has begun on frozen data, which includes the ranges of [`EvaluationRequest::at_least`]. Its result follows.
    Frozen(Assumptions),
    /// The result.
    Done(Box<Evaluation>),
    /// The work exceeds a limit. This is its error.
    Refused(Done),
    /// This node lacks the data of a range at the moment.
    Unavailable,
    /// The leader of this range has not answered a fetch, or has refused it.
    Unreachable(RangeId),
    /// The members of a batch cannot be evaluated together.
    Regroup(Regroup),
}

/// How the members of a batch must be grouped anew.
#[derive(Debug)]
pub(crate) enum Regroup {
    /// The members read or write too much together.
    TooMany,
    /// The members at these places cannot run in a batch. The others need a new evaluation.
    Leaving(Vec<usize>),
    /// The ranges of the batch or its blocked clients have changed. All members need a new evaluation.
    Outdated,
    /// Only so many members can run now. They need a new evaluation.
    Fewer(usize),
}

/// Results and changes that no leader has seen yet.
#[derive(Debug, Default)]
pub(crate) struct Evaluation {
    /// The result of a client that runs alone. That of a WATCH is not known yet.
    pub(crate) done: Vec<Done>,
    /// For a batch: the results of its first members, at least one; then those of `woken`.
    pub(crate) results: Vec<MemberResult>,
    /// The blocked clients of its home that a batch has served.
    pub(crate) woken: Vec<Waiter>,
    /// The share of each range that the evaluation has read or changed; at least one.
    pub(crate) parts: BTreeMap<RangeId, (Locks, Part)>,
    /// The lowest and the highest key of clients that the evaluation has read; for a batch, that its first member has.
    pub(crate) ends: Option<(Bytes, Bytes)>,
    /// The ranges in which the evaluation has read a key that a prepared transaction writes.
    pub(crate) locked_ranges: Vec<RangeId>,
    /// For a batch: the keys that it has read and that a prepared transaction writes.
    pub(crate) locked_keys: Vec<Bytes>,
    /// The scripts, functions and indexes that it has read.
    pub(crate) used_code: KeySet,
    /// Whether the evaluation [is a point](asks_for_point). The node's data is as evaluated until the node goes on.
    pub(crate) is_point: bool,
    /// The messages to publish once the evaluation is committed.
    pub(crate) messages: Vec<Outgoing>,
    /// What the evaluation's scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// Counts the memory of a large evaluation.
    pub(crate) charge: Option<Charge>,
    /// Set if the evaluation only follows a feed. Then it has no parts.
    pub(crate) feed: Option<FeedRead>,
    /// Whether the evaluation flushes databases that are empty. No range tells clients to drop their caches then.
    pub(crate) flushes_nothing: bool,
    /// Set if the evaluation creates more than its parts should carry.
    pub(crate) staged: Option<StagedRecords>,
    /// The spans that the evaluation has read through indexes. Empty below feature level 13.
    pub(crate) searched: KeySet,
}

/// What a member of a batch gets once that is committed.
#[derive(Debug, Default)]
pub(crate) struct MemberResult {
    /// The result of each item.
    pub(crate) done: Vec<Done>,
    /// What the member's scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// Whether the member is a blocking command that has found nothing. Then its result is the one after a timeout.
    pub(crate) blocks: bool,
}

/// The records of the large collections and strings that an evaluation creates.
#[derive(Debug, Default)]
pub(crate) struct StagedRecords {
    /// One portion for each log entry, range by range. None if the evaluation was made without locks.
    pub(crate) portions: PortionQueue,
    /// Counts the evaluation among the node's long evaluations until it is dropped. This bounds their memory.
    pub(crate) slot: Arc<()>,
}

/// What a `KV.WATCH ... FROM` has read.
#[derive(Debug)]
pub(crate) struct FeedRead {
    /// The data prefix.
    pub(crate) prefix: Bytes,
    /// The version behind FROM.
    pub(crate) cursor: u64,
    /// The ranges of the prefix, with their applied states.
    pub(crate) ranges: BTreeMap<RangeId, State>,
    /// These states have all changes up to this version. The reply has no later ones.
    pub(crate) complete_to: u64,
}

impl Evaluation {
    /// Tells the leaders that a client waits for the Finish, or that a blocked client was served.
    pub(crate) fn flag_parts(&mut self, is_awaited: bool, has_woken: bool) {
        for (_, part) in self.parts.values_mut() {
            part.is_awaited |= is_awaited;
            part.has_woken |= has_woken;
        }
    }

    /// Whether the evaluation only reads, and needs no later time than this stamp. A fetch may have raised its own.
    pub(crate) fn is_read_at(&self, stamp: u64) -> bool {
        !self.writes()
            && self.parts.values().all(|(_, part)| !part.assumptions.needs_time || part.assumptions.stamp <= stamp)
    }

    pub(crate) fn writes(&self) -> bool {
        self.parts.values().any(|(locks, part)| !locks.writes.is_empty() || !part.guests.is_empty())
    }
}
