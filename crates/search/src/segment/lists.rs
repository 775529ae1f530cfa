//! The IVF lists of a vector field with an approximate index. They are stored in the segment, and are immutable like it.
//!
//! Clustering needs the 8-bit quantized vectors (*codes*) in memory. To bound that memory, a large segment divides a field's vectors among
//! several independent IVF indexes, called *groups*. Vectors that are too close together for their codes get a group of their own, which
//! holds their residuals from a *centre*.

use std::ops::Deref;
use std::sync::Arc;

use dstore_vectors::{
    Centres, Cluster, ListWriter, Metric, build_centroid_index, cluster_codes, code_bytes, quantization_error,
    refinement_bytes, vector_ids_in_list,
};
use roaring::RoaringBitmap;

use super::cache::PageBundle;
use super::file::{Chunk, Extent, FileReader, FileWriter};
use super::format::decode_numbers;
use super::postings::{encode_bitmap, read_bitmap};
use crate::distance::{ScalarType, Vector};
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

/// The 8-bit quantized vectors in a row's entry of a vector field's value column.
pub(crate) fn codes_in(items: &[u8]) -> &[u8] {
    items.get(1..).unwrap_or_default()
}

/// The properties of a vector field that its segments depend on.
#[derive(Clone, Copy, Debug)]
pub struct VectorField {
    pub(crate) field: usize,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
    pub(crate) element: ScalarType,
    /// Whether it is indexed with IVF lists, as it is if declared HNSW or SVS-VAMANA.
    pub has_lists: bool,
    /// Whether its documents hold the vectors as JSON text.
    pub(crate) is_in_json: bool,
}

impl VectorField {
    /// Whether a field whose quantized vectors total `codes_bytes` is too small to benefit from an IVF index.
    pub(crate) fn is_too_small_for_ivf(codes_bytes: usize, step_bytes: usize) -> bool {
        codes_bytes <= step_bytes / IVF_SIZE_THRESHOLD_DIVISOR
    }

    pub(super) fn bytes_per_clustering_max(self, step_bytes: usize) -> usize {
        step_bytes
            .saturating_mul(STEPS_PER_CLUSTERING_MAX)
            .clamp(1, VECTORS_PER_CLUSTERING_MAX * code_bytes(self.dimensions))
    }

    pub(super) fn split_codes(self, codes: &[u8]) -> impl Iterator<Item = &[u8]> {
        codes.chunks_exact(code_bytes(self.dimensions))
    }

    /// The size of one exact vector.
    pub(super) fn blob_bytes(self) -> usize {
        self.dimensions * self.element.element_bytes()
    }

    /// The elements of each vector in a row's copy.
    pub(super) fn widen_copy(self, copy: &[u8]) -> impl Iterator<Item = Vec<f64>> {
        copy.chunks_exact(self.blob_bytes()).map(move |blob| self.element.widen_to_f64s(Vector::Blob(blob)))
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
    /// The point that was subtracted from all vectors, as little-endian `f64`s.
    #[prost(message, optional, tag = 8)]
    centre: Option<Extent>,
}

impl StoredIvfGroup {
    /// The locations of all parts of this IVF index.
    pub(super) fn extents(&self) -> impl Iterator<Item = &Extent> {
        [&self.centroids, &self.centroid_index, &self.unquantized_rows, &self.centre]
            .into_iter()
            .flatten()
            .chain(&self.lists)
            .chain(&self.refinements)
    }
}

/// Collects vectors that are quantized to 8 bits per element, and writes an IVF index for each centre and one for the other vectors.
#[derive(Debug)]
pub(super) struct IvfGroupWriter<'a> {
    vector_field: VectorField,
    centres: &'a Centres,
    codes: Vec<u8>,
    /// The row (doc id) of each buffered vector, and the number of its centre.
    rows: Vec<(u32, Option<u8>)>,
}

impl<'a> IvfGroupWriter<'a> {
    /// Creates a writer whose buffer has room for `bytes` bytes of quantized vectors, plus one more vector.
    pub(super) fn new(vector_field: VectorField, centres: &'a Centres, bytes: usize) -> IvfGroupWriter<'a> {
        let codes = Vec::with_capacity(bytes + code_bytes(vector_field.dimensions));
        IvfGroupWriter { vector_field, centres, codes, rows: Vec::new() }
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.codes.len()
    }

    /// Buffers the vectors of the document in `row`. They must stay in one group, so the first one chooses the centre for all.
    pub(super) fn push(&mut self, row: u32, codes: &[u8], copy: &[u8]) {
        let (field, mut centre) = (self.vector_field, None);
        let mut numbers = field.widen_copy(copy);
        for (at, code) in field.split_codes(codes).enumerate() {
            if at == 0 && !copy.is_empty() {
                centre = self.centres.find(code);
            }
            match centre.and_then(|centre| Some((&self.centres.all()[centre], numbers.next()?))) {
                Some((centre, numbers)) if quantization_error(code).is_finite() => {
                    centre.encode_residual(&numbers, &mut self.codes);
                }
                _ => self.codes.extend_from_slice(code),
            }
            self.rows.push((row, centre.map(|centre| centre as u8)));
        }
    }

    pub(super) fn finish(self, file: &mut FileWriter) -> Vec<StoredIvfGroup> {
        let mut groups = Vec::new();
        for (number, centre) in (0..).zip(self.centres.all()) {
            if self.rows.iter().any(|(_, own)| *own == Some(number)) {
                let group = self.write_group(Some(number), file);
                let point = Vec::from_iter(centre.point().iter().flat_map(|number| number.to_le_bytes()));
                groups.push(StoredIvfGroup { centre: Some(file.append(&point)), ..group });
            }
        }
        if groups.is_empty() || self.rows.iter().any(|(_, centre)| centre.is_none()) {
            groups.push(self.write_group(None, file));
        }
        groups
    }

    /// Clusters the vectors of one centre, and writes their lists.
    fn write_group(&self, centre: Option<u8>, file: &mut FileWriter) -> StoredIvfGroup {
        let VectorField { field, dimensions, metric, .. } = self.vector_field;
        let (mut codes, mut rows, mut unquantized_rows) = (Vec::new(), Vec::new(), RoaringBitmap::new());
        let buffered = self.vector_field.split_codes(&self.codes).zip(&self.rows);
        for (code, &(row, _)) in buffered.filter(|(_, (_, own))| *own == centre) {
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
            centre: None,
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

    pub(crate) fn has_centre(self) -> bool {
        self.stored.centre.is_some()
    }

    /// Reads the point that was subtracted from the vectors, if any.
    pub(crate) fn read_centre(self) -> Result<Option<Vec<f64>>, Error> {
        let Some(extent) = self.stored.centre else { return Ok(None) };
        let chunk = self.file.read(extent)?;
        Ok(Some(Vec::from_iter(decode_numbers(&chunk))))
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
