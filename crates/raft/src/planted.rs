//! Bugs that a test can plant: one for each check of the explorer, and each one condition. Compiled only into tests.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A voter grants its vote to every candidate of a term.
    VoteTwice,
    /// A voter does not compare logs.
    VoteForShorterLog,
    /// A follower acknowledges entries before they are durable.
    AckBeforePersist,
    /// A leader's heartbeat contains its full commit index, even if the follower's log may differ before it.
    CommitUnverified,
    /// A follower accepts entries without checking the previous one.
    SkipPrevCheck,
    /// A leader serves reads under a lease that has ended.
    ReadAfterLease,
}

impl Bug {
    pub(crate) const ALL: [Bug; 6] = [
        Bug::VoteTwice,
        Bug::VoteForShorterLog,
        Bug::AckBeforePersist,
        Bug::CommitUnverified,
        Bug::SkipPrevCheck,
        Bug::ReadAfterLease,
    ];
}
