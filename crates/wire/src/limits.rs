//! [`NodeLimits`]: the limits of a node.

use std::time::Duration;

use dstore_call::Limits;

use crate::placement::Policy;

/// Limits for a node's memory and work, and its timeouts.
#[derive(Clone, Debug)]
pub struct NodeLimits {
    /// Limits of single commands.
    pub commands: Limits,
    /// Maximum bytes of arguments queued by one MULTI.
    pub multi_bytes_max: usize,
    /// Maximum bytes of a log entry, and so of the changes of one command or MULTI.
    pub entry_bytes_max: usize,
    /// Maximum bytes that one read may read on the loop. A larger read runs on another thread.
    pub portion_bytes_max: u64,
    /// The same for a command or MULTI that writes: no other client is served meanwhile. A larger one runs on another
    /// thread.
    pub read_bytes_max: u64,
    /// Memory for the records that a long evaluation has fetched; at most a quarter of the largest reply counts. Long work has half as much
    /// for the records of the values that it creates. More go to the disk.
    pub fetched_bytes_max: usize,
    /// If a long write creates more records than this, they are logged in portions of so many.
    pub staged_records_max: usize,
    /// A transaction defers its other changes if they would fill more portions than this.
    pub undeferred_portions_max: usize,
    /// Above this many bytes of writes in flight, no further requests are read. It also bounds the number of unanswered commands.
    pub inflight_bytes_max: usize,
    /// Bytes of Pub/Sub messages that a node sends to its subscribers in one go. A turn of the loop has three such slices.
    pub fanout_bytes_max: usize,
    /// The size of the [`ReplyBudget`](crate::ReplyBudget).
    pub replies_bytes_max: usize,
    /// A reply up to this size never waits for memory. It holds any string that is stored in one record.
    pub small_reply_bytes_max: usize,
    /// A larger answer to another node is fetched in parts of this size. A usual batch ends at half of it.
    pub answer_part_bytes: usize,
    /// A command or MULTI with more bytes of arguments goes to no leader: its own node's coordinator runs it, on another thread.
    pub forwarded_bytes_max: usize,
    /// Size of the cache for small records.
    pub cache_bytes_max: usize,
    /// The cache is loaded with all user data if that fits, so many records at a time. 0: it only gets what is read.
    pub warm_up_records: usize,
    /// Memory for the keys that clients cache (CLIENT TRACKING). Beyond it, keys are reported as changed.
    pub tracked_bytes_max: usize,
    /// Bytes of the log kept in memory for followers that lag behind, for all ranges together. Older entries are read from disk.
    pub log_cache_bytes_max: usize,
    /// Applied records that the write buffer takes before the engine gets them in one batch; as many may be on their way to
    /// the engine. 0: no write buffer.
    pub write_buffer_records_max: usize,
    /// Their maximum bytes.
    pub write_buffer_bytes_max: usize,
    /// The same, including records that were replaced since. The log has to keep all of them.
    pub write_buffer_written_bytes_max: usize,
    /// The maximum delay of group commit: an entry waits so long for the commit before it, and again for more writers.
    /// It grows with hundreds of writers.
    pub group_commit_max: Duration,
    /// Time until a client gets an error if the data does not answer.
    pub request_timeout: Duration,
    /// A follower starts an election after this time without its leader, plus a random delay up to the same length.
    pub election_timeout: Duration,
    /// Interval between a leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// After hearing from the leader, a node grants no vote for this long.
    pub lease: Duration,
    /// Whether to answer reads under the leader's lease. Otherwise each read is confirmed by a quorum.
    pub lease_reads: bool,
    /// Whether followers answer reads, after asking the leader for the commit index.
    pub follower_reads: bool,
    /// A log write that takes longer than this means that the disk is stalled, and another node should lead.
    pub disk_stall: Duration,
    /// Maximum number of voters; further members are learners.
    pub voters_max: usize,
    /// Interval between comparisons of the replicas.
    pub check_interval: Duration,
    /// Whether a cluster that this node founds may be cut into ranges without further consent.
    pub allows_sharding: bool,
    /// For tests: the node supports no higher feature level than this, like the last release.
    pub level_max: u32,
    /// Records of the expiry index, of requests and of feeds that a split or a merge moves in one entry.
    pub moved_records_max: usize,
    /// This node's [labels](crate::placement::is_label), from the widest place to the narrowest.
    pub place: Vec<String>,
    /// The policy that a cluster without one gets from this node. 0 replicas stand for `voters_max`.
    pub policy: Policy,
    /// The free space on its disk that is not offered to replicas.
    pub free_bytes_floor: u64,
    /// Where this node stores backups and the archive while it holds the lease: the place as text, without credentials.
    pub backup_to: Option<String>,
    /// The size up to which the log may grow for an archive that lags.
    pub archive_log_bytes_max: u64,
}

impl Default for NodeLimits {
    fn default() -> NodeLimits {
        NodeLimits {
            commands: Limits::default(),
            multi_bytes_max: 256 << 20,
            entry_bytes_max: 68 << 20,
            portion_bytes_max: 1 << 20,
            fetched_bytes_max: 64 << 20,
            read_bytes_max: 8 << 20,
            staged_records_max: 4_000,
            undeferred_portions_max: 4,
            inflight_bytes_max: 64 << 20,
            fanout_bytes_max: 4 << 20,
            replies_bytes_max: 256 << 20,
            small_reply_bytes_max: 80 << 10,
            answer_part_bytes: 2 << 20,
            forwarded_bytes_max: 8 << 20,
            cache_bytes_max: 16 << 20,
            warm_up_records: 8_192,
            tracked_bytes_max: 16 << 20,
            log_cache_bytes_max: 8 << 20,
            write_buffer_records_max: 32_768,
            write_buffer_bytes_max: 2 << 20,
            write_buffer_written_bytes_max: 2 << 20,
            group_commit_max: Duration::from_millis(2),
            request_timeout: Duration::from_secs(5),
            election_timeout: Duration::from_millis(700),
            heartbeat_interval: Duration::from_millis(70),
            lease: Duration::from_millis(350),
            lease_reads: false,
            follower_reads: false,
            disk_stall: Duration::from_millis(300),
            voters_max: 3,
            check_interval: Duration::from_secs(86_400),
            allows_sharding: true,
            level_max: u32::MAX,
            moved_records_max: 1_000,
            place: Vec::new(),
            free_bytes_floor: 0,
            backup_to: None,
            archive_log_bytes_max: 10 << 30,
            policy: Policy { replicas: 0, ..Policy::default() },
        }
    }
}
