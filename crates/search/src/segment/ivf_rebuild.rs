//! [`IvfRebuild`]: rebuilds the IVF index of one vector field during a segment merge, within a memory limit.
//!
//! A merge clusters the vectors anew, so that the centroids follow the current data. Clustering needs the quantized vectors in memory. If
//! they do not fit, k-means on a sample first divides the vector space into *regions*, and each region is indexed separately. Dividing the
//! vectors by doc id instead would give overlapping clusters, and a search would read twice as much.

use dstore_vectors::{Centres, cluster_codes, code_bytes, nearest_centroid, quantization_error};

use super::copies::Copies;
use super::lists::{IvfGroupWriter, VectorField, codes_in};
use super::table::Column;
use crate::error::Error;

/// If a field's vectors do not fit in memory, a segment merge divides them into at most about this many regions and clusters each region
/// separately. It chooses the regions from a sample of up to `TRAINING_SAMPLE_ROWS_MAX` vectors per region.
const CLUSTERING_REGIONS_MAX: usize = 16;
const TRAINING_SAMPLE_ROWS_MAX: usize = 1_000;

/// Stands for the new number of a deleted row.
pub(super) const DELETED_ROW: u32 = u32::MAX;

/// A live row of an input segment, with its row number before and after the merge.
#[derive(Clone, Copy)]
pub(super) struct LiveRow {
    pub(super) input: usize,
    pub(super) row: u32,
    /// The row's number in the merged segment.
    pub(super) new_row: u32,
}

/// The live rows of all inputs. `row_maps` has the new number of each row, by input.
pub(super) fn live_rows(row_maps: &[Vec<u32>]) -> impl Iterator<Item = LiveRow> + Clone {
    row_maps.iter().enumerate().flat_map(|(input, row_map)| {
        let live = (0..).zip(row_map).filter(|(_, new_row)| **new_row != DELETED_ROW);
        live.map(move |(row, &new_row)| LiveRow { input, row, new_row })
    })
}

/// The progress of rebuilding one vector field's IVF lists, kept between the steps of a merge.
#[derive(Debug)]
pub(super) struct IvfRebuild {
    pub(super) vector_field: VectorField,
    /// The total size of the field's 8-bit quantized vectors in all live documents.
    codes_bytes: usize,
    /// The centroids of the coarse regions that are clustered separately. `None` until computed; empty if all vectors
    /// fit in memory at once.
    regions: Option<Vec<Vec<u8>>>,
    /// The region of the vector space that the merge is currently clustering. The next field counts the live rows already scanned for this
    /// region, so that the merge can resume there.
    region: usize,
    rows_read: usize,
}

impl IvfRebuild {
    pub(super) fn new(vector_field: VectorField) -> IvfRebuild {
        IvfRebuild { vector_field, codes_bytes: 0, regions: None, region: 0, rows_read: 0 }
    }

    /// Adds the size of a live row's 8-bit quantized vectors to `codes_bytes`. `items` is the row's entry in the field's value column.
    pub(super) fn add_quantized_size_of_row(&mut self, items: &[u8]) {
        self.codes_bytes += items.len().saturating_sub(1);
    }

    pub(super) fn is_done(&self, step_bytes: usize) -> bool {
        VectorField::is_too_small_for_ivf(self.codes_bytes, step_bytes)
            || self.region >= self.regions.as_ref().map_or(0, Vec::len).max(1)
    }

    /// Collects the next batch of 8-bit quantized vectors to cluster from the current region of the vector space, up to the memory limit.
    /// `columns` holds the field's value column from each input segment, and `copies` its copies.
    pub(super) fn next_codes_to_cluster<'c>(
        &mut self,
        rows: impl Iterator<Item = LiveRow> + Clone,
        columns: &mut [Column<'_>],
        copies: &mut [Copies<'_>],
        centres: &'c Centres,
        step_bytes: usize,
    ) -> Result<IvfGroupWriter<'c>, Error> {
        let regions =
            self.regions.take().map_or_else(|| self.train_region_centroids(rows.clone(), columns, step_bytes), Ok)?;
        let regions = Vec::from_iter(self.regions.insert(regions).iter().map(Vec::as_slice));
        let bytes_max = self.vector_field.bytes_per_clustering_max(step_bytes);
        let mut group = IvfGroupWriter::new(self.vector_field, centres, self.codes_bytes.min(bytes_max));
        for LiveRow { input, row, new_row } in rows.skip(self.rows_read) {
            if group.buffered_bytes() > bytes_max {
                return Ok(group);
            }
            let codes = codes_in(columns[input].get(row)?);
            let first = self.vector_field.split_codes(codes).next();
            if first.is_some_and(|code| regions.is_empty() || nearest_centroid(code, &regions) == self.region) {
                let copy: &[u8] = if centres.all().is_empty() { &[] } else { copies[input].get(row)? };
                group.push(new_row, codes, copy);
            }
            self.rows_read += 1;
        }
        self.region += 1;
        self.rows_read = 0;
        Ok(group)
    }

    fn train_region_centroids(
        &self,
        rows: impl Iterator<Item = LiveRow> + Clone,
        columns: &mut [Column<'_>],
        step_bytes: usize,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let count = self
            .codes_bytes
            .div_ceil(self.vector_field.bytes_per_clustering_max(step_bytes))
            .min(CLUSTERING_REGIONS_MAX);
        if count == 1 {
            return Ok(Vec::new());
        }
        let bytes = code_bytes(self.vector_field.dimensions);
        let (wanted, mut sample) = ((step_bytes / bytes).clamp(count, count * TRAINING_SAMPLE_ROWS_MAX), Vec::new());
        for LiveRow { input, row, .. } in rows.clone().step_by(rows.count().div_ceil(wanted)) {
            let first = self.vector_field.split_codes(codes_in(columns[input].get(row)?)).next();
            sample.extend_from_slice(first.filter(|code| quantization_error(code).is_finite()).unwrap_or_default());
        }
        let codes = Vec::from_iter(sample.chunks(bytes));
        Ok(cluster_codes(&codes, codes.len() / count).into_iter().map(|region| region.centroid).collect())
    }
}
