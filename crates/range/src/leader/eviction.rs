//! [`Eviction`]: keeps the data below `maxmemory`. [`dstore_kv::evict`] chooses the keys.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_kv::{Cursors, Evicted, Mode, Policy, Shared, View, ViewError};
use dstore_raft::Time;
use dstore_resp::CommandFlags;
use dstore_storage::layout::Stamp;
use dstore_storage::{Caching, Engine};
use dstore_transaction::LockTable;
use dstore_wire::{Batch, Now, Work};

use super::eviction_share::{Candidates, Share};
use super::proposals::Proposals;
use super::sweep::SWEEP_INTERVAL;
use crate::error::NodeError;
use crate::eval::{Evaluator, unmetered};
use crate::executor::Executor;
use crate::executor::prefetch::Prefetches;
use crate::job::Read;
use crate::pool::data_size::{bytes_over, is_far_over};
use crate::replica::Replica;
use crate::replica::size::Size;
use crate::scheduler::{Scheduler, Task};

/// Writes wait for eviction no longer than this, so that they do not fail when the limit is lowered by much.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(500);

/// So many evictions are remembered while the sweep is behind. So an endless sweep does not lift the limit.
const ORPHANS_MAX: usize = 100;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// The size of the data; none without a `maxmemory`.
    size: Option<Size>,
    /// The size of the members of evicted collections, and the time from which the sweep removes them; oldest first.
    orphans: VecDeque<(u64, Time)>,
    /// The data is far above the limit: batches that may grow it wait.
    is_outrun: bool,
    /// The last eviction found no key.
    is_in_vain: bool,
    /// The random numbers for the next choice of keys, if that is prefetched: it must draw the same keys again.
    draws: Option<Cursors>,
    prefetches: Prefetches,
    /// The range's share of the cluster's excess, if the key space is cut.
    share: Share,
}

/// Whether a batch may grow the data.
pub(crate) fn may_grow(batch: &Batch) -> bool {
    let grows = |work: &Work| {
        work.runs_script() || work.commands().iter().any(|command| command.spec.flags.has(CommandFlags::DENYOOM))
    };
    batch.items.iter().any(|item| grows(&item.work))
}

/// Whether commands must not grow the data, as far as a node knows that does not lead.
pub(crate) fn is_full_when_empty(shared: &Shared) -> bool {
    bytes_over(shared, None) > 0 && shared.policy == Policy::NoEviction
}

impl Eviction {
    pub(crate) fn data_bytes(&self) -> Option<u64> {
        self.size.as_ref().and_then(Size::bytes)
    }

    pub(super) fn size(&mut self) -> &mut Option<Size> {
        &mut self.size
    }

    pub(super) fn prefetches(&mut self) -> &mut Prefetches {
        &mut self.prefetches
    }

    /// Begins to measure the data if its size is needed. Returns whether it is full: the next commands must not grow it.
    pub(super) fn watch_size(
        &mut self,
        executor: &Executor,
        replica: &Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) -> bool {
        let shared = &executor.settings().state.shared;
        if replica.state().ownership().is_some() {
            self.is_outrun = executor.pool().size.is_outrun();
            return executor.settings().state.is_full;
        }
        if shared.data_bytes_max == 0 {
            self.size = None;
        } else if self.size.is_none() {
            let token = scheduler.next_token();
            let (size, measure) = Size::measure(token, replica.state().engine().freeze(Caching::Pass));
            scheduler.spawn(replica.id(), token, || Ok(measure()?.map_or(Read::Nothing, Read::Size)));
            self.size = Some(size);
        }
        let over = bytes_over(shared, self.data_bytes());
        self.is_in_vain &= over > 0;
        let evicts = shared.policy != Policy::NoEviction && !self.is_in_vain;
        self.is_outrun = evicts && is_far_over(shared, over);
        over > 0 && !evicts
    }

    /// Whether a batch has to wait, because eviction does not keep up with the writes.
    pub(crate) fn is_outrun_by(&self, task: &Task) -> bool {
        self.is_outrun && may_grow(task.batch())
    }

    /// Whether such a batch may go on: eviction has caught up, or it has waited long enough.
    pub(crate) fn lets_pass(&self, waited: Duration) -> bool {
        !self.is_outrun || waited >= WAIT_MAX
    }

    /// How many bytes to evict now. `is_sweeping` if the sweep has more to remove.
    pub(super) fn bytes_wanted(
        &mut self,
        now: Now,
        is_sweeping: bool,
        executor: &Executor,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) -> Result<u64, NodeError> {
        if self.prefetches.is_running() {
            return Ok(0);
        }
        // Evicted members may still count as data. No further keys are evicted for them.
        self.orphans.retain(|(_, due)| is_sweeping || now.mono < *due);
        let (shared, orphan_bytes) =
            (&executor.settings().state.shared, self.orphans.iter().map(|(bytes, _)| bytes).sum());
        if proposals.ownership().is_some() {
            return Ok(self.share.bytes_wanted(now, orphan_bytes, executor, proposals, replica)?);
        } else if shared.policy == Policy::NoEviction {
            return Ok(0);
        }
        let logged_bytes = match self.data_bytes() {
            Some(bytes) => proposals.growth(replica)?.map(|grown| bytes.saturating_add_signed(grown)),
            None => None,
        };
        Ok(bytes_over(shared, logged_bytes).saturating_sub(orphan_bytes))
    }

    pub(super) fn share(&mut self) -> &mut Share {
        &mut self.share
    }

    /// Chooses keys of this size in all. The same ones again, until [`Eviction::evicted`].
    pub(super) fn choose(
        &mut self,
        now: Now,
        bytes: u64,
        locks: &LockTable,
        proposals: &mut Proposals,
        replica: &Replica<impl Engine>,
        executor: &mut Executor,
    ) -> Result<Evicted, ViewError> {
        let mut draws = self.draws(executor);
        let (settings, mode) = (executor.settings(), proposals.mode(now, replica));
        let (policy, view) = (settings.state.shared.policy, proposals.view(self.prefetches.io(), replica));
        let age = |data_key: &[u8]| executor.pool().key_use.age(now.mono, policy, data_key);
        let candidates = Candidates::new(&view, replica.state().owner(), locks);
        let view: &dyn View = if proposals.ownership().is_some() { &candidates } else { &view };
        let evicted = Evaluator::new(replica.date_ms(now), settings, &mut draws, &unmetered()).evict(
            (view, replica.id()),
            mode,
            (policy, bytes),
            &age,
        );
        self.share.note_choice(&candidates);
        evicted
    }

    fn draws(&mut self, executor: &mut Executor) -> Cursors {
        self.draws.get_or_insert_with(|| executor.cursors().branch(&[])).twin(&[])
    }

    /// Reads what that choice needs into memory.
    pub(super) fn prefetch(
        &mut self,
        now: Now,
        bytes: u64,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) {
        let (owner, settings, now_ms) =
            (replica.state().owner().clone(), executor.settings().clone(), replica.date_ms(now));
        let (mut draws, stamp) = (self.draws(executor), Stamp::next(replica.state().applied().stamp.as_u64(), now_ms));
        self.prefetches.start(replica, scheduler, move |view| {
            let (mode, wanted) = (Mode::Write { stamp, ordinal: 0 }, (settings.state.shared.policy, bytes));
            let evicted = Evaluator::new(now_ms, &settings, &mut draws, &unmetered()).evict(
                (&Candidates::new(view, &owner, &LockTable::default()), owner.range),
                mode,
                wanted,
                &|_| 0,
            )?;
            dstore_kv::settle(evicted.outcome.changes, &owner, stamp, view, &mut Vec::new())
        });
    }

    /// A choice was logged, and has left members of this size for the sweep.
    pub(super) fn evicted(&mut self, now: Time, has_changed: bool, orphan_bytes: u64) {
        self.prefetches.succeeded();
        (self.draws, self.is_in_vain) = (None, !has_changed);
        if orphan_bytes > 0 {
            self.orphans.push_back((orphan_bytes, now + SWEEP_INTERVAL));
            self.orphans.drain(..self.orphans.len().saturating_sub(ORPHANS_MAX));
        }
    }
}
