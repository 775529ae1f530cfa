//! [`check_indexes`]: compares sections with their documents. It indexes the documents again, and compares fingerprints.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_call::Limits;
use dstore_search::{Budget, Error, Page, Pages, SegmentCache};
use dstore_storage::layout::index::SectionId;

use super::batch::{Batch, with_reader};
use super::layout::Catalog;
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

/// Checks the sections of the range with this span. That takes about as long as building them.
///
/// # Errors
/// If the view fails.
pub fn check_indexes(view: &dyn View, span: &Range<Bytes>, limits: &Limits) -> Result<Vec<Disagreement>, ViewError> {
    let (catalog, mut found) = (Catalog::read(view, span)?, Vec::new());
    for section in sections_in(view, &span.start..&span.end)? {
        let manifest = Manifest::get(view, &section)?.filter(|manifest| manifest.end > section.anchor);
        let Some((index, manifest)) = catalog.0.get(&section.index).zip(manifest) else { continue };
        let is_inside = manifest.reach <= span.end;
        match with_reader(view, index, limits, SegmentCache::new(BATCH_BYTES), |reader| {
            agrees(&section, manifest, reader)
        }) {
            Err(Stop::View(error)) => return Err(error),
            Ok(true) if is_inside => {}
            _ => found.push(Disagreement { name: index.name().clone(), section }),
        }
    }
    Ok(found)
}

fn agrees(section: &SectionId, manifest: Manifest, reader: &Reader<'_, '_>) -> Result<bool, Stop> {
    let (view, mut journaled, mut balance) = (reader.evaluation.view, BTreeSet::new(), 0u64);
    Tail::get(view, section)?.read(view, section, manifest.unread, &manifest.filled, |key| {
        journaled.insert(key);
        Ok::<_, Stop>(ControlFlow::Continue(()))
    })?;
    for mut segment in reader.conclude(reader.open(section, manifest.segments.clone(), manifest.hidden_from()))? {
        reader.conclude(segment.hide_keys(journaled.iter().map(Vec::as_slice), reader))?;
        balance = balance.wrapping_add(reader.conclude(segment.fingerprint(reader))?);
    }
    let mut rest = section.anchor.clone()..manifest.filled;
    while !rest.is_empty() {
        let (mut batch, mut pages) = (Batch::new(reader, BATCH_BYTES as u64), Vec::new());
        batch.add_span(&mut rest, |key| !journaled.contains(key))?;
        if let Some(segment) = batch.build(0, &mut pages)? {
            balance = balance
                .wrapping_sub(reader.conclude(segment.fingerprint(&Unstored(pages, SegmentCache::new(BATCH_BYTES))))?);
        }
    }
    Ok(balance == 0)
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

impl Pages for Unstored {
    fn cache(&self) -> &SegmentCache {
        &self.1
    }

    fn page(&self, _: usize, _: u64, number: u32) -> Result<Option<Bytes>, Error> {
        Ok(self.0.get(number as usize).map(|page| page.bytes.clone()))
    }
}
