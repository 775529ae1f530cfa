//! [`Share`]: how much one of several ranges evicts; and [`Candidates`], the keys that it may take.
//!
//! A range takes a share of the cluster's excess in proportion to its size. If an excess remains and the other ranges have stopped
//! shrinking, it takes another, larger one. So it takes over from ranges that have no candidates or no leader, without a message.

use std::cell::Cell;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{Direction, Owner, Policy, View, ViewError, Visitor};
use dstore_raft::Time;
use dstore_storage::layout::{key, local};
use dstore_storage::{Engine, WriteOp};
use dstore_transaction::LockTable;
use dstore_wire::{DATABASES, Now};

use super::proposals::Proposals;
use super::sweep::SWEEP_INTERVAL;
use crate::eval::view::IoMode;
use crate::executor::Executor;
use crate::format::stored_size::StoredSize;
use crate::pool::data_size::bytes_over;
use crate::replica::Replica;

/// A scan ends after so many locked keys. Bounds how long it blocks the loop.
const SKIPPED_MAX: usize = 500;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Share {
    /// What is left to evict. Less than an average key is kept for later: otherwise a small range would lose as many keys as a large one.
    owed_bytes: u64,
    /// The shares taken since the excess began. Each counts twice as much as the one before.
    taken: u32,
    next_look: Time,
    /// The size of the other ranges at the last look; none without an excess.
    others_bytes: Option<u64>,
    /// The range's size in log order, before the last choice of keys.
    own: StoredSize,
    /// That choice has passed a locked key by.
    has_met_locks: bool,
}

impl Share {
    /// How many bytes to evict now. The sweep will remove `orphan_bytes` anyway.
    pub(super) fn bytes_wanted(
        &mut self,
        now: Now,
        orphan_bytes: u64,
        executor: &Executor,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) -> Result<u64, ViewError> {
        let (shared, applied) = (&executor.settings().state.shared, replica.state().stored_size());
        let evicts = shared.data_bytes_max > 0 && shared.policy != Policy::NoEviction;
        let view = proposals.view(IoMode::Blocking, replica);
        self.own =
            if evicts || applied.is_exhausted { StoredSize::read(replica.id(), &view)? } else { applied.clone() };
        let own = self.own.bytes().saturating_sub(orphan_bytes);
        let others = executor.pool().size.get().bytes.saturating_sub(applied.bytes());
        let total = own.saturating_add(others);
        let over = bytes_over(shared, Some(total));
        if !evicts || over == 0 || own == 0 {
            (self.taken, self.others_bytes) = (0, None);
            self.set_exhausted(now, false, proposals, replica);
            return Ok(0);
        }
        let keys = (0..DATABASES).map(|db| view.key_count(db)).sum::<Result<u64, _>>()?;
        let key_bytes = own / keys.max(1);
        if now.mono >= self.next_look {
            self.next_look = now.mono + SWEEP_INTERVAL;
            let are_others_at_work = self.others_bytes.replace(others).is_some_and(|before| others < before);
            if self.owed_bytes < key_bytes && !are_others_at_work {
                let weighted = over.saturating_mul(2_u64.saturating_pow(self.taken));
                let share = (u128::from(weighted) * u128::from(own) / u128::from(total)) as u64;
                (self.owed_bytes, self.taken) = (self.owed_bytes.saturating_add(share), self.taken.saturating_add(1));
            }
        }
        self.owed_bytes = self.owed_bytes.min(over.saturating_add(key_bytes));
        Ok(if self.owed_bytes >= key_bytes || self.own.is_exhausted { self.owed_bytes.clamp(1, over) } else { 0 })
    }

    /// Whether an excess remains. The range must then look often, so that it sees the excess end.
    pub(super) fn is_waiting(&self) -> bool {
        self.others_bytes.is_some()
    }

    pub(super) fn note_choice(&mut self, candidates: &Candidates<'_>) {
        self.has_met_locks = candidates.has_met_locks.get();
    }

    /// That choice was logged, and has left members of this size for the sweep.
    pub(super) fn evicted(
        &mut self,
        now: Now,
        has_changed: bool,
        orphan_bytes: u64,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) -> Result<(), ViewError> {
        let after = StoredSize::read(replica.id(), &proposals.view(IoMode::Blocking, replica))?;
        self.owed_bytes = self.owed_bytes.saturating_sub(self.own.bytes().saturating_sub(after.bytes()) + orphan_bytes);
        if has_changed || !self.has_met_locks {
            self.set_exhausted(now, !has_changed, proposals, replica);
        }
        Ok(())
    }

    /// Tells all nodes through the log whether the range lacks candidates. If all ranges do, the cluster is full.
    fn set_exhausted(
        &self,
        now: Now,
        is_exhausted: bool,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) {
        if is_exhausted != self.own.is_exhausted {
            let key = local::exhausted_key(replica.id());
            let op = if is_exhausted { WriteOp::Put { key, value: Bytes::new() } } else { WriteOp::Delete { key } };
            proposals.put(now, op, replica);
        }
    }
}

/// A view without the keys of other ranges, in which locked keys are absent and have no record in the expiry index.
pub(super) struct Candidates<'a> {
    view: &'a dyn View,
    owner: &'a Owner,
    locks: &'a LockTable,
    has_met_locks: Cell<bool>,
}

impl<'a> Candidates<'a> {
    pub(super) fn new(view: &'a dyn View, owner: &'a Owner, locks: &'a LockTable) -> Self {
        Candidates { view, owner, locks, has_met_locks: Cell::new(false) }
    }

    fn is_locked(&self, data_key: &[u8]) -> bool {
        // Just after a split, the expiry index still names keys of the child.
        let is_locked = key::is_users(data_key) && (self.locks.has(data_key) || *data_key >= *self.owner.span.end);
        self.has_met_locks.update(|has_met| has_met || is_locked);
        is_locked
    }
}

impl View for Candidates<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if self.is_locked(key) { Ok(None) } else { self.view.get(key) }
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        if key::is_users(span.start) {
            let own = span.start.max(&self.owner.span.start[..])..span.end.min(&self.owner.span.end[..]);
            return if own.is_empty() { Ok(()) } else { self.view.scan(own, direction, visit) };
        }
        let mut skipped = 0;
        self.view.scan(span, direction, &mut |key, value| {
            if !local::decode_expiry(key).is_some_and(|(_, data_key)| self.is_locked(data_key)) {
                return visit(key, value);
            }
            skipped += 1;
            if skipped < SKIPPED_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.view.key_count(db)
    }
}
