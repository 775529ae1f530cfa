//! SORTBY and LIMIT: top-k sorting and pagination of an aggregation's rows.

use std::cmp::{Ordering, Reverse};

use bytes::Bytes;

use super::row::{CowRow, Row, Slot};
use crate::arguments::{Arguments, uppercase_keyword};
use crate::budget::Budget;
use crate::collector::top_k::TopK;
use crate::error::{Error, excerpt, refuse};
use crate::expression::{Value, ValueRef};

/// The maximum number of SORTBY keys, as in Redis.
const SORT_KEYS_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Ascending,
    Descending,
}

/// Parses SORTBY's argument count and sort keys. With `takes_bare_names`, a property may lack its `@` prefix.
pub(super) fn parse_order(args: &mut Arguments<'_>, takes_bare_names: bool) -> Result<Vec<(Bytes, Direction)>, Error> {
    let mut order = Vec::new();
    for word in args.next_counted_list().map_err(|bad| bad.for_option("SORTBY"))? {
        match (uppercase_keyword(word).as_str(), order.last_mut()) {
            ("ASC", Some((_, direction))) => *direction = Direction::Ascending,
            ("DESC", Some((_, direction))) => *direction = Direction::Descending,
            _ if word.starts_with(b"@") => order.push((word.slice(1..), Direction::Ascending)),
            _ if takes_bare_names => order.push((word.clone(), Direction::Ascending)),
            _ => return refuse(format!("MISSING ASC or DESC after sort field ({})", excerpt(word))),
        }
        if order.len() > SORT_KEYS_MAX {
            return refuse(format!("Cannot sort by more than {SORT_KEYS_MAX} fields"));
        }
    }
    Ok(order)
}

/// The rows that LIMIT keeps.
#[derive(Clone, Copy)]
pub(super) struct LimitWindow {
    pub(super) offset: usize,
    pub(super) count: usize,
}

impl LimitWindow {
    pub(super) const ALL: LimitWindow = LimitWindow { offset: 0, count: usize::MAX };
    /// Redis's default for a SORTBY without MAX or LIMIT: the first ten rows.
    pub(super) const SORT_DEFAULT: LimitWindow = LimitWindow { offset: 0, count: 10 };

    pub(super) fn parse(args: &mut Arguments<'_>) -> Result<LimitWindow, Error> {
        if args.rest().len() < 2 {
            return refuse("LIMIT requires two arguments");
        }
        match (args.next_unsigned(), args.next_unsigned()) {
            (Ok(1..), Ok(0)) => refuse("The `offset` of the LIMIT must be 0 when `num` is 0"),
            (Ok(offset), Ok(count)) => Ok(LimitWindow { offset, count }),
            _ => refuse("LIMIT needs two numeric arguments"),
        }
    }

    pub(super) fn end(self) -> usize {
        self.offset.saturating_add(self.count)
    }
}

/// A value with its sort direction. A missing value is last in both directions.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SortKey {
    Ascending(Value),
    Descending(Reverse<Value>),
    Missing,
}

impl SortKey {
    pub(super) fn new(value: Option<ValueRef<'_>>, direction: Direction) -> SortKey {
        match (value.map(|value| value.underlying_value().to_value()), direction) {
            (Some(value), Direction::Ascending) => SortKey::Ascending(value),
            (Some(value), Direction::Descending) => SortKey::Descending(Reverse(value)),
            (None, _) => SortKey::Missing,
        }
    }

    /// Compares the key that `value` would give with `other`, without building it.
    #[inline]
    pub(super) fn compare(value: Option<ValueRef<'_>>, other: &SortKey) -> Ordering {
        match (value, other) {
            (Some(value), SortKey::Ascending(other)) => value.compare(other),
            (Some(value), SortKey::Descending(Reverse(other))) => value.compare(other).reverse(),
            (Some(_), SortKey::Missing) => Ordering::Less,
            (None, SortKey::Missing) => Ordering::Equal,
            (None, SortKey::Ascending(_) | SortKey::Descending(_)) => Ordering::Greater,
        }
    }

    pub(super) fn bytes_len(&self) -> usize {
        match self {
            SortKey::Ascending(value) | SortKey::Descending(Reverse(value)) => value.bytes_len(),
            SortKey::Missing => size_of::<SortKey>(),
        }
    }
}

/// Keeps the first `offset + count` rows in sort order. Rows that compare equal stay in their order of arrival, which is reversed if the
/// last sort key is descending.
pub(super) struct Sorter<'p> {
    order: &'p [(Slot, Direction)],
    offset: usize,
    best: TopK<(Vec<SortKey>, i64), Row>,
    tie_breaker: i64,
}

impl<'p> Sorter<'p> {
    pub(super) fn new(order: &'p [(Slot, Direction)], window: LimitWindow) -> Sorter<'p> {
        Sorter { order, offset: window.offset, best: TopK::new(window.end()), tie_breaker: 0 }
    }

    fn prefers_later_rows(&self) -> bool {
        matches!(self.order.last(), Some((_, Direction::Descending)))
    }

    /// Whether a row sorts behind the window.
    #[inline]
    fn rejects(&self, row: &CowRow<'_>) -> bool {
        let Some((worst, _)) = self.best.worst_rank_if_full() else { return false };
        let mut orderings = self.order.iter().zip(worst).map(|(&(slot, _), key)| SortKey::compare(row.get(slot), key));
        orderings.find(|ordering| ordering.is_ne()).map_or(!self.prefers_later_rows(), Ordering::is_gt)
    }

    /// See [`RowSink::needs_unknown_values`](super::row::RowSink::needs_unknown_values).
    pub(super) fn needs_unknown_values(&self, row: &CowRow<'_>) -> bool {
        self.order.iter().any(|&(slot, _)| row.is_unknown(slot)) || !self.rejects(row)
    }

    /// Returns the sort keys of a row, unless it sorts behind the window. Most rows do, and so are never copied.
    #[inline]
    pub(super) fn keys_if_in_window(
        &self,
        row: &CowRow<'_>,
        budget: &dyn Budget,
    ) -> Result<Option<Vec<SortKey>>, Error> {
        let key_bytes: usize = self.order.iter().filter_map(|&(slot, _)| row.get(slot)).map(ValueRef::heap_bytes).sum();
        budget.spend(20 + key_bytes / 8)?;
        let keys = self.order.iter().map(|&(slot, direction)| SortKey::new(row.get(slot), direction));
        Ok((!self.rejects(row)).then(|| keys.collect()))
    }

    /// Adds a row under the keys that [`Sorter::keys_if_in_window`] has returned.
    pub(super) fn insert(&mut self, keys: Vec<SortKey>, row: Row, budget: &dyn Budget) -> Result<(), Error> {
        self.tie_breaker += if self.prefers_later_rows() { -1 } else { 1 };
        let bytes = row.bytes_len() + keys.iter().map(SortKey::bytes_len).sum::<usize>();
        self.best.offer((keys, self.tie_breaker), row, bytes, budget)
    }

    pub(super) fn into_rows(self) -> impl Iterator<Item = Row> {
        self.best.into_sorted().skip(self.offset).map(|(_, row)| row)
    }
}
