//! The marked places of this crate; see [`dstore_raft::marks`].

dstore_raft::list_marks! {
    TransactionCommitted => "all parts of a transaction are prepared",
    TransactionAborted => "a part of a transaction is refused",
    TransactionProbed => "the vote of a range is missing, and its leader is probed",
    TransactionRecovered => "a leader takes over the commit of a transaction",
    TransactionHolds => "a transaction meets a conflict, and takes holds",
    TransactionInDoubt => "a transaction needs keys that another has left in doubt",
    TransactionWoken => "a client that waits for keys of several ranges is offered one",
    TransactionFrozen => "a long read ends its holds before it is evaluated",
    TransactionBusy => "a congested leader refuses a step",
    TurnKept => "a woken client keeps its turn while it needs other ranges",
    RequestsBatched => "the requests of several clients run as one transaction",
    ReadsScattered => "reads travel to a leader as commands",
    ReadOutdated => "such a read finds that its keys have changed since its node last heard from the leader",
    MemberLeaves => "a member of a batch must run apart from the others",
    MemberSentHome => "a member of a batch meets a conflict, and goes to the home of its key",
    GuestDismissed => "a home may no longer run a request that its leader has handed over",
    GuestServedInBatch => "a batch serves a client that waits at its home for keys of several ranges",
    WokenReturned => "a batch that has served a blocked client fails, and the client waits again",
    HoldQueued => "a hold waits for locks",
    HoldExpired => "a hold ends because its coordinator is silent",
}
