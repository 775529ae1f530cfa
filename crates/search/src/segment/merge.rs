//! [`Merge`]: merges the live rows of several segments into one, incrementally. It reads no documents, and needs four
//! bytes of memory per row for the doc id mapping.

use std::sync::Arc;

use super::file::{Page, Pages};
use super::format::{KEYS, POSTINGS, TERMS, value_table};
use super::ivf_rebuild::{IvfRebuild, LiveRow};
use super::lists::IvfField;
use super::postings::Cursor;
use super::reader::Segment;
use super::table::Column;
use super::writer::SegmentWriter;
use crate::error::{Error, damaged};

/// The entry in `Merge::row_maps` for a deleted row.
const DROPPED: u32 = u32::MAX;

/// A merge that is under way.
#[derive(Debug)]
pub struct Merge {
    inputs: Vec<Segment>,
    /// For each input: the row number in the merged segment of each row read so far.
    row_maps: Vec<Vec<u32>>,
    /// For each input: the number of its terms that have been read.
    terms_read: Vec<u32>,
    rows: u32,
    /// The state of rebuilding the IVF lists, for each field that has them.
    ivf_rebuilds: Vec<IvfRebuild>,
    writer: SegmentWriter,
}

impl Merge {
    /// Begins a merge into the file numbered `file`. `inputs` must not be empty, and no key may be live in two of them.
    pub fn new(inputs: Vec<Segment>, ivf_fields: impl Iterator<Item = IvfField>, file: u64) -> Merge {
        let ivf_rebuilds = ivf_fields.map(IvfRebuild::new).collect();
        let writer = SegmentWriter::new(file, inputs[0].footer.tables.len());
        Merge {
            row_maps: vec![Vec::new(); inputs.len()],
            terms_read: vec![0; inputs.len()],
            inputs,
            rows: 0,
            ivf_rebuilds,
            writer,
        }
    }

    /// Writes about `bytes` more bytes, and appends the completed pages to `written`. `bytes` must be the same in every call. Returns true if only
    /// [`Merge::finish`] is left.
    ///
    /// # Errors
    ///
    /// If a page cannot be read, or an input is damaged. The merge must then be abandoned.
    pub fn step(&mut self, bytes: usize, pages: &dyn Pages, written: &mut Vec<Page>) -> Result<bool, Error> {
        let until = self.writer.bytes().saturating_add(bytes);
        let is_done = self.merge_rows(until, pages)?
            && self.merge_terms(until, pages)?
            && self.write_lists(until, bytes, pages)?;
        self.writer.file.drain(written);
        Ok(is_done)
    }

    fn merge_rows(&mut self, until: usize, pages: &dyn Pages) -> Result<bool, Error> {
        let tables = (KEYS..self.inputs[0].footer.tables.len()).map(|table| columns(&self.inputs, table, pages));
        let (mut tables, mut least) = (tables.collect::<Result<Vec<_>, _>>()?, Vec::new());
        while self.writer.bytes() < until {
            if next_merged_value(&mut tables[0], |input| self.row_maps[input].len() as u32, &mut least)?.is_none() {
                return Ok(true);
            }
            for &input in &least {
                let row = self.row_maps[input].len() as u32;
                if !self.inputs[input].visible.contains(row) {
                    self.row_maps[input].push(DROPPED);
                    continue;
                }
                for (table, columns) in (KEYS..).zip(&mut tables) {
                    self.writer.push(table, columns[input].get(row)?);
                }
                for rebuild in &mut self.ivf_rebuilds {
                    let columns = tables.get_mut(value_table(rebuild.ivf_field.field) - KEYS).ok_or_else(damaged)?;
                    rebuild.count(columns[input].get(row)?);
                }
                self.row_maps[input].push(self.rows);
                self.rows += 1;
            }
        }
        Ok(false)
    }

    fn merge_terms(&mut self, until: usize, pages: &dyn Pages) -> Result<bool, Error> {
        let (mut terms, mut entries) = (columns(&self.inputs, TERMS, pages)?, columns(&self.inputs, POSTINGS, pages)?);
        let mut cursors = Vec::from_iter(entries.iter().map(Cursor::new));
        let (mut least, mut heads) = (Vec::new(), Vec::new());
        while self.writer.bytes() < until {
            let Some(term) = next_merged_value(&mut terms, |input| self.terms_read[input], &mut least)? else {
                return Ok(true);
            };
            heads.clear();
            for &input in &least {
                cursors[input].open(&mut entries[input], self.terms_read[input])?;
                heads.push((next_merged_row(&mut cursors[input], &self.row_maps[input])?, input));
                self.terms_read[input] += 1;
            }
            while let Some((new_row, input)) = heads.iter_mut().min_by_key(|(new_row, _)| *new_row)
                && *new_row != DROPPED
            {
                self.writer.add_posting(*new_row, cursors[*input].payload());
                *new_row = next_merged_row(&mut cursors[*input], &self.row_maps[*input])?;
            }
            self.writer.end_term(term);
        }
        Ok(false)
    }

    /// Writes at most one group of IVF lists per field. Returns whether all fields are done.
    fn write_lists(&mut self, until: usize, step_bytes: usize, pages: &dyn Pages) -> Result<bool, Error> {
        let rows = self.row_maps.iter().enumerate().flat_map(|(input, row_maps)| {
            (0..).zip(row_maps).filter(|(_, new_row)| **new_row != DROPPED).map(move |(row, &new_row)| LiveRow {
                input,
                row,
                new_row,
            })
        });
        for rebuild in self.ivf_rebuilds.iter_mut().filter(|rebuild| !rebuild.is_done(step_bytes)) {
            if self.writer.bytes() < until {
                let mut columns = columns(&self.inputs, value_table(rebuild.ivf_field.field), pages)?;
                self.writer.add_ivf_group(rebuild.next_group(rows.clone(), &mut columns, step_bytes)?);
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
        let mut merged = self.writer.finish(current.iter().map(Segment::length).sum(), written);
        for ((before, now), row_maps) in self.inputs.iter().zip(current).zip(&self.row_maps) {
            let hidden = (&*before.visible - &*now.visible).into_iter().map(|row| row_maps[row as usize]);
            *Arc::make_mut(&mut merged.visible) -= roaring::RoaringBitmap::from_iter(hidden);
        }
        merged
    }
}

fn columns<'a>(inputs: &'a [Segment], table: usize, pages: &'a dyn Pages) -> Result<Vec<Column<'a>>, Error> {
    inputs.iter().map(|input| input.column(table, pages)).collect()
}

/// One step of a k-way merge: returns the smallest of the columns' next values, and sets `having` to the indices of the
/// columns that hold it.
fn next_merged_value<'c>(
    columns: &'c mut [Column<'_>],
    next_row: impl Fn(usize) -> u32,
    having: &mut Vec<usize>,
) -> Result<Option<&'c [u8]>, Error> {
    let mut least: Option<&[u8]> = None;
    for (at, column) in columns.iter_mut().enumerate().filter(|(at, column)| next_row(*at) < column.rows()) {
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

/// Advances a cursor to its next live row, and returns that row's number in the merged segment; [`DROPPED`] at the end.
#[inline]
fn next_merged_row(cursor: &mut Cursor<'_>, row_maps: &[u32]) -> Result<u32, Error> {
    while let Some(row) = cursor.advance(0)? {
        let new_row = *row_maps.get(row as usize).ok_or_else(damaged)?;
        if new_row != DROPPED {
            return Ok(new_row);
        }
    }
    Ok(DROPPED)
}
