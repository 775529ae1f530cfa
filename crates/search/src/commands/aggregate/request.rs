//! [`Request`]: the arguments of FT.AGGREGATE, split into clauses. Parsing does not consult the schema.

use bytes::Bytes;

use super::sort::{Direction, LimitWindow, parse_order};
use crate::arguments::{Arguments, OptionError, uppercase_keyword};
use crate::error::{Error, excerpt, refuse, unsupported};
use crate::query::QueryOptions;

/// The maximum number of arguments of an aggregation. This limit bounds the time needed to split the arguments into clauses.
pub const AGGREGATION_ARGUMENTS_MAX: usize = 16_384;
/// The maximum number of GROUPBY clauses in a request. Each clause can wrap values in lists, so this limit bounds the nesting depth of
/// values and replies.
pub const GROUPBY_CLAUSES_MAX: usize = 8;
/// Redis's cursor defaults. The default idle time is also the maximum.
const CURSOR_DEFAULTS: CursorOptions = CursorOptions { count: 1000, idle_ms_max: 300_000 };

/// The options of WITHCURSOR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorOptions {
    /// The number of rows per page; at least 1.
    pub count: usize,
    /// How long the cursor lives without being read; at most five minutes.
    pub idle_ms_max: u64,
}

#[derive(Default)]
pub(crate) struct Request<'a> {
    pub(super) query: &'a [u8],
    pub(crate) options: QueryOptions,
    pub(super) clauses: Vec<Clause<'a>>,
    pub(crate) cursor: Option<CursorOptions>,
    pub(super) adds_scores: bool,
    /// WITHCOUNT: the total also counts the rows after a LIMIT.
    pub(super) counts_all: bool,
    /// The index in `clauses` of the SORTBY/LIMIT step that follows the last GROUPBY.
    sort_limit_at: Option<usize>,
    groupings: usize,
}

pub(super) enum Clause<'a> {
    LoadAll,
    Load { identifier: Bytes, name: Bytes },
    Apply { expression: &'a Bytes, name: &'a Bytes },
    Filter(&'a Bytes),
    Group { properties: &'a [Bytes], reducers: Vec<ReduceClause<'a>> },
    SortLimit(SortLimit),
}

pub(super) struct ReduceClause<'a> {
    pub(super) function: &'a Bytes,
    pub(super) args: &'a [Bytes],
    pub(super) name: Option<&'a Bytes>,
}

/// A combined sort and limit step. As in Redis, all SORTBY and LIMIT clauses between two GROUPBY clauses merge into one step, which runs at
/// the position of the first merged clause.
#[derive(Default)]
pub(super) struct SortLimit {
    pub(super) order: Option<Vec<(Bytes, Direction)>>,
    pub(super) window: Option<LimitWindow>,
}

/// The name of a property without its optional `@`.
pub(super) fn strip_at_sign(property: &Bytes) -> Bytes {
    property.slice(usize::from(property.starts_with(b"@"))..)
}

pub(super) fn unknown_argument<T>(word: &[u8], position: usize, clause: &str) -> Result<T, Error> {
    refuse(format!("Unknown argument `{}` at position {position} for {clause}", excerpt(word)))
}

pub(crate) fn check_argument_count(all: &[Bytes]) -> Result<(), Error> {
    if all.len() > AGGREGATION_ARGUMENTS_MAX {
        return unsupported(format!("An aggregation is limited to {AGGREGATION_ARGUMENTS_MAX} arguments"));
    }
    Ok(())
}

impl<'a> Request<'a> {
    pub(super) fn parse(all: &'a [Bytes]) -> Result<Request<'a>, Error> {
        check_argument_count(all)?;
        let args = &mut Arguments::new(all);
        let Some(query) = args.next() else { return refuse("No query string provided") };
        let mut request = Request { query, ..Request::default() };
        loop {
            while request.options.accept_common_option(args)? {}
            let Some(word) = args.next() else { return Ok(request) };
            match uppercase_keyword(word).as_str() {
                "SORTBY" => request.parse_sortby(args, false)?,
                "ADDSCORES" => request.adds_scores = true,
                "WITHCOUNT" => request.counts_all = true,
                "WITHOUTCOUNT" => request.counts_all = false,
                name @ ("RETURN" | "SUMMARIZE" | "HIGHLIGHT") => {
                    return refuse(format!("{name} is not supported on FT.AGGREGATE"));
                }
                _ => request.parse_common_clause("FT.AGGREGATE", word, args, all.len())?,
            }
        }
    }

    /// Whether a SORTBY comes before any GROUPBY.
    pub(super) fn sorts_matches(&self) -> bool {
        let first = self.clauses.iter().find(|clause| matches!(clause, Clause::Group { .. } | Clause::SortLimit(_)));
        matches!(first, Some(Clause::SortLimit(SortLimit { order: Some(_), .. })))
    }

    /// Parses the aggregation clauses that end FT.HYBRID. `count` is the command's total number of arguments, for positions in errors.
    pub(crate) fn parse_hybrid_clauses(
        args: &mut Arguments<'a>,
        count: usize,
        options: QueryOptions,
    ) -> Result<Request<'a>, Error> {
        let mut request = Request { options, ..Request::default() };
        let (mut has_sortby, mut has_nosort) = (false, false);
        while let Some(word) = args.peek() {
            let name = uppercase_keyword(word);
            if matches!(name.as_str(), "PARAMS" | "TIMEOUT" | "DIALECT") {
                request.options.accept_common_option(args)?;
                continue;
            }
            args.next();
            match name.as_str() {
                "SORTBY" => {
                    has_sortby = true;
                    request.parse_sortby(args, true)?;
                }
                "NOSORT" => has_nosort = true,
                "EXPLAINSCORE" => return unsupported("EXPLAINSCORE is not supported"),
                _ => request.parse_common_clause("FT.HYBRID", word, args, count)?,
            }
        }
        if has_sortby && has_nosort {
            return refuse("NOSORT is not allowed with SORTBY");
        }
        if request.cursor.is_none() {
            request.ensure_sort_limit().window.get_or_insert(LimitWindow::SORT_DEFAULT);
        }
        Ok(request)
    }

    /// Parses the rest of a clause that FT.AGGREGATE and FT.HYBRID share. `count` is the command's total number of arguments.
    fn parse_common_clause(
        &mut self,
        command: &str,
        word: &[u8],
        args: &mut Arguments<'a>,
        count: usize,
    ) -> Result<(), Error> {
        match uppercase_keyword(word).as_str() {
            "LOAD" => self.parse_load(args)?,
            "APPLY" => self.parse_apply(args)?,
            "FILTER" => {
                self.clauses.push(Clause::Filter(args.next_value().map_err(|bad| bad.for_option("APPLY/FILTER"))?))
            }
            "GROUPBY" => self.parse_groupby(args)?,
            "LIMIT" => {
                let window = LimitWindow::parse(args)?;
                self.options.check_limit(window.offset, window.count, usize::MAX)?;
                self.ensure_sort_limit().window = Some(window);
            }
            "WITHCURSOR" => self.cursor = Some(parse_cursor(args)?),
            "FORMAT" if args.accept("STRING") => {}
            "FORMAT" => return unsupported(format!("{command} supports only FORMAT STRING")),
            _ => return unknown_argument(word, count - args.rest().len() - 1, "<main>"),
        }
        Ok(())
    }

    fn parse_load(&mut self, args: &mut Arguments<'a>) -> Result<(), Error> {
        if self.groupings > 0 {
            return refuse("LOAD cannot be applied after projectors or reducers");
        }
        if args.accept("*") {
            self.clauses.push(Clause::LoadAll);
            return Ok(());
        }
        let mut fields = Arguments::new(args.next_counted_list().map_err(|bad| bad.for_option("LOAD"))?);
        while let Some(identifier) = fields.next().map(strip_at_sign) {
            let name = if fields.accept("AS") { fields.next().cloned() } else { Some(identifier.clone()) };
            let Some(name) = name else { return refuse("LOAD path AS name - must be accompanied with NAME") };
            self.clauses.push(Clause::Load { identifier, name });
        }
        Ok(())
    }

    fn parse_apply(&mut self, args: &mut Arguments<'a>) -> Result<(), Error> {
        let expression = args.next_value().map_err(|bad| bad.for_option("APPLY/FILTER"))?;
        let name =
            if args.accept("AS") { args.next_value().or_else(|_| refuse("AS needs argument"))? } else { expression };
        self.clauses.push(Clause::Apply { expression, name });
        Ok(())
    }

    fn parse_groupby(&mut self, args: &mut Arguments<'a>) -> Result<(), Error> {
        if self.groupings == GROUPBY_CLAUSES_MAX {
            return unsupported(format!("An aggregation is limited to {GROUPBY_CLAUSES_MAX} GROUPBY steps"));
        }
        let properties = args.next_counted_list().map_err(|bad| bad.for_option("GROUPBY"))?;
        if let Some(name) = properties.iter().find(|name| !name.starts_with(b"@")) {
            return refuse(format!(
                "Bad arguments for GROUPBY: Unknown property `{0}`. Did you mean `@{0}`?",
                excerpt(name)
            ));
        }
        let mut reducers = Vec::new();
        while args.accept("REDUCE") {
            let function = args.next_value().map_err(|bad| bad.for_option("REDUCE"))?;
            let counted = args.next_counted_list().map_err(|bad| bad.for_option(&excerpt(function)))?;
            let name = args.accept("AS").then(|| args.next_value()).transpose().map_err(|bad| bad.for_option("AS"))?;
            reducers.push(ReduceClause { function, args: counted, name });
        }
        self.clauses.push(Clause::Group { properties, reducers });
        self.groupings += 1;
        self.sort_limit_at = None;
        Ok(())
    }

    fn parse_sortby(&mut self, args: &mut Arguments<'a>, takes_bare_names: bool) -> Result<(), Error> {
        let sort_limit = self.ensure_sort_limit();
        if sort_limit.order.is_some() {
            return refuse("Multiple SORTBY steps are not allowed. Sort multiple fields in a single step");
        }
        sort_limit.order = Some(parse_order(args, takes_bare_names)?);
        if args.accept("MAX") {
            let max = args.next_unsigned().map_err(|_| OptionError::Type.for_option("MAX"))?;
            sort_limit.window.get_or_insert(LimitWindow::SORT_DEFAULT).count =
                if max == 0 { LimitWindow::SORT_DEFAULT.count } else { max };
        }
        Ok(())
    }

    fn ensure_sort_limit(&mut self) -> &mut SortLimit {
        let at = *self.sort_limit_at.get_or_insert_with(|| {
            self.clauses.push(Clause::SortLimit(SortLimit::default()));
            self.clauses.len() - 1
        });
        let Clause::SortLimit(sort_limit) = &mut self.clauses[at] else { unreachable!("clauses do not move") };
        sort_limit
    }
}

fn parse_cursor(args: &mut Arguments<'_>) -> Result<CursorOptions, Error> {
    let mut options = CURSOR_DEFAULTS;
    loop {
        if args.accept("COUNT") {
            options.count = args.next_positive().map_err(|bad| bad.for_option("COUNT"))?;
        } else if args.accept("MAXIDLE") {
            let idle_ms = args.next_positive().map_err(|bad| bad.for_option("MAXIDLE"))?;
            options.idle_ms_max = CURSOR_DEFAULTS.idle_ms_max.min(idle_ms as u64);
        } else {
            return Ok(options);
        }
    }
}
