//! Remote reads: lets a transaction read the ranges of which its node has no replica.
//!
//! ```text
//!  pass ──────── Misses ──> Fetches ── Fetch ──> FetchServer, at the range's leader
//!      ^                       │  ^──── Page ──────┘
//!      └─── FetchedRecords ────┘
//! ```
//!
//! Commands read synchronously and cannot wait for the network. So one run of the commands (a *pass*) notes the records that it lacks, the
//! node fetches them, and the commands run again. Only the pass that lacks nothing produces a result. That pass reads each range at a
//! single log index, just as it would read a local replica.

pub(super) mod fetch_server;
pub(super) mod fetched_records;
mod fetcher;
pub(super) mod fetches;
mod layer;
mod page_reader;
mod spill;

use dstore_transaction::messages::fetch::Fetch;
use dstore_wire::NodeLimits;

/// The size at which the response to a fetch is full. Reading or receiving that much takes the event loop about a millisecond.
fn fetch_response_bytes_max(limits: &NodeLimits) -> u64 {
    (limits.portion_bytes_max / 4).max(4 << 10)
}

/// The pages that one evaluation has in flight grow to so many times that size together. Each page takes a round trip.
const PAGE_FACTOR_MAX: u32 = 8;

/// How many times that size the response to this fetch may have, if another thread reads it.
fn page_factor(fetch: &Fetch) -> u64 {
    fetch.page_factor.clamp(1, PAGE_FACTOR_MAX).into()
}
