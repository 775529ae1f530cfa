//! Redis's bytes for values, written once: small collections as our store keeps them, DUMP and RESTORE, and whole `.rdb` files.
//!
//! - [`Listpack`] and [`ListpackBuf`]: a short list of entries in one piece of memory. Redis keeps small hashes, lists, sets and
//!   sorted sets so, and we do too, byte for byte. [`Intset`] and [`IntsetBuf`]: a sorted set of integers.
//! - [`PayloadReader`], and [`ValueWriter`] with [`seal_payload`]: DUMP payloads.
//! - [`FileReader`] and [`FileWriter`]: files.
//! - [`SketchValue`]: Bloom filters and the other probabilistic types.
//! - [`TimeSeriesValue`]: time series, with their compression.
//! - [`ArrayReader`] and [`ArrayWriter`]: the arrays of Redis 8.8.
//!
//! A value passes through as a sequence of [`Element`]s, so a collection of any size needs no copy of itself.
//!
//! # The contract
//!
//! Whatever comes from outside is checked before it is given on. Nothing panics on it, no announced length reserves memory, and an error
//! says what was wrong. Views borrow bytes and copy nothing: their `check` is for bytes from outside and looks at every one of them;
//! `trusted` is for bytes that were checked or made here, and looks at the header alone. A view walks over damaged bytes that it was told to
//! trust until it meets the damage, and then panics.
//!
//! Whatever is written has the encoding that Redis 7.2 would choose, so a DUMP of it is Redis's to the byte, but for compression: nothing
//! is compressed here.
//!
//! Read [`Listpack`] first, then [`Element`].

mod array_payload;
mod codec;
mod crc64;
mod downgrade;
mod element_id;
mod error;
mod file;
mod functions;
mod hash;
mod integer;
mod intset;
mod json;
mod listpack;
mod lzf;
mod malformed;
mod module;
mod payload;
mod score;
mod sketch;
mod stream_payload;
mod time_series;
mod value;
mod vector_set;

pub use array_payload::ArrayWriter;
pub use downgrade::downgrade_for_redis_7_0;
pub use element_id::ElementId;
pub use error::{ModuleEncoding, ModuleName, RdbError};
pub use file::{Event, FileReader, FileWriter, Omission};
pub use functions::{dump_functions, functions_in};
pub use hash::{REDIS_FIELD_DEADLINE_MS_MAX, has_field_deadlines, rewrite_hash};
pub use integer::{Decimal, parse_i64};
pub use intset::{Intset, IntsetBuf, IntsetError};
pub use json::{dump_json, is_json, json_cbor, json_text, may_be_json};
pub use listpack::edit::ListpackBuf;
pub use listpack::{Entries, Entry, Listpack, ListpackError, Position, Text};
pub use malformed::Malformed;
pub use module::{ModuleParts, ModuleWriter};
pub use payload::{PayloadReader, dump_string, seal_payload};
pub use score::ScoreText;
pub use sketch::{
    BloomHeader, BloomSubFilter, Centroid, CountMinHeader, CountMinValue, CuckooHeader, FilterHeader, FilterValue,
    SketchValue, TDigestValue, TopKEntry, TopKHeader, TopKValue,
};
pub use stream_payload::without_stream_extras;
pub use time_series::{
    Aggregator, ChunkReader, ChunkState, CompactionRule, CompressedChunk, DuplicatePolicy, PartialAggregate, Sample,
    SeriesOptions, TimeSeriesValue,
};
pub use value::{
    ArrayHeader, ArrayPart, ArrayReader, Dialect, Element, Fields, Kind, Packing, REDIS_VERSION_MAX, Shape,
    StreamEntry, StreamExtras, StreamId, StreamNode, StreamNodeBuf, StreamPart, StreamProducer, ValueWriter,
    array_float, array_float_text,
};
pub use vector_set::{
    VectorEncoding, VectorSetElement, VectorSetHeader, VectorSetLink, VectorSetReader, VectorSetWriter,
};
