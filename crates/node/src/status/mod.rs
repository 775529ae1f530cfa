//! [`NodeStatus`]: the status of a node, for operators.

pub(crate) mod backups;
pub(crate) mod databases;
mod expires;
mod info;
pub(crate) mod overview;
pub(crate) mod placement;
pub(crate) mod placement_text;
pub(crate) mod ranges;
pub(crate) mod totals;
pub(crate) mod transactions;
pub(crate) mod view;

use dstore_cache::CacheStatus;
use dstore_kv::PerDatabase;
use dstore_kv::ReceiptTotals;
use dstore_range::{ConsistencyCheckStatus, SYSTEM_RANGE};
use dstore_resp::Kind;
use dstore_rpc::ClusterId;
use dstore_storage::{PowerHistogram, RangeId};
use dstore_wire::dates::{BackupAges, CertificateExpiry};
use dstore_wire::indexes::IndexOverview;
use dstore_wire::overview::Share;
use dstore_wire::upgrade::UpgradeStatus;

use self::backups::BackupStatus;
use self::databases::Databases;
use self::ranges::RangeState;
use self::transactions::TransactionStatus;
use crate::cluster::health::DiskStatus;
use crate::host::{LogUse, Usage};

/// A node's status at one moment.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// This node's id.
    pub node: u64,
    /// Its replicas. The cluster may have more ranges.
    pub ranges: Vec<RangeStatus>,
    /// The members of the cluster, including those that are being removed.
    pub members: Vec<MemberStatus>,
    /// Nodes that were removed.
    pub removed: Vec<u64>,
    /// Client requests that wait for a leader.
    pub requests_held: usize,
    /// Whether it reaches too few leaders to serve clients.
    pub is_cut_off: bool,
    /// Whether this node is being removed and disconnects its clients.
    pub is_leaving: bool,
    /// Whether it admits no new clients, because no leader has confirmed its users.
    pub are_users_unconfirmed: bool,
    /// Number of connected clients.
    pub clients: usize,
    /// The cluster's keys per database, including expired keys that are not deleted yet.
    pub keys: PerDatabase,
    /// The sizes, limits and counters of the cluster's databases.
    pub databases: Databases,
    /// The cluster's receipts of KV.ONCE.
    pub receipts: ReceiptTotals,
    /// Their budget; 0 for none.
    pub receipts_bytes_max: u64,
    /// The cluster's first indexes by name.
    pub indexes: Vec<IndexOverview>,
    /// Counters since the start.
    pub stats: Stats,
    /// Transactions across ranges; none if the key space is not cut.
    pub transactions: Option<TransactionStatus>,
    /// Microseconds from a command's arrival to its reply, by the number of its [`Kind`]. Without the wait of blocked commands.
    pub command_us: [PowerHistogram; Kind::ALL.len()],
    /// Microseconds from the proposal of entries to their commit, on the leader.
    pub commit_us: PowerHistogram,
    /// Memory and processor time of the process.
    pub usage: Usage,
    /// The state of the cache of records.
    pub cache: CacheStatus,
    /// The memory that the cache of segments uses.
    pub segment_cache_bytes: u64,
    /// The state of the disk.
    pub disk: DiskStatus,
    /// Whether the node waits for its peers because its data directory is a copy.
    pub is_unconfirmed_copy: bool,
    /// By how much the time of its ranges is ahead of the date; 0 unless that is far.
    pub time_ahead_ms: u64,
    /// The size of the log.
    pub log: LogUse,
    /// The ages of the last backup and of the archive.
    pub backup_ages: BackupAges,
    /// The archives, and the log that this node keeps for them.
    pub backups: BackupStatus,
    /// When its certificates expire.
    pub certificates: CertificateExpiry,
    /// The cluster's feature level, and its upgrade.
    pub upgrade: UpgradeStatus,
}

/// A range's replica on this node.
#[derive(Clone, Debug, Default)]
pub struct RangeStatus {
    /// The range's id.
    pub range: RangeId,
    /// This replica's role: `leader`, `follower`, `candidate`.
    pub role: &'static str,
    /// Its term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<u64>,
    /// Whether this node leads the range and executes commands.
    pub is_serving: bool,
    /// Whether this node's clients depend on the replica. They do not while it arrives or leaves.
    pub is_in_use: bool,
    /// The commit index.
    pub commit: u64,
    /// The last applied entry.
    pub applied: u64,
    /// The last entry of the log.
    pub last: u64,
    /// The last entry of the log that is durable here.
    pub durable: u64,
    /// The entry before the first one in the log.
    pub begin: u64,
    /// On the leader: the last durable entry of each other member.
    pub matched: Vec<(u64, u64)>,
    /// On the leader: the last comparison of replicas.
    pub check: Option<ConsistencyCheckStatus>,
    /// The members whose replicas were found to differ.
    pub suspects: Vec<u64>,
    /// Its share of the clients' keys; none for the system range, the metadata range, and a replica without data.
    pub share: Option<Share>,
    /// The nodes with a replica.
    pub replicas: Vec<u64>,
    /// Those of them that vote.
    pub voters: Vec<u64>,
    /// What it is doing.
    pub state: RangeState,
}

/// A member of the cluster.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// Its id.
    pub node: u64,
    /// The address for peers.
    pub peer_address: String,
    /// The address for clients; empty until the node has announced it.
    pub client_address: String,
    /// The node's version; empty until the node has announced it.
    pub version: String,
    /// Its role in the ranges that every node holds, as far as this node knows.
    pub part: Part,
    /// Whether this node is sending it a snapshot.
    pub is_receiving_snapshot: bool,
    /// Whether it was removed but still belongs to a range.
    pub is_leaving: bool,
}

/// A node's membership in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// A voting member of all of them. A new one counts when the change of members is complete.
    Voter,
    /// A member that receives the log but does not vote.
    Learner,
    /// Not a member (yet, or any more).
    None,
}

impl Part {
    /// The name used in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Part::Voter => "voter",
            Part::Learner => "learner",
            Part::None => "none",
        }
    }
}

impl NodeStatus {
    /// The replicas with the data of clients, the metadata range included.
    pub fn user_ranges(&self) -> impl Iterator<Item = &RangeStatus> {
        self.ranges.iter().filter(|range| range.range != SYSTEM_RANGE)
    }

    /// The first of them.
    pub fn user_range(&self) -> Option<&RangeStatus> {
        self.user_ranges().next()
    }
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    /// Clients accepted.
    pub connections: u64,
    /// Commands executed, including those inside EXEC.
    pub commands: u64,
    /// Error replies.
    pub errors: u64,
    /// Requests of KV.ONCE that their receipts have answered.
    pub replays: u64,
    /// Log entries proposed.
    pub entries: u64,
    /// Bytes of their payloads.
    pub entry_bytes: u64,
    /// Keys removed after they expired.
    pub expired_keys: u64,
    /// Keys evicted because the data had reached `maxmemory`.
    pub evicted_keys: u64,
    /// Batches, and sweeps for expired keys, that had to wait for data to be read into memory.
    pub rehearsals: u64,
    /// Comparisons of the replicas of ranges led here.
    pub checks: u64,
    /// Comparisons that found a difference.
    pub checks_failed: u64,
    /// Sections of indexes that were damaged or wrong, and so were built again.
    pub sections_rebuilt: u64,
    /// Splits that this node has applied.
    pub splits: u64,
    /// Merges that this node has applied.
    pub merges: u64,
}
