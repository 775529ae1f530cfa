//! [`Drafts`]: evaluates the work of this node's transactions over all ranges, on the loop or on another thread.
//!
//! ```text
//!  on the loop ── not in memory ──> cold: another thread, with the loop's limit
//!       └──────── too much ───────> long: another thread, a few at a time <──┘
//! ```
//!
//! An evaluation that lacks records of [remote] ranges is repeated when they are fetched.

mod batch;
mod data;
mod evaluate;
mod feeds;
mod filled;
mod point;
mod remote;
mod source;
mod staging;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dstore_kv::{Cursors, Meter, ViewError};
use dstore_raft::Time;
use dstore_storage::{Caching, Engine, Reader};
use dstore_transaction::messages::Id;
use dstore_transaction::messages::fetch::Page;
use dstore_transaction::{Coordinator, Draft, DraftRequest, Drafted, PortionLoad};
use dstore_wire::{Batch, CLAIM_INTERVAL, COORDINATOR, Claim, Done, NodeLimits, Now};

use self::data::AllData;
use self::evaluate::Sources;
pub use self::remote::fetches::DraftOutput;
use self::remote::fetches::{Fetches, RoundEnd};
pub use self::remote::pages::{Pages, Served};
use crate::error::NodeError;
use crate::eval::overflow::WorkMemory;
use crate::eval::refusals::FETCHES_TOO_MUCH;
use crate::eval::view::{IoMode, OverlayView};
use crate::executor::long_reads::SCRIPT_BYTES_MAX;
use crate::executor::loop_meter;
use crate::executor::preload::preload_for;
use crate::job::{Evaluated, Read, ReadDone, Reading, Token};
use crate::leader::eviction::{WAIT_MAX, may_grow};
use crate::leader::long_writes::work_max;
use crate::pool::NodePool;
use crate::range::Range;
use crate::replica::validator::STAMP_MAX;

/// Long drafts at a time. Fewer than there are reader threads, so that other reads still get through.
const LONG_MAX: usize = 3;

/// The node's engine at one moment.
type FrozenEngine = Arc<dyn Reader + Send + Sync>;

/// A request, through all its evaluations.
struct Task {
    request: DraftRequest,
    /// Each evaluation gets a twin, and so draws the same random numbers.
    cursors: Option<Box<Cursors>>,
    long: Option<Box<Long>>,
    has_begun: bool,
}

/// What a long draft has besides.
struct Long {
    /// The memory for its reply, changes and messages.
    claim: Claim,
    /// All its evaluations see the same local data.
    frozen: Option<(Sources, FrozenEngine)>,
    _slot: Arc<()>,
}

/// How far the loop has taken an evaluation.
enum Begun {
    Ended(Evaluated),
    /// It is for another thread. A long draft has a new moment when its data was frozen just now.
    Elsewhere {
        sources: Box<Sources>,
        data: FrozenEngine,
        is_new_moment: bool,
    },
}

/// Evaluates the work of this node's transactions.
pub struct Drafts {
    pool: NodePool,
    cursors: Cursors,
    /// They wait for the budget of a turn.
    new: VecDeque<Task>,
    /// They wait until eviction has caught up with the writes.
    throttled: VecDeque<DraftRequest>,
    /// They wait for a thread, or for memory.
    long: VecDeque<(DraftRequest, Claim)>,
    /// They wait for pages. By connection.
    fetching: BTreeMap<u64, Task>,
    fetches: Fetches,
    /// They are on other threads. A thread stops when its `Arc` is dropped.
    jobs: BTreeMap<Token, (Task, Arc<()>)>,
    /// Each long draft has a clone, and so has each whose portions are being staged.
    slots: Arc<()>,
    last_token: Token,
    /// The stamps of drafts are above this one.
    passed: u64,
}

impl Task {
    fn new(request: DraftRequest) -> Task {
        Task { request, cursors: None, long: None, has_begun: false }
    }

    /// The cursors for an evaluation that may not count.
    fn cursors(&mut self, all: &mut Cursors) -> Cursors {
        let named =
            Vec::from_iter(self.request.batches().flat_map(|batch| &batch.items).flat_map(|item| item.work.cursors()));
        self.cursors.get_or_insert_with(|| all.branch(&named).into()).twin(&named)
    }
}

impl Drafts {
    /// Creates the one for a start of a node. The seed must differ at every start.
    pub fn new(node: u64, incarnation: u64, limits: &NodeLimits, pool: NodePool, seed: u64) -> Drafts {
        let (new, throttled, long, fetching, jobs, slots, last_token, passed) = Default::default();
        let fetches =
            Fetches::new(Id { node, incarnation, number: 0 }, limits, pool.replies.clone(), pool.scratch.clone());
        let cursors = Cursors::new(seed);
        Drafts { pool, cursors, new, throttled, long, fetching, fetches, jobs, slots, last_token, passed }
    }

    /// Later drafts get versions above this stamp, which this node's replicas may not have reached.
    pub fn pass_stamp(&mut self, stamp: u64) {
        if stamp < STAMP_MAX {
            self.passed = self.passed.max(stamp);
        }
    }

    /// Queues a request.
    pub fn push(&mut self, request: DraftRequest) {
        // A draft with a date has holds, which others wait for.
        let waits = request.date_ms.is_none() && is_throttled(&request, &self.pool);
        if waits {
            self.throttled.push_back(request);
        } else if request.is_long {
            self.long.push_back((request, self.pool.replies.claim()));
        } else {
            self.new.push_back(Task::new(request));
        }
    }

    /// Drops the request of a connection. Its thread stops.
    pub fn cancel(&mut self, connection: u64) {
        self.new.retain(|task| task.request.connection != connection);
        self.throttled.retain(|request| request.connection != connection);
        self.long.retain(|(request, _)| request.connection != connection);
        self.jobs.retain(|_, (task, _)| task.request.connection != connection);
        self.fetching.remove(&connection);
        self.fetches.end(connection);
    }

    /// The batches of the long drafts that have begun.
    pub fn long_work(&self) -> impl Iterator<Item = &Batch> {
        let begun = self.jobs.values().map(|(task, _)| task).chain(self.fetching.values()).chain(&self.new);
        begun.filter(|task| task.long.is_some()).map(|task| &*task.request.batch)
    }

    /// Takes a node's answer to a fetch.
    pub fn handle_page(&mut self, from: u64, page: &Page) {
        self.fetches.handle_page(from, page);
    }

    /// The job that loads a staged portion for the transaction with this name.
    pub fn load(name: u64, load: PortionLoad) -> Reading {
        Reading::new(COORDINATOR, 0, move || Ok(load.run().map(|()| Read::Loaded(name))?))
    }

    /// The next output to carry out.
    #[inline]
    pub fn poll_output(&mut self) -> Option<DraftOutput> {
        self.fetches.poll_output()
    }

    /// Time until [`Drafts::poll`] may have work.
    #[inline]
    pub fn poll_timeout(&self, now: Time) -> Duration {
        match (self.new.is_empty(), self.long.is_empty() && self.throttled.is_empty()) {
            (false, _) => Duration::ZERO,
            (true, false) => CLAIM_INTERVAL.min(self.fetches.poll_timeout(now)),
            (true, true) => self.fetches.poll_timeout(now),
        }
    }

    /// Works on the requests until one has news, and returns that with its connection. `spawn` takes the jobs for other threads.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn poll<'a, E: Engine + 'a>(
        &mut self,
        now: Now,
        ranges: impl Iterator<Item = &'a Range<E>> + Clone,
        coordinator: &Coordinator,
        mut spawn: impl FnMut(Reading),
    ) -> Result<Option<(u64, Drafted)>, NodeError> {
        while let Some(request) = self.throttled.pop_front_if(|request| {
            !is_throttled(request, &self.pool) || now.mono.since(request.batch.items[0].arrived) >= WAIT_MAX
        }) {
            self.new.push_back(Task::new(request));
        }
        self.fetches.maybe_tick(now.mono, coordinator);
        loop {
            let (task, evaluated) = if let Some((connection, round)) = self.fetches.poll_round() {
                let task = self.fetching.remove(&connection).expect("its round ends with it");
                match round {
                    RoundEnd::Done => {
                        self.new.push_back(task);
                        continue;
                    }
                    RoundEnd::TooMuch if task.long.is_none() => (task, Evaluated::TooMuch),
                    RoundEnd::TooMuch => (task, Evaluated::Drafted(evaluate::refusal(FETCHES_TOO_MUCH))),
                }
            } else if let Some(mut task) = self.next() {
                match self.evaluate(now, &mut task, ranges.clone(), coordinator)? {
                    Begun::Ended(evaluated) => (task, evaluated),
                    Begun::Elsewhere { sources, data, is_new_moment } => {
                        let news = (task.request.connection, Drafted::Frozen(sources.basis().clone()));
                        spawn(self.job(task, *sources, data));
                        if is_new_moment {
                            return Ok(Some(news));
                        }
                        continue;
                    }
                }
            } else {
                return Ok(None);
            };
            if let news @ Some(_) = self.conclude(task, evaluated, coordinator) {
                return Ok(news);
            }
        }
    }

    /// The next task that may be evaluated.
    #[inline]
    fn next(&mut self) -> Option<Task> {
        if let task @ Some(_) = self.new.pop_front_if(|_| !self.pool.turn.is_spent()) {
            return task;
        } else if self.long.is_empty() || Arc::strong_count(&self.slots) > LONG_MAX {
            return None;
        }
        let at = self.long.iter().position(|(_, claim)| claim.try_grant())?;
        let (request, claim) = self.long.remove(at)?;
        Some(Task { long: Some(Long { claim, frozen: None, _slot: self.slots.clone() }.into()), ..Task::new(request) })
    }

    /// Evaluates a task on the loop, or freezes its data for another thread.
    fn evaluate<'a, E: Engine + 'a>(
        &mut self,
        now: Now,
        task: &mut Task,
        ranges: impl Iterator<Item = &'a Range<E>>,
        coordinator: &Coordinator,
    ) -> Result<Begun, NodeError> {
        if let Some((sources, data)) = task.long.as_ref().and_then(|long| long.frozen.clone()) {
            let sources = sources.with_fetched(&task.request, &self.fetches);
            return Ok(Begun::Elsewhere { sources: sources.into(), data, is_new_moment: false });
        }
        let Some((bare, engine)) = Sources::of(now, ranges, coordinator, &task.request, self.passed) else {
            return Ok(Begun::Ended(Evaluated::Drafted(Drafted::Unavailable)));
        };
        #[cfg(feature = "planted")]
        self.fetches.planted.clone_from(&bare.planted);
        if let Some(long) = &mut task.long {
            // Its holds may end as soon as it is frozen, so their ranges are pinned first.
            let sources = bare.clone().with_fetched(&task.request, &self.fetches);
            let unasked = sources.unasked(&task.request);
            if !unasked.is_empty() {
                return Ok(Begun::Ended(Evaluated::Missed(unasked, 0)));
            }
            let data = long.frozen.insert((bare, freeze(engine, &task.request.batch))).1.clone();
            return Ok(Begun::Elsewhere { sources: sources.into(), data, is_new_moment: true });
        }
        let sources = bare.with_fetched(&task.request, &self.fetches);
        if task.request.members.is_some() && !std::mem::replace(&mut task.has_begun, true) {
            let misses = if sources.are_local { Default::default() } else { sources.named_misses(&task.request) };
            if !misses.is_empty() {
                return Ok(Begun::Ended(Evaluated::Missed(misses, 0)));
            }
            preload_for(engine, task.request.batches().flat_map(Batch::commands));
        }
        let mut twin = (!sources.are_local).then(|| task.cursors(&mut self.cursors));
        let (batch, cursors) = (&task.request.batch, twin.as_mut().unwrap_or(&mut self.cursors));
        let meter = loop_meter(sources.limits(), &batch.items[0].work);
        let local = OverlayView { io: IoMode::NonBlocking, ..OverlayView::frozen(COORDINATOR, engine) };
        let evaluated = sources.evaluate(batch, &AllData::new(&local, &sources), cursors, &meter, &|| false);
        self.pool.turn.spend(meter.spent());
        if let Err(ViewError::NotInMemory) = evaluated {
            return Ok(Begun::Elsewhere { sources: sources.into(), data: freeze(engine, batch), is_new_moment: false });
        } else if let (Ok(Evaluated::Drafted(_)), Some(twin)) = (&evaluated, twin) {
            self.cursors.join(twin);
        }
        Ok(Begun::Ended(evaluated?))
    }

    /// Goes on after an evaluation. Returns the result, if there is one.
    fn conclude(&mut self, mut task: Task, evaluated: Evaluated, coordinator: &Coordinator) -> Option<(u64, Drafted)> {
        let drafted = match evaluated {
            Evaluated::Drafted(drafted) => Some(drafted),
            Evaluated::TooMuch => {
                // These are pinned before the local data is frozen, so that no later split or move fails the draft.
                for range in self.fetches.ranges(task.request.connection) {
                    task.request.at_least.entry(range).or_default();
                }
                None
            }
            Evaluated::Missed(misses, spent) => {
                task.long.iter().for_each(|long| long.claim.clear());
                self.fetches.begin_round((&task.request, task.long.is_some()), (misses, spent), coordinator);
                self.fetching.insert(task.request.connection, task);
                return None;
            }
        };
        self.fetches.end(task.request.connection);
        self.admit(task.request, task.long.map(|long| long.claim), drafted)
    }

    /// Returns a result if there is one, and memory for it. Otherwise the request is long.
    fn admit(
        &mut self,
        request: DraftRequest,
        claim: Option<Claim>,
        drafted: Option<Drafted>,
    ) -> Option<(u64, Drafted)> {
        let fits = |drafted: &Drafted| {
            claim.is_some() || (!has_portions(drafted) && self.pool.replies.admits(|| bytes_of(drafted)))
        };
        match drafted.filter(fits) {
            Some(Drafted::Done(mut draft)) => {
                draft.staged.iter_mut().for_each(|staged| staged.slot = self.slots.clone());
                let bytes = draft_bytes(&draft);
                draft.charge = (!self.pool.replies.is_small(bytes)).then(|| self.pool.replies.charge(bytes));
                Some((request.connection, Drafted::Done(draft)))
            }
            None if request.members.is_none() => {
                self.long.push_back((request, claim.unwrap_or_else(|| self.pool.replies.claim())));
                None
            }
            drafted => Some((request.connection, drafted.unwrap_or(Drafted::TooMany))),
        }
    }

    /// Evaluates a task on another thread.
    fn job(&mut self, mut task: Task, sources: Sources, local: FrozenEngine) -> Reading {
        mark!(DraftElsewhere);
        let (batch, running) = (task.request.batch.clone(), Arc::new(()));
        let (wanted, claim) = (Arc::downgrade(&running), task.long.as_ref().map(|long| long.claim.clone()));
        let mut cursors = task.cursors(&mut self.cursors);
        let pool = self.pool.clone();
        self.last_token += 1;
        self.jobs.insert(self.last_token, (task, running));
        Reading::new(COORDINATOR, self.last_token, move || {
            let (work, local) = (&batch.items[0].work, OverlayView::frozen(COORDINATOR, &*local));
            let memory = claim.clone().map(|claim| WorkMemory::new(claim, pool, sources.limits()));
            let data = AllData::new(&local, &sources).with_memory(memory.as_ref());
            let most = match work.writes() {
                true => work_max(work),
                false if work.runs_script() => SCRIPT_BYTES_MAX,
                false => u64::MAX,
            };
            let goes_on = |read_bytes| wanted.strong_count() > 0 && read_bytes <= most && data.is_worth_more();
            let may_hold = |bytes| claim.as_ref().is_none_or(|claim| claim.hold(bytes));
            let meter = match &memory {
                Some(memory) => Meter::in_portions(sources.limits().portion_bytes_max, &goes_on).with_memory(memory),
                None => loop_meter(sources.limits(), work),
            };
            let is_last_try = || claim.as_ref().is_some_and(|claim| !claim.waits());
            let evaluated = match sources.evaluate(&batch, &data, &mut cursors, &meter, &is_last_try)? {
                Evaluated::Drafted(drafted) if !may_hold(bytes_of(&drafted)) => Evaluated::TooMuch,
                evaluated => evaluated,
            };
            Ok(Read::Draft { result: Box::new((evaluated, cursors)), is_long: claim.is_some() })
        })
    }

    /// A job has ended. Returns its result with its connection, unless it must run again or was cancelled.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_read(
        &mut self,
        done: ReadDone,
        coordinator: &Coordinator,
    ) -> Result<Option<(u64, Drafted)>, NodeError> {
        if let Ok(Read::Spilled) = done.result {
            self.fetches.handle_spilled(done.token);
            return Ok(None);
        }
        let (Read::Draft { result, .. }, Some((task, _))) = (done.result?, self.jobs.remove(&done.token)) else {
            return Ok(None);
        };
        let (evaluated, cursors) = *result;
        if matches!(evaluated, Evaluated::Drafted(_)) {
            self.cursors.join(cursors);
        }
        Ok(self.conclude(task, evaluated, coordinator))
    }
}

/// Whether eviction lags behind the writes to a database that this work may grow.
fn is_throttled(request: &DraftRequest, pool: &NodePool) -> bool {
    request.batches().any(|batch| may_grow(batch, pool.size.outrun()))
}

fn freeze(engine: &impl Engine, batch: &Batch) -> FrozenEngine {
    let walks = batch.items[0].work.commands().iter().any(|command| command.spec.walks());
    engine.freeze(if walks { Caching::Pass } else { Caching::Keep }).into()
}

fn has_portions(drafted: &Drafted) -> bool {
    matches!(drafted, Drafted::Done(draft) if draft.staged.as_ref().is_some_and(|staged| !staged.portions.is_empty()))
}

fn bytes_of(drafted: &Drafted) -> usize {
    if let Drafted::Done(draft) = drafted { draft_bytes(draft) } else { 0 }
}

/// The memory of its replies, changes and messages.
fn draft_bytes(draft: &Draft) -> usize {
    let changes = draft.parts.values().flat_map(|(_, part)| &part.changes);
    let done = draft.done.iter().chain(draft.results.iter().flat_map(|result| &result.done));
    // Publishing copies a payload.
    let messages =
        draft.messages.iter().map(|it| size_of_val(it) + it.message.channel.len() + 2 * it.message.payload.len());
    done.map(Done::bytes).chain(messages).chain(changes.map(prost::Message::encoded_len)).sum()
}
