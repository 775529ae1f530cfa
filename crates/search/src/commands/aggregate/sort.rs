//! SORTBY and LIMIT: top-k sorting and pagination of an aggregation's rows.

use std::cmp::{Ordering, Reverse};

use bytes::Bytes;

use super::row::{CowRow, ReadVersion, Slot};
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

/// A row's place in the order of a [`Sorter`], but for its arrival.
pub(super) struct SortRank {
    keys: Vec<SortKey>,
    pub(super) version: u64,
}

/// Keeps an item for each of the first `offset + count` rows in sort order. Rows that compare equal are ordered by their versions, and then
/// by their arrival. Both orders are reversed if the last sort key is descending.
pub(super) struct Sorter<'p, T> {
    order: &'p [(Slot, Direction)],
    window: LimitWindow,
    best: TopK<(Vec<SortKey>, u64, i64), T>,
    tie_breaker: i64,
}

impl<'p, T> Sorter<'p, T> {
    pub(super) fn new(order: &'p [(Slot, Direction)], window: LimitWindow) -> Sorter<'p, T> {
        Sorter { order, window, best: TopK::new(window.end()), tie_breaker: 0 }
    }

    pub(super) fn rows_max(&self) -> usize {
        self.window.end()
    }

    fn prefers_later_rows(&self) -> bool {
        matches!(self.order.last(), Some((_, Direction::Descending)))
    }

    fn version_rank(&self, version: u64) -> u64 {
        if self.prefers_later_rows() { !version } else { version }
    }

    /// Compares a row's sort keys with those of the window's last row. Any row is less while the window has room.
    #[inline]
    pub(super) fn compare_with_last(&self, row: &CowRow<'_>) -> Ordering {
        let Some((worst, ..)) = self.best.worst_rank_if_full() else {
            return if self.window.count == 0 { Ordering::Greater } else { Ordering::Less };
        };
        let mut orderings = self.order.iter().zip(worst).map(|(&(slot, _), key)| SortKey::compare(row.get(slot), key));
        orderings.find(|ordering| ordering.is_ne()).unwrap_or(Ordering::Equal)
    }

    /// Whether the row's place depends on a value that only its document has.
    pub(super) fn reads_unknown_values(&self, row: &CowRow<'_>) -> bool {
        self.window.count > 0 && self.order.iter().any(|&(slot, _)| row.is_unknown(slot))
    }

    /// Returns the rank of a row, unless it sorts behind the window. Most rows do, and so are never copied, nor is their version read.
    #[inline]
    pub(super) fn rank_if_in_window(
        &self,
        row: &CowRow<'_>,
        read_version: Option<&mut ReadVersion<'_>>,
        budget: &dyn Budget,
    ) -> Result<Option<SortRank>, Error> {
        let key_bytes: usize = self.order.iter().filter_map(|&(slot, _)| row.get(slot)).map(ValueRef::heap_bytes).sum();
        budget.spend(20 + key_bytes / 8)?;
        let tied_with = match self.compare_with_last(row) {
            Ordering::Greater => return Ok(None),
            Ordering::Equal => self.best.worst_rank_if_full().map(|&(_, version_rank, _)| version_rank),
            Ordering::Less => None,
        };
        let prefers_later_rows = self.prefers_later_rows();
        let limit = tied_with.filter(|_| !prefers_later_rows).unwrap_or(u64::MAX);
        let version = read_version.map_or(Ok(0), |read| read(limit))?;
        let rank = self.version_rank(version);
        if tied_with.is_some_and(|last| rank > last || (rank == last && !prefers_later_rows)) {
            return Ok(None);
        }
        let keys = self.order.iter().map(|&(slot, direction)| SortKey::new(row.get(slot), direction)).collect();
        Ok(Some(SortRank { keys, version }))
    }

    /// Adds an item of `bytes` at the rank that [`Sorter::rank_if_in_window`] has returned.
    pub(super) fn insert(&mut self, rank: SortRank, item: T, bytes: usize, budget: &dyn Budget) -> Result<(), Error> {
        self.tie_breaker += if self.prefers_later_rows() { -1 } else { 1 };
        let bytes = bytes + rank.keys.iter().map(SortKey::bytes_len).sum::<usize>();
        let rank = (rank.keys, self.version_rank(rank.version), self.tie_breaker);
        self.best.offer(rank, item, bytes, budget)
    }

    pub(super) fn into_items(self) -> impl Iterator<Item = T> {
        self.best.into_sorted().skip(self.window.offset).map(|(_, item)| item)
    }
}
