//! [`DatabaseSizes`]: the size of each database in a leader's range, including unapplied writes.
//!
//! If the key space is split, each range stores its sizes and updates them with every write. An unsplit range avoids that cost: its leader
//! counts the data with a [`SizeCounter`], and only if a size limit is set. The same counter initializes a range's stored number of keys
//! with an expiry, if that is missing.
//!
//! These sizes cover all records. Quotas use the *live* sizes, which leave out the [`Garbage`].

use bytes::Bytes;
use dstore_kv::{DatabaseSet, Evicted, Owner, PerDatabase, View, ViewError};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{Caching, Engine, RangeId, WriteOp};

use super::Leader;
use super::garbage::Garbage;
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
    /// Kept only while there is a limit.
    live: Option<Box<LiveSizes>>,
}

#[derive(Debug, Default)]
struct LiveSizes {
    garbage: Garbage,
    /// The sizes that the node sees: the live ones at the end of the last turn. Growth counts once it is applied.
    published: Option<PerDatabase>,
    /// The databases whose published sizes may include garbage.
    unsure: DatabaseSet,
    /// Counts the changes of `published`.
    revision: u64,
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
            live: None,
        })
    }

    /// Returns the size of each database in this range, or `None` if the range neither stores these sizes nor has counted them.
    pub(crate) fn bytes(&self) -> Option<&PerDatabase> {
        self.stored.as_ref().map(|stored| &stored.0).or_else(|| Some(self.size_counter.as_ref()?.key_stats()?.bytes()))
    }

    /// The same without garbage, if there is a limit.
    pub(crate) fn live_bytes(&self) -> Option<PerDatabase> {
        let bytes = self.bytes()?;
        Some(self.garbage().map_or_else(|| bytes.clone(), |garbage| garbage.live_bytes(bytes)))
    }

    /// The live sizes at the end of the last turn, if there is a limit.
    #[inline]
    pub(crate) fn published(&self) -> Option<&PerDatabase> {
        self.live.as_ref()?.published.as_ref()
    }

    /// Changes whenever [`DatabaseSizes::published`] does.
    #[inline]
    pub(crate) fn revision(&self) -> u64 {
        self.live.as_ref().map_or(0, |live| live.revision)
    }

    /// The databases whose published sizes may include garbage that is not counted yet.
    pub(super) fn unsure_databases(&self) -> DatabaseSet {
        self.live.as_ref().map_or(DatabaseSet::NONE, |live| live.unsure)
    }

    pub(super) fn garbage(&self) -> Option<&Garbage> {
        self.live.as_ref().map(|live| &live.garbage)
    }

    /// Follows the garbage from now on, and takes in the writes since the last call. There must be a limit.
    pub(super) fn poll_garbage(&mut self, context: &mut Context<'_, impl Engine>) {
        let mut live = self.live.take().unwrap_or_default();
        if let Some(bytes) = self.bytes() {
            live.garbage.poll(bytes, context);
            self.live = Some(live);
        }
    }

    /// Ends a turn.
    #[inline]
    pub(super) fn publish(&mut self, context: &mut Context<'_, impl Engine>) {
        if context.executor.settings().state.shared.has_limit() && !context.replica.is_system() {
            self.publish_live_sizes(context);
        } else {
            self.live = None;
        }
    }

    #[inline(never)]
    fn publish_live_sizes(&mut self, context: &mut Context<'_, impl Engine>) {
        self.poll_garbage(context);
        let Some((mut bytes, live)) = self.live_bytes().zip(self.live.as_mut()) else { return };
        if self.stored.is_some() {
            let applied = &context.replica.state().stored_size().0;
            bytes = bytes.iter().map(|(db, bytes)| bytes.min(applied[db])).collect();
        }
        live.unsure = match live.garbage.is_known() {
            true => live.garbage.uncounted_databases(),
            false => bytes.iter().filter(|(_, bytes)| *bytes > 0).map(|(db, _)| DatabaseSet::of(db)).collect(),
        };
        if live.published.as_ref() != Some(&bytes) {
            live.published = Some(bytes);
            live.revision += 1;
        }
    }

    /// Takes the members of evicted collections for garbage at once, so that no further keys are evicted until they are counted.
    pub(super) fn add_evicted(&mut self, evicted: &Evicted) {
        if let Some(live) = &mut self.live {
            evicted.keys.iter().for_each(|key| live.garbage.add_evicted(key.db, key.orphan_bytes));
        }
    }

    /// See [`Garbage::handle_found`].
    pub(super) fn handle_found_garbage(
        &mut self,
        token: Token,
        found: &[Bytes],
        view: &dyn View,
        owner: &Owner,
    ) -> Result<(), ViewError> {
        self.live.as_mut().map_or(Ok(()), |live| live.garbage.handle_found(token, found, view, owner))
    }

    /// See [`Garbage::handle_counted`].
    pub(super) fn handle_counted_garbage(&mut self, token: Token, counts: &[u64]) {
        if let Some(live) = &mut self.live {
            live.garbage.handle_counted(token, counts);
        }
    }

    /// Follows the names of garbage in the expiry index, when `op` is added to the log entry at `stamp`.
    #[inline]
    pub(super) fn follow_garbage(&mut self, op: &WriteOp, stamp: Stamp, owner: &Owner) {
        if let Some(live) = &mut self.live {
            live.garbage.apply_op(op, stamp, owner);
        }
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

    /// Whether the total growth by a command with so many changes is all that the leader needs to know. Garbage is followed record by
    /// record, so a total does not do for the changes of a collection then.
    #[inline]
    pub(super) fn takes_growth(&self, changes: usize) -> bool {
        self.stored.is_some() && self.size_counter.is_none() && (changes == 1 || self.live.is_none())
    }

    /// Returns how the writes in `effects` change the key counts and sizes of `view`.
    pub(super) fn compute_delta(&self, effects: &[WriteOp], view: &dyn View) -> Result<KeyStatsDelta, ViewError> {
        KeyStatsDelta::from_write_ops(effects, view, |key| self.garbage()?.prefix_of(key))
    }

    /// Appends the writes that bring the stored sizes in line with `delta`, if the range stores its sizes.
    pub(super) fn push_size_ops(&self, delta: &KeyStatsDelta, range: RangeId, effects: &mut Vec<WriteOp>) {
        let Some(stored) = &self.stored else { return };
        for db in delta.emptied.iter().filter(|db| delta.changes.iter().all(|(changed, _)| changed != db)) {
            effects.extend(stored.size_update_op(range, db, true, 0));
        }
        for (db, grown) in &delta.changes {
            effects.extend(stored.size_update_op(range, *db, delta.emptied.has(*db), grown.bytes.cast_signed()));
        }
    }

    /// Updates the sizes that are counted in memory, for writes just added to the log entry at `stamp`.
    pub(super) fn add_delta(&mut self, delta: &KeyStatsDelta, stamp: Stamp, is_sweep: bool) {
        if let Some(size_counter) = &mut self.size_counter {
            size_counter.add_delta(delta);
        }
        if let Some(live) = &mut self.live {
            live.garbage.add_delta(delta, stamp, is_sweep);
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
