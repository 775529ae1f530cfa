//! The COLLECT reducer: lists selected fields of each group's top rows, like Elasticsearch's `top_hits` aggregation.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::columns::Columns;
use super::request::strip_at_sign;
use super::row::{CowRow, Slot};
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
        let window = LimitWindow { offset: 0, count: self.entries_max() };
        let entries = if self.order.is_empty() {
            Entries::InArrivalOrder(Vec::new())
        } else {
            Entries::Sorted(Sorter::new(&self.order, window))
        };
        CollectState { collect: self, entries }
    }

    /// With DISTINCT all rows are kept, since any number of duplicates may precede the LIMIT window.
    fn entries_max(&self) -> usize {
        if self.is_distinct { usize::MAX } else { self.window.end() }
    }

    pub(super) fn reads_unknown_values(&self, row: &CowRow<'_>) -> bool {
        self.fields.iter().any(|&(_, slot)| row.is_unknown(slot))
            || self.order.iter().any(|&(slot, _)| row.is_unknown(slot))
    }

    /// The map of a row's selected fields, without the missing ones. Its memory is charged to `budget`.
    fn entry_of(&self, row: &CowRow<'_>, budget: &dyn Budget) -> Result<Value, Error> {
        budget.spend(50 + 20 * self.fields.len())?;
        let present = || self.fields.iter().filter_map(|(name, slot)| Some((name, row.get(*slot)?)));
        let mut pairs = Vec::with_capacity(present().count());
        for (name, value) in present() {
            budget.hold(size_of::<(Bytes, Value)>() + name.len() + value.heap_bytes())?;
            budget.spend(value.heap_bytes())?;
            pairs.push((name.clone(), value.to_value()));
        }
        Ok(Value::Map(pairs))
    }
}

/// The best rows that the COLLECT reducer has seen so far in one group. Each row is reduced to a single value, a map of the selected
/// fields.
pub(super) struct CollectState<'p> {
    collect: &'p CollectReducer,
    entries: Entries<'p>,
}

enum Entries<'p> {
    InArrivalOrder(Vec<Value>),
    Sorted(Sorter<'p, Value>),
}

impl CollectState<'_> {
    pub(super) fn add(&mut self, row: &CowRow<'_>, budget: &dyn Budget) -> Result<(), Error> {
        let collect = self.collect;
        match &mut self.entries {
            Entries::InArrivalOrder(entries) => {
                if entries.len() < collect.entries_max() {
                    budget.hold(2 * size_of::<Value>())?;
                    entries.push(collect.entry_of(row, budget)?);
                }
            }
            Entries::Sorted(sorter) => {
                if let Some(rank) = sorter.rank_if_in_window(row, None, budget)? {
                    let entry = collect.entry_of(row, &ScopedBudget::new(budget))?;
                    let bytes = entry.bytes_len();
                    sorter.insert(rank, entry, bytes, budget)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn finish(self, budget: &dyn Budget) -> Result<Value, Error> {
        let mut entries = match self.entries {
            Entries::InArrivalOrder(entries) => entries,
            Entries::Sorted(sorter) => sorter.into_items().collect(),
        };
        if self.collect.is_distinct {
            let (scope, mut seen) = (ScopedBudget::new(budget), BTreeSet::new());
            for entry in std::mem::take(&mut entries) {
                if seen.insert(entry.clone().charge_to_budget(&scope)?) {
                    entries.push(entry);
                }
            }
        }
        let LimitWindow { offset, count } = self.collect.window;
        Ok(Value::List(entries.into_iter().skip(offset).take(count).collect()))
    }
}
