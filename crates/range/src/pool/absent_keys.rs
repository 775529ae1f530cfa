//! [`AbsentKeyVersions`]: gives version numbers to keys that do not exist, so that WATCH works on them too.
//!
//! EXEC must fail if a watched key was created and deleted again since WATCH, but an absent key has no stored version to compare. So the
//! leader numbers all creations and deletions, and remembers the latest number for each key hash. That number is the absent key's version.
//! A hash collision or a leader change alters it too, which only causes a needless retry.
//!
//! Counting deletions alone would not do: keys also disappear when they expire and when a database is flushed.
//!
//! Changes are numbered when they are logged, but WATCH may read the older, applied state. If the key has an unapplied creation or
//! deletion, WATCH gets the number from before the unapplied entries, so that EXEC sees a difference.
//!
//! If the key space is split, keys change leaders too often for this scheme, and [`CreationTimes`] is used instead.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use dstore_storage::Term;
use dstore_storage::layout::Stamp;
use dstore_storage::layout::head::Head;

use super::KeyHashSlots;
use crate::pool::creations::CreationTimes;

/// The bit that marks the version of an absent key. The versions of existing keys are timestamps, which never reach this bit.
const ABSENT_VERSION_BIT: u64 = 1 << 63;
/// The placeholder version that a node other than the leader reports for an absent key. WATCH cannot use this version to prove that the key
/// is unchanged.
pub(crate) const UNKNOWN_VERSION: u64 = ABSENT_VERSION_BIT;
/// The number of low bits in an absent key's version that count key creations and deletions. The bits above them hold the Raft term.
const CREATE_DELETE_COUNT_BITS: u32 = 40;

/// Whether `version` is one of the special versions that WATCH gives to keys that do not exist.
pub(crate) fn is_absent(version: u64) -> bool {
    version & ABSENT_VERSION_BIT != 0
}

/// The version of a key that is absent at the timestamp `seen`, if the key space is split.
pub(crate) fn version_of_absent_key(seen: Stamp) -> u64 {
    ABSENT_VERSION_BIT | seen.as_u64()
}

/// Counts the key creations and deletions of all leaders on a node.
#[derive(Debug, Default)]
pub(crate) struct KeyChurn {
    count: AtomicU64,
    /// For each key hash, the value that `count` had when a key with that hash was last created or deleted.
    last: KeyHashSlots,
}

/// Gives a version to keys that do not exist, so that WATCH can detect that a key was created and deleted again. A leader keeps one
/// instance for its term.
#[derive(Debug)]
pub(crate) struct AbsentKeyVersions {
    turnover: Arc<KeyChurn>,
    term: Term,
    /// The node's count of key creations and deletions when this Raft term began. The versions of absent keys count up from there.
    base: u64,
    /// The timestamp of each log entry that may not be applied yet, with the node's count of key creations and deletions when that entry
    /// began.
    logged: VecDeque<(Stamp, u64)>,
    creations: Option<Arc<CreationTimes>>,
}

impl AbsentKeyVersions {
    pub(crate) fn new(turnover: Arc<KeyChurn>, term: Term) -> AbsentKeyVersions {
        AbsentKeyVersions {
            base: turnover.count.load(Relaxed),
            turnover,
            term,
            logged: VecDeque::new(),
            creations: None,
        }
    }

    /// Makes WATCH check absent keys against the creation times in `creations`, instead of against the count of creations and deletions in
    /// this leader's term. A range tracks creation times only if the key space is split.
    pub(crate) fn with_creation_times(self, creations: Option<Arc<CreationTimes>>) -> AbsentKeyVersions {
        AbsentKeyVersions { creations, ..self }
    }

    fn creation_and_deletion_count(&self) -> u64 {
        self.turnover.count.load(Relaxed)
    }

    /// Records that the key creations and deletions after this call belong to the log entry with the timestamp `entry`. Also stops tracking
    /// the log entries that are already applied, which are those up to the timestamp `applied`.
    #[inline]
    pub(crate) fn begin_entry(&mut self, entry: Stamp, applied: Stamp) {
        while self.logged.front().is_some_and(|(stamp, _)| *stamp <= applied) {
            self.logged.pop_front();
        }
        if self.logged.back().is_none_or(|(stamp, _)| *stamp < entry) {
            self.logged.push_back((entry, self.creation_and_deletion_count()));
        }
    }

    /// Records a key's creation or deletion, so that WATCH can detect it. `record` is the new key's stored record, or `None` for a
    /// deletion.
    pub(crate) fn record_create_or_delete(&mut self, data_key: &[u8], record: Option<&[u8]>) {
        if let Some(creations) = &self.creations {
            // Use the log entry's timestamp if it is later: transactions and background writes assign key versions long before they reach
            // the log.
            let entry = self.logged.back().map_or(0, |(stamp, _)| stamp.as_u64());
            let head = record.and_then(|record| Head::decode(record).ok());
            return head.into_iter().for_each(|head| creations.record_creation(data_key, head.version.max(entry)));
        }
        let count = self.creation_and_deletion_count() + 1;
        self.turnover.count.store(count, Relaxed);
        self.turnover.last.slot(data_key).store(count, Relaxed);
    }

    /// Records the creation of a key that a later command of the same cross-range batch deleted again, so that WATCH still detects the
    /// change.
    pub(crate) fn record_created_then_deleted(&mut self, data_key: &[u8]) {
        if let Some((creations, (entry, _))) = self.creations.as_ref().zip(self.logged.back()) {
            creations.record_creation(data_key, entry.as_u64());
        }
    }

    /// Returns a copy for a background read of the applied data. The copy treats all key creations and deletions after this call as not yet
    /// applied.
    pub(crate) fn snapshot(&self) -> AbsentKeyVersions {
        let logged = self
            .logged
            .iter()
            .copied()
            .chain([(Stamp::from_u64(u64::MAX), self.creation_and_deletion_count())])
            .collect();
        AbsentKeyVersions { turnover: self.turnover.clone(), logged, creations: self.creations.clone(), ..*self }
    }

    /// Whether a currently absent key is known to have been absent ever since WATCH read its `version`. Always false if the key space is
    /// not split, because the range then tracks no creation times.
    pub(crate) fn has_stayed_absent(&self, data_key: &[u8], version: u64) -> bool {
        is_absent(version)
            && self
                .creations
                .as_ref()
                .is_some_and(|all| all.is_not_created_after(data_key, version & !ABSENT_VERSION_BIT))
    }

    /// Returns the version that WATCH uses for an absent key, as of the log entry with the timestamp `seen`.
    pub(crate) fn version(&self, data_key: &[u8], seen: Stamp) -> u64 {
        if self.creations.is_some() {
            return version_of_absent_key(seen);
        }
        let last = self.turnover.last.slot(data_key).load(Relaxed);
        let before = self.logged.iter().find(|(stamp, _)| *stamp > seen).map_or(last, |(_, count)| *count);
        ABSENT_VERSION_BIT
            | (self.term.0 << CREATE_DELETE_COUNT_BITS).wrapping_add(last.min(before).saturating_sub(self.base))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A timestamp above that of every entry.
    fn now() -> Stamp {
        Stamp::from_u64(u64::MAX)
    }

    #[test]
    fn a_created_and_deleted_key_gets_a_new_absent_version() {
        let mut absent = AbsentKeyVersions::new(Arc::default(), Term(3));
        let before = (absent.version(b"a", now()), absent.version(b"b", now()));
        assert!(is_absent(before.0));
        absent.record_create_or_delete(b"a", None);
        assert_ne!(absent.version(b"a", now()), before.0);
        assert_eq!(absent.version(b"b", now()), before.1);
        let first = absent.version(b"a", now());
        absent.record_create_or_delete(b"a", None);
        assert_ne!(absent.version(b"a", now()), first);
        let next = AbsentKeyVersions::new(absent.turnover.clone(), Term(4));
        assert_eq!(absent.version(b"b", now()), before.1);
        assert_ne!(next.version(b"b", now()), before.1, "another leader counts anew");
    }

    #[test]
    fn an_unapplied_change_outdates_the_absent_version_of_the_applied_state() {
        let mut absent = AbsentKeyVersions::new(Arc::default(), Term(3));
        let [first, second, third] = [1, 2, 3].map(Stamp::from_ms);
        absent.begin_entry(first, Stamp::ZERO);
        absent.record_create_or_delete(b"a", None);
        absent.begin_entry(second, Stamp::ZERO);
        absent.record_create_or_delete(b"b", None);
        absent.begin_entry(second, Stamp::ZERO);
        absent.record_create_or_delete(b"a", None);
        assert_ne!(absent.version(b"a", first), absent.version(b"a", second));
        assert_ne!(absent.version(b"b", first), absent.version(b"b", second));
        assert_eq!(absent.version(b"c", first), absent.version(b"c", second));
        absent.begin_entry(third, second);
        assert_eq!(absent.logged, [(third, 3)]);
        assert_eq!(absent.version(b"a", second), absent.version(b"a", now()));
    }

    #[test]
    fn a_frozen_copy_never_gives_the_version_of_a_later_change() {
        let mut absent = AbsentKeyVersions::new(Arc::default(), Term(3));
        let frozen = absent.snapshot();
        absent.record_create_or_delete(b"a", None);
        assert_ne!(frozen.version(b"a", Stamp::ZERO), absent.version(b"a", now()));
    }
}
