//! [`SegmentMerger`]: merges the live rows of several segments into one, incrementally. It reads no documents, and needs four
//! bytes of memory per row for the doc id mapping.

use std::sync::Arc;

use dstore_vectors::Centres;

use super::copy_merge::CopyMerge;
use super::file::{Page, PageSource};
use super::format::{KEYS_TABLE, POSTINGS_TABLE, TERMS_TABLE, value_table_number};
use super::ivf_rebuild::{DELETED_ROW, IvfRebuild, live_rows};
use super::lists::{VectorField, codes_in};
use super::postings::PostingsCursor;
use super::reader::Segment;
use super::table::Column;
use super::writer::SegmentWriter;
use crate::error::{Error, damaged_segment_error};

/// The state of an incremental merge of several search segments into one.
#[derive(Debug)]
pub struct SegmentMerger {
    inputs: Vec<Segment>,
    /// For each input segment, maps the rows read so far to their row numbers in the merged segment.
    row_maps: Vec<Vec<u32>>,
    /// How many terms the merge has read from each input segment.
    terms_read: Vec<u32>,
    rows: u32,
    /// The state of rebuilding the IVF lists, for each field that has them.
    ivf_rebuilds: Vec<IvfRebuild>,
    /// The state of merging the copies, for each vector field that has them in an input.
    copy_merges: Vec<CopyMerge>,
    writer: SegmentWriter,
}

impl SegmentMerger {
    /// Begins a merge into the file numbered `file`. `inputs` must not be empty, and no key may be live in two of them.
    pub fn new(inputs: Vec<Segment>, vector_fields: impl Iterator<Item = VectorField>, file: u64) -> SegmentMerger {
        let fields = Vec::from_iter(vector_fields);
        let ivf_rebuilds = fields.iter().copied().filter(|field| field.has_lists).map(IvfRebuild::new).collect();
        let copy_merges = fields.iter().filter_map(|&field| CopyMerge::new(field, &inputs)).collect();
        let writer = SegmentWriter::new(file, inputs[0].footer.tables.len());
        SegmentMerger {
            row_maps: vec![Vec::new(); inputs.len()],
            terms_read: vec![0; inputs.len()],
            inputs,
            rows: 0,
            ivf_rebuilds,
            copy_merges,
            writer,
        }
    }

    /// Writes about `bytes` more bytes of the merged segment, and appends the completed pages to `written`. Pass the same `bytes` in every
    /// call. Returns true once it is time to call [`SegmentMerger::finish`].
    ///
    /// # Errors
    ///
    /// If a page cannot be read, or an input is damaged. The merge must then be abandoned.
    pub fn step(&mut self, bytes: usize, pages: &dyn PageSource, written: &mut Vec<Page>) -> Result<bool, Error> {
        let until = self.writer.bytes_written().saturating_add(bytes);
        let is_done = self.merge_rows(until, pages)?
            && self.merge_terms(until, pages)?
            && self.merge_copies(until, pages)?
            && self.write_ivf_groups(until, bytes, pages)?;
        self.writer.file.drain_full_pages(written);
        Ok(is_done)
    }

    fn merge_rows(&mut self, until: usize, pages: &dyn PageSource) -> Result<bool, Error> {
        let tables = (KEYS_TABLE..self.inputs[0].footer.tables.len())
            .map(|table| open_input_columns(&self.inputs, table, pages));
        let (mut tables, mut least) = (tables.collect::<Result<Vec<_>, _>>()?, Vec::new());
        while self.writer.bytes_written() < until {
            if smallest_next_column_value(&mut tables[0], |input| self.row_maps[input].len() as u32, &mut least)?
                .is_none()
            {
                return Ok(true);
            }
            for &input in &least {
                let row = self.row_maps[input].len() as u32;
                if !self.inputs[input].visible.contains(row) {
                    self.row_maps[input].push(DELETED_ROW);
                    continue;
                }
                for (table, columns) in (KEYS_TABLE..).zip(&mut tables) {
                    self.writer.push_column_value(table, columns[input].get(row)?);
                }
                for rebuild in &mut self.ivf_rebuilds {
                    let columns = tables
                        .get_mut(value_table_number(rebuild.vector_field.field) - KEYS_TABLE)
                        .ok_or_else(damaged_segment_error)?;
                    rebuild.add_quantized_size_of_row(columns[input].get(row)?);
                }
                for CopyMerge { survey, .. } in &mut self.copy_merges {
                    let columns = tables
                        .get_mut(value_table_number(survey.vector_field.field) - KEYS_TABLE)
                        .ok_or_else(damaged_segment_error)?;
                    survey.count_row(self.rows, codes_in(columns[input].get(row)?));
                }
                self.row_maps[input].push(self.rows);
                self.rows += 1;
            }
        }
        Ok(false)
    }

    fn merge_terms(&mut self, until: usize, pages: &dyn PageSource) -> Result<bool, Error> {
        let (mut terms, mut entries) = (
            open_input_columns(&self.inputs, TERMS_TABLE, pages)?,
            open_input_columns(&self.inputs, POSTINGS_TABLE, pages)?,
        );
        let mut cursors = Vec::from_iter(entries.iter().map(PostingsCursor::new));
        let (mut least, mut heads) = (Vec::new(), Vec::new());
        while self.writer.bytes_written() < until {
            let Some(term) = smallest_next_column_value(&mut terms, |input| self.terms_read[input], &mut least)? else {
                return Ok(true);
            };
            heads.clear();
            for &input in &least {
                cursors[input].open_term(&mut entries[input], self.terms_read[input])?;
                heads.push((advance_to_live_row(&mut cursors[input], &self.row_maps[input])?, input));
                self.terms_read[input] += 1;
            }
            while let Some((new_row, input)) = heads.iter_mut().min_by_key(|(new_row, _)| *new_row)
                && *new_row != DELETED_ROW
            {
                self.writer.add_posting(*new_row, cursors[*input].payload());
                *new_row = advance_to_live_row(&mut cursors[*input], &self.row_maps[*input])?;
            }
            self.writer.end_term(term);
        }
        Ok(false)
    }

    fn merge_copies(&mut self, until: usize, pages: &dyn PageSource) -> Result<bool, Error> {
        for merge in &mut self.copy_merges {
            if !merge.step((&self.inputs, &self.row_maps), until, pages, &mut self.writer)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Does one step of rebuilding the merged segment's vector indexes. Returns whether all vector fields are done.
    fn write_ivf_groups(&mut self, until: usize, step_bytes: usize, pages: &dyn PageSource) -> Result<bool, Error> {
        let no_centres = Centres::default();
        for rebuild in self.ivf_rebuilds.iter_mut().filter(|rebuild| !rebuild.is_done(step_bytes)) {
            if self.writer.bytes_written() < until {
                let field = rebuild.vector_field.field;
                let mut columns = open_input_columns(&self.inputs, value_table_number(field), pages)?;
                let mut copies = Vec::from_iter(self.inputs.iter().map(|input| input.copies(field, pages)));
                let copy_merge = self.copy_merges.iter().find(|merge| merge.survey.vector_field.field == field);
                let (rows, centres) =
                    (live_rows(&self.row_maps), copy_merge.map_or(&no_centres, |merge| &merge.centres));
                let group = rebuild.next_codes_to_cluster(rows, &mut columns, &mut copies, centres, step_bytes)?;
                self.writer.add_ivf_groups(group);
            }
            if !rebuild.is_done(step_bytes) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Completes the merged segment. `current` holds the latest state of the inputs, in the same order: rows deleted
    /// during the merge are deleted in the result too.
    pub fn finish(self, current: &[Segment], written: &mut Vec<Page>) -> Segment {
        let mut merged = self.writer.finish(current.iter().map(Segment::total_document_length).sum(), written);
        for ((before, now), row_maps) in self.inputs.iter().zip(current).zip(&self.row_maps) {
            let hidden = (&*before.visible - &*now.visible).into_iter().map(|row| row_maps[row as usize]);
            *Arc::make_mut(&mut merged.visible) -= roaring::RoaringBitmap::from_iter(hidden);
        }
        merged
    }
}

fn open_input_columns<'a>(
    inputs: &'a [Segment],
    table: usize,
    pages: &'a dyn PageSource,
) -> Result<Vec<Column<'a>>, Error> {
    inputs.iter().map(|input| input.column(table, pages)).collect()
}

/// One step of a k-way merge: returns the smallest of the columns' next values, and sets `having` to the indices of the
/// columns that hold it.
fn smallest_next_column_value<'c>(
    columns: &'c mut [Column<'_>],
    next_row: impl Fn(usize) -> u32,
    having: &mut Vec<usize>,
) -> Result<Option<&'c [u8]>, Error> {
    let mut least: Option<&[u8]> = None;
    for (at, column) in columns.iter_mut().enumerate().filter(|(at, column)| next_row(*at) < column.row_count()) {
        let string = column.get(next_row(at))?;
        let order = least.map_or(std::cmp::Ordering::Less, |least| string.cmp(least));
        if order.is_lt() {
            having.clear();
            least = Some(string);
        }
        having.extend(order.is_le().then_some(at));
    }
    Ok(least)
}

/// Advances a cursor to its next live row, and returns that row's number in the merged segment; [`DELETED_ROW`] at the end.
#[inline]
fn advance_to_live_row(cursor: &mut PostingsCursor<'_>, row_maps: &[u32]) -> Result<u32, Error> {
    while let Some(row) = cursor.advance_to_row(0)? {
        let new_row = *row_maps.get(row as usize).ok_or_else(damaged_segment_error)?;
        if new_row != DELETED_ROW {
            return Ok(new_row);
        }
    }
    Ok(DELETED_ROW)
}
