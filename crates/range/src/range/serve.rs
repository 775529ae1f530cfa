//! The leader's work: executes batches, and decides when their results may be sent.
//!
//! ```text
//!  batch that only reads ── lease holds ──────────────> applied state ──> finish
//!                        └─ else: Raft::read, read_granted ──┘   └─ too much: another thread ─┘
//!  any other batch ──> evaluated in the log's order ──> waits for its entry ──> applied ──> finish
//! ```
//!
//! [`load`](crate::load) limits the work per turn. The gateway resends the unfinished rest of a batch.
//!
//! Invariants:
//!
//! 1. A result is sent only after an entry *proposed after its evaluation* is committed, or while the lease proves that
//!    no other node leads. An entry proposed earlier is not enough: its acknowledgements may predate another leader's
//!    election, and the evaluated state may have been stale.
//! 2. A remembered batch leaves its request record in the entry with its effects. A batch with a record is not executed
//!    again.
//! 3. After a loss of leadership no result is sent for unapplied entries. The log decides: see `resolve`.

use dstore_kv::ViewError;
use dstore_raft::ReadId;
use dstore_resp::Reply;
use dstore_storage::layout::key;
use dstore_storage::{Engine, Position, WriteOp};
use dstore_wire::messages::Forget;
use dstore_wire::{Batch, Command, Done, Item, Now, Origin, Outcome, Refused, Request, Told, Work, planted};

use super::Range;
use crate::error::NodeError;
use crate::gateways::Life;
use crate::load::{meter, turn_bytes};
use crate::outcomes::{Asked, Unsealed, Waiter};
use crate::output::Output;
use crate::preload::preload_for;
use crate::record::{self, Record, Remembered};
use crate::replica::Order;
use crate::task::{Task, Tried, Way, has_flushed, has_nothing, without_returned};
use crate::view::Patience;

/// An entry is sealed early once it holds this many bytes of effects, and work with larger arguments gets a new entry.
/// So a flood of writes does not become one huge write to disk.
const SHARED_BYTES_MAX: usize = 1 << 20;

/// A batch ends early once its replies reach this size; the gateway resends the rest. Bounds the memory held for the
/// log and for slow readers.
const REPLIES_BYTES_MAX: usize = 1 << 20;

/// The result of running a batch in log order.
enum Ran {
    /// At least the first piece is done. The gateway resends the rest.
    Done {
        /// The batch's first entry, if it is sealed already.
        begun: Option<Position>,
        done: Vec<Done>,
    },
    /// The batch must not be executed.
    Refused(Refused),
    /// Nothing is done: the first piece needs data from the disk.
    NotInMemory,
    /// Nothing is done: the first piece is a read that is too long for the loop.
    TooMuch,
    /// Nothing is done: the first piece is a write that is too long for the loop.
    TooLong,
    /// Nothing is done: the first piece changes locked keys.
    Locked,
    /// Nothing is done: the first piece is a blocking command without data. Holds its reply after a timeout.
    Waits(Reply),
}

impl<E: Engine> Range<E> {
    /// Executes a batch from a local gateway. The result follows as [`Output::Outcome`], now or later.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_request(&mut self, now: Now, request: Request) -> Result<(), NodeError> {
        self.serve(now, Task::new(request))
    }

    /// Executes a batch from another node's gateway. `term` is the term of the leader it is meant for, `epoch` the gateway's count of connections.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_remote_request(
        &mut self,
        now: Now,
        request: Request,
        (term, epoch): (u64, u64),
        is_congested: bool,
    ) -> Result<(), NodeError> {
        let origin = request.origin;
        let task = Task::new(request);
        let refused = match self.serving() {
            Some(serving) if serving.0 == term => {
                if !self.hear_gateway(origin.node, (origin.incarnation, epoch)) {
                    Some(Refused::Stale)
                } else if is_congested {
                    Some(Refused::Busy)
                } else {
                    None
                }
            }
            _ => Some(Refused::NotLeader),
        };
        if let Some(refused) = refused {
            self.hand_back(task, refused);
            return Ok(());
        }
        self.leave(origin);
        self.serve(now, task)
    }

    /// Records the life of a gateway. False for a delayed copy of a request from an earlier life.
    fn hear_gateway(&mut self, node: u64, life: Life) -> bool {
        if self.gateways.life_of(node).is_some_and(|known| life < known) && !planted!(self, AcceptStale) {
            mark!(GatewayOvertaken);
            return false;
        }
        self.gateways.hear(node, life);
        true
    }

    /// Deletes the request records of a gateway's closed connections.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn forget(&mut self, now: Now, node: u64, forget: &Forget) -> Result<(), NodeError> {
        let Forget { term, epoch, incarnation, .. } = *forget;
        if self.serving().is_none_or(|serving| serving.0 != term) || !self.hear_gateway(node, (incarnation, epoch)) {
            return Ok(());
        }
        self.make_room_for_cleanup();
        for &connection in &forget.connections {
            let origin = Origin { node, incarnation, connection };
            self.leave(origin);
            let key = record::key(self.id(), origin);
            if self.replica.get(&key, &self.engine)?.is_some() {
                mark!(ForgottenConnections);
                self.replica.put(now, WriteOp::Delete { key });
            }
        }
        Ok(())
    }

    /// Drops the pending work of a connection: it is closed, or its gateway has given up the batch and may resend it.
    /// Work that has not started must not be executed any more.
    pub fn leave(&mut self, origin: Origin) {
        self.drop_parked(origin);
        self.leave_line(origin);
        self.drop_long_reads(origin);
        self.drop_long_write(origin);
    }

    /// Executes a batch or queues it.
    fn serve(&mut self, now: Now, task: Task) -> Result<(), NodeError> {
        if !task.batch().only_reads() {
            return self.serve_logged(now, task);
        }
        self.read_latest(now, Asked { task, is_long: false })
    }

    /// Reads the applied state once it is confirmed as the latest.
    fn read_latest(&mut self, now: Now, asked: Asked) -> Result<(), NodeError> {
        if self.is_latest(now) || planted!(self, ReadWithoutLease) {
            return self.read_applied(now, asked);
        }
        mark!(ReadWithoutLease);
        self.outcomes.last_read += 1;
        let id = ReadId(self.outcomes.last_read);
        if self.raft.read(id).is_ok() {
            self.outcomes.reads.insert(id, asked);
        } else {
            self.hand_back(asked.task, Refused::NotLeader);
        }
        Ok(())
    }

    fn read_applied(&mut self, now: Now, asked: Asked) -> Result<(), NodeError> {
        if asked.is_long {
            self.read_at_length(now, asked.task);
            return Ok(());
        }
        self.serve_reads(now, asked.task)
    }

    /// Leadership is confirmed: answers the read from the applied state.
    pub(super) fn read_granted(&mut self, now: Now, id: ReadId) -> Result<(), NodeError> {
        self.outcomes.reads.remove(&id).map_or(Ok(()), |asked| self.read_applied(now, asked))
    }

    /// Leadership could not be confirmed: the read fails.
    pub(super) fn read_dropped(&mut self, id: ReadId) {
        if let Some(asked) = self.outcomes.reads.remove(&id) {
            mark!(ReadHandedBack);
            self.hand_back(asked.task, Refused::NotLeader);
        }
    }

    pub(super) fn serve_reads(&mut self, now: Now, mut task: Task) -> Result<(), NodeError> {
        if self.is_busy() {
            self.put_off(task, Order::Applied);
            return Ok(());
        }
        self.preload(task.batch());
        let mut done = Vec::with_capacity(task.batch().items.len());
        let mut bytes = 0;
        self.script_calls = None;
        let order = if planted!(self, ReadUncommitted) { Order::Logged } else { Order::Applied };
        for item in &task.batch().items {
            match self.try_item(now, (order, task.patience()), item)? {
                Tried::NotInMemory => {
                    mark!(ColdRead);
                    self.park_cold(now, task, Order::Applied);
                    return Ok(());
                }
                Tried::TooMuch if done.is_empty() => {
                    self.read_at_length(now, task);
                    return Ok(());
                }
                Tried::TooMuch => break,
                Tried::Done(outcome, _) => done.push(outcome),
                // By the clock a key has expired, but the log has not reached that time. Log the time and run everything in log order.
                Tried::NeedsTime | Tried::EntryFull | Tried::Locked => {
                    mark!(ReadNeedsTime);
                    return self.serve_logged(now, task);
                }
            }
            bytes += done.last().map_or(0, Done::bytes);
            if self.ends_batch(bytes) {
                break;
            }
        }
        task.script_calls = self.script_calls.take();
        self.finish(task, done);
        Ok(())
    }

    /// Prepares the lookups of a batch with several commands. For a single one the node has done it.
    fn preload(&self, batch: &Batch) {
        if batch.items.len() > 1 {
            preload_for(&self.engine, batch.items.iter().flat_map(|item| item.work.commands()));
        }
    }

    /// Executes a batch in log order. The result is sent when its entry is applied.
    pub(super) fn serve_logged(&mut self, now: Now, mut task: Task) -> Result<(), NodeError> {
        if self.serving().is_none() {
            self.hand_back(task, Refused::NotLeader);
            return Ok(());
        }
        if self.is_busy() {
            self.put_off(task, Order::Logged);
            return Ok(());
        }
        if self.outruns_eviction(&task) {
            self.wait_for_eviction(now, task);
            return Ok(());
        }
        let record = match self.recall(&task) {
            Err(NodeError::View(ViewError::NotInMemory)) => {
                self.park_cold(now, task, Order::Logged);
                return Ok(());
            }
            record => record?,
        };
        let first = task.batch().first;
        if record.as_ref().is_some_and(|record| record.is_later_than(first)) && !planted!(self, AcceptStale) {
            // An outdated copy. Only a read-only batch gets here: its gateway gave it up while it waited for confirmation.
            // Writing batches are given up only with their connection, and their late copies come from an earlier life.
            mark!(BatchOvertaken);
            self.hand_back(task, Refused::Stale);
            return Ok(());
        }
        let ran = self.run_batch(now, &task, record.as_ref())?;
        task.script_calls = self.script_calls.take();
        match ran {
            Ran::Done { begun, done } => self.await_entry(now, Unsealed { begun, task, done }),
            Ran::Refused(why) => self.hand_back(task, why),
            Ran::NotInMemory => {
                mark!(ColdWrite);
                self.park_cold(now, task, Order::Logged);
            }
            Ran::TooMuch => return self.read_latest(now, Asked { task, is_long: true }),
            Ran::TooLong => self.write_at_length(task),
            Ran::Locked => self.wait_for_locks(task),
            Ran::Waits(nothing) => self.line_up(now, task, nothing),
        }
        Ok(())
    }

    /// Runs the pieces of a batch in log order, as many as one turn allows.
    fn run_batch(&mut self, now: Now, task: &Task, record: Option<&Record>) -> Result<Ran, NodeError> {
        let batch = task.batch();
        self.preload(batch);
        self.script_calls = None;
        let mut done = Vec::with_capacity(batch.items.len());
        let (mut wrote, mut bytes, mut begun) = (false, 0, None);
        for (at, item) in batch.items.iter().enumerate() {
            let number = batch.first + at as u64;
            let item = if planted!(self, ReorderConnection) { &batch.items[batch.items.len() - 1 - at] } else { item };
            match record.map_or(Remembered::No, |record| record.recall(number)) {
                Remembered::Done(outcome) => {
                    mark!(BatchRemembered);
                    done.push(outcome);
                }
                Remembered::Forgotten => {
                    mark!(BatchForgotten);
                    return Ok(Ran::Refused(Refused::Forgotten));
                }
                Remembered::No => {
                    let mut end_entry = |range: &mut Self| {
                        range.remember(now, task, &done, &mut wrote);
                        let sealed = range.seal();
                        // This entry may be committed without the rest of the batch.
                        begun = begun.or(sealed.filter(|_| at > 0));
                    };
                    self.replica.touches.writer = Some(task.origin());
                    let tried = self.run_logged(now, task.patience(), item, &mut end_entry);
                    self.replica.touches.writer = None;
                    match tried? {
                        // Side effects of an empty result (a new consumer) may safely be repeated.
                        Tried::Done(outcome, _) if has_nothing(item, &outcome) => match outcome {
                            Done::Reply(nothing) if at == 0 => return Ok(Ran::Waits(nothing)),
                            _ => break,
                        },
                        Tried::Done(outcome, changed) => {
                            if !changed && has_flushed(&item.work, &outcome) {
                                self.replica.touches.add_all();
                            }
                            wrote |= changed;
                            done.push(outcome);
                            if self.line.is_called() {
                                // The record must be in the same entry as the effects, whatever is added to the entry next.
                                self.remember(now, task, &done, &mut wrote);
                                self.serve_line(now)?;
                            }
                        }
                        Tried::TooMuch if at == 0 && item.work.writes() => return Ok(Ran::TooLong),
                        Tried::TooMuch if at == 0 => return Ok(Ran::TooMuch),
                        Tried::Locked if at == 0 => return Ok(Ran::Locked),
                        Tried::NotInMemory if at == 0 => return Ok(Ran::NotInMemory),
                        // The gateway resends the rest.
                        Tried::TooMuch | Tried::NotInMemory | Tried::Locked => break,
                        Tried::NeedsTime => unreachable!("the order of the log has the time"),
                        Tried::EntryFull => unreachable!("a new entry has room for all that is not too large"),
                    }
                }
            }
            bytes += done.last().map_or(0, Done::bytes);
            if self.ends_batch(bytes) {
                break;
            }
        }
        if planted!(self, ReorderConnection) {
            done.reverse();
        }
        self.remember(now, task, &done, &mut wrote);
        Ok(Ran::Done { begun, done })
    }

    /// Runs one piece of work in log order. Seals the open entry first if the effects do not fit into it.
    fn run_logged(
        &mut self,
        now: Now,
        patience: Patience,
        item: &Item,
        end_entry: &mut dyn FnMut(&mut Self),
    ) -> Result<Tried, NodeError> {
        let mut is_full = self.needs_new_entry(item);
        loop {
            if is_full {
                end_entry(self);
            }
            match self.try_item(now, (Order::Logged, patience), item)? {
                Tried::EntryFull if !is_full => is_full = true,
                tried => return Ok(tried),
            }
        }
    }

    fn needs_new_entry(&self, item: &Item) -> bool {
        let is_large = item.work.bytes() > SHARED_BYTES_MAX || self.replica.open_bytes() > SHARED_BYTES_MAX;
        is_large && self.replica.has_open()
    }

    /// Runs a piece of work over the data in the given order, or returns why it cannot run now.
    pub(super) fn try_item(
        &mut self,
        now: Now,
        (order, patience): (Order, Patience),
        item: &Item,
    ) -> Result<Tried, NodeError> {
        let meter = meter(&self.limits, &item.work);
        let tried = match self.do_work(now, Way { order, patience, meter: &meter }, &item.work) {
            Err(NodeError::View(ViewError::NotInMemory)) => Ok(Tried::NotInMemory),
            Err(NodeError::View(ViewError::TooMuch)) => Ok(Tried::TooMuch),
            tried => tried,
        };
        self.load.read_bytes += meter.spent();
        if let (Ok(Tried::Done(done, _)), Some(calls)) = (&tried, meter.take_script_calls()) {
            self.script_calls.get_or_insert_default().add(*without_returned(calls, done));
        }
        tried
    }

    fn do_work(&mut self, now: Now, way: Way<'_>, work: &Work) -> Result<Tried, NodeError> {
        if let Some(refusal) = self.has_no_room(work) {
            return Ok(Tried::Done(refusal, false));
        }
        match work {
            Work::One(command) => {
                if self.eviction.is_noting() {
                    self.note_use(now, command);
                }
                if self.census.is_next() {
                    self.count_key(now, command);
                }
                if let Some(reply) = self.get_plain(now, way, command)? {
                    return Ok(Tried::Done(Done::Reply(reply), false));
                }
                let evaluated = self.evaluate(now, way, |tools, view, mode| tools.one(command, view, mode))?;
                Ok(Tried::of(evaluated, Done::Reply))
            }
            Work::Watch { db, keys } => Ok(Tried::Done(Done::Versions(self.versions(now, way, *db, keys)?), false)),
            Work::Block { watched, commands } => self.try_block(now, way, watched, commands),
        }
    }

    /// Records the use of a command's keys, for eviction.
    fn note_use(&mut self, now: Now, command: &Command) {
        for name in command.spec.keys(&command.args) {
            self.eviction.note_use(now.mono, &key::encode_buf(command.db, name));
        }
    }

    /// Sends the result of a single-piece batch, or holds it until the open entry is applied.
    pub(super) fn await_outcome(&mut self, now: Now, task: Task, done: Done) {
        self.await_entry(now, Unsealed { begun: None, task, done: vec![done] });
    }

    /// Sends the result of a batch, or holds it until the open entry is applied.
    fn await_entry(&mut self, now: Now, mut outcome: Unsealed) {
        let settled = !self.replica.has_pending();
        if settled && (self.is_latest(now) || planted!(self, AnswerBeforeCommit)) {
            return self.finish(outcome.task, outcome.done);
        }
        // See rule 1 of the module.
        self.replica.keep_time(now);
        if planted!(self, AnswerBeforeCommit) {
            return self.finish(outcome.task, outcome.done);
        }
        let bytes = outcome.done.iter().map(Done::bytes).sum();
        if !self.load.replies.is_small(bytes) {
            outcome.task.charge = Some(self.load.replies.charge(bytes).into());
        }
        self.outcomes.unsealed.push(outcome);
    }

    /// The request record of the batch's connection.
    fn recall(&self, task: &Task) -> Result<Option<Record>, NodeError> {
        let Some(origin) = task.remembered().filter(|_| !planted!(self, ForgetRequests)) else { return Ok(None) };
        let key = record::key(self.id(), origin);
        let Some(stored) = self.replica.look_up(&key, task.patience(), &self.engine)? else { return Ok(None) };
        Record::decode(stored).map(Some).ok_or(NodeError::RequestRecord { range: self.id() })
    }

    /// Writes the request record for the finished part of a batch into the entry with its effects.
    pub(super) fn remember(&mut self, now: Now, task: &Task, done: &[Done], wrote: &mut bool) {
        let Some(origin) = task.remembered() else { return };
        if std::mem::take(wrote) {
            let (key, value) = (record::key(self.id(), origin), record::encode(task.batch(), done));
            self.replica.put(now, WriteOp::Put { key, value });
        }
    }

    /// Whether a batch ends early after replies of this size.
    fn ends_batch(&self, bytes: usize) -> bool {
        self.has_done_enough() || bytes > REPLIES_BYTES_MAX || !self.load.replies.admits(|| bytes)
    }

    /// Whether this turn has done enough client work.
    fn has_done_enough(&self) -> bool {
        self.load.read_bytes >= turn_bytes(&self.limits)
    }

    /// Whether a batch must wait for the next turn.
    fn is_busy(&self) -> bool {
        self.has_done_enough() || !self.load.put_off.is_empty()
    }

    /// Parks an unstarted batch for the next turn.
    fn put_off(&mut self, task: Task, order: Order) {
        mark!(BatchPutOff);
        let token = self.parking.next_token();
        self.park(token, task, order);
        self.load.put_off.push(token);
    }

    /// Sends the results whose entries are now applied.
    pub(super) fn release(&mut self) {
        let applied = self.replica.applied().position.index;
        // Before the results, behind which a connection may publish its next message.
        for message in self.replica.take_messages() {
            self.outputs.push_back(Output::Tell(Told::Message(message)));
        }
        let early = planted!(self, AnswerBeforeDurable);
        while let Some(Waiter { task, done, .. }) =
            self.outcomes.waiters.pop_front_if(|waiter| waiter.position.index <= applied || early)
        {
            self.finish(task, done);
        }
        self.outputs.extend(self.replica.touches.take().map(|touched| Output::Tell(Told::Changed(touched))));
    }

    /// Leadership is lost. Remote gateways ask the next leader; for local clients the log will tell the result.
    pub(super) fn leadership_lost(&mut self) {
        self.replica.drop_messages();
        self.hand_back_long_writes();
        self.hand_back_parked();
        self.hand_back_long_reads();
        self.dissolve_line();
        self.gateways.clear();
        let unsealed = std::mem::take(&mut self.outcomes.unsealed);
        for waiter in std::mem::take(&mut self.outcomes.waiters) {
            if waiter.task.is_local() {
                self.outcomes.unresolved.push(waiter);
            } else {
                self.hand_back(waiter.task, Refused::Lost);
            }
        }
        // Batches without a proposed entry were not executed. The result of partly proposed ones is unknown.
        for Unsealed { begun, task, .. } in unsealed {
            self.hand_back(task, if begun.is_some() { Refused::Lost } else { Refused::NotLeader });
        }
    }

    /// Decides batches whose entries were logged in a term that this node no longer leads. A committed entry stays in
    /// the log forever. An entry is certainly lost once an entry of a *later term* is committed at or before its index,
    /// since terms never decrease along a log. Until then the result is unknown.
    pub(super) fn resolve(&mut self) {
        if self.outcomes.unresolved.is_empty() {
            return;
        }
        let (committed, applied) = (self.committed(), self.replica.applied().position.index);
        for waiter in std::mem::take(&mut self.outcomes.unresolved) {
            let position = waiter.position;
            if position.index > committed.index && committed.term <= position.term {
                self.outcomes.unresolved.push(waiter);
                continue;
            }
            let found = if position.index > committed.index { None } else { self.term_at(position.index) };
            match found {
                Some(term) if term == position.term && position.index > applied => {
                    self.outcomes.unresolved.push(waiter);
                }
                Some(term) if term == position.term && !planted!(self, RetryCommitted) => {
                    mark!(ResolvedCommitted);
                    self.finish(waiter.task, waiter.done);
                }
                None if position.index <= committed.index => {
                    mark!(ResolvedUnknown);
                    self.hand_back(waiter.task, Refused::Lost);
                }
                // The last entry is lost. An earlier entry of the batch may still be committed.
                _ => {
                    mark!(ResolvedGone);
                    let begun = waiter.begun;
                    let there = if begun.index > committed.index { None } else { self.term_at(begun.index) };
                    let gone = begun.index > committed.index || there.is_some_and(|term| term != begun.term);
                    let why = if gone || begun == position { Refused::NotLeader } else { Refused::Lost };
                    self.hand_back(waiter.task, why);
                }
            }
        }
    }

    /// Sends the results of a batch.
    pub(super) fn finish(&mut self, mut task: Task, done: Vec<Done>) {
        if let Some(calls) = task.script_calls.take() {
            self.outputs.push_back(Output::Tell(Told::ScriptCalls(task.request.reply_to, calls)));
        }
        self.tell_outcome(task, Ok(done));
    }

    /// Returns a batch that was not executed here or whose result is unknown.
    pub(super) fn hand_back(&mut self, task: Task, why: Refused) {
        self.tell_outcome(task, Err(why));
    }

    fn tell_outcome(&mut self, task: Task, result: Result<Vec<Done>, Refused>) {
        let Request { reply_to, origin, batch, .. } = task.request;
        self.outputs.push_back(Output::Outcome(Outcome { reply_to, origin, batch, result, charge: task.charge }));
    }
}
