//! [`Drafts`]: evaluates the work of this node's transactions over its replicas of all ranges, on the loop or on another thread.
//!
//! ```text
//!  on the loop ── not in memory ──> cold: another thread, with the loop's limit
//!       └──────── too much ───────> long: another thread, a few at a time <──┘
//! ```

mod evaluate;
mod feeds;
mod point;
mod staging;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dstore_kv::{Cursors, Meter, ViewError};
use dstore_storage::{Caching, Engine};
use dstore_transaction::{Draft, DraftRequest, Drafted, asks_for_point};
use dstore_wire::{CLAIM_INTERVAL, COORDINATOR, Claim, Done, Now};

use self::evaluate::Sources;
use crate::error::NodeError;
use crate::eval::view::{IoMode, OverlayView};
use crate::executor::long_reads::SCRIPT_BYTES_MAX;
use crate::executor::loop_meter;
use crate::job::{Read, ReadDone, Reading, Token};
use crate::leader::eviction::{WAIT_MAX, may_grow};
use crate::leader::long_writes::work_max;
use crate::pool::NodePool;
use crate::range::Range;
use crate::replica::validator::STAMP_MAX;

/// Long drafts at a time. Fewer than there are reader threads, so that other reads still get through.
const LONG_MAX: usize = 3;

/// A draft on another thread.
struct Job {
    request: DraftRequest,
    /// The memory for the reply of a long draft.
    claim: Option<Claim>,
    /// The thread stops when this is dropped.
    _wanted: Arc<()>,
}

/// Evaluates the work of this node's transactions.
pub struct Drafts {
    pool: NodePool,
    cursors: Cursors,
    /// They wait for the budget of a turn.
    new: VecDeque<DraftRequest>,
    /// They wait until eviction has caught up with the writes.
    throttled: VecDeque<DraftRequest>,
    /// They wait for a thread, or for memory.
    long: VecDeque<(DraftRequest, Claim)>,
    jobs: BTreeMap<Token, Job>,
    /// Each draft whose portions are being staged has a clone, and counts as a long one.
    staging: Arc<()>,
    last_token: Token,
    /// The stamps of drafts are above this one.
    passed: u64,
}

impl Drafts {
    /// Creates the one of a node. The seed must differ at every start.
    pub fn new(pool: NodePool, seed: u64) -> Drafts {
        let (new, throttled, long, jobs, staging) = Default::default();
        Drafts { pool, cursors: Cursors::new(seed), new, throttled, long, jobs, staging, last_token: 0, passed: 0 }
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
        let waits = self.pool.size.is_outrun() && request.date_ms.is_none() && may_grow(&request.batch);
        if waits { self.throttled.push_back(request) } else { self.new.push_back(request) }
    }

    /// Drops the request of a connection. Its thread stops.
    pub fn cancel(&mut self, connection: u64) {
        self.new.retain(|request| request.connection != connection);
        self.throttled.retain(|request| request.connection != connection);
        self.long.retain(|(request, _)| request.connection != connection);
        self.jobs.retain(|_, job| job.request.connection != connection);
    }

    /// Time until [`Drafts::poll`] may have work.
    #[inline]
    pub fn poll_timeout(&self) -> Duration {
        match (self.new.is_empty(), self.long.is_empty() && self.throttled.is_empty()) {
            (false, _) => Duration::ZERO,
            (true, false) => CLAIM_INTERVAL,
            (true, true) => Duration::MAX,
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
        mut spawn: impl FnMut(Reading),
    ) -> Result<Option<(u64, Drafted)>, NodeError> {
        while let Some(request) = self.throttled.pop_front_if(|request| {
            !self.pool.size.is_outrun() || now.mono.since(request.batch.items[0].arrived) >= WAIT_MAX
        }) {
            self.new.push_back(request);
        }
        while let Some((request, claim)) = self.next() {
            let connection = request.connection;
            let Some((sources, engine)) = Sources::of(now, ranges.clone(), &request, self.passed) else {
                return Ok(Some((connection, Drafted::Unavailable)));
            };
            if asks_for_point(&request.batch) {
                return Ok(Some((connection, point::draft(ranges, sources.basis()))));
            }
            if claim.is_some() {
                let basis = sources.basis().clone();
                spawn(self.job(request, claim, sources, engine));
                return Ok(Some((connection, Drafted::Frozen(basis))));
            }
            let meter = loop_meter(sources.limits(), &request.batch.items[0].work);
            let data = OverlayView { io: IoMode::NonBlocking, ..OverlayView::frozen(COORDINATOR, engine) };
            let drafted = sources.evaluate(&request.batch, &data, &mut self.cursors, &meter, &|| false);
            self.pool.turn.spend(meter.spent());
            let drafted = match drafted {
                Err(ViewError::NotInMemory) => {
                    spawn(self.job(request, None, sources, engine));
                    continue;
                }
                Err(ViewError::TooMuch) => None,
                drafted => Some(drafted?),
            };
            if let news @ Some(_) = self.admit(request, None, drafted) {
                return Ok(news);
            }
        }
        Ok(None)
    }

    /// The next request that may begin; with its claim if it is long.
    #[inline]
    fn next(&mut self) -> Option<(DraftRequest, Option<Claim>)> {
        if let Some(request) = self.new.pop_front_if(|_| !self.pool.turn.is_spent()) {
            return Some((request, None));
        }
        let running = || self.jobs.values().filter(|job| job.claim.is_some()).count();
        let staging = || Arc::strong_count(&self.staging) - 1;
        if self.long.is_empty() || running() + staging() >= LONG_MAX {
            return None;
        }
        let at = self.long.iter().position(|(_, claim)| claim.try_grant())?;
        self.long.remove(at).map(|(request, claim)| (request, Some(claim)))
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
                draft.staged.iter_mut().for_each(|staged| staged.slot = self.staging.clone());
                let bytes = draft_bytes(&draft);
                draft.charge = (!self.pool.replies.is_small(bytes)).then(|| self.pool.replies.charge(bytes));
                Some((request.connection, Drafted::Done(draft)))
            }
            None if request.batch.items.len() == 1 => {
                self.long.push_back((request, claim.unwrap_or_else(|| self.pool.replies.claim())));
                None
            }
            drafted => Some((request.connection, drafted.unwrap_or(Drafted::TooMany))),
        }
    }

    /// Evaluates a request on another thread, over the data as it is now.
    fn job(&mut self, request: DraftRequest, claim: Option<Claim>, sources: Sources, engine: &impl Engine) -> Reading {
        mark!(DraftElsewhere);
        let (batch, running) = (request.batch.clone(), Arc::new(()));
        let (work, wanted) = (&batch.items[0].work, Arc::downgrade(&running));
        let walks = work.commands().iter().any(|command| command.spec.walks());
        let data = engine.freeze(if walks { Caching::Pass } else { Caching::Keep });
        let mut cursors = self.cursors.branch(&work.cursors());
        self.last_token += 1;
        self.jobs.insert(self.last_token, Job { request, claim: claim.clone(), _wanted: running });
        Reading::new(COORDINATOR, self.last_token, move || {
            let (work, data) = (&batch.items[0].work, OverlayView::frozen(COORDINATOR, &*data));
            let most = match work.writes() {
                true => work_max(work),
                false if work.runs_script() => SCRIPT_BYTES_MAX,
                false => u64::MAX,
            };
            let goes_on = |read_bytes| wanted.strong_count() > 0 && read_bytes <= most;
            let may_hold = |bytes| claim.as_ref().is_none_or(|claim| claim.hold(bytes));
            let meter = match claim {
                Some(_) => Meter::in_portions(sources.limits().portion_bytes_max, &goes_on).with_memory(&may_hold),
                None => loop_meter(sources.limits(), work),
            };
            let is_last_try = || claim.as_ref().is_some_and(|claim| !claim.waits());
            let drafted = match sources.evaluate(&batch, &data, &mut cursors, &meter, &is_last_try) {
                Err(ViewError::TooMuch) => None,
                drafted => Some(drafted?).filter(|drafted| may_hold(bytes_of(drafted))),
            };
            Ok(Read::Draft(drafted.map(|drafted| Box::new((drafted, cursors)))))
        })
    }

    /// A job has ended. Returns its result with its connection, unless it must run again or was cancelled.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_read(&mut self, done: ReadDone) -> Result<Option<(u64, Drafted)>, NodeError> {
        let (Read::Draft(result), Some(job)) = (done.result?, self.jobs.remove(&done.token)) else { return Ok(None) };
        let (drafted, cursors) = result.map(|result| *result).unzip();
        cursors.into_iter().for_each(|cursors| self.cursors.join(cursors));
        Ok(self.admit(job.request, job.claim, drafted))
    }
}

fn has_portions(drafted: &Drafted) -> bool {
    matches!(drafted, Drafted::Done(draft) if draft.staged.as_ref().is_some_and(|staged| !staged.portions.is_empty()))
}

fn bytes_of(drafted: &Drafted) -> usize {
    if let Drafted::Done(draft) = drafted { draft_bytes(draft) } else { 0 }
}

/// The memory of its replies and changes.
fn draft_bytes(draft: &Draft) -> usize {
    let changes = draft.parts.values().flat_map(|(_, part)| &part.changes);
    draft.done.iter().map(Done::bytes).chain(changes.map(prost::Message::encoded_len)).sum()
}
