//! [`ReplicaGc`]: drops the replicas of ranges that have moved away or were merged, and deletes records that belong to no replica.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_raft::EntryId;
use dstore_range::{
    GLOBAL_CHANGE_FEEDS_RANGE, NodeError, Range, Tombstone, read_moved_away_entry, spans_of, to_raft_entry_id,
};
use dstore_storage::layout::{index, key, local, receipt, tag};
use dstore_storage::{Direction, Engine, EngineError, RangeId, Reader, WriteOp};
use dstore_wire::planted;

use super::Ranges;
use super::lifecycle::write;
use crate::cluster::store::Store;
use crate::level_20::unsplit::{extent, has_global_feeds};
use crate::metadata;

/// Records of one span that are deleted in a second.
const DELETIONS_MAX: usize = 10_000;

/// Whether the engine may have records that belong to no replica. After a start it may.
#[derive(Debug, Default)]
pub(super) struct ReplicaGc {
    is_clean: bool,
}

impl ReplicaGc {
    /// Has the next round look for such records.
    pub(super) fn schedule(&mut self) {
        self.is_clean = false;
    }
}

impl<E: Engine> Ranges<E> {
    /// Runs once a second.
    pub(crate) fn collect_garbage(&mut self) -> Result<(), NodeError> {
        let gone = self.user_ranges().filter(|replica| self.is_gone(replica.id()) && !self.may_be_absorbed(replica));
        // The tombstone tells how much of the log is committed, and may be needed by an archive.
        for (id, applied) in Vec::from_iter(gone.map(|replica| (replica.id(), replica.applied_state().position))) {
            self.drop_replica(id, to_raft_entry_id(applied))?;
        }
        if self.has_pending_change() || self.key_space().keeps_all_keys() || self.gc.is_clean {
            return Ok(());
        }
        self.gc.is_clean = !self.delete_uncovered_keys()?;
        // A replica that lags may yet copy records for a split that was cancelled.
        if self.user_ranges().any(|replica| replica.has_data() && self.lags(replica)) {
            self.gc.schedule();
        }
        let annexes =
            BTreeSet::from_iter(self.user_ranges().filter_map(|replica| replica.descriptor()?.split_merge_partner()));
        // A snapshot has skipped the first split, which would have moved the feeds of the only range.
        let uses_them = |replica: &Range<E>| replica.has_data() && has_global_feeds(replica.descriptor());
        if !self.user_ranges().any(uses_them) && !annexes.contains(&GLOBAL_CHANGE_FEEDS_RANGE) {
            self.delete_portion(vec![tag::FEED]..vec![tag::FEED + 1])?;
        }
        for id in metadata::ranges_with_records(self.engine())? {
            if self.has_log(id) && !self.is_retired(id) {
                continue;
            } else if annexes.contains(&id) {
                self.gc.schedule();
            } else if self.is_gone(id) && !self.has_log(id) {
                // The tombstone is the last of them.
                self.delete_portion(local::span(id))?;
            } else {
                local::annex_spans(id).into_iter().try_for_each(|span| self.delete_portion(span))?;
            }
        }
        Ok(())
    }

    /// Replaces a replica by a tombstone, unless this is a bad moment.
    pub(super) fn drop_replica(&mut self, id: RangeId, entry: EntryId) -> Result<(), NodeError> {
        // Voters that have missed a merge may go on electing a leader for the absorbed range.
        let is_spare = |replica: &&Range<E>| (!replica.is_leader() || self.is_gone(id)) && self.may_drop(id);
        let Some(replica) = self.get(id).filter(is_spare).filter(|_| !planted!(self, KeepMovedReplica)) else {
            return Ok(());
        };
        let mut ops = Vec::new();
        if replica.has_data() {
            let spans = spans_of(id, replica.descriptor());
            ops.extend(
                spans.iter().map(|span| WriteOp::DeleteRange { start: span.start.clone(), end: span.end.clone() }),
            );
        }
        ops.push(
            Tombstone::Departed(read_moved_away_entry(self.engine(), id)?.map_or(entry, |before| before.max(entry)))
                .to_write_op(id),
        );
        match self.engine().write(&ops) {
            Err(EngineError::Busy(_)) => return Ok(()),
            written => written?,
        }
        if replica.has_data() {
            mark!(ReplicaDropped);
            tracing::info!("range {id}: its keys are on other nodes now; the replica is dropped");
        }
        self.retire_dropped(id);
        Ok(())
    }

    /// Whether the replica of a range that is gone has a left neighbour here that lags, and may need it for the merge.
    fn may_be_absorbed(&self, replica: &Range<E>) -> bool {
        let Some(span) = replica.span() else { return false };
        self.user_ranges().any(|left| left.span().is_some_and(|left| left.end == span.start) && self.lags(left))
    }

    /// Whether a replica is not known to have applied its range's last plan.
    fn lags(&self, replica: &Range<E>) -> bool {
        self.descriptors().ranges.get(&replica.id()).is_none_or(|it| it.generation > replica.generation())
    }

    /// Deletes the keys, receipts and sections between the replicas: a snapshot may have fewer keys than what it replaces. True if the engine is busy.
    fn delete_uncovered_keys(&self) -> Result<bool, NodeError> {
        let (all, with_data) = (key::user_span(), self.user_ranges().filter(|replica| replica.has_data()));
        let (mut start, end) = (Bytes::from(all.start), Bytes::from(all.end));
        let mut covered =
            Vec::from_iter(with_data.map(|replica| extent(replica.descriptor()).span).filter(|span| span.start < end));
        covered.sort_by(|a, b| a.start.cmp(&b.start));
        let mut ops = Vec::new();
        for span in covered.into_iter().chain([end.clone()..end]) {
            let [manifests, contents] = index::spans(&start..&span.start);
            let receipts = receipt::span(&start..&span.start);
            for gap in [start.clone()..span.start, receipts, manifests, contents] {
                if !gap.is_empty() && self.engine().scan(&gap.start..&gap.end, Direction::Forward)?.entry().is_some() {
                    mark!(UncoveredKeysDeleted);
                    ops.push(WriteOp::DeleteRange { start: gap.start, end: gap.end });
                }
            }
            start = start.max(span.end);
        }
        match if ops.is_empty() { Ok(()) } else { self.engine().write(&ops) } {
            Err(EngineError::Busy(_)) => Ok(true),
            written => Ok(written.map(|()| false)?),
        }
    }

    /// Deletes the first records of a span.
    fn delete_portion(&mut self, span: std::ops::Range<Vec<u8>>) -> Result<(), NodeError> {
        let delete = |key: &[u8], _: &[u8]| Some(WriteOp::Delete { key: Bytes::copy_from_slice(key) });
        let ops = metadata::scan(self.engine(), span, DELETIONS_MAX, delete)?;
        if !ops.is_empty() {
            self.gc.schedule();
            write(self.engine(), ops)?;
        }
        Ok(())
    }
}
