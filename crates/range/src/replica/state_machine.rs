//! [`StateMachine`]: applies a range's committed entries to the engine.
//!
//! The leader appends an entry here when it proposes it; a follower does so once the entry is committed. Several
//! committed entries go to the engine in one write batch, together with the new applied index.
//!
//! Invariants:
//!
//! - `applied <= committed <= last`, and `unapplied` holds exactly the entries from `applied + 1` to `last`, in order.
//! - Timestamps never decrease along the log.
//! - An entry that writes a new range descriptor is applied alone. If it changes the range's boundaries (a split or merge), it first waits
//!   for [`StateMachine::set_span_change_allowed`].

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_cache::Cached;
use dstore_kv::Owner;
use dstore_storage::layout::{Stamp, library, local, tag};
use dstore_storage::snapshot::Checksum;
use dstore_storage::{Engine, EngineError, LogIndex, Position, RangeId, WriteOp};

use super::applied::AppliedState;
use super::boundary;
use super::tracking::ChangeTracker;
use crate::division::SplitTracker;
use crate::error::NodeError;
use crate::eval::overlay::Overlay;
use crate::eval::ownership::Ownership;
use crate::eval::view::{IoMode, OverlayView};
use crate::format::entry::Entry;
use crate::format::shape::LocalDescriptor;
use crate::format::spans::spans_of;
use crate::format::stored_size::StoredSize;
use crate::pool::creations::CreationTimes;

/// The maximum number of write operations that the replica applies in one go, so that it does not block the event loop for long. A single
/// log entry with more operations is still applied whole.
const OPS_PER_APPLY_BATCH_MAX: usize = 2_000;

/// A consistency check's id, its log position, and the pending checksum of the engine snapshot at that position.
pub(crate) type PendingChecksum = (u64, Position, Checksum);

/// A range's applied state, and the log entries that are not applied yet.
pub(crate) struct StateMachine<E> {
    owner: Owner,
    /// The range's key span and transaction locks as of the applied index; `None` if the key space is not split. Copied
    /// on write, so that background jobs keep the version that matches their engine snapshot.
    ownership: Option<Arc<Ownership>>,
    /// Whether the key span or the locks have changed since the reads that wait for locks were last retried.
    has_new_ownership: bool,
    /// The size of this range's data in each Redis database, as of the last applied entry. Zero if the key space is not split into ranges.
    stored_size: StoredSize,
    /// Lets WATCH tell whether a key may have been created since a given time, by keeping an upper bound on each key's latest creation
    /// time. `None` if the key space is not split into ranges.
    creations: Option<Arc<CreationTimes>>,
    /// The split that this replica is preparing as leader, if any.
    pending_split: Option<Box<SplitTracker>>,
    /// The range descriptor that the next entry will install, if that entry is a split or merge. The entry is not applied until the node
    /// sets `may_change_span`.
    pending_descriptor: Option<Box<LocalDescriptor>>,
    may_change_span: bool,
    engine: Cached<E>,
    unapplied: VecDeque<UnappliedEntry>,
    /// The total size of the entries in `unapplied`.
    unapplied_bytes: usize,
    applied: AppliedState,
    /// Highest index known to be committed. Never moves back.
    committed: LogIndex,
    /// The highest timestamp of any appended entry, applied or not.
    last_stamp: Stamp,
    /// Entries up to this index were already in the log when the process started, so applying them is a replay.
    replays_until: LogIndex,
    /// The latest consistency check, with the engine snapshot to checksum. A new leader may start a check at any time, and the new check
    /// replaces any earlier one.
    pending_checksum: Option<PendingChecksum>,
    tracking: ChangeTracker,
    /// Whether the cluster's settings may have changed since they were last read.
    has_new_settings: bool,
}

#[derive(Debug)]
struct UnappliedEntry {
    position: Position,
    ops: Vec<WriteOp>,
    last_stamp: Stamp,
    bytes: usize,
}

/// Committed entries to be applied together.
#[derive(Debug)]
struct ApplyBatch {
    entries: usize,
    ops: usize,
    bytes: usize,
    has_range_deletion: bool,
    changes_settings: bool,
    /// The applied state that the range will have once this batch of log entries is applied.
    applied: AppliedState,
    /// If the last log entry of this batch asks the replicas to compare checksums of their data, the id of that check.
    consistency_check_id: Option<u64>,
    /// The new range descriptor, if a log entry writes one. Such an entry is always applied alone.
    shape: Option<Box<LocalDescriptor>>,
}

impl<E: Engine> StateMachine<E> {
    /// Creates the state machine over an `engine` whose data is at `applied`.
    pub(super) fn new(
        range: RangeId,
        engine: Cached<E>,
        applied: AppliedState,
        replays_until: LogIndex,
    ) -> Result<Self, NodeError> {
        let mut state = StateMachine {
            stored_size: StoredSize::default(),
            owner: Owner::of_everything(range),
            has_new_ownership: false,
            ownership: None,
            creations: None,
            pending_split: None,
            pending_descriptor: None,
            may_change_span: false,
            engine,
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            applied,
            committed: applied.position.index,
            last_stamp: applied.stamp,
            replays_until,
            pending_checksum: None,
            tracking: ChangeTracker::default(),
            has_new_settings: true,
        };
        state.load_span_locks_and_sizes()?;
        Ok(state)
    }

    /// Loads the range's key boundaries, transaction locks and database sizes from the storage engine. Does nothing if the key space is not
    /// split into ranges.
    fn load_span_locks_and_sizes(&mut self) -> Result<(), NodeError> {
        let Some(ownership) = Ownership::read(self.range(), &self.engine)? else { return Ok(()) };
        self.stored_size = StoredSize::read(self.range(), &OverlayView::of_snapshot(self.range(), &self.engine))?;
        self.creations = Some(Arc::new(CreationTimes::new(self.applied.stamp)));
        (self.owner.span, self.has_new_ownership) = (ownership.span().clone(), true);
        self.ownership = Some(Arc::new(ownership));
        Ok(())
    }

    /// Resets the state machine after a snapshot has replaced the data, which is now at `applied`.
    pub(super) fn reset_after_snapshot(&mut self, applied: AppliedState) -> Result<(), NodeError> {
        let tracking = std::mem::take(&mut self.tracking);
        *self = StateMachine { tracking, ..Self::new(self.range(), self.engine.clone(), applied, LogIndex::ZERO)? };
        self.tracking.mark_changes_incomplete();
        Ok(())
    }

    pub(crate) fn range(&self) -> RangeId {
        self.owner.range
    }

    /// The range and its key spans.
    pub(crate) fn range_and_spans(&self) -> &Owner {
        &self.owner
    }

    pub(crate) fn ownership(&self) -> Option<&Arc<Ownership>> {
        self.ownership.as_ref()
    }

    /// See [`Ownership::has_torn_keys`].
    pub(crate) fn has_torn_keys(&self) -> bool {
        self.ownership.as_deref().is_some_and(Ownership::has_torn_keys)
    }

    /// The interval of storage keys that the range owns. `None` if the key space is not split into ranges.
    pub(crate) fn span(&self) -> Option<&Range<Bytes>> {
        self.ownership.as_deref().map(Ownership::span)
    }

    #[inline]
    pub(crate) fn descriptor(&self) -> Option<&LocalDescriptor> {
        self.ownership.as_deref().map(Ownership::descriptor)
    }

    pub(crate) fn key_creation_times(&self) -> Option<&Arc<CreationTimes>> {
        self.creations.as_ref()
    }

    pub(crate) fn begin_split_tracking(&mut self, division: SplitTracker) {
        self.pending_split = Some(Box::new(division));
    }

    pub(crate) fn pending_split_mut(&mut self) -> Option<&mut SplitTracker> {
        self.pending_split.as_deref_mut()
    }

    pub(crate) fn end_split_tracking(&mut self) {
        self.pending_split = None;
    }

    /// The new range descriptor, if the next committed entry changes the range's key span (a split or merge).
    #[inline]
    pub(crate) fn pending_boundary_change(&self) -> Option<&LocalDescriptor> {
        self.pending_descriptor.as_deref()
    }

    /// Sets whether the state machine may apply the next split or merge in the log. Each split or merge needs a new permission.
    pub(crate) fn set_span_change_allowed(&mut self, is_open: bool) {
        self.may_change_span = is_open;
    }

    pub(crate) fn stored_size(&self) -> &StoredSize {
        &self.stored_size
    }

    /// Whether recently applied log entries may have released transaction locks, so that the reads waiting for locks should be retried.
    pub(crate) fn may_have_released_locks(&self) -> bool {
        self.has_new_ownership
    }

    /// Returns whether transaction locks may have been released since the previous call. If so, the caller must retry the reads that wait
    /// for locks.
    pub(crate) fn take_keys_unlocked_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_new_ownership)
    }

    #[inline]
    pub(crate) fn applied(&self) -> AppliedState {
        self.applied
    }

    /// Whether committed entries are ready but not applied yet, as happens when the engine stalls writes.
    pub(crate) fn has_apply_backlog(&self) -> bool {
        self.applied.position.index < self.committed && (self.pending_descriptor.is_none() || self.may_change_span)
    }

    pub(crate) fn engine(&self) -> &Cached<E> {
        &self.engine
    }

    /// Returns a view of the applied data. It does not check whether a key is locked or belongs to this range.
    pub(crate) fn view(&self, io: IoMode) -> OverlayView<'_, Cached<E>> {
        OverlayView { range: Some(self.range()), engine: &self.engine, overlay: None, io, ownership: None }
    }

    pub(crate) fn last_index(&self) -> LogIndex {
        LogIndex(self.applied.position.index.0 + self.unapplied.len() as u64)
    }

    pub(crate) fn last_timestamp(&self) -> Stamp {
        self.last_stamp
    }

    pub(crate) fn has_unapplied(&self) -> bool {
        !self.unapplied.is_empty()
    }

    pub(crate) fn unapplied_bytes(&self) -> usize {
        self.unapplied_bytes
    }

    pub(crate) fn client_tracking_mut(&mut self) -> &mut ChangeTracker {
        &mut self.tracking
    }

    pub(super) fn is_replayed_entry(&self, index: LogIndex) -> bool {
        index <= self.replays_until
    }

    /// Whether the cluster's settings may have changed since the last call.
    pub(crate) fn take_settings_changed_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_new_settings)
    }

    /// The same without clearing the flag.
    #[inline]
    pub(crate) fn has_new_settings(&self) -> bool {
        self.has_new_settings
    }

    pub(super) fn take_pending_checksum(&mut self) -> Option<PendingChecksum> {
        self.pending_checksum.take()
    }

    /// Appends the next log entry to the queue of unapplied entries.
    pub(super) fn append(&mut self, position: Position, ops: Vec<WriteOp>, last_stamp: Stamp, bytes: usize) {
        assert_eq!(position.index, self.last_index().next(), "entries are logged in order");
        self.last_stamp = last_stamp;
        self.unapplied_bytes += bytes;
        self.unapplied.push_back(UnappliedEntry { position, ops, last_stamp, bytes });
    }

    /// Decodes and appends a committed entry that is not queued yet, as on a follower or during replay at startup.
    pub(super) fn append_encoded(&mut self, position: Position, payload: &Bytes) -> Result<(), NodeError> {
        let entry = Entry::decode(payload).map_err(|error| NodeError::Entry { position, error })?;
        if entry.stamp <= self.last_stamp {
            return Err(NodeError::StampOrder { position });
        }
        self.append(position, entry.ops, entry.last_stamp, payload.len());
        Ok(())
    }

    /// Appends an entry that Raft itself has created: a no-op, or a configuration with new `members`.
    pub(super) fn append_raft_entry(&mut self, position: Position, members: Option<Bytes>) {
        let op = members.map(|value| WriteOp::Put { key: local::members_key(self.range()), value });
        self.append(position, Vec::from_iter(op), self.last_stamp, 0);
    }

    /// Marks the log entries up to `position` as committed. They must already have been appended.
    pub(super) fn commit(&mut self, position: Position) {
        let at = position.index.0 - self.applied.position.index.0 - 1;
        let entry = usize::try_from(at).ok().and_then(|at| self.unapplied.get(at));
        assert_eq!(entry.map(|entry| entry.position), Some(position), "a committed entry is the one logged here");
        self.committed = position.index;
    }

    /// Drops the uncommitted entries after this node steps down as leader. If another leader commits those entries, Raft delivers them
    /// again.
    pub(crate) fn drop_uncommitted(&mut self) {
        if self.last_index() > self.committed {
            mark!(StepDownDropsEntries);
        }
        self.tracking.forget_change_authors();
        self.pending_split = None;
        self.unapplied.retain(|entry| entry.position.index <= self.committed);
        self.last_stamp = self.unapplied.back().map_or(self.applied.stamp, |entry| entry.last_stamp);
        self.unapplied_bytes = self.unapplied.iter().map(|entry| entry.bytes).sum();
    }

    /// Applies committed entries, and removes their writes from the leader's `overlay` of unapplied writes. Returns
    /// early without an error if the engine is busy; see [`Self::has_apply_backlog`].
    pub(crate) fn apply(&mut self, mut overlay: Option<&mut Overlay>) -> Result<(), NodeError> {
        while self.has_apply_backlog() {
            let batch = self.next_apply_batch();
            let mut extra_ops = Vec::new();
            if let Some(shape) = batch.shape.as_ref().filter(|shape| Some(&shape.span) != self.span()) {
                self.pending_descriptor = Some(shape.clone());
                if !std::mem::take(&mut self.may_change_span) {
                    return Ok(());
                }
                extra_ops = boundary::boundary_change_ops(self.range(), shape, batch.applied.stamp, &self.engine)?;
            }
            let ops = || self.unapplied.iter().take(batch.entries).flat_map(|entry| &entry.ops);
            let split_changes =
                self.pending_split.as_ref().map(|division| division.compute_delta(ops(), &self.engine)).transpose()?;
            let entries =
                self.unapplied.iter().take(if self.tracking.is_collecting_changed_keys() { batch.entries } else { 0 });
            let touched: Vec<_> = entries
                .map(|it| self.tracking.changes_of_entry(it.position, &it.ops, self.ownership().map(|it| &**it)))
                .collect();
            match self.apply_batch(&batch, extra_ops, overlay.as_deref_mut()) {
                Ok(()) => {}
                Err(EngineError::Busy(_)) => {
                    mark!(EngineBusy);
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
            self.applied = batch.applied;
            self.unapplied_bytes -= batch.bytes;
            if let Some((division, changes)) = self.pending_split.as_mut().zip(split_changes) {
                division.apply_delta(changes);
                self.pending_split.take_if(|_| batch.has_range_deletion);
            }
            if let Some(shape) = batch.shape {
                self.install_descriptor(*shape)?;
            }
            self.has_new_settings |= batch.changes_settings;
            touched.into_iter().for_each(|entry| self.tracking.record_applied_entry(entry));
            self.tracking.forget_writers_up_to(batch.applied.position.index);
            if let Some(check) = batch.consistency_check_id {
                mark!(CheckOfReplicas);
                let checksum = Checksum::begin(&self.engine, spans_of(self.range(), self.descriptor()));
                self.pending_checksum = Some((check, batch.applied.position, checksum));
            }
        }
        Ok(())
    }

    /// Installs the range descriptor from the entry that was just applied.
    fn install_descriptor(&mut self, shape: LocalDescriptor) -> Result<(), NodeError> {
        self.pending_descriptor = None;
        let Some(ownership) = &mut self.ownership else { return self.load_span_locks_and_sizes() };
        (self.owner.span, self.has_new_ownership) = (shape.span.clone(), true);
        Arc::make_mut(ownership).set_descriptor(shape);
        Ok(())
    }

    /// The next committed entries to apply together.
    fn next_apply_batch(&self) -> ApplyBatch {
        let (entries, ops, bytes, has_range_deletion, changes_settings) = (0, 0, 0, false, false);
        let mut batch = ApplyBatch {
            entries,
            ops,
            bytes,
            has_range_deletion,
            changes_settings,
            applied: self.applied,
            consistency_check_id: None,
            shape: None,
        };
        for entry in self.unapplied.iter().take_while(|entry| entry.position.index <= self.committed) {
            let shape = entry.ops.last().and_then(LocalDescriptor::from_write_op).map(Box::new);
            let is_full = || {
                batch.ops + entry.ops.len() > OPS_PER_APPLY_BATCH_MAX
                    || batch.bytes + entry.bytes > self.engine.paced_bytes_max()
            };
            if batch.entries > 0 && (shape.is_some() || is_full()) {
                break;
            }
            batch.shape = shape;
            batch.entries += 1;
            batch.ops += entry.ops.len();
            batch.bytes += entry.bytes;
            for op in &entry.ops {
                match op {
                    WriteOp::DeleteRange { .. } => batch.has_range_deletion = true,
                    WriteOp::Put { key, .. } | WriteOp::Delete { key } => {
                        batch.changes_settings |= is_setting_or_index_definition(key);
                    }
                }
            }
            batch.applied = AppliedState { position: entry.position, stamp: entry.last_stamp };
            batch.consistency_check_id =
                entry.consistency_check_id(self.range()).filter(|_| entry.position.index > self.replays_until);
            if batch.consistency_check_id.is_some() || batch.shape.is_some() {
                break;
            }
        }
        batch
    }

    /// Writes the log entries in `batch` to the storage engine, together with `extra_ops`, in one atomic step. On an error, nothing is
    /// written.
    fn apply_batch(
        &mut self,
        batch: &ApplyBatch,
        extra_ops: Vec<WriteOp>,
        mut overlay: Option<&mut Overlay>,
    ) -> Result<(), EngineError> {
        let applied = WriteOp::Put { key: AppliedState::key(self.owner.range), value: batch.applied.encode() };
        let ops = self.unapplied.iter().take(batch.entries).flat_map(|entry| &entry.ops);
        if !batch.has_range_deletion && self.engine.make_room(batch.ops + extra_ops.len() + 1, batch.bytes)? {
            self.engine.buffer(ops.chain(&extra_ops).chain([&applied]));
        } else {
            self.engine.write(&Vec::from_iter(ops.cloned().chain([applied]).chain(extra_ops)))?;
        }
        for entry in self.unapplied.drain(..batch.entries) {
            if let Some(overlay) = &mut overlay {
                overlay.remove_applied(entry.position.index, &entry.ops);
            } else if let Some(creations) = &self.creations {
                creations.record_entry_keys(&entry.ops, entry.last_stamp);
            }
            let Some(ownership) = &mut self.ownership else { continue };
            for op in entry.ops.iter().filter(|op| op.key().is_some_and(|key| key.first() == Some(&tag::RANGE_LOCAL))) {
                self.stored_size.apply_op(op);
                if Ownership::is_affected_by(op) {
                    Arc::make_mut(ownership).apply_op(op);
                    self.has_new_ownership = true;
                }
            }
        }
        Ok(())
    }
}

impl UnappliedEntry {
    /// The id of the consistency check that this entry starts, if any.
    fn consistency_check_id(&self, range: RangeId) -> Option<u64> {
        let [WriteOp::Put { key, value }] = &self.ops[..] else { return None };
        let is_check = key.first() == Some(&tag::RANGE_LOCAL) && *key == local::check_key(range);
        is_check.then(|| Some(u64::from_le_bytes(value.as_ref().try_into().ok()?)))?
    }
}

/// Whether `key` stores a cluster setting or the definition of a search index.
#[inline]
fn is_setting_or_index_definition(key: &[u8]) -> bool {
    key.first() == Some(&tag::LIBRARY) && (library::is_setting(key) || library::catalog::name(key).is_some())
}
