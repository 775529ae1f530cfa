//! [`Generation`]: the sub-records of one value.
//!
//! ```text
//! data key of the head | 0x01 | generation (u64) | index (u32)                a chunk of a string        [`chunk`](super::chunk)
//! data key of the head | 0x02 | generation (u64) | table (u8) | ...           a record of a collection   [`collection`](super::collection)
//! ```
//!
//! A value that needs more than its head record starts a generation, numbered with the version of that write. Its sub-records are
//! valid as long as the head names the generation. Afterwards they are *orphans*: the write that replaces the head adds one record to
//! the expiry index that names the generation, and the sweep removes the sub-records. So DEL takes the same time for any size.

use std::ops::Range;

use super::key;

/// Size of the form and number.
pub(super) const GENERATION_BYTES: usize = 9;

/// The kind of value that sub-records belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Form {
    /// A long string, or a hash that is written whole.
    Chunks = 0x01,
    /// A large collection.
    Collection = 0x02,
}

/// The sub-records of one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation {
    /// The kind of value.
    pub form: Form,
    /// The version of the write that started it.
    pub number: u64,
}

impl Generation {
    /// The common prefix of the keys of all its records, for the head at `data_key`. The expiry index uses it to name orphans.
    pub fn prefix(self, data_key: &[u8]) -> Vec<u8> {
        // Reserves space for the rest of most keys.
        let mut out = Vec::with_capacity(data_key.len() + GENERATION_BYTES + 64);
        out.extend_from_slice(data_key);
        out.push(self.form as u8);
        out.extend_from_slice(&self.number.to_be_bytes());
        out
    }

    /// The key span of all its records.
    pub fn span(self, data_key: &[u8]) -> Range<Vec<u8>> {
        let start = self.prefix(data_key);
        let end = key::prefix_successor(&start).expect("it begins with tag 0x03");
        start..end
    }

    /// The generation in a `sub`, and the rest; the rest is empty if `sub` names the whole generation. `None` if it is
    /// invalid.
    pub fn decode(sub: &[u8]) -> Option<(Generation, &[u8])> {
        let (&[form, ref number @ ..], rest) = sub.split_first_chunk::<GENERATION_BYTES>()?;
        let form = match form {
            0x01 => Form::Chunks,
            0x02 => Form::Collection,
            _ => return None,
        };
        Some((Generation { form, number: u64::from_be_bytes(*number) }, rest))
    }

    /// The generation if `sub` names it as a whole.
    pub fn decode_whole(sub: &[u8]) -> Option<Generation> {
        Generation::decode(sub).filter(|(_, rest)| rest.is_empty()).map(|(generation, _)| generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generation_is_named_by_what_its_records_begin_with() {
        let data_key = key::encode(0, b"k");
        for form in [Form::Chunks, Form::Collection] {
            let generation = Generation { form, number: 0x0102 };
            let prefix = generation.prefix(&data_key);
            assert_eq!(prefix, [&b"\x03\x00k\x00\x01"[..], &[form as u8], b"\0\0\0\0\0\0\x01\x02"].concat());
            let sub = key::decode(&prefix).unwrap().sub;
            assert_eq!(Generation::decode_whole(sub), Some(generation));
            let longer = [sub, b"x"].concat();
            assert_eq!(Generation::decode(&longer), Some((generation, &b"x"[..])));
            assert_eq!(Generation::decode_whole(&longer), None);
            assert_eq!(Generation::decode(&sub[..8]), None);
            let span = generation.span(&data_key);
            assert!(span.contains(&[&prefix[..], &[0xff; 20]].concat()));
            assert!(!span.contains(&Generation { number: 0x0103, ..generation }.prefix(&data_key)));
        }
        assert_eq!(Generation::decode(b"\x03\0\0\0\0\0\0\x01\x02"), None);
    }
}
