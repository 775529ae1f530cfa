//! [`FrozenRanges`]: the ranges that this node has frozen at the points of backups, for clients of any node.
//!
//! A frozen range outlives its replica. So a backup does not notice splits, merges and moves.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_range::{AppliedState, backup_spans_of, is_receipt_span};
use dstore_storage::snapshot::Export;
use dstore_storage::{Engine, RangeId};

use crate::backup_pieces::messages::Wanted;
use crate::ranges::Ranges;

/// Backups that are open at one node at a time. More would only compete for the disks.
pub(super) const BACKUPS_MAX: usize = 4;
/// States of one range that a backup keeps. The validated one is the last, unless a message was repeated.
const EVALUATIONS_MAX: usize = 2;
/// Time after which a silent node loses its backups.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The data of a range at one entry.
#[derive(Debug)]
pub(crate) struct FrozenRange {
    range: RangeId,
    applied: AppliedState,
    /// None while another thread reads from it, and behind its last chunk.
    export: Option<Export>,
}

impl FrozenRange {
    /// Freezes the applied state of a replica; none if the engine does not have that.
    pub(crate) fn of<E: Engine>(ranges: &Ranges<E>, range: RangeId) -> Option<FrozenRange> {
        let replica = ranges.get(range).filter(|replica| !replica.is_receiving_snapshot())?;
        let export = Export::begin(ranges.engine(), 0, backup_spans_of(range, Some(replica.descriptor()?)));
        Some(FrozenRange { range, applied: replica.applied_state(), export: Some(export) })
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct FrozenRanges {
    /// By the node and the connection that opened them.
    backups: BTreeMap<(NodeId, u64), Backup>,
}

#[derive(Debug, Default)]
struct Backup {
    ranges: BTreeMap<RangeId, Vec<FrozenRange>>,
    renewed: Time,
}

impl FrozenRanges {
    /// These connections of a node have a backup open, and no others.
    pub(super) fn renew(&mut self, now: Time, node: NodeId, connections: &[u64]) {
        let connections = &connections[..connections.len().min(BACKUPS_MAX)];
        self.backups.retain(|(at, connection), _| *at != node || connections.contains(connection));
        for connection in connections {
            self.backups.entry((node, *connection)).or_default().renewed = now;
        }
    }

    /// Keeps ranges if their backup is open.
    pub(super) fn keep(&mut self, backup: (NodeId, u64), frozen: impl IntoIterator<Item = FrozenRange>) {
        let Some(backup) = self.backups.get_mut(&backup) else { return };
        for frozen in frozen {
            let evaluations = backup.ranges.entry(frozen.range).or_default();
            evaluations.truncate(EVALUATIONS_MAX - 1);
            evaluations.insert(0, frozen);
        }
    }

    fn get(&mut self, wanted: &Wanted) -> Option<&mut FrozenRange> {
        let frozen =
            self.backups.get_mut(&(NodeId(wanted.node), wanted.connection))?.ranges.get_mut(&RangeId(wanted.range));
        frozen?.iter_mut().find(|frozen| frozen.applied.position.index.0 == wanted.index)
    }

    pub(super) fn applied(&mut self, wanted: &Wanted) -> Option<AppliedState> {
        self.get(wanted).map(|frozen| frozen.applied)
    }

    /// Takes the source of a range's next chunk.
    pub(super) fn take(&mut self, wanted: &Wanted) -> Option<Export> {
        let mut export = self.get(wanted)?.export.take()?;
        if wanted.only_receipts {
            export.retain_spans(is_receipt_span);
        }
        Some(export)
    }

    pub(super) fn put_back(&mut self, wanted: &Wanted, export: Export) {
        if let Some(frozen) = self.get(wanted) {
            frozen.export.get_or_insert(export);
        }
    }

    pub(super) fn end_silent(&mut self, now: Time) {
        self.backups.retain(|_, backup| now.since(backup.renewed) < SILENCE_MAX);
    }

    /// The number of backups with ranges here.
    pub(super) fn count(&self) -> usize {
        self.backups.values().filter(|backup| !backup.ranges.is_empty()).count()
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::Position;

    use super::*;

    #[test]
    fn a_range_is_kept_at_its_last_evaluations_while_its_backup_is_renewed() {
        let at = |seconds| Time::default() + Duration::from_secs(seconds);
        let frozen = |index| {
            let applied = AppliedState { position: Position::new(index, 1), ..AppliedState::default() };
            [FrozenRange { range: RangeId(3), applied, export: None }]
        };
        let mut all = FrozenRanges::default();
        all.renew(at(0), NodeId(7), &[1, 2, 3, 4, 5]);
        (0..9).for_each(|connection| all.keep((NodeId(7), connection), frozen(10)));
        assert_eq!(all.count(), BACKUPS_MAX);
        (11..=12).for_each(|index| all.keep((NodeId(7), 1), frozen(index)));
        let wanted = |index| Wanted { node: 7, connection: 1, range: 3, index, ..Wanted::default() };
        assert!(all.applied(&wanted(10)).is_none() && all.applied(&wanted(11)).is_some());
        all.renew(at(20), NodeId(7), &[1]);
        all.renew(at(40), NodeId(8), &[]);
        all.end_silent(at(40));
        assert_eq!(all.count(), 1);
        all.end_silent(at(50));
        assert_eq!(all.count(), 0);
    }
}
