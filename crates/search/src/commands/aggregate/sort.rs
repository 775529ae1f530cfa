//! SORTBY and LIMIT: top-k sorting and pagination of an aggregation's rows.

use std::cmp::Reverse;

use bytes::Bytes;

use super::row::{Row, Slot};
use crate::arguments::{Arguments, uppercase_keyword};
use crate::budget::Budget;
use crate::collector::top_k::TopK;
use crate::error::{Error, excerpt, refuse};
use crate::expression::Value;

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
    pub(super) fn new(value: Option<&Value>, direction: Direction) -> SortKey {
        match (value, direction) {
            (Some(value), Direction::Ascending) => SortKey::Ascending(value.underlying_value().clone()),
            (Some(value), Direction::Descending) => SortKey::Descending(Reverse(value.underlying_value().clone())),
            (None, _) => SortKey::Missing,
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

    pub(super) fn keys_of(&self, row: &Row) -> Vec<SortKey> {
        self.order.iter().map(|&(slot, direction)| SortKey::new(row.get(slot), direction)).collect()
    }

    /// Adds a row that holds its own sort keys. Most rows lose by their first key, which is checked without copying it.
    pub(super) fn push_row(&mut self, row: Row, budget: &dyn Budget) -> Result<(), Error> {
        let worst = self.best.worst_rank_if_full().and_then(|(keys, _)| keys.first());
        let loses = match (self.order.first().and_then(|&(slot, _)| row.get(slot)), worst) {
            (Some(value), Some(SortKey::Ascending(worst))) => value > worst,
            (Some(value), Some(SortKey::Descending(Reverse(worst)))) => value < worst,
            (None, _) | (_, None | Some(SortKey::Missing)) => false,
        };
        if loses { budget.spend(20) } else { self.push(self.keys_of(&row), row, budget) }
    }

    pub(super) fn push(&mut self, keys: Vec<SortKey>, row: Row, budget: &dyn Budget) -> Result<(), Error> {
        self.tie_breaker += if matches!(self.order.last(), Some((_, Direction::Descending))) { -1 } else { 1 };
        let bytes = row.bytes_len() + keys.iter().map(SortKey::bytes_len).sum::<usize>();
        self.best.offer((keys, self.tie_breaker), row, bytes, budget)
    }

    pub(super) fn into_rows(self) -> impl Iterator<Item = Row> {
        self.best.into_sorted().skip(self.offset).map(|(_, row)| row)
    }
}
