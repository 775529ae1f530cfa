//! [`Contact`]: for how long a follower has heard from its leader without a break.

use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::Term;

/// A time in which a follower has heard from the leader of one term, with no silence as long as an election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact {
    term: Term,
    /// When its first message came.
    pub since: Time,
    /// When its last message came.
    pub heard_at: Time,
    /// When it ends, unless another message comes.
    pub until: Time,
}

impl Contact {
    /// The contact after a message from the leader of `term`.
    pub(super) fn renewed(before: Option<Contact>, now: Time, term: Term, silence_max: Duration) -> Contact {
        let since = before.filter(|before| before.lasts(now, term)).map_or(now, |before| before.since);
        Contact { term, since, heard_at: now, until: now + silence_max }
    }

    pub(super) fn lasts(&self, now: Time, term: Term) -> bool {
        self.term == term && now < self.until
    }
}
