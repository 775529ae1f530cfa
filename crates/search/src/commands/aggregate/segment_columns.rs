//! [`OpenColumns`]: the columns that an aggregation reads, for each segment that it has met.

use super::column_value::ColumnValue;
use super::row::Slot;
use crate::documents::Documents;
use crate::error::Error;
use crate::segment::format::{KEYS_TABLE, sort_table_number};
use crate::segment::{Column, VersionReader};

/// The estimated memory of an open column, which keeps one chunk.
const OPEN_COLUMN_BYTES: usize = 8 << 10;
/// The most columns that stay open, over all segments. Opening more closes the others.
const OPEN_COLUMNS_MAX: usize = 256;

/// An input that a sort column fills.
#[derive(Clone, Copy)]
pub(super) struct ColumnInput {
    pub(super) slot: Slot,
    /// The field's position in the schema.
    pub(super) field: usize,
    pub(super) value: ColumnValue,
}

/// The columns of one segment.
pub(super) struct SegmentColumns<'a> {
    pub(super) keys: Column<'a>,
    pub(super) values: Vec<(ColumnInput, Column<'a>)>,
    /// `None` if the plan needs no versions.
    pub(super) versions: Option<VersionReader<'a>>,
}

pub(super) struct OpenColumns<'a> {
    fields: Vec<ColumnInput>,
    reads_versions: bool,
    /// By position in `Documents::segments`.
    segments: Vec<Option<SegmentColumns<'a>>>,
    open_columns: usize,
    /// The highest value of `open_columns` so far, for which memory is charged.
    charged_columns: usize,
    documents: &'a dyn Documents,
}

impl<'a> OpenColumns<'a> {
    pub(super) fn new(fields: Vec<ColumnInput>, reads_versions: bool, documents: &'a dyn Documents) -> OpenColumns<'a> {
        OpenColumns { fields, reads_versions, segments: Vec::new(), open_columns: 0, charged_columns: 0, documents }
    }

    #[inline]
    pub(super) fn of_segment(&mut self, segment: usize) -> Result<&mut SegmentColumns<'a>, Error> {
        if self.segments.get(segment).is_none_or(Option::is_none) {
            self.open(segment)?;
        }
        Ok(self.segments[segment].as_mut().expect("the segment is open"))
    }

    #[inline(never)]
    fn open(&mut self, position: usize) -> Result<(), Error> {
        let documents = self.documents;
        // The keys do not count, because the search has the same chunks open.
        let count = self.fields.len() + usize::from(self.reads_versions);
        if self.open_columns + count > OPEN_COLUMNS_MAX {
            self.segments.clear();
            self.open_columns = 0;
        }
        self.open_columns += count;
        documents.hold(self.open_columns.saturating_sub(self.charged_columns) * OPEN_COLUMN_BYTES)?;
        self.charged_columns = self.charged_columns.max(self.open_columns);
        let segment = &documents.segments()?[position];
        let open_field = |input: &ColumnInput| Ok((*input, segment.column(sort_table_number(input.field), documents)?));
        let columns = SegmentColumns {
            keys: segment.column(KEYS_TABLE, documents)?,
            values: self.fields.iter().map(open_field).collect::<Result<_, Error>>()?,
            versions: self.reads_versions.then(|| VersionReader::new(segment, documents)).transpose()?,
        };
        if self.segments.len() <= position {
            self.segments.resize_with(position + 1, || None);
        }
        self.segments[position] = Some(columns);
        Ok(())
    }
}
