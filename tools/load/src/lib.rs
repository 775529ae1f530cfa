//! A load generator: sends requests to a Redis server or cluster over many connections from one thread, and measures the latency of the
//! replies.
//!
//! `dstore bench` and the comparisons in `benches/compare` use it. Begin with [`run_load`] and [`LoadGenerator`]: a generator produces the
//! requests, and receives their outcomes.
//!
//! The load is closed-loop: each connection sends a pipeline of requests, and waits for all replies before it sends the next. The
//! percentiles are not corrected for coordinated omission, so a server stall counts only for the requests that were in flight.

mod connector;
mod drive;
mod histogram;
mod replies;
mod stream;
mod zipf;

pub use self::connector::Target;
pub use self::drive::{LoadGenerator, run_load};
pub use self::histogram::Histogram;
pub use self::replies::{NULL_REPLY_DESCRIPTION, ReplyCounter};
pub use self::zipf::Zipf;
