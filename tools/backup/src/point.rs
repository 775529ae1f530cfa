//! Restore points: the log positions at which a restore of several ranges can stop.
//!
//! Each range has its own Raft log, so cutting the logs at arbitrary positions could restore half of a cross-range transaction. A
//! [`RestorePoint`] records one position for each range. This module also advances such positions through entries, splits and merges.

use std::collections::BTreeMap;

use dstore_range::{Entry, LocalDescriptor, SplitMergePhase};

/// The initial log index of a range that a split creates. Its first entry has the next index.
pub(crate) const INITIAL_LOG_INDEX: u64 = 1;

/// Maps each range's id to the index of its last log entry.
pub(crate) type LastLogIndexByRange = BTreeMap<u64, u64>;

/// The Raft term of the last log entry that a restore point includes for a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastLogEntryTerm {
    /// The log entry's Raft term, or 0 if it is unknown.
    pub(crate) term: u64,
    /// The index of the earliest log entry that is known to have this term.
    pub(crate) since: u64,
}

/// One log position for each range, to which the cluster can be restored.
///
/// A *complete* restore point is a consistent snapshot: it includes each transaction entirely or not at all. A *partial* one is taken while
/// the cluster cannot confirm such a snapshot, and may cut through transactions. A [`TransactionResolution`](crate::TransactionResolution)
/// tells the restore what to do with those.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestorePoint {
    /// The restore point's time, in milliseconds since the Unix epoch. The point includes no write with a later
    /// timestamp.
    pub at_ms: u64,
    /// Maps each range's id to the index of the last log entry that the restore point includes.
    pub indexes: BTreeMap<u64, u64>,
    /// `None` for a complete restore point. For a partial one, maps each range whose archived log ends before `at_ms` to the time at which
    /// it ends.
    pub behind: Option<BTreeMap<u64, u64>>,
    /// The term of each range's last entry. Empty in the archives of older releases.
    pub(crate) terms: BTreeMap<u64, LastLogEntryTerm>,
}

impl RestorePoint {
    /// The position of a cluster's only range, without a time.
    pub(crate) fn of_single_range(range: u64, index: u64, term: u64) -> RestorePoint {
        let terms = [(range, LastLogEntryTerm { term, since: index })].into();
        RestorePoint { indexes: [(range, index)].into(), terms, ..RestorePoint::default() }
    }

    /// Encodes the id and index of each range (u64, little-endian).
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.indexes.iter().flat_map(|(range, index)| [*range, *index]).flat_map(u64::to_le_bytes).collect()
    }

    pub(crate) fn decode(at_ms: u64, stored: &[u8]) -> Option<RestorePoint> {
        let (numbers, []) = stored.as_chunks::<8>() else { return None };
        let (pairs @ [_, ..], []) = numbers.as_chunks::<2>() else { return None };
        Some(RestorePoint {
            at_ms,
            indexes: pairs.iter().map(|pair| pair.map(u64::from_le_bytes).into()).collect(),
            ..RestorePoint::default()
        })
    }

    /// Encodes five little-endian `u64` values for each range. The first four are the range id, log index, Raft term and first index known
    /// to have that term. The fifth is 0, unless the range's archive lags, in which case it is the time that the archive reaches.
    pub(crate) fn encode_with_terms_and_lag(&self) -> Vec<u8> {
        let row = |(range, index): (&u64, &u64)| {
            let LastLogEntryTerm { term, since } = self.terms.get(range).copied().unwrap_or_default();
            let end_ms = self.behind.as_ref().and_then(|behind| behind.get(range));
            [*range, *index, term, since, end_ms.map_or(0, |ms| (*ms).max(1))]
        };
        self.indexes.iter().flat_map(row).flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes the output of `encode_with_terms_and_lag`. `is_complete` is false for the result, even if no range lags.
    pub(crate) fn decode_with_terms_and_lag(at_ms: u64, stored: &[u8]) -> Option<RestorePoint> {
        let (numbers, []) = stored.as_chunks::<8>() else { return None };
        let (rows @ [_, ..], []) = numbers.as_chunks::<5>() else { return None };
        let mut point = RestorePoint { at_ms, ..RestorePoint::default() };
        for [range, index, term, since, end_ms] in rows.iter().map(|row| row.map(u64::from_le_bytes)) {
            point.indexes.insert(range, index);
            point.terms.insert(range, LastLogEntryTerm { term, since });
            point.behind.get_or_insert_default().extend((end_ms > 0).then_some((range, end_ms)));
        }
        Some(point)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.behind.is_none()
    }

    /// Whether the two restore points belong to different histories, because disaster recovery discarded entries of a range between them.
    /// Raft terms never decrease along one log, so a higher term at the same or a lower index proves the divergence.
    pub(crate) fn diverges_from(&self, other: &RestorePoint) -> bool {
        self.has_discarded_entries_of(other) || other.has_discarded_entries_of(self)
    }

    /// Whether this restore point was taken after a disaster recovery that discarded log entries included in the restore point `old`.
    pub(crate) fn has_discarded_entries_of(&self, old: &RestorePoint) -> bool {
        self.terms.iter().any(|(range, new)| {
            let old = old.terms.get(range).zip(old.indexes.get(range));
            old.is_some_and(|(old, index)| (1..new.term).contains(&old.term) && new.since <= *index)
        })
    }

    /// Whether each range's log index in this restore point is at most its index in `later`. A range that appears in only one of the two is
    /// skipped. That is safe because the split or merge that created or removed it also advanced a range that appears in both.
    pub(crate) fn is_at_or_before(&self, later: &LastLogIndexByRange) -> bool {
        self.indexes.iter().all(|(range, index)| later.get(range).is_none_or(|later| index <= later))
    }
}

/// If the entry merges two ranges, returns the absorbed range's id and the log index at which it stopped taking writes.
pub(crate) fn range_absorbed_by(entry: &Entry) -> Option<(u64, u64)> {
    match entry.ops.last().and_then(LocalDescriptor::from_write_op)?.phase? {
        SplitMergePhase::Absorbed(absorbed) => Some((absorbed.range, absorbed.seal.index)),
        SplitMergePhase::Dividing(_)
        | SplitMergePhase::Divided(_)
        | SplitMergePhase::Sharded(())
        | SplitMergePhase::Sealed(_) => None,
    }
}

/// If the log entry splits a range, returns the id of the new range.
pub(crate) fn range_created_by(entry: &Entry) -> Option<u64> {
    LocalDescriptor::from_write_op(entry.ops.last()?)?.split_child().map(|(child, _)| child.0)
}

/// Advances a range's position in `indexes` by one entry, and adds or removes a range if the entry splits or merges.
/// `entry` is none for an empty entry.
pub(crate) fn advance_log_indexes(
    indexes: &mut LastLogIndexByRange,
    (range, index): (u64, u64),
    entry: Option<&Entry>,
) -> Result<(), String> {
    let last = indexes.get(&range).ok_or_else(|| format!("there is no range {range}"))?;
    if last.checked_add(1) != Some(index) {
        return Err(format!("entry {index} of range {range} follows entry {last}"));
    }
    if let Some((right, seal)) = entry.and_then(range_absorbed_by) {
        if right == range || indexes.get(&right).is_none_or(|last| *last < seal) {
            return Err(format!("range {range} absorbs range {right}, whose entries up to {seal} are missing"));
        }
        indexes.remove(&right);
    } else if let Some(child) = entry.and_then(range_created_by) {
        if indexes.contains_key(&child) {
            return Err(format!("range {range} creates range {child}, which exists"));
        }
        indexes.insert(child, INITIAL_LOG_INDEX);
    }
    indexes.insert(range, index);
    Ok(())
}
