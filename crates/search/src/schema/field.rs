//! [`Field`]: the definition of one schema field, parsed from FT.CREATE or FT.ALTER.

use bytes::Bytes;

use super::{FieldMask, Locator, Source, VectorOptions};
use crate::arguments::{Arguments, keyword};
use crate::error::{Error, excerpt, refuse};
use crate::geo::shape::Coordinates;

#[derive(Clone, Debug)]
pub(crate) struct Field {
    /// The field's name in queries: its alias, or else its identifier.
    pub(crate) name: Bytes,
    pub(crate) locator: Locator,
    pub(crate) kind: Kind,
    /// The field's bit in a `FieldMask` if it is an indexed TEXT field; otherwise 0.
    pub(crate) mask: FieldMask,
    pub(crate) sortable: bool,
    /// Whether a sortable field keeps its case for sorting: UNF.
    pub(crate) unnormalized: bool,
    /// False after NOINDEX: no query matches the field.
    pub(crate) indexed: bool,
    pub(crate) indexes_empty: bool,
    pub(crate) indexes_missing: bool,
    /// WITHSUFFIXTRIE. It has no effect on searches, and is only kept for FT.INFO and RDB export.
    pub(crate) has_suffix_trie: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Text(TextOptions),
    Tag(TagOptions),
    Numeric,
    Geo,
    Shape(Coordinates),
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

impl Kind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Kind::Text(_) => "TEXT",
            Kind::Tag(_) => "TAG",
            Kind::Numeric => "NUMERIC",
            Kind::Geo => "GEO",
            Kind::Shape(_) => "GEOSHAPE",
            Kind::Vector(_) => "VECTOR",
        }
    }

    fn parse(source: Source, name: &str, args: &mut Arguments<'_>) -> Result<Kind, Error> {
        let Some(word) = args.next() else { return refuse(format!("Field `{name}` does not have a type")) };
        Ok(match keyword(word).as_str() {
            "TEXT" => Kind::Text(TextOptions { weight: 1.0, stems: true, phonetic: false }),
            "TAG" => {
                Kind::Tag(TagOptions { separator: (source == Source::Hash).then_some(b','), case_sensitive: false })
            }
            "NUMERIC" => Kind::Numeric,
            "GEO" => Kind::Geo,
            "VECTOR" => Kind::Vector(VectorOptions::parse(args)?),
            "GEOSHAPE" => {
                let named =
                    [Coordinates::Flat, Coordinates::Spherical].into_iter().find(|system| args.accept(system.name()));
                Kind::Shape(named.unwrap_or(Coordinates::Spherical))
            }
            _ => return refuse(format!("Invalid field type for field `{name}`")),
        })
    }
}

impl Field {
    /// Parses a field's alias, type and options. The order of options matters: in `a TEXT SORTABLE weight NUMERIC`,
    /// `weight` starts a new field.
    pub(super) fn parse(source: Source, identifier: &Bytes, args: &mut Arguments<'_>) -> Result<Field, Error> {
        let name =
            if args.accept("AS") { args.value().or_else(|_| refuse("AS requires an argument"))? } else { identifier };
        let mut field = Field {
            name: name.clone(),
            locator: Locator::new(source, identifier),
            kind: Kind::parse(source, &excerpt(name), args)?,
            mask: 0,
            sortable: false,
            unnormalized: false,
            indexed: true,
            indexes_empty: false,
            indexes_missing: false,
            has_suffix_trie: false,
        };
        while field.accept_option(args)? {}
        while !matches!(field.kind, Kind::Vector(_)) {
            if args.accept("SORTABLE") {
                field.sortable = true;
                field.unnormalized = args.accept("UNF")
                    || source == Source::Json
                    || matches!(field.kind, Kind::Numeric | Kind::Tag(TagOptions { case_sensitive: true, .. }));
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
        if source == Source::Json && field.locator.path.is_none() {
            return refuse(format!("Invalid JSONPath '{}' in attribute '{}'", excerpt(identifier), excerpt(name)));
        }
        Ok(field)
    }

    /// Parses the next argument if it is an option for this field's type. Returns whether it consumed one.
    fn accept_option(&mut self, args: &mut Arguments<'_>) -> Result<bool, Error> {
        let mut rest = args.clone();
        let Some(word) = rest.next() else { return Ok(false) };
        match (keyword(word).as_str(), &mut self.kind) {
            ("INDEXMISSING", _) => self.indexes_missing = true,
            ("INDEXEMPTY", Kind::Text(_) | Kind::Tag(_)) => self.indexes_empty = true,
            ("WITHSUFFIXTRIE", Kind::Text(_) | Kind::Tag(_)) => self.has_suffix_trie = true,
            ("NOSTEM", Kind::Text(text)) => text.stems = false,
            ("WEIGHT", Kind::Text(text)) => text.weight = rest.float().map_err(|bad| bad.of("weight"))?,
            ("PHONETIC", Kind::Text(text)) => match rest.next().map(|matcher| &matcher[..]) {
                Some(b"dm:en" | b"dm:fr" | b"dm:pt" | b"dm:es") => text.phonetic = true,
                Some(_) => {
                    return refuse(
                        "Matcher Format: <2 chars algorithm>:<2 chars language>. Support algorithms: double metaphone (dm). \
                         Supported languages: English (en), French (fr), Portuguese (pt) and Spanish (es)",
                    );
                }
                None => return refuse("PHONETIC requires an argument"),
            },
            ("CASESENSITIVE", Kind::Tag(tag)) => tag.case_sensitive = true,
            ("SEPARATOR", Kind::Tag(tag)) => match rest.next().map(|separator| &separator[..]) {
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
