//! Which searches go to another thread at once, and which of those bring their records into the record cache.

use dstore_resp::CommandId;
use dstore_wire::{NodeLimits, Work};

/// A search is *costly* if it needs this part of what the loop allows a read. That is about twice the cost of handing it over.
const COSTLY_PART: u64 = 8;
/// Beside longer searches, a try on the loop costs little, and saves a cheap search from waiting behind them.
const PREDICTED_PORTIONS_MAX: u64 = 4;
const KINDS: usize = 16;
/// On average, a search on a thread brings at most so many records into the cache.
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
    /// The work of the last two searches of each [kind](kind_of).
    last: [[u64; 2]; KINDS],
}

impl SearchCosts {
    /// A search has ended, on any thread.
    pub(crate) fn note(&mut self, search: &Work, spent: u64) {
        let last = &mut self.last[kind_of(search)];
        *last = [last[1], spent];
    }

    /// Whether a search should skip the loop. `is_crowded` says that it is not alone.
    pub(crate) fn favour_thread(&self, search: &Work, is_crowded: bool, limits: &NodeLimits) -> bool {
        let [one, other] = self.last[kind_of(search)];
        let (expected, portion) = (one.min(other), limits.portion_bytes_max);
        one.max(other) <= PREDICTED_PORTIONS_MAX * portion
            && (expected > portion || (is_crowded && is_costly(expected, limits)))
    }
}

/// Searches of one index or key with as many arguments probably come from the same code of an application.
fn kind_of(search: &Work) -> usize {
    let args = search.commands().first().map_or(&[][..], |command| &command.args[..]);
    (args.get(1).map_or(0, |name| crc32c::crc32c(name) as usize) + args.len()) % KINDS
}

/// If most records miss the cache, only a sample of the searches fills it. That favours popular documents, and costs the loop little.
#[derive(Default)]
pub(crate) struct CachingPace {
    /// The cached records beyond the average.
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
