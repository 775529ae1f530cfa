//! [`ConsistentLogPrefixes`] decides how much of each range's log to restore when the target time lies between two restore points (recorded
//! log positions of all ranges). These can be far apart: none are written for a period in which the archiver was down.
//!
//! Cutting each log at the target time is not enough: the leaders' clocks differ, so an entry could be restored without one that it depends
//! on. The restore therefore leaves out every *late* entry. An entry is late if:
//!
//! - its last timestamp is after the target time;
//! - the previous entry in its log is late, or the split that created its range is;
//! - it merges in another range whose writes include a late entry; or
//! - it commits a cross-range transaction whose Prepare, the first phase of two-phase commit, is late in any range.
//!
//! A committed transaction without a late Prepare is restored in full, even if its commit is logged after the target time. So an entry
//! is late exactly if its [effective timestamp](crate::stamps) is after the target time.

use std::collections::{BTreeMap, BTreeSet};

use dstore_range::Entry;
use dstore_storage::RangeId;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::{Id, Record};

use crate::archive::ReplayPlan;
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::point::{INITIAL_LOG_INDEX, LastLogIndexByRange, RestorePoint, range_absorbed_by, range_created_by};
use crate::store::Store;
use crate::transactions::{TransactionResolution, TransactionTracker, transaction_records};

/// A prefix of each range's log. Together they form a consistent state at the restore's target time.
#[derive(Debug)]
pub struct ConsistentLogPrefixes {
    /// The time to restore to, and the index of the last log entry to replay in each range.
    pub end: RestorePoint,
    /// The prepared transactions that the restore must finish itself, and the ranges whose archived logs end before the time being
    /// restored.
    pub settlement: TransactionResolution,
    /// The plan for replaying the archived logs from the backup to a restore point later than the time being restored.
    route: ReplayPlan,
    first_late: LastLogIndexByRange,
}

/// The state of one scan over the log entries around the restore's target time. The scan finds the entries that the restore must leave out,
/// which are called *late*.
#[derive(Default)]
struct LateEntryScan {
    end: RestorePoint,
    first_late: LastLogIndexByRange,
    /// The transactions whose timestamp is at or before the target time, but which have a Prepare entry that the restore leaves out. Later
    /// transactions need no tracking, because the restore leaves out all their Prepare entries.
    late_transactions: BTreeSet<Id>,
    /// Tracks the transactions that the restored log entries prepare but do not finish.
    transactions: TransactionTracker,
    /// The transactions whose Prepare is among the restored log entries, but whose commit is not.
    committed: BTreeSet<Id>,
}

impl LateEntryScan {
    fn include_or_exclude_entry(&mut self, (range, index): (u64, u64), entry: &Entry) -> Result<(), String> {
        let records = transaction_records(entry)?;
        if !self.is_after_cutoff(range, entry, &records) {
            self.end.indexes.insert(range, index);
            return self.transactions.track_entry(range, entry);
        }
        self.first_late.entry(range).or_insert(index);
        self.first_late.extend(range_created_by(entry).map(|child| (child, INITIAL_LOG_INDEX)));
        for (id, Record { part, is_committed, .. }) in records {
            // Transaction recovery rewrites a prepared transaction's record. Do not mistake that for a new Prepare.
            let is_prepared = self.transactions.prepared_part_in_range(range, id).is_some();
            if is_committed && is_prepared {
                self.committed.insert(id);
            } else if !is_committed && !is_prepared && Stamp::from_u64(part.assumptions.stamp).ms() <= self.end.at_ms {
                self.late_transactions.insert(id);
            }
        }
        Ok(())
    }

    fn is_after_cutoff(&self, range: u64, entry: &Entry, records: &[(Id, Record)]) -> bool {
        let lacks_seal = |(right, seal)| self.first_late.get(&right).is_some_and(|first| *first <= seal);
        let mut finished = records.iter().filter(|(_, record)| record.is_committed).map(|(id, _)| id);
        entry.last_stamp.ms() > self.end.at_ms
            || self.first_late.contains_key(&range)
            || range_absorbed_by(entry).is_some_and(lacks_seal)
            || finished.any(|id| self.late_transactions.contains(id))
            || self.transactions.commits_begun_by(range, entry).any(|id| self.late_transactions.contains(&id))
    }

    /// Decides whether each transaction that is still open at the target time commits. `whole` holds the same decisions for the later point
    /// up to which the logs were read. Its transactions and lagging ranges are kept only if they affect the restored data.
    fn resolve_open_transactions(&mut self, mut whole: TransactionResolution) -> TransactionResolution {
        for id in self.committed.difference(&self.late_transactions) {
            self.transactions.mark_committed(*id);
        }
        let mut own = std::mem::take(&mut self.transactions).resolve_open_transactions(0, BTreeMap::new());
        let open = BTreeSet::from_iter(own.torn.iter().chain(&own.undecided).map(|open| open.id));
        for listed in [&mut whole.torn, &mut whole.undecided] {
            listed.retain(|it| open.contains(&it.id) && !self.late_transactions.contains(&it.id));
        }
        whole.behind.retain(|_, end_ms| *end_ms < self.end.at_ms);
        own.unfinished.sort_by_key(|(_, part)| part.assumptions.stamp);
        TransactionResolution { unfinished: own.unfinished, ..whole }
    }
}

impl Store {
    /// Computes how much of each range's log to restore for a consistent state at the time `at_ms`. `before` is the replay plan that ends
    /// at the last restore point at or before `at_ms`.
    ///
    /// Returns none if the restore should stop at the end of `before`: that is exactly the target time, or no restore
    /// point follows.
    ///
    /// # Errors
    ///
    /// The archive cannot be read, or is damaged.
    pub fn find_consistent_log_prefixes(
        &self,
        (backup, before): (&Manifest, &ReplayPlan),
        at_ms: u64,
    ) -> Result<Option<ConsistentLogPrefixes>, StoreError> {
        if at_ms == u64::MAX || before.end_ms().unwrap_or(0).max(backup.snapshot_time_ms()) >= at_ms {
            return Ok(None);
        }
        let route = self.plan_replay_beyond(backup, at_ms)?;
        let Some(end_ms) = route.end_ms().filter(|ms| *ms > at_ms) else { return Ok(None) };
        let mut start = backup.clone();
        if before.last_complete_restore_point_ms() > Some(backup.snapshot_time_ms()) {
            before.advance_manifest_positions(&mut start);
        }
        let mut pass =
            self.find_all_excluded_transactions((&start, &self.plan_replay_until_gap(&start, end_ms)?), at_ms)?;
        let settlement =
            pass.resolve_open_transactions(self.plan_transaction_resolution((backup, &route))?.unwrap_or_default());
        Ok(Some(ConsistentLogPrefixes { end: pass.end, settlement, route, first_late: pass.first_late }))
    }

    /// Repeats the scan of the log entries until it finds no more transactions to exclude from the restore. One scan is not enough, because
    /// the archive may store a transaction's commit in one range before its Prepare in another range.
    fn find_all_excluded_transactions(
        &self,
        (start, route): (&Manifest, &ReplayPlan),
        at_ms: u64,
    ) -> Result<LateEntryScan, StoreError> {
        let mut late_transactions = BTreeSet::new();
        loop {
            let known = late_transactions.len();
            let mut pass = LateEntryScan {
                end: RestorePoint { at_ms, ..start.restore_point() },
                late_transactions,
                ..LateEntryScan::default()
            };
            self.replay_with_log_positions((start, route), |at, entry| {
                pass.include_or_exclude_entry(at, &entry).map_err(|why| self.damaged_file_error("", why))
            })?;
            if pass.late_transactions.len() == known {
                return Ok(pass);
            }
            late_transactions = pass.late_transactions;
        }
    }

    /// Replays the archived logs after a backup, and passes each non-empty entry to `take`. Each range's log is cut off at the position
    /// that `prefixes` gives.
    ///
    /// # Errors
    ///
    /// A file cannot be read, entries are missing, or `take` has failed.
    pub fn replay_logs_to_cutoff<E: From<StoreError>>(
        &self,
        (backup, prefixes): (&Manifest, &ConsistentLogPrefixes),
        mut take: impl FnMut(RangeId, Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        self.replay_with_log_positions((backup, &prefixes.route), |(range, index), entry| {
            let is_late = prefixes.first_late.get(&range).is_some_and(|first| *first <= index);
            if is_late { Ok(()) } else { take(RangeId(range), entry) }
        })
    }
}
