//! [`Moves`]: moves the [deferred changes](dstore_transaction::DeferredPortion) of committed parts into place.
//!
//! ```text
//!  Finish ──> the part's own changes, and a progress record ──> portion 0 ──> ... ──> portion n ──> the record says "committed"
//! ```
//!
//! Invariants:
//!
//! 1. An entry has some changes together with the new [`Progress`]. So a new leader goes on where the last one stopped.
//! 2. The part stays prepared, and its keys stay locked, until the last entry. Readers that ignore locks must not see these keys, which may
//!    be half written: see [`Ownership::torn_keys`](crate::eval::Ownership::torn_keys).
//! 3. A part has at most one entry in flight, and another thread reads its next portion meanwhile.
//! 4. A turn of the loop logs one such entry for all ranges of its node, however many a transaction has.

use std::collections::BTreeMap;
use std::sync::Arc;

use dstore_kv::{Outcome, ViewError};
use dstore_raft::NodeId;
use dstore_resp::Reply;
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{Caching, Engine, LogIndex, RangeId, Reader, WriteOp};
use dstore_transaction::messages::{Id, Part, Subject, Verdict, WireChange};
use dstore_transaction::{DeferredPortion, Progress};
use prost::Message as _;

use super::participant::ParticipantState;
use super::proposals::Proposals;
use super::steps::{Response, author_of};
use super::versions::FeedVersions;
use super::{Leader, lock_records, portions};
use crate::concurrency::ConcurrencyManager;
use crate::context::Context;
use crate::error::NodeError;
use crate::eval::view::IoMode;
use crate::job::{JobOutput, Token};
use crate::replica::Replica;

/// The committed parts of a range whose deferred changes are not all in place.
#[derive(Default)]
pub(super) struct Moves {
    all: BTreeMap<Id, Finish>,
    /// Whether an entry is due, and waits only for the next turn of the loop.
    awaits_turn: bool,
}

#[derive(Default)]
struct Finish {
    progress: Progress,
    portion: Portion,
    /// The entry with the latest changes.
    logged: LogIndex,
    /// The applied data, which has all portions.
    data: Option<Arc<dyn Reader + Send + Sync>>,
    /// Who has last sent the Finish message.
    sender: Option<(NodeId, Subject)>,
}

/// The portion that the progress points to.
#[derive(Default)]
enum Portion {
    #[default]
    Stored,
    Loading(Token),
    Loaded(Vec<WireChange>),
    /// A single change of it exceeds a log entry.
    Stuck,
}

impl Moves {
    /// Reads the progress of the Finishes that earlier leaders have begun.
    pub(super) fn read(
        participant: &mut ParticipantState,
        concurrency: &mut ConcurrencyManager,
        replica: &Replica<impl Engine>,
    ) -> Result<Moves, NodeError> {
        let (range, mut moves) = (replica.id(), Moves::default());
        for id in replica.state().ownership().into_iter().flat_map(|ownership| ownership.finishing()) {
            mark!(DeferredInherited);
            let stored = replica.state().engine().get(&local::progress_key(range, id.numbers()))?;
            let progress = stored.and_then(|stored| Progress::decode(stored).ok());
            moves.insert(id, progress.ok_or(NodeError::Ownership { range })?, participant, concurrency);
        }
        Ok(moves)
    }

    fn insert(
        &mut self,
        id: Id,
        progress: Progress,
        participant: &mut ParticipantState,
        concurrency: &mut ConcurrencyManager,
    ) {
        participant.suspend_recovery(id);
        concurrency.mark_prepared_as_long(id);
        self.all.insert(id, Finish { progress, ..Finish::default() });
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    #[inline]
    pub(super) fn awaits_turn(&self) -> bool {
        self.awaits_turn
    }

    pub(super) fn contains(&self, id: Id) -> bool {
        self.all.contains_key(&id)
    }

    /// Takes the portion that a job has read. Ignores a job of an earlier leader.
    pub(super) fn handle_portion(&mut self, token: Token, changes: Vec<WireChange>) {
        let is_waiting = |finish: &&mut Finish| matches!(finish.portion, Portion::Loading(own) if own == token);
        if let Some(finish) = self.all.values_mut().find(is_waiting) {
            finish.portion = Portion::Loaded(changes);
        }
    }
}

impl Leader {
    /// Handles the commit of a prepared part with deferred changes. The sender gets Finished once they are all in place.
    pub(super) fn begin_move(
        &mut self,
        sender @ (_, Subject { id, .. }): (NodeId, Subject),
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Response, ViewError> {
        let Leader { proposals, concurrency, participant, moves, .. } = self;
        if !moves.contains(id) {
            let part = &participant.get(id).expect("it is prepared").part;
            proposals.propose_open_entry(context.replica);
            let (now, bytes_max) = (context.now, proposals.entry_bytes_max);
            if !portions::log_committed_changes(now, part, bytes_max, proposals, concurrency, context.replica)? {
                return Ok(Response::Nothing);
            }
            let progress = Progress { feed_version: part.feed_version, ..Progress::default() };
            proposals.append_internal_op(now, progress_op(context.replica.id(), id, progress), context.replica);
            moves.insert(id, progress, participant, concurrency);
        }
        moves.all.entry(id).and_modify(|finish| finish.sender = Some(sender));
        Ok(Response::Now(Verdict::Waiting(())))
    }

    /// Logs the next entry of each Finish whose last one is applied. Call it at the end of an event loop iteration.
    #[inline(never)]
    pub(super) fn advance_moves(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), ViewError> {
        self.moves.awaits_turn = false;
        if !self.is_serving(context.replica) {
            return Ok(());
        }
        let (applied, mut ended) = (context.replica.state().applied().position.index, Vec::new());
        let Leader { proposals, concurrency, participant, moves, sweeper, .. } = self;
        for (&id, finish) in &mut moves.all {
            let part = &participant.get(id).expect("it stays prepared until its last entry").part;
            if finish.logged <= applied && matches!(finish.portion, Portion::Loaded(_)) {
                if !context.executor.node_resources().turn.try_move() {
                    moves.awaits_turn = true;
                    continue;
                }
                proposals.set_change_author(finish.sender.map(|(_, subject)| author_of(subject)));
                finish.log_next_entry((id, part), proposals, concurrency, context)?;
                proposals.set_change_author(None);
                // The deadlines that the transaction sets may have passed since its commands ran.
                sweeper.rewind_expiry_cursor(Stamp::from_u64(part.assumptions.stamp).ms());
            }
            if finish.progress.portions >= part.deferred_portions {
                ended.push((id, finish.sender));
            } else if matches!(finish.portion, Portion::Stored) {
                finish.start_load(part.lock_id(id), context);
            }
        }
        for (id, sender) in ended {
            self.moves.all.remove(&id);
            let response = self.finish_part(id, true, sender, context)?;
            sender.into_iter().zip([response]).for_each(|(sender, response)| {
                self.participant.respond(sender, response, &mut self.proposals, context)
            });
            self.proposals.propose_open_entry(context.replica);
        }
        Ok(())
    }
}

impl Finish {
    /// Reads the next portion on another thread, and the records that it replaces, whose sizes the loop will need.
    fn start_load(&mut self, lock: Id, context: &mut Context<'_, impl Engine>) {
        let (range, token) = (context.replica.id(), context.scheduler.next_token());
        let data = self.data.get_or_insert_with(|| context.replica.state().engine().freeze(Caching::Keep).into());
        let (data, key) = (data.clone(), DeferredPortion::key(range, lock, self.progress.portions));
        context.scheduler.spawn_job(range, token, move || {
            let portion = data.get(&key)?.and_then(DeferredPortion::read).ok_or(NodeError::Ownership { range })?;
            portion.changes.iter().try_for_each(|change| data.get(&change.key).map(drop))?;
            Ok(JobOutput::Deferred(portion.changes))
        });
        self.portion = Portion::Loading(token);
    }

    /// Logs the rest of the loaded portion, or as much of it as fits into an entry.
    fn log_next_entry(
        &mut self,
        (id, part): (Id, &Part),
        proposals: &mut Proposals,
        concurrency: &mut ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), ViewError> {
        let (now, range, replica) = (context.now, context.replica.id(), &mut *context.replica);
        let Portion::Loaded(all) = &self.portion else { return Ok(()) };
        let left = all.get(self.progress.changes as usize..).unwrap_or_default();
        portions::keep_staged_values(now, part, left, proposals, replica);
        proposals.propose_open_entry(replica);
        let (mut count, mut versions) = (left.len(), FeedVersions::starting_at(self.progress.feed_version));
        loop {
            let renumbered = left[..count].iter().cloned().filter_map(|mut change| {
                part.renumber_deferred(&mut change);
                change.to_change()
            });
            let mut outcome = Outcome { changes: renumbered.collect(), ..Outcome::unchanged(Reply::OK) };
            proposals.next_command_timestamp(now, replica);
            proposals.set_reserved_feed_versions(Some(versions.clone()));
            let appended = proposals.append(now, &mut outcome, None, IoMode::Blocking, concurrency, replica);
            proposals.set_reserved_feed_versions(None);
            if appended?.is_some() && outcome.reply == Reply::OK {
                break;
            } else if count <= 1 {
                portions::warn_of_oversized_member(range, id);
                self.portion = Portion::Stuck;
                return Ok(());
            }
            count /= 2;
        }
        mark!(DeferredMoved);
        versions.advance_past(proposals.feeds(), &left[..count]);
        self.progress.feed_version = versions.first();
        self.progress.changes += count as u64;
        if count == left.len() {
            let key = DeferredPortion::key(range, part.lock_id(id), self.progress.portions);
            proposals.append_internal_op(now, WriteOp::Delete { key }, replica);
            (self.progress.portions, self.progress.changes) = (self.progress.portions + 1, 0);
            self.portion = Portion::Stored;
        }
        proposals.append_internal_op(now, progress_op(range, id, self.progress), replica);
        proposals.propose_open_entry(replica);
        self.logged = replica.state().last_index();
        Ok(())
    }
}

fn progress_op(range: RangeId, id: Id, progress: Progress) -> WriteOp {
    WriteOp::Put { key: local::progress_key(range, id.numbers()), value: progress.encode_to_vec().into() }
}

/// Deletes what is left of a part's deferred changes: the progress record after a commit, or all portions after an abort.
pub(super) fn end_part(
    (id, part): (Id, &Part),
    is_committed: bool,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) {
    let op = if is_committed {
        WriteOp::Delete { key: local::progress_key(context.replica.id(), id.numbers()) }
    } else {
        lock_records::discard_deferred_op(context.replica.id(), part.lock_id(id))
    };
    proposals.append_internal_op(context.now, op, context.replica);
    concurrency.end_long_finish(id, proposals.next_command_timestamp(context.now, context.replica));
}
