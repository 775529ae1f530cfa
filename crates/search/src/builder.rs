//! [`Builder`]: makes a segment from documents. It reads them as the matcher does, so both agree on every term.

use crate::budget::{Budget, Scope};
use crate::documents::Document;
use crate::error::{Error, refuse};
use crate::execute::matcher::{Analyzer, Detail, Terms};
use crate::index::IndexDefinition;
use crate::index::field_values::{Admission, FieldValues, Item};
use crate::schema::values::{Loaded, sort_value};
use crate::schema::{Algorithm, Field, FieldMask, Kind};
use crate::segment::format::{
    self, ALL_FIELDS, Details, KEYS, NORMS, Norms, PRESENT, SortValue, Term, TermKind, item_table, sort_table,
};
use crate::segment::postings::Block;
use crate::segment::{GroupWriter, ListedField, Page, Segment, SegmentWriter};

/// A document with more bytes in its indexed fields is *oversized*: it gets no postings, and each search reads it.
pub const INDEXED_BYTES_MAX: usize = 2 << 20;
/// The overhead that each number, point, tag or string counts towards `INDEXED_BYTES_MAX`, besides its length.
const ITEM_BYTES: usize = 16;
/// The longest text stored in a sort column, for a plain and for a SORTABLE field. SORTBY loads longer texts from their documents.
const SORTED_BYTES_MAX: [usize; 2] = [64, 512];

/// Makes one segment, in memory.
pub struct Builder<'a> {
    index: &'a IndexDefinition,
    budget: &'a dyn Budget,
    analyzer: Analyzer<'a>,
    terms: Terms<'a>,
    /// The postings of each full-text term, by its id in `terms`.
    words: Vec<Block>,
    /// The postings of all other terms (tags, numbers, points, markers), as `(term, row)`.
    others: Vec<(Term, u32)>,
    /// The column values of the row being built, by table number.
    strings: Vec<Vec<u8>>,
    /// One writer of IVF lists for each HNSW or SVS-VAMANA field.
    groups: Vec<GroupWriter>,
    writer: SegmentWriter,
    rows: u32,
    length: u64,
}

impl<'a> Builder<'a> {
    /// Begins a segment in the file with this number.
    ///
    /// # Errors
    ///
    /// If the budget runs out.
    pub fn new(index: &'a IndexDefinition, file: u64, budget: &'a dyn Budget) -> Result<Builder<'a>, Error> {
        let tables = sort_table(index.schema.fields.len());
        Ok(Builder {
            index,
            budget,
            analyzer: Analyzer::new(index, FieldMask::MAX, budget),
            terms: Terms::new(&[], Detail::AllPositions, budget)?,
            words: Vec::new(),
            others: Vec::new(),
            strings: vec![Vec::new(); tables],
            groups: listed_fields(index).map(|listed| GroupWriter::new(listed, 0)).collect(),
            writer: SegmentWriter::new(file, tables),
            rows: 0,
            length: 0,
        })
    }

    /// The indexed size of a document in bytes. A builder's memory is at most a small multiple of the sum over its documents. Many fields may index
    /// one value, so the result can far exceed the document's size.
    pub fn weigh(index: &IndexDefinition, document: Document<'_>, budget: &dyn Budget) -> usize {
        let scope = Scope::new(budget);
        if let Ok(Admission::Indexed(field_values)) = FieldValues::of(index, document, &scope) {
            indexed_bytes(index, &field_values)
        } else {
            0
        }
    }

    /// Adds a document whose key is above all earlier ones. `deadline_ms` is the first time at which it or one of its fields expires.
    ///
    /// # Errors
    ///
    /// If the document is oversized, or the budget ends. [`Builder::add_oversized`] must follow then.
    pub fn add(&mut self, document: Document<'_>, deadline_ms: Option<u64>) -> Result<(), Error> {
        let scope = Scope::new(self.budget);
        match FieldValues::of(self.index, document, &scope)? {
            // The filter may accept a hash once a field has expired.
            Admission::Filtered if deadline_ms.is_none() => return Ok(()),
            Admission::Filtered => self.mark(TermKind::Unlisted, 0),
            Admission::Failed { field, .. } => {
                self.mark(TermKind::Unlisted, 0);
                self.mark(TermKind::Failed, field);
            }
            Admission::ExceedsLimits => {
                self.mark(TermKind::Unlisted, 0);
                self.mark(TermKind::Failed, ALL_FIELDS);
            }
            Admission::Indexed(field_values) => self.read(document, &field_values)?,
        }
        self.others.extend(deadline_ms.map(|ms| (TermKind::Deadline.term(0, &ms.to_be_bytes()), self.rows)));
        self.end_row(document.key);
        Ok(())
    }

    /// Adds the key of a document that could not be read or added.
    pub fn add_oversized(&mut self, key: &[u8]) {
        self.others.truncate(self.others.partition_point(|(_, row)| *row < self.rows));
        self.strings.iter_mut().for_each(Vec::clear);
        self.mark(TermKind::Unlisted, 0);
        self.mark(TermKind::Oversized, 0);
        self.end_row(key);
    }

    fn mark(&mut self, kind: TermKind, field: usize) {
        self.others.push((kind.term(field, b""), self.rows));
    }

    fn end_row(&mut self, key: &[u8]) {
        self.writer.push(KEYS, key);
        for group in &mut self.groups {
            group.push(self.rows, &self.strings[item_table(group.listed.field)]);
        }
        for (table, string) in self.strings.iter_mut().enumerate().skip(NORMS) {
            self.writer.push(table, string);
            string.clear();
        }
        self.rows += 1;
    }

    fn read(&mut self, document: Document<'_>, field_values: &FieldValues<'_>) -> Result<(), Error> {
        if is_oversized(self.index, field_values) {
            return refuse("The document is too large for a segment");
        }
        for (at, field) in self.index.schema.fields.iter().enumerate() {
            self.read_sort_value(at, field, document)?;
            self.read_items(at, field, field_values)?;
        }
        self.terms.clear_postings();
        let length = self.analyzer.read(field_values, &mut self.terms)?;
        // Synonyms give a word any number of terms.
        self.budget.hold(self.terms.postings().map(|(_, posting)| 4 + posting.positions.len()).sum())?;
        self.words.resize_with(self.terms.all().len(), Block::default);
        let mut details = Vec::new();
        for (term, posting) in self.terms.postings() {
            details.clear();
            Details::encode(posting.frequency, posting.fields, &posting.positions, &mut details);
            self.words[term].push(self.rows, &details);
        }
        self.strings[NORMS]
            .extend(Norms { length, frequency_max: self.terms.frequency_max(), score: field_values.score }.encode());
        self.length += u64::from(length);
        Ok(())
    }

    fn read_sort_value(&mut self, at: usize, field: &Field, document: Document<'_>) -> Result<(), Error> {
        let loaded = sort_value(field, document, self.budget)?;
        let value = match &loaded {
            Some(Loaded::Text(text)) if text.len() > SORTED_BYTES_MAX[usize::from(field.sortable)] => {
                SortValue::Unknown
            }
            loaded => loaded.as_ref().map_or(SortValue::Missing, Loaded::as_sort_value),
        };
        value.encode(&mut self.strings[sort_table(at)]);
        Ok(())
    }

    fn read_items(&mut self, at: usize, field: &Field, field_values: &FieldValues<'_>) -> Result<(), Error> {
        let items = &mut self.strings[item_table(at)];
        items.extend((!field_values.is_missing(at)).then_some(PRESENT));
        for item in field_values.items(at) {
            match (item, &field.kind) {
                (&Item::Number(number), _) => {
                    items.extend(number.to_le_bytes());
                    self.others.push((TermKind::Number.of_number(at, number), self.rows));
                }
                (&Item::Point(point), _) => {
                    let mut term = TermKind::Point.of_number(at, point.latitude);
                    term.extend(format::encode_point(point));
                    items.extend(format::encode_point(point));
                    self.others.push((term, self.rows));
                }
                (&Item::Vector(vector), Kind::Vector(options)) => {
                    dstore_vectors::encode(&options.element.numbers(vector), options.metric, items)
                }
                _ => {}
            }
        }
        field_values.for_each_tag(self.index, at, self.budget, |tag| {
            self.others.push((TermKind::Tag.term(at, tag), self.rows));
            Ok(())
        })
    }

    /// Returns the segment, unless it has no rows, and appends its pages to `written`. A vector field gets IVF lists unless its codes are far smaller
    /// than `step_bytes`.
    pub fn finish(mut self, step_bytes: usize, written: &mut Vec<Page>) -> Option<Segment> {
        self.others.sort_unstable_by(|a, b| (&a.0[..], a.1).cmp(&(&b.0[..], b.1)));
        self.others.dedup();
        for postings in self.others.chunk_by(|a, b| a.0 == b.0) {
            postings.iter().for_each(|(_, row)| self.writer.post(*row, b""));
            self.writer.end_term(&postings[0].0);
        }
        let mut words = Vec::from_iter(self.terms.all().iter().map(|term| &term.text[..]).zip(&self.words));
        words.sort_unstable_by_key(|(text, _)| *text);
        for (text, postings) in words {
            postings.iter().for_each(|(row, details)| self.writer.post(row, details));
            self.writer.end_term(&TermKind::Word.term(0, text));
        }
        for group in self.groups {
            if !ListedField::are_few(group.bytes(), step_bytes) {
                self.writer.add_group(group);
            }
        }
        (self.rows > 0).then(|| self.writer.finish(self.length, written))
    }
}

/// The fields of an index that ask for HNSW or SVS-VAMANA.
pub fn listed_fields(index: &IndexDefinition) -> impl Iterator<Item = ListedField> {
    index.schema.fields.iter().enumerate().filter_map(|(field, definition)| match &definition.kind {
        Kind::Vector(options) if options.algorithm != Algorithm::Flat => {
            Some(ListedField { field, dimensions: options.dimensions, metric: options.metric })
        }
        _ => None,
    })
}

/// Whether a document's indexed fields exceed [`INDEXED_BYTES_MAX`].
pub(crate) fn is_oversized(index: &IndexDefinition, field_values: &FieldValues<'_>) -> bool {
    indexed_bytes(index, field_values) > INDEXED_BYTES_MAX
}

fn indexed_bytes(index: &IndexDefinition, field_values: &FieldValues<'_>) -> usize {
    let fields = index.schema.fields.iter().enumerate();
    fields.flat_map(|(at, field)| field_values.items(at).iter().map(|item| size_of_item(field, item))).sum()
}

fn size_of_item(field: &Field, item: &Item<'_>) -> usize {
    match (item, &field.kind) {
        (Item::Text(text), Kind::Tag(tag)) if text.len() <= INDEXED_BYTES_MAX => {
            ITEM_BYTES * (1 + tag.separator.map_or(0, |byte| memchr::memchr_iter(byte, text).count())) + text.len()
        }
        (Item::Text(text), _) => ITEM_BYTES + text.len(),
        (_, Kind::Vector(options)) => ITEM_BYTES + options.dimensions,
        _ => ITEM_BYTES,
    }
}
