//! [`Parking`]: work of a range that waits for the disk or for the next turn; and [`Reading`], a read for another thread.

use std::collections::BTreeMap;

use dstore_cache::EngineWrites;
use dstore_storage::{Entry, LogError, RangeId};
use dstore_wire::{Done, Origin};

use crate::error::NodeError;
use crate::long_reads::Answer;
use crate::long_writes::Written;
use crate::seen::Seen;
use crate::task::{Conditions, Task, patience};
use crate::view::Patience;

/// A read to run on a thread that may block on the disk.
pub struct Reading {
    range: RangeId,
    token: u64,
    is_for_consensus: bool,
    work: Box<dyn FnOnce() -> Result<Read, NodeError> + Send>,
}

/// The result of a read.
#[derive(Debug)]
pub(crate) enum Read {
    /// Nothing: the data is in memory now, or the result is no longer needed.
    Nothing,
    /// The result of a long read.
    Answer(Answer),
    /// A long read has not finished: it exceeds its limit, waits for memory, or is no longer needed.
    Stopped,
    /// The answer of a rehearsal.
    Rehearsed(Box<Rehearsed>),
    /// The result of a long write.
    Written(Box<Written>),
    /// The size of the data in bytes.
    Size(u64),
    /// Log entries, or the error.
    Entries(Result<Vec<Entry>, LogError>),
}

/// The answer to a read over the engine alone. It holds only if what it has seen is still current.
#[derive(Debug)]
pub(crate) struct Rehearsed {
    pub(crate) done: Done,
    pub(crate) seen: Seen,
    pub(crate) frozen_at: EngineWrites,
}

/// The result of a [`Reading`].
#[derive(Debug)]
pub struct ReadDone {
    range: RangeId,
    pub(crate) token: u64,
    pub(crate) result: Result<Read, NodeError>,
}

impl Reading {
    pub(crate) fn new(
        range: RangeId,
        token: u64,
        work: impl FnOnce() -> Result<Read, NodeError> + Send + 'static,
    ) -> Reading {
        Reading { range, token, is_for_consensus: false, work: Box::new(work) }
    }

    /// Reads log entries for consensus.
    pub(crate) fn of_entries(
        range: RangeId,
        token: u64,
        read: impl FnOnce() -> Result<Vec<Entry>, LogError> + Send + 'static,
    ) -> Reading {
        Reading { range, token, is_for_consensus: true, work: Box::new(move || Ok(Read::Entries(read()))) }
    }

    /// Whether it must run before reads for clients: a follower waits for it and may be needed for a quorum.
    pub fn is_for_consensus(&self) -> bool {
        self.is_for_consensus
    }

    /// Runs the read. May block on the disk.
    pub fn run(self) -> ReadDone {
        ReadDone { range: self.range, token: self.token, result: (self.work)() }
    }
}

impl ReadDone {
    /// Whether a command was evaluated that is too long for the loop.
    pub fn is_of_long_command(&self) -> bool {
        matches!(self.result, Ok(Read::Answer(_) | Read::Stopped | Read::Written(_)))
    }

    /// The range that requested it.
    pub fn range(&self) -> RangeId {
        self.range
    }
}

impl std::fmt::Debug for Reading {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reading").field("range", &self.range).field("token", &self.token).finish_non_exhaustive()
    }
}

/// Work that waits.
#[derive(Debug)]
pub(crate) enum Parked {
    /// A read-only batch that may be answered from the applied state.
    Read(Task),
    /// A batch to be executed in log order.
    Logged(Task, Conditions),
    /// Work of the range itself.
    Chore(Chore),
    /// Consensus, which needs log entries from this one on.
    Consensus(dstore_raft::LogIndex),
}

/// Work that a range gives itself. The loop does it once a rehearsal has brought its data into memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chore {
    /// The sweep for expired keys.
    Sweep,
    /// The sweep for outdated changes of watched keys.
    Feeds,
    /// Serving the next blocked client whose key was written.
    Line,
    /// Choosing keys to evict.
    Eviction,
}

/// The rehearsals of a chore.
#[derive(Clone, Copy, Debug, Default)]
struct Rehearsals {
    /// How many there were since the chore was last done.
    count: u8,
    is_under_way: bool,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Parking {
    parked: BTreeMap<u64, Parked>,
    /// Tokens of batches to be executed in log order, by connection: one per connection.
    connections: BTreeMap<Origin, u64>,
    last_token: u64,
    /// By the number of the chore.
    chores: [Rehearsals; 4],
}

impl Parking {
    pub(crate) fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }

    pub(crate) fn keep(&mut self, token: u64, parked: Parked) {
        match &parked {
            Parked::Logged(task, _) => drop(self.connections.insert(task.origin(), token)),
            Parked::Chore(chore) => {
                let rehearsals = &mut self.chores[*chore as usize];
                *rehearsals = Rehearsals { count: rehearsals.count.saturating_add(1), is_under_way: true };
            }
            Parked::Read(_) | Parked::Consensus(_) => {}
        }
        self.parked.insert(token, parked);
    }

    pub(crate) fn take(&mut self, token: u64) -> Option<Parked> {
        let parked = self.parked.remove(&token)?;
        match &parked {
            Parked::Logged(task, _) => drop(self.connections.remove(&task.origin())),
            Parked::Chore(chore) => self.chores[*chore as usize].is_under_way = false,
            Parked::Read(_) | Parked::Consensus(_) => {}
        }
        Some(parked)
    }

    /// The connection of a parked batch.
    pub(crate) fn origin_of(&self, token: u64) -> Option<Origin> {
        match self.parked.get(&token)? {
            Parked::Read(task) | Parked::Logged(task, _) => Some(task.origin()),
            Parked::Chore(_) | Parked::Consensus(_) => None,
        }
    }

    /// Removes a connection's batch that waits for execution in log order.
    pub(crate) fn take_of(&mut self, origin: Origin) -> Option<Task> {
        let token = self.connections.get(&origin).copied()?;
        self.take_logged(token)
    }

    /// Removes all such batches.
    pub(crate) fn take_all_logged(&mut self) -> Vec<Task> {
        let mut tokens: Vec<u64> = self.connections.values().copied().collect();
        tokens.sort_unstable();
        tokens.into_iter().filter_map(|token| self.take_logged(token)).collect()
    }

    fn take_logged(&mut self, token: u64) -> Option<Task> {
        match self.take(token) {
            Some(Parked::Logged(task, _)) => Some(task),
            _ => None,
        }
    }

    /// Whether a chore waits for its rehearsal.
    pub(crate) fn is_rehearsed(&self, chore: Chore) -> bool {
        self.chores[chore as usize].is_under_way
    }

    /// Whether a chore may wait for the disk by now.
    pub(crate) fn patience_of(&self, chore: Chore) -> Patience {
        patience(self.chores[chore as usize].count)
    }

    /// A chore found its data in memory.
    pub(crate) fn has_done(&mut self, chore: Chore) {
        self.chores[chore as usize].count = 0;
    }
}
