//! Replays the log archive up to an exact HLC timestamp.
//!
//! The archive records consistent log positions of all ranges (*complete restore points*) only at intervals. To stop between two of them,
//! the replay must decide which writes precede the target, without tearing a transaction apart.
//!
//! An ordinary log entry counts at its [effective timestamp](crate::stamps), and a cross-range transaction as a whole at its commit
//! timestamp. Both are above those of everything that they depend on, so the writes before any timestamp form a consistent state.
//!
//! Only the second phase of two-phase commit shows that a transaction committed, and it may be logged long after the client got its reply.
//! So the replay reads past the target, to the next complete restore point.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_range::{Entry, LocalDescriptor};
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::{RangeId, WriteOp};
use dstore_transaction::messages::{Id, Part, Record, WireChange};
use prost::Message as _;

use crate::archive::ReplayPlan;
use crate::before_flush::writes_before_flush;
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::stamps::StampedEntry;
use crate::store::Store;
use crate::transactions::{TransactionResolution, transaction_id_of_record_op};

/// A replay to an exact time must read on to a later restore point at which all ranges are consistent. The search for one first looks this
/// far past the target time, and then further.
const RESTORE_POINT_LOOK_AHEAD_MS: u64 = 1000;

/// The writes of one log entry, divided into those before the replay's target timestamp and the rest. Only writes to user data and to the
/// cluster's data format version are included.
#[derive(Debug, Default)]
pub struct WritesAroundCutoff {
    /// The log entry's effective timestamp.
    pub stamp: Stamp,
    /// The writes that belong to the state before the target timestamp.
    pub earlier: Vec<WriteOp>,
    /// The log entry's writes, if its timestamp is at or after the replay's target. Some may belong to a transaction older than the target,
    /// because a transaction can write records before it commits.
    pub later: Vec<WriteOp>,
}

/// How far a replay of the log archive got, and what it left unresolved.
#[derive(Debug)]
pub struct ReplayEndPosition {
    /// The time until which the archive was read, in milliseconds since the Unix epoch.
    pub end_ms: u64,
    /// The ranges whose archived logs end early, and the transactions still open at the end of the replay. This is set only if the archive
    /// has no restore point after the target timestamp at which all ranges are consistent.
    pub settlement: Option<TransactionResolution>,
}

/// Divides the writes of several ranges into two groups: those before the timestamp `end`, and those at or after it.
struct CutoffWriteSplitter {
    end: Stamp,
    spans: BTreeMap<RangeId, Range<Bytes>>,
    /// The prepared parts whose Prepare precedes `end`, by range and transaction.
    prepared: BTreeMap<(RangeId, Id), Part>,
}

impl CutoffWriteSplitter {
    fn split_entry_at_cutoff(&mut self, range: RangeId, stamped: StampedEntry) -> Result<WritesAroundCutoff, String> {
        let finished = self.track_transaction_commits(range, &stamped)?;
        let StampedEntry { entry: Entry { mut ops, .. }, effective: stamp, .. } = stamped;
        let span = self.range_key_span(range)?;
        if let Some(shape) = ops.last().and_then(LocalDescriptor::from_write_op) {
            self.spans.extend(shape.split_child().map(|(child, shape)| (child, shape.span)));
            self.spans.insert(range, shape.span);
        }
        let before_flush = writes_before_flush(&ops, stamp, self.end);
        ops.retain(|(WriteOp::Put { key, .. } | WriteOp::Delete { key } | WriteOp::DeleteRange { start: key, .. })| {
            span.contains(key) || local::is_level(key)
        });
        if stamp < self.end {
            return Ok(WritesAroundCutoff { stamp, earlier: ops, later: Vec::new() });
        }
        Ok(WritesAroundCutoff {
            stamp,
            earlier: finished.iter().flat_map(|part| commit_ops_in_span(part, &span)).chain(before_flush).collect(),
            later: ops,
        })
    }

    fn range_key_span(&self, range: RangeId) -> Result<Range<Bytes>, String> {
        self.spans.get(&range).cloned().ok_or_else(|| format!("it has no range {range}"))
    }

    /// Tracks the transactions that a log entry prepares or ends. Returns the parts that it finishes with a commit timestamp before
    /// `self.end`. They write different keys, since they were all prepared at that time.
    fn track_transaction_commits(&mut self, range: RangeId, stamped: &StampedEntry) -> Result<Vec<Part>, String> {
        let mut finished = Vec::new();
        for op in &stamped.entry.ops {
            let Some(id) = transaction_id_of_record_op(op) else { continue };
            let WriteOp::Put { value, .. } = op else {
                self.prepared.remove(&(range, id));
                continue;
            };
            // Copy the value: a `Bytes` slice would keep the whole decompressed frame in memory.
            let record = Record::decode(Bytes::copy_from_slice(value))
                .map_err(|error| format!("a transaction is malformed: {error}"))?;
            if record.is_committed {
                let is_earlier = stamped.commits.get(&id).is_some_and(|commit| *commit < self.end);
                finished.extend(self.prepared.remove(&(range, id)).filter(|_| is_earlier));
            } else if stamped.effective < self.end {
                self.prepared.insert((range, id), record.part);
            }
        }
        Ok(finished)
    }
}

/// Returns the writes that a prepared transaction makes in one range when it commits. A FLUSHDB or FLUSHALL deletes only the keys in that
/// range's span, `owned`.
fn commit_ops_in_span(part: &Part, owned: &Range<Bytes>) -> Vec<WriteOp> {
    let write = |WireChange { key, record, .. }| match record {
        Some(value) => Some(WriteOp::Put { key, value }),
        None if key::is_users(&key) && key.len() <= 2 => {
            let end = owned.end.clone().min(key::prefix_successor(&key)?.into());
            let start = owned.start.clone().max(key);
            (start < end).then_some(WriteOp::DeleteRange { start, end })
        }
        None => Some(WriteOp::Delete { key }),
    };
    part.changes.iter().cloned().filter_map(write).collect()
}

/// Divides the writes of an unsplit cluster's entry. Its own timestamp is the effective one.
fn divide_unsplit_entry(Entry { last_stamp: stamp, ops, .. }: Entry, end: Stamp) -> WritesAroundCutoff {
    let (earlier, later) = if stamp < end { (ops, Vec::new()) } else { (writes_before_flush(&ops, stamp, end), ops) };
    WritesAroundCutoff { stamp, earlier, later }
}

impl Store {
    /// Replays the log entries after a backup, and passes each entry's writes to `take`, divided into those before the timestamp `end` and
    /// the rest. The replay continues until all writes before `end` are known. A gap in the archive stops it early, so the caller must
    /// check [`ReplayEndPosition::end_ms`].
    ///
    /// # Errors
    ///
    /// The archive cannot be read or is damaged, or `take` has failed.
    pub fn replay_writes_around_cutoff<E: From<StoreError>>(
        &self,
        backup: &Manifest,
        end: Stamp,
        mut take: impl FnMut(WritesAroundCutoff) -> Result<(), E>,
    ) -> Result<ReplayEndPosition, E> {
        let next = self.continuation(backup, end.ms())?;
        if let Some(next) = &next {
            self.read_log_until_split((backup, next), |entry| take(divide_unsplit_entry(entry, end)))?;
        } else if !backup.uses_restore_points() {
            return self.replay_single_range(backup, end, take);
        }
        let backup = next.as_ref().unwrap_or(backup);
        let damaged = |why: String| self.damaged_file_error("", why);
        backup.check_covers_all_keys().map_err(damaged)?;
        let spans = backup.ranges.iter().map(|stored| Ok((RangeId(stored.range), stored.data_span()?)));
        let spans = spans.collect::<Result<_, String>>().map_err(damaged)?;
        let mut divider = CutoffWriteSplitter { end, spans, prepared: BTreeMap::new() };
        let route = self.plan_replay_beyond(backup, end.ms())?;
        let commits = self.replay_stamped::<E>((backup, &route), |range, stamped| {
            take(divider.split_entry_at_cutoff(range, stamped).map_err(damaged)?)
        })?;
        let settlement = self.plan_transaction_resolution((backup, &route))?;
        let unfinished = settlement.as_ref().map_or(&[][..], |settlement| &settlement.unfinished);
        for ((range, id), part) in &divider.prepared {
            if let Some(&stamp) = commits.get(id).filter(|commit| **commit < end)
                && unfinished.iter().any(|(own, committed)| own == range && committed == part)
            {
                let earlier = commit_ops_in_span(part, &divider.range_key_span(*range).map_err(damaged)?);
                take(WritesAroundCutoff { stamp, earlier, later: Vec::new() })?;
            }
        }
        let settlement = settlement.filter(|settlement| settlement.complete_ms.saturating_add(1) < end.ms());
        Ok(ReplayEndPosition { end_ms: route.end_ms().unwrap_or(0).max(backup.snapshot_time_ms()), settlement })
    }

    /// Plans a replay of the log archive up to a restore point, soon after `time_ms`, at which all ranges are consistent. If there is no
    /// such restore point, the plan goes as far as the archive has no gap.
    pub(crate) fn plan_replay_beyond(&self, backup: &Manifest, time_ms: u64) -> Result<ReplayPlan, StoreError> {
        let whole = self.plan_replay_until_gap(backup, u64::MAX)?;
        let Some(last_ms) = whole.last_complete_restore_point_ms().filter(|ms| *ms > time_ms) else { return Ok(whole) };
        let mut ahead_ms = RESTORE_POINT_LOOK_AHEAD_MS;
        while ahead_ms < last_ms - time_ms {
            let route = self.plan_replay_until_gap(backup, time_ms + ahead_ms)?;
            if route.last_complete_restore_point_ms() > Some(time_ms) {
                return Ok(route);
            }
            ahead_ms = ahead_ms.saturating_mul(4);
        }
        self.plan_replay_until_gap(backup, last_ms)
    }

    fn replay_single_range<E: From<StoreError>>(
        &self,
        backup: &Manifest,
        end: Stamp,
        mut take: impl FnMut(WritesAroundCutoff) -> Result<(), E>,
    ) -> Result<ReplayEndPosition, E> {
        let [range] = &backup.ranges[..] else {
            return Err(self.damaged_file_error("", "it does not have one range").into());
        };
        let (mut seen_ms, mut taken) = (backup.snapshot_time_ms(), Ok(()));
        let read = self.read_log::<StoreError>((backup, range), u64::MAX, |payload| {
            if payload.is_empty() {
                return Ok(ControlFlow::Continue(()));
            }
            let entry = Entry::decode(&Bytes::copy_from_slice(payload));
            let entry = entry.map_err(|error| self.damaged_file_error("", error.to_string()))?;
            let stamp = entry.last_stamp;
            seen_ms = seen_ms.max(stamp.ms());
            taken = take(divide_unsplit_entry(entry, end));
            Ok(if taken.is_ok() && stamp < end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        });
        taken?;
        match read {
            Ok(covered_ms) | Err(StoreError::NotArchived { covered_ms, .. }) => {
                Ok(ReplayEndPosition { end_ms: covered_ms.max(seen_ms), settlement: None })
            }
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGE: RangeId = RangeId(1);

    fn name(name: &str) -> Bytes {
        key::encode(0, name.as_bytes())
    }

    fn delete(key: &str) -> WriteOp {
        WriteOp::Delete { key: name(key) }
    }

    /// Builds the record of the transaction with the commit timestamp `stamp`: a prepared one that deletes the key `removed`, or a committed one if `removed` is
    /// none.
    fn record(stamp: u64, removed: Option<Bytes>) -> WriteOp {
        let mut record = Record { is_committed: removed.is_none(), ..Record::default() };
        record.part.changes.extend(removed.map(|key| WireChange { key, ..WireChange::default() }));
        WriteOp::Put { key: local::transaction_key(RANGE, [1, 1, stamp]), value: record.encode_to_vec().into() }
    }

    #[test]
    fn a_transaction_counts_by_its_commit_timestamp_and_only_if_it_commits() {
        let spans = [(RANGE, name("a")..name("m"))].into();
        let mut divider = CutoffWriteSplitter { end: Stamp::from_u64(10), spans, prepared: BTreeMap::new() };
        let flush = WriteOp::DeleteRange { start: name("a"), end: name("m") };
        let abort = WriteOp::Delete { key: local::transaction_key(RANGE, [1, 1, 3]) };
        for (stamp, ops, expected) in [
            (1, vec![record(1, Some(name("a"))), record(2, Some(name("b"))), record(3, Some(name("c")))], vec![]),
            (5, vec![delete("a"), record(1, None), delete("x")], vec![delete("a")]),
            (8, vec![record(8, Some(key::db_span(0).start.into()))], vec![]),
            (9, vec![record(9, Some(name("e"))), record(10, Some(name("f")))], vec![]),
            (10, vec![delete("d"), record(11, Some(name("g"))), record(9, Some(name("e"))), abort], vec![]),
            (20, vec![delete("f"), record(10, None), record(2, None), record(9, None)], vec![delete("b"), delete("e")]),
            (21, vec![delete("g"), record(11, None)], vec![]),
            (22, vec![flush.clone(), record(8, None)], vec![flush]),
        ] {
            let effective = Stamp::from_u64(stamp);
            let ids = ops.iter().filter_map(transaction_id_of_record_op);
            let commits = ids.map(|id| (id, Stamp::from_u64(id.number))).collect();
            let entry = Entry { stamp: Stamp::ZERO, last_stamp: Stamp::ZERO, ops };
            let split = divider.split_entry_at_cutoff(RANGE, StampedEntry { entry, effective, commits });
            assert_eq!(split.unwrap().earlier, expected);
        }
        assert!(divider.prepared.is_empty());
    }
}
