//! [`List`]: the 1-bit codes of the elements around one centroid.
//!
//! ```text
//! table Lists     list (u32) | page (u8)     blocks of `dstore_vectors`; every page but the last is full
//! table Places    element (u32)              list (u32)
//! ```

use bytes::Bytes;
use dstore_vectors::{IvfScan, ListWriter, block_bytes, remove_from_list, vector_ids_in_list};

use super::codes::METRIC;
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;
use crate::types::vector_set::elements::Elements;

/// A longer list is divided.
pub(super) const LEN_MAX: usize = 192;
/// A shorter list is dissolved.
pub(super) const LEN_MIN: usize = 24;

/// A page has as many blocks as fit, and at least one. So it stays out of the engine's blob files. It is part of the stored format.
const PAGE_BYTES: usize = 4000;

fn page_bytes(dim: usize) -> usize {
    (PAGE_BYTES / block_bytes(dim)).max(1) * block_bytes(dim)
}

fn page_key(list: u32, page: usize) -> [u8; 5] {
    let [a, b, c, d] = list.to_be_bytes();
    [a, b, c, d, page as u8]
}

/// Reads the pages of a list, and counts the work of scanning them.
pub(super) fn pages(elements: &Elements<'_>, list: u32) -> Result<Vec<Bytes>, Stop> {
    let (mut pages, full) = (Vec::<Bytes>::new(), page_bytes(elements.settings.dim));
    while pages.last().is_none_or(|page| page.len() == full)
        && let Some(page) = elements.records.get_unread(Table::Lists, &page_key(list, pages.len()))?
    {
        pages.push(page);
    }
    elements.spend(IvfScan::cost_of_scanning(pages.iter().map(Bytes::len).sum()))?;
    Ok(pages)
}

/// A list that a command changes.
pub(super) struct List {
    id: u32,
    dim: usize,
    len: usize,
    blocks: Vec<u8>,
    stored: Vec<Bytes>,
    writer: Option<ListWriter>,
}

impl List {
    /// A list that is not stored is empty.
    pub(super) fn read(elements: &Elements<'_>, id: u32) -> Result<List, Stop> {
        let (stored, dim) = (pages(elements, id)?, elements.settings.dim);
        let blocks = stored.concat();
        Ok(List { id, dim, len: vector_ids_in_list(&blocks, dim).count(), blocks, stored, writer: None })
    }

    pub(super) fn id(&self) -> u32 {
        self.id
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn blocks(&self) -> &[u8] {
        &self.blocks
    }

    /// Adds an element, and notes its place.
    pub(super) fn push(&mut self, elements: &mut Elements<'_>, centroid: &[u8], element: u32, code: &[u8]) {
        self.writer.get_or_insert_with(|| ListWriter::new(centroid, METRIC)).push(element, code, &mut self.blocks);
        self.len += 1;
        elements.put(Table::Places, element, &[&self.id.to_be_bytes()]);
    }

    /// Removes an element that it has, and the note of its place.
    pub(super) fn remove(&mut self, elements: &mut Elements<'_>, element: u32) -> Result<(), Stop> {
        if !remove_from_list(&mut self.blocks, self.dim, element) {
            return Err(elements.corrupt());
        }
        self.len -= 1;
        elements.remove(Table::Places, element);
        Ok(())
    }

    /// Deletes its pages, and returns its elements. The caller gives them new places.
    pub(super) fn delete(mut self, elements: &mut Elements<'_>) -> Vec<u32> {
        let members = vector_ids_in_list(&std::mem::take(&mut self.blocks), self.dim).collect();
        self.store(elements);
        members
    }

    /// Writes the pages that have changed.
    pub(super) fn store(self, elements: &mut Elements<'_>) {
        let pages = self.blocks.chunks(page_bytes(self.dim));
        for number in pages.len()..self.stored.len() {
            elements.records.remove(Table::Lists, &page_key(self.id, number));
        }
        for (number, page) in pages.enumerate() {
            if self.stored.get(number).is_none_or(|stored| stored != page) {
                elements.records.put_parts(Table::Lists, &page_key(self.id, number), &[page]);
            }
        }
    }
}
