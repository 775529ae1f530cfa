//! Records of large collections: hashes, lists, sets, sorted sets, streams.
//!
//! ```text
//! data key of the head | 0x02 | generation (u64) | table (u8) | ...
//! ```
//!
//! A *table* is one ordering of the same collection: for example the members of a sorted set by name, and again by
//! score. Each type defines its own tables and the rest of their keys. A small collection has no such records: it is
//! stored behind its head.

use std::ops::Range;

use bytes::Bytes;

use super::generation::{Form, Generation};
use super::key;

/// The table that lists what bulk removals have left to the sweep: the pages of a sorted set, or spans of a list or a stream.
pub const DETACHED_TABLE: u8 = 11;

/// The generation of the empty key that holds the index of the labels of a database's time series. No version is 0, so no head names it.
/// Its records are no orphans.
pub const LABEL_INDEX_GENERATION: u64 = 0;

/// The generation, if `sub` is the first record of its [`DETACHED_TABLE`]. The expiry index names that record while it exists.
pub fn decode_detached(sub: &[u8]) -> Option<u64> {
    decode(sub).filter(|(_, table, rest)| *table == DETACHED_TABLE && rest.is_empty()).map(|(number, ..)| number)
}

/// Whether `sub` is a group of a stream (table 6), or a record about its producers (21 to 24). A write of a list, a sorted set or a stream
/// changes the head or one of these records. Within a generation that a head names, the sweep changes neither.
pub fn changes_without_head(sub: &[u8]) -> bool {
    decode(sub).is_some_and(|(_, table, _)| matches!(table, 6 | 21..=24))
}

/// The generation of a large collection.
pub fn generation(number: u64) -> Generation {
    Generation { form: Form::Collection, number }
}

/// The key of a record; `rest` follows the table's number.
pub fn record_key(data_key: &[u8], generation: u64, table: u8, rest: &[u8]) -> Bytes {
    let mut out = table_prefix(data_key, generation, table);
    out.extend_from_slice(rest);
    Bytes::from(out)
}

/// The key span of a table.
pub fn table_span(data_key: &[u8], generation: u64, table: u8) -> Range<Vec<u8>> {
    let start = table_prefix(data_key, generation, table);
    let end = key::prefix_successor(&start).expect("it begins with tag 0x03");
    start..end
}

/// The common prefix of the keys of a table.
pub fn table_prefix(data_key: &[u8], number: u64, table: u8) -> Vec<u8> {
    let mut out = generation(number).prefix(data_key);
    out.push(table);
    out
}

/// The generation, table and rest in a record's `sub`; none if it is not a record of a collection.
pub fn decode(sub: &[u8]) -> Option<(u64, u8, &[u8])> {
    let (generation, rest) = Generation::decode(sub)?;
    let (table, rest) = rest.split_first()?;
    (generation.form == Form::Collection).then_some((generation.number, *table, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::chunk;

    #[test]
    fn the_bytes_are_as_documented() {
        let data_key = key::encode(0, b"k");
        let record = record_key(&data_key, 0x0102, 7, b"member");
        assert_eq!(&record[..], b"\x03\x00k\x00\x01\x02\0\0\0\0\0\0\x01\x02\x07member");
        let sub = key::decode(&record).unwrap().sub;
        assert_eq!(decode(sub), Some((0x0102, 7, &b"member"[..])));
        assert_eq!(decode(&sub[..9]), None, "no table");
        assert_eq!(decode(key::decode(&chunk::chunk_key(&data_key, 1, 2)).unwrap().sub), None);
    }

    #[test]
    fn a_table_holds_its_own_records_and_all_are_within_the_generation() {
        let data_key = key::encode(0, b"k");
        let (table, all) = (table_span(&data_key, 5, 1), generation(5).span(&data_key));
        for (number, rest) in [(1, &b""[..]), (1, &[0xff; 9]), (2, b""), (0, &[0xff])] {
            let record = record_key(&data_key, 5, number, rest).to_vec();
            assert_eq!(table.contains(&record), number == 1);
            assert!(all.contains(&record));
        }
        assert!(!all.contains(&record_key(&data_key, 6, 1, b"").to_vec()));
    }
}
