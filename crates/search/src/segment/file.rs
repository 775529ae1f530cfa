//! A [`File`] is written once, in *chunks*. These are packed into *pages*, each of which the caller stores as a record.
//!
//! A chunk spans several pages only if it would take its page beyond `PAGE_BYTES_MAX`. The last chunk is the *root*, which locates the others.

use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::cache::{Digest, Part, SegmentCache};
use crate::budget::Budget;
use crate::error::{Error, damaged};

/// A page takes no further chunk once it has this size. A full chunk of a table exceeds it, so tables rarely share a page.
const PAGE_BYTES: usize = 6 << 10;
const PAGE_BYTES_MAX: usize = 128 << 10;
/// The work to find a page in the cache.
const PAGE_WORK: usize = 150;

/// The storage from which the pages of segment files are read.
pub trait Pages: Budget {
    /// The cache in front of [`Pages::page`].
    fn cache(&self) -> &SegmentCache;
    /// A page of a file, if it exists. `section` is the number that its segment was opened with.
    fn page(&self, section: usize, file: u64, number: u32) -> Result<Option<Bytes>, Error>;
}

/// A page that must be stored.
#[derive(Clone, Debug)]
pub struct Page {
    /// The number of the file that the page belongs to.
    pub file: u64,
    /// The page's index in the file, from 0.
    pub number: u32,
    /// The page's content.
    pub bytes: Bytes,
}

/// The description of a complete file.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct File {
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
    pub(super) root: Extent,
    #[prost(bytes = "bytes", tag = 5)]
    digest: Bytes,
}

impl File {
    pub(super) fn digest(&self) -> Result<Digest, Error> {
        self.digest.first_chunk().copied().ok_or_else(damaged)
    }
}

/// The place of a chunk in its file.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Extent {
    #[prost(uint32, tag = 1)]
    pub(super) page: u32,
    #[prost(uint32, tag = 2)]
    pub(super) start: u32,
    #[prost(uint32, tag = 3)]
    pub(super) len: u32,
}

pub(crate) fn digest_of(hasher: Sha256) -> Digest {
    *hasher.finalize().first_chunk().expect("SHA-256 has 32 bytes")
}

#[derive(Debug, Default)]
pub(super) struct FileWriter {
    file: File,
    open: Vec<u8>,
    full: Vec<Page>,
    hasher: Sha256,
}

impl FileWriter {
    pub(super) fn new(number: u64) -> FileWriter {
        FileWriter { file: File { number, ..File::default() }, ..FileWriter::default() }
    }

    /// The size of all chunks so far.
    pub(super) fn bytes(&self) -> usize {
        self.file.bytes as usize + self.open.len()
    }

    pub(super) fn append(&mut self, chunk: &[u8]) -> Extent {
        self.append_within(chunk, PAGE_BYTES)
    }

    /// Like `append`, but closes the page once it reaches `page_bytes`.
    pub(super) fn append_within(&mut self, mut chunk: &[u8], page_bytes: usize) -> Extent {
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
    pub(super) fn drain(&mut self, pages: &mut Vec<Page>) {
        pages.append(&mut self.full);
    }

    pub(super) fn finish(mut self, root: &[u8], pages: &mut Vec<Page>) -> File {
        let root = self.append(root);
        if !self.open.is_empty() {
            self.end_page();
        }
        self.drain(pages);
        File { root, digest: Bytes::copy_from_slice(&digest_of(self.hasher)), ..self.file }
    }
}

/// The bytes of a chunk. They keep their page in memory.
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
    pub(super) pages: &'a dyn Pages,
    pub(super) section: usize,
    pub(super) file: &'a File,
}

impl FileReader<'_> {
    pub(super) fn read(self, Extent { page, start, len }: Extent) -> Result<Chunk, Error> {
        let span = start as usize..start as usize + len as usize;
        let is_divided = span.end > PAGE_BYTES_MAX;
        let bytes = self.cached(if is_divided { Part::Pages(page) } else { Part::Page(page) }, || {
            let numbers = (page..=u32::MAX).take(span.end.div_ceil(PAGE_BYTES_MAX).max(1));
            let pages =
                numbers.map(|number| self.pages.page(self.section, self.file.number, number)?.ok_or_else(damaged));
            let bytes = pages.collect::<Result<Vec<_>, _>>()?.concat();
            let size = bytes.len();
            Ok((bytes, size))
        })?;
        if bytes.len() < span.end { Err(damaged()) } else { Ok(Chunk { page: Some(bytes), span }) }
    }

    /// A part of the file from the cache, or else from `load`, which also returns its size.
    pub(super) fn cached<T: Send + Sync + 'static>(
        self,
        part: Part,
        load: impl FnOnce() -> Result<(T, usize), Error>,
    ) -> Result<Arc<T>, Error> {
        self.pages.spend(PAGE_WORK)?;
        self.pages.cache().get_or((self.file.digest()?, part), load)
    }
}
