//! [`Row`]: the values of one document or group. [`CowRow`] may borrow them from a segment's columns instead.

use crate::budget::Budget;
use crate::error::Error;
use crate::expression::{Value, ValueRef};
use crate::segment::format::SortValue;

/// The index of a value in a row. No step writes a slot twice: a property that changes gets a new slot.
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

    pub(super) fn take(&mut self, slot: Slot) -> Option<Value> {
        self.0.get_mut(slot)?.take()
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

    /// Appends the version by which a SORTBY orders ties, ahead of [`Row::with_key`].
    pub(super) fn with_version(mut self, version: u64) -> Row {
        self.0.push(Some(Value::from_text(&version.to_be_bytes())));
        self
    }

    /// Undoes [`Row::with_version`].
    pub(super) fn pop_version(&mut self) -> Option<u64> {
        let version = self.0.pop()??;
        Some(u64::from_be_bytes(*version.as_text()?.first_chunk()?))
    }

    pub(super) fn bytes_len(&self) -> usize {
        self.0.capacity() * size_of::<Value>() + self.0.iter().flatten().map(Value::bytes_len).sum::<usize>()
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

/// A copy-on-write row. GROUPBY, FILTER and LIMIT read borrowed values in place, and SORTBY copies only the rows that it keeps.
pub(super) enum CowRow<'a> {
    /// The value of each slot. A value may be `Unknown` only if [`RowSink::needs_unknown_values`] is false for the row.
    Borrowed(&'a [SortValue<'a>]),
    Owned(Row),
}

impl CowRow<'_> {
    #[inline]
    pub(super) fn get(&self, slot: Slot) -> Option<ValueRef<'_>> {
        match self {
            CowRow::Borrowed(values) => match *values.get(slot)? {
                SortValue::Number(number) => Some(ValueRef::Number(number)),
                SortValue::Text(text) => Some(ValueRef::Text(text)),
                SortValue::Missing | SortValue::Unknown => None,
            },
            CowRow::Owned(row) => row.get(slot).map(ValueRef::Value),
        }
    }

    /// Whether only the document has the value of a slot.
    pub(super) fn is_unknown(&self, slot: Slot) -> bool {
        matches!(self, CowRow::Borrowed(values) if matches!(values.get(slot), Some(SortValue::Unknown)))
    }

    /// The memory of the row once it is owned.
    pub(super) fn bytes_len(&self) -> usize {
        match self {
            CowRow::Borrowed(values) => {
                let heap_bytes = (0..values.len()).filter_map(|slot| self.get(slot)).map(ValueRef::heap_bytes);
                2 * values.len() * size_of::<Value>() + heap_bytes.sum::<usize>()
            }
            CowRow::Owned(row) => row.bytes_len(),
        }
    }

    /// Copies borrowed values, and charges them to `budget`.
    pub(super) fn into_owned(self, budget: &dyn Budget) -> Result<Row, Error> {
        let slots = match self {
            CowRow::Borrowed(values) => values.len(),
            CowRow::Owned(row) => return Ok(row),
        };
        budget.spend(50 + 20 * slots)?;
        let mut row = Row::default();
        // Fill the last slot first, so that the row is resized only once.
        for slot in (0..slots).rev() {
            if let Some(value) = self.get(slot) {
                row.set(slot, value.to_value().charge_to_budget(budget)?);
            }
        }
        Ok(row)
    }

    /// Sets a value, after [`CowRow::into_owned`].
    pub(super) fn with_value(self, slot: Slot, value: Value, budget: &dyn Budget) -> Result<CowRow<'static>, Error> {
        let mut row = self.into_owned(budget)?;
        row.set(slot, value.charge_to_budget(budget)?);
        Ok(CowRow::Owned(row))
    }
}

/// What a sink may need of a match besides its row.
#[derive(Default)]
pub(super) struct MatchDetails<'a> {
    /// The document's key, if the row lacks values that only the document has.
    pub(super) unloaded_key: Option<&'a [u8]>,
    /// `None` if a SORTBY orders ties by their arrival alone.
    pub(super) read_version: Option<&'a mut ReadVersion<'a>>,
}

/// Reads the version of a match. If that is above the given limit, the result may be any version above the limit.
pub(super) type ReadVersion<'a> = dyn FnMut(u64) -> Result<u64, Error> + 'a;

/// Takes the input rows of an aggregation.
pub(super) trait RowSink {
    /// Whether the sink needs the row's `Unknown` values at once. If not, it loads the document itself, and only if it keeps the row.
    fn needs_unknown_values(&self, row: &CowRow<'_>) -> bool;
    /// Takes the row of the next match.
    fn push(&mut self, row: CowRow<'_>, details: MatchDetails<'_>) -> Result<(), Error>;
}
