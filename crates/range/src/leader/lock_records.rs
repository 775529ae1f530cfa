//! The range-local records that belong to an unreplicated lock, and must end with it.
//!
//! - **Deferred changes** pass to the part that is prepared under the lock. Without such a part they are garbage.
//! - **A logged lock** makes readers of the keys wait, at every replica, as a prepared part does. So nobody sees a key expire that the
//!   lock's holder has read as present, and the holder may commit however long it takes.
//!
//! Invariant: a logged lock is deleted no earlier than in the entry that prepares its holder's part.

use std::ops::Range;

use dstore_storage::layout::local;
use dstore_storage::{Direction, Engine, RangeId, Reader as _, WriteOp};
use dstore_transaction::KeySet;
use dstore_transaction::messages::{Id, WireKeys};
use dstore_wire::Now;
use prost::Message as _;

use super::Leader;
use super::proposals::Proposals;
use crate::concurrency::ConcurrencyManager;
use crate::error::NodeError;
use crate::replica::Replica;

/// Logs the lock `id` on these keys.
pub(super) fn log_lock(now: Now, id: Id, keys: &KeySet, proposals: &mut Proposals, replica: &mut Replica<impl Engine>) {
    mark!(LockLogged);
    let (key, value) = (local::lock_key(replica.id(), id.numbers()), WireKeys::from(keys).encode_to_vec());
    if proposals.open_entry_bytes() + value.len() > proposals.entry_bytes_max {
        proposals.propose_open_entry(replica);
    }
    proposals.append_internal_op(now, WriteOp::Put { key, value: value.into() }, replica);
}

/// The operation that deletes all deferred changes that a lock has logged.
pub(super) fn discard_deferred_op(range: RangeId, lock: Id) -> WriteOp {
    let Range { start, end } = local::deferred_span_of_lock(range, lock.numbers());
    WriteOp::DeleteRange { start, end }
}

/// Tells a new leader's `concurrency` of the locks of earlier leaders that have left records.
pub(super) fn find_inherited(
    concurrency: &mut ConcurrencyManager,
    replica: &Replica<impl Engine>,
) -> Result<(), NodeError> {
    let (range, state) = (replica.id(), replica.state());
    let Some(ownership) = state.ownership() else { return Ok(()) };
    ownership.logged_locks().for_each(|lock| concurrency.inherit_lock_records(lock, false));
    let mut span = local::deferred_span(range);
    while let Some((key, _)) = state.engine().scan(&span.start[..]..&span.end[..], Direction::Forward)?.entry() {
        let (lock, _) = local::decode_deferred(key).ok_or(NodeError::Ownership { range })?;
        concurrency.inherit_lock_records(Id::from_numbers(lock), true);
        span.start = local::deferred_span_of_lock(range, lock).end;
    }
    Ok(())
}

impl Leader {
    /// Deletes the records of the locks that have ended. Call it at the end of an event loop iteration.
    #[inline(never)]
    pub(super) fn delete_records_of_ended_locks(&mut self, now: Now, replica: &mut Replica<impl Engine>) {
        if !self.is_serving(replica) {
            return;
        }
        for (lock, has_deferred) in self.concurrency.take_ended_locks_with_records() {
            self.proposals.propose_entry_if_half_full(replica);
            let key = local::lock_key(replica.id(), lock.numbers());
            self.proposals.append_internal_op(now, WriteOp::Delete { key }, replica);
            if has_deferred && !self.participant.prepared_transactions().any(|it| it.part.lock_id(it.id) == lock) {
                mark!(DeferredDiscarded);
                self.proposals.append_internal_op(now, discard_deferred_op(replica.id(), lock), replica);
            }
        }
        self.proposals.propose_open_entry(replica);
    }
}
