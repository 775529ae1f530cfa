//! [`LeaderContact`]: tracks how long a follower has been in uninterrupted contact with its leader.

use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::Term;

/// A period in which a follower has heard from the leader of one term, with no gap as long as an election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderContact {
    term: Term,
    /// When the follower received the first message of this period of uninterrupted contact with the leader.
    pub since: Time,
    /// When the follower last received a message from the leader.
    pub heard_at: Time,
    /// The time at which contact with the leader counts as lost, unless another message from the leader arrives first.
    pub until: Time,
}

impl LeaderContact {
    /// Records that a follower has received a message from the leader of `term`. Extends the period of contact `before`, or starts a new
    /// period if the term has changed or the leader was silent for too long.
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
