//! [`RocksOptions`], and the RocksDB settings derived from them.
//!
//! The defaults suit a node that shares a small machine with its clients (two cores, a few GiB) and scale up from
//! there. The reason for each value that is not RocksDB's default is beside it.

use dstore_storage::EngineError;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, LogLevel, Options, WriteBufferManager,
};

use crate::compression::Compression;
use crate::error::classify;
use crate::samples;
use crate::throttle::{LEVEL_0_TABLES_MAX, PENDING_BYTES_MAX};

/// Settings of the engine that the server chooses.
#[derive(Clone, Debug)]
pub struct RocksOptions {
    /// Memory for cached blocks, index and filter blocks, and memtables together.
    pub memory_bytes: usize,
    /// Threads for flushes and compactions; at least 2, so that a long compaction does not delay flushes.
    pub background_threads: usize,
    /// Maximum number of open table files. Beyond it, files are closed and reopened as needed.
    pub open_files_max: usize,
    /// Free space that compactions and received snapshots leave on the disk. If it is not 0, flushes wait for space, and automatic
    /// compactions are held until [`RocksEngine::limit_compactions`](crate::RocksEngine::limit_compactions) allows them. With 0, a
    /// full disk is an error.
    pub reserve_bytes: u64,
    /// The codec of the bottom level. With none, a database keeps its codec, and a new one gets LZ4.
    pub compression: Option<Compression>,
}

impl Default for RocksOptions {
    fn default() -> RocksOptions {
        RocksOptions {
            memory_bytes: 256 << 20,
            background_threads: 2,
            open_files_max: 512,
            reserve_bytes: 0,
            compression: None,
        }
    }
}

/// Minimum size of the block cache.
const CACHE_BYTES_MIN: usize = 8 << 20;

/// Maximum number of memtables, including the active one. With four, a burst of writes can continue while two are being flushed.
const MEMTABLES_MAX: usize = 4;

impl RocksOptions {
    /// Size of one memtable: all of them together may use at most two thirds of the budget. 32 MiB avoids many small files, and keeps
    /// little resident after a burst; 1 MiB still works where there is little memory. Where there is much, larger ones save work:
    /// with 10^7 keys, compactions for random writes take half the time with 128 MiB.
    fn memtable_bytes(&self) -> usize {
        let usual = (self.memory_bytes / 8).clamp(32 << 20, 128 << 20);
        (self.memory_bytes / 3 * 2 / MEMTABLES_MAX).clamp(1 << 20, usual)
    }

    /// How many compactions may run at once. RocksDB keeps a quarter of the threads for flushes.
    pub(crate) fn compactions_max(&self) -> u64 {
        let threads = self.background_threads.max(2) as u64;
        threads - (threads / 4).max(1)
    }

    /// Size of the block cache, to which the memtables are charged too.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.memory_bytes.max(CACHE_BYTES_MIN)
    }

    /// Size of the table and blob files that compactions write.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.memtable_bytes().clamp(8 << 20, 32 << 20) as u64
    }
}

/// While level 0 is compacted into the first level, both are on disk twice. This limits the space for that.
const FIRST_LEVEL_BYTES_MAX: usize = 192 << 20;

/// Values from this size on are in blob files: a compaction moves a reference instead of copying the value. With values of
/// 1 KB, this saved nothing.
const BLOB_BYTES_MIN: u64 = 4 << 10;
/// Share of the blob files, oldest first, from which compactions move the values that are still alive. That needs space, so
/// there is none of it until [`RocksEngine::limit_compactions`](crate::RocksEngine::limit_compactions) allows it.
pub(crate) const BLOBS_MOVED: f64 = 0.25;
/// Share of garbage in these files that starts a compaction by itself.
const BLOBS_GARBAGE_MAX: f64 = 0.5;

/// The options of the database with its one column family, and its cache, whose use [`dstore_storage::EngineStats`] reports.
pub(crate) fn rocksdb_options(options: &RocksOptions) -> Result<(Options, Cache), EngineError> {
    // Settings that the Rust binding has no function for. A failed background job must stay failed until the node
    // restarts. Closing must not flush: the node flushes in an orderly shutdown, and must not write after a failure. A
    // memtable with very many range removals makes every read slow; flushing it early limits that. Writes come sorted by
    // key, so the place of the last key in a memtable is close to that of the next: one such hint for each tag of a key.
    let text = "max_bgerror_resume_count=0;avoid_flush_during_shutdown=true;memtable_max_range_deletions=1000;\
        memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.1";
    let mut db = Options::default().get_options_from_string(text).map_err(|error| classify(&error))?;

    let cache = Cache::new_lru_cache(options.cache_bytes());
    let memtable_bytes = options.memtable_bytes();
    // Memtables are charged to the cache, so that there is one budget. The cache never stalls a writer; the limit on
    // memtables does, by refusing writes.
    let memtables =
        WriteBufferManager::new_write_buffer_manager_with_cache(memtable_bytes * MEMTABLES_MAX, false, cache.clone());
    db.set_write_buffer_manager(&memtables);
    db.set_write_buffer_size(memtable_bytes);
    db.set_max_write_buffer_number(MEMTABLES_MAX as i32);
    // A filter over the keys of each memtable. A write to a new key must know that it is absent, and most memtables do not have it.
    db.set_memtable_whole_key_filtering(true);
    db.set_memtable_prefix_bloom_ratio(0.02);

    // The first level is as large as all memtables together, up to a limit, so that it is rarely rewritten. Level 0 is
    // compacted at that size too.
    db.set_max_bytes_for_level_base((memtable_bytes * MEMTABLES_MAX).min(FIRST_LEVEL_BYTES_MAX) as u64);
    let file_bytes = options.file_bytes();
    db.set_target_file_size_base(file_bytes);
    db.set_level_compaction_dynamic_level_bytes(true);
    // RocksDB would start compactions while it opens, before free space was measured.
    db.set_disable_auto_compactions(options.reserve_bytes > 0);
    // No slowdown before the stop: see `throttle`.
    db.set_level_zero_slowdown_writes_trigger(LEVEL_0_TABLES_MAX as i32);
    db.set_level_zero_stop_writes_trigger(LEVEL_0_TABLES_MAX as i32);
    db.set_soft_pending_compaction_bytes_limit(PENDING_BYTES_MAX as usize);
    db.set_hard_pending_compaction_bytes_limit(PENDING_BYTES_MAX as usize);
    // Level 0 is compressed too, so that more writes fit into it before it is compacted.
    db.set_compression_type(DBCompressionType::Lz4);
    options.compression.unwrap_or(Compression::Lz4).apply_to(&mut db);

    db.set_enable_blob_files(true);
    db.set_min_blob_size(BLOB_BYTES_MIN);
    // As large as table files, so that a share of the files is about the same share of the bytes.
    db.set_blob_file_size(file_bytes);
    db.set_blob_compression_type(DBCompressionType::Lz4);
    db.set_blob_cache(&cache);
    db.set_enable_blob_gc(true);
    db.set_blob_gc_age_cutoff(0.0);
    db.set_blob_gc_force_threshold(BLOBS_GARBAGE_MAX);

    db.set_max_background_jobs(i32::try_from(options.background_threads.max(2)).unwrap_or(i32::MAX));
    // Written out continuously; otherwise the final sync would write megabytes at once and delay the log's syncs.
    db.set_bytes_per_sync(1 << 20);
    db.set_max_open_files(i32::try_from(options.open_files_max.max(64)).unwrap_or(i32::MAX));

    // This is RocksDB's default; it is set here because correctness depends on it.
    db.set_paranoid_checks(true);

    // RocksDB's own text log is only used to analyse failures; keep it small. It would warn of each blob file that the loop finds cold.
    db.set_log_level(LogLevel::Error);
    db.set_max_log_file_size(4 << 20);
    db.set_keep_log_file_num(4);
    db.set_stats_dump_period_sec(0);

    db.set_block_based_table_factory(&table_options(&cache));
    samples::attach(&mut db);
    Ok((db, cache))
}

fn table_options(cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    // 10 bits per key: 1% of the lookups of absent keys read a table needlessly.
    table.set_bloom_filter(10.0, false);
    table.set_optimize_filters_for_memory(true);
    // Index and filters are partitioned and charged to the budget; only their small top level is pinned, because the data is larger than memory.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(4 << 10);
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // A cold read unpacks a whole block. With 8 KiB it takes a third longer or more, and files of text are only 6 % smaller.
    table.set_block_size(4 << 10);
    table
}

/// The options for the tables of a snapshot. zstd would bound the rate of a move. If it is chosen, later compactions apply it.
pub(crate) fn for_table_writers(options: &Options) -> Options {
    let mut options = options.clone();
    Compression::Lz4.apply_to(&mut options);
    options
}
