//! [`Request`]: the options of FT.SEARCH that order the matches and shape the reply.

use bytes::Bytes;

use super::highlight::HighlightOptions;
use crate::arguments::{Arguments, uppercase_keyword};
use crate::budget::Budget;
use crate::error::{Error, excerpt, refuse, unsupported};
use crate::index::IndexDefinition;
use crate::query::{Query, QueryOptions};

/// The highest offset, and the highest count, of LIMIT, unless MAXSEARCHRESULTS is set.
pub const RESULTS_MAX: usize = 1_000_000;

/// An entry of RETURN.
#[derive(Clone, Copy)]
pub(super) struct ReturnField<'a> {
    pub(super) identifier: &'a Bytes,
    pub(super) name: &'a Bytes,
}

#[derive(Default)]
pub(crate) struct Request<'a> {
    pub(super) offset: usize,
    pub(super) count: usize,
    pub(super) sort_by: Option<&'a Bytes>,
    pub(super) descending: bool,
    pub(super) no_content: bool,
    pub(super) with_scores: bool,
    pub(super) with_payloads: bool,
    pub(super) with_sort_keys: bool,
    /// The fields listed in the RETURN option. Empty if the reply includes the whole document.
    pub(super) returned: Vec<ReturnField<'a>>,
    pub(super) markup: HighlightOptions<'a>,
}

impl<'a> Request<'a> {
    /// Reads the query and all options.
    pub(crate) fn parse(
        index: &IndexDefinition,
        words: &'a [Bytes],
        budget: &dyn Budget,
    ) -> Result<(Request<'a>, Query), Error> {
        budget.spend(200 * words.len())?;
        budget.hold(4 * size_of_val(words))?;
        let mut args = Arguments::new(words);
        let Some(text) = args.next() else { return refuse("No query string provided") };
        let mut request = Request { count: 10, ..Request::default() };
        let mut options = QueryOptions::default();
        while let Some(word) = args.peek() {
            let position = words.len() - args.rest().len();
            if !(options.accept_common_option(&mut args)?
                || options.accept_filter_option(&mut args)?
                || request.accept_option(&mut args, &options)?)
            {
                return refuse(format!("Unknown argument `{}` at position {position} for <main>", excerpt(word)));
            }
        }
        request.offset = request.offset.min(options.reachable_results());
        request.count = request.count.min(options.reachable_results() - request.offset);
        Ok((request, Query::parse(index, text, &options, budget)?))
    }

    /// Parses the next FT.SEARCH option. Returns false if its keyword is not recognized.
    fn accept_option(&mut self, args: &mut Arguments<'a>, options: &QueryOptions) -> Result<bool, Error> {
        match args.next().map(|word| uppercase_keyword(word)).unwrap_or_default().as_str() {
            "NOCONTENT" => self.no_content = true,
            "WITHSCORES" => self.with_scores = true,
            "WITHPAYLOADS" => self.with_payloads = true,
            "WITHSORTKEYS" => self.with_sort_keys = true,
            // Ignored: the total number of matches is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "LIMIT" => self.parse_limit(args, options)?,
            "SORTBY" if self.sort_by.is_some() => return refuse("Multiple SORTBY steps are not allowed"),
            "SORTBY" => {
                self.sort_by = Some(args.next_value().or_else(|_| refuse("Bad SORTBY arguments"))?);
                self.descending = !args.accept("ASC") && args.accept("DESC");
            }
            "RETURN" => self.add_return_fields(args.next_counted_list().map_err(|bad| bad.for_option("RETURN"))?)?,
            "HIGHLIGHT" => self.markup.parse_highlight(args).or_else(|_| refuse("Bad arguments for HIGHLIGHT"))?,
            "SUMMARIZE" => self.markup.parse_summarize(args).or_else(|_| refuse("Bad arguments for SUMMARIZE"))?,
            "FORMAT" if args.accept("STRING") => {}
            "FORMAT" => return unsupported("Only FORMAT STRING is supported"),
            "EXPLAINSCORE" => return unsupported("EXPLAINSCORE is not supported"),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn parse_limit(&mut self, args: &mut Arguments<'_>, options: &QueryOptions) -> Result<(), Error> {
        if args.rest().len() < 2 {
            return refuse("LIMIT requires two arguments");
        }
        let (Ok(offset), Ok(count)) = (args.next_unsigned(), args.next_unsigned()) else {
            return refuse("LIMIT needs two numeric arguments");
        };
        if count == 0 && offset > 0 {
            return refuse("The `offset` of the LIMIT must be 0 when `num` is 0");
        }
        options.check_limit(offset, count, RESULTS_MAX)?;
        self.offset = offset;
        self.count = count;
        Ok(())
    }

    fn add_return_fields(&mut self, words: &'a [Bytes]) -> Result<(), Error> {
        self.no_content |= words.is_empty();
        let mut args = Arguments::new(words);
        while let Some(identifier) = args.next() {
            let Some(name) = (if args.accept("AS") { args.next() } else { Some(identifier) }) else {
                return refuse("RETURN path AS name - must be accompanied with NAME");
            };
            self.returned.push(ReturnField { identifier, name });
        }
        Ok(())
    }
}
