//! [`TransactionTracker`] finds the cross-range transactions that are unfinished where the archived logs end, so that a restore can keep
//! them atomic.
//!
//! Each range's log is archived separately, so the archive may show a transaction's commit in one range but not in another. Tracking starts
//! at a complete restore point: log positions of all ranges that cut through no transaction.
//!
//! A transaction's reads and writes in one range are called a *part*. Two-phase commit logs each part twice: when it is prepared, and when
//! it is committed or aborted. The tracker relies on two rules:
//!
//! - Only a logged commit proves that a transaction committed. It may still abort after all its parts were prepared.
//! - All parts are durably prepared before the first one commits. So once any range's log shows a commit, reading further in the other
//!   ranges' logs finds the remaining parts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::layout::{key, local};
use dstore_storage::{RangeId, WriteOp};
use dstore_transaction::messages::{Id, Part, Record};
use prost::Message as _;

/// Tells a restore which unfinished cross-range transactions to complete or omit, and which data is missing. Needed when the restore ends
/// between two [restore points](crate::RestorePoint), or at one that was taken while some ranges were down.
#[derive(Debug, Default)]
pub struct TransactionResolution {
    /// The time of the last restore point before this one at which all ranges were consistent, in Unix milliseconds.
    pub complete_ms: u64,
    /// The ranges whose archived logs end before the restore point, each with the time until which it is archived.
    pub behind: BTreeMap<u64, u64>,
    /// The writes of committed transactions that a range has prepared but not yet applied. The restore applies them.
    pub unfinished: Vec<(RangeId, Part)>,
    /// The transactions whose commit appears in no archived log. The restore omits all their writes.
    pub undecided: Vec<OpenTransaction>,
    /// The committed transactions whose writes are missing from the archive of some participating range.
    pub torn: Vec<OpenTransaction>,
}

/// A cross-range transaction that a restore omits, or restores in only some of its ranges.
#[derive(Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The transaction's id.
    pub id: Id,
    /// The encoded keys that the transaction writes, as far as the archived logs show. A FLUSHDB or FLUSHALL appears as the start of the
    /// key span that it deletes.
    pub keys: BTreeSet<Bytes>,
    /// The participating ranges whose archived logs have no record of the transaction.
    pub missing: Vec<u64>,
}

/// Tracks unfinished cross-range transactions, by following both phases of their two-phase commits through the archived logs.
#[derive(Debug, Default)]
pub(crate) struct TransactionTracker {
    open: BTreeMap<Id, TransactionState>,
    /// For each range, the transactions that have committed in another range but have not yet appeared in this range's log.
    awaited: BTreeMap<u64, BTreeSet<Id>>,
    /// Detects the start of a commit that spans several log entries. For each range, maps a key to the prepared transaction whose commit
    /// may begin by writing it. The key is locked, so a write to it comes from that commit, unless the same entry aborts the transaction.
    first_keys: BTreeMap<u64, BTreeMap<Bytes, Id>>,
}

/// The state of a cross-range transaction in each participating range, according to the log entries read so far.
#[derive(Debug, Default)]
struct TransactionState {
    unseen: BTreeSet<u64>,
    prepared: BTreeMap<u64, Part>,
    keys: BTreeSet<Bytes>,
    /// Whether a part changes anything. The archiver does not know the keys of deferred changes.
    has_changes: bool,
    is_committed: bool,
}

/// Returns the keys with which a prepared transaction's commit may begin in a range's log. Usually that is just its first written key. If
/// the transaction starts with FLUSHDB or FLUSHALL, returns each flushed prefix and also the next key, since a flush that removes nothing
/// is not logged.
fn possible_first_keys_of_commit(part: &Part) -> impl Iterator<Item = &Bytes> {
    let keys = part.changes.iter().map(|change| &change.key);
    let flushes = keys.clone().take_while(|key| key.len() <= 2).count();
    keys.take(flushes + 1)
}

/// If `op` writes or deletes a transaction record, returns that transaction's id.
pub(crate) fn transaction_id_of_record_op(op: &WriteOp) -> Option<Id> {
    local::decode_transaction(op.key()?).map(Id::from_numbers)
}

/// Decodes the transaction records that a log entry writes, each with its transaction's id.
pub(crate) fn transaction_records(entry: &Entry) -> Result<Vec<(Id, Record)>, String> {
    let mut records = Vec::new();
    for op in &entry.ops {
        if let (Some(id), WriteOp::Put { value, .. }) = (transaction_id_of_record_op(op), op) {
            let record =
                Record::decode(value.clone()).map_err(|error| format!("transaction {id} is malformed: {error}"))?;
            records.push((id, record));
        }
    }
    Ok(records)
}

/// The transactions whose records a log entry deletes: it aborts them, or forgets them after their Finish.
pub(crate) fn deleted_transaction_records(entry: &Entry) -> impl Iterator<Item = Id> {
    entry.ops.iter().filter(|op| matches!(op, WriteOp::Delete { .. })).filter_map(transaction_id_of_record_op)
}

impl TransactionTracker {
    /// Updates the unfinished transactions from the next log entry of `range`. Fails on a malformed transaction record.
    pub(crate) fn track_entry(&mut self, range: u64, entry: &Entry) -> Result<(), String> {
        let written = Vec::from_iter(entry.ops.iter().filter_map(|op| self.find_commit_starting_with(range, op)));
        for op in &entry.ops {
            let Some(id) = transaction_id_of_record_op(op) else { continue };
            self.remove_prepared_part(range, id);
            if let WriteOp::Put { value, .. } = op {
                // Copy the value: a `Bytes` slice would keep the whole decompressed frame in memory.
                let record = Record::decode(Bytes::copy_from_slice(value));
                self.add_transaction_record(
                    range,
                    id,
                    record.map_err(|error| format!("transaction {id} is malformed: {error}"))?,
                );
            }
            self.forget_transaction_if_finished(id);
        }
        for id in written {
            if self.prepared_part_in_range(range, id).is_some() {
                self.mark_committed(id);
            }
        }
        Ok(())
    }

    /// The transaction's reads and writes in `range`, if they are prepared and neither committed nor aborted there.
    pub(crate) fn prepared_part_in_range(&self, range: u64, id: Id) -> Option<&Part> {
        self.open.get(&id)?.prepared.get(&range)
    }

    /// The prepared transactions whose commit in `range` begins with `entry`, the range's next entry.
    pub(crate) fn commits_begun_by(&self, range: u64, entry: &Entry) -> impl Iterator<Item = Id> {
        let written = entry.ops.iter().filter_map(move |op| self.find_commit_starting_with(range, op));
        // An entry that aborts a transaction may also hold other writes to the same keys. Do not mistake them for a commit.
        written.filter(move |id| deleted_transaction_records(entry).all(|deleted| deleted != *id))
    }

    /// If `op` is the first write of a prepared transaction's commit in `range`, or records its progress, returns that transaction's id.
    fn find_commit_starting_with(&self, range: u64, op: &WriteOp) -> Option<Id> {
        let locked = self.first_keys.get(&range)?;
        match op {
            WriteOp::Put { key, .. } if let Some(id) = local::decode_progress(key) => Some(Id::from_numbers(id)),
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => locked.get(key).copied(),
            WriteOp::DeleteRange { start, .. } => (1..=2).find_map(|bytes| locked.get(start.get(..bytes)?)).copied(),
        }
    }

    fn remove_prepared_part(&mut self, range: u64, id: Id) {
        let Some(part) = self.open.get_mut(&id).and_then(|parts| parts.prepared.remove(&range)) else { return };
        let locked = self.first_keys.entry(range).or_default();
        for key in possible_first_keys_of_commit(&part) {
            locked.remove(key);
        }
    }

    fn add_transaction_record(&mut self, range: u64, id: Id, Record { part, is_committed, .. }: Record) {
        let participants = part.participants.iter().map(|participant| participant.range.0);
        let parts = self
            .open
            .entry(id)
            .or_insert_with(|| TransactionState { unseen: participants.collect(), ..TransactionState::default() });
        parts.unseen.remove(&range);
        self.awaited.entry(range).or_default().remove(&id);
        if is_committed {
            return self.mark_committed(id);
        }
        let heads = part.changes.iter().map(|change| key::head(&change.key).unwrap_or(&change.key));
        parts.keys.extend(heads.map(Bytes::copy_from_slice));
        parts.has_changes |= part.has_changes();
        self.first_keys
            .entry(range)
            .or_default()
            .extend(possible_first_keys_of_commit(&part).map(|key| (key.clone(), id)));
        parts.prepared.insert(range, part);
        if parts.is_committed {
            self.mark_committed(id);
        }
    }

    /// Notes that a transaction is known to be committed.
    pub(crate) fn mark_committed(&mut self, id: Id) {
        let Some(parts) = self.open.get_mut(&id) else { return };
        parts.is_committed = true;
        // Wait for the other ranges' records only if a write was seen. A range that the transaction only reads cannot break atomicity, and
        // may log its commit after a restore point that has all the writes.
        for range in parts.unseen.iter().filter(|_| parts.has_changes) {
            self.awaited.entry(*range).or_default().insert(id);
        }
    }

    fn forget_transaction_if_finished(&mut self, id: Id) {
        let is_done =
            |parts: &TransactionState| parts.prepared.is_empty() && (!parts.is_committed || parts.unseen.is_empty());
        if self.open.get(&id).is_some_and(is_done) {
            self.open.remove(&id);
        }
    }

    /// Whether the caller must read more of the log of `range`. That is the case while a transaction has committed in another range, but
    /// its record has not yet appeared in this range's log.
    pub(crate) fn needs_more_log(&self, range: u64) -> bool {
        self.awaited.get(&range).is_some_and(|ids| !ids.is_empty())
    }

    /// Returns the ranges whose logs must be read further, because they have not yet shown their part of a transaction that another range
    /// has committed.
    pub(crate) fn ranges_with_awaited_records(&self) -> impl Iterator<Item = u64> {
        self.awaited.keys().copied().filter(|range| self.needs_more_log(*range))
    }

    /// Stops waiting for transaction records from a range whose log cannot be read further. Otherwise the transactions that involve this
    /// range would pile up in the tracker.
    pub(crate) fn stop_awaiting_range(&mut self, range: u64) {
        for id in self.awaited.remove(&range).unwrap_or_default() {
            if let Some(parts) = self.open.get_mut(&id) {
                parts.unseen.remove(&range);
            }
            self.forget_transaction_if_finished(id);
        }
    }

    pub(crate) fn resolve_open_transactions(
        self,
        complete_ms: u64,
        behind: BTreeMap<u64, u64>,
    ) -> TransactionResolution {
        let mut settlement = TransactionResolution { complete_ms, behind, ..TransactionResolution::default() };
        for (id, parts) in self.open.into_iter().filter(|(_, parts)| parts.has_changes) {
            let open = OpenTransaction { id, keys: parts.keys, missing: Vec::from_iter(parts.unseen) };
            if parts.is_committed {
                settlement.unfinished.extend(parts.prepared.into_iter().map(|(range, part)| (RangeId(range), part)));
                settlement.torn.extend((!open.missing.is_empty()).then_some(open));
            } else {
                settlement.undecided.push(open);
            }
        }
        settlement
    }
}
