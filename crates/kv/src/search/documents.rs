//! [`StoredDocuments`]: the documents of an index that a user may see, read through the view of an evaluation.

use std::cell::{Cell, OnceCell};
use std::ops::Range;

use bytes::Bytes;
use dstore_search::{Backlog, Budget, Documents, Error, Index, Pages, Segment, SegmentCache, Visitor};

use super::contents::{Contents, Loose};
use super::reader::Reader;
use super::rights::Rights;
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::stop::Stop;

/// A scan pauses after so many bytes of head records, to show their documents.
const SCAN_BYTES: u64 = 256 << 10;

/// See the [module](self).
pub(super) struct StoredDocuments<'a, 'e> {
    reader: Reader<'a, 'e>,
    rights: Rights<'a>,
    /// Opened at the first use: a command that reads no documents depends on none.
    contents: OnceCell<Contents>,
    /// The documents that the last visit has found by scans.
    scanned: Cell<usize>,
}

impl<'a, 'e> StoredDocuments<'a, 'e> {
    pub(super) fn new(
        evaluation: &'a Evaluation<'e>,
        command: Command<'a>,
        index: &'a Index,
    ) -> StoredDocuments<'a, 'e> {
        let (reader, rights) = (Reader::new(evaluation, index), Rights::of(evaluation, command));
        StoredDocuments { reader, rights, contents: OnceCell::new(), scanned: Cell::new(0) }
    }

    /// See [`Reader::conclude`].
    pub(super) fn conclude<T>(&self, result: Result<T, Error>) -> Result<T, Stop> {
        self.reader.conclude(result)
    }

    fn contents(&self) -> Result<&Contents, Error> {
        match self.contents.get() {
            Some(contents) => Ok(contents),
            None => Contents::open(&self.reader, &self.rights).map(|contents| self.contents.get_or_init(|| contents)),
        }
    }

    fn show(&self, key: &[u8], slot: Slot, each: &mut Visitor<'_>) -> Result<(), Error> {
        self.reader.or_stop(self.reader.load(slot))?.map_or(Ok(()), |loaded| each(loaded.named(key)))
    }

    fn scan(&self, mut span: Range<Bytes>, each: &mut Visitor<'_>) -> Result<(), Error> {
        while !span.is_empty() {
            let slots =
                self.reader.or_stop(self.reader.next_slots(&mut span, SCAN_BYTES, |key| self.rights.may_read(key)))?;
            self.scanned.update(|scanned| scanned + slots.len());
            slots.into_iter().try_for_each(|(key, slot)| self.show(&key, slot, each))?;
        }
        Ok(())
    }
}

impl Budget for StoredDocuments<'_, '_> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.reader.spend(work)
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.reader.hold(bytes)
    }

    fn release(&self, bytes: usize) {
        self.reader.release(bytes);
    }
}

impl Pages for StoredDocuments<'_, '_> {
    fn cache(&self) -> &SegmentCache {
        self.reader.cache()
    }

    fn page(&self, section: usize, file: u64, number: u32) -> Result<Option<Bytes>, Error> {
        self.reader.page(section, file, number)
    }
}

impl Documents for StoredDocuments<'_, '_> {
    fn segments(&self) -> Result<&[Segment], Error> {
        Ok(&self.contents()?.segments)
    }

    fn visit(&self, each: &mut Visitor<'_>) -> Result<(), Error> {
        self.scanned.set(0);
        self.contents()?.loose.iter().try_for_each(|loose| match loose {
            Loose::Keys(keys) => keys.iter().try_for_each(|key| self.load(key, each)),
            Loose::Span(span) => self.scan(span.clone(), each),
        })
    }

    fn load(&self, key: &[u8], each: &mut Visitor<'_>) -> Result<(), Error> {
        if !self.reader.index.prefixes().iter().any(|prefix| key.starts_with(prefix)) || !self.rights.may_read(key) {
            return Ok(());
        }
        self.show(key, self.reader.or_stop(self.reader.evaluation.open(key))?, each)
    }

    fn backlog(&self) -> Backlog {
        Backlog { changed: self.contents.get().map_or(0, |contents| contents.journaled), unscanned: self.scanned.get() }
    }
}
