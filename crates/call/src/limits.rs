//! [`Limits`]: the bounds and settings that a command runs under.

/// Limits for a single command: what it may store, do and return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum key length. Keys are kept in memory several times: in indexes, filters and requests.
    pub key_bytes_max: usize,
    /// Maximum value length. Redis calls this `proto-max-bulk-len`.
    pub value_bytes_max: usize,
    /// What a node can send to another in one piece. It limits Pub/Sub messages too.
    pub payload_bytes_max: usize,
    /// How many bytes of the pages of hashes, sets and sorted sets one request may rewrite at feature level 20. Further members get records
    /// of their own, which take less of its log entry. The chunks of hashes count too: further ones are replaced by new values, which need
    /// not fit into it.
    pub rewritten_page_bytes_max: usize,
    /// Maximum size of a reply, which must fit into memory. KEYS on a huge database reaches it.
    pub reply_bytes_max: usize,
    /// Maximum pattern length for KEYS and SCAN: matching takes up to (pattern length x key length) steps per key.
    pub pattern_bytes_max: usize,
    /// Maximum keys visited by one SCAN, whatever its COUNT, so that it stays short.
    pub scan_count_max: u64,
    /// Memory that scripts may use, for each thread that runs them.
    pub script_memory_bytes_max: usize,
    /// A script that needs more gets up to this much, from the memory for replies.
    pub large_script_memory_bytes_max: usize,
    /// Whether a script with slow commands leaves the loop sooner. Off in simulations, which must repeat exactly.
    pub measures_scripts: bool,
    /// If the log's time is further ahead of the date, one of the two is wrong, and commands that depend on which are refused.
    pub time_ahead_ms_max: u64,
    /// OBJECT ENCODING reports a hash with more fields as `hashtable`. CONFIG SET changes this and all that follow.
    pub hash_max_listpack_entries: u64,
    /// The same for a hash with a longer field or value.
    pub hash_max_listpack_value: usize,
    /// A list with up to this many elements is a `listpack`. Negative values mean up to 4, 8, 16, 32 or 64 KiB.
    pub list_max_listpack_size: i64,
    /// A set of up to this many integers is an `intset`.
    pub set_max_intset_entries: u64,
    /// Any other set with up to this many members is a `listpack`.
    pub set_max_listpack_entries: u64,
    /// Maximum member length of a set that is a `listpack`.
    pub set_max_listpack_value: usize,
    /// A sorted set with up to this many members is a `listpack`.
    pub zset_max_listpack_entries: u64,
    /// Maximum member length of a sorted set that is a `listpack`.
    pub zset_max_listpack_value: usize,
    /// A larger HyperLogLog uses the dense encoding.
    pub hll_sparse_max_bytes: usize,
    /// Maximum entries in a node of a stream; 0 for no limit. XTRIM with `~` removes whole nodes.
    pub stream_node_max_entries: u64,
    /// Maximum bytes in a node of a stream; 0 for no limit.
    pub stream_node_max_bytes: usize,
    /// For how long a new stream remembers an idempotent XADD.
    pub stream_idmp_duration_s: u64,
    /// How many of them it remembers for each producer.
    pub stream_idmp_maxsize: u64,
    /// Eviction ranks a range's keys again before it has taken one in so many.
    pub maxmemory_samples: usize,
    /// The use count of a key is halved after so many minutes; 0 for never.
    pub lfu_decay_time: u64,
    /// How slowly OBJECT FREQ grows with the use count.
    pub lfu_log_factor: u64,
    /// KV.ONCE refuses new requests while the cluster's receipts have this size; 0 for no limit.
    pub receipts_bytes_max: u64,
    /// The error rate of a Bloom filter that is created without one, as the bits of an `f64`.
    pub bloom_error_rate_bits: u64,
    /// The capacity of a Bloom filter that is created without one.
    pub bloom_capacity: u64,
    /// The same for its expansion. With 0, it does not scale.
    pub bloom_expansion: u32,
    /// The capacity of a cuckoo filter that is created without one.
    pub cuckoo_capacity: u64,
    /// The same for the size of its buckets.
    pub cuckoo_bucket_size: u8,
    /// The same for the fingerprints that an insertion may move.
    pub cuckoo_iterations_max: u16,
    /// The same for its expansion.
    pub cuckoo_expansion: u16,
    /// A cuckoo filter with this many sub-filters takes no more items.
    pub cuckoo_sub_filters_max: u32,
}

impl Limits {
    /// Maximum length of a Pub/Sub message.
    pub fn message_bytes_max(&self) -> usize {
        self.value_bytes_max.min(self.payload_bytes_max)
    }

    /// Whether the log's time is further ahead of the date than [`Limits::time_ahead_ms_max`].
    #[inline]
    pub fn is_far_ahead(&self, time_ms: u64, date_ms: u64) -> bool {
        time_ms.saturating_sub(date_ms) > self.time_ahead_ms_max
    }

    /// The date that commands at this time of the log get to see: that time, unless it is far ahead of the date.
    #[inline]
    pub fn date_for(&self, time_ms: u64, date_ms: u64) -> u64 {
        if self.is_far_ahead(time_ms, date_ms) { date_ms } else { time_ms }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            key_bytes_max: 64 << 10,
            value_bytes_max: 64 << 20,
            payload_bytes_max: 64 << 20,
            rewritten_page_bytes_max: 16 << 20,
            reply_bytes_max: 256 << 20,
            pattern_bytes_max: 1 << 10,
            scan_count_max: 10_000,
            script_memory_bytes_max: 64 << 20,
            large_script_memory_bytes_max: 0,
            measures_scripts: true,
            time_ahead_ms_max: 10_000,
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            list_max_listpack_size: -2,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            hll_sparse_max_bytes: 3000,
            stream_node_max_entries: 100,
            stream_node_max_bytes: 4096,
            stream_idmp_duration_s: 100,
            stream_idmp_maxsize: 100,
            maxmemory_samples: 5,
            lfu_decay_time: 1,
            lfu_log_factor: 10,
            receipts_bytes_max: 4 << 30,
            bloom_error_rate_bits: 0.01_f64.to_bits(),
            bloom_capacity: 100,
            bloom_expansion: 2,
            cuckoo_capacity: 1024,
            cuckoo_bucket_size: 2,
            cuckoo_iterations_max: 20,
            cuckoo_expansion: 1,
            cuckoo_sub_filters_max: 32,
        }
    }
}
