//! [`Following`]: brings a `KV.WATCH ... FROM` up to date, without locks.
//!
//! ```text
//!  FeedEnd: each leader tells its last version ──> the highest is the goal ──> Pass: the other ranges log a later stamp
//!      ──> this node applies that, and the outcomes of parts that were prepared before ──> a draft is complete up to the goal
//! ```
//!
//! The goal stays while writes go on, so a reader does not starve.

use dstore_storage::RangeId;

use super::post::Post;
use crate::draft::FeedRead;
use crate::messages::{Action, Id, Party, Subject};

/// What a reader does next.
pub(super) enum Next {
    /// Its draft has all changes that were acknowledged before it asked.
    Answer,
    /// A new draft would get further.
    Draft,
    /// It waits for this range: for its leader, or for its replica here.
    Await(RangeId),
    /// It waits for the outcome of a transaction.
    AwaitPrepared,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Following {
    /// Names the question; none before it is sent.
    id: Option<Id>,
    /// The ranges that have not answered it.
    pending: Vec<RangeId>,
    goal: u64,
    has_sent_goal: bool,
}

impl Following {
    /// Sends the steps that are due to the parties, which are the ranges of the read.
    pub(super) fn advance(&mut self, read: &FeedRead, parties: &[Party], connection: u64, post: &mut Post) -> Next {
        let id = *self.id.get_or_insert_with(|| {
            let id = post.next_id();
            parties.iter().for_each(|party| post.send(*party, (id, connection), Action::FeedEnd(read.prefix.clone())));
            self.pending = read.ranges.keys().copied().collect();
            id
        });
        if let Some(range) = self.pending.first() {
            return Next::Await(*range);
        } else if read.complete_to >= self.goal {
            return Next::Answer;
        }
        let lagging: Vec<_> =
            parties.iter().filter(|party| post.applied(RangeId(party.range)).as_u64() < self.goal).collect();
        if !std::mem::replace(&mut self.has_sent_goal, true) {
            lagging.iter().for_each(|party| post.send(**party, (id, connection), Action::Pass(self.goal)));
        }
        match lagging.first() {
            Some(party) => Next::Await(RangeId(party.range)),
            None if read.ranges.iter().any(|(range, applied)| post.applied(*range) > *applied) => Next::Draft,
            None => Next::AwaitPrepared,
        }
    }

    pub(super) fn is_about(&self, subject: Subject) -> bool {
        self.id == Some(subject.id)
    }

    /// A leader has told its last version.
    pub(super) fn note_end(&mut self, range: RangeId, version: u64) {
        if let Some(at) = self.pending.iter().position(|pending| *pending == range) {
            self.pending.remove(at);
            self.goal = self.goal.max(version);
        }
    }

    /// Steps may be lost: the next attempt sends them again. A goal that is known stays.
    pub(super) fn repeat(&mut self) {
        self.id = self.id.filter(|_| self.pending.is_empty());
        self.has_sent_goal = false;
    }
}
