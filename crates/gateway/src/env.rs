//! [`LocalNode`]: the node that a gateway belongs to, and what the two tell each other.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use dstore_dispatch::Dispatcher;
use dstore_kv::{Shared, StaleSeries};
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::{LogIndex, RangeId};
use dstore_wire::channels::RangeTold;
use dstore_wire::messages::Awaited;
use dstore_wire::{Batch, Now};

use crate::lookups::Lookups;

/// The time of an event, and the node that the gateway belongs to.
#[derive(Clone, Copy)]
pub struct Env<'a> {
    /// The time.
    pub now: Now,
    /// The node.
    pub node: &'a dyn LocalNode,
}

/// What a gateway asks its node while it answers a client.
pub trait LocalNode {
    /// Answers INFO and MEMORY, which concern the whole node.
    fn describe(&self, now: Now, command: CommandId, args: &[Bytes], clients: &ClientStats<'_>) -> Reply;

    /// The error reply for a command that a range on this node must not run because its database or the disks are full.
    fn refuses(&self, range: RangeId, command: &CommandSpec, db: u8) -> Option<String>;

    /// The members of the cluster, this node included, for a client of the first port or of a port with TLS beside it.
    fn cluster_nodes(&self, on_tls_port: bool) -> Vec<ClusterNode>;

    /// The cluster's feature level, as this node knows it.
    fn feature_level(&self) -> u32;

    /// The time series that this node's ranges have found to be gone.
    fn stale_series(&self) -> Option<&StaleSeries> {
        None
    }

    /// The cluster-wide settings, as this node knows them.
    fn shared(&self) -> Shared;

    /// How often users were changed, as of [`LocalNode::shared`]. None while a node that has joined does not have them yet.
    fn user_changes(&self) -> Option<u64>;

    /// The settings and users as of the end of this node's log, whether that is committed or not. Reads the log from disk.
    fn logged_shared(&self) -> Shared;

    /// This node's contact with the leader of the range that stores the users, while it lasts.
    fn metadata_contact(&self, now: Now) -> Option<MetadataContact>;

    /// Whether this node has applied that range's log up to this index, and as far as it knows it to be committed.
    fn has_metadata_entry(&self, index: LogIndex) -> bool;

    /// A leader that can tell how often users were changed. Another `attempt` may name another leader.
    fn users_witness(&self, now: Now, attempt: usize) -> Option<Witness>;

    /// How often users were changed, if this node leads the range and can prove that no later change is confirmed.
    fn vouch_for_users(&self, now: Now, range: RangeId) -> Option<u64>;

    /// The replication state of a range, as this node knows it.
    fn replication(&self, range: RangeId) -> Replication;

    /// The ranges whose figures for INFO only other nodes have, with their leaders.
    fn lacking_figures(&self) -> BTreeMap<RangeId, u64>;

    /// What another node has asked about ranges, as far as they are served here.
    fn figures(&self, now: Now, ranges: &[u64], with_expires: bool) -> Vec<RangeTold>;

    /// Whether the first argument of EVAL, EVALSHA or FCALL is, or names, code with the flag `no-writes`.
    fn declares_no_writes(&self, command: CommandId, code: &[u8]) -> bool;

    /// Whether the cluster may have a script or a function.
    fn may_have_scripts(&self) -> bool {
        true
    }

    /// The batches, of any gateway, whose first piece runs on another thread of this node.
    fn long_work(&self) -> Vec<&Batch>;

    /// Those of this gateway's batches that a range on this node works on. They do not time out.
    fn working_on(&self, now: Now, awaited: &Awaited) -> Awaited;

    /// The time of the last stored backup in milliseconds since the Unix epoch, or 0. None unless the nodes take backups by themselves.
    fn last_backup_ms(&self) -> Option<u64> {
        None
    }

    /// The date that this node goes by, in milliseconds since the Unix epoch: that of most other nodes, if its own clock is wrong.
    fn agreed_date_ms(&self, now: Now) -> u64 {
        now.wall_ms()
    }

    /// The processor time that this process has used, in microseconds: in user mode, and in the kernel.
    fn processor_us(&self) -> [u64; 2];
}

/// A node's contact with the leader of the range that stores the users.
#[derive(Clone, Copy, Debug)]
pub enum MetadataContact {
    /// It is that leader, and has a lease or is the only voter.
    Leads {
        /// The end of its lease.
        certain_until: Time,
        /// When it must assume that another node leads.
        until: Time,
    },
    /// It hears from that leader, or is that leader and must ask itself.
    Follows {
        /// Since when it has done so without a break.
        since: Time,
        /// When it last did.
        heard_at: Time,
        /// When the contact ends, unless it hears more.
        until: Time,
    },
}

/// A leader that can tell how often users were changed.
#[derive(Clone, Copy, Debug)]
pub enum Witness {
    /// This node.
    Here {
        /// Its answer.
        user_changes: u64,
    },
    /// Another node.
    Peer {
        /// Its id.
        node: u64,
        /// The range that it leads.
        range: RangeId,
        /// Whether that range stores the users.
        is_metadata: bool,
    },
}

/// A member of the cluster, for clients that discover nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNode {
    /// Its id.
    pub node: u64,
    /// Its address for clients, `host:port`; empty until it has announced it. This node's own may be that of all interfaces.
    pub client_address: String,
    /// Whether it leads the first range with user keys.
    pub leads: bool,
}

/// The replication state of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// Number of replicas besides the leader that certainly have every acknowledged write.
    pub majority: u64,
    /// The nodes that vote, with the leader.
    pub voters: Vec<u64>,
    /// The last entry of the leader's log, if `matched` is known.
    pub last: u64,
    /// The last durable log entry of each member besides the leader, if this node leads or was told.
    pub matched: Option<Vec<u64>>,
}

/// Figures about clients for INFO and MEMORY.
pub struct ClientStats<'a> {
    /// The dispatcher, for its transactions.
    pub dispatcher: &'a Dispatcher,
    /// The node's facts.
    pub facts: &'a ServerInfo,
    /// Whether the client that asks has come to a port with TLS beside a plain one.
    pub on_tls_port: bool,
    /// Whether that client may read all keys of database 0, and so see the names of all indexes.
    pub sees_all_indexes: bool,
    /// Whether that client takes this node for a Sentinel.
    pub is_sentinel: bool,
    /// The primary's host and port, if this node calls itself a replica.
    pub replica_of: Option<(String, u16)>,
    /// Whether this node is cut off from its cluster.
    pub is_cut_off: bool,
    /// The lines of the section Modules.
    pub module_lines: Vec<String>,
    /// The hosts and ports of as many other nodes as WAIT can count, if this node calls itself the primary.
    pub replicas: Vec<(String, u16)>,
    /// The lines of INFO's `hotkeys`.
    pub hot_key_lines: Vec<String>,
    /// What leaders have told about the ranges of [`LocalNode::lacking_figures`].
    pub told: BTreeMap<RangeId, RangeTold>,
    /// CONFIG's `slowlog-log-slower-than`.
    pub slow_log_slower_us: i64,
    /// Clients connected.
    pub clients: usize,
    /// Clients that are blocked.
    pub blocked: usize,
    /// Clients with subscriptions.
    pub listeners: usize,
    /// Channels, patterns and shard channels with subscribers.
    pub channels: [usize; 3],
    /// Clients with CLIENT TRACKING; keys that they may cache, copies of those, and prefixes.
    pub tracking: [usize; 4],
    /// Memory of all clients.
    pub client_bytes: usize,
    /// Bytes of unanswered requests.
    pub waiting_bytes: usize,
    /// Counters.
    pub counts: ClientCounts,
    /// Commands per second.
    pub per_second: u64,
    /// Bytes per second.
    pub traffic_per_second: Traffic,
    /// The lines of INFO's `commandstats`.
    pub command_lines: Vec<String>,
    /// The lines of INFO's `latencystats`.
    pub latency_lines: Vec<String>,
    /// The lines of INFO's `errorstats`.
    pub error_lines: Vec<String>,
}

/// Counters of clients since the start or the last reset.
#[derive(Clone, Debug, Default)]
pub struct ClientCounts {
    /// Clients accepted.
    pub connections: u64,
    /// Commands executed, including those inside EXEC.
    pub commands: u64,
    /// Error replies.
    pub errors: u64,
    /// Requests of KV.ONCE that their receipts have answered.
    pub replays: u64,
    /// Commands that I/O threads have answered without the loop.
    pub thread_reads: u64,
    /// Bytes from and to clients.
    pub traffic: Traffic,
    /// Hits and misses.
    pub lookups: Lookups,
}

/// Bytes of the Redis protocol, without the overhead of TLS.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Bytes of requests.
    pub input_bytes: u64,
    /// Bytes of replies and messages.
    pub output_bytes: u64,
}

impl std::ops::AddAssign for Traffic {
    fn add_assign(&mut self, more: Traffic) {
        self.input_bytes += more.input_bytes;
        self.output_bytes += more.output_bytes;
    }
}

/// Facts about a node, given at its start.
#[derive(Clone, Debug, Default)]
pub struct ServerInfo {
    /// The node's id, from its data directory.
    pub node_id: String,
    /// Process id.
    pub pid: u32,
    /// Port that clients connect to.
    pub port: u16,
    /// The listeners for clients: `tcp` or `tls`, and the address.
    pub listeners: Vec<(&'static str, SocketAddr)>,
    /// Version of the binary.
    pub version: &'static str,
    /// Settings for CONFIG GET, under Redis's names if they mean the same.
    pub settings: Vec<(&'static str, String)>,
    /// The absolute path of the file with the cluster's secret, as printable text. Tools put it into the commands that they suggest.
    pub cluster_secret_file: Option<String>,
    /// The number of I/O threads.
    pub io_threads: usize,
    /// Maximum number of connected clients.
    pub clients_max: usize,
    /// The address that clients connect to, `ip:port`; empty until it is known.
    pub client_address: String,
    /// The listener with TLS, if there is a plain one too.
    pub tls_beside_plain: Option<SocketAddr>,
    /// Whether clients reach all nodes by one address.
    pub is_behind_proxy: bool,
    /// The memory of the machine, or of the node's control group if that is less.
    pub system_memory_bytes: u64,
    /// The password for the user `default` in the node's settings.
    pub password: Option<Bytes>,
    /// Set if that password has changed since the node last saw it: the [digest](crate::password_digest) of the one before, or an empty text.
    pub previous_password: Option<String>,
    /// Whether clients of other machines are kept out while `default` has no password.
    pub protected_mode: bool,
    /// The first values of the settings that CONFIG SET changes for one node, by name. They have passed [`crate::check_setting`].
    pub config_set: Vec<(String, String)>,
    /// Random and secret: passwords of ACL GENPASS are derived from it. Must differ at every start.
    pub secret: [u8; 32],
}

impl ServerInfo {
    /// The value of the node's label `zone`; empty if it has none. Valkey's clients prefer nodes of their own zone for reads.
    pub fn availability_zone(&self) -> &str {
        self.settings.iter().find(|(name, _)| *name == "availability-zone").map_or("", |(_, zone)| zone)
    }
}
