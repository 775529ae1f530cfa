//! Import and export of index definitions in Redis's formats: the module data of an `.rdb` file, and the FT.INFO reply.
//!
//! Redis does not document its RDB encoding of indexes. The grammar below is version 23, as seen in the files of Redis Stack 7.4. The
//! import refuses other versions and unknown flags.
//!
//! Strings end with a zero byte, except stop words and tag separators. `x?` is either 0, or 1 followed by `x`. `x*` is a count followed by
//! that many `x`.
//!
//! ```text
//! indexes      = 1 index*
//! index        = name flags field* rule [stop word*] [synonym*] lifetime_ms alias*        flags announce the parts in brackets
//! field        = name identifier? type flags sort_position details
//! details      = TEXT: number weight | TAG: flags separator | GEOSHAPE: system | VECTOR: blob_bytes (flat | hnsw)
//! flat         = 0     element dimensions metric is_multiple capacity block_size
//! hnsw         = 2 1 0 element dimensions metric is_multiple capacity m ef_construction ef_runtime
//! rule         = "HASH"|"JSON" prefix* filter? language_field? score_field? payload_field? score language
//! synonym      = word group*
//! dictionaries = 1 | 2 (name (term 1.0)*)*
//! ```

mod definition;
mod described;
mod numbers;
mod read;
mod write;

pub use self::described::commands_from_ft_info;
pub use self::read::commands_from_rdb;
pub use self::write::{check_rdb_can_store_index, save_dictionaries, save_indexes};
