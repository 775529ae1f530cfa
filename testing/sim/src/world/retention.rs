//! Checks that no node deletes log entries that the archive lacks.
//!
//! A node is bound from the flush at which it durably has a position, also after a restart, unless it has declared that it gave one up.
//! A snapshot may reset its log. The log of a replica that has moved away is judged until the node declares that a range could not wait to return.

use std::collections::{BTreeMap, BTreeSet};

use dstore_node::{SYSTEM_RANGE, Tombstone};
use dstore_raft::EntryId;
use dstore_storage::layout::{local, system};
use dstore_storage::log::RangeStatus;
use dstore_storage::{Log, LogOp, RangeId};
use dstore_wire::archive::ArchiveRecord;
use prost::Message as _;

use super::World;
use crate::network::Machine as MachineId;
use crate::time::Moment;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct RetentionCheck {
    bound: BTreeSet<MachineId>,
    /// When each range first had a log anywhere.
    first_seen: BTreeMap<RangeId, Moment>,
    /// The status of each log after the last turn of its node.
    logs: BTreeMap<(MachineId, RangeId), RangeStatus>,
    /// The number of cuts that were judged.
    judged: u64,
}

impl World {
    /// The numbers of entries that the archiver has read, and of cuts that were judged.
    pub fn archived(&self) -> (u64, u64) {
        (self.recorder.archive.entries, self.retention.judged)
    }

    /// To be called after a flush of a machine's engine.
    pub(super) fn note_durable_position(&mut self, number: MachineId) {
        if self.settings.limits.backup_to.is_none() || self.retention.bound.contains(&number) {
            return;
        }
        let machine = &self.machines[number];
        let stored = machine.record(&system::archive_key(0)).and_then(|stored| ArchiveRecord::decode(stored).ok());
        // A snapshot reaches the engine before the node hears of it.
        let is_known = || machine.node_status().is_some_and(|status| status.backups.log.is_some());
        if stored.is_some_and(|record| record.position.is_some()) && is_known() {
            self.retention.bound.insert(number);
        }
    }

    /// To be called after a turn of a node.
    pub(super) fn check_retention(&mut self, number: MachineId) {
        let Some(process) = self.machines[number].process.as_mut() else { return };
        let cuts = process.take_log_cuts();
        if self.settings.limits.backup_to.is_none() {
            return;
        }
        if self.rollbacks.runs_on_snapshot(number) {
            self.retention.bound.remove(&number);
        }
        let has_given_up = || self.machines[number].node_status().is_none_or(|it| it.backups.given_up_total > 0);
        if !cuts.is_empty() && self.retention.bound.contains(&number) && !has_given_up() {
            let is_reset = |range| cuts.iter().any(|op| matches!(op, LogOp::Reset { .. }) && op.range() == range);
            for op in cuts.iter().filter(|op| op.range() != SYSTEM_RANGE && !is_reset(op.range())) {
                self.judge_cut(number, op);
            }
        }
        let log = &self.machines[number].log;
        for range in log.ranges() {
            self.retention.first_seen.entry(range).or_insert(self.now);
            if let Some(status) = log.status(range) {
                self.retention.logs.insert((number, range), status);
            }
        }
    }

    fn judge_cut(&mut self, number: MachineId, op: &LogOp) {
        let (range, machine) = (op.range(), &self.machines[number]);
        let Some((indexes, point_at)) = &self.recorder.archive.position else { return };
        let is_new = self.retention.first_seen.get(&range).is_some_and(|at| at > point_at);
        let Some(archived) = indexes.get(&range.0).copied().or(is_new.then_some(0)) else { return };
        let status = self.retention.logs.get(&(number, range));
        let begin = status.map_or(0, |status| status.begin.index.0);
        let is_excused = || machine.node_status().is_none_or(|status| status.backups.urgent_returns_total > 0);
        let last_deleted = match (op, machine.record(&local::retired_key(range)).as_deref().map(Tombstone::decode)) {
            (LogOp::TruncatePrefix { index, .. }, _) => index.0,
            (LogOp::RemoveRange { .. }, Some(Tombstone::Absorbed(Some(seal)))) => seal.0,
            (LogOp::RemoveRange { .. }, Some(Tombstone::Departed(entry))) if !is_excused() => {
                status.map_or(0, |status| last_committed(status, entry))
            }
            _ => return,
        };
        self.retention.judged += 1;
        if last_deleted > archived.max(begin) {
            let name = machine.name();
            self.fail(format!(
                "a node deletes entries that the archive lacks\nrange {range}: {name} up to {last_deleted}, the archive has {archived}"
            ));
        }
    }
}

/// The last entry of a log that is certainly committed, given the committed entry `known`. The stored commit index may lag far behind.
fn last_committed(status: &RangeStatus, known: EntryId) -> u64 {
    let bound = if status.last.term.0 == known.term.0 { known.index.0 } else { status.hard_state.commit.0 };
    bound.min(status.last.index.0)
}
