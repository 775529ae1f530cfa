//! What nodes tell each other so that eviction takes the worst keys of the whole cluster. See `docs/internals/eviction.md`.

use dstore_rpc::service::MessageMethod;

/// See [`Uses`].
pub const USES: MessageMethod<Uses> = MessageMethod::new(30, "uses");

/// How the keys of one range rank for eviction under one quota. It is part of the range's report.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Scores {
    /// Names the quota: a bit for each of its databases below 16. If it has none of these, its first database, shifted left by 16 bits.
    #[prost(uint32, tag = "1")]
    pub databases: u32,
    /// The number of its policy.
    #[prost(uint32, tag = "2")]
    pub policy: u32,
    /// The range's keys in steps of rising score. There are none until the leader has ranked them.
    #[prost(message, repeated, tag = "3")]
    pub steps: Vec<ScoreStep>,
    /// Whether the range has no key that the policy may evict.
    #[prost(bool, tag = "4")]
    pub is_exhausted: bool,
}

/// Keys with similar scores.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ScoreStep {
    /// The median of their scores.
    #[prost(uint64, tag = "1")]
    pub score: u64,
    /// Their estimated size.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
}

/// A replica tells the others which keys its node has seen in use. The three lists have one item for each key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Uses {
    /// The sender's date.
    #[prost(uint64, tag = "1")]
    pub now_ms: u64,
    /// The hashes of the keys.
    #[prost(fixed64, repeated, tag = "2")]
    pub keys: Vec<u64>,
    /// The time since each one's last use.
    #[prost(uint64, repeated, tag = "3")]
    pub idle_ms: Vec<u64>,
    /// How often it was used until then.
    #[prost(uint32, repeated, tag = "4")]
    pub counts: Vec<u32>,
}
