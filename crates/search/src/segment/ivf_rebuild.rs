//! [`Listing`]: rebuilds the IVF lists of one vector field during a merge, in groups that fit in memory.
//!
//! The inputs' lists are not reused, so the new centroids follow the current data. If the codes exceed one group, clustering a sample divides the
//! vector space into *regions*, and each group scans all codes for those of its region. Groups of arbitrary rows would overlap, and a search would
//! read twice as much.

use dstore_vectors::{cluster, code_bytes, error_of, nearest_centroid};

use super::lists::{GroupWriter, ListedField};
use super::table::Column;
use crate::error::Error;

/// The maximum target number of regions. About `SAMPLE_ROWS` rows per region are sampled, limited by the byte size of a merge step.
const REGIONS_MAX: usize = 16;
const SAMPLE_ROWS: usize = 1_000;

/// A row of an input that the merge keeps.
#[derive(Clone, Copy)]
pub(super) struct KeptRow {
    pub(super) input: usize,
    pub(super) row: u32,
    /// The row's number in the merged segment.
    pub(super) place: u32,
}

/// The progress of rebuilding one vector field's IVF lists, kept between the steps of a merge.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) listed: ListedField,
    /// The size of the field's codes in the kept rows.
    codes_bytes: usize,
    /// The centroids of the regions; `None` until the first group is built. Empty if there is only one region.
    regions: Option<Vec<Vec<u8>>>,
    /// The next group resumes in `region`, after `rows_read` kept rows. A region may need several groups.
    region: usize,
    rows_read: usize,
}

impl Listing {
    pub(super) fn new(listed: ListedField) -> Listing {
        Listing { listed, codes_bytes: 0, regions: None, region: 0, rows_read: 0 }
    }

    /// Adds the size of a kept row's codes to `codes_bytes`. `items` is the row's entry in the field's value column.
    pub(super) fn count(&mut self, items: &[u8]) {
        self.codes_bytes += items.len().saturating_sub(1);
    }

    pub(super) fn is_done(&self, step_bytes: usize) -> bool {
        ListedField::are_few(self.codes_bytes, step_bytes)
            || self.region >= self.regions.as_ref().map_or(0, Vec::len).max(1)
    }

    /// Collects the codes of the next group. `columns` is the field's value column in each input segment.
    pub(super) fn next_group(
        &mut self,
        rows: impl Iterator<Item = KeptRow> + Clone,
        columns: &mut [Column<'_>],
        step_bytes: usize,
    ) -> Result<GroupWriter, Error> {
        let regions = self.regions.take().map_or_else(|| self.find_regions(rows.clone(), columns, step_bytes), Ok)?;
        let regions = Vec::from_iter(self.regions.insert(regions).iter().map(Vec::as_slice));
        let bytes_max = self.listed.group_bytes_max(step_bytes);
        let mut group = GroupWriter::new(self.listed, self.codes_bytes.min(bytes_max));
        for KeptRow { input, row, place } in rows.skip(self.rows_read) {
            if group.bytes() > bytes_max {
                return Ok(group);
            }
            let items = columns[input].get(row)?;
            let first = self.listed.codes(items).next();
            if first.is_some_and(|code| regions.is_empty() || nearest_centroid(code, &regions) == self.region) {
                group.push(place, items);
            }
            self.rows_read += 1;
        }
        self.region += 1;
        self.rows_read = 0;
        Ok(group)
    }

    fn find_regions(
        &self,
        rows: impl Iterator<Item = KeptRow> + Clone,
        columns: &mut [Column<'_>],
        step_bytes: usize,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let count = self.codes_bytes.div_ceil(self.listed.group_bytes_max(step_bytes)).min(REGIONS_MAX);
        if count == 1 {
            return Ok(Vec::new());
        }
        let bytes = code_bytes(self.listed.dimensions);
        let (wanted, mut sample) = ((step_bytes / bytes).clamp(count, count * SAMPLE_ROWS), Vec::new());
        for KeptRow { input, row, .. } in rows.clone().step_by(rows.count().div_ceil(wanted)) {
            let first = self.listed.codes(columns[input].get(row)?).next();
            sample.extend_from_slice(first.filter(|code| error_of(code).is_finite()).unwrap_or_default());
        }
        let codes = Vec::from_iter(sample.chunks(bytes));
        Ok(cluster(&codes, codes.len() / count).into_iter().map(|region| region.centroid).collect())
    }
}
