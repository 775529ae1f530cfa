//! Scheduling heuristics for searches: which ones skip the event loop and start on a background thread, and which of
//! those fill the record cache.

use dstore_resp::CommandId;
use dstore_wire::{NodeLimits, Work};

/// A search counts as costly if it reads at least 1/N of the bytes that a command may read on the event loop. Running such a search costs
/// about twice as much as handing it to another thread.
const COSTLY_SEARCH_READ_LIMIT_DIVISOR: u64 = 8;
/// If a recent similar search cost more than this multiple of the event loop's read limit, a search tries the event loop before a
/// background thread. This keeps cheap searches from queueing behind very expensive ones that look alike.
const OFFLOAD_READ_LIMIT_FACTOR_MAX: u64 = 4;
const RECENT_SEARCH_COST_BUCKETS: usize = 16;
/// On average, a search on another thread adds at most this many records to the cache.
const RECORDS_CACHED_PER_SEARCH: usize = 8;

/// Whether any command in `work` is FT.SEARCH, FT.AGGREGATE, FT.HYBRID or VSIM.
#[inline]
pub(crate) fn is_search(work: &Work) -> bool {
    use CommandId::{FtAggregate, FtHybrid, FtSearch, VSim};
    work.commands().iter().any(|command| matches!(command.spec.id, FtSearch | FtAggregate | FtHybrid | VSim))
}

pub(crate) fn is_costly_search(cost: u64, limits: &NodeLimits) -> bool {
    cost >= limits.portion_bytes_max / COSTLY_SEARCH_READ_LIMIT_DIVISOR
}

/// Predicts from a range's recent searches whether the next one should start on a background thread, which saves a
/// wasted attempt on the event loop.
///
/// A single search of a few hundred microseconds has the lowest latency on the event loop. But many at once would delay
/// all other clients, and use only one core.
#[derive(Default)]
pub(crate) struct SearchCosts {
    /// The costs of the last two searches in each [hash bucket](cost_bucket_of) of similar searches.
    recent_costs: [[u64; 2]; RECENT_SEARCH_COST_BUCKETS],
}

impl SearchCosts {
    /// Records the cost of a finished search, on whichever thread it ran.
    pub(crate) fn record_cost(&mut self, search: &Work, cost: u64) {
        let recent_costs = &mut self.recent_costs[cost_bucket_of(search)];
        *recent_costs = [recent_costs[1], cost];
    }

    /// Whether a search should skip the event loop. `is_busy` means that the loop is busy, or that other searches are in progress.
    pub(crate) fn should_offload(&self, search: &Work, is_busy: bool, limits: &NodeLimits) -> bool {
        let [older, newer] = self.recent_costs[cost_bucket_of(search)];
        let (expected, read_limit) = (older.min(newer), limits.portion_bytes_max);
        older.max(newer) <= OFFLOAD_READ_LIMIT_FACTOR_MAX * read_limit
            && (expected > read_limit || (is_busy && is_costly_search(expected, limits)))
    }
}

/// Groups similar searches, by hashing the name of the index or vector set and the number of arguments. Searches that agree in both
/// probably come from the same application code.
fn cost_bucket_of(search: &Work) -> usize {
    let args = search.commands().first().map_or(&[][..], |command| &command.args[..]);
    (args.get(1).map_or(0, |name| crc32c::crc32c(name) as usize) + args.len()) % RECENT_SEARCH_COST_BUCKETS
}

/// Limits how many records background searches add to the record cache, since each addition costs time on the event loop. If most lookups
/// miss the cache, only some searches may add their records. Popular documents are the most likely to be among those records.
#[derive(Default)]
pub(crate) struct CacheFillLimiter {
    /// The number of records cached beyond the allowance of `RECORDS_CACHED_PER_SEARCH` per search.
    excess_records: usize,
}

impl CacheFillLimiter {
    /// Returns whether the next search may add records to the cache. Each call adds `RECORDS_CACHED_PER_SEARCH` to an allowance, and
    /// returns false until that allowance covers what earlier searches have cached.
    pub(crate) fn admit_next_search(&mut self) -> bool {
        self.excess_records = self.excess_records.saturating_sub(RECORDS_CACHED_PER_SEARCH);
        self.excess_records == 0
    }

    pub(crate) fn record_fills(&mut self, records: usize) {
        self.excess_records += records;
    }
}
