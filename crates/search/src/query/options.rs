//! [`QueryOptions`]: the options that change what a query matches, or its scores.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::tree::{Bound, Interval, Proximity};
use crate::arguments::{Arguments, OptionError, uppercase_keyword};
use crate::error::{Error, excerpt, refuse, unsupported};
use crate::geo::{Circle, Point};
use crate::tokenizer::{Language, Pattern, PatternKind};

/// The default of the setting MINPREFIX, which [`Pattern::matches`] enforces.
const MIN_PREFIX_DEFAULT: usize = 2;
/// The rank at which every page ends, so that arithmetic on offsets and counts cannot overflow. Memory runs out far earlier.
const RANK_MAX: usize = 1 << 31;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scorer {
    Bm25Std,
    Bm25StdNorm,
    Bm25StdTanh,
    Bm25,
    TfIdf,
    TfIdfDocNorm,
    DisMax,
    DocScore,
    Hamming,
}

impl Scorer {
    fn parse(name: &[u8]) -> Result<Scorer, Error> {
        Ok(match name {
            b"BM25STD" => Scorer::Bm25Std,
            b"BM25STD.NORM" => Scorer::Bm25StdNorm,
            b"BM25STD.TANH" => Scorer::Bm25StdTanh,
            b"BM25" => Scorer::Bm25,
            b"TFIDF" => Scorer::TfIdf,
            b"TFIDF.DOCNORM" => Scorer::TfIdfDocNorm,
            b"DISMAX" => Scorer::DisMax,
            b"DOCSCORE" => Scorer::DocScore,
            b"HAMMING" => Scorer::Hamming,
            _ => return refuse(format!("No such scorer {}", excerpt(name))),
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct QueryOptions {
    pub(crate) dialect: u8,
    pub(crate) scorer: Scorer,
    pub(crate) tanh_factor: f64,
    /// PAYLOAD: the bytes that the HAMMING scorer compares with each document's payload.
    pub(crate) payload: Option<Bytes>,
    pub(crate) in_keys: Option<BTreeSet<Bytes>>,
    /// The command's SLOP and INORDER options. They apply to each AND in the query that does not set its own `$slop` or `$inorder`.
    pub(crate) proximity: Proximity,
    /// Whether the shorter key wins a tie in ranking. `doc:9` then precedes `doc:10`, which approximates Redis's
    /// insertion order.
    pub(crate) prefers_short_keys: bool,
    /// The setting MINPREFIX: the minimum length of a prefix, suffix or infix.
    affix_bytes_min: Option<usize>,
    /// The setting MAXSEARCHRESULTS or MAXAGGREGATERESULTS.
    results_max: Option<usize>,
    parameters: BTreeMap<Bytes, Bytes>,
    pub(super) verbatim: bool,
    pub(super) no_stop_words: bool,
    pub(super) language: Option<Language>,
    pub(super) in_fields: Vec<Bytes>,
    pub(super) numeric_filters: Vec<(Bytes, Interval)>,
    pub(super) geo_filters: Vec<(Bytes, Circle)>,
}

impl Default for QueryOptions {
    fn default() -> QueryOptions {
        QueryOptions {
            dialect: 1,
            scorer: Scorer::Bm25Std,
            tanh_factor: 4.0,
            payload: None,
            in_keys: None,
            proximity: Proximity::default(),
            prefers_short_keys: false,
            affix_bytes_min: None,
            results_max: None,
            parameters: BTreeMap::new(),
            verbatim: false,
            no_stop_words: false,
            language: None,
            in_fields: Vec::new(),
            numeric_filters: Vec::new(),
            geo_filters: Vec::new(),
        }
    }
}

impl QueryOptions {
    pub(crate) fn parameter(&self, name: &[u8]) -> Option<&Bytes> {
        self.parameters.get(name)
    }

    /// Checks the arguments of LIMIT against the configured maximum, or against `default_max` if none is configured.
    pub(crate) fn check_limit(&self, offset: usize, count: usize, default_max: usize) -> Result<(), Error> {
        let max = self.results_max.unwrap_or(default_max);
        if count.max(offset) > max {
            return refuse(format!("{} exceeds maximum of {max}", if count > max { "LIMIT" } else { "OFFSET" }));
        }
        Ok(())
    }

    /// The number of top matches that the pages of FT.SEARCH can reach.
    pub(crate) fn reachable_results(&self) -> usize {
        self.results_max.map_or(RANK_MAX, |max| max.min(RANK_MAX))
    }

    /// Applies a configured MINPREFIX to a pattern. Returns `None` for an affix that is too short. An affix that only the default
    /// would reject becomes the equivalent wildcard pattern.
    pub(super) fn apply_min_prefix(&self, pattern: Pattern) -> Option<Pattern> {
        let Some(bytes_min) = self.affix_bytes_min else { return Some(pattern) };
        let (before, after) = match pattern.kind {
            PatternKind::Prefix => ("", "*"),
            PatternKind::Suffix => ("*", ""),
            PatternKind::Infix => ("*", "*"),
            PatternKind::Exact | PatternKind::Wildcard | PatternKind::Fuzzy(_) => return Some(pattern),
        };
        if pattern.text.len() < bytes_min {
            return None;
        }
        if pattern.text.len() >= MIN_PREFIX_DEFAULT {
            return Some(pattern);
        }
        let escape = pattern.text[0].is_ascii_punctuation().then_some(b'\\');
        let text = before.bytes().chain(escape).chain(pattern.text).chain(after.bytes()).collect();
        Some(Pattern { kind: PatternKind::Wildcard, text })
    }

    /// The approximate memory that a clone of the options allocates.
    pub(super) fn clone_heap_bytes(&self) -> usize {
        size_of::<Bytes>()
            * (2 * self.parameters.len() + self.in_fields.len() + self.in_keys.as_ref().map_or(0, BTreeSet::len))
    }

    /// Parses the next option if it is common to FT.SEARCH and FT.AGGREGATE. Returns whether it consumed one.
    pub(crate) fn accept_common_option(&mut self, args: &mut Arguments<'_>) -> Result<bool, Error> {
        let mut rest = args.clone();
        let Some(option) = rest.next().map(|word| uppercase_keyword(word)) else { return Ok(false) };
        let invalid = |bad: OptionError| bad.for_option(&option);
        match option.as_str() {
            "PARAMS" => self.set_parameters(rest.next_counted_list().map_err(invalid)?)?,
            "DIALECT" => match rest.next_unsigned() {
                Ok(dialect @ 1..=4) => self.dialect = dialect as u8,
                Err(OptionError::Missing) => return refuse("Need an argument for DIALECT"),
                _ => return refuse("DIALECT requires a non negative integer >=1 and <= 4"),
            },
            // TIMEOUT is validated but ignored: the CPU budget limits the run time, and results are never partial.
            "TIMEOUT" => match rest.next_unsigned() {
                Ok(_) => {}
                Err(OptionError::Missing) => return refuse("Need argument for TIMEOUT"),
                Err(_) => return refuse("TIMEOUT requires a non negative integer"),
            },
            // The caller passes the cluster's settings as these internal options, ahead of the client's. The first value wins.
            "_MINPREFIX" => _ = self.affix_bytes_min.get_or_insert(rest.next_positive().map_err(invalid)?),
            "_MAXRESULTS" => _ = self.results_max.get_or_insert(rest.next_unsigned().map_err(invalid)?),
            "VERBATIM" => self.verbatim = true,
            "NOSTOPWORDS" => self.no_stop_words = true,
            "INORDER" => self.proximity.in_order = Some(true),
            "SLOP" => self.proximity.slop = rest.next_integer().map_err(invalid)?.try_into().ok(),
            "LANGUAGE" => {
                self.language = Some(Language::parse(rest.next_value().map_err(invalid)?, "No such language")?)
            }
            "EXPANDER" => match uppercase_keyword(rest.next_value().map_err(invalid)?).as_str() {
                "DEFAULT" | "SBSTEM" | "SYNONYM" | "PHONETIC" => {}
                _ => return unsupported("Custom expanders are not supported"),
            },
            "SCORER" => self.scorer = Scorer::parse(rest.next_value().map_err(invalid)?)?,
            "BM25STD_TANH_FACTOR" => self.tanh_factor = rest.next_positive().map_err(invalid)? as f64,
            "PAYLOAD" => self.payload = Some(rest.next_value().map_err(invalid)?.clone()),
            "INKEYS" => self.in_keys = Some(rest.next_counted_list().map_err(invalid)?.iter().cloned().collect()),
            "INFIELDS" => self.in_fields = rest.next_counted_list().map_err(invalid)?.to_vec(),
            _ => return Ok(false),
        }
        *args = rest;
        Ok(true)
    }

    /// Reads FILTER or GEOFILTER of FT.SEARCH, if one is next.
    pub(crate) fn accept_filter_option(&mut self, args: &mut Arguments<'_>) -> Result<bool, Error> {
        if args.accept("FILTER") {
            let (Some(field), Some(low), Some(high)) = (args.next(), args.next(), args.next()) else {
                return refuse("FILTER requires 3 arguments");
            };
            let interval = Interval { low: Bound::parse(low, "lower")?, high: Bound::parse(high, "upper")? };
            self.numeric_filters.push((field.clone(), interval));
        } else if args.accept("GEOFILTER") {
            let [field, _, _, _, unit, ..] = args.rest() else { return refuse("GEOFILTER requires 5 arguments") };
            args.next();
            let mut number = |name| args.next_float().map_err(|bad| bad.for_option(name));
            let centre = Point { longitude: number("<lon>")?, latitude: number("<lat>")? };
            self.geo_filters.push((field.clone(), Circle::new(centre, number("<radius>")?, unit)?));
            args.next();
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn set_parameters(&mut self, words: &[Bytes]) -> Result<(), Error> {
        if !self.parameters.is_empty() {
            return refuse("Multiple PARAMS are not allowed. Parameters can be defined only once");
        }
        let (pairs @ [_, ..], []) = words.as_chunks() else {
            return refuse("Parameters must be specified in PARAM VALUE pairs");
        };
        for [name, value] in pairs {
            if self.parameters.insert(name.clone(), value.clone()).is_some() {
                return refuse(format!("Duplicate parameter `{}`", excerpt(name)));
            }
        }
        Ok(())
    }
}
