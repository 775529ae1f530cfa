//! [`Post`]: where the leaders are, and everything that leaves the coordinator.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use dstore_storage::layout::{Stamp, key};
use dstore_storage::{RangeId, Term};
use dstore_wire::{Done, Hint, Outcome, Refused, Request, Told};

use crate::draft::{DraftRequest, Member};
use crate::messages::{Action, Followers, Id, Party, Step, Subject};

/// An action for the node. Outputs are carried out in order.
#[derive(Debug)]
pub enum Output {
    /// Pass a step to a node, which may be this one. It may be lost.
    Step(u64, Step),
    /// Evaluate a batch; then call [`Coordinator::handle_drafted`](crate::Coordinator::handle_drafted).
    Draft(DraftRequest),
    /// The draft for this connection is no longer needed. Its result must not be passed in.
    CancelDraft(u64),
    /// Run this on another thread, then call [`Coordinator::handle_loaded`](crate::Coordinator::handle_loaded) with this name.
    Load(u64, crate::staged::PortionLoad),
    /// Pass the result of a request to the gateway.
    Outcome(Outcome),
    /// Give a blocked client back to the range that it came from: the batch that would have served it has failed.
    Return(RangeId, Member),
    /// Tell the gateway.
    Tell(Told),
}

/// What this node knows of a range, from its replica or from other nodes.
#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) span: Range<Bytes>,
    pub(super) leader: Option<(u64, Term)>,
    /// None if drafts must fetch its records.
    pub(super) applied: Option<Stamp>,
    /// The highest stamp that a leader has reported as applied.
    pub(super) heard: u64,
    /// A transaction has waited in vain for this stamp. None takes holds that need the replica until it is applied.
    pub(super) missed: u64,
    /// The latest answer of its leader about that, with the number of the question.
    pub(super) followers: Option<(u64, Followers)>,
}

#[derive(Debug, Default)]
pub(super) struct Post {
    pub(super) last_id: Id,
    pub(super) replicas: BTreeMap<RangeId, Replica>,
    pub(super) outputs: VecDeque<Output>,
    /// The ranges that have had no leader for longer than an election takes.
    pub(super) down: BTreeSet<RangeId>,
    /// Whether all nodes know reservations and revocation.
    pub(super) has_isolation: bool,
}

impl Post {
    /// Whether some keys have no known range, as in the middle of a split or a merge.
    pub(super) fn has_gap(&self) -> bool {
        let (all, spans) = (key::user_span(), self.replicas.values().map(|replica| &replica.span));
        let is_continued = |end: &Bytes| *end >= all.end || spans.clone().any(|span| span.contains(end));
        !is_continued(&all.start.clone().into())
            || !spans.clone().filter(|span| !span.is_empty()).all(|span| is_continued(&span.end))
    }

    /// The range that has a data key, as far as this node knows.
    pub(super) fn range_of(&self, data_key: &[u8]) -> Option<RangeId> {
        let has_it = |span: &Range<Bytes>| span.start[..] <= *data_key && *data_key < span.end[..];
        self.replicas.iter().find_map(|(range, replica)| has_it(&replica.span).then_some(*range))
    }

    /// Sends the result of a request to its gateway.
    pub(super) fn answer(&mut self, request: Request, result: Result<Vec<Done>, Refused>) {
        self.outputs.push_back(Output::Outcome(request.outcome(result)));
    }

    /// Refuses a request, and tells its gateway how to go on.
    pub(super) fn refuse(&mut self, request: Request, why: Refused, hint: Hint) {
        self.outputs.push_back(Output::Tell(Told::Hint(request.reply_to, hint.into())));
        self.answer(request, Err(why));
    }

    pub(super) fn next_id(&mut self) -> Id {
        self.last_id.number += 1;
        self.last_id
    }

    /// A range with its current term, if it has a leader.
    pub(super) fn party(&self, range: RangeId) -> Option<Party> {
        Some(Party { range: range.0, term: self.replicas.get(&range)?.leader?.1.0 })
    }

    pub(super) fn is_current(&self, party: Party) -> bool {
        self.party(RangeId(party.range)) == Some(party)
    }

    /// The stamp of this node's replica. None for a remote range, whose leader lets fetches wait instead.
    pub(super) fn applied(&self, range: RangeId) -> Option<u64> {
        self.replicas.get(&range).map_or(Some(0), |replica| replica.applied.map(Stamp::as_u64))
    }

    /// The highest stamp that a range is known to have applied.
    pub(super) fn known_stamp(&self, range: RangeId) -> u64 {
        self.replicas.get(&range).map_or(0, |replica| replica.heard.max(replica.applied.map_or(0, Stamp::as_u64)))
    }

    /// Sends a step to the current leader. Without one it goes to this node, which may know that the range is gone.
    pub(super) fn send(&mut self, Party { range, term }: Party, (id, connection): (Id, u64), action: Action) {
        let leader = self.replicas.get(&RangeId(range)).and_then(|replica| replica.leader);
        let step = Step { subject: Subject { range, id, connection }, term, action: Some(action) };
        self.outputs.push_back(Output::Step(leader.map_or(self.last_id.node, |(leader, _)| leader), step));
    }
}
