//! Remote reads: lets a transaction read the ranges of which its node has no replica.
//!
//! ```text
//!  pass ──────── Misses ──> Fetches ── Fetch ──> FetchServer, at the range's leader
//!      ^                       │  ^──── Page ──────┘
//!      └─── FetchedRecords ────┘
//! ```
//!
//! The commands run repeatedly until one run (a *pass*) finds all its records fetched. Only that pass counts. It has seen one applied state
//! of each range, as it would over local replicas.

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
