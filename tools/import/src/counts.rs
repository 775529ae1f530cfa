//! [`ImportCounters`]: counts the keys and replicated writes that an import has read but not stored, so that its summary reports only what
//! reached the target cluster.

use std::collections::BTreeSet;

use crate::progress::ImportSummary;

/// How many failed source transactions the import remembers, so that it counts each only once even if the target cluster refuses several of
/// its commands. The limit exceeds the number of source transactions that the import sends at a time.
const TRACKED_REFUSED_CHANGES_MAX: usize = 1 << 16;

/// The reason why the import skipped a key of an RDB. This does not cover keys that are skipped because the cluster already has them.
#[derive(Clone, Copy)]
pub(crate) enum SkipReason {
    /// The key's value, or a part of that value, could not be imported.
    Refused,
    /// The key has already expired.
    Expired,
    /// The key has expired, but its deadline is postponed, because a later command may renew it.
    ExpiredUnlessRenewed,
    /// The value is a collection without elements.
    Empty,
}

/// Counts the keys that an import has skipped, and the replicated writes that the target cluster has applied or refused. The counts go into
/// the final summary.
#[derive(Default)]
pub(crate) struct ImportCounters {
    refused_keys: u64,
    expired_keys: u64,
    renewable_keys: u64,
    pub(crate) empty_keys: u64,
    pub(crate) last_change: u64,
    refused_changes: u64,
    recent_changes: BTreeSet<u64>,
}

impl ImportCounters {
    pub(crate) fn count_skipped_key(&mut self, why: SkipReason) {
        match why {
            SkipReason::Refused => self.refused_keys += 1,
            SkipReason::Expired => self.expired_keys += 1,
            SkipReason::ExpiredUnlessRenewed => self.renewable_keys += 1,
            SkipReason::Empty => self.empty_keys += 1,
        }
    }

    /// Returns the sequence number for the next write command or transaction from the source server.
    pub(crate) fn next_change_number(&mut self) -> u64 {
        self.last_change += 1;
        self.last_change
    }

    /// Counts the source's change (a command or transaction) with this sequence number as refused. A change counts once, even if several of
    /// its commands are refused.
    pub(crate) fn count_refused_change(&mut self, number: u64) {
        self.refused_changes += u64::from(self.recent_changes.insert(number));
        if self.recent_changes.len() > TRACKED_REFUSED_CHANGES_MAX {
            self.recent_changes.pop_first();
        }
    }

    pub(crate) fn applied_change_count(&self) -> u64 {
        self.last_change.saturating_sub(self.refused_changes)
    }

    /// Corrects `summary` so that it reports only what reached the target cluster. Subtracts the skipped keys from the key count, and fills
    /// in the numbers of expired keys and of applied writes.
    pub(crate) fn apply_counts_to_summary(&self, summary: ImportSummary) -> ImportSummary {
        let unrenewed = if self.last_change == 0 { self.renewable_keys } else { 0 };
        let expired = self.expired_keys + unrenewed + self.empty_keys;
        ImportSummary {
            keys: summary.keys.saturating_sub(self.refused_keys + expired),
            expired,
            changes: self.applied_change_count(),
            ..summary
        }
    }
}
