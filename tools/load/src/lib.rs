//! A load generator: sends requests to a Redis server or cluster over many connections from one thread, and measures the latency of the
//! replies.
//!
//! `dstore bench` and the comparisons in `benches/compare` use it. Begin with [`run_load`] and [`LoadGenerator`]: a generator produces the
//! requests, and receives their outcomes.
//!
//! Each connection sends a group of requests, waits for all of their replies, and sends the next group. So a server that
//! stands still gets no more requests, and the percentiles count that pause once for each connection, not for every request that
//! would have come meanwhile.

mod connector;
mod drive;
mod histogram;
mod replies;
mod stream;
mod zipf;

pub use self::connector::Target;
pub use self::drive::{LoadGenerator, run_load};
pub use self::histogram::Histogram;
pub use self::replies::{NULL_REPLY, ReplyCounter};
pub use self::zipf::Zipf;
