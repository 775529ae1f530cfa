//! [`Proposals`]: tracks a leader's writes, from the moment their commands run until their log entries are applied.
//!
//! Commands add their writes to the *open* log entry, which is then proposed to Raft. Two invariants keep the results linearizable:
//!
//! 1. The in-memory [`Overlay`] holds exactly the writes that are not applied yet. Later writes see it; plain reads do not.
//! 2. A result is sent only under a valid lease, or once a quorum has answered a heartbeat or an entry *sent after the command ran*. An
//!    earlier entry does not prove that this node still led: followers may have acknowledged it and then elected another leader.

mod background;
mod timestamps;

use std::ops::Range;

use dstore_cache::Cached;
use dstore_kv::{Arena, Change, Feeds, Indexer, Mode, Outcome, PriorData, SizeChange, ViewError};
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::{Engine, EngineError, Position, Term, WriteOp};
use dstore_transaction::messages::Id;
use dstore_transaction::messages::batch::Writer;
use dstore_transaction::{KeySet, name_of};
use dstore_wire::{Done, Now, Outgoing, ReplyBudget, planted};

use super::open_entry::OpenEntry;
use super::receipts::ReceiptCounter;
use super::results::{PendingResult, PendingResults};
use super::sizes::DatabaseSizes;
use super::swept::SweptTime;
use super::unsplit;
use super::versions::FeedVersions;
use crate::concurrency::ConcurrencyManager;
use crate::context::Context;
use crate::error::NodeError;
use crate::eval::overlay::Overlay;
use crate::eval::ownership::Ownership;
use crate::eval::refusals::changes_too_large;
use crate::eval::view::{IoMode, OverlayView};
use crate::format::entry::Entry;
use crate::format::feeds::LocalFeeds;
use crate::format::stored_size::size_op;
use crate::format::{entry, request_record};
use crate::job::Token;
use crate::replica::Replica;
use crate::replica::commits::UncommittedWriteCounts;
use crate::replica::tracking::ChangeAuthor;
use crate::scheduler::{Scheduler, Task};
use crate::tally::{KeyStats, KeyStatsDelta};

/// A new log entry reserves room for at most so many operations.
const RESERVED_OPS_MAX: usize = 4096;

/// The writes that a leader has executed but not yet applied. Builds their log entries, lets later commands read them, and holds back their
/// replies until they are applied.
#[derive(Debug)]
pub(crate) struct Proposals {
    term: Term,
    pub(super) entry_bytes_max: usize,
    open: Option<OpenEntry>,
    /// The number of operations in the last proposed entry. The next one will have about as many.
    last_entry_ops: usize,
    overlay: Overlay,
    results: PendingResults,
    replies: ReplyBudget,
    /// Effects of the current command. Empty between commands; kept to reuse its memory.
    effects: Vec<WriteOp>,
    /// The connection whose command is being evaluated.
    writer: Option<ChangeAuthor>,
    /// The key prefixes that have change feeds; see [`Feeds`].
    feeds: Feeds,
    /// The range's key span and its prepared transactions' locks, including unapplied changes. `None` if the key space is not split.
    shard: Option<Box<Ownership>>,
    /// An upper bound for the versions of all keys, change feed records and prepared transactions. Kept only if the key space is split.
    last_version: u64,
    /// While a transaction's commit is being logged: the versions that its Prepare reserved for change feed records.
    prepared_versions: Option<FeedVersions>,
    sizes: DatabaseSizes,
    pub(super) indexer: Indexer,
    pub(super) receipts: ReceiptCounter,
    pub(super) swept: SweptTime,
    /// The date, while the range's time is far ahead of it. Orphans are then due by the date, or they would outlast a reset of the time.
    pub(super) orphans_stamp: Option<Stamp>,
}

impl Proposals {
    pub(super) fn new(term: Term, entry_bytes_max: usize, replies: ReplyBudget) -> Proposals {
        Proposals {
            term,
            entry_bytes_max,
            open: None,
            last_entry_ops: 0,
            overlay: Overlay::default(),
            results: PendingResults::default(),
            replies,
            effects: Vec::new(),
            writer: None,
            feeds: Feeds::default(),
            shard: None,
            last_version: 0,
            prepared_versions: None,
            sizes: DatabaseSizes::default(),
            indexer: Indexer::default(),
            receipts: ReceiptCounter::default(),
            swept: SweptTime::default(),
            orphans_stamp: None,
        }
    }

    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Starts to track the range's key span and the locks of its prepared transactions. `ownership` must reflect the applied log entries,
    /// and `last` is the last timestamp in the log.
    pub(super) fn track_ownership(&mut self, ownership: Ownership, last: Stamp) {
        self.last_version = last.as_u64();
        self.shard = Some(Box::new(ownership));
    }

    #[inline]
    pub(crate) fn ownership(&self) -> Option<&Ownership> {
        self.shard.as_deref()
    }

    /// Returns the range's key span and the locks of its prepared transactions. Panics if the key space was never split. Handlers of
    /// transaction messages can safely call this, because they run only after a split.
    pub(super) fn expect_ownership(&self) -> &Ownership {
        self.shard.as_ref().expect("only a range with a span takes steps")
    }

    /// Stops applying a logged lock to this leader's commands and validations, because the lock ends in the current step. Returns whether
    /// it covers these keys.
    #[inline]
    pub(super) fn lift_logged_lock(&mut self, id: Id, keys: &KeySet) -> bool {
        self.shard
            .as_mut()
            .and_then(|ownership| ownership.take_logged_lock(id))
            .is_some_and(|lock| lock.keys.covers(keys))
    }

    /// Whether the log entry being built has anything that must be proposed to Raft.
    pub(crate) fn has_entry_to_propose(&self) -> bool {
        self.open.as_ref().is_some_and(OpenEntry::must_be_logged)
    }

    /// Bytes of operations in the current log entry.
    pub(crate) fn open_entry_bytes(&self) -> usize {
        self.open.as_ref().map_or(0, |open| open.bytes)
    }

    /// Leaves the current log entry unproposed, so that commands of later event loop iterations can join it.
    pub(crate) fn keep_entry_open(&mut self) {
        self.open.iter_mut().for_each(|open| open.is_kept = true);
    }

    /// Counts the log entries, bytes and requests that wait for a Raft commit, so that group commit can decide when to propose.
    pub(crate) fn uncommitted_counts(&self, replica: &Replica<impl Engine>) -> UncommittedWriteCounts {
        let (open_writers, sealed_writers) = self.results.open_and_proposed_counts();
        let sealed_entries = (replica.raft().last_index().0 - replica.raft().commit().0) as usize;
        UncommittedWriteCounts {
            open_entries: self.has_entry_to_propose().into(),
            unawaited_entries: 0,
            open_bytes: self.open_entry_bytes(),
            open_writers,
            sealed_entries,
            sealed_writers,
        }
    }

    /// A view of the data that includes the leader's unapplied writes.
    pub(crate) fn view<'a, E: Engine>(&'a self, io: IoMode, replica: &'a Replica<E>) -> OverlayView<'a, Cached<E>> {
        OverlayView { overlay: Some(&self.overlay), ..replica.state().view(io) }
    }

    fn ensure_open_entry(&mut self, now: Now, replica: &Replica<impl Engine>) -> &mut OpenEntry {
        let open = self.open.get_or_insert_with(|| OpenEntry::at(replica.next_timestamp(now)));
        if open.is_kept {
            open.refresh_timestamp(replica.corrected_wall_clock_ms(now));
        }
        open
    }

    /// Returns the timestamp at which the next command will run. Starts a new log entry if none is being built.
    pub(super) fn next_command_timestamp(&mut self, now: Now, replica: &Replica<impl Engine>) -> Stamp {
        self.ensure_open_entry(now, replica).stamp
    }

    /// Returns the timestamp and first key version for the next write command. The version is given as an offset from the timestamp.
    pub(super) fn next_evaluation_mode(&mut self, now: Now, replica: &Replica<impl Engine>) -> Mode {
        let open = self.ensure_open_entry(now, replica);
        Mode::Write { stamp: open.stamp, ordinal: open.next_version - open.stamp.as_u64() }
    }

    /// The memory for the records of the next command, which has got its mode.
    #[inline]
    pub(super) fn arena_mut(&mut self) -> &mut Option<Arena> {
        &mut self.open.as_mut().expect("the evaluation has opened an entry").arena
    }

    /// Remembers the collections that a command has created on the event loop. Call it before its changes are appended.
    #[inline]
    pub(super) fn note_new_generations(&mut self, changes: &[Change]) {
        let open = self.open.as_mut().expect("the evaluation has opened an entry");
        open.new_generations.note(changes, open.stamp, open.ops.len());
    }

    /// Makes the leader propose the log entry being built even if it has no writes, so that its timestamp becomes durable. Otherwise, a key
    /// that a client has seen as expired could reappear under a leader with a slower clock.
    pub(crate) fn ensure_timestamp_is_logged(&mut self, now: Now, replica: &Replica<impl Engine>) {
        self.ensure_open_entry(now, replica).carries_time = true;
    }

    pub(super) fn feeds(&self) -> &Feeds {
        &self.feeds
    }

    /// Makes the next writes number their change feed records with `versions`, which their transaction reserved when it was prepared.
    /// `None` restores the normal numbering.
    pub(super) fn set_reserved_feed_versions(&mut self, versions: Option<FeedVersions>) {
        self.prepared_versions = versions;
    }

    /// Tells client tracking which connection changed each key in `writers`. One transaction can write on behalf of several connections,
    /// and all its changes would otherwise be attributed to a single author.
    pub(super) fn attribute_writes_to_clients(&self, writers: &[Writer], replica: &mut Replica<impl Engine>) {
        let index = replica.state().last_index().next();
        for Writer { origin, key } in writers {
            replica.state_mut().client_tracking_mut().replace_change_author((index, key.clone()), self.writer, *origin);
        }
    }

    /// Records who makes the following writes, so that client tracking knows which connection has changed a key.
    pub(super) fn set_change_author(&mut self, writer: Option<ChangeAuthor>) {
        self.writer = writer;
    }

    /// Moves a command's changes and Pub/Sub messages into the current log entry. Returns `Some(true)` if anything was added, `None` if the
    /// entry is too full, and `Some(false)` otherwise. If the changes would not fit even into an empty entry, nothing is added and the
    /// command's reply becomes an error. `growth` is the effect of the changes on the size of the data, if the caller knows it.
    #[inline]
    pub(super) fn append(
        &mut self,
        now: Now,
        outcome: &mut Outcome,
        growth: Option<SizeChange>,
        io: IoMode,
        concurrency: &mut ConcurrencyManager,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Option<bool>, ViewError> {
        if !outcome.changes.is_empty() {
            concurrency.record_changes(
                &outcome.changes,
                self.next_command_timestamp(now, replica),
                replica.state().applied().stamp,
            );
        }
        self.append_without_notifying(outcome, growth, io, concurrency, replica)
    }

    /// Adds a command's changes to the current log entry as [`Proposals::append`] does, but notifies neither WATCH nor blocked clients.
    pub(super) fn append_without_notifying(
        &mut self,
        outcome: &mut Outcome,
        growth: Option<SizeChange>,
        io: IoMode,
        concurrency: &mut ConcurrencyManager,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Option<bool>, ViewError> {
        let stamp = self.open.as_ref().expect("the evaluation has opened an entry").stamp;
        let mut effects = std::mem::take(&mut self.effects);
        dstore_kv::settle(
            outcome.changes.drain(..),
            replica.state().range_and_spans(),
            self.orphans_stamp.unwrap_or(stamp),
            &self.view(io, replica),
            &mut effects,
        )?;
        if planted!(replica, KeepChunks) {
            effects.retain(
                |op| !matches!(op, WriteOp::Delete { key } if key::decode(key).is_ok_and(|it| !it.sub.is_empty())),
            );
        }
        let orphans = self.delete_new_orphans(&mut effects);
        let mut delta = None;
        let growth = self.measure_growth(growth, &mut effects, &mut delta, replica)?;
        // These deletions count only for sizes: they replace longer operations, and no feed or index needs them.
        let orphans = orphans.map(|(positions, deletions)| (positions, Vec::from_iter(effects.drain(deletions))));
        let (versions, bytes) =
            self.add_feed_and_index_records(&mut effects, outcome.versions_used, replica, concurrency);
        if bytes > self.entry_bytes_max {
            outcome.reply = changes_too_large();
            return Ok(Some(false));
        }
        if self.open_entry_bytes() + bytes > self.entry_bytes_max {
            return Ok(None);
        }
        let has_changed = !effects.is_empty() || !outcome.messages.is_empty();
        let has_new_feeds = effects.iter().any(Feeds::is_changed_by);
        self.update_sizes_and_indexer(delta.as_ref(), false);
        if let Some(growth) = growth {
            self.add_growth(growth, replica);
        }
        concurrency.record_logged_writes(stamp, &effects);
        if let Some((positions, deletions)) = orphans {
            effects.extend(deletions);
            self.open.as_mut().expect("the evaluation has opened an entry").new_generations.mark_dropped(positions);
        }
        let open = self.append_effects(effects.drain(..), versions, replica);
        open.carries_time |= outcome.needs_time;
        open.untagged = outcome.messages.len();
        if !outcome.messages.is_empty() {
            open.messages.extend(outcome.messages.drain(..).map(Outgoing::from));
        }
        self.effects = effects;
        if has_new_feeds {
            self.reload_feeds(replica)?;
        }
        Ok(Some(has_changed))
    }

    /// Makes `effects` delete the records of a replaced collection if all of them are in the open entry. Returns their positions in that
    /// entry, and those of the deletions in `effects`; `None` if there are none.
    #[inline]
    fn delete_new_orphans(&self, effects: &mut Vec<WriteOp>) -> Option<(Vec<usize>, Range<usize>)> {
        let open = self.open.as_ref().expect("the evaluation has opened an entry");
        if open.new_generations.is_empty() {
            return None;
        }
        let (positions, first) = (open.new_generations.take_orphans(effects, &open.ops), effects.len());
        let keys = positions.iter().filter_map(|at| open.ops[*at].key());
        effects.extend(keys.map(|key| WriteOp::Delete { key: key.clone() }));
        (!positions.is_empty()).then_some((positions, first..effects.len()))
    }

    /// Links the newest Pub/Sub messages to command `at` of `task`, so that its client receives them after the command's reply. Call this
    /// only once the command has a result, or a blocked command would hold the messages back.
    #[inline]
    pub(super) fn order_pubsub_after_reply(&mut self, task: &Task, at: usize) {
        if let Some(open) = self.open.as_mut().filter(|open| open.untagged > 0) {
            let first = open.messages.len() - std::mem::take(&mut open.untagged);
            task.request.sign(at, &mut open.messages[first..]);
        }
    }

    /// Adds Pub/Sub messages that are already tagged with their request to the current log entry.
    pub(super) fn append_pubsub_messages(&mut self, now: Now, messages: Vec<Outgoing>, replica: &Replica<impl Engine>) {
        if !messages.is_empty() {
            let open = self.ensure_open_entry(now, replica);
            open.messages.extend(messages);
            open.untagged = 0;
        }
    }

    /// Computes how `effects` change the key counts and sizes, if the range tracks them. The result goes into the out parameter `delta`,
    /// because it is large.
    #[inline]
    fn compute_size_delta(
        &self,
        effects: &[WriteOp],
        delta: &mut Option<KeyStatsDelta>,
        replica: &Replica<impl Engine>,
    ) -> Result<(), ViewError> {
        if self.sizes.are_tracked() && !planted!(replica, ForgetSizes) {
            *delta = Some(self.sizes.compute_delta(effects, &self.view(IoMode::Blocking, replica))?);
        }
        Ok(())
    }

    /// Appends the writes of the new sizes to a command's `effects`, and computes its `delta` unless its growth is `known`. If it changes
    /// the size of just one database, the entry's commands share one such write, and the result is for [`Self::add_growth`].
    #[inline]
    fn measure_growth(
        &mut self,
        known: Option<SizeChange>,
        effects: &mut Vec<WriteOp>,
        delta: &mut Option<KeyStatsDelta>,
        replica: &Replica<impl Engine>,
    ) -> Result<Option<SizeChange>, ViewError> {
        let is_only_stored = self.sizes.only_stored().is_some();
        if known.is_none() || !is_only_stored {
            self.compute_size_delta(effects, delta, replica)?;
        }
        let Some(growth) = known.or_else(|| delta.as_ref()?.growth_of_one_database()).filter(|_| is_only_stored) else {
            delta.iter().for_each(|delta| self.sizes.push_size_ops(delta, replica.id(), effects));
            return Ok(None);
        };
        if growth.bytes == 0 {
            return Ok(None);
        }
        effects.extend(self.first_size_op(growth, replica));
        Ok(Some(growth))
    }

    /// The operation that stores the size after `growth`, unless the open entry has a place for that size already.
    fn first_size_op(&mut self, growth: SizeChange, replica: &Replica<impl Engine>) -> Option<WriteOp> {
        self.open.as_ref().filter(|open| open.sized_db != Some(growth.db))?;
        self.sizes.only_stored()?.size_update_op(replica.id(), growth.db, false, growth.bytes)
    }

    /// Takes in the growth by a command whose writes, which include its [first size](Self::first_size_op), are about to be appended.
    fn add_growth(&mut self, SizeChange { db, bytes }: SizeChange, replica: &mut Replica<impl Engine>) {
        let open = self.open.as_mut().expect("the evaluation has opened an entry");
        let stored = self.sizes.only_stored().expect("only stored sizes take a growth");
        let (before, after) = (stored.0[db], stored.0[db].saturating_add_signed(bytes));
        if open.sized_db == Some(db) {
            stored.0[db] = after;
            open.is_size_outdated = true;
        } else if after != before {
            self.update_size_op(replica);
            self.open.iter_mut().for_each(|open| open.sized_db = Some(db));
        }
    }

    /// Brings the open entry's size record up to date. The new operation takes the place of the old one, so no position changes.
    fn update_size_op(&mut self, replica: &mut Replica<impl Engine>) {
        if let Some(open) = &mut self.open
            && std::mem::take(&mut open.is_size_outdated)
            && let Some((db, sizes)) = open.sized_db.zip(self.sizes.bytes())
        {
            let op = size_op(replica.id(), db, sizes[db]);
            self.append_effects(std::iter::once(op), 0, replica);
        }
    }

    /// Updates the tracked sizes and the search indexer, once the current command's writes are known to fit into the log entry.
    #[inline]
    fn update_sizes_and_indexer(&mut self, delta: Option<&KeyStatsDelta>, is_sweep: bool) {
        if let Some((delta, open)) = delta.zip(self.open.as_ref()) {
            self.sizes.add_delta(delta, open.stamp, is_sweep);
        }
        if !self.indexer.is_empty() {
            self.indexer.commit();
        }
    }

    pub(crate) fn sizes(&self) -> &DatabaseSizes {
        &self.sizes
    }

    pub(super) fn sizes_mut(&mut self) -> &mut DatabaseSizes {
        &mut self.sizes
    }

    /// Adds an operation that does not come from a command to the current log entry.
    pub(crate) fn append_internal_op(&mut self, now: Now, op: WriteOp, replica: &mut Replica<impl Engine>) {
        debug_assert!(op.key().is_none_or(|key| name_of(key).is_none()), "validation would miss {op:?}");
        self.ensure_open_entry(now, replica);
        self.append_effects(std::iter::once(op), 0, replica);
    }

    /// Extends the writes in `effects` with the change feed records and pending search index updates that they cause. Returns how many
    /// version numbers all these writes use, and their encoded size in bytes.
    #[inline]
    fn add_feed_and_index_records(
        &mut self,
        effects: &mut Vec<WriteOp>,
        mut versions: u64,
        replica: &Replica<impl Engine>,
        concurrency: &mut ConcurrencyManager,
    ) -> (u64, usize) {
        if let Some(open) = self.open.as_ref().filter(|_| !self.feeds.is_empty()) {
            let (range, first) = (replica.id(), open.next_version + versions);
            let (more, prefixes) = match &self.prepared_versions {
                Some(prepared) => (0, prepared.append_feed_records(&self.feeds, range, effects).1),
                None if self.shard.is_some() => {
                    FeedVersions::starting_at(first).append_feed_records(&self.feeds, range, effects)
                }
                None => self.feeds.add(effects, first),
            };
            for prefix in &prefixes {
                concurrency.blocked_clients_mut().signal_key_ready(prefix);
            }
            versions += more;
        }
        let is_missed = planted!(replica, FinishWithoutJournal) && self.prepared_versions.is_some();
        if !self.indexer.is_empty() && !is_missed {
            let [heads, cached] = &[IoMode::Blocking, IoMode::NonBlocking]
                .map(|io| OverlayView { overlay: Some(&self.overlay), ..replica.state().view(io) });
            self.indexer.journal(effects, PriorData { heads, cached }, self.entry_bytes_max);
        }
        (versions, effects.iter().map(entry::encoded_len).sum())
    }

    fn append_effects(
        &mut self,
        effects: impl Iterator<Item = WriteOp>,
        versions: u64,
        replica: &mut Replica<impl Engine>,
    ) -> &mut OpenEntry {
        let open = self.open.as_mut().expect("the evaluation has opened an entry");
        let index = replica.state().last_index().next();
        open.next_version += versions;
        if open.ops.capacity() == 0 {
            open.ops.reserve((self.last_entry_ops + self.last_entry_ops / 4).min(RESERVED_OPS_MAX));
        }
        let mut has_replaced_swept = false;
        for op in effects {
            let is_internal = !op.key().is_some_and(|key| key::is_users(key));
            if let Some(ownership) = self.shard.as_deref_mut() {
                if versions > 0 {
                    self.last_version = open.next_version - 1;
                }
                if is_internal {
                    self.sizes.apply_op(&op);
                    if Ownership::is_affected_by(&op) {
                        ownership.apply_op(&op);
                    }
                }
            }
            if is_internal {
                self.receipts.apply_op(&op, replica.state().range_and_spans());
                self.sizes.follow_garbage(&op, open.stamp, replica.state().range_and_spans());
            }
            replica.state_mut().client_tracking_mut().record_key_writer(&op, index, &self.writer);
            open.bytes += entry::encoded_len(&op);
            match self.overlay.add(&op, index, open.ops.len()) {
                Some(place) => {
                    open.bytes -= entry::encoded_len(&open.ops[place]);
                    open.ops[place] = op;
                    if local::is_swept(&open.swept, place) && !is_internal {
                        local::clear_swept(&mut open.swept, place);
                        has_replaced_swept = true;
                    }
                }
                None => open.ops.push(op),
            }
        }
        if has_replaced_swept {
            self.rewrite_sweep_mark(replica);
        }
        self.open.as_mut().expect("the evaluation has opened an entry")
    }

    /// Reloads the key prefixes that have change feeds.
    pub(super) fn reload_feeds(&mut self, replica: &Replica<impl Engine>) -> Result<(), ViewError> {
        let view = &self.view(IoMode::Blocking, replica);
        self.feeds = Feeds::read(&LocalFeeds { view, range: unsplit::change_feed_range_id(replica) })?;
        Ok(())
    }

    /// Ends the current log entry and proposes it. Returns its position, if it had to be logged.
    pub(crate) fn propose_open_entry(&mut self, replica: &mut Replica<impl Engine>) -> Option<Position> {
        if !replica.can_propose_in_term(self.term) {
            return None;
        }
        self.adopt_raft_internal_entries(replica);
        self.update_size_op(replica);
        let mut open = self.open.take().filter(OpenEntry::must_be_logged)?;
        // Evictions are marked by their positions, which must not move.
        if open.evictions.is_empty() {
            let dropped = std::mem::take(&mut open.new_generations).take_dropped(&mut open.ops);
            open.bytes -= dropped.iter().map(entry::encoded_len).sum::<usize>();
            self.overlay.remove_writes(replica.state().last_index().next(), &dropped);
        }
        self.overlay.shrink_after_entry();
        self.last_entry_ops = open.ops.len();
        let entry = Entry { stamp: open.first_stamp, last_stamp: open.last_timestamp(), ops: open.ops };
        let position = replica.propose(entry, open.bytes);
        self.results.mark_proposed(position, open.messages);
        Some(position)
    }

    /// Proposes the log entry being built if `seals` is true, and otherwise lets later commands join the entry. Call this at the end of an
    /// event loop iteration, with the decision of the node's group commit.
    pub(crate) fn maybe_propose_open_entry(&mut self, seals: bool, replica: &mut Replica<impl Engine>) {
        if !seals && self.has_entry_to_propose() && replica.can_propose_in_term(self.term) {
            // Account now for entries that Raft appended by itself, as they may commit before our entry is proposed.
            self.adopt_raft_internal_entries(replica);
            self.keep_entry_open();
        } else {
            self.propose_open_entry(replica);
        }
    }

    /// Proposes the log entry being built if it is over half full. This leaves room for cleanup writes, which skip the entry size check.
    pub(super) fn propose_entry_if_half_full(&mut self, replica: &mut Replica<impl Engine>) {
        if self.open_entry_bytes() > self.entry_bytes_max / 2 {
            self.propose_open_entry(replica);
        }
    }

    /// Updates the leader's log position for entries that Raft has appended by itself. No command reads what those entries write, so they
    /// are left out of the in-memory overlay of unapplied writes.
    fn adopt_raft_internal_entries(&mut self, replica: &mut Replica<impl Engine>) {
        while let Some(index) = replica.queue_next_membership_change() {
            if self.open.is_some() {
                // Raft's own entry took this index, so the entry being filled moves to the next one.
                mark!(OwnEntryBeforeOpen);
                self.overlay.reassign_log_index(index, index.next());
            }
        }
    }

    /// Whether the leader is building a log entry, even one that has nothing to log so far.
    pub(crate) fn has_open_entry(&self) -> bool {
        self.open.is_some()
    }

    /// Applies the committed log entries, and removes their writes from the in-memory overlay of unapplied writes.
    pub(crate) fn apply(&mut self, replica: &mut Replica<impl Engine>) -> Result<(), NodeError> {
        replica.apply(Some(&mut self.overlay))?;
        assert!(
            replica.state().has_unapplied() || self.has_open_entry() || self.overlay.is_empty(),
            "effects left in the overlay"
        );
        Ok(())
    }

    /// The change in key counts and sizes that the unapplied effects will make. None while a database flush is unapplied.
    pub(super) fn unapplied_key_stats(&self, replica: &Replica<impl Engine>) -> Result<Option<KeyStats>, EngineError> {
        self.overlay.user_records().map(|records| KeyStats::of_changes(records, replica.state().engine())).transpose()
    }

    /// Sends the result of a batch, or holds it until the current log entry is applied.
    #[inline]
    pub(super) fn answer_when_applied(&mut self, mut result: PendingResult, context: &mut Context<'_, impl Engine>) {
        let is_applied = !self.has_entry_to_propose() && !context.replica.state().has_unapplied();
        if (is_applied && context.replica.has_valid_lease(context.now, self.term))
            || planted!(context.replica, AnswerBeforeCommit)
        {
            return context.scheduler.send_results(result.task, result.done);
        }
        let bytes = result.done.iter().map(Done::bytes).sum();
        if !self.replies.is_small(bytes) {
            result.task.charge = Some(self.replies.charge(bytes).into());
        }
        // Commands that have changed nothing, and have read no uncommitted change, need no log entry.
        if is_applied && context.replica.needs_only_confirmation(self.term) {
            let token = context.scheduler.next_token();
            if context.replica.request_round(token) {
                return self.results.push_unconfirmed(token, result);
            }
        }
        // Reply only once a log entry proposed after the commands ran has committed. That proves this node was still the leader.
        self.ensure_timestamp_is_logged(context.now, context.replica);
        self.results.push(result);
    }

    /// Sends the result that has waited for the round of heartbeats with this token, if it still waits for that.
    pub(crate) fn send_confirmed_result(&mut self, token: Token, scheduler: &mut Scheduler) {
        self.results.send_confirmed(token, scheduler);
    }

    /// Takes over the results that wait for a round of heartbeats, when a split or merge rebuilds the leader's state.
    pub(super) fn inherit_unconfirmed_results(&mut self, before: Proposals) {
        self.results.inherit_unconfirmed(before.results);
    }

    /// Replies to only the first command or MULTI block of `task`. If that command changed data (`has_changed`), also logs a deduplication
    /// record, so that a retry does not run it again.
    pub(super) fn answer_first_batch_item(
        &mut self,
        task: Task,
        (done, has_changed): (Done, bool),
        context: &mut Context<'_, impl Engine>,
    ) {
        let done = vec![done];
        if has_changed {
            self.write_dedup_record(context.now, &task, &done, context.replica);
        }
        self.answer_when_applied(PendingResult { begun: None, task, done }, context);
    }

    /// Adds a deduplication record for the batch's finished commands to the open entry, so that it commits with their writes.
    #[inline]
    pub(super) fn write_dedup_record(
        &mut self,
        now: Now,
        task: &Task,
        done: &[Done],
        replica: &mut Replica<impl Engine>,
    ) {
        // Reads get here if they raise a keyspace event. Do not store their results: the client's node never asks to delete them.
        if let Some(origin) = task.connection_to_deduplicate().filter(|_| task.batch().writes()) {
            let (key, value) = (request_record::key(replica.id(), origin), request_record::encode(task.batch(), done));
            self.append_internal_op(now, WriteOp::Put { key, value }, replica);
        }
    }

    /// Sends the results whose entries are applied.
    pub(crate) fn send_applied_results(&mut self, replica: &Replica<impl Engine>, scheduler: &mut Scheduler) {
        let state = replica.state();
        let applied =
            if planted!(replica, AnswerBeforeDurable) { state.last_index() } else { state.applied().position.index };
        self.results.send_applied(applied, scheduler);
    }

    pub(crate) fn results(&self) -> &PendingResults {
        &self.results
    }

    /// Discards everything but the pending results, when leadership is lost.
    pub(super) fn into_results(self) -> PendingResults {
        self.results
    }
}
