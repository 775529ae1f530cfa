//! Work that needs data from the disk: another thread reads it, so the loop never waits.
//!
//! ```text
//!  evaluation ── not in memory ──> parked ── Output::Read ──> a rehearsal, on a thread that may wait
//!      ^                                                              │
//!      └──────────────────── handle_read <────────────────────────────┘  what it has read is in the engine's cache now
//! ```
//!
//! A *rehearsal* runs the same evaluation over the engine alone and drops the result. It only brings into memory what
//! the real evaluation will read, so it need not see the same data. (TigerBeetle separates prefetch from execution in the
//! same way.) If the data is still missing after several rehearsals, because it was evicted again or has changed, the loop reads
//! it from the disk itself.
//!
//! A single read is the exception: its rehearsal keeps the result. The loop sends it, unless a record that it has seen is newer
//! above the engine, or the engine was written meanwhile. The read then takes effect at the moment when it was parked. Its records
//! enter the cache of records only if they are read again.
//!
//! A parked batch has not been started. The conditions under which it may start must still hold when it resumes: see
//! [`Conditions`]. Request records mostly prevent a second execution of a copy, but not after they are deleted. A read-only
//! batch was granted a state, and any later state will do. When a gateway gives up a batch and resends it, the first copy is
//! dropped here: otherwise it could be executed after the client has the second copy's result ([`Range::leave`]).

use dstore_cache::EngineWrites;
use dstore_kv::{Mode, Outcome, View, ViewError};
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, Reader};
use dstore_wire::{Item, Now, Origin, Refused, Work};

use super::Range;
use crate::error::NodeError;
use crate::gone::Gone;
use crate::load::{meter, turn_bytes};
use crate::long_reads::Picture;
use crate::output::Output;
use crate::parked::{Parked, Read, ReadDone, Reading, Rehearsed};
use crate::record;
use crate::replica::Order;
use crate::seen::Seeing;
use crate::task::{Conditions, Task};
use crate::tools::Tools;
use crate::view::{OverlayView, Patience};

impl<E: Engine> Range<E> {
    /// Parks a batch until its data is in memory. Nothing of it was executed yet.
    pub(super) fn park_cold(&mut self, now: Now, task: Task, order: Order) {
        let is_single_read = order == Order::Applied
            && matches!(&task.batch().items[..], [Item { work: work @ Work::One(_), .. }] if !work.runs_script());
        let token = if is_single_read { self.rehearse_and_answer(now, &task) } else { self.rehearse_batch(now, &task) };
        self.park(token, Task { rehearsals: task.rehearsals + 1, ..task }, order);
    }

    /// Keeps a batch until [`Range::unpark`]. With [`Order::Applied`] it may be answered from the applied state.
    pub(super) fn park(&mut self, token: u64, task: Task, order: Order) {
        let parked = match (order, self.conditions(&task)) {
            (Order::Applied, _) => Parked::Read(task),
            (Order::Logged, Some(conditions)) => Parked::Logged(task, conditions),
            (Order::Logged, None) => return self.hand_back(task, Refused::NotLeader),
        };
        self.parking.keep(token, parked);
    }

    /// The current term, and the life of the batch's gateway.
    pub(super) fn conditions(&self, task: &Task) -> Option<Conditions> {
        let life = if task.is_local() { None } else { self.gateways.life_of(task.origin().node) };
        Some(Conditions { term: self.serving()?, life })
    }

    pub(super) fn rehearse_batch(&mut self, now: Now, task: &Task) -> u64 {
        let (batch, remembered) = (task.request.batch.clone(), task.remembered());
        let (range, owner, now_ms) = (self.id(), self.replica.owner().clone(), self.replica.date_ms(now));
        let applied = self.replica.applied().stamp;
        // No entry has this stamp, but it is close to the current time.
        let stamp = Stamp::next(applied.as_u64(), now_ms);
        let cursors: Vec<u64> = batch.items.iter().flat_map(|item| item.work.cursors()).collect();
        let mut cursors = self.cursors.twin(&cursors);
        let (limits, logged) = (self.limits.clone(), !batch.only_reads());
        self.read_elsewhere(move |view| {
            remembered.map_or(Ok(None), |origin| view.get(&record::key(range, origin)))?;
            let mode = if logged { Mode::Write { stamp, ordinal: 0 } } else { Mode::Read { applied } };
            // Stops where the loop will stop in its turn.
            let mut read_bytes = 0;
            for item in &batch.items {
                let meter = meter(&limits, &item.work);
                let mut tools = Tools::new(now_ms, &limits, &mut cursors, &meter);
                let outcome = rehearse(&item.work, &mut tools, view, mode)?;
                dstore_kv::settle(outcome.changes, &owner, stamp, view, &mut Vec::new())?;
                read_bytes += meter.spent();
                if read_bytes >= turn_bytes(&limits) {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Rehearses a batch of one read, and keeps the answer.
    fn rehearse_and_answer(&mut self, now: Now, task: &Task) -> u64 {
        let (batch, range, limits) = (task.request.batch.clone(), self.id(), self.limits.clone());
        let (applied, now_ms) = (self.replica.applied().stamp, self.replica.date_ms(now));
        let mut cursors = self.cursors.twin(&batch.items[0].work.cursors());
        let uses_before = cursors.is_empty().then(|| cursors.uses());
        self.read_engine(move |view, frozen_at| {
            let (item, view, gone) = (&batch.items[0], Seeing::new(view, range), Gone::default());
            let meter = meter(&limits, &item.work);
            let picture =
                Picture { view: &view, gone: &gone, applied, now_ms, limits: &limits.commands, meter: &meter };
            // Only the loop may use up cursors and random numbers.
            let done = picture.answer(item, &mut cursors)?.filter(|_| uses_before == Some(cursors.uses()));
            let Some(done) = done else { return Ok(Read::Nothing) };
            Ok(Read::Rehearsed(Box::new(Rehearsed { done, seen: view.into_seen(), frozen_at })))
        })
    }

    /// Requests a rehearsal without an answer. Returns its token.
    pub(super) fn read_elsewhere(
        &mut self,
        rehearse: impl FnOnce(&dyn View) -> Result<(), ViewError> + Send + 'static,
    ) -> u64 {
        self.read_engine(|view, _| rehearse(view).map(|()| Read::Nothing))
    }

    /// Requests a read over the engine alone. Returns its token.
    fn read_engine(
        &mut self,
        read: impl FnOnce(&dyn View, EngineWrites) -> Result<Read, ViewError> + Send + 'static,
    ) -> u64 {
        self.counts.rehearsals += 1;
        let (range, token) = (self.id(), self.parking.next_token());
        // A frozen state, so that the reads are consistent with each other.
        let (data, frozen_at) = self.engine.freeze_inner();
        let reading = Reading::new(range, token, move || {
            let engine: &dyn Reader = &*data;
            match read(&OverlayView { range, engine, overlay: None, patience: Patience::Waits }, frozen_at) {
                Err(ViewError::TooMuch) => Ok(Read::Nothing),
                read => Ok(read?),
            }
        });
        self.outputs.push_back(Output::Read(reading));
        token
    }

    /// Requests the log entries that consensus needs: for followers that lag behind, or to apply after a start.
    pub(super) fn read_log(&mut self) {
        for wanted in self.raft.storage().take_wanted() {
            let (token, from) = (self.parking.next_token(), wanted.from);
            let reading = Reading::of_entries(self.id(), token, self.raft.storage().reader(wanted));
            self.outputs.push_back(Output::Read(reading));
            self.parking.keep(token, Parked::Consensus(from));
        }
    }

    /// The read that [`Output::Read`] asked for has finished or failed.
    ///
    /// # Errors
    ///
    /// The engine or the log failed: the node must stop.
    pub fn handle_read(&mut self, now: Now, done: ReadDone) -> Result<(), NodeError> {
        let ReadDone { token, result, .. } = done;
        let read = result?;
        match (self.parking.take(token), read) {
            // Consensus asks for them again at the end of this turn.
            (Some(Parked::Consensus(from)), Read::Entries(found)) => {
                self.raft.storage().has_read(from, found).map_err(|error| {
                    mark!(LogDamaged);
                    NodeError::Log(error)
                })
            }
            (Some(Parked::Read(task)), Read::Rehearsed(rehearsed)) => self.answer_rehearsed(now, task, *rehearsed),
            (Some(parked), _) => self.go_on_with(now, parked),
            (None, Read::Written(written)) => self.long_write_done(now, token, *written),
            (None, Read::Size(bytes)) => {
                self.replica.size.iter_mut().for_each(|size| size.measured(token, bytes));
                Ok(())
            }
            (None, read) => {
                self.long_read_done(now, token, read);
                Ok(())
            }
        }
    }

    /// Sends the answer of a rehearsal if it is current; otherwise reads again.
    fn answer_rehearsed(&mut self, now: Now, task: Task, rehearsed: Rehearsed) -> Result<(), NodeError> {
        let keys = rehearsed.seen.keys.iter().map(Vec::as_slice);
        let spans = rehearsed.seen.spans.iter().map(|span| &span.start[..]..&span.end[..]);
        if !self.engine.is_current(rehearsed.frozen_at, keys, spans) {
            mark!(ColdAnswerOutdated);
            return self.serve_reads(now, task);
        }
        if !self.load.replies.admits(|| rehearsed.done.bytes()) {
            self.read_at_length(now, task);
            return Ok(());
        }
        mark!(ColdReadAnswered);
        self.finish(task, vec![rehearsed.done]);
        Ok(())
    }

    /// Resumes a parked batch, if it is still there.
    pub(super) fn unpark(&mut self, now: Now, token: u64) -> Result<(), NodeError> {
        self.parking.take(token).map_or(Ok(()), |parked| self.go_on_with(now, parked))
    }

    fn go_on_with(&mut self, now: Now, parked: Parked) -> Result<(), NodeError> {
        match parked {
            Parked::Read(task) => self.serve_reads(now, task),
            Parked::Logged(task, conditions) => match self.conditions(&task) {
                Some(current) if current == conditions => self.serve_logged(now, task),
                current => {
                    mark!(ColdBatchOvertaken);
                    let is_leader = current.is_some_and(|current| current.term == conditions.term);
                    self.hand_back(task, if is_leader { Refused::Stale } else { Refused::NotLeader });
                    Ok(())
                }
            },
            // The end of this turn, or the next sweep, does it again.
            Parked::Chore(_) | Parked::Consensus(_) => Ok(()),
        }
    }

    /// Leadership is lost: parked writing batches were not executed and are returned to their gateways.
    pub(super) fn hand_back_parked(&mut self) {
        for task in self.parking.take_all_logged() {
            mark!(ColdBatchHandedBack);
            self.hand_back(task, Refused::NotLeader);
        }
    }

    /// Drops a connection's parked batch.
    pub(super) fn drop_parked(&mut self, origin: Origin) {
        if let Some(task) = self.parking.take_of(origin) {
            mark!(ColdBatchDropped);
            self.hand_back(task, Refused::Stale);
        }
    }
}

fn rehearse(work: &Work, tools: &mut Tools<'_>, view: &dyn View, mode: Mode) -> Result<Outcome, ViewError> {
    let (Mode::Write { stamp: at, .. } | Mode::Read { applied: at }) = mode;
    let look_at = |db: u8, key: &[u8]| dstore_kv::version_of(view, db, key, at).map(drop);
    match work {
        Work::One(command) => tools.one(command, view, mode),
        Work::Watch { db, keys } => {
            keys.iter().try_for_each(|key| look_at(*db, key))?;
            Ok(Outcome::unchanged(dstore_resp::Reply::Null))
        }
        Work::Block { watched, commands } => {
            watched.iter().try_for_each(|watched| look_at(watched.db, &watched.key))?;
            tools.block(commands, view, mode)
        }
    }
}
