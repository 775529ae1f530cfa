//! [`Counted`]: documents that count the costs of a command.

use std::cell::Cell;

use bytes::Bytes;
use dstore_search::{Budget, DocumentVisitor, Documents, Error, FieldsToLoad, PageSource, Segment, SegmentCache};

/// Counts what a command reads with an empty cache, and the most memory that it holds.
pub(crate) struct Counted<D> {
    documents: D,
    cache: SegmentCache,
    held_bytes: Cell<usize>,
    pub(crate) peak_bytes: Cell<usize>,
    pub(crate) loads: Cell<usize>,
    pub(crate) page_bytes: Cell<usize>,
}

impl<D> Counted<D> {
    pub(crate) fn new(documents: D) -> Counted<D> {
        let [held_bytes, peak_bytes, loads, page_bytes] = [0; 4].map(Cell::new);
        Counted { documents, cache: SegmentCache::new(64 << 20), held_bytes, peak_bytes, loads, page_bytes }
    }
}

impl<D: Documents> Budget for Counted<D> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.documents.spend(work)
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.held_bytes.update(|held| held + bytes);
        self.peak_bytes.update(|peak| peak.max(self.held_bytes.get()));
        self.documents.hold(bytes)
    }

    fn release(&self, bytes: usize) {
        self.held_bytes.update(|held| held - bytes);
        self.documents.release(bytes);
    }
}

impl<D: Documents> PageSource for Counted<D> {
    fn cache(&self) -> &SegmentCache {
        &self.cache
    }

    fn page(&self, section: usize, file: u64, number: u32) -> Result<Option<Bytes>, Error> {
        let page = self.documents.page(section, file, number)?;
        self.page_bytes.update(|bytes| bytes + page.as_ref().map_or(0, Bytes::len));
        Ok(page)
    }
}

impl<D: Documents> Documents for Counted<D> {
    fn segments(&self) -> Result<&[Segment], Error> {
        self.documents.segments()
    }

    fn visit(&self, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.documents.visit(each)
    }

    fn load(&self, key: &[u8], each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.loads.update(|loads| loads + 1);
        self.documents.load(key, each)
    }

    fn load_fields(&self, key: &[u8], fields: &FieldsToLoad, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.loads.update(|loads| loads + 1);
        self.documents.load_fields(key, fields, each)
    }
}
