//! [`OVERVIEW`]: what a node tells about itself for the web console of another.

use bytes::Bytes;
use dstore_rpc::service::CallMethod;

use crate::databases::DatabaseOverview;
use crate::dates::{BackupAges, CertificateExpiry};
use crate::indexes::IndexOverview;
use crate::placement::{Assignment, Policy};
use crate::traffic::Traffic;
use crate::upgrade::UpgradeStatus;
use crate::waits::Wait;

/// Asks a node for its [`Overview`].
pub const OVERVIEW: CallMethod<OverviewAsked, Overview> = CallMethod::new(20, "overview");

/// Seconds that one [`Sample`] covers. Samples begin at multiples of it, so those of all nodes can be added.
pub const SAMPLE_S: u64 = 10;

/// A request for a node's [`Overview`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct OverviewAsked {
    /// Only samples that begin after this time are wanted, in seconds since 1970.
    #[prost(uint64, tag = "1")]
    pub after_s: u64,
}

/// A node, as it sees itself.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Overview {
    /// Its version.
    #[prost(string, tag = "1")]
    pub version: String,
    /// Connected clients.
    #[prost(uint64, tag = "2")]
    pub clients: u64,
    /// Commands of its clients per second.
    #[prost(uint64, tag = "3")]
    pub commands_per_second: u64,
    /// Requests that wait for a leader.
    #[prost(uint64, tag = "4")]
    pub requests_held: u64,
    /// Resident memory of the process.
    #[prost(uint64, tag = "5")]
    pub resident_bytes: u64,
    /// Free disk space, if it was measured.
    #[prost(uint64, optional, tag = "6")]
    pub disk_free_bytes: Option<u64>,
    /// The same as a level: `ample`, `low` or `critical`.
    #[prost(string, tag = "7")]
    pub disk_space: String,
    /// Whether disk writes are stalled.
    #[prost(bool, tag = "8")]
    pub disk_stalled: bool,
    /// Why it refuses writes that grow the data; empty if it does not.
    #[prost(string, tag = "9")]
    pub growth_refused: String,
    /// The ages of the last backup and of the archive.
    #[prost(message, optional, tag = "40")]
    pub backup_ages: Option<BackupAges>,
    /// Its lines about backups and archives in `INFO persistence`, so that the console reads them as `dstore cluster status` does.
    #[prost(string, repeated, tag = "42")]
    pub backup_fields: Vec<String>,
    /// When its certificates expire.
    #[prost(message, optional, tag = "41")]
    pub certificates: Option<CertificateExpiry>,
    /// The cluster's upgrade.
    #[prost(message, optional, tag = "50")]
    pub upgrade: Option<UpgradeStatus>,
    /// Keys in all databases.
    #[prost(uint64, tag = "10")]
    pub keys: u64,
    /// Its ranges.
    #[prost(message, repeated, tag = "11")]
    pub ranges: Vec<RangeOverview>,
    /// The members of the cluster, as it knows them.
    #[prost(message, repeated, tag = "12")]
    pub members: Vec<MemberOverview>,
    /// Nodes that were removed.
    #[prost(fixed64, repeated, tag = "13")]
    pub removed: Vec<u64>,
    /// Its clients' commands, oldest sample first.
    #[prost(message, repeated, tag = "14")]
    pub samples: Vec<Sample>,
    /// The keys that its ranges used most, with commands per second.
    #[prost(message, repeated, tag = "16")]
    pub busy_keys: Vec<KeyFigure>,
    // Tags 15, 17 and 30 are reserved.
    /// Seconds since it began to serve.
    #[prost(uint64, tag = "18")]
    pub uptime_s: u64,
    /// Its transactions across ranges; none if the key space is not cut.
    #[prost(message, optional, tag = "19")]
    pub transactions: Option<TransactionOverview>,
    /// Where the cluster's ranges are. It is long, so only a few nodes tell it.
    #[prost(message, optional, tag = "20")]
    pub placement: Option<PlacementOverview>,
    /// The cluster's databases that have keys, counts or a quota of their own.
    #[prost(message, repeated, tag = "21")]
    pub databases: Vec<DatabaseOverview>,
    /// The cluster's indexes.
    #[prost(message, repeated, tag = "22")]
    pub indexes: Vec<IndexOverview>,
    /// The usual duration of its log's syncs lately, in microseconds; none if there were too few.
    #[prost(uint64, optional, tag = "31")]
    pub sync_us: Option<u64>,
    /// Its data directory.
    #[prost(string, tag = "32")]
    pub data_dir: String,
    /// The age of the oldest request that waits for a leader, if that is known.
    #[prost(uint64, optional, tag = "33")]
    pub held_ms: Option<u64>,
    /// The part of `sync_us` for which the log's writer waited for a processor.
    #[prost(uint64, tag = "34")]
    pub sync_run_delay_us: u64,
    /// Whether its writes are stalled because the log's writer gets no processor.
    #[prost(bool, tag = "35")]
    pub is_writer_starved: bool,
    /// The processor time that it has used lately, in thousandths of a core.
    #[prost(uint64, optional, tag = "36")]
    pub used_millicores: Option<u64>,
    /// The processor time that it may use.
    #[prost(uint64, optional, tag = "37")]
    pub allowed_millicores: Option<u64>,
}

/// Where the ranges of a cluster are, as one node knows it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PlacementOverview {
    /// The operator's settings.
    #[prost(message, required, tag = "1")]
    pub policy: Policy,
    /// The nodes, by id.
    #[prost(message, repeated, tag = "2")]
    pub nodes: Vec<PlacedNode>,
    /// The ranges with keys of clients, in the order of these. Empty if the key space is not cut.
    #[prost(message, repeated, tag = "3")]
    pub ranges: Vec<PlacedRange>,
    /// The voting copies that each range should have: as the policy says, if there are enough nodes.
    #[prost(uint64, tag = "4")]
    pub copies: u64,
    /// The last entry of the system range that the node has applied.
    #[prost(uint64, tag = "5")]
    pub system_index: u64,
    /// The commands of all nodes, and those that cross ranges.
    #[prost(message, required, tag = "6")]
    pub traffic: Traffic,
    /// How far the second site is behind; none without one, or if that is unknown.
    #[prost(message, optional, tag = "7")]
    pub far_lag: Option<SiteLag>,
}

/// The age of the oldest acknowledged write that the second site may lack.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SiteLag {
    /// Rounded down.
    #[prost(uint64, tag = "1")]
    pub seconds: u64,
    /// Whether the site may lack older writes too, as before its first copy is complete.
    #[prost(bool, tag = "2")]
    pub is_lower_bound: bool,
}

/// A node in a [`PlacementOverview`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct PlacedNode {
    /// Its id.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// Its labels, such as `zone=a`.
    #[prost(string, repeated, tag = "2")]
    pub place: Vec<String>,
    /// The size of its replicas once all moves have ended.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// Its equal part of all replicas; 0 if it is dead or leaving.
    #[prost(uint64, tag = "4")]
    pub share_bytes: u64,
    /// The time since its last report, if it seems to be down.
    #[prost(uint64, optional, tag = "5")]
    pub silent_ms: Option<u64>,
}

/// A range in a [`PlacementOverview`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct PlacedRange {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// Its keys.
    #[prost(message, required, tag = "2")]
    pub share: Share,
    /// Its leader; 0 if unknown.
    #[prost(fixed64, tag = "3")]
    pub leader: u64,
    /// The nodes that vote, ascending. During a change: before or after it.
    #[prost(fixed64, repeated, tag = "4")]
    pub voters: Vec<u64>,
    /// All other members, ascending.
    #[prost(fixed64, repeated, tag = "5")]
    pub learners: Vec<u64>,
    /// Where it should be.
    #[prost(message, optional, tag = "6")]
    pub assignment: Option<Assignment>,
    /// Commands a second that only read.
    #[prost(uint64, tag = "7")]
    pub reads: u64,
    /// Commands a second that may write.
    #[prost(uint64, tag = "8")]
    pub writes: u64,
    /// `active`, `moving`, `splitting`, `merging` or `no-leader`.
    #[prost(string, tag = "9")]
    pub state: String,
}

impl PlacedRange {
    /// The nodes with a replica, ascending.
    pub fn members(&self) -> Vec<u64> {
        let mut members = [&self.voters[..], &self.learners].concat();
        members.sort_unstable();
        members
    }

    /// Its assignment, while its members differ from that.
    pub fn destination(&self) -> Option<&Assignment> {
        self.assignment.as_ref().filter(|to| to.voters != self.voters || to.learners != self.learners)
    }
}

/// The transactions across ranges of a node's clients.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct TransactionOverview {
    /// Those that wrote, since the start.
    #[prost(uint64, tag = "1")]
    pub commits: u64,
    /// Those that only read.
    #[prost(uint64, tag = "2")]
    pub reads: u64,
    /// Attempts that met a conflict.
    #[prost(uint64, tag = "3")]
    pub conflicts: u64,
    /// Overdue transactions that the node took over.
    #[prost(uint64, tag = "4")]
    pub recoveries: u64,
    /// Those whose clients wait now.
    #[prost(uint64, tag = "5")]
    pub open: u64,
    /// Those of them that wait for a hold.
    #[prost(uint64, tag = "6")]
    pub waiting: u64,
}

/// A range's replica on a node.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeOverview {
    /// The range's id.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// `leader`, `follower` or `candidate`.
    #[prost(string, tag = "2")]
    pub role: String,
    /// Its term.
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The leader; 0 if unknown.
    #[prost(fixed64, tag = "4")]
    pub leader: u64,
    /// The commit index.
    #[prost(uint64, tag = "5")]
    pub commit: u64,
    /// The last applied entry.
    #[prost(uint64, tag = "6")]
    pub applied: u64,
    /// The members whose replicas were found to differ.
    #[prost(fixed64, repeated, tag = "7")]
    pub suspects: Vec<u64>,
    /// Its share of the clients' keys; none for the system range, the metadata range, and a replica without data.
    #[prost(message, optional, tag = "8")]
    pub share: Option<Share>,
    /// The nodes with a replica.
    #[prost(fixed64, repeated, tag = "9")]
    pub replicas: Vec<u64>,
    /// `active`, `splitting`, `merging` or `no-leader`.
    #[prost(string, tag = "10")]
    pub state: String,
    /// Those of its nodes that vote.
    #[prost(fixed64, repeated, tag = "11")]
    pub voters: Vec<u64>,
}

/// The keys of clients that a range owns.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Share {
    /// The first one; none for the first range.
    #[prost(message, optional, tag = "1")]
    pub start: Option<Cut>,
    /// The start of the next range; none for the last.
    #[prost(message, optional, tag = "2")]
    pub end: Option<Cut>,
    /// How many exist.
    #[prost(uint64, tag = "3")]
    pub keys: u64,
    /// Their size as `maxmemory` counts it, if the replica knows it.
    #[prost(uint64, optional, tag = "4")]
    pub bytes: Option<u64>,
}

/// A key at which a range begins.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Cut {
    /// Its database.
    #[prost(uint32, tag = "1")]
    pub db: u32,
    /// Its name.
    #[prost(bytes = "bytes", tag = "2")]
    pub name: Bytes,
}

/// A member of the cluster, as a node knows it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MemberOverview {
    /// Its id.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// Its address for peers.
    #[prost(string, tag = "2")]
    pub peer_address: String,
    /// Its address for clients; empty if unknown.
    #[prost(string, tag = "3")]
    pub client_address: String,
    /// `voter`, `learner` or `none`.
    #[prost(string, tag = "4")]
    pub part: String,
    /// Whether the node that tells is sending it a snapshot.
    #[prost(bool, tag = "5")]
    pub is_receiving_snapshot: bool,
    /// Whether it was removed but still belongs to a range.
    #[prost(bool, tag = "6")]
    pub is_leaving: bool,
}

/// The commands that a node's clients got answers to within [`SAMPLE_S`] seconds.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Sample {
    /// When it begins, in seconds since 1970.
    #[prost(uint64, tag = "1")]
    pub at_s: u64,
    /// Reads by their duration, in the buckets of `PowerHistogram` and in microseconds. Empty buckets at the end are left out.
    #[prost(uint64, repeated, tag = "2")]
    pub reads: Vec<u64>,
    /// The same for writes, scripts and transactions.
    #[prost(uint64, repeated, tag = "3")]
    pub writes: Vec<u64>,
    /// The node.
    #[prost(fixed64, tag = "4")]
    pub node: u64,
    /// The node's start.
    #[prost(uint64, tag = "5")]
    pub incarnation: u64,
    /// Rises whenever the node tells a sample.
    #[prost(uint64, tag = "6")]
    pub revision: u64,
    /// Whether the sample's time was not over yet.
    #[prost(bool, tag = "7")]
    pub is_partial: bool,
    /// The number of slow commands.
    #[prost(uint64, tag = "8")]
    pub slow_count: u64,
    /// The sums of their waits.
    #[prost(message, repeated, tag = "9")]
    pub slow_waits: Vec<Wait>,
    /// The slowest few of them, slowest first.
    #[prost(message, repeated, tag = "10")]
    pub slowest: Vec<SlowCommand>,
}

/// A slow command.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SlowCommand {
    /// When it was answered, in seconds since 1970.
    #[prost(uint64, tag = "1")]
    pub at_s: u64,
    /// From its arrival to its reply, in microseconds.
    #[prost(uint64, tag = "2")]
    pub took_us: u64,
    /// Its name.
    #[prost(string, tag = "3")]
    pub command: String,
    /// Its first key, if it has one, shortened.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub key: Option<Bytes>,
    /// The client's address.
    #[prost(string, tag = "5")]
    pub client: String,
    /// The database of the key, if that is known.
    #[prost(uint32, optional, tag = "6")]
    pub db: Option<u32>,
    /// The parts of its time; empty if they are not known.
    #[prost(message, repeated, tag = "7")]
    pub waits: Vec<Wait>,
}

/// A key with a figure.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyFigure {
    /// Its database.
    #[prost(uint32, tag = "1")]
    pub db: u32,
    /// Its name.
    #[prost(bytes = "bytes", tag = "2")]
    pub name: Bytes,
    /// The figure.
    #[prost(uint64, tag = "3")]
    pub figure: u64,
}
