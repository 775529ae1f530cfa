//! Exact *copies* of vectors. A segment stores them for a field whose vectors are too close together for their 8-bit codes, and
//! for every field of JSON documents, whose numbers are slow to parse.
//!
//! A search takes a row's distance from its copy, and so reads no document. A merge builds lists from the copies' residuals. Copies are
//! optional for each row, and the codes are the same with and without them.

use dstore_vectors::{Centres, code_bytes, is_denser_than_codes};
use roaring::RoaringBitmap;

use super::lists::{IvfGroupWriter, VectorField};
use super::reader::Segment;
use super::table::{Column, TableDirectory};
use super::writer::SegmentWriter;
use crate::error::Error;

/// The density of a field is judged by about this many vectors. All pairs of them are compared.
const SAMPLE_VECTORS: usize = 64;
/// Fewer vectors do not show their density. They keep their copies, because a merge could not get these back.
const JUDGED_VECTORS_MIN: usize = 16;
/// A segment with fewer vectors gets no centres. A search compares all its close vectors, which takes little time and misses none.
pub(super) const CENTRED_VECTORS_MIN: usize = 4096;
/// A row's copy is read as a whole. So a larger one is left out if the codes can tell which of its vectors to load from the document.
const SPARSE_COPY_BYTES_MAX: usize = 1 << 20;

/// The copies of one field.
#[derive(Clone, prost::Message)]
pub(super) struct StoredCopies {
    #[prost(uint32, tag = 1)]
    pub(super) field: u32,
    /// Whether they were kept only because the segment has too few vectors to judge.
    #[prost(bool, tag = 2)]
    pub(super) are_provisional: bool,
    /// For each row, nothing or all its vectors, in the field's type.
    #[prost(message, required, tag = 3)]
    pub(super) table: TableDirectory,
    /// Whether the codes tell the vectors apart, so that the copies only spare the documents.
    #[prost(bool, tag = 4)]
    pub(super) are_sparse: bool,
}

impl StoredCopies {
    /// The copies of a field, without their table.
    pub(super) fn new(field: usize, density: Density) -> StoredCopies {
        StoredCopies {
            field: field as u32,
            are_provisional: density == Density::Unknown,
            table: TableDirectory::default(),
            are_sparse: density == Density::Sparse,
        }
    }

    pub(super) fn density(&self) -> Density {
        match (self.are_provisional, self.are_sparse) {
            (true, _) => Density::Unknown,
            (false, true) => Density::Sparse,
            (false, false) => Density::Dense,
        }
    }
}

impl Segment {
    /// Whether a field has copies although its codes rank its vectors well. The codes are smaller, so a search compares them first.
    pub(crate) fn has_sparse_copies(&self, field: usize) -> bool {
        self.stored_copies(field).is_some_and(|stored| stored.are_sparse)
    }
}

/// Reads the copies of one field in a segment, which may have none.
pub(crate) struct Copies<'a>(pub(super) Option<Column<'a>>);

impl Copies<'_> {
    /// The vectors of a row; empty if it has no copy.
    #[inline]
    pub(crate) fn get(&mut self, row: u32) -> Result<&[u8], Error> {
        match &mut self.0 {
            Some(column) => column.get(row),
            None => Ok(&[]),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

/// Whether a field's vectors are too close together for their codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Density {
    Unknown,
    Dense,
    Sparse,
}

impl Density {
    /// The copy that a segment of this density stores for a row: all of it, or nothing.
    pub(super) fn copy_to_store(self, copy: &[u8]) -> &[u8] {
        if self == Density::Sparse && copy.len() > SPARSE_COPY_BYTES_MAX { &[] } else { copy }
    }
}

/// Counts the vectors of a field in a new segment, and judges them by a sample.
#[derive(Debug)]
pub(super) struct DensitySurvey {
    pub(super) vector_field: VectorField,
    /// The rows that have a vector.
    rows: RoaringBitmap,
    vectors: usize,
    sampled_codes: Vec<u8>,
    sampled_copies: Vec<Vec<f64>>,
}

impl DensitySurvey {
    pub(super) fn new(vector_field: VectorField) -> DensitySurvey {
        let rows = RoaringBitmap::new();
        DensitySurvey { vector_field, rows, vectors: 0, sampled_codes: Vec::new(), sampled_copies: Vec::new() }
    }

    pub(super) fn count_row(&mut self, row: u32, codes: &[u8]) {
        if !codes.is_empty() {
            self.rows.insert(row);
            self.vectors += codes.len() / code_bytes(self.vector_field.dimensions);
        }
    }

    /// One row from each of several equal runs. Its place in the run varies, since data may be periodic.
    pub(super) fn rows_to_sample(&self) -> RoaringBitmap {
        let (rows, runs) = (self.rows.len(), self.rows.len().min(SAMPLE_VECTORS as u64));
        let pick = |run: u64| {
            let (start, end) = (run * rows / runs, (run + 1) * rows / runs);
            self.rows.select((start + (run.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 33) % (end - start)) as u32)
        };
        (0..runs).filter_map(pick).collect()
    }

    /// Adds the first vectors of one of the rows to sample.
    pub(super) fn sample_row(&mut self, codes: &[u8], copy: &[u8]) {
        let count = SAMPLE_VECTORS.div_ceil(self.rows.len().max(1) as usize);
        self.sampled_codes.extend(self.vector_field.split_codes(codes).take(count).flatten());
        self.sampled_copies.extend(self.vector_field.widen_copy(copy).take(count));
    }

    /// The verdict on the sample, and the centres for the field's lists.
    pub(super) fn judge(&self) -> (Density, Centres) {
        if self.vectors < JUDGED_VECTORS_MIN {
            (Density::Unknown, Centres::default())
        } else if !is_denser_than_codes(&Vec::from_iter(self.vector_field.split_codes(&self.sampled_codes))) {
            (Density::Sparse, Centres::default())
        } else if self.vectors < CENTRED_VECTORS_MIN || !self.vector_field.has_lists {
            (Density::Dense, Centres::default())
        } else {
            let sample = Vec::from_iter(self.sampled_copies.iter().map(Vec::as_slice));
            (Density::Dense, Centres::choose(&sample, self.vector_field.metric))
        }
    }
}

/// Holds a field's vectors while a segment is built from documents, until their density is known.
#[derive(Debug)]
pub(crate) struct VectorBuffer {
    survey: DensitySurvey,
    codes: Vec<u8>,
    copies: Vec<u8>,
    /// For each row, the number of vectors before it; then the number of all.
    starts: Vec<usize>,
}

impl VectorBuffer {
    pub(crate) fn new(vector_field: VectorField) -> VectorBuffer {
        let survey = DensitySurvey::new(vector_field);
        VectorBuffer { survey, codes: Vec::new(), copies: Vec::new(), starts: vec![0] }
    }

    pub(crate) fn field(&self) -> usize {
        self.survey.vector_field.field
    }

    /// Adds a vector of the current row, in the field's type.
    pub(crate) fn push_copy(&mut self, blob: &[u8]) {
        self.copies.extend_from_slice(blob);
    }

    /// Ends a row that has these codes. A document that proved oversized has none, and loses its copies.
    pub(crate) fn end_row(&mut self, row: u32, codes: &[u8]) {
        self.survey.count_row(row, codes);
        self.codes.extend_from_slice(codes);
        self.copies.truncate(self.survey.vectors * self.survey.vector_field.blob_bytes());
        self.starts.push(self.survey.vectors);
    }

    /// Writes the copies if they are needed, and the lists if the field has enough vectors.
    pub(crate) fn finish(self, step_bytes: usize, writer: &mut SegmentWriter) {
        let VectorBuffer { mut survey, codes, copies, starts } = self;
        let (vector_field, rows) = (survey.vector_field, 0..starts.len() as u32 - 1);
        let span = |row: u32, bytes: usize| starts[row as usize] * bytes..starts[row as usize + 1] * bytes;
        let codes_of = |row| &codes[span(row, code_bytes(vector_field.dimensions))];
        let copy_of = |row| &copies[span(row, vector_field.blob_bytes())];
        let mut centres = Centres::default();
        if !codes.is_empty() {
            for row in survey.rows_to_sample() {
                survey.sample_row(codes_of(row), copy_of(row));
            }
            let (density, chosen) = survey.judge();
            centres = chosen;
            if density != Density::Sparse || vector_field.is_in_json {
                writer.begin_copies(vector_field.field, density);
                for row in rows.clone() {
                    writer.push_copy(density.copy_to_store(copy_of(row)));
                }
            }
        }
        if vector_field.has_lists && !VectorField::is_too_small_for_ivf(codes.len(), step_bytes) {
            let mut group = IvfGroupWriter::new(vector_field, &centres, codes.len());
            for row in rows {
                group.push(row, codes_of(row), copy_of(row));
            }
            writer.add_ivf_groups(group);
        }
    }
}
