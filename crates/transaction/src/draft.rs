//! [`Draft`]: the result of a batch over one applied state of each range. It may be stale, so it counts only once the leaders have confirmed it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::ScriptCalls;
use dstore_resp::CommandId;
use dstore_storage::RangeId;
use dstore_storage::layout::key;
use dstore_wire::{Batch, Charge, Command, Done, Outgoing, Request, Work};

use crate::locks::Locks;
use crate::messages::batch::Ticket;
use crate::messages::fetch::State;
use crate::messages::{Basis, Id, Part, Room};
use crate::staged::StagedPortion;

/// Asks the node for a draft.
#[derive(Clone, Debug)]
pub struct DraftRequest {
    /// Names the transaction: the connection of a client that runs alone, or the number of a batch.
    pub connection: u64,
    /// The one piece of work of a client that runs alone; or the work of the first member.
    pub batch: Arc<Batch>,
    /// Set for a batch.
    pub members: Option<Arc<Members>>,
    /// Set for a guest that runs alone: its home, and itself.
    pub guest: Option<(RangeId, Member)>,
    /// Whether a batch of this work alone has exceeded the limits of a short draft.
    pub is_long: bool,
    /// The leaders' date, if they have told it; else this node's is used.
    pub date_ms: Option<u64>,
    /// What leaders refuse for lack of space.
    pub room: Room,
    /// The draft reads these ranges at these stamps or later.
    pub at_least: BTreeMap<RangeId, u64>,
}

/// A request that runs in a batch.
#[derive(Clone, Debug)]
pub struct Member {
    /// The request.
    pub request: Request,
    /// Set for a *guest*: the leader of the batch's home has handed it over.
    pub ticket: Option<Ticket>,
}

/// A blocked client that a batch may serve.
#[derive(Clone, Debug)]
pub struct Waiter {
    /// If it waits at the leader of the home, it has the ticket that it gets when it is served.
    pub member: Member,
    /// Set if it waits at this node's coordinator: the name of its transaction.
    pub transaction: Option<u64>,
}

/// The first clients that are blocked on a key.
#[derive(Clone, Debug, Default)]
pub struct Waiters {
    /// In their order.
    pub first: Vec<Waiter>,
    /// Whether others wait behind them.
    pub has_more: bool,
}

impl Waiters {
    /// Takes the clients of a line up to the first that is none, or that is too far behind for one batch.
    pub fn of(line: impl IntoIterator<Item = Option<Waiter>>) -> Waiters {
        const FIRST_MAX: usize = 128;
        let mut line = line.into_iter().peekable();
        let first = std::iter::from_fn(|| line.next_if(Option::is_some)?).take(FIRST_MAX).collect();
        Waiters { first, has_more: line.peek().is_some() }
    }
}

/// What the draft of a batch needs.
#[derive(Debug)]
pub struct Members {
    /// In the order of their arrival.
    pub all: Vec<Member>,
    /// The range in whose line they have waited.
    pub home: Option<RangeId>,
    /// Whether each of this node's transactions is committed, for those that are decided and may not be finished everywhere.
    pub outcomes: BTreeMap<Id, bool>,
}

impl DraftRequest {
    /// The work of all its clients.
    pub fn batches(&self) -> impl Iterator<Item = &Batch> {
        let others = self.members.iter().flat_map(|members| &members.all[1..]);
        std::iter::once(&*self.batch).chain(others.map(|member| &*member.request.batch))
    }
}

/// Whether a batch is `KV.BACKUP POINT`: a read of all keys, whose result is the log positions of the ranges.
pub fn asks_for_point(batch: &Batch) -> bool {
    matches!(&batch.items[0].work, Work::One(command) if command.spec.id == CommandId::KvBackup)
}

/// What became of a [`DraftRequest`].
#[derive(Debug)]
pub enum Drafted {
    /// The work is long, and has begun on frozen data, which includes the ranges of [`DraftRequest::at_least`]. Its result follows.
    Frozen(Basis),
    /// The result.
    Done(Box<Draft>),
    /// The work exceeds a limit. This is its error.
    Refused(Done),
    /// This node lacks the data of a range at the moment.
    Unavailable,
    /// The leader of this range has not answered a fetch, or has refused it.
    Unreachable(RangeId),
    /// The members of a batch are too much together.
    TooMany,
    /// The members at these places cannot run in a batch. The others need a new draft.
    Leaving(Vec<usize>),
    /// A blocked client that the draft of a batch has served waits no more.
    Outdated,
    /// Only so many members can run now. They need a new draft.
    Fewer(usize),
}

/// Results and changes that no leader has seen yet.
#[derive(Debug, Default)]
pub struct Draft {
    /// The result of a client that runs alone. That of a WATCH is not known yet.
    pub done: Vec<Done>,
    /// For a batch: the results of its first members, at least one; then those of `woken`.
    pub results: Vec<MemberResult>,
    /// The blocked clients of its home that a batch has served.
    pub woken: Vec<Waiter>,
    /// The share of each range that it has read or changed; at least one.
    pub parts: BTreeMap<RangeId, (Locks, Part)>,
    /// The lowest and the highest key of clients that it has read; for a batch, that its first member has.
    pub ends: Option<(Bytes, Bytes)>,
    /// The ranges in which it has read a key that a prepared transaction writes.
    pub locked_ranges: Vec<RangeId>,
    /// For a batch: those keys.
    pub locked_keys: Vec<Bytes>,
    /// Whether it [is a point](asks_for_point). The node's data is as drafted until the node goes on.
    pub is_point: bool,
    /// To publish once it is committed.
    pub messages: Vec<Outgoing>,
    /// What its scripts have called.
    pub script_calls: Option<Box<ScriptCalls>>,
    /// Counts the memory of a large draft.
    pub charge: Option<Charge>,
    /// Set if it only follows a feed. Then it has no parts.
    pub feed: Option<FeedRead>,
    /// Whether it flushes databases that are empty. No range tells clients to drop their caches then.
    pub flushes_nothing: bool,
    /// Set if it creates more than its parts should carry.
    pub staged: Option<Staged>,
}

/// What a member of a batch gets once that is committed.
#[derive(Debug, Default)]
pub struct MemberResult {
    /// The result of each item.
    pub done: Vec<Done>,
    /// What its scripts have called.
    pub script_calls: Option<Box<ScriptCalls>>,
    /// Whether it is a blocking command that has found nothing. Then its result is the one after a timeout.
    pub blocks: bool,
}

/// The records of the large collections and strings that a draft creates.
#[derive(Debug, Default)]
pub struct Staged {
    /// One for each log entry, range by range. None if the draft was made without holds.
    pub portions: VecDeque<(RangeId, StagedPortion)>,
    /// Counts it among the node's long drafts until it is dropped. This bounds their memory.
    pub slot: Arc<()>,
}

/// What a `KV.WATCH ... FROM` has read.
#[derive(Debug)]
pub struct FeedRead {
    /// The data prefix.
    pub prefix: Bytes,
    /// The version behind FROM.
    pub cursor: u64,
    /// The ranges of the prefix, with their applied states.
    pub ranges: BTreeMap<RangeId, State>,
    /// These states have all changes up to this version. The reply has no later ones.
    pub complete_to: u64,
}

impl Draft {
    /// Whether it only reads, and needs no later time than this stamp. A fetch may have raised its own.
    pub(crate) fn is_read_at(&self, stamp: u64) -> bool {
        !self.writes() && self.parts.values().all(|(_, part)| !part.basis.needs_time || part.basis.stamp <= stamp)
    }

    pub(crate) fn writes(&self) -> bool {
        self.parts.values().any(|(locks, part)| !locks.writes.is_empty() || !part.guests.is_empty())
    }
}

/// The data keys that a blocking command waits for.
pub fn awaited_keys(command: &Command) -> Vec<Bytes> {
    let names = dstore_kv::Wait::of(command.spec, &command.args).map_or(&[][..], |wait| wait.keys);
    names.iter().map(|name| key::encode(command.db, name)).collect()
}
