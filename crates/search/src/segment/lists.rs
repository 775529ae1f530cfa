//! The lists of a field with an approximate index. They belong to its segment, and never change either.
//!
//! Clustering needs its codes in memory. So the vectors of a large segment are divided into *groups*, each with centres of its own.

use std::ops::Deref;
use std::sync::Arc;

use dstore_vectors::{Cluster, ListWriter, Metric, cluster, code_bytes, error_of, list_ids, outline, refinement_bytes};
use roaring::RoaringBitmap;

use super::cache::Bundle;
use super::file::{Chunk, Extent, FileReader, FileWriter};
use super::postings::{encode_bitmap, read_bitmap};
use crate::error::{Error, damaged};

/// The usual length of a list. Shorter lists fit their vectors better, but have more centres to choose from.
const LIST_ENTRIES: usize = 128;
/// Near lists follow each other, and a search reads hundreds. Larger pages save it lookups.
const LIST_PAGE_BYTES: usize = 96 << 10;
/// A small group still gets so many lists.
const LISTS_MIN: usize = 4;
/// The limits of a group: its vectors, and its codes as a multiple of the size of a step.
const GROUP_VECTORS_MAX: usize = 1 << 17;
const GROUP_STEPS_MAX: usize = 8;
/// A segment gets no lists if the codes of the field are smaller than a step by this factor.
const SMALL_FACTOR: usize = 32;

/// A field whose vectors get lists.
#[derive(Clone, Copy, Debug)]
pub struct ListedField {
    pub(crate) field: usize,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
}

impl ListedField {
    /// Whether so many bytes of codes are too few for lists.
    pub(crate) fn are_few(codes_bytes: usize, step_bytes: usize) -> bool {
        codes_bytes <= step_bytes / SMALL_FACTOR
    }

    pub(super) fn group_bytes_max(self, step_bytes: usize) -> usize {
        step_bytes.saturating_mul(GROUP_STEPS_MAX).clamp(1, GROUP_VECTORS_MAX * code_bytes(self.dimensions))
    }

    /// The codes in a string of the table of items.
    pub(super) fn codes(self, items: &[u8]) -> impl Iterator<Item = &[u8]> {
        items.get(1..).unwrap_or_default().chunks_exact(code_bytes(self.dimensions))
    }
}

/// The directory of a group. If a field has any groups, each row with a vector is in exactly one.
#[derive(Clone, prost::Message)]
pub(super) struct StoredGroup {
    #[prost(uint32, tag = 1)]
    pub(super) field: u32,
    #[prost(uint32, tag = 2)]
    dimensions: u32,
    /// The centres of all lists, in one chunk.
    #[prost(message, optional, tag = 3)]
    centres: Option<Extent>,
    /// The id of an entry is its row.
    #[prost(message, repeated, tag = 4)]
    lists: Vec<Extent>,
    /// A bitmap of the *strays*: rows with a vector that is in no list, since its code says nothing.
    #[prost(message, optional, tag = 5)]
    strays: Option<Extent>,
    #[prost(message, optional, tag = 6)]
    outline: Option<Extent>,
    /// A chunk for each list; empty in a group that was written without refinements. A search needs few, so their pages are small.
    #[prost(message, repeated, tag = 7)]
    refinements: Vec<Extent>,
}

/// Collects the codes of one group.
#[derive(Debug)]
pub(crate) struct GroupWriter {
    pub(crate) listed: ListedField,
    codes: Vec<u8>,
    /// The row of each code.
    rows: Vec<u32>,
}

impl GroupWriter {
    /// With room for so many bytes of codes, and one more code.
    pub(crate) fn new(listed: ListedField, bytes: usize) -> GroupWriter {
        GroupWriter { listed, codes: Vec::with_capacity(bytes + code_bytes(listed.dimensions)), rows: Vec::new() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.codes.len()
    }

    /// Adds a row, with its string in the table of items.
    pub(crate) fn push(&mut self, row: u32, items: &[u8]) {
        for code in self.listed.codes(items) {
            self.codes.extend_from_slice(code);
            self.rows.push(row);
        }
    }

    pub(super) fn finish(self, file: &mut FileWriter) -> StoredGroup {
        let ListedField { field, dimensions, metric } = self.listed;
        let (mut codes, mut rows, mut strays) = (Vec::new(), Vec::new(), RoaringBitmap::new());
        for (code, row) in self.codes.chunks(code_bytes(dimensions)).zip(self.rows) {
            if error_of(code).is_finite() {
                codes.push(code);
                rows.push(row);
            } else {
                strays.insert(row);
            }
        }
        let clusters = cluster(&codes, LIST_ENTRIES.min(codes.len() / LISTS_MIN).max(2));
        let (mut centres, mut lists, mut refinements) = (Vec::new(), Vec::new(), Vec::new());
        for Cluster { centre, members } in clusters {
            let (mut writer, mut list) = (ListWriter::new(&centre, metric), Vec::new());
            let mut own = Vec::with_capacity(members.len() * refinement_bytes(dimensions));
            for member in members {
                writer.push_refined(rows[member as usize], codes[member as usize], &mut list, &mut own);
            }
            lists.push(file.append_within(&list, LIST_PAGE_BYTES));
            refinements.push(own);
            centres.extend(centre);
        }
        drop(self.codes);
        let outline = (!centres.is_empty()).then(|| file.append(&outline(&centres, dimensions, metric)));
        let centres = (!centres.is_empty()).then(|| file.append(&centres));
        let strays = (!strays.is_empty()).then(|| file.append(&encode_bitmap(strays)));
        let refinements = refinements.into_iter().map(|own| file.append(&own)).collect();
        StoredGroup { field: field as u32, dimensions: dimensions as u32, centres, lists, strays, outline, refinements }
    }
}

/// A group of an open segment.
#[derive(Clone, Copy)]
pub(crate) struct Group<'a> {
    pub(super) file: FileReader<'a>,
    pub(super) stored: &'a StoredGroup,
}

impl<'a> Group<'a> {
    /// The number of its lists.
    pub(crate) fn lists(self) -> usize {
        self.stored.lists.len()
    }

    /// Its centres, and their outline.
    pub(crate) fn centres(self) -> Result<(Chunk, Chunk), Error> {
        let Some((centres, outline)) = self.stored.centres.zip(self.stored.outline) else {
            return Ok(Default::default());
        };
        Ok((self.file.read(centres)?, self.file.read(outline)?))
    }

    pub(crate) fn open_lists(self) -> Result<Lists<'a>, Error> {
        let (Group { file, .. }, extents) = (self, &self.stored.lists[..]);
        // The first and the last page have other chunks too.
        let pages = extents.first().zip(extents.last()).map_or(0..0, |(first, last)| first.page + 1..last.page);
        let bundle = if pages.len() > 1 { file.pages.cache().bundle(file.file.digest()?, pages.clone()) } else { None };
        Ok(Lists { file, extents, first_page: pages.start, bundle })
    }

    pub(crate) fn has_refinements(self) -> bool {
        self.stored.refinements.len() == self.lists()
    }

    pub(crate) fn refinements(self, list: u32) -> Result<Chunk, Error> {
        self.file.read(*self.stored.refinements.get(list as usize).ok_or_else(damaged)?)
    }

    pub(crate) fn strays(self) -> Result<RoaringBitmap, Error> {
        self.stored.strays.map_or_else(|| Ok(RoaringBitmap::new()), |strays| read_bitmap(self.file, strays))
    }

    /// Reads all its parts, and returns its rows.
    pub(super) fn rows(self) -> Result<RoaringBitmap, Error> {
        let (mut rows, dimensions) = (self.strays()?, self.stored.dimensions as usize);
        let lists = self.open_lists()?;
        for number in 0..(self.centres()?.0.len() / code_bytes(dimensions)) as u32 {
            let ids = Vec::from_iter(list_ids(&lists.get(number)?, dimensions));
            if self.has_refinements() && self.refinements(number)?.len() != ids.len() * refinement_bytes(dimensions) {
                return Err(damaged());
            }
            rows.extend(ids);
        }
        Ok(rows)
    }
}

/// Reads the lists of a group.
pub(crate) struct Lists<'a> {
    file: FileReader<'a>,
    extents: &'a [Extent],
    first_page: u32,
    /// The pages from that one on, if all are cached.
    bundle: Option<Arc<Bundle>>,
}

/// The bytes of a list.
pub(crate) enum List<'a> {
    Bundled(&'a [u8]),
    Single(Chunk),
}

impl Lists<'_> {
    pub(crate) fn get(&self, number: u32) -> Result<List<'_>, Error> {
        let extent = *self.extents.get(number as usize).ok_or_else(damaged)?;
        self.bundled(extent).map_or_else(|| self.file.read(extent).map(List::Single), |list| Ok(List::Bundled(list)))
    }

    fn bundled(&self, Extent { page, start, len }: Extent) -> Option<&[u8]> {
        let page = self.bundle.as_ref()?.get(page.checked_sub(self.first_page)? as usize)?;
        page.get(start as usize..)?.get(..len as usize)
    }
}

impl Deref for List<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            List::Bundled(list) => list,
            List::Single(chunk) => chunk,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dstore_resp::ProtocolVersion;

    use super::*;
    use crate::{Documents, Index, MemoryDocuments, search};

    fn words(text: &str) -> Vec<Bytes> {
        text.split(' ').map(|word| word.to_owned().into()).collect()
    }

    #[test]
    fn a_group_may_lack_refinements_but_must_not_have_short_ones() {
        let index = Index::create(b"i", &words("SCHEMA v VECTOR HNSW 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2")).unwrap();
        let mut documents = MemoryDocuments::default();
        for [low, high] in (0..3_000).map(u16::to_le_bytes) {
            documents.set_hash(&[low, high], vec![("v".into(), vec![low, 20 * high].into())]);
        }
        let nearest = |documents: &MemoryDocuments| {
            let args = [vec!["*=>[KNN 5 @v $v]".into()], words("NOCONTENT DIALECT 2 PARAMS 2 v ab")].concat();
            format!("{:?}", search(&index, &args, ProtocolVersion::Resp2, &documents.of(&index)).unwrap())
        };
        let rows = |documents: &MemoryDocuments| {
            let view = documents.of(&index);
            view.segments().unwrap()[0].groups(0, &view).next().unwrap().rows().ok().map(|rows| rows.len())
        };
        let exact = nearest(&documents);
        documents = documents.with_segment(&index, |key| key[0] % 2 == 0).with_segment(&index, |_| true);
        Arc::make_mut(&mut documents.segments[0].root).groups[0].refinements[0].len -= 1;
        assert_eq!(rows(&documents), None);
        Arc::make_mut(&mut documents.segments[0].root).groups[0].refinements.clear();
        assert_eq!((rows(&documents), nearest(&documents)), (Some(1_500), exact));
    }
}
