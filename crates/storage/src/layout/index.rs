//! The keys of the records of indexes for search. See `docs/internals/search.md`.
//!
//! ```text
//!  manifest  07 | 00 | anchor | 00 01 | index id
//!  journal   07 | 01 | anchor | 00 01 | index id | 00 | number (u64); the tail has no number
//!  page      07 | 01 | anchor | 00 01 | index id | 01 | file (u64) | page (u32)
//! ```
//!
//! The *anchor* is the data key at which a section of the index begins. The range that has this key has the section's records, so no
//! record names a range. Manifests have a table of their own, so that a scan finds them quickly.

use std::ops::Range;

use bytes::Bytes;

use super::{key, tag};

const MANIFESTS: u8 = 0;
const CONTENTS: u8 = 1;
const JOURNAL: u8 = 0;
const PAGES: u8 = 1;

/// Names one definition of an index.
pub type IndexId = [u8; 16];

/// Names a section of an index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SectionId {
    /// The definition that it is built for.
    pub index: IndexId,
    /// Its first key, in the form of [`key::encode_prefix`].
    pub anchor: Bytes,
}

impl SectionId {
    /// The section whose manifest has this key.
    pub fn of_manifest(manifest_key: &[u8]) -> Option<SectionId> {
        let (name, index) = manifest_key.strip_prefix(&[tag::INDEX, MANIFESTS])?.split_last_chunk()?;
        let anchor = name.strip_suffix(&key::TERMINATOR).filter(|_| key::is_head(name) == Ok(true))?;
        Some(SectionId { index: *index, anchor: Bytes::copy_from_slice(anchor) })
    }

    /// The key of its manifest.
    pub fn manifest_key(&self) -> Bytes {
        self.key(MANIFESTS, [&[], &[], &[]])
    }

    /// The key of the record that its journal ends with.
    pub fn tail_key(&self) -> Bytes {
        self.key(CONTENTS, [&[JOURNAL], &[], &[]])
    }

    /// The key of a full record of its journal.
    pub fn journal_key(&self, number: u64) -> Bytes {
        self.key(CONTENTS, [&[JOURNAL], &number.to_be_bytes(), &[]])
    }

    /// The key of a page of one of its files.
    pub fn page_key(&self, file: u64, page: u32) -> Bytes {
        self.key(CONTENTS, [&[PAGES], &file.to_be_bytes(), &page.to_be_bytes()])
    }

    fn key(&self, table: u8, [kind, number, page]: [&[u8]; 3]) -> Bytes {
        [&[tag::INDEX, table], &self.anchor[..], &key::TERMINATOR, &self.index, kind, number, page].concat().into()
    }
}

/// The spans of the sections that begin within a span of data keys: that of their manifests, and that of all their other records.
pub fn spans(data: Range<&[u8]>) -> [Range<Bytes>; 2] {
    let mirror = |table: u8, bound: &[u8]| Bytes::from([&[tag::INDEX, table], bound].concat());
    [MANIFESTS, CONTENTS].map(|table| mirror(table, data.start)..mirror(table, data.end))
}

/// For a key or a bound of these spans: a data key of the range that owns it.
#[inline]
pub fn mirrored(key: &[u8]) -> Option<&[u8]> {
    if let [tag::INDEX, _, data_key @ ..] = key { Some(data_key) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_belongs_to_the_range_that_has_its_anchor() {
        let cuts = [&b""[..], b"a", b"a\0", b"a\x01", b"b"].map(|cut| key::encode_prefix(0, cut));
        for pair in cuts.windows(2) {
            let section = SectionId { index: [0xFF; 16], anchor: pair[0].clone().into() };
            let [manifests, contents] = spans(&pair[0]..&pair[1]);
            assert!(manifests.contains(&section.manifest_key()));
            let others = [section.tail_key(), section.journal_key(u64::MAX), section.page_key(u64::MAX, u32::MAX)];
            assert!(others.iter().all(|key| contents.contains(key) && SectionId::of_manifest(key).is_none()));
            assert_eq!(SectionId::of_manifest(&section.manifest_key()), Some(section));
        }
    }
}
