//! [`VersionReader`]: the version of each row's last write, by which ties are ordered.
//!
//! A row stores the version at which it was built. A write that changes no indexed field leaves the row as it is, so the caller records its
//! version elsewhere, and supplies it as [`LaterVersions`].

use std::collections::BTreeMap;

use super::file::PageSource;
use super::format::{KEYS_TABLE, NORMS_TABLE, Norms};
use super::reader::Segment;
use super::table::Column;
use crate::error::Error;

/// The cost of reading a row's version from one source, in budget units.
const VERSION_COST: usize = 5;
/// A cursor tries so many rows before a binary search. If a search joins most rows, the key is among these.
const LINEAR_STEPS_MAX: u32 = 4;

/// The versions of documents that were written after their rows were built. No key may occur twice.
#[derive(Debug, Default)]
pub struct LaterVersions {
    /// Segments of which only the keys and versions count.
    pub segments: Vec<Segment>,
    /// The versions that are in no such segment yet, by key.
    pub recent: BTreeMap<Vec<u8>, u64>,
}

/// Reads the versions of a segment's rows. It joins their keys with those of the later versions, so the rows must not descend.
pub(crate) struct VersionReader<'a> {
    keys: Column<'a>,
    norms: Column<'a>,
    recent: Option<&'a BTreeMap<Vec<u8>, u64>>,
    cursors: Vec<VersionCursor<'a>>,
    pages: &'a dyn PageSource,
}

/// A position in a segment of later versions.
struct VersionCursor<'a> {
    segment: &'a Segment,
    keys: Column<'a>,
    norms: Column<'a>,
    /// No earlier row has a key that is still to be asked for.
    row: u32,
}

impl<'a> VersionReader<'a> {
    /// The segment must have versions.
    pub(crate) fn new(segment: &'a Segment, pages: &'a dyn PageSource) -> Result<VersionReader<'a>, Error> {
        let later = segment.later_versions.as_deref();
        let mut cursors = Vec::new();
        for segment in later.into_iter().flat_map(|later| &later.segments) {
            let (keys, norms) = (segment.column(KEYS_TABLE, pages)?, segment.column(NORMS_TABLE, pages)?);
            cursors.push(VersionCursor { segment, keys, norms, row: 0 });
        }
        let (keys, norms) = (segment.column(KEYS_TABLE, pages)?, segment.column(NORMS_TABLE, pages)?);
        let recent = later.map(|later| &later.recent).filter(|recent| !recent.is_empty());
        Ok(VersionReader { keys, norms, recent, cursors, pages })
    }

    /// The version that a row was built from. Its document's version is never below that. The rows may come in any order.
    #[inline]
    pub(crate) fn stored(&mut self, row: u32) -> Result<u64, Error> {
        Ok(Norms::decode(self.norms.get(row)?).version)
    }

    /// The version of a row's last write. If that is above `limit`, the result may be any version above `limit`, which saves the join.
    #[inline]
    pub(crate) fn get(&mut self, row: u32, limit: u64) -> Result<u64, Error> {
        let stored = self.stored(row)?;
        if stored <= limit && (self.recent.is_some() || !self.cursors.is_empty()) {
            self.pages.spend(VERSION_COST * (1 + self.cursors.len()))?;
            let key = self.keys.get(row)?;
            if let Some(&version) = self.recent.and_then(|recent| recent.get(key)) {
                return Ok(version);
            }
            for cursor in &mut self.cursors {
                if let Some(version) = cursor.advance_to(key)? {
                    return Ok(version);
                }
            }
        }
        Ok(stored)
    }
}

impl VersionCursor<'_> {
    fn advance_to(&mut self, key: &[u8]) -> Result<Option<u64>, Error> {
        let (end, start) = (self.keys.row_count(), self.row);
        while self.row < end && self.keys.get(self.row)? < key {
            let is_near = self.row - start < LINEAR_STEPS_MAX;
            self.row = if is_near { self.row + 1 } else { self.keys.lower_bound(key)?.max(self.row + 1) };
        }
        if self.row < end && self.keys.get(self.row)? == key && self.segment.visible.contains(self.row) {
            return Ok(Some(Norms::decode(self.norms.get(self.row)?).version));
        }
        Ok(None)
    }
}
