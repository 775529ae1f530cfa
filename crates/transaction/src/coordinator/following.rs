//! [`Following`]: brings a `KV.WATCH ... FROM` up to date, without locks.
//!
//! ```text
//!  FeedEnd: each leader tells its last version ──> the highest is the goal ──> Pass: the other ranges log a later stamp
//!      ──> this node applies that, and the outcomes of parts that were prepared before ──> a draft is complete up to the goal
//! ```
//!
//! The goal stays while writes go on, so a reader does not starve. The leader of a remote range answers a fetch when it has reached the goal.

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
    /// All that were asked, with their generations.
    asked: Vec<(RangeId, u64)>,
    goal: u64,
    has_sent_goal: bool,
}

impl Following {
    /// Sends the steps that are due to the parties, which are the ranges of the read.
    pub(super) fn advance(&mut self, read: &FeedRead, parties: &[Party], connection: u64, post: &mut Post) -> Next {
        // A fetch may show a split or a merge before the coordinator hears of it.
        let asked = Vec::from_iter(read.ranges.iter().map(|(range, state)| (*range, state.generation)));
        if asked != self.asked {
            *self = Following { asked, ..Following::default() };
        }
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
        let ranges = || read.ranges.iter().map(|(range, state)| (*range, state, post.applied(*range)));
        let next = match ranges().find(|(.., local)| local.is_some_and(|at| at < self.goal)) {
            Some((range, ..)) => Next::Await(range),
            None if ranges()
                .any(|(_, read, local)| local.map_or(read.complete_to < self.goal, |at| at > read.stamp)) =>
            {
                Next::Draft
            }
            None => Next::AwaitPrepared,
        };
        if !std::mem::replace(&mut self.has_sent_goal, true) {
            for (party, (range, state)) in parties.iter().zip(&read.ranges) {
                if post.applied(*range).unwrap_or(state.stamp) < self.goal {
                    post.send(*party, (id, connection), Action::Pass(self.goal));
                }
            }
        }
        next
    }

    /// The stamps that the ranges were told to reach in this attempt.
    pub(super) fn goals(&self) -> impl Iterator<Item = (RangeId, u64)> {
        self.asked.iter().filter(|_| self.has_sent_goal).map(|(range, _)| (*range, self.goal))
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
