//! [`Row`]: the values of one document or group.

use bytes::Bytes;

use crate::budget::Budget;
use crate::error::Error;
use crate::expression::Value;

/// The index of a value in a row. Each slot is written at most once: a property that changes gets a new slot.
pub(super) type Slot = usize;

#[derive(Default)]
pub(super) struct Row(Vec<Option<Value>>);

impl Row {
    pub(super) fn get(&self, slot: Slot) -> Option<&Value> {
        self.0.get(slot)?.as_ref()
    }

    pub(super) fn set(&mut self, slot: Slot, value: Value) {
        if self.0.len() <= slot {
            self.0.resize(slot + 1, None);
        }
        self.0[slot] = Some(value);
    }

    pub(super) fn slots(&self) -> &[Option<Value>] {
        &self.0
    }

    /// Appends a document's key behind the last slot, for the row's way from a shard to the coordinator.
    pub(super) fn with_key(mut self, key: &[u8]) -> Row {
        self.0.push(Some(Value::from_text(key)));
        self
    }

    /// The key that [`Row::with_key`] has appended.
    pub(super) fn key(&self) -> Option<&[u8]> {
        Some(self.0.last()?.as_ref()?.as_text()?)
    }

    /// Undoes [`Row::with_key`].
    pub(super) fn without_key(mut self) -> Row {
        self.0.pop();
        self
    }

    pub(super) fn bytes_len(&self) -> usize {
        self.0.capacity() * size_of::<Value>() + self.0.iter().flatten().map(Value::bytes_len).sum::<usize>()
    }

    /// Returns this row's values for `properties` as name-value pairs, skipping the missing ones. Their memory is charged to `budget`.
    pub(super) fn project(
        &self,
        properties: &[(Bytes, Slot)],
        budget: &dyn Budget,
    ) -> Result<Vec<(Bytes, Value)>, Error> {
        budget.spend(20 * properties.len())?;
        let mut pairs = Vec::new();
        for (name, slot) in properties {
            if let Some(value) = self.get(*slot) {
                budget.hold(size_of::<Value>() + name.len())?;
                pairs.push((name.clone(), value.clone().charge_to_budget(budget)?));
            }
        }
        Ok(pairs)
    }
}

impl From<Vec<Value>> for Row {
    fn from(values: Vec<Value>) -> Row {
        Row(values.into_iter().map(Some).collect())
    }
}

impl FromIterator<Option<Value>> for Row {
    fn from_iter<I: IntoIterator<Item = Option<Value>>>(slots: I) -> Row {
        Row(Vec::from_iter(slots))
    }
}
