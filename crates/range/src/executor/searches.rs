//! Scheduling heuristics for searches: which ones skip the event loop and start on a background thread, and which of
//! those fill the record cache.

use dstore_resp::CommandId;
use dstore_wire::{NodeLimits, Work};

/// A search counts as costly once it reads the event loop's read limit divided by this number. Reading that much costs about twice as much
/// as handing the search to another thread.
const COSTLY_SEARCHES_PER_READ_LIMIT: u64 = 8;
/// A search is first tried on the event loop if a recent similar search has cost more than this multiple of the loop's read limit. If the
/// new search is expensive too, the wasted attempt adds comparatively little. If it is cheap, it avoids queueing behind long searches.
const COST_TO_READ_LIMIT_RATIO_MAX: u64 = 4;
const RECENT_SEARCH_COST_BUCKETS: usize = 16;
/// On average, a search on another thread adds at most this many records to the cache.
const RECORDS_CACHED_PER_SEARCH: usize = 8;

/// Whether `work` contains a query of a search index or a vector set.
#[inline]
pub(crate) fn is_search(work: &Work) -> bool {
    use CommandId::{FtAggregate, FtHybrid, FtSearch, VSim};
    work.commands().iter().any(|command| matches!(command.spec.id, FtSearch | FtAggregate | FtHybrid | VSim))
}

pub(crate) fn is_costly(cost: u64, limits: &NodeLimits) -> bool {
    cost >= limits.portion_bytes_max / COSTLY_SEARCHES_PER_READ_LIMIT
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
        older.max(newer) <= COST_TO_READ_LIMIT_RATIO_MAX * read_limit
            && (expected > read_limit || (is_busy && is_costly(expected, limits)))
    }
}

/// Hashes a search's index or key and its argument count. Searches that agree in both probably come from the same application code.
fn cost_bucket_of(search: &Work) -> usize {
    let args = search.commands().first().map_or(&[][..], |command| &command.args[..]);
    (args.get(1).map_or(0, |name| crc32c::crc32c(name) as usize) + args.len()) % RECENT_SEARCH_COST_BUCKETS
}

/// Limits how many records background searches add to the record cache. If most lookups miss the cache, only some searches may fill it.
/// This sampling favours popular documents, and keeps the cost to the event loop low.
#[derive(Default)]
pub(crate) struct CacheFillLimiter {
    /// The number of records cached beyond the allowance of `RECORDS_CACHED_PER_SEARCH` per search.
    excess_records: usize,
}

impl CacheFillLimiter {
    /// Returns whether the next search may add records to the record cache. Each call first deducts one search's allowance,
    /// `RECORDS_CACHED_PER_SEARCH`, from `excess_records`.
    pub(crate) fn admit_search_fills(&mut self) -> bool {
        self.excess_records = self.excess_records.saturating_sub(RECORDS_CACHED_PER_SEARCH);
        self.excess_records == 0
    }

    pub(crate) fn record_fills(&mut self, records: usize) {
        self.excess_records += records;
    }
}
