//! [`LeaderContact`]: for how long a follower has heard from its leader without a break.

use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::Term;

/// A period in which a follower has heard from the leader of one term, with no gap as long as an election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderContact {
    term: Term,
    /// When the period's first message arrived.
    pub since: Time,
    /// When the latest message arrived.
    pub heard_at: Time,
    /// When the period ends, unless another message arrives.
    pub until: Time,
}

impl LeaderContact {
    /// Extends the contact period after a message from the leader of `term`, or starts a new one after a gap.
    pub(super) fn renewed(
        before: Option<LeaderContact>,
        now: Time,
        term: Term,
        silence_max: Duration,
    ) -> LeaderContact {
        let since = before.filter(|before| before.is_ongoing(now, term)).map_or(now, |before| before.since);
        LeaderContact { term, since, heard_at: now, until: now + silence_max }
    }

    pub(super) fn is_ongoing(&self, now: Time, term: Term) -> bool {
        self.term == term && now < self.until
    }
}
