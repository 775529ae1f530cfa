//! [`Pair`]: dstore and Redis with the same dataset. It measures a row on both, with the work that they defer.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::bail;

use super::host::Host;
use super::side::{Counts, Side};
use super::table::{Dataset, Row};

/// dstore empties its write buffer within two seconds of the last write.
const WRITE_BACK_DELAY: Duration = Duration::from_secs(2);

/// A node rests if it is busier than an idle one by at most this share of a look. A look is longer than the interval of the sweep.
const RESTING_SHARE_MAX: f64 = 0.03;
const LOOK: Duration = Duration::from_millis(200);
const LOOKS_MAX: usize = 600;

/// The looks that measure what an idle node spends.
const IDLE_LOOKS: usize = 5;

/// Only one server is under load at a time. Other pairs wait for their deferred work meanwhile.
fn exclusive_load() -> MutexGuard<'static, ()> {
    static LOAD: Mutex<()> = Mutex::new(());
    LOAD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What one request of a row took.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) ours_us: f64,
    pub(super) theirs_us: f64,
    pub(super) counts: Counts,
}

impl Sample {
    /// Our processor time over Redis's.
    pub(super) fn factor(&self) -> f64 {
        self.ours_us / self.theirs_us
    }
}

/// See the [module](self).
pub(super) struct Pair<'a> {
    dataset: &'a Dataset,
    ours: Side,
    theirs: Side,
    /// The share of a core that dstore's timers take without any request.
    idle_share: f64,
}

impl Pair<'_> {
    pub(super) fn start(dataset: &Dataset) -> anyhow::Result<Pair<'_>> {
        let (dstore, redis) = (Host::dstore(dataset)?, Host::redis(dataset)?);
        let load = exclusive_load();
        let (ours, theirs) = (Side::filled(dstore, dataset)?, Side::filled(redis, dataset)?);
        drop(load);
        let mut pair = Pair { dataset, ours, theirs, idle_share: RESTING_SHARE_MAX };
        pair.rest()?;
        let shares = (0..IDLE_LOOKS).map(|_| pair.busy_share()).collect::<Result<Vec<_>, _>>()?;
        pair.idle_share = dstore_bench::middle(&shares);
        Ok(pair)
    }

    /// Gives each server one turn with this budget of processor time.
    pub(super) fn measure(&mut self, row: &Row, budget: Duration) -> anyhow::Result<Sample> {
        let load = exclusive_load();
        let theirs_us = self.measure_redis(row, budget)?;
        if row.is_warmed {
            self.ours.turn(&row.ours, row, Duration::ZERO)?;
        }
        let (counted, before) = (self.ours.counts()?, self.ours.cpu()?);
        let requests = self.ours.turn(&row.ours, row, budget)? as f64;
        let mut spent = self.ours.cpu()? - before;
        let after_turn = self.ours.counts()?;
        drop(load);
        let has_logged = after_turn.last() != counted.last();
        if has_logged {
            spent += self.deferred_work(after_turn)?;
        }
        let totals = self.ours.counts()?;
        self.ours.check_size(self.dataset)?;
        self.theirs.check_size(self.dataset)?;
        let counts = std::array::from_fn(|at| Some((totals[at]? - counted[at]?) / requests));
        Ok(Sample { ours_us: spent.as_secs_f64() * 1e6 / requests, theirs_us, counts })
    }

    fn measure_redis(&mut self, row: &Row, budget: Duration) -> anyhow::Result<f64> {
        let before = self.theirs.cpu()?;
        let requests = self.theirs.turn(&row.theirs, row, budget)?;
        while self.theirs.is_freeing()? {
            sleep(LOOK);
        }
        if self.dataset.needs_oracle && row.is_single {
            self.theirs.wait_for_indexes()?;
        }
        Ok((self.theirs.cpu()? - before).as_secs_f64() * 1e6 / requests as f64)
    }

    /// Waits for dstore's write-back, sweep, indexing and compactions. Returns their processor time.
    fn deferred_work(&mut self, after_turn: Counts) -> anyhow::Result<Duration> {
        let (begun, before, loop_before) = (Instant::now(), self.ours.cpu()?, self.ours.loop_cpu()?);
        self.rest()?;
        let (all, on_loop) = (self.ours.cpu()? - before, self.ours.loop_cpu()? - loop_before);
        // The timers' cost varies, so it is only estimated if the loop had other work: a sweep or indexing, which write to the log.
        let has_swept = self.ours.counts()?.last() != after_turn.last();
        let timers = if has_swept { begun.elapsed().mul_f64(self.idle_share).min(on_loop) } else { on_loop };
        Ok(all.saturating_sub(timers))
    }

    fn rest(&self) -> anyhow::Result<()> {
        sleep(WRITE_BACK_DELAY);
        let mut quiet_until = Instant::now();
        for _ in 0..LOOKS_MAX {
            if self.busy_share()? > self.idle_share + RESTING_SHARE_MAX {
                // The sweep's own writes are written back too.
                quiet_until = Instant::now() + WRITE_BACK_DELAY / 2;
            } else if Instant::now() >= quiet_until {
                return Ok(());
            }
        }
        bail!("dstore stays busy without requests")
    }

    fn busy_share(&self) -> anyhow::Result<f64> {
        let (begun, before) = (Instant::now(), self.ours.cpu()?);
        sleep(LOOK);
        Ok((self.ours.cpu()? - before).div_duration_f64(begun.elapsed()))
    }
}
