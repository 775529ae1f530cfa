//! Encodes index definitions and dictionaries for an RDB file.

use bytes::Bytes;
use dstore_json::Path;
use dstore_rdb::{ModuleName, ModuleWriter};
use dstore_resp::Reply;

use super::numbers::{self, field, index};
use crate::dictionary::Dictionary;
use crate::error::{Error, refuse};
use crate::index::IndexDefinition;
use crate::schema::{Algorithm, Field, Kind, Source, VectorOptions};
use crate::tokenizer::StopWords;

/// The sentinels that Redis saves where a value does not apply.
const NO_LIFETIME: u64 = (-1000i64).cast_unsigned();
const NO_SORT_POSITION: u64 = u64::MAX;
const NO_TEXT_NUMBER: u64 = 0xFFFF;
/// Redis's default for the initial capacity and block size of a vector index.
const VECTOR_CAPACITY: u64 = 1024;
/// Redis sets MAXTEXTFIELDS automatically on an index with more TEXT fields than this.
const NARROW_MASK_TEXT_FIELDS_MAX: u32 = 32;

/// Checks that an index with these aliases can be written to an RDB file.
///
/// # Errors
///
/// If the index uses a feature that Redis Stack 7.4 lacks.
pub fn check_savable(index: &IndexDefinition, aliases: &[Bytes]) -> Result<(), Error> {
    Writer(ModuleWriter::new(ModuleName::INDEXES, numbers::INDEXES_VERSION)).index(index, aliases)
}

/// Encodes indexes, each with its aliases. The result belongs before the keys of the RDB file.
///
/// # Errors
///
/// As [`check_savable`].
pub fn save_indexes(indexes: &[(IndexDefinition, Vec<Bytes>)]) -> Result<ModuleWriter, Error> {
    let mut writer = Writer(ModuleWriter::new(ModuleName::INDEXES, numbers::INDEXES_VERSION));
    writer.integers([numbers::BEFORE_KEYS, indexes.len() as u64]);
    for (index, aliases) in indexes {
        writer.index(index, aliases)?;
    }
    Ok(writer.0)
}

/// Encodes dictionaries, each with its name. The result belongs after the keys of the RDB file.
///
/// # Errors
///
/// If a name or a term has a zero byte.
pub fn save_dictionaries(dictionaries: &[(Bytes, Dictionary)]) -> Result<ModuleWriter, Error> {
    let mut writer = Writer(ModuleWriter::new(ModuleName::DICTIONARIES, numbers::DICTIONARIES_VERSION));
    writer.integers([numbers::AFTER_KEYS, dictionaries.len() as u64]);
    for (name, dictionary) in dictionaries {
        writer.text(name)?;
        writer.0.integer(dictionary.terms().count() as u64);
        for term in dictionary.terms() {
            writer.text(term)?;
            writer.0.double(1.0);
        }
    }
    Ok(writer.0)
}

fn unsupported<T>(what: &str) -> Result<T, Error> {
    refuse(format!("the format has no place for {what}"))
}

fn number_of(name: &str, names: &str) -> Result<u64, Error> {
    names.split(' ').position(|known| known == name).map_or_else(|| unsupported(name), |position| Ok(position as u64))
}

fn flags<const N: usize>(flags: [(u64, bool); N]) -> u64 {
    flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum()
}

fn index_flags(IndexDefinition { options, schema, synonyms, .. }: &IndexDefinition) -> u64 {
    let any = |test: fn(&Field) -> bool| schema.fields.iter().any(test);
    let has_many_texts =
        options.max_text_fields || schema.text_fields(|_, _| true).count_ones() > NARROW_MASK_TEXT_FIELDS_MAX;
    flags([
        (index::OFFSETS, !options.no_offsets),
        (index::FIELDS, !options.no_fields),
        (index::STOP_WORDS, matches!(options.stop_words, StopWords::Custom(_))),
        (index::FREQUENCIES, !options.no_frequencies),
        (index::HIGHLIGHTS, !options.no_highlights),
        // Redis Stack 7.4 crashes on an index with both NOFIELDS and MAXTEXTFIELDS.
        (index::MANY_TEXT_FIELDS, !options.no_fields && has_many_texts),
        (index::SYNONYMS, !synonyms.is_empty()),
        (index::PHONETIC, any(|it| field_flags(it) & field::PHONETIC != 0)),
        (index::RENAMED_FIELD, any(|it| it.name != it.locator.identifier)),
        (index::VECTOR, any(|it| matches!(it.kind, Kind::Vector(_)))),
        (index::TEXT_SUFFIXES, any(|it| it.has_suffix_trie && matches!(it.kind, Kind::Text(_)))),
        (index::SHAPE, any(|it| matches!(it.kind, Kind::Shape(_)))),
        (index::SKIPS_EMPTY, any(|it| !it.indexes_empty && matches!(it.kind, Kind::Text(_) | Kind::Tag(_)))),
    ])
}

fn field_flags(it: &Field) -> u64 {
    flags([
        (field::SORTABLE, it.sortable),
        (field::NOSTEM, matches!(it.kind, Kind::Text(text) if !text.stems)),
        (field::NOINDEX, !it.indexed),
        (field::PHONETIC, matches!(it.kind, Kind::Text(text) if text.phonetic)),
        (field::UNF, it.unnormalized),
        (field::WITHSUFFIXTRIE, it.has_suffix_trie),
        (field::INDEXEMPTY, it.indexes_empty),
        (field::INDEXMISSING, it.indexes_missing),
    ])
}

struct Writer(ModuleWriter);

impl Writer {
    fn integers<const N: usize>(&mut self, values: [u64; N]) {
        for value in values {
            self.0.integer(value);
        }
    }

    fn text(&mut self, text: &[u8]) -> Result<(), Error> {
        if text.contains(&0) {
            return unsupported("a zero byte in a name or word");
        }
        self.0.string(&[text, b"\0"].concat());
        Ok(())
    }

    /// Writes a count followed by that many strings. An optional string is encoded as a list of zero or one.
    fn texts<'a>(
        &mut self,
        texts: impl IntoIterator<Item = &'a Bytes, IntoIter: ExactSizeIterator>,
    ) -> Result<(), Error> {
        let mut texts = texts.into_iter();
        self.0.integer(texts.len() as u64);
        texts.try_for_each(|text| self.text(text))
    }

    fn index(&mut self, index: &IndexDefinition, aliases: &[Bytes]) -> Result<(), Error> {
        let IndexDefinition { options, schema, synonyms, .. } = index;
        self.text(index.name())?;
        self.integers([index_flags(index), schema.fields.len() as u64]);
        let mut sortable = 0;
        for field in &schema.fields {
            self.field(field, if field.sortable { sortable } else { NO_SORT_POSITION }, schema.source)?;
            sortable += u64::from(field.sortable);
        }
        self.text(if schema.source == Source::Hash { b"HASH" } else { b"JSON" })?;
        self.texts(index.prefixes())?;
        self.texts(options.filter.as_ref().map(|(text, _)| text))?;
        for locator in [&options.language_field, &options.score_field, &options.payload_field] {
            self.texts(locator.as_ref().map(|locator| &locator.identifier))?;
        }
        self.0.double(options.score.into());
        self.0.integer(number_of(options.language.name(), numbers::LANGUAGES)?);
        if let StopWords::Custom(words) = &options.stop_words {
            self.0.integer(words.len() as u64);
            for word in words {
                self.0.string(word);
            }
        }
        if !synonyms.is_empty() {
            self.0.integer(synonyms.len() as u64);
        }
        for (word, groups) in synonyms {
            self.text(word)?;
            self.texts(groups)?;
        }
        self.0.integer(NO_LIFETIME);
        self.texts(aliases)
    }

    fn field(&mut self, field: &Field, sort_position: u64, source: Source) -> Result<(), Error> {
        let identifier = &field.locator.identifier;
        self.text(&field.name)?;
        self.texts((*identifier != field.name).then_some(identifier))?;
        self.integers([1 << number_of(field.kind.name(), numbers::TYPES)?, field_flags(field), sort_position]);
        match &field.kind {
            Kind::Text(text) => {
                self.0.integer(if field.indexed { field.mask.trailing_zeros().into() } else { NO_TEXT_NUMBER });
                self.0.double(text.weight);
            }
            Kind::Tag(tag) if tag.separator == Some(0) => return unsupported("a zero byte as a separator"),
            Kind::Tag(tag) => {
                self.0.integer(if tag.case_sensitive { numbers::CASE_SENSITIVE_TAG } else { numbers::PLAIN_TAG });
                self.0.string(&[tag.separator.unwrap_or(0)]);
            }
            Kind::Numeric | Kind::Geo => {}
            Kind::Shape(coordinates) => self.0.integer(number_of(coordinates.name(), numbers::COORDINATES)?),
            Kind::Vector(vector) => {
                self.vector(vector, source == Source::Json && !Path::parse(identifier)?.is_single())?
            }
        }
        Ok(())
    }

    fn vector(&mut self, vector: &VectorOptions, is_multiple: bool) -> Result<(), Error> {
        let element = number_of(vector.element.name(), numbers::ELEMENTS)?;
        let metric = number_of(vector.metric.name(), numbers::METRICS)?;
        let common = [element, vector.dimensions as u64, metric, is_multiple.into(), VECTOR_CAPACITY];
        let tuned = |option| match vector.tuning.iter().find(|(name, _)| *name == option) {
            Some((_, Reply::Integer(value))) => Ok(value.cast_unsigned()),
            _ => unsupported(&format!("this value of {option}")),
        };
        self.0.integer(vector.blob_bytes() as u64);
        match vector.algorithm {
            Algorithm::Flat => {
                self.0.integer(numbers::FLAT);
                self.integers(common);
                self.0.integer(VECTOR_CAPACITY);
            }
            Algorithm::Hnsw => {
                self.integers(numbers::HNSW);
                self.integers(common);
                self.integers([tuned("M")?, tuned("ef_construction")?, vector.effort as u64]);
            }
            Algorithm::Vamana => return unsupported(vector.algorithm.name()),
        }
        Ok(())
    }
}
