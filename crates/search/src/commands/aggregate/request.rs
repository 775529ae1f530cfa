//! [`Request`]: the arguments of FT.AGGREGATE, split into clauses. Parsing does not consult the schema.

use bytes::Bytes;

use super::sort::{Direction, Window, parse_order};
use crate::arguments::{Arguments, OptionError, keyword};
use crate::error::{Error, excerpt, refuse};
use crate::query::QueryOptions;

/// The most arguments of an aggregation. It bounds the time to split them into clauses.
pub const AGGREGATION_ARGUMENTS_MAX: usize = 16_384;
/// The most GROUPBY clauses. Each can wrap values in lists, so this bounds the depth of values and replies.
pub const GROUPINGS_MAX: usize = 8;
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

/// As in Redis, all SORTBY and LIMIT clauses between two groupings are one step, at the place of the first.
#[derive(Default)]
pub(super) struct SortLimit {
    pub(super) order: Option<Vec<(Bytes, Direction)>>,
    pub(super) window: Option<Window>,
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
        return refuse(format!("An aggregation is limited to {AGGREGATION_ARGUMENTS_MAX} arguments"));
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
            while request.options.accept(args)? {}
            let Some(word) = args.next() else { return Ok(request) };
            match keyword(word).as_str() {
                "SORTBY" => request.sort(args, false)?,
                "ADDSCORES" => request.adds_scores = true,
                "WITHCOUNT" => request.counts_all = true,
                "WITHOUTCOUNT" => request.counts_all = false,
                name @ ("RETURN" | "SUMMARIZE" | "HIGHLIGHT") => {
                    return refuse(format!("{name} is not supported on FT.AGGREGATE"));
                }
                _ => request.common_clause("FT.AGGREGATE", word, args, all.len())?,
            }
        }
    }

    /// Parses the aggregation clauses that end FT.HYBRID. `count` is the command's total number of arguments, for positions in errors.
    pub(crate) fn parse_for_ranking(
        args: &mut Arguments<'a>,
        count: usize,
        options: QueryOptions,
    ) -> Result<Request<'a>, Error> {
        let mut request = Request { options, ..Request::default() };
        let (mut has_sortby, mut has_nosort) = (false, false);
        while let Some(word) = args.peek() {
            let name = keyword(word);
            if matches!(name.as_str(), "PARAMS" | "TIMEOUT" | "DIALECT") {
                request.options.accept(args)?;
                continue;
            }
            args.next();
            match name.as_str() {
                "SORTBY" => {
                    has_sortby = true;
                    request.sort(args, true)?;
                }
                "NOSORT" => has_nosort = true,
                "EXPLAINSCORE" => return refuse("EXPLAINSCORE is not supported"),
                _ => request.common_clause("FT.HYBRID", word, args, count)?,
            }
        }
        if has_sortby && has_nosort {
            return refuse("NOSORT is not allowed with SORTBY");
        }
        if request.cursor.is_none() {
            request.sort_limit().window.get_or_insert(Window::SORT_DEFAULT);
        }
        Ok(request)
    }

    /// Parses the rest of a clause that FT.AGGREGATE and FT.HYBRID share. `count` is the command's total number of arguments.
    fn common_clause(
        &mut self,
        command: &str,
        word: &[u8],
        args: &mut Arguments<'a>,
        count: usize,
    ) -> Result<(), Error> {
        match keyword(word).as_str() {
            "LOAD" => self.load(args)?,
            "APPLY" => self.apply(args)?,
            "FILTER" => self.clauses.push(Clause::Filter(args.value().map_err(|bad| bad.of("APPLY/FILTER"))?)),
            "GROUPBY" => self.group(args)?,
            "LIMIT" => self.sort_limit().window = Some(Window::parse(args)?),
            "WITHCURSOR" => self.cursor = Some(parse_cursor(args)?),
            "FORMAT" if args.accept("STRING") => {}
            "FORMAT" => return refuse(format!("{command} supports only FORMAT STRING")),
            _ => return unknown_argument(word, count - args.rest().len() - 1, "<main>"),
        }
        Ok(())
    }

    fn load(&mut self, args: &mut Arguments<'a>) -> Result<(), Error> {
        if self.groupings > 0 {
            return refuse("LOAD cannot be applied after projectors or reducers");
        }
        if args.accept("*") {
            self.clauses.push(Clause::LoadAll);
            return Ok(());
        }
        let mut fields = Arguments::new(args.counted().map_err(|bad| bad.of("LOAD"))?);
        while let Some(identifier) = fields.next().map(strip_at_sign) {
            let name = if fields.accept("AS") { fields.next().cloned() } else { Some(identifier.clone()) };
            let Some(name) = name else { return refuse("LOAD path AS name - must be accompanied with NAME") };
            self.clauses.push(Clause::Load { identifier, name });
        }
        Ok(())
    }

    fn apply(&mut self, args: &mut Arguments<'a>) -> Result<(), Error> {
        let expression = args.value().map_err(|bad| bad.of("APPLY/FILTER"))?;
        let name = if args.accept("AS") { args.value().or_else(|_| refuse("AS needs argument"))? } else { expression };
        self.clauses.push(Clause::Apply { expression, name });
        Ok(())
    }

    fn group(&mut self, args: &mut Arguments<'a>) -> Result<(), Error> {
        if self.groupings == GROUPINGS_MAX {
            return refuse(format!("An aggregation is limited to {GROUPINGS_MAX} GROUPBY steps"));
        }
        let properties = args.counted().map_err(|bad| bad.of("GROUPBY"))?;
        if let Some(name) = properties.iter().find(|name| !name.starts_with(b"@")) {
            return refuse(format!(
                "Bad arguments for GROUPBY: Unknown property `{0}`. Did you mean `@{0}`?",
                excerpt(name)
            ));
        }
        let mut reducers = Vec::new();
        while args.accept("REDUCE") {
            let function = args.value().map_err(|bad| bad.of("REDUCE"))?;
            let counted = args.counted().map_err(|bad| bad.of(&excerpt(function)))?;
            let name = args.accept("AS").then(|| args.value()).transpose().map_err(|bad| bad.of("AS"))?;
            reducers.push(ReduceClause { function, args: counted, name });
        }
        self.clauses.push(Clause::Group { properties, reducers });
        self.groupings += 1;
        self.sort_limit_at = None;
        Ok(())
    }

    fn sort(&mut self, args: &mut Arguments<'a>, takes_bare_names: bool) -> Result<(), Error> {
        let sort_limit = self.sort_limit();
        if sort_limit.order.is_some() {
            return refuse("Multiple SORTBY steps are not allowed. Sort multiple fields in a single step");
        }
        sort_limit.order = Some(parse_order(args, takes_bare_names)?);
        if args.accept("MAX") {
            let max = args.unsigned().map_err(|_| OptionError::Type.of("MAX"))?;
            sort_limit.window.get_or_insert(Window::SORT_DEFAULT).count =
                if max == 0 { Window::SORT_DEFAULT.count } else { max };
        }
        Ok(())
    }

    fn sort_limit(&mut self) -> &mut SortLimit {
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
            options.count = args.positive().map_err(|bad| bad.of("COUNT"))?;
        } else if args.accept("MAXIDLE") {
            let idle_ms = args.positive().map_err(|bad| bad.of("MAXIDLE"))?;
            options.idle_ms_max = CURSOR_DEFAULTS.idle_ms_max.min(idle_ms as u64);
        } else {
            return Ok(options);
        }
    }
}
