//! [`StateMachine`]: applies a range's committed entries to the engine.
//!
//! The leader adds an entry when it proposes it; a follower decodes it once it is committed. Committed entries go to the engine several
//! at a time, in one batch with their position.
//!
//! Invariants: `applied <= committed <= last`. `logged` holds the entries from `applied + 1` to `last`, in order without gaps.
//! Stamps increase along the log. An entry with a new `Shape` is applied alone; if it moves the range's boundary, only after `open_boundary`.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_cache::Cached;
use dstore_kv::Owner;
use dstore_storage::layout::{Stamp, library, local, tag};
use dstore_storage::snapshot::Checksum;
use dstore_storage::{Engine, EngineError, LogIndex, Position, RangeId, WriteOp};

use super::applied::Applied;
use super::boundary;
use super::tracking::Tracking;
use crate::division::Division;
use crate::error::NodeError;
use crate::eval::overlay::Overlay;
use crate::eval::ownership::Ownership;
use crate::eval::view::{IoMode, OverlayView};
use crate::format::entry::Entry;
use crate::format::shape::Shape;
use crate::format::spans::spans_of;
use crate::format::stored_size::StoredSize;
use crate::pool::creations::Creations;

/// Maximum operations applied together. Bounds the time per turn of the loop.
const APPLY_OPS_MAX: usize = 2_000;

/// A consistency check's id, its log position, and the pending checksum of the engine snapshot at that position.
pub(crate) type Frozen = (u64, Position, Checksum);

/// A range's applied state, and the log entries that are not applied yet.
pub(crate) struct StateMachine<E> {
    owner: Owner,
    /// The applied span and locks; none if the key space is not split. Jobs keep the version that matches their engine snapshot.
    ownership: Option<Arc<Ownership>>,
    /// Whether `ownership` has changed since the reads that wait for locks were last tried.
    has_new_ownership: bool,
    /// The applied size of each database; zero if the key space is not split.
    stored_size: StoredSize,
    /// Key creation times for WATCH; none if the key space is not split.
    creations: Option<Arc<Creations>>,
    /// Set while this node's leader prepares a split.
    division: Option<Box<Division>>,
    /// The new shape, while the next entry moves the boundary and waits for the node to set `is_boundary_open`.
    boundary: Option<Box<Shape>>,
    is_boundary_open: bool,
    engine: Cached<E>,
    logged: VecDeque<Logged>,
    /// Bytes of operations in `logged`.
    logged_bytes: usize,
    applied: Applied,
    /// Highest index known to be committed. Never moves back.
    committed: LogIndex,
    /// Highest stamp up to the last entry.
    last_stamp: Stamp,
    /// Entries up to here were logged before this start and are replayed.
    replays_until: LogIndex,
    /// The engine snapshot of the latest consistency check. A new leader may begin a check at any time, which supersedes earlier ones.
    frozen: Option<Frozen>,
    tracking: Tracking,
    /// Whether the cluster's settings may have changed since they were last read.
    has_new_settings: bool,
}

#[derive(Debug)]
struct Logged {
    position: Position,
    ops: Vec<WriteOp>,
    last_stamp: Stamp,
    bytes: usize,
}

/// Committed entries to be applied together.
#[derive(Debug)]
struct Run {
    entries: usize,
    ops: usize,
    bytes: usize,
    removes_ranges: bool,
    changes_settings: bool,
    /// The applied state after these entries.
    applied: Applied,
    /// The id of the consistency check that the last entry starts, if any.
    check: Option<u64>,
    /// The new shape, if the run is a single entry that stores one.
    shape: Option<Box<Shape>>,
}

impl<E: Engine> StateMachine<E> {
    /// Creates the state machine over an `engine` whose data is at `applied`.
    pub(super) fn new(
        range: RangeId,
        engine: Cached<E>,
        applied: Applied,
        replays_until: LogIndex,
    ) -> Result<Self, NodeError> {
        let mut state = StateMachine {
            stored_size: StoredSize::default(),
            owner: Owner::of_everything(range),
            has_new_ownership: false,
            ownership: None,
            creations: None,
            division: None,
            boundary: None,
            is_boundary_open: false,
            engine,
            logged: VecDeque::new(),
            logged_bytes: 0,
            applied,
            committed: applied.position.index,
            last_stamp: applied.stamp,
            replays_until,
            frozen: None,
            tracking: Tracking::default(),
            has_new_settings: true,
        };
        state.read_ownership()?;
        Ok(state)
    }

    /// Loads the range's span, locks and sizes from the engine, if the key space is split.
    fn read_ownership(&mut self) -> Result<(), NodeError> {
        let Some(ownership) = Ownership::read(self.range(), &self.engine)? else { return Ok(()) };
        self.stored_size = StoredSize::read(self.range(), &OverlayView::frozen(self.range(), &self.engine))?;
        self.creations = Some(Arc::new(Creations::new(self.applied.stamp)));
        (self.owner.span, self.has_new_ownership) = (ownership.span().clone(), true);
        self.ownership = Some(Arc::new(ownership));
        Ok(())
    }

    /// Resets the state machine after a snapshot has replaced the data, which is now at `applied`.
    pub(super) fn restart(&mut self, applied: Applied) -> Result<(), NodeError> {
        let tracking = std::mem::take(&mut self.tracking);
        *self = StateMachine { tracking, ..Self::new(self.range(), self.engine.clone(), applied, LogIndex::ZERO)? };
        self.tracking.add_gap();
        Ok(())
    }

    pub(crate) fn range(&self) -> RangeId {
        self.owner.range
    }

    /// The range and its key spans.
    pub(crate) fn owner(&self) -> &Owner {
        &self.owner
    }

    pub(crate) fn ownership(&self) -> Option<&Arc<Ownership>> {
        self.ownership.as_ref()
    }

    /// The data keys that the range owns; none if the key space is not split.
    pub(crate) fn span(&self) -> Option<&Range<Bytes>> {
        self.ownership.as_deref().map(Ownership::span)
    }

    #[inline]
    pub(crate) fn shape(&self) -> Option<&Shape> {
        self.ownership.as_deref().map(Ownership::shape)
    }

    pub(crate) fn creations(&self) -> Option<&Arc<Creations>> {
        self.creations.as_ref()
    }

    pub(crate) fn begin_division(&mut self, division: Division) {
        self.division = Some(Box::new(division));
    }

    pub(crate) fn division(&mut self) -> Option<&mut Division> {
        self.division.as_deref_mut()
    }

    pub(crate) fn end_division(&mut self) {
        self.division = None;
    }

    /// The new shape, if the next committed entry moves the range's boundary.
    #[inline]
    pub(crate) fn boundary(&self) -> Option<&Shape> {
        self.boundary.as_deref()
    }

    /// Sets whether one entry that moves the boundary may be applied.
    pub(crate) fn open_boundary(&mut self, is_open: bool) {
        self.is_boundary_open = is_open;
    }

    pub(crate) fn stored_size(&self) -> &StoredSize {
        &self.stored_size
    }

    /// Whether applied entries may have unlocked keys.
    pub(crate) fn has_unlocked(&self) -> bool {
        self.has_new_ownership
    }

    /// Returns and clears `has_unlocked`. The caller must resume the waiting reads.
    pub(crate) fn take_unlocked(&mut self) -> bool {
        std::mem::take(&mut self.has_new_ownership)
    }

    pub(crate) fn applied(&self) -> Applied {
        self.applied
    }

    /// Whether committed entries wait because the engine was busy.
    pub(crate) fn is_behind(&self) -> bool {
        self.applied.position.index < self.committed && (self.boundary.is_none() || self.is_boundary_open)
    }

    pub(crate) fn engine(&self) -> &Cached<E> {
        &self.engine
    }

    /// The applied data.
    pub(crate) fn view(&self, io: IoMode) -> OverlayView<'_, Cached<E>> {
        OverlayView { range: Some(self.range()), engine: &self.engine, overlay: None, io, ownership: None }
    }

    pub(crate) fn last(&self) -> LogIndex {
        LogIndex(self.applied.position.index.0 + self.logged.len() as u64)
    }

    pub(crate) fn last_stamp(&self) -> Stamp {
        self.last_stamp
    }

    pub(crate) fn has_unapplied(&self) -> bool {
        !self.logged.is_empty()
    }

    pub(crate) fn logged_bytes(&self) -> usize {
        self.logged_bytes
    }

    pub(crate) fn tracking(&mut self) -> &mut Tracking {
        &mut self.tracking
    }

    pub(super) fn is_replayed(&self, index: LogIndex) -> bool {
        index <= self.replays_until
    }

    /// Whether the cluster's settings or the range's level may have changed since the last call.
    pub(crate) fn take_new_settings(&mut self) -> bool {
        std::mem::take(&mut self.has_new_settings)
    }

    pub(super) fn take_frozen(&mut self) -> Option<Frozen> {
        self.frozen.take()
    }

    /// Adds the next entry of the log.
    pub(super) fn append(&mut self, position: Position, ops: Vec<WriteOp>, last_stamp: Stamp, bytes: usize) {
        assert_eq!(position.index, self.last().next(), "entries are logged in order");
        self.last_stamp = last_stamp;
        self.logged_bytes += bytes;
        self.logged.push_back(Logged { position, ops, last_stamp, bytes });
    }

    /// Decodes and appends an entry that another leader has proposed.
    pub(super) fn append_encoded(&mut self, position: Position, payload: &Bytes) -> Result<(), NodeError> {
        let entry = Entry::decode(payload).map_err(|error| NodeError::Entry { position, error })?;
        if entry.stamp <= self.last_stamp {
            return Err(NodeError::StampOrder { position });
        }
        self.append(position, entry.ops, entry.last_stamp, payload.len());
        Ok(())
    }

    /// Appends an entry that Raft itself has created: a no-op, or a configuration with new `members`.
    pub(super) fn append_own(&mut self, position: Position, members: Option<Bytes>) {
        let op = members.map(|value| WriteOp::Put { key: local::members_key(self.range()), value });
        self.append(position, Vec::from_iter(op), self.last_stamp, 0);
    }

    /// Advances the commit index to an appended entry.
    pub(super) fn commit(&mut self, position: Position) {
        let at = position.index.0 - self.applied.position.index.0 - 1;
        let logged = usize::try_from(at).ok().and_then(|at| self.logged.get(at));
        assert_eq!(logged.map(|logged| logged.position), Some(position), "a committed entry is the one logged here");
        self.committed = position.index;
    }

    /// Drops the uncommitted entries after a step-down. If another leader commits them, they come back through the log.
    pub(crate) fn drop_uncommitted(&mut self) {
        if self.last() > self.committed {
            mark!(StepDownDropsEntries);
        }
        self.tracking.forget_writers();
        self.division = None;
        self.logged.retain(|logged| logged.position.index <= self.committed);
        self.last_stamp = self.logged.back().map_or(self.applied.stamp, |logged| logged.last_stamp);
        self.logged_bytes = self.logged.iter().map(|logged| logged.bytes).sum();
    }

    /// Applies committed entries. Returns early without an error if the engine is busy; see [`Self::is_behind`].
    /// On a leader, their effects leave its `overlay`.
    pub(crate) fn apply(&mut self, mut overlay: Option<&mut Overlay>) -> Result<(), NodeError> {
        while self.is_behind() {
            let run = self.next_run();
            let mut besides = Vec::new();
            if let Some(shape) = run.shape.as_ref().filter(|shape| Some(&shape.span) != self.span()) {
                self.boundary = Some(shape.clone());
                if !std::mem::take(&mut self.is_boundary_open) {
                    return Ok(());
                }
                besides = boundary::ops(self.range(), shape, run.applied.stamp, &self.engine)?;
            }
            let ops = || self.logged.iter().take(run.entries).flat_map(|logged| &logged.ops);
            let divided = self.division.as_ref().map(|division| division.changes(ops(), &self.engine)).transpose()?;
            let entries = self.logged.iter().take(if self.tracking.is_on() { run.entries } else { 0 });
            let touched: Vec<_> =
                entries.map(|it| self.tracking.of(it.position, &it.ops, self.ownership().map(|it| &**it))).collect();
            match self.apply_run(&run, besides, overlay.as_deref_mut()) {
                Ok(()) => {}
                Err(EngineError::Busy(_)) => {
                    mark!(EngineBusy);
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
            self.applied = run.applied;
            self.logged_bytes -= run.bytes;
            if let Some((division, changes)) = self.division.as_mut().zip(divided) {
                division.applied(changes);
                self.division.take_if(|_| run.removes_ranges);
            }
            if let Some(shape) = run.shape {
                self.take_shape(*shape)?;
            }
            self.has_new_settings |= run.changes_settings;
            touched.into_iter().for_each(|entry| self.tracking.add(entry));
            self.tracking.applied(run.applied.position.index);
            if let Some(check) = run.check {
                mark!(CheckOfReplicas);
                let checksum = Checksum::begin(&self.engine, spans_of(self.range(), self.shape()));
                self.frozen = Some((check, run.applied.position, checksum));
            }
        }
        Ok(())
    }

    /// Adopts the shape of the entry that was just applied.
    fn take_shape(&mut self, shape: Shape) -> Result<(), NodeError> {
        self.boundary = None;
        let Some(ownership) = &mut self.ownership else { return self.read_ownership() };
        (self.owner.span, self.has_new_ownership) = (shape.span.clone(), true);
        Arc::make_mut(ownership).set_shape(shape);
        Ok(())
    }

    /// The next committed entries to apply together.
    fn next_run(&self) -> Run {
        let (entries, ops, bytes, removes_ranges, changes_settings) = (0, 0, 0, false, false);
        let mut run = Run {
            entries,
            ops,
            bytes,
            removes_ranges,
            changes_settings,
            applied: self.applied,
            check: None,
            shape: None,
        };
        for logged in self.logged.iter().take_while(|logged| logged.position.index <= self.committed) {
            let shape = logged.ops.last().and_then(Shape::written_by).map(Box::new);
            let is_full = || {
                run.ops + logged.ops.len() > APPLY_OPS_MAX || run.bytes + logged.bytes > self.engine.paced_bytes_max()
            };
            if run.entries > 0 && (shape.is_some() || is_full()) {
                break;
            }
            run.shape = shape;
            run.entries += 1;
            run.ops += logged.ops.len();
            run.bytes += logged.bytes;
            for op in &logged.ops {
                match op {
                    WriteOp::DeleteRange { .. } => run.removes_ranges = true,
                    WriteOp::Put { key, .. } => run.changes_settings |= is_setting(key) || local::is_level(key),
                    WriteOp::Delete { key } => run.changes_settings |= is_setting(key),
                }
            }
            run.applied = Applied { position: logged.position, stamp: logged.last_stamp };
            run.check = logged.check(self.range()).filter(|_| logged.position.index > self.replays_until);
            if run.check.is_some() || run.shape.is_some() {
                break;
            }
        }
        run
    }

    /// Applies the entries of `run` and the extra operations `besides` atomically. On an error, nothing is applied.
    fn apply_run(
        &mut self,
        run: &Run,
        besides: Vec<WriteOp>,
        mut overlay: Option<&mut Overlay>,
    ) -> Result<(), EngineError> {
        let engine = &self.engine;
        let mut leave_overlay = |logged: Logged| {
            if let Some(overlay) = &mut overlay {
                overlay.applied(logged.position.index, &logged.ops);
            } else if let Some(creations) = &self.creations {
                creations.note_entry(&logged.ops, logged.last_stamp);
            }
            if let Some(ownership) = &mut self.ownership {
                logged.ops.iter().for_each(|op| self.stored_size.note(op));
                for op in logged.ops.iter().filter(|op| Ownership::follows(op)) {
                    Arc::make_mut(ownership).note(op);
                    self.has_new_ownership = true;
                }
            }
            logged.ops
        };
        let applied = WriteOp::Put { key: Applied::key(self.owner.range), value: run.applied.encode() };
        if !run.removes_ranges && engine.make_room(run.ops + besides.len() + 1, run.bytes)? {
            if run.ops > 1 {
                let ops = self.logged.iter().take(run.entries).flat_map(|logged| &logged.ops);
                engine.preload_replaced(ops.filter_map(WriteOp::key));
            }
            let ops = self.logged.drain(..run.entries).flat_map(leave_overlay);
            engine.buffer(ops.chain(besides).chain(std::iter::once(applied)));
            return Ok(());
        }
        let ops = self.logged.iter().take(run.entries).flat_map(|logged| logged.ops.iter().cloned());
        engine.write(&ops.chain(std::iter::once(applied)).chain(besides).collect::<Vec<_>>())?;
        self.logged.drain(..run.entries).for_each(|logged| drop(leave_overlay(logged)));
        Ok(())
    }
}

impl Logged {
    /// The id of the consistency check that this entry starts, if any.
    fn check(&self, range: RangeId) -> Option<u64> {
        let [WriteOp::Put { key, value }] = &self.ops[..] else { return None };
        let is_check = key.first() == Some(&tag::RANGE_LOCAL) && *key == local::check_key(range);
        is_check.then(|| Some(u64::from_le_bytes(value.as_ref().try_into().ok()?)))?
    }
}

/// Whether a record is a setting, or defines an index.
#[inline]
fn is_setting(key: &[u8]) -> bool {
    key.first() == Some(&tag::LIBRARY) && (library::is_setting(key) || library::catalog::name(key).is_some())
}
