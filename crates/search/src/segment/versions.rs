//! [`VersionReader`]: the version of each row's last write, by which ties are ordered.
//!
//! A row stores the version at which it was built. A write that changes no indexed field leaves the row as it is, so the caller records its
//! version elsewhere, and supplies it as [`LaterVersions`].

use std::collections::BTreeMap;

use super::file::PageSource;
use super::format::{KEYS_TABLE, NORMS_TABLE, Norms, SegmentFormat};
use super::reader::Segment;
use super::table::Column;
use crate::error::Error;

/// The cost of reading a row's version from one source, in budget units.
const VERSION_COST: usize = 5;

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
    /// `None` if the segment's format has no versions.
    pub(crate) fn new(segment: &'a Segment, pages: &'a dyn PageSource) -> Result<Option<VersionReader<'a>>, Error> {
        if segment.format() < SegmentFormat::V3 {
            return Ok(None);
        }
        let later = segment.later_versions.as_deref();
        let mut cursors = Vec::new();
        for segment in later.into_iter().flat_map(|later| &later.segments) {
            let (keys, norms) = (segment.column(KEYS_TABLE, pages)?, segment.column(NORMS_TABLE, pages)?);
            cursors.push(VersionCursor { segment, keys, norms, row: 0 });
        }
        let (keys, norms) = (segment.column(KEYS_TABLE, pages)?, segment.column(NORMS_TABLE, pages)?);
        let recent = later.map(|later| &later.recent).filter(|recent| !recent.is_empty());
        Ok(Some(VersionReader { keys, norms, recent, cursors, pages }))
    }

    #[inline]
    pub(crate) fn get(&mut self, row: u32) -> Result<u64, Error> {
        if self.recent.is_some() || !self.cursors.is_empty() {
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
        Ok(Norms::decode(self.norms.get(row)?).version)
    }
}

impl VersionCursor<'_> {
    fn advance_to(&mut self, key: &[u8]) -> Result<Option<u64>, Error> {
        let (end, start) = (self.keys.row_count(), self.row);
        while self.row < end && self.keys.get(self.row)? < key {
            // If most documents have later versions, the next row is the right one.
            self.row = if self.row == start { start + 1 } else { self.keys.lower_bound(key)?.max(self.row + 1) };
        }
        if self.row < end && self.keys.get(self.row)? == key && self.segment.visible.contains(self.row) {
            return Ok(Some(Norms::decode(self.norms.get(self.row)?).version));
        }
        Ok(None)
    }
}
