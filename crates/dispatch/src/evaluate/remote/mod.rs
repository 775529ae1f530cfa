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

use dstore_wire::NodeLimits;

/// The size at which the response to a fetch is full. Reading or receiving that much takes the event loop about a millisecond.
fn fetch_response_bytes_max(limits: &NodeLimits) -> u64 {
    (limits.portion_bytes_max / 4).max(4 << 10)
}
