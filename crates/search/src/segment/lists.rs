//! The IVF lists of a vector field with an approximate index. They are stored in the segment, and are immutable like it.
//!
//! Clustering needs the 8-bit quantized vectors (*codes*) in memory. To bound that memory, a large segment divides a field's vectors among
//! several independent IVF indexes, called *groups*.

use std::ops::Deref;
use std::sync::Arc;

use dstore_vectors::{
    Cluster, ListWriter, Metric, build_centroid_index, cluster_codes, code_bytes, quantization_error, refinement_bytes,
    vector_ids_in_list,
};
use roaring::RoaringBitmap;

use super::cache::PageBundle;
use super::file::{Chunk, Extent, FileReader, FileWriter};
use super::postings::{encode_bitmap, read_bitmap};
use crate::error::{Error, damaged_segment_error};

/// The target length of an IVF list. Shorter lists quantize their vectors better, but leave more centroids to compare.
const LIST_TARGET_ENTRIES: usize = 128;
/// The page size for IVF lists. Nearby clusters are stored next to each other, and a search reads hundreds, so large pages save cache
/// lookups.
const LIST_PAGE_BYTES: usize = 96 << 10;
/// The minimum number of IVF lists that clustering aims for, even with few vectors.
const IVF_LISTS_MIN: usize = 4;
/// The maximum number of vectors that are clustered together in memory. Their total quantized size is limited too, to
/// `STEPS_PER_CLUSTERING_MAX` times the bytes of one indexing step (`step_bytes`).
const VECTORS_PER_CLUSTERING_MAX: usize = 1 << 17;
const STEPS_PER_CLUSTERING_MAX: usize = 8;
/// A segment with few vectors in a field gets no IVF index for it, and is searched by brute force. The threshold for the vectors' quantized
/// size is the bytes of one indexing step (`step_bytes`) divided by this number.
const IVF_SIZE_THRESHOLD_DIVISOR: usize = 32;

/// A vector field that is indexed with IVF lists: one declared HNSW or SVS-VAMANA.
#[derive(Clone, Copy, Debug)]
pub struct IvfField {
    pub(crate) field: usize,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
}

impl IvfField {
    /// Whether a field whose quantized vectors total `codes_bytes` is too small to benefit from an IVF index.
    pub(crate) fn is_too_small_for_ivf(codes_bytes: usize, step_bytes: usize) -> bool {
        codes_bytes <= step_bytes / IVF_SIZE_THRESHOLD_DIVISOR
    }

    pub(super) fn bytes_per_clustering_max(self, step_bytes: usize) -> usize {
        step_bytes
            .saturating_mul(STEPS_PER_CLUSTERING_MAX)
            .clamp(1, VECTORS_PER_CLUSTERING_MAX * code_bytes(self.dimensions))
    }

    /// Splits a document's entry in this field's value column into its 8-bit quantized vectors.
    pub(super) fn quantized_vectors_of_row(self, items: &[u8]) -> impl Iterator<Item = &[u8]> {
        items.get(1..).unwrap_or_default().chunks_exact(code_bytes(self.dimensions))
    }
}

/// The metadata of one IVF index (*group*) in a segment. A large field has several, and each row with a vector is in
/// exactly one.
#[derive(Clone, prost::Message)]
pub(super) struct StoredIvfGroup {
    #[prost(uint32, tag = 1)]
    pub(super) field: u32,
    #[prost(uint32, tag = 2)]
    dimensions: u32,
    /// The centroids of all lists, in one chunk.
    #[prost(message, optional, tag = 3)]
    centroids: Option<Extent>,
    /// Where each IVF list is stored in the segment file. The lists identify each vector by its document's row number.
    #[prost(message, repeated, tag = 4)]
    lists: Vec<Extent>,
    /// A bitmap of the rows whose vectors cannot be quantized, and so are in no list. Searches compare them by brute
    /// force.
    #[prost(message, optional, tag = 5)]
    unquantized_rows: Option<Extent>,
    #[prost(message, optional, tag = 6)]
    centroid_index: Option<Extent>,
    /// The location of each IVF list's refinements, which add a second quantization bit per vector element. This is empty if no refinements
    /// were written. They are stored in small pages, because a search reads only a few.
    #[prost(message, repeated, tag = 7)]
    refinements: Vec<Extent>,
}

impl StoredIvfGroup {
    /// The locations of all parts of this IVF index.
    pub(super) fn extents(&self) -> impl Iterator<Item = &Extent> {
        [&self.centroids, &self.centroid_index, &self.unquantized_rows]
            .into_iter()
            .flatten()
            .chain(&self.lists)
            .chain(&self.refinements)
    }
}

/// Builds one IVF index: collects vectors that are quantized to 8 bits per element, clusters them, and writes the clusters.
#[derive(Debug)]
pub(crate) struct IvfGroupWriter {
    pub(crate) ivf_field: IvfField,
    codes: Vec<u8>,
    /// The row (doc id) of each buffered vector.
    rows: Vec<u32>,
}

impl IvfGroupWriter {
    /// Creates a writer whose buffer has room for `bytes` bytes of quantized vectors, plus one more vector.
    pub(crate) fn new(ivf_field: IvfField, bytes: usize) -> IvfGroupWriter {
        IvfGroupWriter {
            ivf_field,
            codes: Vec::with_capacity(bytes + code_bytes(ivf_field.dimensions)),
            rows: Vec::new(),
        }
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.codes.len()
    }

    /// Buffers the quantized vectors of the document in `row`. `items` is that document's entry in the field's value column.
    pub(crate) fn push(&mut self, row: u32, items: &[u8]) {
        for code in self.ivf_field.quantized_vectors_of_row(items) {
            self.codes.extend_from_slice(code);
            self.rows.push(row);
        }
    }

    pub(super) fn finish(self, file: &mut FileWriter) -> StoredIvfGroup {
        let IvfField { field, dimensions, metric } = self.ivf_field;
        let (mut codes, mut rows, mut unquantized_rows) = (Vec::new(), Vec::new(), RoaringBitmap::new());
        for (code, row) in self.codes.chunks(code_bytes(dimensions)).zip(self.rows) {
            if quantization_error(code).is_finite() {
                codes.push(code);
                rows.push(row);
            } else {
                unquantized_rows.insert(row);
            }
        }
        let clusters = cluster_codes(&codes, LIST_TARGET_ENTRIES.min(codes.len() / IVF_LISTS_MIN).max(2));
        let (mut centroids, mut lists, mut refinements) = (Vec::new(), Vec::new(), Vec::new());
        for Cluster { centroid, members } in clusters {
            let (mut writer, mut list) = (ListWriter::new(&centroid, metric), Vec::new());
            let mut own = Vec::with_capacity(members.len() * refinement_bytes(dimensions));
            for member in members {
                writer.push_with_refinement(rows[member as usize], codes[member as usize], &mut list, &mut own);
            }
            lists.push(file.append_with_page_size(&list, LIST_PAGE_BYTES));
            refinements.push(own);
            centroids.extend(centroid);
        }
        drop(self.codes);
        let centroid_index =
            (!centroids.is_empty()).then(|| file.append(&build_centroid_index(&centroids, dimensions, metric)));
        let centroids = (!centroids.is_empty()).then(|| file.append(&centroids));
        let unquantized_rows = (!unquantized_rows.is_empty()).then(|| file.append(&encode_bitmap(unquantized_rows)));
        let refinements = refinements.into_iter().map(|own| file.append(&own)).collect();
        StoredIvfGroup {
            field: field as u32,
            dimensions: dimensions as u32,
            centroids,
            lists,
            unquantized_rows,
            centroid_index,
            refinements,
        }
    }
}

/// One IVF index (*group*) in an open segment: a set of centroids with their inverted lists.
#[derive(Clone, Copy)]
pub(crate) struct IvfGroup<'a> {
    pub(super) file: FileReader<'a>,
    pub(super) stored: &'a StoredIvfGroup,
}

impl<'a> IvfGroup<'a> {
    /// Returns the number of inverted lists in this IVF index.
    pub(crate) fn list_count(self) -> usize {
        self.stored.lists.len()
    }

    /// Reads the centroids in both stored forms: quantized to 8 bits per element, and as the 1-bit index that finds the nearest centroids
    /// quickly.
    pub(crate) fn read_centroids_and_index(self) -> Result<(Chunk, Chunk), Error> {
        let Some((centroids, centroid_index)) = self.stored.centroids.zip(self.stored.centroid_index) else {
            return Ok(Default::default());
        };
        Ok((self.file.read(centroids)?, self.file.read(centroid_index)?))
    }

    pub(crate) fn open_lists(self) -> Result<IvfListReader<'a>, Error> {
        let (IvfGroup { file, .. }, extents) = (self, &self.stored.lists[..]);
        // The lists' pages are cached as one entry, except the first and the last page, which also hold other data.
        let pages = extents.first().zip(extents.last()).map_or(0..0, |(first, last)| first.page + 1..last.page);
        let bundle = if pages.len() > 1 {
            file.pages.cache().combine_pages_into_one_entry(file.file.digest()?, pages.clone())
        } else {
            None
        };
        Ok(IvfListReader { file, extents, first_page: pages.start, bundle })
    }

    pub(crate) fn has_second_quantization_bits(self) -> bool {
        self.stored.refinements.len() == self.list_count()
    }

    pub(crate) fn read_refinements(self, list: u32) -> Result<Chunk, Error> {
        self.file.read(*self.stored.refinements.get(list as usize).ok_or_else(damaged_segment_error)?)
    }

    pub(crate) fn unquantized_rows(self) -> Result<RoaringBitmap, Error> {
        self.stored
            .unquantized_rows
            .map_or_else(|| Ok(RoaringBitmap::new()), |unquantized_rows| read_bitmap(self.file, unquantized_rows))
    }

    /// Reads this whole IVF index to detect corruption, and returns the rows that it covers.
    pub(super) fn verify_and_collect_rows(self) -> Result<RoaringBitmap, Error> {
        let (mut rows, dimensions) = (self.unquantized_rows()?, self.stored.dimensions as usize);
        let lists = self.open_lists()?;
        for number in 0..(self.read_centroids_and_index()?.0.len() / code_bytes(dimensions)) as u32 {
            let ids = Vec::from_iter(vector_ids_in_list(&lists.get(number)?, dimensions));
            if self.has_second_quantization_bits()
                && self.read_refinements(number)?.len() != ids.len() * refinement_bytes(dimensions)
            {
                return Err(damaged_segment_error());
            }
            rows.extend(ids);
        }
        Ok(rows)
    }
}

/// Reads the inverted lists of one IVF index, by list number.
pub(crate) struct IvfListReader<'a> {
    file: FileReader<'a>,
    extents: &'a [Extent],
    first_page: u32,
    /// The pages that hold the IVF lists, from `first_page` on. `None` unless all of them are cached.
    bundle: Option<Arc<PageBundle>>,
}

/// The bytes of one IVF list, either borrowed from a multi-page cache entry or read on their own.
pub(crate) enum IvfList<'a> {
    Bundled(&'a [u8]),
    Single(Chunk),
}

impl IvfListReader<'_> {
    pub(crate) fn get(&self, number: u32) -> Result<IvfList<'_>, Error> {
        let extent = *self.extents.get(number as usize).ok_or_else(damaged_segment_error)?;
        self.slice_from_cached_pages(extent)
            .map_or_else(|| self.file.read(extent).map(IvfList::Single), |list| Ok(IvfList::Bundled(list)))
    }

    fn slice_from_cached_pages(&self, Extent { page, start, len }: Extent) -> Option<&[u8]> {
        let page = self.bundle.as_ref()?.get(page.checked_sub(self.first_page)? as usize)?;
        page.get(start as usize..)?.get(..len as usize)
    }
}

impl Deref for IvfList<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            IvfList::Bundled(list) => list,
            IvfList::Single(chunk) => chunk,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dstore_resp::ProtocolVersion;

    use super::*;
    use crate::{Documents, IndexDefinition, MemoryDocuments, search};

    fn words(text: &str) -> Vec<Bytes> {
        text.split(' ').map(|word| word.to_owned().into()).collect()
    }

    #[test]
    fn a_group_may_lack_refinements_but_must_not_have_short_ones() {
        let index = IndexDefinition::create(b"i", &words("SCHEMA v VECTOR HNSW 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2"))
            .unwrap();
        let mut documents = MemoryDocuments::default();
        for [low, high] in (0..3_000).map(u16::to_le_bytes) {
            documents.set_hash(&[low, high], vec![("v".into(), vec![low, 20 * high].into())]);
        }
        let nearest = |documents: &MemoryDocuments| {
            let args = [vec!["*=>[KNN 5 @v $v]".into()], words("NOCONTENT DIALECT 2 PARAMS 2 v ab")].concat();
            format!("{:?}", search(&index, &args, ProtocolVersion::Resp2, &documents.index_view(&index)).unwrap())
        };
        let rows = |documents: &MemoryDocuments| {
            let view = documents.index_view(&index);
            view.segments().unwrap()[0]
                .ivf_groups(0, &view)
                .next()
                .unwrap()
                .verify_and_collect_rows()
                .ok()
                .map(|rows| rows.len())
        };
        let exact = nearest(&documents);
        documents =
            documents.clone_with_new_segment(&index, |key| key[0] % 2 == 0).clone_with_new_segment(&index, |_| true);
        Arc::make_mut(&mut documents.segments[0].footer).groups[0].refinements[0].len -= 1;
        assert_eq!(rows(&documents), None);
        Arc::make_mut(&mut documents.segments[0].footer).groups[0].refinements.clear();
        assert_eq!((rows(&documents), nearest(&documents)), (Some(1_500), exact));
    }
}
