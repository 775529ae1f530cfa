//! Logs the writes of background work: commands that another thread has evaluated, expiry and eviction.

use bytes::Bytes;
use dstore_kv::{Message, Outcome, ViewError, WritableForms};
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::{Engine, WriteOp};
use dstore_wire::{Now, Outgoing};

use super::Proposals;
use crate::concurrency::ConcurrencyManager;
use crate::eval::view::{IoMode, OverlayView};
use crate::format::entry;
use crate::job::Token;
use crate::leader::open_entry::OpenEntry;
use crate::replica::Replica;

/// The first feature level whose entries mark the sweep's operations.
const SWEEP_MARK_LEVEL: u32 = 21;

impl Proposals {
    /// Adds the changes of a validated background write to a new log entry. `done_at` is the timestamp at which another thread evaluated
    /// the write. The caller must have proposed the previous entry.
    pub(in crate::leader) fn append_background_write(
        &mut self,
        now: Now,
        outcome: &mut Outcome,
        done_at: Stamp,
        concurrency: &mut ConcurrencyManager,
        replica: &mut Replica<impl Engine>,
    ) -> Result<bool, ViewError> {
        assert!(!self.has_entry_to_propose(), "work that was done elsewhere has an entry of its own");
        // The entry's timestamp must exceed the write's key versions. Leave the replica's clock alone: an empty entry is never logged.
        let used = replica
            .state()
            .last_timestamp()
            .as_u64()
            .max(done_at.as_u64() + std::mem::take(&mut outcome.versions_used));
        self.open = Some(OpenEntry::at(Stamp::next(used, replica.corrected_wall_clock_ms(now))));
        let has_changed = self
            .append_without_notifying(outcome, None, IoMode::Blocking, concurrency, replica)?
            .expect("a new entry has room");
        if has_changed {
            self.last_version = self.last_version.max(used);
        }
        // Free the buffer: a background write can make it too large to keep for reuse.
        self.effects = Vec::new();
        Ok(has_changed)
    }

    /// Adds the deletions of expired keys, and their keyspace notifications, to the log entry being built, which must be empty. Returns
    /// false if they do not fit into one entry.
    pub(in crate::leader) fn append_expiry_sweep(
        &mut self,
        mut effects: Vec<WriteOp>,
        messages: Vec<Message>,
        concurrency: &mut ConcurrencyManager,
        replica: &mut Replica<impl Engine>,
    ) -> Result<bool, ViewError> {
        let mut delta = None;
        self.compute_size_delta(&effects, &mut delta, replica)?;
        delta.iter().for_each(|delta| self.sizes.push_size_ops(delta, replica.id(), &mut effects));
        let (versions, bytes) = self.add_feed_and_index_records(&mut effects, 0, replica, concurrency);
        let fits = bytes <= self.entry_bytes_max;
        if fits {
            // Wake consumers blocked on an expired stream, so that they get an error.
            for op in &effects {
                if let WriteOp::Delete { key } = op {
                    concurrency.blocked_clients_mut().signal_key_ready(key);
                }
            }
            concurrency
                .record_logged_writes(self.open.as_ref().expect("the sweep has opened an entry").stamp, &effects);
            self.update_sizes_and_indexer(delta.as_ref(), true);
            self.append_effects(effects.into_iter(), versions, replica)
                .messages
                .extend(messages.into_iter().map(Outgoing::from));
        }
        Ok(fits)
    }

    /// Marks all operations of the open entry as the sweep's, so that an export can tell an expiry from a deletion. Commands may still join
    /// the entry. Without a mark, readers take every operation for a client's.
    pub(in crate::leader) fn mark_ops_as_swept(&mut self, level: &WritableForms, replica: &mut Replica<impl Engine>) {
        let open = self.open.as_mut().expect("the sweep has opened an entry");
        if !level.has(SWEEP_MARK_LEVEL) || !open.ops.iter().filter_map(WriteOp::key).any(|it| key::is_users(it)) {
            return;
        }
        let swept = local::encode_swept(open.ops.len());
        let op = WriteOp::Put { key: local::swept_key(replica.id()), value: swept.clone().into() };
        if open.bytes + entry::encoded_len(&op) <= self.entry_bytes_max {
            open.swept = swept;
            self.append_effects(std::iter::once(op), 0, replica);
        }
    }

    /// Writes the sweep's mark again, after a command's operation has taken the place of one that it named. Its size stays.
    #[cold]
    pub(super) fn rewrite_sweep_mark(&mut self, replica: &mut Replica<impl Engine>) {
        let value = self.open.as_ref().expect("an operation was added").swept.clone().into();
        self.append_effects(std::iter::once(WriteOp::Put { key: local::swept_key(replica.id()), value }), 0, replica);
    }

    /// Adds the deletions of expired receipts to the log entry being built. Validation need not hear of them: a request that has still seen
    /// a deleted receipt gets the reply of its first run, which is always right.
    pub(in crate::leader) fn append_receipt_sweep(
        &mut self,
        effects: Vec<WriteOp>,
        replica: &mut Replica<impl Engine>,
    ) {
        self.append_effects(effects.into_iter(), 0, replica);
    }

    /// Takes in the records of the expiry index that name the garbage of earlier leaders.
    pub(in crate::leader) fn handle_found_garbage(
        &mut self,
        token: Token,
        found: &[Bytes],
        replica: &Replica<impl Engine>,
    ) -> Result<(), ViewError> {
        let view = OverlayView { overlay: Some(&self.overlay), ..replica.state().view(IoMode::Blocking) };
        self.sizes.handle_found_garbage(token, found, &view, replica.state().range_and_spans())
    }

    /// The number of operations in the current log entry.
    pub(in crate::leader) fn open_entry_op_count(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.ops.len() as u64)
    }

    /// Marks the open entry's operations from position `first` on as evictions, so that backups can tell them from deletions.
    pub(in crate::leader) fn mark_ops_as_evictions(
        &mut self,
        now: Now,
        first: u64,
        replica: &mut Replica<impl Engine>,
    ) {
        let open = self.ensure_open_entry(now, replica);
        open.evictions.push(first..open.ops.len() as u64);
        let op =
            WriteOp::Put { key: local::evictions_key(replica.id()), value: local::encode_evictions(&open.evictions) };
        if self.open_entry_bytes() + entry::encoded_len(&op) <= self.entry_bytes_max {
            self.append_internal_op(now, op, replica);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dstore_cache::{Cached, WriteBufferLimits};
    use dstore_raft::{NodeId, Time};
    use dstore_resp::Reply;
    use dstore_storage::{MemoryEngine, MemoryLog, RangeId, Term};
    use dstore_wire::{NodeLimits, ReplyBudget};

    use super::*;
    use crate::concurrency::KeyChangeHistory;
    use crate::pool::NodeResources;
    use crate::pool::absent_keys::AbsentKeyVersions;
    use crate::replica::start::RangeOpenArgs;

    /// A write without changes must not advance the leader's clock beyond the log, or the replica would refuse the next leader's entries.
    #[test]
    fn work_without_changes_leaves_the_stamp_as_the_log_has_it() {
        let (now, limits) = (Now { wall_us: 1_000_000, mono: Time::from_millis(1) }, NodeLimits::default());
        let engine =
            Cached::new(MemoryEngine::new(), 1 << 20, WriteBufferLimits { records: 0, bytes: 0, written_bytes: 0 }, 0);
        let (pool, log) = (NodeResources::new(&limits, ReplyBudget::new(&limits)), Arc::new(MemoryLog::new()));
        let mut proposals = Proposals::new(Term(1), 1 << 20, pool.replies.clone());
        let absent = AbsentKeyVersions::new(pool.key_turnover.clone(), Term(1));
        let concurrency = &mut ConcurrencyManager::new(KeyChangeHistory::new(Stamp::ZERO), absent);
        let parts = RangeOpenArgs {
            range: RangeId(1),
            me: NodeId(1),
            founders: &[],
            span: None,
            engine,
            log,
            limits,
            pool,
            seed: 0,
        };
        let (mut replica, mut outcome) = (Replica::open(&parts, now).unwrap(), Outcome::unchanged(Reply::OK));
        let has_changed = proposals
            .append_background_write(now, &mut outcome, Stamp::from_ms(5000), concurrency, &mut replica)
            .unwrap();
        assert_eq!((outcome.reply, has_changed), (Reply::OK, false));
        assert!(
            proposals.next_command_timestamp(now, &replica) > Stamp::from_ms(5000) && !proposals.has_entry_to_propose()
        );
        assert_eq!(replica.state().last_timestamp(), Stamp::ZERO);
    }
}
