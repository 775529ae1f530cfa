//! The finalization of an upgrade: the operator's request, its record, and the state that a node reports. See `docs/internals/node.md`.

use dstore_rpc::service::MessageMethod;

/// Tells the system range's leader that older programs refuse the sender's data directory.
pub const FENCED: MessageMethod<Fenced> = MessageMethod::new(37, "fenced");

/// See [`FENCED`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Fenced {
    /// The feature level that a program needs to open the directory.
    #[prost(uint32, tag = "1")]
    pub level: u32,
}

/// Finalizes an upgrade, or sets the time for that. Repeated until the answer is not `pending`.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Finalize {
    /// Whether to finalize now.
    #[prost(bool, tag = "1")]
    pub is_immediate: bool,
    /// Otherwise the new [`UpgradeRecord::delay_ms`].
    #[prost(uint64, optional, tag = "2")]
    pub delay_ms: Option<u64>,
    /// A random number, the same in each repetition.
    #[prost(fixed64, tag = "3")]
    pub id: u64,
}

/// The system range's record of an upgrade that is not final.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct UpgradeRecord {
    /// The level that the cluster rises to once all directories are fenced; 0 until the finalization begins.
    #[prost(uint32, tag = "1")]
    pub target: u32,
    // Tag 2 is taken by older records.
    /// The finalization begins when all nodes have run the new program for so long. None if only the operator begins it.
    #[prost(uint64, optional, tag = "3")]
    pub delay_ms: Option<u64>,
    /// When the delay began to run, in milliseconds since the Unix epoch. None while a node runs an older program.
    #[prost(uint64, optional, tag = "4")]
    pub since_ms: Option<u64>,
    /// The id of the request that has set the delay.
    #[prost(fixed64, tag = "5")]
    pub request: u64,
}

/// How far an upgrade is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum UpgradeState {
    /// The cluster is at the program's level, or the node does not know the cluster's level yet.
    None = 0,
    /// The program supports a higher level than the cluster's. Nodes can go back.
    Open = 1,
    /// Nodes fence their directories. The level rises when all have done so.
    Finalizing = 2,
}

impl UpgradeState {
    /// Its name in INFO and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            UpgradeState::None => "none",
            UpgradeState::Open => "open",
            UpgradeState::Finalizing => "finalizing",
        }
    }

    /// The state with this name.
    pub fn named(name: &str) -> Option<UpgradeState> {
        [Self::None, Self::Open, Self::Finalizing].into_iter().find(|state| state.name() == name)
    }
}

/// The cluster's upgrade, according to one node.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct UpgradeStatus {
    /// How far it is.
    #[prost(enumeration = "UpgradeState", tag = "1")]
    pub state: i32,
    /// The cluster's feature level.
    #[prost(uint32, tag = "2")]
    pub level: u32,
    /// The highest level that the node's program supports.
    #[prost(uint32, tag = "3")]
    pub level_max: u32,
    /// What is left of the operator's delay, in seconds; none if no delay is set.
    #[prost(uint64, optional, tag = "4")]
    pub finalizes_in_s: Option<u64>,
}
