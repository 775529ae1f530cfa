//! The part of an aggregation that a remote shard runs: the leading APPLY and FILTER steps, and a partial form of the next step.
//!
//! An answer is one *page* of bounded size. When a page is full, the shard divides its other matches into spans of about a page each. The
//! coordinator can then ask for all of them in one round, and no match is aggregated twice.

use std::cell::Cell;

use bytes::Bytes;

use super::buffered_budget::BufferedBudget;
use super::group::Groups;
use super::match_reader::MatchReader;
use super::plan::{Plan, Step};
use super::request::Request;
use super::row::{CowRow, Row, RowSink};
use super::row_budget::{CPU_COST_PER_ROW_MAX, RowBudget};
use super::shard_rows::encode_rows;
use super::sort::{LimitWindow, Sorter};
use crate::budget::{Budget, ScopedBudget};
use crate::collector::partial_result::{PartialResult, RowPage};
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::ordered::Match;
use crate::execute::{for_each_match_from, list_shard_matching_keys};
use crate::index::IndexDefinition;
use crate::query::Query;

/// A larger row may not fit into an answer. The shard lists its key instead, and the coordinator fetches the document.
const SHARD_ROW_BYTES_MAX: usize = 512 << 10;
/// The most memory for the bounds of further pages. The last page takes all remaining matches, and is divided when it is asked for.
const PAGE_BOUNDS_BYTES_MAX: usize = 64 << 10;

/// Whether shards send rows. KNN and scores depend on the other shards, and INKEYS needs no shard request.
pub(super) fn runs_at_shards(request: &Request<'_>, query: &Query) -> bool {
    query.nearest.is_none() && !request.adds_scores && query.options.in_keys.is_none()
}

/// Answers the shard request of an aggregation.
pub(crate) fn aggregate_shard(
    index: &IndexDefinition,
    args: &[Bytes],
    page: Option<&RowPage>,
    documents: &dyn Documents,
) -> Result<PartialResult, Error> {
    let request = Request::parse(args)?;
    let query = Query::parse(index, request.query, &request.options, documents)?;
    let Some(page) = page.filter(|_| runs_at_shards(&request, &query)) else {
        return list_shard_matching_keys(index, &query, request.adds_scores, documents);
    };
    let plan = Plan::new(&index.schema, &request, &query, documents)?;
    let mut reader = MatchReader::new(index, &plan, request.options.dialect, documents);
    let budget = BufferedBudget::new(documents);
    let (mut builder, mut bounds) = (PageBuilder::new(&plan, &budget), PageBounds::default());
    let (mut matches, mut is_done) = (0, false);
    let has_filter = builder.row_steps.iter().any(|step| matches!(step, Step::Filter(_)));
    let visited = for_each_match_from(index, &query, reader.collect_options(), &page.from, documents, &mut |matched| {
        let certain_rows = if has_filter { builder.passed } else { matches + bounds.matches };
        is_done =
            certain_rows >= builder.rows_needed || page.until.as_deref().is_some_and(|until| matched.key >= until);
        if is_done {
            Err(Error::Stopped)
        } else if builder.memory.held_bytes() as u64 > page.bytes_max {
            // Further pages get fewer matches than this one, so that few of them overflow.
            bounds.add(matched.key, matches - matches / 4);
            documents.spend(40)
        } else {
            matches += 1;
            let sink = &mut KeyedSink { builder: &mut builder, key: matched.key, scope: ScopedBudget::new(&budget) };
            reader.read(Match::Keyed(&matched), &budget, sink)
        }
    });
    if !is_done {
        visited?;
    }
    budget.flush()?;
    Ok(PartialResult { page_bounds: bounds.finish(), ..builder.finish() })
}

/// The partial form of the first step that looks at several rows.
enum PartialStep<'p> {
    /// Keeps the first rows, up to this count.
    Rows(Vec<Row>, usize),
    Sort(Sorter<'p>),
    Group(Groups<'p>),
}

struct PageBuilder<'p> {
    row_steps: &'p [Step],
    step: PartialStep<'p>,
    /// The number of rows after which a LIMIT ends the search.
    rows_needed: usize,
    /// The number of rows that have reached `step`.
    passed: usize,
    /// The key of the first such row. Partial groups take its place in the key order.
    first_key: Vec<u8>,
    listed_keys: Vec<Bytes>,
    memory: ScopedBudget<'p>,
}

impl<'p> PageBuilder<'p> {
    fn new(plan: &'p Plan<'p>, budget: &'p dyn Budget) -> PageBuilder<'p> {
        let (row_steps, rest) = plan.steps.split_at(plan.leading_row_steps());
        let step = match rest.first() {
            Some(Step::Limit(window)) => PartialStep::Rows(Vec::new(), window.end()),
            Some(Step::Sort(order, window)) => {
                PartialStep::Sort(Sorter::new(order, LimitWindow { offset: 0, count: window.end() }))
            }
            Some(Step::Group(grouping)) if grouping.is_mergeable() => PartialStep::Group(Groups::new(grouping)),
            Some(Step::Group(_) | Step::Apply(..) | Step::Filter(_)) | None => {
                PartialStep::Rows(Vec::new(), usize::MAX)
            }
        };
        let rows_needed =
            if let (PartialStep::Rows(_, count @ 1..), false) = (&step, plan.counts_all) { *count } else { usize::MAX };
        let memory = ScopedBudget::new(budget);
        PageBuilder { row_steps, step, rows_needed, passed: 0, first_key: Vec::new(), listed_keys: Vec::new(), memory }
    }

    /// Runs the leading APPLY and FILTER steps. Returns the row if it passes.
    fn run_row_steps<'r>(&self, mut row: CowRow<'r>, budget: &RowBudget<'_>) -> Result<Option<CowRow<'r>>, Error> {
        for step in self.row_steps {
            if let Step::Apply(formula, slot) = step {
                let value = formula.evaluate(&row, budget)?;
                row = row.with_value(*slot, value, budget.budget)?;
            } else if let Step::Filter(formula) = step
                && !formula.evaluate(&row, budget)?.is_true()
            {
                return Ok(None);
            }
        }
        Ok(Some(row))
    }

    /// Leaves a match to the coordinator, which fetches its document.
    fn list_key(&mut self, key: &[u8]) -> Result<(), Error> {
        self.listed_keys.push(Bytes::copy_from_slice(key));
        self.memory.hold(size_of::<Bytes>() + key.len())
    }

    fn push(&mut self, key: &[u8], row: CowRow<'_>, scope: &dyn Budget) -> Result<(), Error> {
        let row_budget = RowBudget { budget: scope, work_left: &Cell::new(CPU_COST_PER_ROW_MAX) };
        let row = match self.run_row_steps(row, &row_budget) {
            Ok(Some(row)) if row.bytes_len() <= SHARD_ROW_BYTES_MAX => row,
            Ok(Some(_)) => return self.list_key(key),
            Ok(None) => return Ok(()),
            // The coordinator meets the same error, unless a LIMIT stops it before. Either way it needs no later row.
            Err(Error::Refused(_)) => {
                self.rows_needed = 0;
                return self.list_key(key);
            }
            Err(Error::Stopped) => return Err(Error::Stopped),
        };
        if self.passed == 0 {
            self.first_key = key.to_vec();
        }
        self.passed += 1;
        match &mut self.step {
            PartialStep::Rows(rows, count) if rows.len() == *count => Ok(()),
            PartialStep::Rows(rows, _) => {
                let row = row.into_owned(scope)?.with_key(key);
                self.memory.hold(row.bytes_len()).map(|()| rows.push(row))
            }
            PartialStep::Sort(sorter) => match sorter.keys_if_in_window(&row, &self.memory)? {
                Some(keys) => sorter.insert(keys, row.into_owned(scope)?.with_key(key), &self.memory),
                None => Ok(()),
            },
            PartialStep::Group(groups) => groups.push(&row, &RowBudget { budget: &self.memory, ..row_budget }),
        }
    }

    fn finish(self) -> PartialResult {
        let unreduced = if matches!(self.step, PartialStep::Group(_)) { 0 } else { self.passed };
        let rows = match self.step {
            PartialStep::Rows(rows, _) => rows,
            PartialStep::Sort(sorter) => {
                let mut rows = Vec::from_iter(sorter.into_rows());
                rows.sort_by(|one, other| one.key().cmp(&other.key()));
                rows
            }
            PartialStep::Group(groups) => {
                // The other groups follow the first at once, since an empty key precedes all keys.
                let keys = [&self.first_key[..]].into_iter().chain(std::iter::repeat(&[][..]));
                groups.into_partial_rows().zip(keys).map(|(row, key)| row.with_key(key)).collect()
            }
        };
        let unlisted = unreduced.saturating_sub(rows.len()) as u64;
        PartialResult { unlisted, rows: encode_rows(rows), ..PartialResult::from_items(self.listed_keys) }
    }
}

/// Passes the row of the match at `key` to a page.
struct KeyedSink<'a, 'p> {
    builder: &'a mut PageBuilder<'p>,
    key: &'a [u8],
    scope: ScopedBudget<'a>,
}

impl RowSink for KeyedSink<'_, '_> {
    fn needs_unknown_values(&self, row: &CowRow<'_>) -> bool {
        match (self.builder.row_steps, &self.builder.step) {
            ([], PartialStep::Sort(sorter)) => sorter.needs_unknown_values(row),
            ([], PartialStep::Group(groups)) => groups.needs_unknown_values(row),
            _ => true,
        }
    }

    fn push(&mut self, row: CowRow<'_>) -> Result<(), Error> {
        self.builder.push(self.key, row, &self.scope)
    }
}

/// Divides the matches behind a full page into further pages.
#[derive(Default)]
struct PageBounds {
    starts: Vec<Bytes>,
    bytes: usize,
    matches: usize,
    last_key: Vec<u8>,
}

impl PageBounds {
    fn add(&mut self, key: &[u8], matches_per_page: usize) {
        if self.matches.is_multiple_of(matches_per_page) && self.bytes < PAGE_BOUNDS_BYTES_MAX {
            self.starts.push(Bytes::copy_from_slice(key));
            self.bytes += size_of::<Bytes>() + key.len();
        }
        self.matches += 1;
        key.clone_into(&mut self.last_key);
    }

    fn finish(mut self) -> Vec<Bytes> {
        if self.matches > 0 {
            self.last_key.push(0);
            self.starts.push(self.last_key.into());
        }
        self.starts
    }
}
