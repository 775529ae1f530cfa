//! The COLLECT reducer: lists selected fields of each group's top rows, like Elasticsearch's `top_hits` aggregation.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::columns::Columns;
use super::request::strip_at_sign;
use super::row::{Row, Slot};
use super::sort::{Direction, LimitWindow, Sorter, parse_order};
use crate::arguments::Arguments;
use crate::budget::{Budget, ScopedBudget};
use crate::error::{Error, refuse};
use crate::expression::Value;

pub(super) struct CollectReducer {
    fields: Vec<(Bytes, Slot)>,
    is_distinct: bool,
    order: Vec<(Slot, Direction)>,
    window: LimitWindow,
}

impl CollectReducer {
    pub(super) fn new(
        args: &mut Arguments<'_>,
        columns: &mut Columns<'_>,
        budget: &dyn Budget,
    ) -> Result<CollectReducer, Error> {
        if !args.accept("FIELDS") {
            return refuse("Bad arguments for COLLECT: Expected FIELDS");
        }
        let names = if args.accept("*") {
            None
        } else {
            Some(args.next_counted_list().map_err(|bad| bad.for_option("FIELDS"))?)
        };
        let mut collect =
            CollectReducer { fields: Vec::new(), is_distinct: false, order: Vec::new(), window: LimitWindow::ALL };
        loop {
            if args.accept("DISTINCT") {
                collect.is_distinct = true;
            } else if args.accept("SORTBY") {
                collect.order = columns.resolve_order(&parse_order(args, false)?)?;
            } else if args.accept("LIMIT") {
                collect.window = LimitWindow::parse(args)?;
            } else {
                break;
            }
        }
        if let Some(names) = names.filter(|&names| names != ["*"]) {
            for name in names.iter().map(strip_at_sign) {
                let slot = columns.require_slot(&name, "not present in document or pipeline")?;
                collect.fields.push((name, slot));
            }
        } else {
            collect.fields = columns.properties().to_vec();
        }
        let bytes = size_of_val(&collect.fields[..]);
        budget.spend(bytes)?;
        budget.hold(bytes)?;
        Ok(collect)
    }

    pub(super) fn new_group_state(&self) -> CollectState<'_> {
        // With DISTINCT all rows are kept, since any number of duplicates may precede the LIMIT window.
        let count = if self.is_distinct { usize::MAX } else { self.window.end() };
        CollectState { collect: self, sorter: Sorter::new(&self.order, LimitWindow { offset: 0, count }) }
    }
}

/// The best rows that the COLLECT reducer has seen so far in one group. Each row is reduced to a single value, a map of the selected
/// fields.
pub(super) struct CollectState<'p> {
    collect: &'p CollectReducer,
    sorter: Sorter<'p>,
}

impl CollectState<'_> {
    pub(super) fn add(&mut self, row: &Row, budget: &dyn Budget) -> Result<(), Error> {
        let entry = Value::Map(row.project(&self.collect.fields, &ScopedBudget::new(budget))?);
        self.sorter.push(self.sorter.keys_of(row), Row::from(vec![entry]), budget)
    }

    pub(super) fn finish(self, budget: &dyn Budget) -> Result<Value, Error> {
        let scope = ScopedBudget::new(budget);
        let mut seen = BTreeSet::new();
        let mut entries = Vec::new();
        for entry in self.sorter.into_rows().filter_map(|row| row.get(0).cloned()) {
            if !self.collect.is_distinct || seen.insert(entry.clone().charge_to_budget(&scope)?) {
                entries.push(entry);
            }
        }
        let LimitWindow { offset, count } = self.collect.window;
        Ok(Value::List(entries.into_iter().skip(offset).take(count).collect()))
    }
}
