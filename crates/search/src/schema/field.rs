//! [`Field`]: the definition of one schema field, parsed from FT.CREATE or FT.ALTER.

use bytes::Bytes;

use super::{DocumentType, FieldLocator, FieldMask, VectorOptions};
use crate::arguments::{Arguments, uppercase_keyword};
use crate::error::{Error, excerpt, refuse};
use crate::geo::shape::CoordinateSystem;

#[derive(Clone, Debug)]
pub(crate) struct Field {
    /// The field's name in queries: its alias, or else its identifier.
    pub(crate) name: Bytes,
    pub(crate) locator: FieldLocator,
    pub(crate) kind: FieldKind,
    /// The field's bit in a `FieldMask` if it is an indexed TEXT field; otherwise 0.
    pub(crate) mask: FieldMask,
    pub(crate) sortable: bool,
    /// Whether the field was declared with UNF, so that SORTBY compares its values without lowercasing them.
    pub(crate) unnormalized: bool,
    /// Whether queries can match the field. This is false if the field was declared with NOINDEX.
    pub(crate) indexed: bool,
    pub(crate) indexes_empty: bool,
    pub(crate) indexes_missing: bool,
    /// WITHSUFFIXTRIE. Searches for a suffix then keep the terms in the cache, sorted by their endings. It changes no result.
    pub(crate) has_suffix_trie: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum FieldKind {
    Text(TextOptions),
    Tag(TagOptions),
    Numeric,
    Geo,
    Shape(CoordinateSystem),
    Vector(VectorOptions),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TextOptions {
    pub(crate) weight: f64,
    pub(crate) stems: bool,
    pub(crate) phonetic: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TagOptions {
    /// The byte that separates tags. With `None`, each string is one tag, and is not trimmed.
    pub(crate) separator: Option<u8>,
    pub(crate) case_sensitive: bool,
}

impl FieldKind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            FieldKind::Text(_) => "TEXT",
            FieldKind::Tag(_) => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Shape(_) => "GEOSHAPE",
            FieldKind::Vector(_) => "VECTOR",
        }
    }

    fn parse(source: DocumentType, name: &str, args: &mut Arguments<'_>) -> Result<FieldKind, Error> {
        let Some(word) = args.next() else { return refuse(format!("Field `{name}` does not have a type")) };
        Ok(match uppercase_keyword(word).as_str() {
            "TEXT" => FieldKind::Text(TextOptions { weight: 1.0, stems: true, phonetic: false }),
            "TAG" => FieldKind::Tag(TagOptions {
                separator: (source == DocumentType::Hash).then_some(b','),
                case_sensitive: false,
            }),
            "NUMERIC" => FieldKind::Numeric,
            "GEO" => FieldKind::Geo,
            "VECTOR" => FieldKind::Vector(VectorOptions::parse(args)?),
            "GEOSHAPE" => {
                let named = [CoordinateSystem::Flat, CoordinateSystem::Spherical]
                    .into_iter()
                    .find(|system| args.accept(system.name()));
                FieldKind::Shape(named.unwrap_or(CoordinateSystem::Spherical))
            }
            _ => return refuse(format!("Invalid field type for field `{name}`")),
        })
    }
}

impl Field {
    /// Parses a field's alias, type and options. The order of options matters: in `a TEXT SORTABLE weight NUMERIC`,
    /// `weight` starts a new field.
    pub(super) fn parse(source: DocumentType, identifier: &Bytes, args: &mut Arguments<'_>) -> Result<Field, Error> {
        let name = if args.accept("AS") {
            args.next_value().or_else(|_| refuse("AS requires an argument"))?
        } else {
            identifier
        };
        let mut field = Field {
            name: name.clone(),
            locator: FieldLocator::new(source, identifier),
            kind: FieldKind::parse(source, &excerpt(name), args)?,
            mask: 0,
            sortable: false,
            unnormalized: false,
            indexed: true,
            indexes_empty: false,
            indexes_missing: false,
            has_suffix_trie: false,
        };
        while field.accept_option(args)? {}
        while !matches!(field.kind, FieldKind::Vector(_)) {
            if args.accept("SORTABLE") {
                field.sortable = true;
                field.unnormalized = args.accept("UNF")
                    || source == DocumentType::Json
                    || matches!(
                        field.kind,
                        FieldKind::Numeric | FieldKind::Tag(TagOptions { case_sensitive: true, .. })
                    );
            } else if args.accept("NOINDEX") {
                field.indexed = false;
            } else {
                break;
            }
        }
        if field.indexes_missing && !field.indexed {
            return refuse(format!(
                "'Field `{}` cannot be defined with both `NOINDEX` and `INDEXMISSING`'",
                excerpt(name)
            ));
        }
        if source == DocumentType::Json && field.locator.path.is_none() {
            return refuse(format!("Invalid JSONPath '{}' in attribute '{}'", excerpt(identifier), excerpt(name)));
        }
        Ok(field)
    }

    /// Parses the next argument if it is an option for this field's type. Returns whether it consumed one.
    fn accept_option(&mut self, args: &mut Arguments<'_>) -> Result<bool, Error> {
        let mut rest = args.clone();
        let Some(word) = rest.next() else { return Ok(false) };
        match (uppercase_keyword(word).as_str(), &mut self.kind) {
            ("INDEXMISSING", _) => self.indexes_missing = true,
            ("INDEXEMPTY", FieldKind::Text(_) | FieldKind::Tag(_)) => self.indexes_empty = true,
            ("WITHSUFFIXTRIE", FieldKind::Text(_) | FieldKind::Tag(_)) => self.has_suffix_trie = true,
            ("NOSTEM", FieldKind::Text(text)) => text.stems = false,
            ("WEIGHT", FieldKind::Text(text)) => {
                text.weight = rest.next_float().map_err(|bad| bad.for_option("weight"))?
            }
            ("PHONETIC", FieldKind::Text(text)) => match rest.next().map(|matcher| &matcher[..]) {
                Some(b"dm:en" | b"dm:fr" | b"dm:pt" | b"dm:es") => text.phonetic = true,
                Some(_) => {
                    return refuse(
                        "Matcher Format: <2 chars algorithm>:<2 chars language>. Support algorithms: double metaphone (dm). \
                         Supported languages: English (en), French (fr), Portuguese (pt) and Spanish (es)",
                    );
                }
                None => return refuse("PHONETIC requires an argument"),
            },
            ("CASESENSITIVE", FieldKind::Tag(tag)) => tag.case_sensitive = true,
            ("SEPARATOR", FieldKind::Tag(tag)) => match rest.next().map(|separator| &separator[..]) {
                Some(&[separator]) => tag.separator = Some(separator),
                Some(other) => {
                    return refuse(format!("Tag separator must be a single character. Got `{}`", excerpt(other)));
                }
                None => return refuse("SEPARATOR requires an argument"),
            },
            _ => return Ok(false),
        }
        *args = rest;
        Ok(true)
    }
}
