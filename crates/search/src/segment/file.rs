//! Segment files, which live in the key-value store rather than in a file system. A file is an immutable sequence of byte strings
//! (*chunks*), described by a [`FileMeta`]. The chunks are packed into *pages*, and the caller stores each page as one key-value record.
//!
//! A chunk spans several pages only if it would take its page beyond `PAGE_BYTES_MAX`. The last chunk is the footer,
//! which locates the others.

use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::cache::{CacheKey, ContentHash, SegmentCache};
use crate::budget::Budget;
use crate::error::{Error, damaged_segment_error};

/// The size at which the writer closes a page. It is smaller than a full chunk of a table, so different tables rarely share a page.
const PAGE_TARGET_BYTES: usize = 6 << 10;
const PAGE_BYTES_MAX: usize = 128 << 10;
/// The approximate CPU time of one cache lookup, in nanoseconds.
const CACHE_LOOKUP_COST: usize = 150;

/// The storage from which the pages of segment files are read.
pub trait PageSource: Budget {
    /// The cache in front of [`PageSource::page`].
    fn cache(&self) -> &SegmentCache;
    /// Reads page `number` of a file; `None` if the page is missing. `section` is the opaque value that the caller passed to
    /// `Segment::open`.
    fn page(&self, section: usize, file: u64, number: u32) -> Result<Option<Bytes>, Error>;
}

/// A newly written page of a segment file, for the caller to persist.
#[derive(Clone, Debug)]
pub struct Page {
    /// The number of the file that the page belongs to.
    pub file: u64,
    /// The page's index in the file, from 0.
    pub number: u32,
    /// The page's content.
    pub bytes: Bytes,
}

/// The metadata of a finished segment file.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FileMeta {
    /// The file number, as chosen by the caller.
    #[prost(uint64, tag = 1)]
    pub number: u64,
    /// The number of pages.
    #[prost(uint32, tag = 2)]
    pub pages: u32,
    /// The total size of the pages.
    #[prost(uint64, tag = 3)]
    pub bytes: u64,
    #[prost(message, required, tag = 4)]
    pub(super) footer: Extent,
    #[prost(bytes = "bytes", tag = 5)]
    digest: Bytes,
}

impl FileMeta {
    pub(super) fn digest(&self) -> Result<ContentHash, Error> {
        self.digest.first_chunk().copied().ok_or_else(damaged_segment_error)
    }
}

/// The location of a byte range in a file: its first page, its offset in that page, and its length.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Extent {
    #[prost(uint32, tag = 1)]
    pub(super) page: u32,
    #[prost(uint32, tag = 2)]
    pub(super) start: u32,
    #[prost(uint32, tag = 3)]
    pub(super) len: u32,
}

pub(crate) fn digest_of(hasher: Sha256) -> ContentHash {
    *hasher.finalize().first_chunk().expect("SHA-256 has 32 bytes")
}

#[derive(Debug, Default)]
pub(super) struct FileWriter {
    file: FileMeta,
    open: Vec<u8>,
    full: Vec<Page>,
    hasher: Sha256,
}

impl FileWriter {
    pub(super) fn new(number: u64) -> FileWriter {
        FileWriter { file: FileMeta { number, ..FileMeta::default() }, ..FileWriter::default() }
    }

    /// The size of all chunks so far.
    pub(super) fn written_bytes(&self) -> usize {
        self.file.bytes as usize + self.open.len()
    }

    pub(super) fn append(&mut self, chunk: &[u8]) -> Extent {
        self.append_with_page_size(chunk, PAGE_TARGET_BYTES)
    }

    /// Appends a chunk, and returns its location. Closes the current page once that page holds at least `page_bytes`.
    pub(super) fn append_with_page_size(&mut self, mut chunk: &[u8], page_bytes: usize) -> Extent {
        let extent = Extent { page: self.file.pages, start: self.open.len() as u32, len: chunk.len() as u32 };
        while !chunk.is_empty() {
            let (part, rest) = chunk.split_at(chunk.len().min(PAGE_BYTES_MAX - self.open.len()));
            self.open.extend_from_slice(part);
            if self.open.len() >= page_bytes.min(PAGE_BYTES_MAX) {
                self.end_page();
            }
            chunk = rest;
        }
        extent
    }

    fn end_page(&mut self) {
        self.hasher.update((self.open.len() as u32).to_le_bytes());
        self.hasher.update(&self.open);
        let bytes = Bytes::copy_from_slice(&self.open);
        self.full.push(Page { file: self.file.number, number: self.file.pages, bytes });
        self.file.pages += 1;
        self.file.bytes += self.open.len() as u64;
        self.open.clear();
    }

    /// Moves the full pages to `pages`.
    pub(super) fn drain_full_pages(&mut self, pages: &mut Vec<Page>) {
        pages.append(&mut self.full);
    }

    pub(super) fn finish(mut self, footer: &[u8], pages: &mut Vec<Page>) -> FileMeta {
        let footer = self.append(footer);
        if !self.open.is_empty() {
            self.end_page();
        }
        self.drain_full_pages(pages);
        FileMeta { footer, digest: Bytes::copy_from_slice(&digest_of(self.hasher)), ..self.file }
    }
}

/// A byte range read from a file. It holds a reference to its page, which therefore stays in memory.
#[derive(Default)]
pub(crate) struct Chunk {
    page: Option<Arc<Vec<u8>>>,
    span: Range<usize>,
}

impl Deref for Chunk {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.page.as_ref().map_or(&[], |page| &page[self.span.clone()])
    }
}

#[derive(Clone, Copy)]
pub(super) struct FileReader<'a> {
    pub(super) pages: &'a dyn PageSource,
    pub(super) section: usize,
    pub(super) file: &'a FileMeta,
}

impl FileReader<'_> {
    pub(super) fn read(self, Extent { page, start, len }: Extent) -> Result<Chunk, Error> {
        let span = start as usize..start as usize + len as usize;
        let is_divided = span.end > PAGE_BYTES_MAX;
        let bytes = self.get_or_load(if is_divided { CacheKey::Pages(page) } else { CacheKey::Page(page) }, || {
            let numbers = (page..=u32::MAX).take(span.end.div_ceil(PAGE_BYTES_MAX).max(1));
            let pages = numbers.map(|number| {
                self.pages.page(self.section, self.file.number, number)?.ok_or_else(damaged_segment_error)
            });
            let bytes = pages.collect::<Result<Vec<_>, _>>()?.concat();
            let size = bytes.len();
            Ok((bytes, size))
        })?;
        if bytes.len() < span.end { Err(damaged_segment_error()) } else { Ok(Chunk { page: Some(bytes), span }) }
    }

    /// Returns a cached page or decoded structure of this file. On a miss, `load` supplies the value and its size.
    pub(super) fn get_or_load<T: Send + Sync + 'static>(
        self,
        part: CacheKey,
        load: impl FnOnce() -> Result<(T, usize), Error>,
    ) -> Result<Arc<T>, Error> {
        self.pages.spend(CACHE_LOOKUP_COST)?;
        self.pages.cache().get_or_load((self.file.digest()?, part), load)
    }
}
