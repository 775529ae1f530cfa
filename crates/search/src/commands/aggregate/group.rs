//! GROUPBY: buckets rows by the values of the group keys, and reduces each bucket to one row.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::columns::Columns;
use super::reducer::{Accumulator, Reducer};
use super::request::{ReduceClause, strip_at_sign};
use super::row::{Row, Slot};
use crate::budget::Budget;
use crate::error::{Error, excerpt, refuse};
use crate::expression::Value;

/// The estimated memory overhead of one group in the `BTreeMap` of groups.
const GROUP_OVERHEAD_BYTES: usize = 128;

/// A GROUPBY clause with its reducers.
pub(super) struct Grouping {
    keys: Vec<Slot>,
    reducers: Vec<Reducer>,
}

impl Grouping {
    /// Resolves a GROUPBY clause. Also returns its output columns: first the group keys, then the reducers.
    pub(super) fn new<'s>(
        properties: &[Bytes],
        reducers: &[ReduceClause<'_>],
        columns: &mut Columns<'s>,
        budget: &dyn Budget,
    ) -> Result<(Grouping, Columns<'s>), Error> {
        let mut group_columns = Columns::default();
        let mut define = |name: Bytes| {
            if group_columns.has(&name) {
                return refuse(format!("Property `{}` specified more than once", excerpt(&name)));
            }
            group_columns.define_property(&name);
            budget.hold(size_of::<Reducer>() + name.len())
        };
        let mut grouping = Grouping { keys: Vec::new(), reducers: Vec::new() };
        for name in properties.iter().map(strip_at_sign) {
            let Some(slot) = columns.resolve(&name) else {
                return refuse(format!("No such property `{}`", excerpt(&name)));
            };
            grouping.keys.push(slot);
            define(name)?;
        }
        for reduce in reducers {
            grouping.reducers.push(Reducer::new(reduce, columns, budget)?);
            define(reduce.name.cloned().unwrap_or_else(|| default_reducer_alias(reduce)))?;
        }
        Ok((grouping, group_columns))
    }

    /// Whether shards can reduce their own rows, and send partial groups.
    pub(super) fn is_mergeable(&self) -> bool {
        self.reducers.iter().all(Reducer::is_mergeable)
    }
}

/// The name that Redis gives to a reducer without AS.
fn default_reducer_alias(reduce: &ReduceClause<'_>) -> Bytes {
    let args = reduce.args.iter().map(strip_at_sign).collect::<Vec<_>>().join(&b',');
    [b"__generated_alias", &reduce.function[..], &args].concat().to_ascii_lowercase().into()
}

/// The groups so far, in the order of their keys.
pub(super) struct Groups<'p> {
    grouping: &'p Grouping,
    groups: BTreeMap<Vec<Value>, Vec<Accumulator<'p>>>,
}

impl<'p> Groups<'p> {
    pub(super) fn new(grouping: &'p Grouping) -> Groups<'p> {
        Groups { grouping, groups: BTreeMap::new() }
    }

    /// Adds a row to its group. A row with lists among its keys joins a group for each combination of their items.
    pub(super) fn push(&mut self, row: &Row, budget: &dyn Budget) -> Result<(), Error> {
        let choices_of = |&slot: &Slot| match row.get(slot) {
            Some(Value::List(items)) if !items.is_empty() => &items[..],
            Some(Value::List(_)) | None => &[Value::Null],
            Some(value) => std::slice::from_ref(value),
        };
        if let [slot] = &self.grouping.keys[..] {
            return choices_of(slot).chunks(1).try_for_each(|key| self.add_to_group(key, row, budget));
        }
        let choices: Vec<&[Value]> = self.grouping.keys.iter().map(choices_of).collect();
        // `chosen` enumerates the combinations like the digits of a mixed-radix counter.
        let mut chosen = vec![0; choices.len()];
        loop {
            self.add_to_group(
                &Vec::from_iter(choices.iter().zip(&chosen).map(|(items, &at)| items[at].clone())),
                row,
                budget,
            )?;
            let Some(digit) = (0..chosen.len()).find(|&digit| chosen[digit] + 1 < choices[digit].len()) else {
                return Ok(());
            };
            chosen[digit] += 1;
            chosen[..digit].fill(0);
        }
    }

    fn add_to_group(&mut self, key: &[Value], row: &Row, budget: &dyn Budget) -> Result<(), Error> {
        let reducers = &self.grouping.reducers;
        self.update_group(key, budget, |(at, accumulator)| accumulator.add(reducers[at].input_value(row), row, budget))
    }

    /// Calls `update` with the position and the accumulator of each reducer in a group. Creates the group if it is new.
    fn update_group(
        &mut self,
        key: &[Value],
        budget: &dyn Budget,
        update: impl FnMut((usize, &mut Accumulator<'p>)) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let reducers = &self.grouping.reducers;
        let key_bytes: usize = key.iter().map(Value::bytes_len).sum();
        budget.spend(50 + key_bytes / 2 * (self.groups.len() + 4).ilog2() as usize)?;
        let accumulators = match self.groups.get_mut(key) {
            Some(accumulators) => accumulators,
            None => {
                budget.hold(GROUP_OVERHEAD_BYTES + key_bytes + reducers.len() * size_of::<Accumulator<'_>>())?;
                self.groups.entry(key.to_vec()).or_insert(reducers.iter().map(Reducer::new_accumulator).collect())
            }
        };
        accumulators.iter_mut().enumerate().try_for_each(update)
    }

    pub(super) fn are_mergeable(&self) -> bool {
        self.grouping.is_mergeable()
    }

    /// Returns a row for each group, with the group's key and then the state of each reducer.
    pub(super) fn into_partial_rows(self) -> impl Iterator<Item = Row> {
        self.groups.into_iter().map(|(key, accumulators)| {
            key.into_iter().map(Some).chain(accumulators.into_iter().map(Accumulator::into_state)).collect()
        })
    }

    /// Merges in one row of a shard's [`Groups::into_partial_rows`].
    pub(super) fn merge(&mut self, partial: &Row, budget: &dyn Budget) -> Result<(), Error> {
        let key =
            Vec::from_iter((0..self.grouping.keys.len()).map(|slot| partial.get(slot).cloned().unwrap_or(Value::Null)));
        self.update_group(&key, budget, |(at, accumulator)| accumulator.merge(partial.get(key.len() + at), budget))
    }

    pub(super) fn into_rows(self, budget: &dyn Budget) -> impl ExactSizeIterator<Item = Result<Row, Error>> {
        self.groups.into_iter().map(move |(mut values, accumulators)| {
            budget.spend(100 + 30 * accumulators.len())?;
            for accumulator in accumulators {
                values.push(accumulator.finish(budget)?);
            }
            Ok(Row::from(values))
        })
    }
}
