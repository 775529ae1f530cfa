//! [`Pipeline`]: runs the steps of a plan on one row at a time.

use std::cell::Cell;
use std::collections::VecDeque;

use super::group::Groups;
use super::input::RowLoader;
use super::output::Output;
use super::plan::{BoundExpression, Plan, Step};
use super::row::{CowRow, MatchDetails, Row, RowSink, Slot};
use super::row_budget::{CPU_COST_PER_ROW_MAX, RowBudget};
use super::shard_rows::damaged_rows_error;
use super::sort::{LimitWindow, Sorter};
use crate::budget::{Budget, ScopedBudget};
use crate::error::Error;

/// A pipeline step with its runtime state. The state's memory is charged to the stage's `ScopedBudget`.
enum Stage<'p> {
    Apply(&'p BoundExpression, Slot),
    Filter(&'p BoundExpression),
    Limit { window: LimitWindow, seen: usize },
    Sort(Sorter<'p, SortedRow>, ScopedBudget<'p>),
    Group(Groups<'p>, ScopedBudget<'p>),
}

/// A row in the window of a SORTBY. A later row may displace it, so its document is not loaded before the end.
struct SortedRow {
    row: Row,
    unloaded_key: Option<Box<[u8]>>,
}

pub(super) struct Pipeline<'p> {
    plan: &'p Plan<'p>,
    loader: &'p RowLoader<'p>,
    budget: &'p dyn Budget,
    /// The stages that `finish` has not flushed yet.
    stages: VecDeque<Stage<'p>>,
    /// The reply's total: the number of matches, or of groups after a GROUPBY, minus the rows that a later FILTER dropped.
    total: usize,
    limit_reached: bool,
    output: Output,
}

impl<'p> Pipeline<'p> {
    pub(super) fn new(
        plan: &'p Plan<'p>,
        loader: &'p RowLoader<'p>,
        output: Output,
        budget: &'p dyn Budget,
    ) -> Pipeline<'p> {
        let stages = plan.steps.iter().map(|step| match step {
            Step::Apply(formula, slot) => Stage::Apply(formula, *slot),
            Step::Filter(formula) => Stage::Filter(formula),
            Step::Limit(window) => Stage::Limit { window: *window, seen: 0 },
            Step::Sort(order, window) => Stage::Sort(Sorter::new(order, *window), ScopedBudget::new(budget)),
            Step::Group(grouping) => Stage::Group(Groups::new(grouping), ScopedBudget::new(budget)),
        });
        Pipeline { plan, loader, budget, stages: stages.collect(), total: 0, limit_reached: false, output }
    }

    /// Whether a LIMIT step has received all the rows it needs, so that the search can stop early. An error in `push` never sets this flag.
    pub(super) fn is_limit_clause_satisfied(&self) -> bool {
        self.limit_reached
    }

    /// Fails with `Error::Stopped` if the search can stop early.
    pub(super) fn stop_if_satisfied(&self) -> Result<(), Error> {
        if self.limit_reached { Err(Error::Stopped) } else { Ok(()) }
    }

    /// Feeds in a shard's partial group, or a row that has passed the leading APPLY and FILTER steps at its shard.
    pub(super) fn push_from_shard(&mut self, mut row: Row) -> Result<(), Error> {
        let first = self.plan.leading_row_steps();
        match self.stages.get_mut(first) {
            Some(Stage::Group(groups, memory)) if groups.are_mergeable() => groups.merge(&row, memory),
            Some(Stage::Sort(..)) => {
                let version = row.pop_version().ok_or_else(damaged_rows_error)?;
                let read_version = &mut |_: u64| Ok(version);
                self.push_at(
                    first,
                    CowRow::Owned(row),
                    MatchDetails { unloaded_key: None, read_version: Some(read_version) },
                )
            }
            _ => self.push_at(first, CowRow::Owned(row), MatchDetails::default()),
        }
    }

    /// Adds to the total the rows that shards or top-k pruning have dropped because they lie behind the window of a SORTBY or LIMIT.
    pub(super) fn count_pruned_rows(&mut self, count: usize) {
        self.total = self.total.saturating_add(count);
    }

    #[inline]
    fn push_at(&mut self, first_stage: usize, row: CowRow<'_>, details: MatchDetails<'_>) -> Result<(), Error> {
        self.total = self.total.saturating_add(1);
        self.limit_reached = self.run_stages(first_stage, row, details)?;
        Ok(())
    }

    /// Passes a row down the pipeline, until a stage buffers or discards the row, or it reaches the output. Returns whether this was the
    /// last row that a LIMIT needs.
    fn run_stages(
        &mut self,
        first_stage: usize,
        mut row: CowRow<'_>,
        details: MatchDetails<'_>,
    ) -> Result<bool, Error> {
        let MatchDetails { mut unloaded_key, read_version } = details;
        let scope = ScopedBudget::new(self.budget);
        let row_budget = RowBudget { budget: self.budget, work_left: &Cell::new(CPU_COST_PER_ROW_MAX) };
        let mut is_last = false;
        for stage in self.stages.range_mut(first_stage..) {
            match stage {
                Stage::Apply(formula, slot) => {
                    let value = formula.evaluate(&row, &row_budget)?;
                    row = row.with_value(*slot, value, &scope)?;
                }
                Stage::Filter(formula) => {
                    if !formula.evaluate(&row, &row_budget)?.is_true() {
                        self.total -= 1;
                        return Ok(is_last);
                    }
                }
                Stage::Limit { window, seen } => {
                    *seen += 1;
                    if *seen <= window.offset || *seen > window.end() {
                        return Ok(false);
                    }
                    row = self.loader.complete(row, unloaded_key.take(), &scope)?;
                    is_last = *seen == window.end() && !self.plan.counts_all;
                }
                Stage::Sort(sorter, memory) => {
                    if let Some(rank) = sorter.rank_if_in_window(&row, read_version, memory)? {
                        let row = row.into_owned(&scope)?;
                        let bytes = row.bytes_len() + unloaded_key.map_or(0, <[u8]>::len);
                        sorter.insert(
                            rank,
                            SortedRow { row, unloaded_key: unloaded_key.map(Box::from) },
                            bytes,
                            memory,
                        )?;
                    }
                    return Ok(is_last);
                }
                Stage::Group(groups, memory) => {
                    return groups.push(&row, &RowBudget { budget: memory, ..row_budget }).map(|()| is_last);
                }
            }
        }
        let row = self.loader.complete(row, unloaded_key, &scope)?;
        self.output.push(row.into_owned(&scope)?, self.plan, self.budget)?;
        Ok(is_last)
    }

    /// Ends the input, and passes the rows that SORTBY and GROUPBY have buffered through the rest of the pipeline. Returns the result count
    /// for the reply, and the output rows.
    pub(super) fn finish(mut self) -> Result<(usize, Output), Error> {
        while let Some(stage) = self.stages.pop_front() {
            match stage {
                Stage::Apply(..) | Stage::Filter(_) | Stage::Limit { .. } => {}
                Stage::Sort(sorter, _memory) => self.run_stages_on_sorted(sorter)?,
                Stage::Group(groups, memory) => {
                    let rows = groups.into_rows(&memory);
                    self.total = rows.len();
                    self.run_stages_on_all(rows)?;
                }
            }
        }
        Ok((self.total, self.output))
    }

    fn run_stages_on_sorted(&mut self, sorter: Sorter<'p, SortedRow>) -> Result<(), Error> {
        for SortedRow { row, unloaded_key } in sorter.into_items() {
            let scope = ScopedBudget::new(self.budget);
            let row = self.loader.complete(CowRow::Owned(row), unloaded_key.as_deref(), &scope)?;
            if self.run_stages(0, row, MatchDetails::default())? {
                break;
            }
        }
        Ok(())
    }

    fn run_stages_on_all(&mut self, rows: impl Iterator<Item = Result<Row, Error>>) -> Result<(), Error> {
        for row in rows {
            if self.run_stages(0, CowRow::Owned(row?), MatchDetails::default())? {
                break;
            }
        }
        Ok(())
    }
}

impl RowSink for Pipeline<'_> {
    fn needs_unknown_values(&self, row: &CowRow<'_>) -> bool {
        let mut has_computed_values = false;
        for stage in &self.stages {
            match stage {
                Stage::Apply(formula, _) | Stage::Filter(formula) if formula.reads_unknown_values(row) => return true,
                Stage::Apply(..) => has_computed_values = true,
                Stage::Filter(_) => {}
                Stage::Limit { .. } => return false,
                Stage::Sort(sorter, _) => return sorter.reads_unknown_values(row),
                Stage::Group(groups, _) => return has_computed_values || groups.needs_unknown_values(row),
            }
        }
        self.stages.is_empty()
    }

    #[inline]
    fn push(&mut self, row: CowRow<'_>, details: MatchDetails<'_>) -> Result<(), Error> {
        self.push_at(0, row, details)
    }
}
