//! Encodes index definitions and dictionaries for an RDB file.

use bytes::Bytes;
use dstore_json::Path;
use dstore_rdb::{ModuleName, ModuleWriter};
use dstore_resp::Reply;

use super::numbers::{self, field, index};
use crate::dictionary::Dictionary;
use crate::error::{Error, refuse};
use crate::index::IndexDefinition;
use crate::schema::{Algorithm, DocumentType, Field, FieldKind, VectorOptions};
use crate::tokenizer::StopWords;

/// The sentinels that Redis saves where a value does not apply.
const NO_INDEX_TTL: u64 = (-1000i64).cast_unsigned();
const NO_SORT_POSITION: u64 = u64::MAX;
const NO_TEXT_FIELD_ID: u64 = 0xFFFF;
/// Redis's default for the initial capacity and block size of a vector index.
const VECTOR_INDEX_INITIAL_CAPACITY: u64 = 1024;
/// Redis sets MAXTEXTFIELDS automatically on an index with more TEXT fields than this.
const DEFAULT_TEXT_FIELDS_MAX: u32 = 32;

/// Checks that an index with these aliases can be written to an RDB file.
///
/// # Errors
///
/// If the index uses a feature that Redis Stack 7.4 lacks.
pub fn check_rdb_can_store_index(index: &IndexDefinition, aliases: &[Bytes]) -> Result<(), Error> {
    Writer(ModuleWriter::new(ModuleName::INDEXES, numbers::INDEX_ENCODING_VERSION)).write_index(index, aliases)
}

/// Encodes index definitions and their aliases for an RDB file. The caller must write the result before the file's keys.
///
/// # Errors
///
/// If an index uses a feature that Redis Stack 7.4 lacks.
pub fn save_indexes(indexes: &[(IndexDefinition, Vec<Bytes>)]) -> Result<ModuleWriter, Error> {
    let mut writer = Writer(ModuleWriter::new(ModuleName::INDEXES, numbers::INDEX_ENCODING_VERSION));
    writer.write_integers([numbers::AUX_BEFORE_KEYS, indexes.len() as u64]);
    for (index, aliases) in indexes {
        writer.write_index(index, aliases)?;
    }
    Ok(writer.0)
}

/// Encodes named dictionaries for an RDB file. The caller must write the result after the file's keys.
///
/// # Errors
///
/// If a name or a term has a zero byte.
pub fn save_dictionaries(dictionaries: &[(Bytes, Dictionary)]) -> Result<ModuleWriter, Error> {
    let mut writer = Writer(ModuleWriter::new(ModuleName::DICTIONARIES, numbers::DICTIONARY_ENCODING_VERSION));
    writer.write_integers([numbers::AUX_AFTER_KEYS, dictionaries.len() as u64]);
    for (name, dictionary) in dictionaries {
        writer.write_c_string(name)?;
        writer.0.integer(dictionary.terms().count() as u64);
        for term in dictionary.terms() {
            writer.write_c_string(term)?;
            writer.0.double(1.0);
        }
    }
    Ok(writer.0)
}

fn refuse_unsupported_feature<T>(what: &str) -> Result<T, Error> {
    refuse(format!("the format has no place for {what}"))
}

fn enum_code_of(name: &str, names: &str) -> Result<u64, Error> {
    names
        .split(' ')
        .position(|known| known == name)
        .map_or_else(|| refuse_unsupported_feature(name), |position| Ok(position as u64))
}

fn combine_flags<const N: usize>(flags: [(u64, bool); N]) -> u64 {
    flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum()
}

fn index_flags(IndexDefinition { options, schema, synonyms, .. }: &IndexDefinition) -> u64 {
    let any = |test: fn(&Field) -> bool| schema.fields.iter().any(test);
    let has_many_texts =
        options.max_text_fields || schema.text_field_mask(|_, _| true).count_ones() > DEFAULT_TEXT_FIELDS_MAX;
    combine_flags([
        (index::STORES_TERM_OFFSETS, !options.no_offsets),
        (index::STORES_FIELD_MASKS, !options.no_fields),
        (index::HAS_CUSTOM_STOP_WORDS, matches!(options.stop_words, StopWords::Custom(_))),
        (index::STORES_FREQUENCIES, !options.no_frequencies),
        (index::STORES_HIGHLIGHT_OFFSETS, !options.no_highlights),
        // Redis Stack 7.4 crashes on an index with both NOFIELDS and MAXTEXTFIELDS.
        (index::MANY_TEXT_FIELDS, !options.no_fields && has_many_texts),
        (index::HAS_SYNONYMS, !synonyms.is_empty()),
        (index::HAS_PHONETIC_FIELD, any(|it| field_flags(it) & field::PHONETIC != 0)),
        (index::HAS_FIELD_ALIAS, any(|it| it.name != it.locator.identifier)),
        (index::HAS_VECTOR_FIELD, any(|it| matches!(it.kind, FieldKind::Vector(_)))),
        (index::HAS_SUFFIX_TRIE, any(|it| it.has_suffix_trie && matches!(it.kind, FieldKind::Text(_)))),
        (index::HAS_GEOSHAPE_FIELD, any(|it| matches!(it.kind, FieldKind::Shape(_)))),
        (
            index::HAS_FIELD_WITHOUT_INDEXEMPTY,
            any(|it| !it.indexes_empty && matches!(it.kind, FieldKind::Text(_) | FieldKind::Tag(_))),
        ),
    ])
}

fn field_flags(it: &Field) -> u64 {
    combine_flags([
        (field::SORTABLE, it.sortable),
        (field::NOSTEM, matches!(it.kind, FieldKind::Text(text) if !text.stems)),
        (field::NOINDEX, !it.indexed),
        (field::PHONETIC, matches!(it.kind, FieldKind::Text(text) if text.phonetic)),
        (field::UNF, it.unnormalized),
        (field::WITHSUFFIXTRIE, it.has_suffix_trie),
        (field::INDEXEMPTY, it.indexes_empty),
        (field::INDEXMISSING, it.indexes_missing),
    ])
}

struct Writer(ModuleWriter);

impl Writer {
    fn write_integers<const N: usize>(&mut self, values: [u64; N]) {
        for value in values {
            self.0.integer(value);
        }
    }

    fn write_c_string(&mut self, text: &[u8]) -> Result<(), Error> {
        if text.contains(&0) {
            return refuse_unsupported_feature("a zero byte in a name or word");
        }
        self.0.string(&[text, b"\0"].concat());
        Ok(())
    }

    /// Writes a count followed by that many strings. An optional string is encoded as a list of zero or one.
    fn write_c_string_list<'a>(
        &mut self,
        texts: impl IntoIterator<Item = &'a Bytes, IntoIter: ExactSizeIterator>,
    ) -> Result<(), Error> {
        let mut texts = texts.into_iter();
        self.0.integer(texts.len() as u64);
        texts.try_for_each(|text| self.write_c_string(text))
    }

    fn write_index(&mut self, index: &IndexDefinition, aliases: &[Bytes]) -> Result<(), Error> {
        let IndexDefinition { options, schema, synonyms, .. } = index;
        self.write_c_string(index.name())?;
        self.write_integers([index_flags(index), schema.fields.len() as u64]);
        let mut sortable = 0;
        for field in &schema.fields {
            self.write_field(field, if field.sortable { sortable } else { NO_SORT_POSITION }, schema.source)?;
            sortable += u64::from(field.sortable);
        }
        self.write_c_string(if schema.source == DocumentType::Hash { b"HASH" } else { b"JSON" })?;
        self.write_c_string_list(index.prefixes())?;
        self.write_c_string_list(options.filter.as_ref().map(|(text, _)| text))?;
        for locator in [&options.language_field, &options.score_field, &options.payload_field] {
            self.write_c_string_list(locator.as_ref().map(|locator| &locator.identifier))?;
        }
        self.0.double(options.score.into());
        self.0.integer(enum_code_of(options.language.name(), numbers::LANGUAGES)?);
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
            self.write_c_string(word)?;
            self.write_c_string_list(groups)?;
        }
        self.0.integer(NO_INDEX_TTL);
        self.write_c_string_list(aliases)
    }

    fn write_field(&mut self, field: &Field, sort_position: u64, source: DocumentType) -> Result<(), Error> {
        let identifier = &field.locator.identifier;
        self.write_c_string(&field.name)?;
        self.write_c_string_list((*identifier != field.name).then_some(identifier))?;
        self.write_integers([
            1 << enum_code_of(field.kind.name(), numbers::FIELD_TYPES)?,
            field_flags(field),
            sort_position,
        ]);
        match &field.kind {
            FieldKind::Text(text) => {
                self.0.integer(if field.indexed { field.mask.trailing_zeros().into() } else { NO_TEXT_FIELD_ID });
                self.0.double(text.weight);
            }
            FieldKind::Tag(tag) if tag.separator == Some(0) => {
                return refuse_unsupported_feature("a zero byte as a separator");
            }
            FieldKind::Tag(tag) => {
                self.0.integer(if tag.case_sensitive {
                    numbers::CASE_SENSITIVE_TAG_FLAGS
                } else {
                    numbers::DEFAULT_TAG_FLAGS
                });
                self.0.string(&[tag.separator.unwrap_or(0)]);
            }
            FieldKind::Numeric | FieldKind::Geo => {}
            FieldKind::Shape(coordinates) => {
                self.0.integer(enum_code_of(coordinates.name(), numbers::COORDINATE_SYSTEMS)?)
            }
            FieldKind::Vector(vector) => self
                .write_vector_options(vector, source == DocumentType::Json && !Path::parse(identifier)?.is_single())?,
        }
        Ok(())
    }

    fn write_vector_options(&mut self, vector: &VectorOptions, is_multiple: bool) -> Result<(), Error> {
        let element = enum_code_of(vector.element.name(), numbers::VECTOR_ELEMENT_TYPES)?;
        let metric = enum_code_of(vector.metric.name(), numbers::DISTANCE_METRICS)?;
        let common = [element, vector.dimensions as u64, metric, is_multiple.into(), VECTOR_INDEX_INITIAL_CAPACITY];
        let tuned = |option| match vector.tuning.iter().find(|(name, _)| *name == option) {
            Some((_, Reply::Integer(value))) => Ok(value.cast_unsigned()),
            _ => refuse_unsupported_feature(&format!("this value of {option}")),
        };
        self.0.integer(vector.blob_bytes() as u64);
        match vector.algorithm {
            Algorithm::Flat => {
                self.0.integer(numbers::FLAT_ALGORITHM_CODE);
                self.write_integers(common);
                self.0.integer(VECTOR_INDEX_INITIAL_CAPACITY);
            }
            Algorithm::Hnsw => {
                self.write_integers(numbers::HNSW_ALGORITHM_CODES);
                self.write_integers(common);
                self.write_integers([tuned("M")?, tuned("ef_construction")?, vector.effort as u64]);
            }
            Algorithm::Vamana => return refuse_unsupported_feature(vector.algorithm.name()),
        }
        Ok(())
    }
}
