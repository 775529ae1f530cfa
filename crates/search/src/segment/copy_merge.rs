//! [`CopyMerge`]: carries the exact copies of one vector field through a segment merge, if they are still needed.

use dstore_vectors::Centres;

use super::copies::{Density, DensitySurvey, StoredCopies};
use super::file::PageSource;
use super::format::value_table_number;
use super::ivf_rebuild::{DELETED_ROW, live_rows};
use super::lists::{VectorField, codes_in};
use super::reader::Segment;
use super::writer::SegmentWriter;
use crate::error::Error;

/// The progress of merging one field's copies, kept between the steps of a merge.
#[derive(Debug)]
pub(super) struct CopyMerge {
    pub(super) survey: DensitySurvey,
    /// The centres for the merged segment's lists. They are chosen by the first step.
    pub(super) centres: Centres,
    /// The density of the merged copies. It is judged by the first step.
    density: Density,
    /// For each input, whether its copies are kept. Empty before the first step.
    are_kept: Vec<bool>,
    /// For each input, the number of rows read so far.
    rows_read: Vec<usize>,
}

impl CopyMerge {
    /// Returns `None` if no input has copies of the field.
    pub(super) fn new(vector_field: VectorField, inputs: &[Segment]) -> Option<CopyMerge> {
        inputs.iter().any(|input| input.stored_copies(vector_field.field).is_some()).then(|| CopyMerge {
            survey: DensitySurvey::new(vector_field),
            centres: Centres::default(),
            density: Density::Unknown,
            are_kept: Vec::new(),
            rows_read: vec![0; inputs.len()],
        })
    }

    /// Writes copies until the segment has `until` bytes, and returns whether all are written. The survey must have counted all rows.
    pub(super) fn step(
        &mut self,
        (inputs, row_maps): (&[Segment], &[Vec<u32>]),
        until: usize,
        pages: &dyn PageSource,
        writer: &mut SegmentWriter,
    ) -> Result<bool, Error> {
        let field = self.survey.vector_field.field;
        if self.are_kept.is_empty() {
            let verdict = self.judge(inputs, row_maps, pages)?;
            self.choose_inputs(inputs, verdict);
            if self.are_kept.contains(&true) {
                writer.begin_copies(field, self.density);
            }
        }
        if !self.are_kept.contains(&true) {
            return Ok(true);
        }
        let mut copies = Vec::from_iter(inputs.iter().map(|input| input.copies(field, pages)));
        while let Some(input) = self.input_of_next_row(row_maps) {
            if writer.bytes_written() >= until {
                return Ok(false);
            }
            let copy: &[u8] = if self.are_kept[input] { copies[input].get(self.rows_read[input] as u32)? } else { &[] };
            writer.push_copy(self.density.copy_to_store(copy));
            self.rows_read[input] += 1;
        }
        Ok(true)
    }

    /// Decides which inputs keep their copies. A dense input does so whatever the `verdict`: a sample of many small clusters looks sparse.
    fn choose_inputs(&mut self, inputs: &[Segment], verdict: Density) {
        let VectorField { field, is_in_json, .. } = self.survey.vector_field;
        let densities =
            Vec::from_iter(inputs.iter().map(|input| input.stored_copies(field).map(StoredCopies::density)));
        let is_kept = |own: Density| is_in_json || verdict != Density::Sparse || own == Density::Dense;
        self.are_kept = densities.iter().map(|own| own.is_some_and(is_kept)).collect();
        let has_dense_input = densities.contains(&Some(Density::Dense));
        self.density = if verdict == Density::Sparse && has_dense_input { Density::Dense } else { verdict };
    }

    fn judge(&mut self, inputs: &[Segment], row_maps: &[Vec<u32>], pages: &dyn PageSource) -> Result<Density, Error> {
        let (field, sampled) = (self.survey.vector_field.field, self.survey.rows_to_sample());
        for live in live_rows(row_maps).filter(|live| sampled.contains(live.new_row)) {
            let mut items = inputs[live.input].column(value_table_number(field), pages)?;
            let mut copies = inputs[live.input].copies(field, pages);
            self.survey.sample_row(codes_in(items.get(live.row)?), copies.get(live.row)?);
        }
        let (density, centres) = self.survey.judge();
        self.centres = centres;
        Ok(density)
    }

    /// Skips deleted rows, and returns the input that has the merged segment's next row.
    fn input_of_next_row(&mut self, row_maps: &[Vec<u32>]) -> Option<usize> {
        for (read, row_map) in self.rows_read.iter_mut().zip(row_maps) {
            *read += row_map[*read..].iter().take_while(|new_row| **new_row == DELETED_ROW).count();
        }
        let next_rows = self.rows_read.iter().zip(row_maps).enumerate();
        next_rows.filter_map(|(input, (read, row_map))| Some((row_map.get(*read)?, input))).min().map(|next| next.1)
    }
}
