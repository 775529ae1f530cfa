//! Gives each archived log entry an *effective timestamp*, so that the entries before any timestamp form a consistent state.
//!
//! The entries' own timestamps do not, because each range has its own clock: an entry can be stamped below an entry of another range that
//! it depends on. Effective timestamps are a Lamport clock over these dependencies. An entry's is its own last timestamp, unless it must be
//! higher to follow:
//!
//! - the previous entry of its range, or the split that created the range;
//! - the last entry of the range that it absorbs; and
//! - the *commit timestamp* of each transaction that it finishes. A Finish of several entries counts from its first.
//!
//! A transaction's commit timestamp is the highest effective timestamp of its Prepares, also in ranges that it only reads. A transaction
//! that has read another one's changes before their Finish needs no rule, since its Prepare needs the locks that this Finish releases.
//!
//! The archive may have a Finish of one range before the Prepare of another. The Finish then waits, with the later entries of its range.
//! `prefixes.rs` applies the same dependencies to whole milliseconds, so a restore and an undo to the same time agree.

mod backlog;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use dstore_range::Entry;
use dstore_storage::RangeId;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::{Id, Part, Record};

use self::backlog::Backlog;
use crate::archive::ReplayPlan;
use crate::error::{StoreError, io_error_context};
use crate::manifest::Manifest;
use crate::point::{range_absorbed_by, range_created_by};
use crate::store::Store;
use crate::transactions::{TransactionTracker, deleted_transaction_records, transaction_records};

/// Waiting entries beyond this size go to a temporary file.
const BACKLOG_MEMORY_BYTES_MAX: usize = 64 << 20;
/// How many deleted records of unknown transactions are remembered for each range of the backup. Only the first ones can be of
/// transactions that were under way during the backup; later ones are of transactions that the replay has finished with.
const EARLY_FORGETS_MAX: usize = 10_000;

/// A log entry, and its place in the order of all ranges' entries.
#[derive(Debug)]
pub(crate) struct StampedEntry {
    pub(crate) entry: Entry,
    /// The entry's effective timestamp.
    pub(crate) effective: Stamp,
    /// The transactions whose Finish the entry begins or ends, each with its commit timestamp.
    pub(crate) commits: BTreeMap<Id, Stamp>,
}

impl StampedEntry {
    /// An entry of a cluster with a single range, whose own timestamps are in order.
    pub(crate) fn of_single_range(entry: Entry) -> StampedEntry {
        StampedEntry { effective: entry.last_stamp, entry, commits: BTreeMap::new() }
    }
}

/// How far a transaction has come in one range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PartState {
    /// Its Prepare was read, and has no effective timestamp yet.
    Waiting,
    /// Its Prepare has an effective timestamp, or precedes the replay.
    Prepared,
    Finished,
}

#[derive(Default)]
struct Transaction {
    /// The highest effective timestamp of its Prepares so far.
    commit: Stamp,
    parts: BTreeMap<u64, PartState>,
}

/// The next entry of a range.
struct NextEntry {
    entry: Entry,
    records: Vec<(Id, Record)>,
    /// The transactions whose Finish the entry begins or ends, each with its ranges.
    finishes: BTreeMap<Id, Vec<u64>>,
}

/// Takes log entries in the order of the archive, and hands them out with their effective timestamps, each after all that it depends on.
struct EntryStamper {
    /// The effective timestamp of the last entry that was handed out, for each range that exists at that position.
    last: BTreeMap<u64, Stamp>,
    /// The first waiting entry of each range. A range without one has no backlog either.
    next: BTreeMap<u64, NextEntry>,
    backlog: Backlog,
    transactions: BTreeMap<Id, Transaction>,
    /// For each range of the backup, what is left of `EARLY_FORGETS_MAX`.
    early_forgets_left: BTreeMap<u64, usize>,
    /// Recognizes the first entry of a Finish.
    tracker: TransactionTracker,
    /// Whether the archive has ended, so that a Prepare that was not read will not come.
    has_ended: bool,
}

#[derive(Debug, thiserror::Error)]
enum StampError {
    #[error("{0}")]
    Damaged(String),
    #[error(transparent)]
    Backlog(#[from] std::io::Error),
}

fn ranges_of(part: &Part) -> Vec<u64> {
    part.participants.iter().map(|participant| participant.range.0).collect()
}

fn successor(stamp: Stamp) -> Stamp {
    Stamp::from_u64(stamp.as_u64().saturating_add(1))
}

impl EntryStamper {
    fn new(ranges: impl IntoIterator<Item = u64>, backlog: Backlog) -> EntryStamper {
        let last = BTreeMap::from_iter(ranges.into_iter().map(|range| (range, Stamp::ZERO)));
        EntryStamper {
            early_forgets_left: last.keys().map(|range| (*range, EARLY_FORGETS_MAX)).collect(),
            last,
            next: BTreeMap::new(),
            backlog,
            transactions: BTreeMap::new(),
            tracker: TransactionTracker::default(),
            has_ended: false,
        }
    }

    /// Adds the archive's next entry.
    fn push(&mut self, range: u64, entry: Entry) -> Result<(), StampError> {
        let records = transaction_records(&entry).map_err(StampError::Damaged)?;
        for (id, record) in &records {
            // If a range's first record of a transaction is no Prepare, its Prepare precedes the replay.
            let state =
                if record.is_committed || record.is_confirmed { PartState::Prepared } else { PartState::Waiting };
            self.transactions.entry(*id).or_default().parts.entry(range).or_insert(state);
        }
        for id in deleted_transaction_records(&entry) {
            if let Some(transaction) = self.transactions.get_mut(&id) {
                transaction.parts.entry(range).or_insert(PartState::Finished);
            } else if let Some(left) = self.early_forgets_left.get_mut(&range).filter(|left| **left > 0) {
                // This part was finished before the backup. A part that only reads may be finished after it, and must not wait for this one.
                *left -= 1;
                self.transactions.entry(id).or_default().parts.insert(range, PartState::Finished);
            }
        }
        if self.next.contains_key(&range) {
            self.backlog.push(range, &entry)?;
        } else {
            self.set_next(range, entry, records);
        }
        Ok(())
    }

    fn set_next(&mut self, range: u64, entry: Entry, records: Vec<(Id, Record)>) {
        let committed = records.iter().filter(|(_, record)| record.is_committed);
        let mut finishes = BTreeMap::from_iter(committed.map(|(id, record)| (*id, ranges_of(&record.part))));
        for id in self.tracker.commits_begun_by(range, &entry) {
            finishes.extend(self.tracker.prepared_part_in_range(range, id).map(|part| (id, ranges_of(part))));
        }
        self.next.insert(range, NextEntry { entry, records, finishes });
    }

    /// Hands out an entry that waits for nothing, if there is one.
    fn pop(&mut self) -> Result<Option<(u64, StampedEntry)>, StampError> {
        let mut candidates = self.next.iter().filter(|(range, next)| self.follows_splits_and_merges(**range, next));
        // No real log has a cycle of dependencies. Even so, no entry may be lost at the end.
        let fallback = candidates.clone().next().filter(|_| self.has_ended);
        let ready = candidates.find(|(range, next)| self.follows_prepares(**range, next)).or(fallback);
        let ready = ready.map(|(range, _)| *range);
        let Some((range, next)) = ready.and_then(|range| self.next.remove_entry(&range)) else { return Ok(None) };
        let stamped = self.stamp(range, next)?;
        if let Some(entry) = self.backlog.pop(range)? {
            let records = transaction_records(&entry).map_err(StampError::Damaged)?;
            self.set_next(range, entry, records);
        }
        Ok(Some((range, stamped)))
    }

    fn follows_splits_and_merges(&self, range: u64, next: &NextEntry) -> bool {
        self.last.contains_key(&range)
            && range_absorbed_by(&next.entry).is_none_or(|(right, _)| !self.next.contains_key(&right))
    }

    fn follows_prepares(&self, range: u64, next: &NextEntry) -> bool {
        let is_prepared = |id: &Id, other: &u64| match self.transactions.get(id).and_then(|it| it.parts.get(other)) {
            None => self.has_ended,
            Some(state) => *state != PartState::Waiting,
        };
        next.finishes.iter().all(|(id, ranges)| ranges.iter().all(|it| *it == range || is_prepared(id, it)))
    }

    fn stamp(&mut self, range: u64, next: NextEntry) -> Result<StampedEntry, StampError> {
        let NextEntry { entry, records, finishes } = next;
        let commits = BTreeMap::from_iter(finishes.keys().map(|id| (*id, self.commit_stamp(*id))));
        let absorbed = range_absorbed_by(&entry).and_then(|(right, _)| self.last.remove(&right));
        let dependencies = commits.values().chain(&absorbed).chain(self.last.get(&range));
        let effective = dependencies.map(|stamp| successor(*stamp)).fold(entry.last_stamp, Stamp::max);
        self.last.insert(range, effective);
        self.last.extend(range_created_by(&entry).map(|child| (child, effective)));
        for (id, record) in &records {
            self.note_record(range, *id, record, effective);
        }
        for id in deleted_transaction_records(&entry) {
            self.note_deleted_record(range, id);
        }
        self.tracker.track_entry(range, &entry).map_err(StampError::Damaged)?;
        Ok(StampedEntry { entry, effective, commits })
    }

    fn commit_stamp(&self, id: Id) -> Stamp {
        self.transactions.get(&id).map_or(Stamp::ZERO, |transaction| transaction.commit)
    }

    fn note_record(&mut self, range: u64, id: Id, record: &Record, effective: Stamp) {
        let Some(Transaction { commit, parts }) = self.transactions.get_mut(&id) else { return };
        if record.is_committed {
            parts.insert(range, PartState::Finished);
            if ranges_of(&record.part).iter().all(|range| parts.get(range) == Some(&PartState::Finished)) {
                self.transactions.remove(&id);
            }
        } else if parts.get(&range) == Some(&PartState::Waiting) {
            parts.insert(range, PartState::Prepared);
            *commit = effective.max(*commit);
        }
    }

    /// Forgets an aborted transaction once no range has it prepared.
    fn note_deleted_record(&mut self, range: u64, id: Id) {
        let Some(Transaction { parts, .. }) = self.transactions.get_mut(&id) else { return };
        if parts.insert(range, PartState::Finished) == Some(PartState::Prepared)
            && parts.values().all(|state| *state == PartState::Finished)
        {
            self.transactions.remove(&id);
        }
    }
}

impl Store {
    /// Like [`Store::replay`], but with effective timestamps. Returns the commit timestamps of the transactions that are not finished in all
    /// their ranges at the end.
    ///
    /// The replay knows nothing of the entries before `backup`. That can lower only timestamps up to the millisecond of the backup's last
    /// write, see [`Manifest::precedes`].
    pub(crate) fn replay_stamped<E: From<StoreError>>(
        &self,
        (backup, route): (&Manifest, &ReplayPlan),
        mut take: impl FnMut(RangeId, StampedEntry) -> Result<(), E>,
    ) -> Result<BTreeMap<Id, Stamp>, E> {
        let explain = |error| match error {
            StampError::Damaged(why) => self.damaged_file_error("", why),
            StampError::Backlog(error) => io_error_context("use", &std::env::temp_dir())(error),
        };
        let mut drain = |stamper: &mut EntryStamper| {
            while let Some((range, stamped)) = stamper.pop().map_err(explain)? {
                take(RangeId(range), stamped)?;
            }
            Ok::<_, E>(())
        };
        let ranges = backup.ranges.iter().map(|stored| stored.range);
        let mut stamper = EntryStamper::new(ranges, Backlog::new(BACKLOG_MEMORY_BYTES_MAX));
        self.replay::<E>((backup, route), |range, entry| {
            stamper.push(range.0, entry).map_err(explain)?;
            drain(&mut stamper)
        })?;
        stamper.has_ended = true;
        drain(&mut stamper)?;
        Ok(stamper.transactions.into_iter().map(|(id, transaction)| (id, transaction.commit)).collect())
    }
}
