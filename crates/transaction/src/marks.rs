//! The marked places of this crate; see [`dstore_raft::marks`].

dstore_raft::list_marks! {
    HoldQueued => "a hold waits for locks",
    HoldExpired => "a hold ends because its coordinator is silent",
}
