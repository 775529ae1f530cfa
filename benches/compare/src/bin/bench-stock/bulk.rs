//! Removal of many members or keys at once, beside Redis. Processor time includes the sweep that follows.

use std::time::{Duration, Instant, SystemTime};

use anyhow::ensure;
use dstore_bench::middle;
use dstore_testkit::client::{Client, Reply};

use crate::plan::{Plan, Ratios};
use crate::rows::builds;
use crate::servers::{Contender, UNPRIVILEGED, call};

const MEMBERS: usize = 500_000;
const EXPIRING_KEYS: usize = 60_000;

/// Time for writing those keys.
const EXPIRE_AFTER: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A sweep has begun by then.
const SWEEP_DELAY: Duration = Duration::from_millis(300);

#[derive(Clone, Copy)]
enum Removal {
    /// The lower half of a sorted set.
    Scores,
    /// All but so many elements of a list.
    Trim(usize),
    /// Keys with one deadline: from then until DBSIZE is 0.
    Expiry,
}

const ROWS: [(&str, Removal); 4] = [
    ("zremrangebyscore", Removal::Scores),
    ("ltrim-half", Removal::Trim(MEMBERS / 2)),
    ("ltrim-to-1000", Removal::Trim(1_000)),
    ("expiry", Removal::Expiry),
];

pub(crate) fn run(plan: &Plan) -> anyhow::Result<Ratios> {
    let (mut all, mut ratios) = (builds(plan, &UNPRIVILEGED)?, Ratios::new());
    all.push(Contender::redis(1));
    println!("collections of {MEMBERS} members; {EXPIRING_KEYS} keys that expire together\n");
    println!("{:<27}{:>10}{:>10}", "", "takes ms", "CPU ms");
    for (name, removal) in ROWS.into_iter().filter(|(name, _)| plan.has(name)) {
        let (mut took_ms, mut cpu_ms) = (vec![Vec::new(); all.len()], vec![Vec::new(); all.len()]);
        for at in plan.turns(all.len()) {
            let (took, cpu) = removal.measure(&all[at])?;
            took_ms[at].push(took.as_secs_f64() * 1e3);
            cpu_ms[at].push(cpu.as_secs_f64() * 1e3);
        }
        for (at, who) in all.iter().map(Contender::name).enumerate() {
            println!("{name:<18}{who:<9}{:>10.1}{:>10.0}", middle(&took_ms[at]), middle(&cpu_ms[at]));
            if at > 0 {
                ratios.push((format!("bulk-{name}-{who}"), middle(&took_ms[at]) / middle(&took_ms[0])));
            }
        }
    }
    Ok(ratios)
}

impl Removal {
    /// How long it takes, and the server's processor time.
    fn measure(self, contender: &Contender) -> anyhow::Result<(Duration, Duration)> {
        let mut client = contender.connect()?;
        contender.turn(|| call(&mut client, "flushall"))?;
        self.prepare(contender)?;
        let (begun, cpu_before) = (Instant::now(), contender.cpu());
        let took = contender.turn(|| {
            self.remove(&mut client)?;
            let took = begun.elapsed();
            std::thread::sleep(SWEEP_DELAY);
            Ok(took)
        })?;
        Ok((took, contender.cpu() - cpu_before))
    }

    fn prepare(self, contender: &Contender) -> anyhow::Result<()> {
        match self {
            Removal::Scores => contender.turn(|| contender.fill("zadd key", MEMBERS, |at| format!("{at} member:{at}"))),
            Removal::Trim(_) => contender.turn(|| contender.fill("rpush key", MEMBERS, |at| format!("element:{at}"))),
            Removal::Expiry => {
                let deadline = SystemTime::now() + EXPIRE_AFTER;
                let deadline_ms = deadline.duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
                let set = format!("-P 64 -r 2000000000 set key:__rand_int__ value pxat {deadline_ms}");
                crate::tool::benchmark(contender.port(), EXPIRING_KEYS as u64, &set)?;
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
