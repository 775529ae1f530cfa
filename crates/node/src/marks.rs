//! The marked places of this crate; see [`dstore_raft::marks`].

pub use dstore_raft::marks::take;

dstore_raft::list_marks! {
    ChildCreated => "a node applies a split, and creates the child",
    RangeAbsorbed => "a node applies a merge, and removes the right range",
    SealLearned => "a node learns from the left range that the right one's seal is committed",
    SplitReplayed => "a crash has undone a split whose child has a log",
    SnapshotRefusedOverlap => "a snapshot is refused, since another replica has its keys",
    SnapshotRefusedBusy => "a snapshot is refused while another is let in",
    SnapshotRefusedFull => "a snapshot is refused for want of room",
    ClockStrays => "a node's clock strays from those of most voters",
    LevelRaised => "every node knows what is new, and the cluster uses it from now on",
    DiskStalled => "the disk stands still",
    GivenAwayForDisk => "leadership is handed away because of the disk",
    GivenAwayForClock => "leadership is handed away because of the clock",
    GrowthRefused => "growth is refused",
    RemovalsAloneTaken => "everything but removals is refused",
    AppendNotTakenIn => "a follower with a full disk does not take entries in",
    RemovalRefused => "the removal of a node that cannot be spared is refused",
    RemovalPutOff => "a removed voter stays until a majority of the others answers",
    RemovalKnownToRangeAlone => "a range has written down that a node was removed, and its leader's copy of the system range does not say so yet",
    LeadsUninformed => "a node leads a range and does not have the system range",
    MovedNodeHeard => "a node says that it is somewhere else",
    ToldOfOwnRemoval => "a node hears that all ranges have let it go",
    RollbackRefuted => "a node finds that a peer's disk went back in time",
    StrangerNotHeard => "a message from a non-member is ignored",
    MemberProven => "a member that was not known shows that it is one",
    ReplicaDropped => "a node drops a replica whose keys are on other nodes",
    UncoveredKeysDeleted => "a node deletes keys that none of its replicas has",
    InvalidationsMissed => "a node without a replica notices that it has missed changed keys",
    CachesKept => "clients keep their caches although a range has split, merged, moved or got another leader",
    AnswerKept => "an answer is too large for one message, and is kept until its gateway fetches it",
    UnknownMessage => "a message comes that this version does not know",
    UnknownCall => "a call comes that this version does not know",
}

/// The marked places of the node's core and of consensus, each with what happens there.
pub fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    let below = [dstore_dispatch::marks::MARKS, dstore_range::marks::MARKS, dstore_raft::marks::MARKS];
    MARKS.iter().chain(below.into_iter().flatten()).copied()
}
