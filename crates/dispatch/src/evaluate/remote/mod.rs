//! Lets an evaluation read the ranges that its node lacks.
//!
//! ```text
//!  pass ──────── Misses ──> Fetches ── Fetch ──> Pages, at the range's leader
//!      ^                       │  ^──── Page ──────┘
//!      └─────── Excerpt ───────┘
//! ```
//!
//! Only a pass without a miss counts. It has seen one applied state of each range, as it would over local replicas.

pub(super) mod fetched_records;
mod fetcher;
pub(super) mod fetches;
mod layer;
mod page_reader;
pub(super) mod fetch_server;
mod spill;

use dstore_wire::NodeLimits;

/// A page ends with the record that reaches this size. Reading or receiving a page takes the event loop about a millisecond.
fn page_bytes(limits: &NodeLimits) -> u64 {
    (limits.portion_bytes_max / 4).max(4 << 10)
}
