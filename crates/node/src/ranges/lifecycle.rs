//! [`Lifecycle`]: creates and removes this node's replicas as ranges split and merge. `docs/internals/ranges.md` gives the reasons.
//!
//! ```text
//!  a parent's entry ──────────────────> replica ── absorbed, or overlapped by a snapshot ──> tombstone ── durable ──> log deleted ──> nothing
//!  a message ──> empty ── a snapshot ──────┘
//! ```
//!
//! Invariants:
//!
//! 1. Replicas with data never overlap.
//! 2. If a replica's log has an entry that absorbs a range, this node has that range up to its seal, or has passed the entry.
//! 3. A replica that has a log begins again without it only after its range has removed this node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{Body, EntryId, Message};
use dstore_range::{
    LocalDescriptor, METADATA_RANGE, NodeError, Output, Range, RangeCommand, SYSTEM_RANGE, SplitMergePhase, Tombstone,
    read_moved_away_entry, stored_descriptor, to_storage_position, tombstone_ops,
};
use dstore_storage::layout::local;
use dstore_storage::{Engine, EngineError, LogIndex, LogOp, RangeId, WriteOp};
use dstore_wire::{Now, planted};

use super::Ranges;
use crate::cluster::store::Store;
use crate::descriptors::Descriptors;
use crate::level_20::founding::is_founded_unsplit;
use crate::level_20::unsplit;
use crate::level_20::unsplit::extent;
use crate::metadata::{self, BOOTSTRAP_RANGES, USER_RANGE, all_ranges, first_ranges};

/// More ranges than any node has: a peer that asks for more is faulty.
const REPLICAS_MAX: usize = 100_000;

/// Messages that are kept for ranges which are about to be created: the votes of a few children.
const EARLY_MESSAGES_MAX: usize = 16;

/// The log of a removed replica stays for so many flushes, so that a backup can archive its end.
const RETIRED_FLUSHES: u8 = 2;

/// While a backup archives the log, that of a dropped replica stays for so many seconds.
const ARCHIVED_SECONDS: u8 = 10;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    /// Replicas whose next entry moves their boundary.
    pub(super) at_boundary: BTreeSet<RangeId>,
    /// Children that have a log but no data: a crash has undone their split. Each with its parent and that entry.
    unborn: BTreeMap<RangeId, (RangeId, EntryId)>,
    /// The shapes in the snapshots that have arrived and are not installed yet.
    incoming: BTreeMap<RangeId, Option<LocalDescriptor>>,
    /// Replicas that such a snapshot replaces. They are closed; their tombstones are written after the install.
    doomed: BTreeSet<RangeId>,
    /// Removed replicas that still have a log, and the flushes since their tombstones became durable.
    retired: BTreeMap<RangeId, u8>,
    /// Whether a backup archives the log, and the seconds for which the logs of dropped replicas stay for it.
    is_archived: bool,
    lingering: BTreeMap<RangeId, u8>,
    /// Whether a dropped replica's log waits for a flush.
    wants_flush: bool,
    /// The highest id of a dropped replica.
    newest_dropped: u64,
    early: VecDeque<(RangeId, Message)>,
    /// The splits and the merges that this node has applied since its start.
    splits: u64,
    merges: u64,
    /// The last outputs of removed replicas.
    pub(super) outputs: VecDeque<(RangeId, Output)>,
}

impl<E: Engine> Ranges<E> {
    /// Opens the replicas that engine or log have. `founders` are the first voters of a new cluster.
    pub(super) fn open_all(
        &mut self,
        now: Now,
        founders: &[dstore_raft::NodeId],
        split_keys: &[Bytes],
    ) -> Result<(), NodeError> {
        let (engine, log) = (self.engine().clone(), self.resources.log.clone());
        let mut ids = all_ranges(&engine, &*log)?;
        let founds = !founders.is_empty() && metadata::applied(&engine, USER_RANGE)?.position.index == LogIndex(0);
        let mut first = Vec::from(BOOTSTRAP_RANGES.map(|id| (id, None)));
        if founds && !(split_keys.is_empty() && is_founded_unsplit(&engine, &*log, &self.resources.limits)?) {
            first = first_ranges(split_keys);
        }
        // Last, so that all others exist if it does.
        first.sort_by_key(|(id, _)| *id == USER_RANGE);
        if read_moved_away_entry(&engine, USER_RANGE)?.is_some() {
            first.retain(|(id, _)| *id == SYSTEM_RANGE);
        }
        for (id, span) in first {
            ids.remove(&id);
            self.add(now, id, founders, span)?;
        }
        self.lifecycle.unborn = metadata::unborn(&engine, &*log)?;
        let mut shapes = Vec::new();
        for id in ids.iter().chain([&USER_RANGE]) {
            shapes.extend(stored_descriptor(&engine, *id)?.map(|shape| (*id, shape)));
        }
        // A crash has come between the install of a snapshot and the tombstones.
        let is_replaced =
            |old: &LocalDescriptor| shapes.iter().any(|(_, new)| new.overlaps(old) && new.generation > old.generation);
        self.lifecycle.doomed = shapes.iter().filter(|(_, shape)| is_replaced(shape)).map(|(id, _)| *id).collect();
        for id in ids {
            match Tombstone::read(&engine, id)? {
                Some(Tombstone::Departed(_)) => log.status(id).into_iter().for_each(|_| self.retire_dropped(id)),
                Some(Tombstone::Absorbed(_)) => _ = self.lifecycle.retired.insert(id, 0),
                None if self.lifecycle.unborn.contains_key(&id) || self.lifecycle.doomed.contains(&id) => {}
                None => self.add(now, id, &[], None)?,
            }
        }
        for id in metadata::ranges_with_records(&engine)? {
            if read_moved_away_entry(&engine, id)?.is_some() {
                self.lifecycle.newest_dropped = id.0;
                self.key_space.note_split();
            }
        }
        Ok(())
    }

    /// Passes on a message of consensus. A range that is described but missing here is created empty; its leader will send it everything.
    pub(crate) fn handle_message(
        &mut self,
        now: Now,
        id: RangeId,
        message: Message,
        sync: Duration,
    ) -> Result<(), NodeError> {
        if let Some(replica) = self.get_mut(id) {
            replica.handle_message(now, message, sync);
        } else if self.needs_empty_replica(id)? {
            tracing::info!("range {id}: this node now holds a replica");
            self.add(now, id, &[], None)?;
            self.handle_message(now, id, message, sync)?;
        } else if !matches!(message.body, Body::Append { .. }) && !self.is_gone(id) {
            self.lifecycle.early.drain(..(self.lifecycle.early.len() + 1).saturating_sub(EARLY_MESSAGES_MAX));
            self.lifecycle.early.push_back((id, message));
        }
        Ok(())
    }

    /// Whether a range that is missing here may begin empty. After a drop, only when it is wanted again, and nothing of the old replica is left.
    pub(super) fn needs_empty_replica(&self, id: RangeId) -> Result<bool, NodeError> {
        if self.descriptors().start_of(id).is_none()
            || self.all.keys().len() >= REPLICAS_MAX
            || self.has_log(id)
            || self.has_jobs(id)
        {
            return Ok(false);
        }
        let may_begin = match Tombstone::read(self.engine(), id)? {
            Some(Tombstone::Departed(_)) => {
                self.is_assigned(id) || self.reports().get(id).is_some_and(|it| it.report.has(self.me()))
            }
            Some(Tombstone::Absorbed(_)) => false,
            None => true,
        };
        Ok(may_begin && !self.is_covered(id))
    }

    /// Whether another replica here has a range's first key: that one will create it, or shrink.
    fn is_covered(&self, id: RangeId) -> bool {
        let Some(start) = self.descriptors().start_of(id) else { return false };
        let covers = |shape: &LocalDescriptor| shape.span.start < start && *start < shape.span.end;
        let mut shapes = self.user_ranges().filter(|replica| replica.has_data()).map(Range::descriptor);
        shapes.any(|shape| shape.is_some_and(covers) || unsplit::precedes(shape, id))
    }

    /// Whether this node has a log of a range, with or without a replica.
    pub(super) fn has_log(&self, id: RangeId) -> bool {
        let Lifecycle { unborn, doomed, retired, .. } = &self.lifecycle;
        self.all.contains(id)
            || unborn.contains_key(&id)
            || doomed.contains(&id)
            || retired.contains_key(&id)
            || self.revivals.is_unflushed(id)
    }

    /// Whether only the log and the tombstone of a range are left here.
    pub(super) fn is_retired(&self, id: RangeId) -> bool {
        self.lifecycle.retired.contains_key(&id)
    }

    /// Whether no split or snapshot that is under way here can depend on a replica.
    pub(super) fn may_drop(&self, id: RangeId) -> bool {
        self.lifecycle.unborn.is_empty() && self.lifecycle.incoming.is_empty() && !self.is_covered(id)
    }

    /// A dropped replica's tombstone is written. Its log is deleted after the next flush.
    pub(super) fn retire_dropped(&mut self, id: RangeId) {
        self.close(id);
        self.lifecycle.retired.insert(id, RETIRED_FLUSHES);
        self.lifecycle.newest_dropped = self.lifecycle.newest_dropped.max(id.0);
        if self.lifecycle.is_archived {
            self.lifecycle.lingering.insert(id, ARCHIVED_SECONDS);
        } else {
            self.lifecycle.wants_flush = true;
        }
    }

    /// Runs once a second.
    pub(crate) fn age_dropped_logs(&mut self, is_archived: bool) {
        self.lifecycle.is_archived = is_archived;
        self.lifecycle.lingering.retain(|_, seconds| {
            *seconds -= 1;
            self.lifecycle.wants_flush |= *seconds == 0;
            *seconds > 0
        });
    }

    pub(super) fn request_flush(&mut self) {
        self.lifecycle.wants_flush = true;
    }

    /// True once after a drop, or after a range was given up.
    #[inline]
    pub(crate) fn poll_flush(&mut self) -> bool {
        std::mem::take(&mut self.lifecycle.wants_flush)
    }

    /// Reads the descriptors and the plan again, if the system range has changed. True if so.
    #[inline]
    pub(crate) fn refresh_descriptors(&mut self) -> Result<bool, NodeError> {
        let system = self.get(SYSTEM_RANGE).filter(|system| !system.is_receiving_snapshot());
        let applied = system.map(|system| system.applied_state().position.index);
        let is_new = applied.is_some() && std::mem::replace(&mut self.descriptors_at, applied) != applied;
        if is_new {
            self.set_descriptors(Descriptors::read(self.engine())?);
        }
        Ok(is_new)
    }

    fn set_descriptors(&mut self, descriptors: Descriptors) {
        self.reports_mut().forget(|reported| descriptors.is_gone(RangeId(reported.report.range)));
        self.reshaped.extend(self.all.keys().filter(|id| descriptors.is_gone(**id)));
        self.key_space.note_descriptors(&descriptors);
        if descriptors.horizon() != self.descriptors().horizon()
            || descriptors.open_plans().count() < self.descriptors().open_plans().count()
        {
            self.gc.schedule();
        }
        self.descriptors = descriptors;
    }

    /// The numbers of splits and of merges that this node has applied since its start.
    pub(crate) fn splits_and_merges(&self) -> (u64, u64) {
        (self.lifecycle.splits, self.lifecycle.merges)
    }

    /// The last entry of this node's log that is known to be committed, also if the replica is removed.
    pub(crate) fn committed_in_log(&self, range: RangeId) -> Option<LogIndex> {
        let log = &self.resources().log;
        let known = match self.get(range).filter(|replica| replica.has_data()) {
            Some(replica) => replica.applied_state().position,
            None => match read_moved_away_entry(self.engine(), range).ok()? {
                Some(entry) => to_storage_position(entry),
                None => return self.retired_log_end(range),
            },
        };
        // A log that a snapshot or a move has left behind may end with entries that were never committed. Those are of another term.
        let status = log.status(range)?;
        let last = known.index.min(status.last.index);
        Some(if log.term(range, last) == Some(known.term) { last } else { last.min(status.hard_state.commit) })
    }

    /// The last entry that matters of a range that was merged away, if this node still has its log.
    fn retired_log_end(&self, id: RangeId) -> Option<LogIndex> {
        let Tombstone::Absorbed(seal) = Tombstone::read(self.engine(), id).ok()?? else { return None };
        seal.filter(|_| self.is_retired(id))
    }

    /// Whether a split, a merge or a snapshot waits for the engine, or for another replica.
    #[inline]
    pub(super) fn has_pending_change(&self) -> bool {
        let Lifecycle { at_boundary, incoming, doomed, .. } = &self.lifecycle;
        !at_boundary.is_empty() || !incoming.is_empty() || !doomed.is_empty()
    }

    /// After the turns of the ranges: removes what snapshots replace, and applies the entries that move a boundary.
    pub(super) fn reshape(&mut self, now: Now) -> Result<(), NodeError> {
        for (id, shape) in std::mem::take(&mut self.lifecycle.incoming) {
            if self.status(id).is_some_and(|replica| replica.is_installing) {
                for overlapped in self.overlapped_by(id, shape.as_ref()) {
                    tracing::info!("range {overlapped}: a snapshot of range {id} has its keys; the replica is removed");
                    self.close(overlapped);
                    self.lifecycle.doomed.insert(overlapped);
                }
            }
            if self.get(id).is_some_and(Range::is_receiving_snapshot) {
                self.lifecycle.incoming.insert(id, shape);
            } else {
                self.reshaped.push(id);
            }
        }
        if !self.lifecycle.incoming.is_empty() {
            return Ok(());
        }
        while let Some(&id) = self.lifecycle.doomed.first() {
            if !write(self.engine(), tombstone_ops(id, None, self.engine())?)? {
                return Ok(());
            }
            self.lifecycle.doomed.remove(&id);
            self.lifecycle.retired.insert(id, 0);
        }
        for id in self.lifecycle.at_boundary.clone() {
            let shape = self.get(id).and_then(Range::pending_boundary_change).cloned();
            if shape.map_or(Ok(true), |shape| self.apply_boundary_change(now, id, &shape))? {
                self.lifecycle.at_boundary.remove(&id);
            }
        }
        Ok(())
    }

    /// Applies the entry with this shape, if the node is ready for it. An entry that does not fit the replicas is never applied.
    fn apply_boundary_change(&mut self, now: Now, id: RangeId, shape: &LocalDescriptor) -> Result<bool, NodeError> {
        let replica = &self.all[&id].range;
        let before = extent(replica.descriptor());
        if shape.span.start != before.span.start || shape.generation <= before.generation {
            Ok(false)
        } else if let Some((child, first)) = shape.split_child() {
            let fits = unsplit::may_create(replica.descriptor(), child, &first);
            let is_free = self.get(child).is_none_or(|empty| !empty.has_data() && !empty.status().is_writing);
            if fits && is_free && replica.status().durable > replica.applied_state().position.index {
                self.split(now, id, child)
            } else {
                Ok(false)
            }
        } else if let Some(SplitMergePhase::Absorbed(absorbed)) = shape.phase {
            let (right, seal) = (RangeId(absorbed.range), EntryId::from(absorbed.seal));
            let Some(replica) = self.get(right) else { return Ok(false) };
            if replica.applied_state().position.index < seal.index {
                if self.command(now, right, RangeCommand::LearnCommit(seal)) {
                    mark!(SealLearned);
                }
                return Ok(false);
            }
            let is_beside = |right: &LocalDescriptor| {
                right.is_frozen_for_merge() && right.span == (before.span.end..shape.span.end.clone())
            };
            if replica.descriptor().is_some_and(is_beside) { self.merge(id, right) } else { Ok(false) }
        } else {
            Ok(false)
        }
    }

    fn split(&mut self, now: Now, parent: RangeId, child: RangeId) -> Result<bool, NodeError> {
        if !self.all.get_mut(parent).map_or(Ok(false), |resident| resident.range.apply_boundary_change())? {
            return Ok(false);
        }
        mark!(ChildCreated);
        self.lifecycle.splits += u64::from(child != METADATA_RANGE);
        tracing::info!("range {parent}: split; range {child} has its upper keys");
        self.get_mut(parent);
        // An empty replica has nothing that a gateway waits for.
        self.remove(child);
        self.lifecycle.unborn.remove(&child);
        self.add(now, child, &[], None)?;
        if planted!(self, StoreParentSpan) {
            let value = extent(self.all[&parent].range.descriptor()).encode();
            self.engine().write(&[WriteOp::Put { key: local::span_key(child), value }])?;
        }
        let mut resident = self.all.remove(child).expect("it was added");
        resident.range.inherit_from_parent(now.mono, &self.all[&parent].range);
        self.all.insert(child, resident);
        for (id, message) in std::mem::take(&mut self.lifecycle.early) {
            self.handle_message(now, id, message, Duration::ZERO)?;
        }
        self.reshaped.extend([parent, child]);
        self.replay_splits(now);
        Ok(true)
    }

    fn merge(&mut self, left: RangeId, right: RangeId) -> Result<bool, NodeError> {
        let mut resident = self.all.remove(left).expect("it is at a boundary");
        let has_crossed = resident.range.apply_boundary_change()?;
        if has_crossed {
            resident.range.merge_key_creation_times(&self.all[&right].range);
        }
        self.all.insert(left, resident);
        if has_crossed {
            mark!(RangeAbsorbed);
            self.lifecycle.merges += 1;
            tracing::info!("range {left}: merged with range {right}");
            self.get_mut(left);
            self.reshaped.push(left);
            self.close(right);
            self.lifecycle.retired.insert(right, 0);
        }
        Ok(has_crossed)
    }

    /// Tells the parents of unborn children that their splits are committed.
    pub(super) fn replay_splits(&mut self, now: Now) {
        for (parent, entry) in Vec::from_iter(self.lifecycle.unborn.values().copied()) {
            if self.command(now, parent, RangeCommand::LearnCommit(entry)) {
                mark!(SplitReplayed);
            }
        }
    }

    /// The other replicas with data that have keys of this shape.
    pub(super) fn overlapped_by(&self, id: RangeId, shape: Option<&LocalDescriptor>) -> Vec<RangeId> {
        let others = self.user_ranges().filter(|other| id != SYSTEM_RANGE && other.id() != id && other.has_data());
        others.filter(|other| extent(other.descriptor()).overlaps(&extent(shape))).map(Range::id).collect()
    }

    /// Why a snapshot with this shape cannot be installed now, if so.
    pub(super) fn objection_to_snapshot(&self, id: RangeId, shape: Option<&LocalDescriptor>) -> Option<String> {
        let (Lifecycle { unborn, incoming, doomed, .. }, new) = (&self.lifecycle, extent(shape));
        let own = self.get(id).filter(|own| own.has_data());
        if id == SYSTEM_RANGE {
            return shape.map(|_| "the system range has no span".to_owned());
        } else if !unsplit::may_have(id, shape)
            || own.is_some_and(|own| extent(own.descriptor()).span.start != new.span.start)
        {
            return Some(format!("range {id} has other keys here"));
        } else if !unborn.is_empty() || !doomed.is_empty() {
            return Some("this node is completing a split or a merge".to_owned());
        } else if own.is_none_or(|own| extent(own.descriptor()).span.end < new.span.end)
            && new.generation < self.lifecycle.newest_dropped
            && self.descriptors().ranges.get(&id).is_some_and(|latest| new.generation < latest.generation)
        {
            // Its next entries might create a child anew that this node has dropped.
            return Some(format!("range {id} has split or merged since"));
        }
        let is_ahead = |(other, shape): &(&RangeId, &Option<LocalDescriptor>)| {
            **other != id && extent(shape.as_ref()).overlaps(&new)
        };
        let shape_of = |other: &RangeId| extent(self.all[other].range.descriptor());
        // A range's id is the generation that its left neighbour got at its split.
        let has_old_neighbour = || {
            let mut shapes = self.user_ranges().filter_map(Range::descriptor);
            shapes.any(|left| left.span.end == new.span.start && left.generation < id.0)
        };
        let is_needed = |other: &RangeId| {
            let old = shape_of(other);
            old.generation >= new.generation
                || old.span.start < new.span.start
                || (old.span.start == new.span.start && has_old_neighbour())
                || incoming.contains_key(other)
        };
        let other = incoming.iter().find(is_ahead).map(|(other, _)| *other);
        let other = other.or_else(|| self.overlapped_by(id, shape).into_iter().find(is_needed))?;
        mark!(SnapshotRefusedOverlap);
        Some(format!("range {other} has some of its keys here"))
    }

    /// A snapshot without an objection goes to its replica.
    pub(super) fn expect_install(&mut self, id: RangeId, shape: Option<LocalDescriptor>) {
        if id != SYSTEM_RANGE {
            self.lifecycle.incoming.insert(id, shape);
            self.gc.schedule();
        }
    }

    /// Takes a replica out of service.
    pub(super) fn close(&mut self, id: RangeId) {
        if let Some(replica) = self.remove(id) {
            self.lifecycle.outputs.extend(replica.close().map(|output| (id, output)));
        }
    }

    /// The engine was flushed: deletes the logs of replicas whose tombstones have been durable for long enough, unless an archive needs them.
    /// Returns their ranges.
    pub(crate) fn delete_retired_logs(&mut self, is_regular: bool) -> Result<Vec<RangeId>, NodeError> {
        let mut deleted = Vec::new();
        for (range, flushes) in self.lifecycle.retired.clone() {
            let counts = flushes == RETIRED_FLUSHES || (is_regular && flushes < RETIRED_FLUSHES);
            if counts
                && !self.lifecycle.lingering.contains_key(&range)
                && self.resources.engine.get_persisted(&local::retired_key(range))?.is_some()
                && !(flushes == RETIRED_FLUSHES && self.keeps_retired_log(range))
            {
                self.lifecycle.retired.insert(range, flushes + 1);
                deleted.extend((flushes == RETIRED_FLUSHES).then_some(range));
            }
        }
        self.lifecycle.outputs.extend(deleted.iter().copied().map(delete_log));
        Ok(deleted)
    }

    /// The writes of a range up to `ticket` are durable.
    pub(crate) fn handle_durable(&mut self, now: Now, id: RangeId, ticket: u64) {
        if ticket == u64::MAX {
            self.lifecycle.retired.remove(&id);
            self.forget_retired_log(id);
            self.gc.schedule();
        } else if let Some(replica) = self.get_mut(id) {
            replica.handle_log_durable(now.mono, ticket);
        }
    }
}

fn delete_log(range: RangeId) -> (RangeId, Output) {
    (range, Output::Write { ticket: u64::MAX, ops: vec![LogOp::RemoveRange { range }] })
}

/// Writes records of this node that no log has. False if the engine is busy.
pub(super) fn write(engine: &dstore_cache::Cached<impl Engine>, ops: Vec<WriteOp>) -> Result<bool, EngineError> {
    let written = match engine.make_room(ops.len(), 0) {
        Ok(true) => {
            engine.buffer(&ops);
            Ok(())
        }
        Ok(false) => engine.write(&ops),
        Err(error) => Err(error),
    };
    if matches!(written, Err(EngineError::Busy(_))) { Ok(false) } else { written.map(|()| true) }
}
