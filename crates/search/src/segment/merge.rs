//! [`Merge`]: writes the visible rows of several segments into one, in steps. It reads no documents, and keeps four bytes for each row.

use std::sync::Arc;

use super::file::{Page, Pages};
use super::format::{KEYS, POSTINGS, TERMS, item_table};
use super::ivf_rebuild::{KeptRow, Listing};
use super::lists::ListedField;
use super::postings::Cursor;
use super::reader::Segment;
use super::table::Column;
use super::writer::SegmentWriter;
use crate::error::{Error, damaged};

/// The entry in `Merge::places` for a deleted row.
const DROPPED: u32 = u32::MAX;

/// A merge that is under way.
#[derive(Debug)]
pub struct Merge {
    inputs: Vec<Segment>,
    /// For each input: the row number in the merged segment of each row read so far.
    places: Vec<Vec<u32>>,
    /// For each input: the number of its terms that have been read.
    terms_read: Vec<u32>,
    rows: u32,
    /// The state of rebuilding the IVF lists, for each field that has them.
    listings: Vec<Listing>,
    writer: SegmentWriter,
}

impl Merge {
    /// Begins a merge into the file with this number. There must be an input, and no key may be visible in two.
    pub fn new(inputs: Vec<Segment>, listed: impl Iterator<Item = ListedField>, file: u64) -> Merge {
        let listings = listed.map(Listing::new).collect();
        let writer = SegmentWriter::new(file, inputs[0].root.tables.len());
        Merge {
            places: vec![Vec::new(); inputs.len()],
            terms_read: vec![0; inputs.len()],
            inputs,
            rows: 0,
            listings,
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
        let tables = (KEYS..self.inputs[0].root.tables.len()).map(|table| columns(&self.inputs, table, pages));
        let (mut tables, mut least) = (tables.collect::<Result<Vec<_>, _>>()?, Vec::new());
        while self.writer.bytes() < until {
            if find_least(&mut tables[0], |input| self.places[input].len() as u32, &mut least)?.is_none() {
                return Ok(true);
            }
            for &input in &least {
                let row = self.places[input].len() as u32;
                if !self.inputs[input].visible.contains(row) {
                    self.places[input].push(DROPPED);
                    continue;
                }
                for (table, columns) in (KEYS..).zip(&mut tables) {
                    self.writer.push(table, columns[input].get(row)?);
                }
                for listing in &mut self.listings {
                    let columns = tables.get_mut(item_table(listing.listed.field) - KEYS).ok_or_else(damaged)?;
                    listing.count(columns[input].get(row)?);
                }
                self.places[input].push(self.rows);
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
            let Some(term) = find_least(&mut terms, |input| self.terms_read[input], &mut least)? else {
                return Ok(true);
            };
            heads.clear();
            for &input in &least {
                cursors[input].open(&mut entries[input], self.terms_read[input])?;
                heads.push((next_place(&mut cursors[input], &self.places[input])?, input));
                self.terms_read[input] += 1;
            }
            while let Some((place, input)) = heads.iter_mut().min_by_key(|(place, _)| *place)
                && *place != DROPPED
            {
                self.writer.post(*place, cursors[*input].details());
                *place = next_place(&mut cursors[*input], &self.places[*input])?;
            }
            self.writer.end_term(term);
        }
        Ok(false)
    }

    /// Writes at most one group of IVF lists per field. Returns whether all fields are done.
    fn write_lists(&mut self, until: usize, step_bytes: usize, pages: &dyn Pages) -> Result<bool, Error> {
        let rows = self.places.iter().enumerate().flat_map(|(input, places)| {
            (0..).zip(places).filter(|(_, place)| **place != DROPPED).map(move |(row, &place)| KeptRow {
                input,
                row,
                place,
            })
        });
        for listing in self.listings.iter_mut().filter(|listing| !listing.is_done(step_bytes)) {
            if self.writer.bytes() < until {
                let mut columns = columns(&self.inputs, item_table(listing.listed.field), pages)?;
                self.writer.add_group(listing.next_group(rows.clone(), &mut columns, step_bytes)?);
            }
            if !listing.is_done(step_bytes) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The new segment. `current` are the inputs as they are now, in the same order: rows that were hidden meanwhile stay hidden.
    pub fn finish(self, current: &[Segment], written: &mut Vec<Page>) -> Segment {
        let mut merged = self.writer.finish(current.iter().map(Segment::length).sum(), written);
        for ((before, now), places) in self.inputs.iter().zip(current).zip(&self.places) {
            let hidden = (&*before.visible - &*now.visible).into_iter().map(|row| places[row as usize]);
            *Arc::make_mut(&mut merged.visible) -= roaring::RoaringBitmap::from_iter(hidden);
        }
        merged
    }
}

fn columns<'a>(inputs: &'a [Segment], table: usize, pages: &'a dyn Pages) -> Result<Vec<Column<'a>>, Error> {
    inputs.iter().map(|input| input.column(table, pages)).collect()
}

/// The least of the next strings of these columns. Sets `having` to the columns that have it.
fn find_least<'c>(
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
fn next_place(cursor: &mut Cursor<'_>, places: &[u32]) -> Result<u32, Error> {
    while let Some(row) = cursor.advance(0)? {
        let place = *places.get(row as usize).ok_or_else(damaged)?;
        if place != DROPPED {
            return Ok(place);
        }
    }
    Ok(DROPPED)
}
