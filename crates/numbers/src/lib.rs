//! Small numeric algorithms that several crates share: seeded random numbers, varints and a histogram.
//!
//! Their results are stored on disk, sent between nodes, and replayed from the simulator's seeds. So no result may change by a bit.

mod histogram;
mod split_mix;
mod varint;

pub use histogram::{PowerHistogram, bucket_of_rank};
pub use split_mix::SplitMix64;
pub use varint::{encode_varint, put_varint, take_varint, take_varint_u32};
