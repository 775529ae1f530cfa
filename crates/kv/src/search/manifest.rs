//! [`Manifest`]: the record that describes a section. A *section* indexes one span of keys within one prefix and one range.
//!
//! ```text
//!  anchor            filled             end               reach
//!    |-- segments ----|-- not yet -------|-- not yet -------|
//!    |---------- searches use it --------|
//!    |------------------ the journal has every change ------|
//! ```
//!
//! Invariant: each key below `filled` is either in the unread part of the journal, or the segments show it as it is. Rows from `filled`
//! on do not count. Usually the last three bounds are equal. `reach` is beyond `end` while the section takes over the keys of the next one.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_search::{FileMeta, IndexDefinition, StoredSegment};
use dstore_storage::layout::index::{self, SectionId};
use dstore_storage::layout::key;
use dstore_storage::{Direction, WriteOp};
use prost::Message as _;

use super::journal::Position;
use crate::eval::catalog::INDEXED_DB;
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::view::View;

/// See the [module](self). Its bounds are data keys in the form of [`key::encode_prefix`].
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Manifest {
    #[prost(bytes = "bytes", tag = 1)]
    pub(super) filled: Bytes,
    /// It is the anchor while the section is being removed.
    #[prost(bytes = "bytes", tag = 2)]
    pub(super) end: Bytes,
    #[prost(bytes = "bytes", tag = 3)]
    pub(super) reach: Bytes,
    #[prost(message, repeated, tag = 4)]
    pub(super) segments: Vec<StoredSegment>,
    /// The journal is unread from here on.
    #[prost(message, required, tag = 5)]
    pub(super) unread: Position,
    /// The first record of the journal that may still exist.
    #[prost(uint64, tag = 6)]
    pub(super) journal_start: u64,
    #[prost(uint64, tag = 7)]
    pub(super) last_file: u64,
    /// The files that belong to no segment, not yet or no longer, with the number of pages that they may have.
    #[prost(btree_map = "uint64, uint32", tag = 8)]
    pub(super) orphans: std::collections::BTreeMap<u64, u32>,
    /// Whether segments may have visible rows from `filled` on.
    #[prost(bool, tag = 9)]
    pub(super) is_clipped: bool,
    /// The name of its index. A section from before feature level 17 has none, and stores no definition. It is never searched, only removed.
    #[prost(bytes = "bytes", optional, tag = 10)]
    pub(super) index_name: Option<Bytes>,
    /// Segments with the deadlines and versions from the heads of keys, without fields. Each document with a deadline has a row,
    /// so a new deadline leaves its own row as it is. They also have a row for each document whose version is later
    /// than that in its own row.
    #[prost(message, repeated, tag = 11)]
    pub(super) head_segments: Vec<StoredSegment>,
}

impl Manifest {
    pub(super) fn get(view: &dyn View, section: &SectionId) -> Result<Option<Manifest>, ViewError> {
        let key = section.manifest_key();
        view.get(&key)?
            .map(|stored| Manifest::decode(stored).map_err(|_| ViewError::corrupt(&key, CorruptReason::Section)))
            .transpose()
    }

    pub(super) fn put(&self, section: &SectionId) -> WriteOp {
        WriteOp::Put { key: section.manifest_key(), value: self.encode_to_vec().into() }
    }

    /// Gives up the keys from `split_key` on.
    pub(super) fn clip(&mut self, split_key: &Bytes) {
        self.is_clipped |= *split_key < self.filled;
        for bound in [&mut self.filled, &mut self.end, &mut self.reach] {
            *bound = split_key.min(bound).clone();
        }
    }

    /// The bound from which rows must be hidden, if there may be any.
    pub(super) fn hidden_from(&self) -> Option<Bytes> {
        self.is_clipped.then(|| self.filled.clone())
    }

    pub(super) fn is_filled(&self) -> bool {
        self.filled >= self.reach
    }

    pub(super) fn next_file(&mut self) -> u64 {
        self.last_file += 1;
        self.last_file
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &FileMeta> {
        self.segments.iter().chain(&self.head_segments).flat_map(StoredSegment::files)
    }

    /// The size of its segments.
    pub(super) fn bytes(&self) -> u64 {
        self.files().map(|file| file.bytes).sum()
    }
}

/// The record with the definition that a section was built for. No segment has a file with the number 0.
pub(super) fn definition_key(section: &SectionId) -> Bytes {
    section.page_key(0, 0)
}

/// The sections that begin in a span of data keys, in the order of their anchors.
pub(super) fn sections_in(view: &dyn View, span: Range<&[u8]>) -> Result<Vec<SectionId>, ViewError> {
    let ([manifests, _], mut sections) = (index::spans(span), Vec::new());
    view.scan(&manifests.start..&manifests.end, Direction::Forward, &mut |key, _| {
        sections.extend(SectionId::of_manifest(key));
        ControlFlow::Continue(())
    })?;
    Ok(sections)
}

/// The spans of data keys under the prefixes of an index. They ascend, and do not overlap.
pub(super) fn spans_of(index: &IndexDefinition) -> impl Iterator<Item = Range<Bytes>> {
    let mut prefixes = Vec::from_iter(index.prefixes());
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    prefixes.into_iter().map(|prefix| {
        let start = key::encode_prefix(INDEXED_DB, prefix);
        let end = key::prefix_successor(&start).expect("it begins with a tag");
        start.into()..end.into()
    })
}

/// The first user key that is not below a bound; none behind the indexed database.
pub(super) fn user_key_at(bound: &[u8]) -> Option<Vec<u8>> {
    key::decode(&key::named_like(bound)).ok().filter(|decoded| decoded.db == INDEXED_DB).map(|decoded| decoded.key)
}
