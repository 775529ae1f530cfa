//! Evicts keys when the data has reached `maxmemory`: see [`dstore_kv::evict`].

use std::time::Duration;

use dstore_kv::{Cursors, Mode, Policy, Shared, ViewError};
use dstore_resp::CommandFlags;
use dstore_storage::layout::Stamp;
use dstore_storage::{Caching, Engine};
use dstore_wire::{Now, Work};

use super::Range;
use super::sweep::SWEEP_INTERVAL;
use crate::error::NodeError;
use crate::load::unmetered;
use crate::output::Output;
use crate::parked::{Chore, Parked, Read, Reading};
use crate::replica::{Evaluated, Order};
use crate::size::Size;
use crate::task::{Task, Way};
use crate::tools::Tools;

/// What counts as the size of no data at all. So a `maxmemory` of 1 refuses every write, as in Redis: tests of applications rely on it.
const EMPTY_BYTES: u64 = 100;

/// Writes wait if the data exceeds the limit by this share of it (an eighth), and by so many bytes.
const OVER_SHARE: u64 = 8;
const OVER_BYTES_MIN: u64 = 1 << 20;

/// They wait no longer than this, so that they do not fail when the limit is lowered by much.
const WAIT_MAX: Duration = Duration::from_millis(500);

impl<E: Engine> Range<E> {
    /// The size of the data as `maxmemory` counts it. Only a leader with a `maxmemory` knows it.
    pub fn data_bytes(&self) -> Option<u64> {
        self.replica.size.as_ref().and_then(Size::bytes)
    }

    /// By how many bytes data of this size is too large. Data of unknown size counts as empty.
    fn bytes_over(&self, bytes: Option<u64>) -> u64 {
        match self.limits.commands.shared.data_bytes_max {
            0 => 0,
            bytes_max => (bytes.unwrap_or(0) + EMPTY_BYTES).saturating_sub(bytes_max),
        }
    }

    /// Begins to measure the data if its size is needed, and decides whether the next commands may grow it.
    pub(super) fn watch_size(&mut self) {
        let Shared { data_bytes_max, policy, .. } = self.limits.commands.shared;
        if data_bytes_max == 0 {
            self.replica.size = None;
        } else if self.replica.size.is_none() && self.serving().is_some() {
            let token = self.parking.next_token();
            let (size, measure) = Size::measure(token, self.engine.freeze(Caching::Pass));
            let reading = Reading::new(self.id(), token, || Ok(measure()?.map_or(Read::Nothing, Read::Size)));
            self.replica.size = Some(size);
            self.outputs.push_back(Output::Read(reading));
        }
        let over = self.bytes_over(self.data_bytes());
        self.eviction.is_in_vain &= over > 0;
        let evicts = policy != Policy::NoEviction && !self.eviction.is_in_vain;
        self.limits.commands.is_full = over > 0 && !evicts;
        self.eviction.is_outrun = evicts && over > (data_bytes_max / OVER_SHARE).max(OVER_BYTES_MIN);
    }

    /// Whether a batch has to wait, because eviction does not keep up with the writes.
    pub(super) fn outruns_eviction(&self, task: &Task) -> bool {
        let may_grow = |work: &Work| {
            work.runs_script() || work.commands().iter().any(|command| command.spec.flags.has(CommandFlags::DENYOOM))
        };
        self.eviction.is_outrun && task.batch().items.iter().any(|item| may_grow(&item.work))
    }

    pub(super) fn wait_for_eviction(&mut self, now: Now, task: Task) {
        let token = self.parking.next_token();
        self.park(token, task, Order::Logged);
        self.eviction.behind.push_back((token, now.mono));
    }

    /// Resumes those batches when eviction has caught up, or they have waited long enough.
    pub(super) fn go_on_behind_eviction(&mut self, now: Now) -> Result<(), NodeError> {
        let is_outrun = std::mem::take(&mut self.eviction.is_outrun);
        while let Some((token, _)) =
            self.eviction.behind.pop_front_if(|(_, since)| !is_outrun || now.mono.since(*since) >= WAIT_MAX)
        {
            self.unpark(now, token)?;
        }
        self.eviction.is_outrun = is_outrun;
        Ok(())
    }

    /// Evicts keys if the data is too large. `is_sweeping` if the sweep has more to remove. True if there may be more to evict.
    pub(super) fn evict(&mut self, now: Now, is_sweeping: bool) -> Result<bool, NodeError> {
        let policy = self.limits.commands.shared.policy;
        self.eviction.follow(policy);
        if policy == Policy::NoEviction || self.parking.is_rehearsed(Chore::Eviction) {
            return Ok(false);
        }
        let over = self.bytes_over(self.replica.logged_size(&self.engine)?);
        let wanted = over.saturating_sub(self.eviction.orphan_bytes(now.mono, is_sweeping));
        if wanted == 0 {
            return Ok(false);
        }
        let draws = self.eviction.draws.take().unwrap_or_else(|| self.cursors.branch(&[]));
        match self.evict_drawn(now, draws.twin(&[]), (policy, wanted)) {
            Err(NodeError::View(ViewError::NotInMemory)) => {
                self.rehearse_eviction(now, draws, (policy, wanted));
                Ok(true)
            }
            evicted => evicted.map(|()| !self.eviction.is_in_vain),
        }
    }

    /// Evicts keys that `draws` chooses, if the open entry has room for the changes.
    fn evict_drawn(&mut self, now: Now, draws: Cursors, (policy, wanted): (Policy, u64)) -> Result<(), NodeError> {
        let (eviction, cursors) = (std::mem::take(&mut self.eviction), std::mem::replace(&mut self.cursors, draws));
        let (id, meter) = (self.id(), unmetered());
        let way = Way { order: Order::Logged, patience: self.parking.patience_of(Chore::Eviction), meter: &meter };
        let (mut gone, mut orphan_bytes) = (0, 0);
        let evaluated = self.evaluate(now, way, |tools, view, mode| {
            let age = |data_key: &[u8]| eviction.age(now.mono, policy, data_key);
            let evicted = tools.evict((view, id), mode, (policy, wanted), &age)?;
            (gone, orphan_bytes) = (evicted.keys, evicted.orphan_bytes);
            Ok(evicted.outcome)
        });
        (self.eviction, self.cursors) = (eviction, cursors);
        let Evaluated::Done(_, has_changed) = evaluated? else { return Ok(()) };
        self.parking.has_done(Chore::Eviction);
        self.counts.evicted_keys += gone;
        self.eviction.is_in_vain = !has_changed;
        self.eviction.note_orphans(orphan_bytes, now.mono + SWEEP_INTERVAL);
        Ok(())
    }

    /// Reads what an eviction needs into memory, on another thread.
    fn rehearse_eviction(&mut self, now: Now, draws: Cursors, wanted: (Policy, u64)) {
        let (range, owner, limits) = (self.id(), self.replica.owner().clone(), self.limits.clone());
        let now_ms = self.replica.date_ms(now);
        let stamp = Stamp::next(self.replica.applied().stamp.as_u64(), now_ms);
        let mut twin = draws.twin(&[]);
        let token = self.read_elsewhere(move |view| {
            let meter = unmetered();
            let mut tools = Tools::new(now_ms, &limits, &mut twin, &meter);
            let evicted = tools.evict((view, range), Mode::Write { stamp, ordinal: 0 }, wanted, &|_| 0)?;
            dstore_kv::settle(evicted.outcome.changes, &owner, stamp, view, &mut Vec::new())
        });
        self.eviction.draws = Some(draws);
        self.parking.keep(token, Parked::Chore(Chore::Eviction));
    }
}
