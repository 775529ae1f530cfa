//! [`DistinctValues`]: the hash set behind COUNT_DISTINCT and TOLIST.

use std::hash::{BuildHasher as _, Hasher as _};

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use crate::budget::Budget;
use crate::error::Error;
use crate::expression::{Value, ValueRef};

/// The memory of the smallest table that is not empty.
const FIRST_TABLE_BYTES: usize = 5 * size_of::<Value>();
/// The memory of a value's bucket, and of its share of the free buckets.
const ENTRY_BYTES: usize = 2 * size_of::<Value>();

/// The seed is random, since clients choose the values. No result depends on the order of the table.
#[derive(Default)]
pub(super) struct DistinctValues {
    table: HashTable<Value>,
    seed: RandomState,
}

impl DistinctValues {
    /// Copies a value into the set, unless an equal one is there.
    pub(super) fn insert(&mut self, value: ValueRef<'_>, budget: &dyn Budget) -> Result<(), Error> {
        let DistinctValues { table, seed } = self;
        let hash = hash_of(&[value], seed);
        if table.find(hash, |other| value.compare(other).is_eq()).is_none() {
            let bytes = value.heap_bytes();
            // The work includes the value's share of the final sort.
            budget.spend(50 + (10 + bytes / 4) * (table.len() + 2).ilog2() as usize)?;
            budget.hold(bytes + if table.is_empty() { FIRST_TABLE_BYTES } else { ENTRY_BYTES })?;
            table.insert_unique(hash, value.to_value(), |value| hash_of(&[ValueRef::Value(value)], seed));
        }
        Ok(())
    }

    pub(super) fn into_count(self) -> Value {
        self.table.len().into()
    }

    pub(super) fn into_sorted_list(self) -> Value {
        let mut values = Vec::from_iter(self.table);
        values.sort_unstable();
        Value::List(values)
    }
}

#[inline]
pub(super) fn hash_of(values: &[ValueRef<'_>], seed: &RandomState) -> u64 {
    let mut hasher = seed.build_hasher();
    for value in values {
        value.hash_into(&mut hasher);
    }
    hasher.finish()
}
