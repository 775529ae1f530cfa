//! A range's sizes and eviction scores, and the backpressure on writes while eviction or indexing lags.

use dstore_kv::PerDatabase;
use dstore_storage::Engine;
use dstore_wire::Now;
use dstore_wire::eviction::Scores;

use super::Range;
use crate::error::NodeError;
use crate::eval::view::IoMode;
use crate::leader::eviction::THROTTLE_WAIT_MAX;
use crate::scheduler::WaitReason;

impl<E: Engine> Range<E> {
    /// Returns the size of each database in this range as of the last applied entry, or `None` if the key space is not split. While
    /// there is a limit, a leader leaves out the garbage. A follower cannot.
    #[inline]
    pub fn applied_database_sizes(&self) -> Option<&PerDatabase> {
        self.span().map(|_| self.live_sizes().unwrap_or(&self.replica.state().stored_size().0))
    }

    #[inline]
    fn live_sizes(&self) -> Option<&PerDatabase> {
        self.leader.as_ref()?.proposals().sizes().published()
    }

    /// Those sizes change only together with this number or the applied index.
    #[inline]
    pub fn size_revision(&self) -> u64 {
        self.leader.as_ref().map_or(0, |leader| leader.proposals().sizes().revision())
    }

    /// The size of each database as `maxmemory` counts it. If the key space is not split, only a leader with a size limit knows the sizes.
    pub(super) fn database_bytes(&self) -> Option<&PerDatabase> {
        self.applied_database_sizes()
            .or_else(|| self.live_sizes())
            .or_else(|| self.leader.as_ref()?.proposals().sizes().bytes())
    }

    /// The number of keys with an expiry in each database; none until the range has counted them.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub fn expiring_counts(&self) -> Result<Option<PerDatabase>, NodeError> {
        Ok(dstore_kv::expiring_counts(&self.replica.state().view(IoMode::Blocking), self.id())?)
    }

    /// On the leader: returns a histogram of the scores that decide which keys are evicted first, for each size limit that the data has
    /// nearly reached.
    pub fn eviction_score_histograms(&self, now: Now) -> Vec<Scores> {
        let applied = self.applied_database_sizes().unwrap_or(&self.replica.state().stored_size().0);
        let now_ms = self.replica.corrected_wall_clock_ms(now);
        self.leader
            .as_ref()
            .map(|leader| leader.eviction().score_histograms(applied, now_ms, &self.executor))
            .unwrap_or_default()
    }

    /// Whether the oldest write request that is waiting for eviction or indexing to catch up may now run. It may run once the backlog has
    /// cleared, or after waiting for `THROTTLE_WAIT_MAX`.
    #[inline]
    pub(super) fn may_resume_throttled_write(&self, now: Now) -> bool {
        let first = self.scheduler.parked_tasks(WaitReason::Backlog).first_key_value().zip(self.leader.as_ref());
        first.is_some_and(|((_, waiter), leader)| {
            now.mono.since(waiter.since) >= THROTTLE_WAIT_MAX
                || !leader.must_throttle(waiter.task.batch(), &self.replica, &self.executor)
        })
    }
}
