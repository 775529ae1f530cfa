//! The types of values, and the table through which generic code reaches them.
//!
//! Each type has a folder with its records, its commands, its `handlers.rs` and its `descriptor.rs`. `collection`, `sketch` and `payload` have
//! what the types share. `bits`, `geo` and `hyperloglog` are commands on strings and sorted sets.

mod array;
pub(crate) mod bits;
mod bloom;
pub(crate) mod collection;
mod count_min;
mod cuckoo;
pub(crate) mod descriptor;
pub(crate) mod garbage;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod json;
pub(crate) mod list;
mod murmur;
pub(crate) mod payload;
pub(crate) mod removals;
pub(crate) mod set;
mod sketch;
pub(crate) mod stream;
pub(crate) mod string;
mod suggestions;
mod t_digest;
pub(crate) mod time_series;
mod top_k;
mod vector_set;
pub(crate) mod zset;

use dstore_resp::CommandId;
use dstore_storage::layout::head::Kind;

use self::descriptor::Descriptor;
use crate::eval::evaluation::Handler;

/// Makes both lookups from one row for each type. Handlers are no field of [`Descriptor`], because their table is filled at compile time, where a
/// function pointer cannot be called.
macro_rules! types {
    ($($kind:ident => $folder:ident,)*) => {
        /// The generic operations of a type.
        pub(crate) fn descriptor_of(kind: Kind) -> &'static Descriptor {
            match kind {
                $(Kind::$kind => &$folder::descriptor::DESCRIPTOR,)*
            }
        }

        /// The implementation of a command that belongs to one type.
        pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
            $(if let Some(handler) = $folder::handlers::handler(id) {
                return Some(handler);
            })*
            None
        }
    };
}

types! {
    String => string,
    Hash => hash,
    List => list,
    Set => set,
    SortedSet => zset,
    Stream => stream,
    Json => json,
    Suggestions => suggestions,
    VectorSet => vector_set,
    BloomFilter => bloom,
    CuckooFilter => cuckoo,
    CountMin => count_min,
    TopK => top_k,
    TDigest => t_digest,
    Array => array,
    TimeSeries => time_series,
}
