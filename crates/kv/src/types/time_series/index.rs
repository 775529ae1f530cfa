//! The index of the labels of a database's time series.
//!
//! Its records lie below the empty key, in a generation that no head names. So they belong to a range, are locked and validated like the
//! records of a key, and go with FLUSHDB, but no client sees them.
//!
//! ```text
//! table LabelPostings   hash of a label (u64) | key  =  nothing
//! table IndexedSeries   hash of the key (u64) | key  =  the hashes of its labels
//! ```
//!
//! Every series is listed under all its labels. The index may list more: a series that expires or is evicted may be in another range, whose
//! leader cannot write here. So readers check each series. The sweep, eviction and readers note the [stale ones](crate::StaleSeries), and their
//! node [removes](unlist) these. New series also [remove](collect_garbage) some, which bounds those that nobody has noted.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::Direction;
use dstore_storage::layout::head::Kind;
use dstore_storage::layout::{collection, key};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Series;
use super::header::Header;
use super::labels::{Filter, Labels, Matcher};
use crate::eval::error::ViewError;
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::need::Need;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::{Records, Table};

type Hash = [u8; 8];

/// One new series in this many looks for garbage.
const COLLECTING_SHARE: u64 = 16;
/// How many listed series it checks. That is three for each new one, so about a third of the index is garbage at most.
const CHECKED_SERIES: usize = 48;

/// A search first reads this many postings of each expression, and then [`POSTINGS_GROWTH`] times as many, until one has no more.
const FIRST_POSTINGS: usize = 16;
const POSTINGS_GROWTH: usize = 8;
/// The memory of a key that a search has found, besides its bytes.
const FOUND_KEY_BYTES: usize = 64;

/// The index of one database, with the changes of a command.
struct Index<'a>(Records<'a>);

impl<'a> Index<'a> {
    fn of(evaluation: &Evaluation<'a>, db: u8) -> Index<'a> {
        Index(Records::new(evaluation.view, &key::encode_buf(db, b""), collection::LABEL_INDEX_GENERATION))
    }

    /// Lists a series under exactly these labels.
    fn list(&mut self, name: &[u8], labels: &Labels) -> Result<(), Stop> {
        let place = place_of(name);
        let stored = self.0.get(Table::IndexedSeries, &place)?.unwrap_or_default();
        let old = BTreeSet::from_iter(stored.as_chunks().0.iter().copied());
        let new = BTreeSet::from_iter(labels.0.iter().map(|(name, value)| hash_of(name, value)));
        for hash in old.difference(&new) {
            self.0.remove(Table::LabelPostings, &[hash, name].concat());
        }
        for hash in new.difference(&old) {
            self.0.put(Table::LabelPostings, &[hash, name].concat(), Bytes::new());
            self.0.hold(0)?;
        }
        if new.is_empty() && !old.is_empty() {
            self.0.remove(Table::IndexedSeries, &place);
        } else if new != old {
            self.0.put(Table::IndexedSeries, &place, new.into_iter().flatten().collect());
        }
        Ok(())
    }

    fn unlist_if_gone(&mut self, evaluation: &Evaluation<'_>, name: &[u8]) -> Result<(), Stop> {
        if Series::find(evaluation, name)?.is_none_or(|series| !series.header.has_labels) {
            self.list(name, &Labels::default())?;
        }
        Ok(())
    }

    /// The keys that are listed under the values of an expression. None if there are more than `limit`.
    fn postings(&self, matcher: &Matcher<'_>, limit: usize) -> Result<Option<BTreeSet<Vec<u8>>>, Stop> {
        let (mut keys, mut bytes, mut held) = (Vec::new(), 0, Ok(()));
        for value in matcher.values.iter().flatten() {
            let hash = hash_of(matcher.name, value);
            let end = key::prefix_successor(&hash);
            let bounds = (Bound::Included(&hash[..]), end.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
            self.0.scan(Table::LabelPostings, bounds, Direction::Forward, &mut |posting, _| {
                keys.push(posting[hash.len()..].to_vec());
                bytes += posting.len() + FOUND_KEY_BYTES;
                held = self.0.hold(bytes);
                if keys.len() > limit || held.is_err() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            std::mem::replace(&mut held, Ok(()))?;
            if keys.len() > limit {
                return Ok(None);
            }
        }
        Ok(Some(keys.into_iter().collect()))
    }

    /// Up to `count` listed keys that follow one in the order of their hashes.
    fn keys_after(&self, name: &[u8], count: usize) -> Result<Vec<Vec<u8>>, ViewError> {
        let (place, mut keys) = (place_of(name), Vec::new());
        let bounds = (Bound::Excluded(&place[..]), Bound::Unbounded);
        self.0.scan(Table::IndexedSeries, bounds, Direction::Forward, &mut |place, _| {
            keys.push(place[size_of::<Hash>()..].to_vec());
            if keys.len() == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(keys)
    }
}

fn hash_of(name: &[u8], value: &[u8]) -> Hash {
    xxh3_64_with_seed(value, xxh3_64(name)).to_be_bytes()
}

fn place_of(name: &[u8]) -> Vec<u8> {
    [&xxh3_64(name).to_be_bytes(), name].concat()
}

/// Lists the key of a slot under exactly these labels.
pub(super) fn update(evaluation: &mut Evaluation<'_>, slot: &Slot, labels: &Labels) -> Result<(), Stop> {
    let had_labels = slot.live().filter(|record| record.head.kind == Kind::TimeSeries).is_some_and(has_labels);
    if had_labels || !labels.is_empty() {
        list(evaluation, slot.data_key(), labels)?;
    }
    Ok(())
}

fn list(evaluation: &mut Evaluation<'_>, data_key: &[u8], labels: &Labels) -> Result<(), Stop> {
    let name = key::decode(data_key).map_err(|error| ViewError::corrupt(data_key, error))?;
    let mut index = Index::of(evaluation, name.db);
    index.list(&name.key, labels)?;
    index.0.store(&mut evaluation.changes);
    Ok(())
}

fn has_labels(record: &Record) -> bool {
    Header::decode(&mut record.behind_head()).is_some_and(|header| header.has_labels)
}

/// Removes some series that are gone from the index. A command calls it once, for the series that it lists.
pub(super) fn collect_garbage(evaluation: &mut Evaluation<'_>, created: &[u8]) -> Result<(), Stop> {
    if !xxh3_64(created).is_multiple_of(COLLECTING_SHARE) {
        return Ok(());
    }
    let mut index = Index::of(evaluation, evaluation.context.db);
    // The names of the series that the setting `ts-compaction-policy` creates beside it begin with its own.
    for name in index.keys_after(created, CHECKED_SERIES)?.iter().filter(|name| !name.starts_with(created)) {
        index.unlist_if_gone(evaluation, name)?;
    }
    index.0.store(&mut evaluation.changes);
    Ok(())
}

/// `KV.TSUNLIST key ...`: removes those keys from the index that are no series with labels.
pub(super) fn unlist(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut index = Index::of(evaluation, evaluation.context.db);
    for name in &command.args[1..] {
        index.unlist_if_gone(evaluation, name)?;
    }
    index.0.store(&mut evaluation.changes);
    Ok(Reply::OK)
}

/// Removes a series from the index, after a command has deleted it or replaced it by another type.
pub(super) fn forget(evaluation: &mut Evaluation<'_>, data_key: &Bytes) -> Result<(), Stop> {
    evaluation.view.announce(Need::Values);
    if Record::get(evaluation.view, data_key)?.is_some_and(|record| has_labels(&record)) {
        list(evaluation, data_key, &Labels::default())?;
    }
    Ok(())
}

/// Visits the series that match a filter, in the order of their keys.
pub(super) fn each_match<'a>(
    evaluation: &Evaluation<'a>,
    filter: &Filter<'_>,
    mut visit: impl FnMut(Series<'a>, Labels) -> Result<(), Stop>,
) -> Result<(), Stop> {
    for name in candidates(&Index::of(evaluation, evaluation.context.db), filter)? {
        let Some(series) = Series::find(evaluation, &name)? else {
            evaluation.context.state.stale_series.note(&key::encode_buf(evaluation.context.db, &name));
            continue;
        };
        let labels = series.labels()?;
        evaluation.spend(filter.len() * labels.0.len())?;
        if filter.matches(&labels) {
            visit(series, labels)?;
        }
    }
    Ok(())
}

/// The keys that the rarest expressions all list. So a common label beside a rare one costs little.
fn candidates(index: &Index<'_>, filter: &Filter<'_>) -> Result<BTreeSet<Vec<u8>>, Stop> {
    let mut limit = if filter.indexed().count() == 1 { usize::MAX } else { FIRST_POSTINGS };
    loop {
        let mut common: Option<BTreeSet<Vec<u8>>> = None;
        for matcher in filter.indexed() {
            match (index.postings(matcher, limit)?, &mut common) {
                (Some(keys), Some(common)) => common.retain(|key| keys.contains(key)),
                (Some(keys), None) => common = Some(keys),
                (None, _) => {}
            }
        }
        if let Some(common) = common {
            return Ok(common);
        }
        limit *= POSTINGS_GROWTH;
    }
}
