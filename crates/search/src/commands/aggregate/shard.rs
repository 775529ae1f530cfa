//! The part of an aggregation that a remote shard runs: the leading APPLY and FILTER steps, and a partial form of the next step.
//!
//! An answer is one *page* of bounded size. When a page is full, the shard divides its other matches into spans of about a page each. The
//! coordinator can then ask for all of them in one round, and no match is aggregated twice.

use std::cell::Cell;

use bytes::Bytes;

use super::buffered_budget::BufferedBudget;
use super::group::Groups;
use super::input::RowLoader;
use super::match_reader::MatchReader;
use super::plan::{Plan, Step};
use super::request::Request;
use super::row::{CowRow, MatchDetails, Row, RowSink};
use super::row_budget::{CPU_COST_PER_ROW_MAX, RowBudget};
use super::shard_rows::encode_rows;
use super::sort::{LimitWindow, Sorter};
use crate::budget::{Budget, ScopedBudget};
use crate::collector::partial_result::{PartialResult, RowPage};
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::ordered::Match;
use crate::execute::{CollectOptions, for_each_match_from, list_shard_matching_keys};
use crate::index::IndexDefinition;
use crate::query::Query;

/// A larger row may not fit into an answer. The shard lists its key instead, and the coordinator fetches the document.
const SHARD_ROW_BYTES_MAX: usize = 512 << 10;
/// The most memory for the bounds of further pages. The last page takes all remaining matches, and is divided when it is asked for.
const PAGE_BOUNDS_BYTES_MAX: usize = 64 << 10;

/// A SORTBY of up to this many rows loads its documents at the end. A larger one must know its rows' sizes to divide them into pages.
const LATE_LOADS_MAX: usize = 256;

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
        let wanted = CollectOptions { scores: request.adds_scores, ..CollectOptions::default() };
        return list_shard_matching_keys(index, &query, wanted, documents);
    };
    let plan = Plan::new(&index.schema, &request, &query, documents)?;
    let loader = RowLoader::new(&plan.inputs, request.options.dialect, documents);
    let mut reader = MatchReader::new(index, &request, &query, &plan, &loader);
    let budget = BufferedBudget::new(documents);
    let (mut builder, mut bounds) = (PageBuilder::new(&plan, &loader, &budget), PageBounds::default());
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
    let partial_result = builder.finish(page.bytes_max)?;
    budget.flush()?;
    Ok(PartialResult { page_bounds: bounds.finish(), ..partial_result })
}

/// The partial form of the first step that looks at several rows.
enum PartialStep<'p> {
    /// Keeps the first rows, up to this count.
    Rows(Vec<Row>, usize),
    Sort(Sorter<'p, SortedMatch>),
    Group(Groups<'p>),
}

struct SortedMatch {
    key: Box<[u8]>,
    version: u64,
    row: Row,
    /// Whether the row has all values of its document.
    is_complete: bool,
}

struct PageBuilder<'p> {
    row_steps: &'p [Step],
    loader: &'p RowLoader<'p>,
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
    fn new(plan: &'p Plan<'p>, loader: &'p RowLoader<'p>, budget: &'p dyn Budget) -> PageBuilder<'p> {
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
        PageBuilder {
            row_steps,
            loader,
            step,
            rows_needed,
            passed: 0,
            first_key: Vec::new(),
            listed_keys: Vec::new(),
            memory,
        }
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

    fn push(
        &mut self,
        key: &[u8],
        row: CowRow<'_>,
        details: MatchDetails<'_>,
        scope: &dyn Budget,
    ) -> Result<(), Error> {
        let row_budget = RowBudget { budget: scope, work_left: &Cell::new(CPU_COST_PER_ROW_MAX) };
        let keeps_row = matches!(&self.step, PartialStep::Rows(rows, count) if rows.len() < *count);
        let passed_row = match self.run_row_steps(row, &row_budget) {
            Ok(Some(row)) if keeps_row => Ok(Some(self.loader.complete(row, details.unloaded_key, scope)?)),
            passed_row => passed_row,
        };
        let row = match passed_row {
            Ok(Some(row)) if row.bytes_len() <= SHARD_ROW_BYTES_MAX => row,
            Ok(Some(_)) => return self.list_key(key),
            Ok(None) => return Ok(()),
            // The coordinator meets the same error, unless a LIMIT stops it before. Either way it needs no later row.
            Err(Error::Refused(_) | Error::Unsupported(_)) => {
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
            PartialStep::Sort(sorter) => {
                let is_complete = details.unloaded_key.is_none();
                let Some(rank) = sorter.rank_if_in_window(&row, details.read_version, &self.memory)? else {
                    return Ok(());
                };
                let item =
                    SortedMatch { key: key.into(), version: rank.version, row: row.into_owned(scope)?, is_complete };
                let bytes = item.row.bytes_len() + key.len();
                sorter.insert(rank, item, bytes, &self.memory)
            }
            PartialStep::Group(groups) => groups.push(&row, &RowBudget { budget: &self.memory, ..row_budget }),
        }
    }

    /// Turns the matches in the window of a SORTBY into rows in key order. It lists the keys of those that the page has no room to load.
    fn complete_sorted(&mut self, sorter: Sorter<'p, SortedMatch>, page_bytes_max: u64) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::new();
        for SortedMatch { key, version, mut row, is_complete } in sorter.into_items() {
            if !is_complete {
                let has_room = self.memory.held_bytes() as u64 <= page_bytes_max;
                if has_room {
                    let scope = ScopedBudget::new(&self.memory);
                    row = self.loader.complete(CowRow::Owned(row), Some(&key), &scope)?.into_owned(&scope)?;
                }
                if !has_room || row.bytes_len() > SHARD_ROW_BYTES_MAX {
                    self.passed -= 1;
                    self.list_key(&key)?;
                    continue;
                }
                self.memory.hold(row.bytes_len())?;
            }
            rows.push(row.with_version(version).with_key(&key));
        }
        rows.sort_by(|one, other| one.key().cmp(&other.key()));
        self.listed_keys.sort();
        Ok(rows)
    }

    fn finish(mut self, page_bytes_max: u64) -> Result<PartialResult, Error> {
        let is_reduced = matches!(self.step, PartialStep::Group(_));
        let rows = match std::mem::replace(&mut self.step, PartialStep::Rows(Vec::new(), 0)) {
            PartialStep::Rows(rows, _) => rows,
            PartialStep::Sort(sorter) => self.complete_sorted(sorter, page_bytes_max)?,
            PartialStep::Group(groups) => {
                // The other groups follow the first at once, since an empty key precedes all keys.
                let keys = [&self.first_key[..]].into_iter().chain(std::iter::repeat(&[][..]));
                groups.into_partial_rows().zip(keys).map(|(row, key)| row.with_key(key)).collect()
            }
        };
        let unlisted = if is_reduced { 0 } else { self.passed.saturating_sub(rows.len()) as u64 };
        Ok(PartialResult { unlisted, rows: encode_rows(rows), ..PartialResult::from_items(self.listed_keys) })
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
        let PageBuilder { row_steps, step, .. } = &*self.builder;
        let reads_unknown_values = |step: &Step| matches!(step, Step::Apply(formula, _) | Step::Filter(formula) if formula.reads_unknown_values(row));
        let has_computed_values = row_steps.iter().any(|step| matches!(step, Step::Apply(..)));
        row_steps.iter().any(reads_unknown_values)
            || match step {
                PartialStep::Rows(rows, count) => row_steps.is_empty() && rows.len() < *count,
                PartialStep::Sort(sorter) if sorter.reads_unknown_values(row) => true,
                PartialStep::Sort(sorter) if sorter.rows_max() <= LATE_LOADS_MAX => false,
                // A tied row that enters the window is loaded by `complete_sorted`.
                PartialStep::Sort(sorter) => has_computed_values || sorter.compare_with_last(row).is_lt(),
                PartialStep::Group(groups) => has_computed_values || groups.needs_unknown_values(row),
            }
    }

    fn push(&mut self, row: CowRow<'_>, details: MatchDetails<'_>) -> Result<(), Error> {
        self.builder.push(self.key, row, details, &self.scope)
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
