//! Reads that are too long for the loop: another thread runs them.
//!
//! ```text
//!  a piece of work that only reads ── too much for the loop ──> the applied state may be read ──> waiting
//!                                                                                                    │
//!         finish <──── handle_read    <── all of it, elsewhere <── Output::Read <── the data is frozen
//!                         └── needs time ──> the log gets the time ──> waiting, to begin again as of that time
//! ```
//!
//! Every read-only command or MULTI moves here once it has read as much as the loop allows
//! ([`Load`](crate::load::Load)); its partial result is dropped.
//!
//! The answer reflects the moment when the data was frozen, which is after the request arrived and after this node's
//! leadership was confirmed. Later writes are not visible. Only a few reads run at a time, since each occupies a
//! thread, holds its reply in memory and keeps old data alive; the others wait. There are two queues: a read that does
//! not finish within [`FIRST_TRY_PORTIONS`] restarts in the second. So a GET of a few megabytes does not wait for a
//! scan of the whole database. A read also restarts if its reply must wait for [memory](dstore_wire::ReplyBudget).

use std::sync::{Arc, Weak};

use dstore_kv::{Meter, ViewError};
use dstore_storage::{Caching, Engine};
use dstore_wire::messages::Awaited;
use dstore_wire::{Command, Done, Now, Origin, Refused, Work};

use super::Range;
use crate::gone::Gone;
use crate::long_reads::{Answer, LongRead, Picture, Running};
use crate::output::Output;
use crate::parked::{Read, Reading};
use crate::refusals::{RUNS_TOO_LONG, nothing_done};
use crate::task::{Task, without_returned};
use crate::view::{OverlayView, Patience};

/// Concurrent reads per queue. In total fewer than there are reader threads, so that other reads still get through.
const RUNNING_MAX: usize = 2;

/// The read limit in the first queue, as a multiple of the loop's limit.
const FIRST_TRY_PORTIONS: u64 = 128;

/// The limit for a read-only script: about ten seconds.
const SCRIPT_BYTES_MAX: u64 = 10 << 30;

/// Whether a command scans many keys, which are not worth caching.
fn walks(work: &Work) -> bool {
    work.commands().iter().any(|command| command.spec.walks())
}

impl<E: Engine> Range<E> {
    /// Queues the first piece of a batch for another thread. The applied state is known to be the latest.
    pub(super) fn read_at_length(&mut self, now: Now, task: Task) {
        // A gateway does not ask about a blocking command before its own timeout, and says when its client is gone.
        let blocks = task.batch().waiting_command().and_then(Command::waits).map(|wait| wait.timeout);
        let given_up = now.mono + self.limits.request_timeout + blocks.unwrap_or_default();
        let claim = self.load.replies.claim();
        self.long_reads.waiting.push_back(LongRead { task, claim, is_endless: false, given_up, as_of_ms: None });
    }

    /// Whether a waiting read may start. If so, its claim is granted.
    fn try_begin(&self, read: &LongRead) -> bool {
        let beside = self.long_reads.running.values().filter(|running| running.read.is_endless == read.is_endless);
        let has_come = read.as_of_ms.is_none_or(|as_of_ms| self.replica.applied().stamp.ms() >= as_of_ms);
        has_come && beside.count() < RUNNING_MAX && read.claim.try_grant()
    }

    /// Starts waiting reads while there is capacity.
    pub(super) fn begin_long_reads(&mut self, now: Now) {
        while let Some(at) = self.long_reads.waiting.iter().position(|read| self.try_begin(read))
            && let Some(read) = self.long_reads.waiting.remove(at)
        {
            mark!(LongReadElsewhere);
            let token = self.parking.next_token();
            let now_ms = read.as_of_ms.unwrap_or_else(|| self.replica.date_ms(now));
            let wanted = Arc::new(());
            let reading = self.reading(token, &read, now_ms, Arc::downgrade(&wanted));
            self.outputs.push_back(Output::Read(reading));
            self.long_reads.running.insert(token, Running { read, now_ms, _wanted: wanted });
        }
    }

    /// Creates the read for another thread, over the data as it is now.
    fn reading(&mut self, token: u64, read: &LongRead, now_ms: u64, wanted: Weak<()>) -> Reading {
        let (range, batch, is_endless) = (self.id(), read.task.request.batch.clone(), read.is_endless);
        let (portion_bytes, applied) = (self.limits.portion_bytes_max, self.replica.applied().stamp);
        let work = &batch.items[0].work;
        let term = self.serving();
        let compares = matches!(work, Work::Watch { .. } | Work::Block { .. });
        let gone = if compares { self.gone.of(term).clone() } else { Gone::default() };
        let data = self.engine.freeze(if walks(work) { Caching::Pass } else { Caching::Keep });
        let limits = self.limits.commands.clone();
        let runs_script = work.runs_script();
        let mut cursors = self.cursors.branch(&work.cursors());
        let claim = read.claim.clone();
        Reading::new(range, token, move || {
            let most = match (is_endless, runs_script) {
                (false, _) => FIRST_TRY_PORTIONS * portion_bytes,
                (true, true) => SCRIPT_BYTES_MAX,
                (true, false) => u64::MAX,
            };
            let goes_on = |read_bytes| wanted.strong_count() > 0 && read_bytes <= most;
            let may_hold = |bytes| claim.hold(bytes);
            let meter = Meter::in_portions(portion_bytes, &goes_on).with_memory(&may_hold);
            let view = OverlayView { range, engine: &*data, overlay: None, patience: Patience::Waits };
            let picture = Picture { view: &view, gone: &gone, applied, now_ms, limits: &limits, meter: &meter };
            match picture.answer(&batch.items[0], &mut cursors) {
                Ok(Some(done)) if !claim.hold(done.bytes()) => Ok(Read::Stopped),
                Err(ViewError::TooMuch) if claim.waits() => Ok(Read::Stopped),
                Ok(done) => Ok(Read::Answer(Answer { done, script_calls: meter.take_script_calls(), cursors })),
                // A script may run forever; end it, since others need the thread.
                Err(ViewError::TooMuch) if is_endless && runs_script && wanted.strong_count() > 0 => {
                    let done = Some(Done::Reply(nothing_done(RUNS_TOO_LONG)));
                    Ok(Read::Answer(Answer { done, script_calls: None, cursors }))
                }
                Err(ViewError::TooMuch) => Ok(Read::Stopped),
                Err(error) => Err(error.into()),
            }
        })
    }

    /// A long read has finished; or it was stopped, because it exceeds its queue's limit or its client is gone.
    pub(super) fn long_read_done(&mut self, now: Now, token: u64, found: Read) {
        let Some(Running { mut read, now_ms, .. }) = self.long_reads.running.remove(&token) else { return };
        if read.claim.waits() {
            mark!(ReplyWaitsForMemory);
            return self.long_reads.waiting.push_front(read);
        }
        // If it must wait again, others may build a large reply meanwhile.
        read.claim = self.load.replies.claim();
        let Read::Answer(Answer { done, script_calls, cursors }) = found else {
            mark!(LongReadEndless);
            self.long_reads.waiting.push_back(LongRead { is_endless: true, ..read });
            return;
        };
        self.cursors.join(cursors);
        if let Some(done) = done {
            read.task.script_calls = script_calls.map(|calls| without_returned(calls, &done));
            return self.finish(read.task, vec![done]);
        }
        // By the clock a key has expired, but the log has not reached that time.
        if self.serving().is_some() {
            self.replica.keep_time(now);
            self.long_reads.waiting.push_back(LongRead { as_of_ms: Some(now_ms), ..read });
        } else {
            self.hand_back(read.task, Refused::NotLeader);
        }
    }

    /// Leadership is lost: the log may never reach the time that some reads need.
    pub(super) fn hand_back_long_reads(&mut self) {
        let waiting = std::mem::take(&mut self.long_reads.waiting);
        for read in waiting {
            if read.as_of_ms.is_some() {
                self.hand_back(read.task, Refused::NotLeader);
            } else {
                self.long_reads.waiting.push_back(read);
            }
        }
    }

    /// Those of a gateway's batches that are long work, or wait behind other work. Their clients wait as long as that takes.
    /// Writes count only while entries are committed in time.
    pub fn working_on(&self, now: Now, gateway: u64, awaited: &Awaited) -> Awaited {
        let commits =
            self.commits.first_proposed_at().is_none_or(|at| now.mono.since(at) < self.limits.request_timeout);
        let parked = self.long_writes.behind.iter().chain(&self.load.put_off);
        let others = parked.filter_map(|token| self.parking.origin_of(*token)).chain(self.long_writes.origins());
        let all = self.long_reads.origins().chain(others.filter(|_| commits));
        let mut connections: Vec<u64> =
            all.filter(|origin| awaited.has(gateway, *origin)).map(|origin| origin.connection).collect();
        connections.sort_unstable();
        Awaited { connections, ..*awaited }
    }

    /// A gateway on another node still waits for these batches.
    pub fn renew(&mut self, now: Now, gateway: u64, awaited: &Awaited) {
        self.long_reads.renew(now.mono + self.limits.request_timeout, |origin| awaited.has(gateway, origin));
    }

    /// Drops a connection's long reads: no client waits for them any more.
    pub(super) fn drop_long_reads(&mut self, origin: Origin) {
        for task in self.long_reads.take_unless(|read| read.task.origin() != origin) {
            self.hand_back(task, Refused::Stale);
        }
    }

    /// Ends reads whose remote gateways have fallen silent.
    pub(super) fn give_up_long_reads(&mut self, now: Now) {
        for task in self.long_reads.take_unless(|read| read.task.is_local() || read.given_up > now.mono) {
            mark!(LongReadGivenUp);
            self.hand_back(task, Refused::Busy);
        }
    }
}
