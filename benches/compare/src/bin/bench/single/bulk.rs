//! [`Removal`] of many members or keys at once. Processor time includes the sweep that follows.

use std::time::{Duration, Instant, SystemTime};

use anyhow::ensure;
use dstore_bench::load::Figures;
use dstore_bench::servers::call;
use dstore_testkit::client::{Client, Reply};

use crate::contender::Contender;
use crate::stock::benchmark;

pub(super) const MEMBERS: usize = 500_000;
const EXPIRING_KEYS: usize = 60_000;

/// Time for writing those keys.
const EXPIRE_AFTER: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A sweep has begun by then.
const SWEEP_DELAY: Duration = Duration::from_millis(300);

#[derive(Clone, Copy)]
pub(super) enum Removal {
    /// The lower half of a sorted set.
    Scores,
    /// All but so many elements of a list.
    Trim(usize),
    /// Keys with one deadline: from then until DBSIZE is 0.
    Expiry,
}

impl Removal {
    /// All latencies are the time that the whole removal takes.
    pub(super) fn measure(self, contender: &Contender) -> anyhow::Result<Figures> {
        let (mut client, begun) = (contender.connect()?, Instant::now());
        self.remove(&mut client)?;
        let seconds = begun.elapsed().as_secs_f64();
        std::thread::sleep(SWEEP_DELAY);
        let removed = match self {
            Removal::Scores => MEMBERS / 2,
            Removal::Trim(kept) => MEMBERS - kept,
            Removal::Expiry => EXPIRING_KEYS,
        };
        let ms = seconds * 1e3;
        Ok(Figures { requests: removed as u64, rate: removed as f64 / seconds, p50_ms: ms, p99_ms: ms, p999_ms: ms })
    }

    pub(super) fn prepare(self, contender: &Contender) -> anyhow::Result<()> {
        match self {
            Removal::Scores => {
                contender.fill("zadd key", MEMBERS, |at| format!("{at} member:{at}"))?;
                contender.rest()
            }
            Removal::Trim(_) => {
                contender.fill("rpush key", MEMBERS, |at| format!("element:{at}"))?;
                contender.rest()
            }
            Removal::Expiry => {
                let deadline = SystemTime::now() + EXPIRE_AFTER;
                let deadline_ms = deadline.duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
                let set = format!("-P 64 -r 2000000000 set key:__rand_int__ value pxat {deadline_ms}");
                benchmark(contender, EXPIRING_KEYS as u64, &set)?;
                let left = deadline.duration_since(SystemTime::now()).unwrap_or_default();
                ensure!(!left.is_zero(), "the keys expired before all were written: the machine is too busy");
                std::thread::sleep(left);
                Ok(())
            }
        }
    }

    fn remove(self, client: &mut Client) -> anyhow::Result<()> {
        match self {
            Removal::Scores => {
                let removed = call(client, &format!("zremrangebyscore key 0 ({}", MEMBERS / 2))?;
                ensure!(removed == Reply::Integer(MEMBERS as i64 / 2), "removed {removed:?}");
            }
            Removal::Trim(kept) => _ = call(client, &format!("ltrim key -{kept} -1"))?,
            Removal::Expiry => {
                while call(client, "dbsize")? != Reply::Integer(0) {
                    std::thread::sleep(POLL_INTERVAL);
                }
            }
        }
        Ok(())
    }
}
