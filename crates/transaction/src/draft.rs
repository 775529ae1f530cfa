//! [`Draft`]: the result of a batch over one applied state of each range. It may be stale, so it counts only once the leaders have confirmed it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::ScriptCalls;
use dstore_resp::CommandId;
use dstore_storage::RangeId;
use dstore_wire::{Batch, Charge, Done, Outgoing, Work};

use crate::locks::Locks;
use crate::messages::fetch::State;
use crate::messages::{Basis, Part, Room, WireChange};

/// Asks the node for a draft.
#[derive(Clone, Debug)]
pub struct DraftRequest {
    /// The client's connection. It has one request at a time.
    pub connection: u64,
    /// One piece of work, or several single commands that do not block.
    pub batch: Arc<Batch>,
    /// The leaders' date, if they have told it; else this node's is used.
    pub date_ms: Option<u64>,
    /// What leaders refuse for lack of space.
    pub room: Room,
    /// The draft reads these ranges at these stamps or later.
    pub at_least: BTreeMap<RangeId, u64>,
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
    /// The commands of the batch are too much together.
    TooMany,
}

/// Results and changes that no leader has seen yet.
#[derive(Debug, Default)]
pub struct Draft {
    /// The result of each item. That of a WATCH is not known yet.
    pub done: Vec<Done>,
    /// The share of each range that it has read or changed; at least one.
    pub parts: BTreeMap<RangeId, (Locks, Part)>,
    /// Whether it has read a key that a prepared transaction writes.
    pub has_met_locks: bool,
    /// For a pipeline: those keys.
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

/// The records of the large collections and strings that a draft creates.
#[derive(Debug, Default)]
pub struct Staged {
    /// One for each log entry, range by range. None if the draft was made without holds.
    pub portions: VecDeque<(RangeId, Vec<WireChange>)>,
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
        self.parts.values().any(|(locks, _)| !locks.writes.is_empty())
    }
}
