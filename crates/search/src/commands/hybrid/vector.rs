//! [`VectorSubquery`]: FT.HYBRID's vector similarity clause, VSIM.
//!
//! The clause becomes a query with KNN or VECTOR_RANGE, so that it is checked and run as in FT.SEARCH.

use bytes::Bytes;
use dstore_vectors::Metric;

use super::request::{ClauseOptions, YIELD_SCORE_AS};
use crate::arguments::{Arguments, OptionError, uppercase_keyword};
use crate::budget::Budget;
use crate::error::{Error, excerpt, refuse};
use crate::index::IndexDefinition;
use crate::numbers::parse_integer;
use crate::query::{Condition, Proximity, Query, QueryOptions};
use crate::schema::FieldKind;

/// Redis's default for K.
const KNN_K_DEFAULT: usize = 10;
const FILTER_OPTION_NAMES: [&str; 2] = ["POLICY", "BATCH_SIZE"];

pub(super) struct VectorSubquery<'a> {
    field: &'a [u8],
    parameter: &'a [u8],
    /// The query text after FILTER, which restricts the documents that the vector search may return.
    pub(super) filter: Option<&'a Bytes>,
    /// The clause's options. They contain RADIUS if and only if the clause uses RANGE.
    settings: ClauseOptions<'a>,
}

impl<'a> VectorSubquery<'a> {
    /// Parses the arguments after VSIM. Only the first FILTER is a pre-filter; a second one belongs to the aggregation pipeline.
    pub(super) fn parse(args: &mut Arguments<'a>) -> Result<VectorSubquery<'a>, Error> {
        let Some(field) = args.next().and_then(|word| word.strip_prefix(b"@")) else {
            return refuse("VSIM requires the name of a field, with `@` before it");
        };
        let Some(parameter) = args.next().and_then(|word| word.strip_prefix(b"$")) else {
            return refuse("VSIM requires the name of a parameter, with `$` before it");
        };
        let mut settings = ClauseOptions::default();
        if args.accept("KNN") {
            let words = args.next_counted_list().map_err(|bad| bad.for_option("KNN"))?;
            settings.parse_all("KNN", words, &["K", "EF_RUNTIME", "SHARD_K_RATIO", YIELD_SCORE_AS])?;
        } else if args.accept("RANGE") {
            settings.parse_all(
                "RANGE",
                args.next_counted_list().map_err(|bad| bad.for_option("RANGE"))?,
                &["RADIUS", "EPSILON", YIELD_SCORE_AS],
            )?;
            settings.get("RADIUS").ok_or_else(|| OptionError::Missing.for_option("RADIUS"))?;
        }
        while settings.try_parse_option(args, &["SHARD_K_RATIO", YIELD_SCORE_AS])? {}
        let filter = args.accept("FILTER").then(|| parse_filter(args, &mut settings)).transpose()?;
        settings.try_parse_option(args, &[YIELD_SCORE_AS])?;
        Ok(VectorSubquery { field, parameter, filter, settings })
    }

    pub(super) fn score_name(&self) -> Option<&'a Bytes> {
        self.settings.get(YIELD_SCORE_AS)
    }

    pub(super) fn metric(&self, index: &IndexDefinition) -> Result<Metric, Error> {
        match index.schema.field(self.field).map(|field| &field.kind) {
            Some(FieldKind::Vector(options)) => Ok(options.metric),
            Some(_) => refuse(format!("Expected a VECTOR field `{}`", excerpt(self.field))),
            None => refuse(format!("Unknown field `{}`", excerpt(self.field))),
        }
    }

    /// Builds the query for FT.HYBRID's VSIM clause. Each match must have exactly one named vector distance, so `filter` must not produce a
    /// distance of its own.
    pub(super) fn build_query(
        &self,
        index: &IndexDefinition,
        filter: Option<Query>,
        window: usize,
        options: &QueryOptions,
        budget: &dyn Budget,
    ) -> Result<Query, Error> {
        let Some(blob) = options.parameter(self.parameter) else {
            return refuse(format!("No such parameter `{}`", excerpt(self.parameter)));
        };
        let mut own = QueryOptions::default();
        own.dialect = options.dialect;
        own.prefers_short_keys = options.prefers_short_keys;
        own.accept_common_option(&mut Arguments::new(&["PARAMS".into(), "2".into(), "vector".into(), blob.clone()]))?;
        let mut query = Query::parse(index, &self.format_query_text(window)?, &own, budget)?;
        if let Some(Query { root, probes, .. }) = filter {
            query.probes = probes;
            query.root = match query.nearest {
                Some(_) => root,
                None => Condition::And(vec![root, query.root], Proximity::default()).into(),
            };
        }
        Ok(query)
    }

    /// Builds the vector query's text, without its filter. Values are parsed and formatted again,
    /// so that no argument can change the query's structure.
    fn format_query_text(&self, window: usize) -> Result<Vec<u8>, Error> {
        let mut field = vec![b'@'];
        for &byte in self.field {
            field.extend((byte.is_ascii_punctuation() || byte.is_ascii_whitespace()).then_some(b'\\'));
            field.push(byte);
        }
        let attributes = self.format_attributes()?;
        if let Some(radius) = self.settings.get_float_at_least("RADIUS", 0.0)? {
            if FILTER_OPTION_NAMES.iter().any(|name| self.settings.get(name).is_some()) {
                return refuse("POLICY and BATCH_SIZE require KNN");
            }
            return Ok([field, format!(":[VECTOR_RANGE {radius} $vector]=>{{{attributes}}}").into()].concat());
        }
        // The query parser accepts HYBRID_POLICY only with a filter. Use a dummy filter, which `build_query` replaces with the real one.
        let stand_in = if self.filter.is_some() { "'filter'" } else { "*" };
        let count = self.settings.get_result_count("K")?.unwrap_or(KNN_K_DEFAULT).min(window);
        Ok([format!("{stand_in}=>[KNN {count} ").into(), field, format!(" $vector]=>{{{attributes}}}").into()].concat())
    }

    fn format_attributes(&self) -> Result<String, Error> {
        let mut text = String::from("$YIELD_DISTANCE_AS: __vsim_distance");
        for name in ["EF_RUNTIME", "BATCH_SIZE", "EPSILON", "SHARD_K_RATIO"] {
            text.extend(self.settings.get_float_at_least(name, 0.0)?.map(|number| format!("; ${name}: {number}")));
        }
        text += match self.settings.get("POLICY").map(|word| uppercase_keyword(word)).as_deref() {
            None => "",
            Some("ADHOC" | "ADHOC_BF") => "; $HYBRID_POLICY: ADHOC_BF",
            Some("BATCHES") => "; $HYBRID_POLICY: BATCHES",
            Some(_) => return Err(OptionError::Unknown.for_option("POLICY")),
        };
        Ok(text)
    }
}

/// Parses FILTER's query and options, with or without a leading argument count.
fn parse_filter<'a>(args: &mut Arguments<'a>, settings: &mut ClauseOptions<'a>) -> Result<&'a Bytes, Error> {
    let is_counted = args.peek().is_some_and(|word| parse_integer(word).is_some());
    let words = if is_counted { args.next_counted_list() } else { args.next_value().map(std::slice::from_ref) };
    let (query, rest) = words
        .and_then(|words| words.split_first().ok_or(OptionError::Missing))
        .map_err(|bad| bad.for_option("FILTER"))?;
    settings.parse_all("FILTER", rest, &FILTER_OPTION_NAMES)?;
    while settings.try_parse_option(args, &FILTER_OPTION_NAMES)? {}
    Ok(query)
}
