//! [`DatabaseSizes`]: the size of each database in a leader's range, including unapplied writes.
//!
//! If the key space is split, each range stores its sizes and updates them with every write. An unsplit range avoids that cost: its leader
//! counts the data with a [`SizeCounter`], and only if a size limit is set. The same counter initializes a range's stored number of keys
//! with an expiry, if that is missing.

use dstore_kv::{PerDatabase, View, ViewError};
use dstore_storage::layout::local;
use dstore_storage::{Caching, Engine, RangeId, WriteOp};

use super::Leader;
use super::size_counter::SizeCounter;
use crate::context::Context;
use crate::error::NodeError;
use crate::eval::view::IoMode;
use crate::format::stored_size::StoredSize;
use crate::job::{JobOutput, Token};
use crate::replica::Replica;
use crate::tally::{KeyStats, KeyStatsDelta};

/// Tracks the size of each database in a leader's range. The sizes come from the totals that the range stores or, if it stores none, from a
/// scan of its data.
#[derive(Debug, Default)]
pub(crate) struct DatabaseSizes {
    /// The sizes that the range stores. None if the key space is not split.
    stored: Option<Box<StoredSize>>,
    size_counter: Option<Box<SizeCounter>>,
    /// Whether the range stores its count of keys with an expiry.
    has_expiring: bool,
}

impl DatabaseSizes {
    /// Loads the database sizes that the replica has stored as of its last applied entry.
    pub(super) fn read(replica: &Replica<impl Engine>) -> Result<DatabaseSizes, ViewError> {
        let state = replica.state();
        let has_expiring = dstore_kv::expiring_counts(&state.view(IoMode::Blocking), replica.id())?.is_some();
        Ok(DatabaseSizes {
            stored: state.span().map(|_| state.stored_size().clone().into()),
            size_counter: None,
            has_expiring,
        })
    }

    /// Returns the size of each database in this range, or `None` if the range neither stores these sizes nor has counted them.
    pub(crate) fn bytes(&self) -> Option<&PerDatabase> {
        self.stored.as_ref().map(|stored| &stored.0).or_else(|| Some(self.size_counter.as_ref()?.key_stats()?.bytes()))
    }

    #[inline]
    pub(super) fn are_tracked(&self) -> bool {
        self.stored.is_some() || self.size_counter.is_some()
    }

    /// The stored sizes, unless the leader is also counting keys. A write then needs to tell no more than its growth.
    #[inline]
    pub(super) fn only_stored(&mut self) -> Option<&mut StoredSize> {
        self.stored.as_deref_mut().filter(|_| self.size_counter.is_none())
    }

    /// Returns how the writes in `effects` change the key counts and sizes of `view`. If the range stores its database sizes, this also
    /// appends the writes that update those sizes to `effects`.
    pub(super) fn compute_delta_and_size_ops(
        &self,
        effects: &mut Vec<WriteOp>,
        range: RangeId,
        view: &dyn View,
    ) -> Result<KeyStatsDelta, ViewError> {
        let delta = KeyStatsDelta::from_write_ops(effects, view)?;
        if let Some(stored) = &self.stored {
            for db in delta.emptied.iter().filter(|db| delta.changes.iter().all(|(changed, _)| changed != db)) {
                effects.extend(stored.size_update_op(range, db, true, 0));
            }
            for (db, grown) in &delta.changes {
                effects.extend(stored.size_update_op(range, *db, delta.emptied.has(*db), grown.bytes.cast_signed()));
            }
        }
        Ok(delta)
    }

    /// Updates the database sizes for writes just added to the Raft log. Does nothing unless the sizes are counted in memory.
    #[inline]
    pub(super) fn add_delta(&mut self, delta: Option<&KeyStatsDelta>) {
        if let Some((delta, size_counter)) = delta.zip(self.size_counter.as_mut()) {
            size_counter.add_delta(delta);
        }
    }

    /// Keeps the leader's copy of the stored database sizes up to date when `op` is added to the Raft log.
    #[inline]
    pub(super) fn apply_op(&mut self, op: &WriteOp) {
        self.stored.iter_mut().for_each(|stored| stored.apply_op(op));
    }

    pub(super) fn add_snapshot_counts(&mut self, token: Token, frozen: KeyStats) {
        if let Some(size_counter) = &mut self.size_counter {
            size_counter.add_snapshot_counts(token, frozen);
        }
    }
}

impl Leader {
    /// Starts or stops counting the range's keys and bytes. Counting runs only while the leader needs a total that the range does not
    /// store: the database sizes, or the number of keys with an expiry.
    #[inline]
    pub(super) fn maintain_size_counter(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), NodeError> {
        let (sizes, state) = (self.proposals.sizes_mut(), &context.executor.settings().state);
        let lacks_expiring = !sizes.has_expiring && !context.replica.is_system();
        if lacks_expiring || (state.shared.has_limit() && sizes.stored.is_none()) {
            return self.count_sizes(lacks_expiring, context);
        }
        sizes.size_counter = None;
        Ok(())
    }

    #[inline(never)]
    fn count_sizes(&mut self, lacks_expiring: bool, context: &mut Context<'_, impl Engine>) -> Result<(), NodeError> {
        let (range, size_counter) = (context.replica.id(), self.proposals.sizes().size_counter.as_ref());
        if lacks_expiring && self.is_serving(context.replica) {
            let counted = match size_counter {
                Some(size_counter) => size_counter.key_stats().map(KeyStats::expiring_key_counts).cloned(),
                // If the expiry index is empty, no key has a TTL, so there is nothing to count.
                None => dstore_kv::next_deadline(&self.proposals.view(IoMode::Blocking, context.replica), range, 0)?
                    .is_none()
                    .then(PerDatabase::default)
                    .filter(|_| {
                        context.replica.state().descriptor().is_none_or(|shape| shape.split_merge_partner().is_none())
                    }),
            };
            if let Some(counts) = counted {
                let op = WriteOp::Put { key: local::expiring_key(range), value: local::encode_counts(counts.values()) };
                self.proposals.append_internal_op(context.now, op, context.replica);
                self.proposals.sizes_mut().has_expiring = true;
                return self.maintain_size_counter(context);
            }
        }
        if size_counter.is_none()
            && let Some(unapplied) = self.proposals.unapplied_key_stats(context.replica)?
        {
            let (state, token) = (context.replica.state(), context.scheduler.next_token());
            let (wanted, count) = KeyStats::count_keys_in_span_job(
                state.engine().freeze(Caching::Pass),
                state.range_and_spans().span.clone(),
            );
            context.scheduler.spawn_job(range, token, || {
                Ok(count()?.map_or(JobOutput::Nothing, |tally| JobOutput::KeyStats(tally.into())))
            });
            self.proposals.sizes_mut().size_counter = Some(SizeCounter::new(token, wanted, unapplied).into());
        }
        Ok(())
    }
}
