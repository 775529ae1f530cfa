//! [`SegmentBuilder`]: indexes documents into a new segment. It shares its analyzer with the query matcher, so a document has
//! the same terms whether or not it is indexed yet.

use crate::budget::{Budget, ScopedBudget};
use crate::distance::Vector;
use crate::documents::Document;
use crate::error::{Error, unsupported};
use crate::execute::matcher::{Analyzer, TermDetail, TermTable};
use crate::geo::shape::indexed_box;
use crate::index::IndexDefinition;
use crate::index::field_values::{FieldValue, FieldValues, IndexingOutcome};
use crate::schema::values::{OwnedSortValue, original_value, sort_value};
use crate::schema::{Algorithm, DocumentType, Field, FieldKind, FieldMask};
use crate::segment::format::{
    self, FIELD_PRESENT_MARKER, KEYS_TABLE, NORMS_TABLE, Norms, PostingPayload, SortEntry, SortValue, Term, TermKind,
    WHOLE_DOCUMENT_PSEUDO_FIELD, sort_table_number, term_value, value_table_number,
};
use crate::segment::postings::PostingBlock;
use crate::segment::{Page, Segment, SegmentWriter, VectorBuffer, VectorField, codes_in};
use crate::tokenizer::{Folding, word_ranges};

/// The size limit for a document's tags, numbers and points, and for each of its words. A document above a limit is *oversized*: it gets no
/// postings, so every search must load it and match it directly.
pub const INDEXED_BYTES_PER_DOCUMENT_MAX: usize = 2 << 20;
/// The size limit for all of a document's indexed values, including its texts, shapes and vectors.
const LONG_VALUES_BYTES_MAX: usize = 16 << 20;
/// The limit for the different words of a long document. Each takes about 300 bytes while the segment is built.
const DISTINCT_WORDS_MAX: usize = 500_000;
/// The overhead that each number, point, tag or string counts towards `INDEXED_BYTES_PER_DOCUMENT_MAX`, besides its length.
const INDEXED_VALUE_OVERHEAD_BYTES: usize = 16;
/// The maximum length of a text that a segment stores for sorting: first for an ordinary field, then for a SORTABLE field. SORTBY reads
/// longer texts from the documents themselves.
const SORT_VALUE_BYTES_MAX: [usize; 2] = [64, 512];

/// Makes one segment, in memory.
pub struct SegmentBuilder<'a> {
    index: &'a IndexDefinition,
    budget: &'a dyn Budget,
    analyzer: Analyzer<'a>,
    terms: TermTable<'a>,
    /// The postings of each full-text term, by its id in `terms`.
    words: Vec<PostingBlock>,
    /// The postings of the terms that are not full-text words, as `(term, row)`. These terms are tags, numbers, geo points, boxes of shapes,
    /// and markers such as "failed to index".
    other_postings: Vec<(Term, u32)>,
    /// The values that the current document adds to the segment's columnar tables, indexed by table number.
    row_values: Vec<Vec<u8>>,
    /// The vectors of each vector field, for its copies and its IVF (inverted file) index.
    vectors: Vec<VectorBuffer>,
    writer: SegmentWriter,
    rows: u32,
    length: u64,
}

impl<'a> SegmentBuilder<'a> {
    /// Begins a segment in the file with this number.
    ///
    /// # Errors
    ///
    /// If the budget runs out.
    pub fn new(index: &'a IndexDefinition, file: u64, budget: &'a dyn Budget) -> Result<SegmentBuilder<'a>, Error> {
        let tables = sort_table_number(index.schema.fields.len());
        Ok(SegmentBuilder {
            index,
            budget,
            analyzer: Analyzer::new(index, FieldMask::MAX, budget),
            terms: TermTable::new(&[], TermDetail::AllPositions, budget)?,
            words: Vec::new(),
            other_postings: Vec::new(),
            row_values: vec![Vec::new(); tables],
            vectors: vector_fields(index).map(VectorBuffer::new).collect(),
            writer: SegmentWriter::new(file, tables),
            rows: 0,
            length: 0,
        })
    }

    /// Returns the total size of a document's indexed values; indexing the document takes at most a small multiple of this in memory. The
    /// result can far exceed the document's size, because many fields may index the same value.
    pub fn document_indexed_bytes(index: &IndexDefinition, document: Document<'_>, budget: &dyn Budget) -> usize {
        let scope = ScopedBudget::new(budget);
        if let Ok(IndexingOutcome::Indexed(field_values)) = FieldValues::extract_within_limits(index, document, &scope)
        {
            indexed_bytes(index, &field_values)
        } else {
            0
        }
    }

    /// Adds a document. Keys must be added in ascending order. `deadline_ms` is the earliest expiry time of the
    /// document or any of its fields.
    ///
    /// # Errors
    ///
    /// If the document is oversized, or the budget runs out. The caller must then call
    /// [`SegmentBuilder::add_oversized_document`] for its key.
    pub fn add(&mut self, document: Document<'_>, deadline_ms: Option<u64>) -> Result<(), Error> {
        let scope = ScopedBudget::new(self.budget);
        match FieldValues::extract_within_limits(self.index, document, &scope)? {
            // Skip a document that FILTER rejects, unless it has an expiry time: FILTER may accept it after one of its hash fields expires.
            IndexingOutcome::Filtered if deadline_ms.is_none() => return Ok(()),
            IndexingOutcome::Filtered => self.add_marker_term(TermKind::Excluded, 0),
            IndexingOutcome::Failed { field, .. } => {
                self.add_marker_term(TermKind::Excluded, 0);
                self.add_marker_term(TermKind::Failed, field);
            }
            IndexingOutcome::ExceedsLimits => {
                self.add_marker_term(TermKind::Excluded, 0);
                self.add_marker_term(TermKind::Failed, WHOLE_DOCUMENT_PSEUDO_FIELD);
            }
            IndexingOutcome::Indexed(field_values) => self.index_document(document, &field_values)?,
        }
        self.other_postings
            .extend(deadline_ms.map(|ms| (TermKind::Deadline.encode_term(0, &ms.to_be_bytes()), self.rows)));
        self.end_row(document.key);
        Ok(())
    }

    /// Adds a row without postings for a document that was too large to read or index. Searches load such a document
    /// and match it directly.
    pub fn add_oversized_document(&mut self, key: &[u8]) {
        self.other_postings.truncate(self.other_postings.partition_point(|(_, row)| *row < self.rows));
        self.row_values.iter_mut().for_each(Vec::clear);
        self.add_marker_term(TermKind::Excluded, 0);
        self.add_marker_term(TermKind::Oversized, 0);
        self.end_row(key);
    }

    fn add_marker_term(&mut self, kind: TermKind, field: usize) {
        self.other_postings.push((kind.encode_term(field, b""), self.rows));
    }

    fn end_row(&mut self, key: &[u8]) {
        self.writer.push_column_value(KEYS_TABLE, key);
        for buffer in &mut self.vectors {
            buffer.end_row(self.rows, codes_in(&self.row_values[value_table_number(buffer.field())]));
        }
        for (table, string) in self.row_values.iter_mut().enumerate().skip(NORMS_TABLE) {
            self.writer.push_column_value(table, string);
            string.clear();
        }
        self.rows += 1;
    }

    fn index_document(&mut self, document: Document<'_>, field_values: &FieldValues<'_>) -> Result<(), Error> {
        if indexed_bytes(self.index, field_values) > LONG_VALUES_BYTES_MAX
            || is_too_large_to_index(self.index, field_values)
        {
            return unsupported("The document is too large for a segment");
        }
        for (at, field) in self.index.schema.fields.iter().enumerate() {
            self.store_sort_value(at, field, document)?;
            self.index_field_values(at, field, field_values)?;
        }
        self.terms.clear_postings();
        let length = self.analyzer.analyze_text_fields(field_values, &mut self.terms)?;
        // The postings' memory is charged explicitly: with synonyms, the document's size does not bound its number of
        // terms.
        self.budget.hold(self.terms.postings().map(|(_, posting)| 4 + posting.positions.len()).sum())?;
        self.words.resize_with(self.terms.all().len(), PostingBlock::default);
        let mut payload = Vec::new();
        for (term, posting) in self.terms.postings() {
            payload.clear();
            PostingPayload::encode(posting.frequency, posting.fields, &posting.positions, &mut payload);
            self.words[term].push(self.rows, &payload);
        }
        self.row_values[NORMS_TABLE].extend(
            Norms {
                length,
                frequency_max: self.terms.highest_term_frequency(),
                score: field_values.score,
                version: document.version,
            }
            .encode(),
        );
        self.length += u64::from(length);
        Ok(())
    }

    fn store_sort_value(&mut self, at: usize, field: &Field, document: Document<'_>) -> Result<(), Error> {
        let loaded = sort_value(field, document, self.budget)?;
        let value = match &loaded {
            Some(OwnedSortValue::Text(text)) if text.len() > SORT_VALUE_BYTES_MAX[usize::from(field.sortable)] => {
                SortValue::Unknown
            }
            loaded => loaded.as_ref().map_or(SortValue::Missing, OwnedSortValue::as_sort_value),
        };
        let entry = SortEntry { value, original: original_value(field, document, value) };
        entry.encode(&mut self.row_values[sort_table_number(at)]);
        Ok(())
    }

    fn index_field_values(&mut self, at: usize, field: &Field, field_values: &FieldValues<'_>) -> Result<(), Error> {
        let items = &mut self.row_values[value_table_number(at)];
        items.extend((!field_values.is_missing(at)).then_some(FIELD_PRESENT_MARKER));
        for item in field_values.values(at) {
            match (item, &field.kind) {
                (&FieldValue::Number(number), _) => {
                    items.extend(number.to_le_bytes());
                    self.other_postings.push((TermKind::Number.encode_numeric_term(at, number), self.rows));
                }
                (&FieldValue::Point(point), _) => {
                    let mut term = TermKind::Point.encode_numeric_term(at, point.latitude);
                    term.extend(format::encode_point(point));
                    items.extend(format::encode_point(point));
                    self.other_postings.push((term, self.rows));
                }
                (&FieldValue::Vector(vector), FieldKind::Vector(options)) => {
                    let blob = options.element.blob_of(vector);
                    dstore_vectors::encode(&options.element.widen_to_f64s(Vector::Blob(&blob)), options.metric, items);
                    if let Some(buffer) = self.vectors.iter_mut().find(|buffer| buffer.field() == at) {
                        buffer.push_copy(&blob);
                    }
                }
                (&FieldValue::Text(text), &FieldKind::Shape(coordinates)) => {
                    let Some(code) = indexed_box(text, coordinates, self.budget)? else { continue };
                    format::encode_shape(text, items);
                    self.other_postings
                        .push((TermKind::ShapeBox.encode_term(at, code.encode().as_flattened()), self.rows));
                    self.other_postings.push((TermKind::HasShape.encode_term(at, b""), self.rows));
                }
                _ => {}
            }
        }
        self.index_tags(at, field_values)
    }

    fn index_tags(&mut self, at: usize, field_values: &FieldValues<'_>) -> Result<(), Error> {
        let mut add = |kind: TermKind, folding| {
            let start = self.other_postings.len();
            field_values.for_each_tag(self.index, at, folding, self.budget, |tag| {
                self.other_postings.push((kind.encode_term(at, tag), self.rows));
                Ok(())
            })?;
            Ok::<_, Error>(start)
        };
        let folded = add(TermKind::Tag, Folding::Case)?;
        let is_folded =
            matches!(&self.index.schema.fields[at].kind, FieldKind::Tag(options) if !options.case_sensitive);
        if !is_folded || field_values.texts(at).all(<[u8]>::is_ascii) {
            return Ok(());
        }
        let spelled = add(TermKind::TagSpelling, Folding::Lowercase)?;
        let (tags, spellings) = self.other_postings[folded..].split_at(spelled - folded);
        if tags.iter().zip(spellings).all(|((tag, _), (spelling, _))| term_value(tag) == term_value(spelling)) {
            self.other_postings.truncate(spelled);
        }
        Ok(())
    }

    /// Completes the segment and appends its pages to `written`, or returns `None` if no document was added. `step_bytes` is how many bytes
    /// of documents are indexed at a time. A vector field gets no IVF index if its quantized vectors total far less than `step_bytes`.
    pub fn finish(mut self, step_bytes: usize, written: &mut Vec<Page>) -> Option<Segment> {
        self.other_postings.sort_unstable_by(|a, b| (&a.0[..], a.1).cmp(&(&b.0[..], b.1)));
        self.other_postings.dedup();
        let words_at = self.other_postings.partition_point(|(term, _)| term[0] < TermKind::Word as u8);
        write_postings(&self.other_postings[..words_at], &mut self.writer);
        let mut words = Vec::from_iter(self.terms.all().iter().map(|term| &term.text[..]).zip(&self.words));
        words.sort_unstable_by_key(|(text, _)| *text);
        for (text, postings) in words {
            postings.iter().for_each(|(row, payload)| self.writer.add_posting(row, payload));
            self.writer.end_term(&TermKind::Word.encode_term(0, text));
        }
        write_postings(&self.other_postings[words_at..], &mut self.writer);
        for buffer in self.vectors {
            buffer.finish(step_bytes, &mut self.writer);
        }
        (self.rows > 0).then(|| self.writer.finish(self.length, written))
    }
}

/// Writes sorted postings that have no payload.
fn write_postings(sorted: &[(Term, u32)], writer: &mut SegmentWriter) {
    for postings in sorted.chunk_by(|a, b| a.0 == b.0) {
        postings.iter().for_each(|(_, row)| writer.add_posting(*row, b""));
        writer.end_term(&postings[0].0);
    }
}

/// The vector fields of an index.
pub fn vector_fields(index: &IndexDefinition) -> impl Iterator<Item = VectorField> {
    index.schema.fields.iter().enumerate().filter_map(|(field, definition)| match &definition.kind {
        FieldKind::Vector(options) => Some(VectorField {
            field,
            dimensions: options.dimensions,
            metric: options.metric,
            element: options.element,
            has_lists: options.algorithm != Algorithm::Flat,
            is_in_json: index.document_type() == DocumentType::Json,
        }),
        _ => None,
    })
}

/// Whether a document is oversized even if long values are allowed.
pub(crate) fn is_too_large_to_index(index: &IndexDefinition, field_values: &FieldValues<'_>) -> bool {
    let bytes = indexed_bytes(index, field_values);
    bytes > LONG_VALUES_BYTES_MAX
        || (bytes > INDEXED_BYTES_PER_DOCUMENT_MAX && exceeds_term_limits(index, field_values))
}

/// Whether a document has too many terms, or too long ones. They take most of the memory for building a segment.
fn exceeds_term_limits(index: &IndexDefinition, field_values: &FieldValues<'_>) -> bool {
    let (mut words, mut other_bytes) = (hashbrown::HashSet::<_, foldhash::fast::RandomState>::default(), 0);
    for (at, field) in index.schema.fields.iter().enumerate() {
        match field.kind {
            FieldKind::Text(_) => {
                for text in field_values.texts(at) {
                    for word in word_ranges(text, field_values.language).map(|word| &text[word]) {
                        words.insert(word);
                        if words.len() > DISTINCT_WORDS_MAX || word.len() > INDEXED_BYTES_PER_DOCUMENT_MAX {
                            return true;
                        }
                    }
                }
            }
            FieldKind::Tag(_) | FieldKind::Numeric | FieldKind::Geo => {
                other_bytes +=
                    field_values.values(at).iter().map(|item| indexed_value_bytes(field, item)).sum::<usize>();
            }
            // Each shape has two postings: for its box, and for its presence.
            FieldKind::Shape(_) => {
                other_bytes += 2 * INDEXED_VALUE_OVERHEAD_BYTES * field_values.values(at).len();
            }
            FieldKind::Vector(_) => {}
        }
    }
    other_bytes > INDEXED_BYTES_PER_DOCUMENT_MAX
}

fn indexed_bytes(index: &IndexDefinition, field_values: &FieldValues<'_>) -> usize {
    let fields = index.schema.fields.iter().enumerate();
    fields.flat_map(|(at, field)| field_values.values(at).iter().map(|item| indexed_value_bytes(field, item))).sum()
}

fn indexed_value_bytes(field: &Field, item: &FieldValue<'_>) -> usize {
    match (item, &field.kind) {
        (FieldValue::Text(text), FieldKind::Tag(tag)) if text.len() <= INDEXED_BYTES_PER_DOCUMENT_MAX => {
            INDEXED_VALUE_OVERHEAD_BYTES * (1 + tag.separator.map_or(0, |byte| memchr::memchr_iter(byte, text).count()))
                + text.len()
        }
        (FieldValue::Text(text), _) => INDEXED_VALUE_OVERHEAD_BYTES + text.len(),
        (_, FieldKind::Vector(options)) => INDEXED_VALUE_OVERHEAD_BYTES + options.dimensions,
        _ => INDEXED_VALUE_OVERHEAD_BYTES,
    }
}
