//! [`IndexCheck`]: compares sections with their documents. It indexes the documents again, and compares fingerprints.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_call::Limits;
use dstore_search::{Budget, Error, IndexDefinition, Page, PageSource, SegmentCache};
use dstore_storage::layout::index::SectionId;

use super::batch::{Batch, blame_section, with_reader};
use super::layout::Catalog;
use crate::eval::context::RangeState;
use crate::eval::error::ViewError;
use crate::eval::stop::Stop;
use crate::eval::view::View;
use crate::search::journal::Tail;
use crate::search::manifest::{Manifest, sections_in};
use crate::search::reader::Reader;

/// The bytes of documents that are indexed at a time, and the size of the check's own cache.
const BATCH_BYTES: usize = 4 << 20;

/// A section that does not agree with its documents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    /// The name of its index.
    pub name: Bytes,
    /// The section.
    pub section: SectionId,
}

/// Runs a whole [`IndexCheck`].
///
/// # Errors
/// If the view fails.
pub fn check_indexes(view: &dyn View, span: &Range<Bytes>, limits: &Limits) -> Result<Vec<Disagreement>, ViewError> {
    let (mut check, mut found) = (IndexCheck::begin(view, span)?, Vec::new());
    while !check.is_done() {
        found.extend(check.step(view, limits)?);
    }
    Ok(found)
}

/// Compares the sections of a range with their documents, in steps. That takes about as long as building them.
#[derive(Debug)]
pub struct IndexCheck {
    /// The end of the range.
    end: Bytes,
    /// The last one is under way.
    left: Vec<Comparison>,
}

impl IndexCheck {
    /// Lists the sections of the range with this span. All steps must see the same data as this view.
    ///
    /// # Errors
    /// If the view fails.
    pub fn begin(view: &dyn View, span: &Range<Bytes>) -> Result<IndexCheck, ViewError> {
        let (catalog, mut left) = (Catalog::read(view, span, &RangeState::default())?, Vec::new());
        for section in sections_in(view, &span.start..&span.end)? {
            let manifest = Manifest::get(view, &section)?.filter(|manifest| manifest.end > section.anchor);
            let Some((index, manifest)) = catalog.definition(&section.index).cloned().zip(manifest) else { continue };
            let rest = section.anchor.clone()..manifest.filled.clone();
            left.push(Comparison {
                section,
                index,
                manifest,
                rest,
                journaled: None,
                oversized: BTreeSet::new(),
                balance: 0,
            });
        }
        Ok(IndexCheck { end: span.end.clone(), left })
    }

    /// Whether all sections are compared.
    pub fn is_done(&self) -> bool {
        self.left.is_empty()
    }

    /// Reads one segment, or one batch of documents. Returns the section that this shows to be wrong, if any.
    ///
    /// # Errors
    /// If the view fails.
    pub fn step(&mut self, view: &dyn View, limits: &Limits) -> Result<Option<Disagreement>, ViewError> {
        let Some(mut current) = self.left.pop() else { return Ok(None) };
        let index = current.index.clone();
        let agrees =
            match with_reader(view, &index, limits, SegmentCache::new(BATCH_BYTES), |reader| current.step(reader)) {
                Ok(ControlFlow::Continue(())) => {
                    self.left.push(current);
                    return Ok(None);
                }
                Ok(ControlFlow::Break(())) => current.balance == 0 && current.manifest.reach <= self.end,
                Err(stop) => blame_section(stop).map(|()| false)?,
            };
        Ok((!agrees).then(|| Disagreement { name: index.name().clone(), section: current.section }))
    }
}

/// The check of one section.
#[derive(Debug)]
struct Comparison {
    section: SectionId,
    index: Arc<IndexDefinition>,
    /// Without the segments that were read.
    manifest: Manifest,
    /// The data keys that are still to be read.
    rest: Range<Bytes>,
    /// The keys in the unread part of the journal, from the first step on. Neither side counts them.
    journaled: Option<BTreeSet<Vec<u8>>>,
    /// The keys of oversized rows, which neither side counts either. Searches read these documents, so such a row is never wrong.
    oversized: BTreeSet<Vec<u8>>,
    /// The fingerprints of the segments, less those of the documents.
    balance: u64,
}

impl Comparison {
    fn step(&mut self, reader: &Reader<'_, '_>) -> Result<ControlFlow<()>, Stop> {
        let journaled = self.journaled.take().map_or_else(|| self.read_journal(reader.evaluation.view), Ok)?;
        let journaled = &*self.journaled.insert(journaled);
        let is_head_segment = self.manifest.segments.is_empty();
        if let Some(stored) = self.manifest.segments.pop().or_else(|| self.manifest.head_segments.pop()) {
            for mut segment in reader.conclude(reader.open(&self.section, vec![stored], self.manifest.hidden_from()))? {
                reader
                    .conclude(segment.mark_keys_deleted(journaled.union(&self.oversized).map(Vec::as_slice), reader))?;
                if is_head_segment {
                    // Rows that only hold a version depend on the history of the writes.
                    reader.conclude(segment.hide_rows_without_deadline(reader))?;
                }
                let oversized = reader.conclude(segment.keys_of_oversized_documents(reader))?;
                reader.conclude(segment.mark_keys_deleted(oversized.iter().map(Vec::as_slice), reader))?;
                self.oversized.extend(oversized);
                self.balance = self.balance.wrapping_add(reader.conclude(segment.live_rows_checksum(reader))?);
            }
            return Ok(ControlFlow::Continue(()));
        }
        if self.rest.is_empty() {
            return Ok(ControlFlow::Break(()));
        }
        let mut batch = Batch::new(reader, BATCH_BYTES as u64);
        batch.add_span(&mut self.rest, |key| !journaled.contains(key) && !self.oversized.contains(key))?;
        let mut pages = [Vec::new(), Vec::new()];
        let built = [batch.build_heads(0, &mut pages[0])?, batch.build(0, &mut pages[1])?];
        for (segment, pages) in built.into_iter().zip(pages) {
            let Some(segment) = segment else { continue };
            let pages = Unstored(pages, SegmentCache::new(BATCH_BYTES));
            self.balance = self.balance.wrapping_sub(reader.conclude(segment.live_rows_checksum(&pages))?);
        }
        Ok(ControlFlow::Continue(()))
    }

    fn read_journal(&self, view: &dyn View) -> Result<BTreeSet<Vec<u8>>, Stop> {
        let (Comparison { section, manifest, .. }, mut keys) = (self, BTreeSet::new());
        Tail::get(view, section)?.read(view, section, manifest.unread, &manifest.filled, |key, _| {
            keys.insert(key);
            Ok::<_, Stop>(ControlFlow::Continue(()))
        })?;
        Ok(keys)
    }
}

/// The pages of one file.
struct Unstored(Vec<Page>, SegmentCache);

impl Budget for Unstored {
    fn spend(&self, _: usize) -> Result<(), Error> {
        Ok(())
    }

    fn hold(&self, _: usize) -> Result<(), Error> {
        Ok(())
    }

    fn release(&self, _: usize) {}
}

impl PageSource for Unstored {
    fn cache(&self) -> &SegmentCache {
        &self.1
    }

    fn page(&self, _: usize, _: u64, number: u32) -> Result<Option<Bytes>, Error> {
        Ok(self.0.get(number as usize).map(|page| page.bytes.clone()))
    }
}
