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
use dstore_storage::layout::head::{Head, Kind};

use self::descriptor::Descriptor;
use crate::eval::change::Change;
use crate::eval::evaluation::{Evaluation, Handler};
use crate::eval::stop::Stop;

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

/// The number of elements of a value, if its head has it: the members of a large collection, or the samples of a time series.
pub fn count_in_head(head: &Head, behind_head: &[u8]) -> Option<u64> {
    descriptor_of(head.kind).count_in_head?(head, behind_head)
}

/// Runs [`Descriptor::after_removal`] for each value that a command has deleted, or replaced by one of another type.
#[inline]
pub(crate) fn finish_removals(evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
    for at in 0..evaluation.changes.len() {
        if let Change::Key { key, record, was: Some(was) } = &evaluation.changes[at]
            && let Some(after_removal) = descriptor_of(was.kind).after_removal
            && !record.as_ref().is_some_and(|record| Head::decode(record).is_ok_and(|head| head.kind == was.kind))
        {
            let data_key = key.clone();
            after_removal(evaluation, &data_key)?;
        }
    }
    Ok(())
}
