//! The marked places of this crate; see [`dstore_raft::marks`].

dstore_raft::list_marks! {
    BatchToldUncertain => "a batch's time is up, and nobody knows whether it was executed",
    BatchToldNotExecuted => "a batch's time is up, and it certainly was not executed",
    BatchInDoubtAtOnce => "a batch is known to be of unknown outcome before its time is up",
    BatchProlonged => "a leader works on a slow batch, whose timeout begins again",
    FetchWaitsForMemory => "a large answer stays at the leader until the gateway has memory for it",
    FetchFailed => "a part of a large answer does not arrive",
    BatchRerouted => "a batch goes to another leader because there is one",
}
