//! Which searches go to another thread at once, and which of those bring their records into the record cache.

use dstore_resp::CommandId;
use dstore_wire::{NodeLimits, Work};

/// A search is *costly* if it needs 1/N of the event loop's read limit. That is about twice the cost of handing it to another thread.
const COSTLY_PART: u64 = 8;
/// If recent searches cost more than this multiple of the loop's read limit, the next one is still tried on the loop. The attempt costs
/// little by comparison, and saves a cheap search from queueing behind long ones.
const PREDICTED_PORTIONS_MAX: u64 = 4;
const KINDS: usize = 16;
/// On average, a search on another thread adds at most this many records to the cache.
const CACHED_RECORDS_EACH: usize = 8;

/// Whether work searches an index or a vector set.
#[inline]
pub(crate) fn is_search(work: &Work) -> bool {
    use CommandId::{FtAggregate, FtHybrid, FtSearch, VSim};
    work.commands().iter().any(|command| matches!(command.spec.id, FtSearch | FtAggregate | FtHybrid | VSim))
}

pub(crate) fn is_costly(spent: u64, limits: &NodeLimits) -> bool {
    spent >= limits.portion_bytes_max / COSTLY_PART
}

/// Predicts from a range's last searches whether the next one is worth another thread. That spares the loop a first try.
///
/// The loop answers one search of a few hundred microseconds soonest. But many at once would hold up all other clients, and use only one core.
#[derive(Default)]
pub(crate) struct SearchCosts {
    /// The cost of the last two searches of each [kind](kind_of).
    last: [[u64; 2]; KINDS],
}

impl SearchCosts {
    /// Records the cost of a finished search, on whichever thread it ran.
    pub(crate) fn note(&mut self, search: &Work, spent: u64) {
        let last = &mut self.last[kind_of(search)];
        *last = [last[1], spent];
    }

    /// Whether a search should skip the event loop. `is_crowded` means that the loop is busy, or that other searches are in progress.
    pub(crate) fn favour_thread(&self, search: &Work, is_crowded: bool, limits: &NodeLimits) -> bool {
        let [one, other] = self.last[kind_of(search)];
        let (expected, portion) = (one.min(other), limits.portion_bytes_max);
        one.max(other) <= PREDICTED_PORTIONS_MAX * portion
            && (expected > portion || (is_crowded && is_costly(expected, limits)))
    }
}

/// Hashes a search's index or key and its argument count. Searches that agree in both probably come from the same application code.
fn kind_of(search: &Work) -> usize {
    let args = search.commands().first().map_or(&[][..], |command| &command.args[..]);
    (args.get(1).map_or(0, |name| crc32c::crc32c(name) as usize) + args.len()) % KINDS
}

/// Rate-limits cache fills by searches: if most records miss, only some searches fill the cache. That favours popular documents, and
/// costs the event loop little.
#[derive(Default)]
pub(crate) struct CachingPace {
    /// The number of records cached beyond the allowance of `CACHED_RECORDS_EACH` per search.
    excess: usize,
}

impl CachingPace {
    /// Whether this search may cache its records.
    pub(crate) fn begin_search(&mut self) -> bool {
        self.excess = self.excess.saturating_sub(CACHED_RECORDS_EACH);
        self.excess == 0
    }

    pub(crate) fn count(&mut self, records: usize) {
        self.excess += records;
    }
}
