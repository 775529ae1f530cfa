//! The messages between nodes and their encoding. Bodies are protobuf messages, in the frames of the RPC library.
//!
//! | number | kind | what |
//! |---|---|---|
//! | 1 | message | [`RAFT`]: one message of one range's group |
//! | 2 | message | [`RETAIN`]: the leader says from which entry on a member still needs the log |
//! | 3 | message | [`ANNOUNCE`]: a node says where it is, to the leader of the system range |
//! | 4 | message | [`FORGET`]: a gateway says which of its connections are closed |
//! | 5 | message | [`REPORT`]: a node says how its disk and its clock are, to the other members of its ranges |
//! | 6 | message | [`SUM`]: a replica tells the leader the sum of its data, at the entry of a check |
//! | 7 | message | [`UNBLOCK`]: a gateway has the wait of one of its connections ended |
//! | 8 | message | [`WANTS`](crate::channels::WANTS): what the clients of a node listen to |
//! | 9 | message | [`HEARD`](crate::channels::HEARD): a node says how far it is with the messages 8 and 10 of another |
//! | 10 | message | [`PUBLISHED`](crate::channels::PUBLISHED): messages for clients of the receiving node |
//! | 11 | message | [`AWAITED`]: a gateway names the slow batches that it still waits for |
//! | 12 | message | [`WORKING`]: the leader names those of them that it works on |
//! | 13 | message | [`DISCARD`](crate::large_answer::DISCARD): a gateway no longer needs a large answer |
//! | 14 | message | [`FENCE`](crate::channels::FENCE): a gateway asks when the leader's messages for clients have arrived |
//! | 15 | message | [`FENCE_OPEN`](crate::channels::FENCE_OPEN): they have |
//! | 16 | call | [`EXECUTE`]: a gateway has a batch of commands executed by the leader of a range |
//! | 17 | call | [`ADMINISTER`]: an operator wants something done, or a node wants to join |
//! | 18 | call | [`GREET`]: a node says to one it has just connected to who it is, and learns who else there is |
//! | 19 | call | [`CLIENTS`](crate::channels::CLIENTS): a gateway asks for the clients of another, closes or wakes them |
//! | 20 | call | [`OVERVIEW`](crate::overview::OVERVIEW): the web console of a node asks how another is |
//! | 21 | call | [`FETCH`](crate::large_answer::FETCH): a gateway takes the next part of a large answer |
//! | 22 | message | [`TRANSACT`]: steps of transactions across ranges, and their answers |
//! | 23 | message | [`NODE_REPORT`](crate::placement::NODE_REPORT): the ranges that a node leads |
//! | 24 | message | [`ORDER`](crate::placement::ORDER): the planner has a leader hand over, or find a cut |
//! | 25 | message | [`RESERVE_REPLICA`](crate::placement::RESERVE_REPLICA): a node is ready for a replica |
//! | 26 | message | [`INVALIDATION`](crate::placement::INVALIDATION): changed keys, for a node without a replica |
//! | 27 | message | a node says that it serves a backup |
//! | 28 | call | it asks for a piece of a range's data or log |
//! | 29 | message | [`SUBSCRIPTION`](crate::placement::SUBSCRIPTION): a node asks for the messages 26 |
//! | 30 | message | [`USES`](crate::eviction::USES): a replica tells the others which keys were used |
//! | 31 | message | [`DATABASE_REPORT`](crate::databases::DATABASE_REPORT): a node tells all others its counters of each database |
//! | 32 | stream | [`SNAPSHOT`]: the data of a range; the opening says of which, the chunks are `dstore-storage`'s |
//! | 33 | stream | [`SNAPSHOT_REST`]: the rest of a snapshot whose connection broke |
//! | 34 | call | [`TESTIFY`](crate::rollback::TESTIFY): a node asks how far a peer has seen its log |
//! | 35 | message | [`TRAFFIC`](crate::traffic::TRAFFIC): a node tells all others how busy it is, and which of its commands cross ranges |
//! | 36 | message | [`HISTORY`](crate::history::HISTORY): a node tells all others what its clients have done and what it has observed, for the web console |
//! | 37 | message | [`FENCED`](crate::upgrade::FENCED): a node tells the leader of the system range that older programs refuse its directory |
//! | 39 | message | [`APPOINTMENT`](crate::channels::APPOINTMENT): a node tells all others which node its clients are told as the primary |
//! | 40 | call | [`INSPECT`](crate::operations::INSPECT): a node asks for another's replicas or transactions in doubt, and directs a recovery |
//! | 41 | message | [`SPOOL_REQUEST`](crate::spool::SPOOL_REQUEST): a gateway reads, renews or releases the file of a cursor |
//! | 42 | message | [`SPOOL_BLOCK`](crate::spool::SPOOL_BLOCK): a block of that file |
//!
//! Numbers are never used for something else later. A node that does not know one answers so, or passes a message over.

use dstore_raft::NodeId;
use dstore_rpc::service::{CallMethod, MessageMethod};
use dstore_rpc::{Identity, PublicKey};

use crate::consensus::RaftBody;
use crate::execute::{Execute, Executed};
use crate::origin::Origin;

/// Longer than any address: a host name has at most 253 bytes.
const ADDRESS_BYTES_MAX: usize = 300;

/// Maximum closed connections in one [`Forget`].
pub const FORGET_MAX: usize = 1000;

/// One message of one range's group.
pub const RAFT: MessageMethod<RaftBody> = MessageMethod::new(1, "raft");
/// Tells members up to which entry the log is no longer needed.
pub const RETAIN: MessageMethod<Retain> = MessageMethod::new(2, "retain");
/// Announces a node's record.
pub const ANNOUNCE: MessageMethod<NodeRecord> = MessageMethod::new(3, "announce");
/// Tells a range which connections of a gateway are closed.
pub const FORGET: MessageMethod<Forget> = MessageMethod::new(4, "forget");
/// Reports the state of a node's disk and clock.
pub const REPORT: MessageMethod<Report> = MessageMethod::new(5, "report");
/// A replica's checksum at the entry of a check.
pub const SUM: MessageMethod<Sum> = MessageMethod::new(6, "sum");
/// See [`Unblock`].
pub const UNBLOCK: MessageMethod<Unblock> = MessageMethod::new(7, "unblock");
/// Names the slow batches that a gateway still waits for.
pub const AWAITED: MessageMethod<Awaited> = MessageMethod::new(11, "awaited");
/// Names those of them that the leader works on.
pub const WORKING: MessageMethod<Awaited> = MessageMethod::new(12, "working");
/// Executes a batch of commands.
pub const EXECUTE: CallMethod<Execute, Executed> = CallMethod::new(16, "execute");

/// An operator's request, or a node's request to join.
pub const ADMINISTER: CallMethod<Administer, Administered> = CallMethod::new(17, "administer");

/// Exchanges node records when a node connects.
pub const GREET: CallMethod<NodeRecord, Greeted> = CallMethod::new(18, "greet");

/// The number of the message with steps of transactions. `dstore-transaction` defines its body.
pub const TRANSACT: u32 = 22;

/// Transfers a snapshot.
pub const SNAPSHOT: MessageMethod<SnapshotOpening> = MessageMethod::new(32, "snapshot");
/// Continues the transfer with the same opening. The receiver first sends how many bytes it has (8 bytes, little-endian).
pub const SNAPSHOT_REST: MessageMethod<SnapshotOpening> = MessageMethod::new(33, "snapshot_rest");

/// Batches in progress, by their connections.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Awaited {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The gateway's start.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The connections, in ascending order.
    #[prost(uint64, repeated, tag = "3")]
    pub connections: Vec<u64>,
}

impl Awaited {
    /// Whether it names a connection. `gateway` is the node that it came from.
    pub fn has(&self, gateway: dstore_rpc::NodeId, origin: Origin) -> bool {
        (origin.node, origin.incarnation.0) == (gateway, self.incarnation)
            && self.connections.binary_search(&origin.lane.encode()).is_ok()
    }
}

/// An operator's request to a node. Exactly one field is set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Administer {
    /// Hand over leadership.
    #[prost(message, optional, tag = "1")]
    pub hand_over: Option<HandOver>,
    /// Add a node to the cluster.
    #[prost(message, optional, tag = "2")]
    pub join: Option<Join>,
    /// Remove a node from the cluster.
    #[prost(message, optional, tag = "3")]
    pub remove: Option<Remove>,
    /// Compare the replicas of a range.
    #[prost(message, optional, tag = "4")]
    pub check: Option<Check>,
    /// Let a node join that does not know the cluster's secret.
    #[prost(message, optional, tag = "5")]
    pub invite: Option<Invite>,
    /// Split or merge ranges, or allow that.
    #[prost(message, optional, tag = "6")]
    pub reshape: Option<crate::plan::Reshape>,
    /// Move a replica.
    #[prost(message, optional, tag = "7")]
    pub relocate: Option<crate::placement::Move>,
    /// Read or change the policy of placement.
    #[prost(message, optional, tag = "8")]
    pub policy: Option<crate::placement::PolicyChange>,
    /// List the unfinished operations and the transactions in doubt.
    #[prost(message, optional, tag = "9")]
    pub operations: Option<crate::operations::ListOperations>,
    /// Cancel a split, a merge, a move or a removal.
    #[prost(message, optional, tag = "10")]
    pub cancel: Option<crate::operations::Cancel>,
    /// Recover the ranges that have lost their majority.
    #[prost(message, optional, tag = "11")]
    pub recover: Option<crate::operations::Recover>,
    /// Note what `dstore backup` has stored.
    #[prost(message, optional, tag = "12")]
    pub backed_up: Option<crate::dates::BackupTimes>,
    /// Change the lease, the position or the state of an archive.
    #[prost(message, optional, tag = "30")]
    pub archive: Option<crate::archive::ArchiveRequest>,
    /// Finalize an upgrade, or set the time for that.
    #[prost(message, optional, tag = "13")]
    pub finalize: Option<crate::upgrade::Finalize>,
    /// Make a range's time follow the date again.
    #[prost(message, optional, tag = "40")]
    pub reset_time: Option<crate::dates::ResetTime>,
}

impl Administer {
    /// Whether it is what a guest may ask: to join with a token, and nothing else.
    pub fn is_of_guest(&self) -> bool {
        let join = self.join.as_ref().filter(|join| !join.token.is_empty());
        join.is_some() && *self == Administer { join: self.join.clone(), ..Administer::default() }
    }
}

/// Length of the token of an invitation: random bytes.
pub const TOKEN_BYTES: usize = 24;

/// Writes an invitation down. Repeated until the answer is not `pending`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Invite {
    /// Its token; empty to withdraw all invitations that were not used.
    #[prost(bytes = "bytes", tag = "1")]
    pub token: bytes::Bytes,
    /// How long it is valid.
    #[prost(uint64, tag = "2")]
    pub valid_ms: u64,
}

/// An invitation in the system range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Invitation {
    /// Its token.
    #[prost(bytes = "bytes", tag = "1")]
    pub token: bytes::Bytes,
    /// When it expires, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub expires_at_ms: u64,
    /// The node that has used it; 0 for none.
    #[prost(fixed64, tag = "3")]
    pub node: u64,
}

/// Compares the replicas of a range. Repeated with the `id` from the answer until that is not `pending`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Check {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The comparison whose result is wanted; 0 to start one.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// A data key. Unless it is empty, the range that has it is meant instead.
    #[prost(bytes = "bytes", tag = "3")]
    pub key: bytes::Bytes,
}

/// The error of a client that `CLIENT UNBLOCK ... ERROR` has unblocked.
pub const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// Asks the leader of a range to end the wait of a blocked connection.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Unblock {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The connection.
    #[prost(uint64, tag = "2")]
    pub connection: u64,
    /// Whether the client gets an error instead of an empty reply.
    #[prost(bool, tag = "3")]
    pub with_error: bool,
}

/// Adds a node to the cluster. Repeated until the answer is not `pending`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Join {
    /// The node's id, created with its data directory.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// The number of this start.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The address for its peers.
    #[prost(string, tag = "3")]
    pub peer_address: String,
    /// The node's version.
    #[prost(string, tag = "4")]
    pub version: String,
    /// The level that it supports: see `docs/internals/node.md`.
    #[prost(uint32, tag = "5")]
    pub level: u32,
    /// The node's public key.
    #[prost(bytes = "bytes", tag = "6")]
    pub key: bytes::Bytes,
    /// The token of its invitation; empty if it knows the cluster's secret.
    #[prost(bytes = "bytes", tag = "7")]
    pub token: bytes::Bytes,
}

/// Removes a node from the cluster. Repeated until the answer is not `pending`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Remove {
    /// The node's id.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// Remove it even if the remaining nodes seem to lose their quorum.
    #[prost(bool, tag = "2")]
    pub force: bool,
    /// If `node` is 0: the start of its id, or its address in all possible forms.
    #[prost(string, repeated, tag = "3")]
    pub names: Vec<String>,
    /// Whether the operator accepts fewer copies of the data. None from a pod, which cannot ask.
    #[prost(bool, optional, tag = "4")]
    pub accepts_fewer_copies: Option<bool>,
    /// A random number, the same in each repetition. With 0 the removal is final at once: a repetition would undo its cancellation.
    #[prost(fixed64, tag = "5")]
    pub id: u64,
}

/// The address of a member.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MemberAddress {
    /// The member's id.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// The address for its peers.
    #[prost(string, tag = "2")]
    pub peer_address: String,
}

/// The first message on the stream of a snapshot.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotOpening {
    /// The consensus message that announces the snapshot, encoded as for [`RAFT`].
    #[prost(bytes = "bytes", tag = "1")]
    pub raft: bytes::Bytes,
    /// Identifies the snapshot; its chunks have the same id.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// The record of the range's shape, if it has one.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub span: Option<bytes::Bytes>,
    /// The free space that the receiver must have. With 0, it takes the snapshot as far as it fits.
    #[prost(uint64, tag = "4")]
    pub room_bytes: u64,
    /// Whether its spans include those of the indexes.
    #[prost(bool, tag = "5")]
    pub has_sections: bool,
    /// Whether its spans include that of the receipts of a range with a shape.
    #[prost(bool, tag = "6")]
    pub has_receipts: bool,
}

/// The answer to a greeting.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Greeted {
    /// The ranges that the removed node in question has left for good, according to the answering node's data.
    #[prost(uint64, repeated, tag = "1")]
    pub left: Vec<u64>,
    /// All nodes that the answering node knows.
    #[prost(message, repeated, tag = "2")]
    pub nodes: Vec<NodeRecord>,
    /// A range with a lower id is gone for good, unless it is one of `ranges`.
    #[prost(uint64, tag = "3")]
    pub horizon: u64,
    /// The ranges that the answering node knows.
    #[prost(uint64, repeated, tag = "4")]
    pub ranges: Vec<u64>,
}

/// Asks a node to hand over its leadership of every range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HandOver {
    /// The new leader; 0 for the one given by `names`, or else the best candidate.
    #[prost(fixed64, tag = "1")]
    pub to: u64,
    /// As in [`Remove`].
    #[prost(string, repeated, tag = "2")]
    pub names: Vec<String>,
}

/// The answer to an operator's request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Administered {
    /// Why it was refused; empty if it is done or in progress.
    #[prost(string, tag = "1")]
    pub error: String,
    /// The address of the node to ask instead, if another is responsible.
    #[prost(string, tag = "2")]
    pub peer_address: String,
    /// What was done or is in progress, for people.
    #[prost(string, tag = "3")]
    pub done: String,
    /// Whether it is still in progress; repeat the request to learn the result.
    #[prost(bool, tag = "4")]
    pub pending: bool,
    /// For a node that joined, or after a removal: the members.
    #[prost(message, repeated, tag = "5")]
    pub members: Vec<MemberAddress>,
    /// Identifies the comparison that was started.
    #[prost(uint64, tag = "6")]
    pub check: u64,
    /// For a node that joined: the pass, by which members recognize each other. See `docs/internals/node.md`.
    #[prost(bytes = "bytes", tag = "7")]
    pub pass: bytes::Bytes,
    /// For a node that joined: the feature level that a program needs for the cluster's data.
    #[prost(uint32, tag = "20")]
    pub level: u32,
    /// The node being removed; for a refused join, the member that has the address.
    #[prost(fixed64, tag = "8")]
    pub node: u64,
    /// For a comparison of replicas: all ranges.
    #[prost(uint64, repeated, tag = "9")]
    pub ranges: Vec<u64>,
    /// For a node that joined by an invitation: the cluster's secrets.
    #[prost(bytes = "bytes", repeated, tag = "10")]
    pub secrets: Vec<bytes::Bytes>,
    /// For a split or a merge in progress: the number of its plan; 0 while it waits for another plan.
    #[prost(uint64, tag = "11")]
    pub plan: u64,
    /// For a comparison of replicas: the first data key behind those compared; empty if there is none.
    #[prost(bytes = "bytes", tag = "12")]
    pub next_key: bytes::Bytes,
    /// For a comparison of replicas: how many have sent no checksum.
    #[prost(uint64, optional, tag = "13")]
    pub replicas_missing: Option<u64>,
    /// The policy of placement, if that was asked for.
    #[prost(message, optional, tag = "14")]
    pub policy: Option<crate::placement::Policy>,
    /// The size of the replicas that a removal, a move or a merge has yet to move.
    #[prost(uint64, tag = "15")]
    pub bytes_left: u64,
    /// For a request about an archive that is done: its lease.
    #[prost(message, optional, tag = "30")]
    pub lease: Option<crate::archive::ArchiveLease>,
    /// A warning about the result, for people; empty if there is none.
    #[prost(string, tag = "16")]
    pub note: String,
    /// For a complete removal: whether the other nodes are known to have all writes that the removed node may have.
    #[prost(bool, tag = "21")]
    pub is_data_redundant: bool,
    /// The unfinished operations, if those were asked for.
    #[prost(message, optional, tag = "17")]
    pub operations: Option<crate::operations::Operations>,
    /// For a comparison of replicas: whether the error is only about indexes, which the leader builds again.
    #[prost(bool, tag = "18")]
    pub rebuilds_indexes: bool,
    /// For a reset of the time: the time of the range. `next_key` is then set as for a comparison.
    #[prost(message, optional, tag = "40")]
    pub time: Option<crate::dates::RangeTime>,
}

/// A replica's checksum at the entry of a check.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Sum {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The check.
    #[prost(uint64, tag = "2")]
    pub check: u64,
    /// The index of the check's entry.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The term of the check's entry.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// Number of records.
    #[prost(uint64, tag = "5")]
    pub records: u64,
    /// Their size in bytes.
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
    /// Their checksum.
    #[prost(fixed32, tag = "7")]
    pub crc32c: u32,
}

/// Entries up to `index` are no longer needed by any member.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Retain {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The term of the leader that sends this.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The last entry that is not needed.
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

/// The state of a node's disk and clock.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Report {
    /// Free space: 0 ample, 1 too little for growth, 2 and above only enough for deletes.
    #[prost(uint32, tag = "1")]
    pub space: u32,
    /// Whether log writes are stalled.
    #[prost(bool, tag = "2")]
    pub stalled: bool,
    /// The sender's date in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub date_ms: u64,
    /// The sender's monotonic clock in milliseconds.
    #[prost(uint64, tag = "4")]
    pub sent_ms: u64,
    /// An estimate of the receiver's monotonic clock: its last reported value plus the time since. 0 if it has not reported yet.
    #[prost(uint64, tag = "5")]
    pub heard_ms: u64,
    /// Whether the key space is cut, and the sender is fit to lead more ranges.
    #[prost(bool, tag = "6")]
    pub takes_leadership: bool,
    /// For how much longer leaders stay where they are, because an operator has moved the sender's.
    #[prost(uint64, tag = "7")]
    pub balance_pause_ms: u64,
}

/// A node's record in the system range.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct NodeRecord {
    /// The node's id.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// The number of its latest start.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The address for peers.
    #[prost(string, tag = "3")]
    pub peer_address: String,
    /// The address for clients.
    #[prost(string, tag = "4")]
    pub client_address: String,
    /// The node's version.
    #[prost(string, tag = "5")]
    pub version: String,
    /// When it was removed from the cluster, in milliseconds since the Unix epoch; 0 for a member. The record of a
    /// removed node is kept, so that its id is never used again.
    #[prost(uint64, tag = "6")]
    pub removed_at_ms: u64,
    /// Only in a greeting: the proof that the sender is a member.
    #[prost(bytes = "bytes", tag = "7")]
    pub proof: bytes::Bytes,
    /// The level that it supports: see `docs/internals/node.md`. 0 for builds that do not report it.
    #[prost(uint32, tag = "8")]
    pub level: u32,
    /// The node's public key, by which others know it; empty if it is not known yet. Once it is written, it never changes.
    #[prost(bytes = "bytes", tag = "9")]
    pub key: bytes::Bytes,
    /// The address that clients are told instead of `client_address`, if not empty.
    #[prost(string, tag = "10")]
    pub announced: String,
    /// The address that clients with TLS are told; empty unless the node has a plain port too.
    #[prost(string, tag = "11")]
    pub announced_tls: String,
    /// Its labels, from the widest place to the narrowest.
    #[prost(string, repeated, tag = "12")]
    pub place: Vec<String>,
    /// Whether a recovery has removed it. No range waits for it then, and no node listens to it.
    #[prost(bool, tag = "13")]
    pub is_lost: bool,
}

impl NodeRecord {
    /// The node's id.
    pub fn id(&self) -> NodeId {
        NodeId(self.node)
    }

    /// The address that a client is told. `on_tls_port`: it has come to a port with TLS beside a plain one.
    pub fn address_for_client(&self, on_tls_port: bool) -> &str {
        match (&*self.announced, &*self.announced_tls) {
            (_, tls) if on_tls_port && !tls.is_empty() => tls,
            ("", _) => &self.client_address,
            (announced, _) => announced,
        }
    }

    /// Whether the record is valid.
    pub fn is_sound(&self) -> bool {
        let is_short = |text: &str| text.len() <= ADDRESS_BYTES_MAX && !text.contains(char::is_control);
        self.node != 0
            && self.proof.is_empty()
            && (self.is_removed() || !self.is_lost)
            && (self.key.is_empty() || self.public_key().is_some())
            && self.place.len() <= crate::placement::LABELS_MAX
            && self.place.iter().all(|label| crate::placement::is_label(label))
            && is_short(&self.announced)
            && is_short(&self.announced_tls)
            && [&self.peer_address, &self.client_address, &self.version].into_iter().all(|text| is_short(text))
    }

    /// The node's public key, if it is known.
    pub fn public_key(&self) -> Option<PublicKey> {
        self.key[..].try_into().ok().map(PublicKey)
    }

    /// Whether `from` sent this record about its own current start.
    pub fn is_own(&self, from: Identity) -> bool {
        self.is_sound() && !self.is_removed() && self.node == from.node.0 && self.incarnation == from.incarnation.0
    }

    /// Whether the node was removed.
    pub fn is_removed(&self) -> bool {
        self.removed_at_ms != 0
    }
}

/// A range's descriptor in the system range.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct Descriptor {
    /// The range's id.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// First key; empty for the start of the key space.
    #[prost(bytes = "bytes", tag = "2")]
    pub start: bytes::Bytes,
    /// End key (exclusive); empty for the end of the key space.
    #[prost(bytes = "bytes", tag = "3")]
    pub end: bytes::Bytes,
    /// The nodes with a replica.
    #[prost(fixed64, repeated, tag = "4")]
    pub replicas: Vec<u64>,
    /// The number of the plan that last changed its keys; 1 at first.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// Where it should be; none until the planner first says so.
    #[prost(message, optional, tag = "6")]
    pub assignment: Option<crate::placement::Assignment>,
    /// Whether the planner has made the cut at its start.
    #[prost(bool, tag = "7")]
    pub has_planned_split: bool,
}

/// Closed connections of a gateway, whose request records can be deleted.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Forget {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The term of the leader that it is for.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// As in [`Execute`].
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// The gateway's start.
    #[prost(uint64, tag = "4")]
    pub incarnation: u64,
    /// The closed connections.
    #[prost(uint64, repeated, tag = "5")]
    pub connections: Vec<u64>,
}

impl Forget {
    /// Whether `from` sent this about its own current start.
    pub fn is_own(&self, from: Identity) -> bool {
        self.incarnation == from.incarnation.0 && self.connections.len() <= FORGET_MAX
    }
}

impl Execute {
    /// Whether `from` sent this about its own current start.
    pub fn is_own(&self, from: Identity) -> bool {
        self.incarnation == from.incarnation.0
    }
}
