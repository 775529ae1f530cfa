//! Messages between nodes for pub/sub: see the gateway's module `channels`.

use bytes::Bytes;
use dstore_rpc::service::{CallMethod, MessageMethod};

/// A node waits at most so long until its peers acknowledge subscriptions or messages. It then resends the subscriptions.
pub const ACK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// The subscriptions of a node's clients.
pub const WANTS: MessageMethod<Wants> = MessageMethod::new(8, "wants");
/// Acknowledges [`WANTS`] and [`PUBLISHED`], and tells which users the sender obeys.
pub const HEARD: MessageMethod<Heard> = MessageMethod::new(9, "heard");
/// Pub/sub messages for clients of the receiving node.
pub const PUBLISHED: MessageMethod<Published> = MessageMethod::new(10, "published");

/// Asks to be told when the receiver's messages so far have arrived: see the gateway's module `message_order`.
pub const FENCE: MessageMethod<Fence> = MessageMethod::new(14, "fence");
/// The answer to [`FENCE`].
pub const FENCE_OPEN: MessageMethod<Fence> = MessageMethod::new(15, "fence-open");

/// Acts on the clients of another node, or asks for figures of its ranges: see the gateway's modules `client_query` and `leaders`.
pub const CLIENTS: CallMethod<ClientsAsked, ClientsTold> = CallMethod::new(19, "clients");

/// The node that clients are told as the primary: see the gateway's module `primary`.
pub const APPOINTMENT: MessageMethod<Appointment> = MessageMethod::new(39, "appointment");

/// The choice of a primary. Of two appointments, the greater one holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Appointment {
    /// The date of the choice in milliseconds, and above the epoch that it replaces. 0 if the sender knows no primary.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The primary.
    #[prost(fixed64, tag = "2")]
    pub node: u64,
}

/// The subscriptions of a node's clients, or changes to them.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Wants {
    /// Sequence number per sender and receiver. After a gap, later updates are ignored until a full one.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Whether this replaces everything sent before.
    #[prost(bool, tag = "2")]
    pub anew: bool,
    /// The sender's version once this is applied; 0 if more parts follow.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    /// The subscriptions.
    #[prost(message, repeated, tag = "4")]
    pub topics: Vec<Wanted>,
}

/// The number of subscribers to a topic.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Wanted {
    /// 0 a channel, 1 a pattern of channels, 2 a shard channel.
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    /// The topic's name.
    #[prost(bytes = "bytes", tag = "2")]
    pub name: Bytes,
    /// Number of clients; 0 if there are no subscribers any more.
    #[prost(uint64, tag = "3")]
    pub clients: u64,
}

/// The wait of a session for earlier messages.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Fence {
    /// The session's slot.
    #[prost(uint32, tag = "1")]
    pub slot: u32,
    /// Its client's id.
    #[prost(uint64, tag = "2")]
    pub connection: u64,
    /// The number of the fence at its gateway.
    #[prost(uint64, tag = "3")]
    pub number: u64,
}

/// An acknowledgement.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Heard {
    /// The version of [`Wants`] that is applied; 0 if this is not about subscriptions.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// Bytes of [`Published`] that were received.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// How often users were changed, as of the users that the sender obeys; 0 if this is not about users.
    #[prost(uint64, tag = "3")]
    pub user_changes: u64,
    /// Whether the sender's settings have a password; false if this is not about users.
    #[prost(bool, tag = "4")]
    pub has_password: bool,
}

/// Messages for clients, in order.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Published {
    /// The messages.
    #[prost(message, repeated, tag = "1")]
    pub messages: Vec<Publication>,
    /// Channels of which messages were lost on the way to the receiving node, without payloads.
    #[prost(message, repeated, tag = "2")]
    pub lost: Vec<Publication>,
    /// The start of the receiving node that they were lost for.
    #[prost(uint64, tag = "3")]
    pub lost_for: u64,
    /// Whether messages of unknown channels were lost too.
    #[prost(bool, tag = "8")]
    pub has_lost_others: bool,
    /// Whether the sender stops, and has sent the messages of all its writes.
    #[prost(bool, tag = "9")]
    pub is_last: bool,
    /// The version of the sender's users. The receiver delivers the messages only by users that are at least as new.
    #[prost(uint64, tag = "15")]
    pub users_version: u64,
}

/// A message to the subscribers of a channel.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Publication {
    /// Whether it is for a shard channel.
    #[prost(bool, tag = "1")]
    pub is_shard: bool,
    /// The channel.
    #[prost(bytes = "bytes", tag = "2")]
    pub channel: Bytes,
    /// The message.
    #[prost(bytes = "bytes", tag = "3")]
    pub payload: Bytes,
    /// The work that has sent it, if the receiving node needs to know.
    #[prost(message, optional, tag = "4")]
    pub cause: Option<Cause>,
}

/// The work of a client that has made a range send a message.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Cause {
    /// The client's node.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// That node's start.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The client's connection.
    #[prost(uint64, tag = "3")]
    pub connection: u64,
    /// The number of the connection's item.
    #[prost(uint64, tag = "4")]
    pub item: u64,
    /// If the item is a block with a PUBLISH: the message's place among the item's messages, from 1 on. Otherwise 0. Only PUBLISH
    /// commands are copied, so the place of a copy is at most that of its original.
    #[prost(uint64, tag = "5")]
    pub place: u64,
    /// Whether it may have been sent before.
    #[prost(bool, tag = "6")]
    pub is_copy: bool,
}

impl Publication {
    /// Its size in bytes.
    pub fn bytes(&self) -> u64 {
        (self.channel.len() + self.payload.len()) as u64
    }
}

/// A command about all clients, such as CLIENT LIST or HOTKEYS, from a client of another node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ClientsAsked {
    /// The full request.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub args: Vec<Bytes>,
    /// If that is INFO, ROLE or ACL: the ranges to tell about.
    #[prost(uint64, repeated, tag = "2")]
    pub ranges: Vec<u64>,
    /// Without a request: the address of a machine whose Lettuce clients to tell about.
    #[prost(string, tag = "3")]
    pub host: String,
    /// Without a request: invalidations for clients of the receiving node.
    #[prost(message, repeated, tag = "4")]
    pub redirected: Vec<Redirected>,
    /// The node that sends those.
    #[prost(uint64, tag = "5")]
    pub from: u64,
    /// With HOTKEYS START: see [`HotKeysTold::started_us`].
    #[prost(uint64, tag = "14")]
    pub started_us: u64,
}

/// An invalidation for the target of a CLIENT TRACKING REDIRECT. Without keys and without `all`, it begins the redirection.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Redirected {
    /// The target's CLIENT ID.
    #[prost(int64, tag = "1")]
    pub client: i64,
    /// The names of the keys.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub keys: Vec<Bytes>,
    /// Whether all keys are invalid.
    #[prost(bool, tag = "3")]
    pub all: bool,
}

/// What the Lettuce clients of one machine have asked a node with SENTINEL.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LettuceHost {
    /// Whether one has asked for the replicas. It then subscribes to the events of all Sentinels.
    #[prost(bool, tag = "1")]
    pub watches: bool,
    /// The last nodes that they were told when they asked for the primary's address.
    #[prost(uint64, repeated, tag = "2")]
    pub primaries: Vec<u64>,
}

/// The result on one node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ClientsTold {
    /// The output of CLIENT LIST.
    #[prost(bytes = "bytes", tag = "1")]
    pub lines: Bytes,
    /// Number of clients closed or unblocked.
    #[prost(int64, tag = "2")]
    pub count: i64,
    /// Those of the ranges asked for that the node serves.
    #[prost(message, repeated, tag = "3")]
    pub ranges: Vec<RangeTold>,
    /// Those targets of the invalidations that are connected.
    #[prost(int64, repeated, tag = "4")]
    pub found: Vec<i64>,
    /// About the host that was asked for.
    #[prost(message, optional, tag = "5")]
    pub lettuce: Option<LettuceHost>,
    /// The answer to HOTKEYS START and GET, if the node has a tracking.
    #[prost(message, optional, tag = "14")]
    pub hot_keys: Option<HotKeysTold>,
    /// The answer to ACL.
    #[prost(message, optional, tag = "15")]
    pub users: Option<UsersTold>,
}

/// What one node has counted since HOTKEYS START.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HotKeysTold {
    /// The date of the START at the node that received it. It is the same at all nodes, and tells one tracking from another.
    #[prost(uint64, tag = "1")]
    pub started_us: u64,
    /// Whether the node still counts.
    #[prost(bool, tag = "2")]
    pub is_active: bool,
    /// For how long it has counted.
    #[prost(uint64, tag = "3")]
    pub duration_ms: u64,
    /// The option COUNT.
    #[prost(uint32, tag = "4")]
    pub count: u32,
    /// The option SAMPLE.
    #[prost(uint32, tag = "5")]
    pub sample: u32,
    /// The time of all commands with keys, sampled or not.
    #[prost(uint64, tag = "6")]
    pub all_us: u64,
    /// The bytes of all commands with keys, sampled or not.
    #[prost(uint64, tag = "7")]
    pub all_bytes: u64,
    /// The processor time of the process in user mode.
    #[prost(uint64, tag = "8")]
    pub user_us: u64,
    /// The processor time of the process in the kernel.
    #[prost(uint64, tag = "9")]
    pub system_us: u64,
    /// The keys by microseconds, if that metric was chosen.
    #[prost(message, optional, tag = "10")]
    pub by_time: Option<Ranking>,
    /// The keys by bytes, if that metric was chosen.
    #[prost(message, optional, tag = "11")]
    pub by_bytes: Option<Ranking>,
}

/// The keys with the highest figures of one metric.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Ranking {
    /// The names of the keys.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub names: Vec<Bytes>,
    /// The figure of each of them.
    #[prost(uint64, repeated, tag = "2")]
    pub figures: Vec<u64>,
    /// The sum over all keys, also those that are not listed.
    #[prost(uint64, tag = "3")]
    pub total: u64,
}

/// What the leader of a range knows of the cluster's users.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct UsersTold {
    /// How often they were changed; none if the node cannot prove that it knows the latest change.
    #[prost(uint64, optional, tag = "1")]
    pub changes: Option<u64>,
}

/// Figures of a range, from its leader.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeTold {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The last entry of the leader's log.
    #[prost(uint64, tag = "2")]
    pub last: u64,
    /// The last durable entry of each other member.
    #[prost(uint64, repeated, tag = "3")]
    pub matched: Vec<u64>,
    /// Its size as `maxmemory` counts it, or 0 if that is not measured.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    /// By database; only for INFO.
    #[prost(message, repeated, tag = "5")]
    pub expires: Vec<Expires>,
    /// Its size in each database, if that is measured.
    #[prost(uint64, repeated, tag = "6")]
    pub database_bytes: Vec<u64>,
}

/// Keys with an expiry, as far as they were counted.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Expires {
    /// Their number.
    #[prost(uint64, tag = "1")]
    pub keys: u64,
    /// The sum of their times to live.
    #[prost(uint64, tag = "2")]
    pub left_ms: u64,
}
