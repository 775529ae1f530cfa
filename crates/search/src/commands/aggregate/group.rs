//! GROUPBY: buckets rows by the values of the group keys, and reduces each bucket to one row.

use bytes::Bytes;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::columns::Columns;
use super::distinct::hash_of;
use super::reducer::{ACCUMULATE_COST, Accumulator, Reducer};
use super::request::{ReduceClause, strip_at_sign};
use super::row::{CowRow, Row, Slot};
use crate::budget::Budget;
use crate::error::{Error, excerpt, refuse};
use crate::expression::{Value, ValueRef};

/// The estimated memory overhead of one group in the list and the hash table of groups.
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

/// The values by which one row is grouped.
type GroupKey<'r> = SmallVec<[ValueRef<'r>; 4]>;

/// The groups so far. They are found by hash, and sorted by key only at the end.
pub(super) struct Groups<'p> {
    grouping: &'p Grouping,
    groups: Vec<Group<'p>>,
    /// The index of each group in `groups`.
    table: HashTable<usize>,
    /// Random, since clients choose the keys.
    seed: RandomState,
}

struct Group<'p> {
    hash: u64,
    key: Vec<Value>,
    accumulators: Vec<Accumulator<'p>>,
}

impl<'p> Groups<'p> {
    pub(super) fn new(grouping: &'p Grouping) -> Groups<'p> {
        Groups { grouping, groups: Vec::new(), table: HashTable::new(), seed: RandomState::default() }
    }

    /// Adds a row to its group. A row with lists among its keys joins a group for each combination of their items.
    #[inline]
    pub(super) fn push(&mut self, row: &CowRow<'_>, budget: &dyn Budget) -> Result<(), Error> {
        let mut key = GroupKey::new();
        self.read_key(row, &mut key);
        if key.iter().any(|value| value.as_list().is_some()) {
            self.add_to_combinations(&mut key, row, budget)
        } else {
            self.add_to_group(&key, row, budget)
        }
    }

    #[inline]
    fn read_key<'r>(&self, row: &'r CowRow<'_>, key: &mut GroupKey<'r>) {
        for &slot in &self.grouping.keys {
            key.push(row.get(slot).unwrap_or(ValueRef::NULL));
        }
    }

    fn add_to_combinations(
        &mut self,
        key: &mut [ValueRef<'_>],
        row: &CowRow<'_>,
        budget: &dyn Budget,
    ) -> Result<(), Error> {
        let lists = Vec::from_iter(key.iter().enumerate().filter_map(|(at, value)| Some((at, value.as_list()?))));
        // `chosen` enumerates the combinations like the digits of a mixed-radix counter.
        let mut chosen = vec![0; lists.len()];
        loop {
            for (&(at, items), &item) in lists.iter().zip(&chosen) {
                key[at] = items.get(item).map_or(ValueRef::NULL, ValueRef::Value);
            }
            self.add_to_group(key, row, budget)?;
            let Some(digit) = (0..chosen.len()).find(|&digit| chosen[digit] + 1 < lists[digit].1.len()) else {
                return Ok(());
            };
            chosen[digit] += 1;
            chosen[..digit].fill(0);
        }
    }

    #[inline]
    fn add_to_group(&mut self, key: &[ValueRef<'_>], row: &CowRow<'_>, budget: &dyn Budget) -> Result<(), Error> {
        let reducers = &self.grouping.reducers;
        for (reducer, accumulator) in reducers.iter().zip(self.accumulators_of(key, budget)?) {
            accumulator.add(reducer.input_value(row), row, budget)?;
        }
        Ok(())
    }

    /// The accumulators of a group, which is created if it is new. Charges the cost of one update of each.
    #[inline]
    fn accumulators_of(&mut self, key: &[ValueRef<'_>], budget: &dyn Budget) -> Result<&mut [Accumulator<'p>], Error> {
        let key_cost: usize = key.iter().map(|value| 10 + value.heap_bytes() / 2).sum();
        budget.spend(10 + key_cost + ACCUMULATE_COST * self.grouping.reducers.len())?;
        let hash = hash_of(key, &self.seed);
        let at = match self.find(hash, key) {
            Some(at) => at,
            None => {
                // The work includes the group's share of the final sort.
                budget.spend(100 + key_cost * (self.groups.len() + 2).ilog2() as usize)?;
                self.insert(hash, key, budget)?
            }
        };
        Ok(&mut self.groups[at].accumulators)
    }

    #[inline]
    fn find(&self, hash: u64, key: &[ValueRef<'_>]) -> Option<usize> {
        let is_equal =
            |&at: &usize| key.iter().zip(&self.groups[at].key).all(|(one, other)| one.compare(other).is_eq());
        self.table.find(hash, is_equal).copied()
    }

    /// Adds an empty group, and returns its index.
    fn insert(&mut self, hash: u64, key: &[ValueRef<'_>], budget: &dyn Budget) -> Result<usize, Error> {
        let (reducers, at) = (&self.grouping.reducers, self.groups.len());
        let key_bytes: usize = key.iter().map(|value| size_of::<Value>() + value.heap_bytes()).sum();
        budget.hold(GROUP_OVERHEAD_BYTES + key_bytes + reducers.len() * size_of::<Accumulator<'_>>())?;
        let key = key.iter().map(|value| value.to_value()).collect();
        self.groups.push(Group { hash, key, accumulators: reducers.iter().map(Reducer::new_accumulator).collect() });
        self.table.insert_unique(hash, at, |&at| self.groups[at].hash);
        Ok(at)
    }

    /// See [`RowSink::needs_unknown_values`](super::row::RowSink::needs_unknown_values). A borrowed row has no lists, and so one group.
    pub(super) fn needs_unknown_values(&self, row: &CowRow<'_>) -> bool {
        if self.grouping.keys.iter().any(|&slot| row.is_unknown(slot)) {
            return true;
        }
        let mut key = GroupKey::new();
        self.read_key(row, &mut key);
        let group = self.find(hash_of(&key, &self.seed), &key).map(|at| &self.groups[at]);
        let mut reducers = self.grouping.reducers.iter().enumerate();
        reducers.any(|(at, reducer)| reducer.needs_unknown_values(row, group.map(|group| &group.accumulators[at])))
    }

    pub(super) fn are_mergeable(&self) -> bool {
        self.grouping.is_mergeable()
    }

    fn into_sorted(mut self) -> std::vec::IntoIter<Group<'p>> {
        self.groups.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        self.groups.into_iter()
    }

    /// Returns a row for each group, with the group's key and then the state of each reducer.
    pub(super) fn into_partial_rows(self) -> impl Iterator<Item = Row> {
        self.into_sorted().map(|Group { key, accumulators, .. }| {
            key.into_iter().map(Some).chain(accumulators.into_iter().map(Accumulator::into_state)).collect()
        })
    }

    /// Merges in one row of a shard's [`Groups::into_partial_rows`].
    pub(super) fn merge(&mut self, partial: &Row, budget: &dyn Budget) -> Result<(), Error> {
        let slots = 0..self.grouping.keys.len();
        let key = Vec::from_iter(slots.map(|slot| partial.get(slot).map_or(ValueRef::NULL, ValueRef::Value)));
        for (at, accumulator) in self.accumulators_of(&key, budget)?.iter_mut().enumerate() {
            accumulator.merge(partial.get(key.len() + at), budget)?;
        }
        Ok(())
    }

    pub(super) fn into_rows(self, budget: &dyn Budget) -> impl ExactSizeIterator<Item = Result<Row, Error>> {
        self.into_sorted().map(move |Group { key: mut values, accumulators, .. }| {
            budget.spend(100 + 30 * accumulators.len())?;
            values.reserve_exact(accumulators.len());
            for accumulator in accumulators {
                values.push(accumulator.finish(budget)?);
            }
            Ok(Row::from(values))
        })
    }
}
