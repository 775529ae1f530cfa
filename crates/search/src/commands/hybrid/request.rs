//! [`Request`]: the arguments of FT.HYBRID, split into clauses. Parsing does not consult the schema.

use bytes::Bytes;

use super::fusion::Fusion;
use super::vector::VectorSubquery;
use crate::arguments::{Arguments, OptionError, uppercase_keyword};
use crate::commands::aggregate::{self, ScoreNames};
use crate::commands::search::RESULTS_MAX;
use crate::error::{Error, excerpt, refuse};
use crate::query::QueryOptions;

pub(super) const YIELD_SCORE_AS: &str = "YIELD_SCORE_AS";

pub(super) struct Request<'a> {
    /// The query of SEARCH.
    pub(super) text: &'a Bytes,
    text_score_name: Option<&'a Bytes>,
    pub(super) vector: VectorSubquery<'a>,
    pub(super) fusion: Fusion<'a>,
    /// The aggregation clauses that follow COMBINE, and the options that the text query and the vector query share.
    pub(super) steps: aggregate::Request<'a>,
}

impl<'a> Request<'a> {
    pub(super) fn parse(all: &'a [Bytes]) -> Result<Request<'a>, Error> {
        aggregate::check_argument_count(all)?;
        let args = &mut Arguments::new(all);
        if args.clone().next_integer().is_ok() && args.next_integer() != Ok(2) {
            return refuse("FT.HYBRID supports only two subqueries");
        }
        if !args.accept("SEARCH") {
            return refuse("SEARCH argument is required");
        }
        let text = args.next_value().map_err(|bad| bad.for_option("SEARCH"))?;
        let (mut options, mut search) = (QueryOptions::default(), ClauseOptions::default());
        options.dialect = 2;
        options.prefers_short_keys = true;
        while !args.accept("VSIM") {
            let Some(word) = args.peek() else { return refuse("VSIM argument is required") };
            if matches!(uppercase_keyword(word).as_str(), "SCORER" | "BM25STD_TANH_FACTOR" | "_MINPREFIX") {
                options.accept_common_option(args)?;
            } else if !search.try_parse_option(args, &[YIELD_SCORE_AS])? {
                return refuse_unknown_argument(word, "SEARCH");
            }
        }
        let (vector, fusion) = (VectorSubquery::parse(args)?, Fusion::parse(args)?);
        let steps = aggregate::Request::parse_hybrid_clauses(args, all.len(), options)?;
        if steps.options.dialect == 1 {
            return refuse("FT.HYBRID requires DIALECT 2 or higher");
        }
        Ok(Request { text, text_score_name: search.get(YIELD_SCORE_AS), vector, fusion, steps })
    }

    pub(super) fn score_names(&self) -> ScoreNames<'a> {
        ScoreNames { fused: self.fusion.score_name, subscores: [self.text_score_name, self.vector.score_name()] }
    }
}

fn refuse_unknown_argument<T>(word: &[u8], clause: &str) -> Result<T, Error> {
    refuse(format!("Unknown argument `{}` in {clause}", excerpt(word)))
}

/// The `NAME value` options of one FT.HYBRID clause. A repeated name is an error.
#[derive(Default)]
pub(super) struct ClauseOptions<'a>(Vec<(&'static str, &'a Bytes)>);

impl<'a> ClauseOptions<'a> {
    /// Consumes the next option and its value if it is among `names`. Returns whether it did.
    pub(super) fn try_parse_option(&mut self, args: &mut Arguments<'a>, names: &[&'static str]) -> Result<bool, Error> {
        let Some(&name) = names.iter().find(|name| args.accept(name)) else { return Ok(false) };
        if self.get(name).is_some() {
            return refuse(format!("Duplicate {name} argument"));
        }
        self.0.push((name, args.next_value().map_err(|bad| bad.for_option(name))?));
        Ok(true)
    }

    /// Parses all of `words` as options of `clause`. Fails for an option that is not among `names`.
    pub(super) fn parse_all(&mut self, clause: &str, words: &'a [Bytes], names: &[&'static str]) -> Result<(), Error> {
        let args = &mut Arguments::new(words);
        while self.try_parse_option(args, names)? {}
        args.peek().map_or(Ok(()), |word| refuse_unknown_argument(word, clause))
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a Bytes> {
        self.0.iter().find(|(own, _)| *own == name).map(|(_, value)| *value)
    }

    fn get_parsed<T>(
        &self,
        name: &str,
        parse: impl Fn(&mut Arguments<'a>) -> Result<T, OptionError>,
    ) -> Result<Option<T>, Error> {
        let parsed = self.get(name).map(|value| parse(&mut Arguments::new(std::slice::from_ref(value))));
        parsed.transpose().map_err(|bad| bad.for_option(name))
    }

    /// Parses the option `name` as a document count, from 1 to [`RESULTS_MAX`].
    pub(super) fn get_result_count(&self, name: &str) -> Result<Option<usize>, Error> {
        match self.get_parsed(name, Arguments::next_positive)? {
            Some(count) if count > RESULTS_MAX => refuse(format!("{name} exceeds maximum of {RESULTS_MAX}")),
            count => Ok(count),
        }
    }

    /// Parses the option `name` as a finite number of at least `min`.
    pub(super) fn get_float_at_least(&self, name: &str, min: f64) -> Result<Option<f64>, Error> {
        self.get_parsed(name, |args| {
            Some(args.next_float()?).filter(|number| (min..=f64::MAX).contains(number)).ok_or(OptionError::Bounds)
        })
    }
}
