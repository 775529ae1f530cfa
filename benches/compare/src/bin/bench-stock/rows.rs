//! The headline table: one node beside Redis, Valkey and Kvrocks. For each row, a trial chooses the faster of two settings of each peer.
//!
//! Processor time is that of all rounds of a row together, so it includes work that a server does after its turn.

use std::time::Duration;

use dstore_bench::middle;

use crate::plan::{Plan, Ratios, cores};
use crate::servers::{Contender, UNPRIVILEGED};
use crate::tool::{Timing, benchmark};

/// Keys, and members of each collection.
const KEYS: usize = 100_000;
const VALUE_BYTES: usize = 100;

/// Names, and arguments of `redis-benchmark`. Its own HSET always writes the same value.
const ROWS: [(&str, &str); 9] = [
    ("set", "-t set"),
    ("get", "-t get"),
    ("set-p16", "-P 16 -t set"),
    ("get-p16", "-P 16 -t get"),
    ("zadd-p16", "-P 16 -t zadd"),
    ("hset-p16", "-P 16 -t hset"),
    ("hset-changed-p16", "-P 16 hset myhash element:__rand_int__ __rand_int__"),
    ("eval-p16", "-P 16 eval return(redis.call('incr',KEYS[1])) 1 counter:__rand_int__"),
    ("lrange-100", "lrange mylist 0 99"),
];

/// These have a million keys of 1 KB, and only Valkey beside them.
const MILLION_ROWS: [(&str, &str); 2] = [("million-get-p16", "-P 16 -t get"), ("million-set-p16", "-P 16 -t set")];

/// A multiple of the requests that are under way.
const REQUESTS_MIN: u64 = 1_600;

pub(crate) fn run(plan: &Plan) -> anyhow::Result<Ratios> {
    println!("redis-benchmark with 50 connections; `tuned` has a real-time log writer, if the kernel allows it\n");
    println!("{:<44}{:>10}{:>9}{:>9}{:>16}{:>16}", "", "req/s", "p99 ms", "CPU us", "dstore's rate", "its CPU time");
    let (mut ratios, io_threads) = (Ratios::new(), [1, (cores() / 2).clamp(2, 8)]);
    if ROWS.iter().any(|(name, _)| plan.has(name)) {
        let mut all = builds(plan, &UNPRIVILEGED)?;
        if plan.is_beside("tuned") {
            all.push(Contender::dstore("tuned", None, &["--realtime-writer", "true"])?);
        }
        if plan.is_beside("redis") {
            all.extend(io_threads.map(Contender::redis));
        }
        if plan.is_beside("valkey") {
            all.extend(io_threads.map(Contender::valkey));
        }
        if plan.is_beside("kvrocks") {
            // Its workers wait for their syncs, so writes need many of them.
            all.extend([cores(), 50].map(Contender::kvrocks));
        }
        all.iter().try_for_each(|contender| contender.turn(|| fill(contender, plan)))?;
        for (name, arguments) in ROWS.into_iter().filter(|(name, _)| plan.has(name)) {
            ratios.extend(row(plan, &all, name, &format!("-r {KEYS} -d {VALUE_BYTES} {arguments}"), 1.0)?);
        }
    }
    if MILLION_ROWS.iter().any(|(name, _)| plan.has(name)) {
        let mut all = builds(plan, &[UNPRIVILEGED, ["--memory-bytes-max", "4GiB"]].concat())?;
        all.extend(io_threads.map(Contender::valkey));
        all.iter().try_for_each(|contender| contender.turn(|| contender.fill_keys(1_000_000, 1_000)))?;
        for (name, arguments) in MILLION_ROWS.into_iter().filter(|(name, _)| plan.has(name)) {
            ratios.extend(row(plan, &all, name, &format!("-r 1000000 -d 1000 {arguments}"), 3.0)?);
        }
    }
    Ok(ratios)
}

/// The program under test, and the other build if there is one.
pub(crate) fn builds(plan: &Plan, flags: &[&str]) -> anyhow::Result<Vec<Contender>> {
    let base = plan.base().map(|base| Contender::dstore("base", Some(base), flags));
    std::iter::once(Contender::dstore("dstore", None, flags)).chain(base).collect()
}

fn fill(contender: &Contender, plan: &Plan) -> anyhow::Result<()> {
    let count =
        |verb: &str| if ROWS.iter().any(|(name, _)| name.starts_with(verb) && plan.has(name)) { KEYS } else { 0 };
    contender.fill_keys(count("set").max(count("get")), VALUE_BYTES)?;
    contender.fill("zadd myzset", count("zadd"), |number| format!("{number} element:{number:012}"))?;
    contender.fill("hset myhash", count("hset"), |number| format!("element:{number:012} x"))?;
    contender.fill("mset", count("eval"), |number| format!("counter:{number:012} 0"))?;
    contender.fill("lpush mylist", count("lrange") / 10, |_| "x".repeat(VALUE_BYTES))
}

/// One line of a row.
struct Side<'a> {
    contender: &'a Contender,
    /// In each round.
    requests: u64,
    cpu_before: Duration,
    rounds: Vec<Timing>,
}

impl Side<'_> {
    /// Warms the server up, and finds how many requests it answers in so many seconds.
    fn after_trial<'a>(contender: &'a Contender, arguments: &str, seconds: f64) -> anyhow::Result<Side<'a>> {
        let requests_for =
            |timing: Timing, seconds: f64| ((timing.rate * seconds) as u64).next_multiple_of(REQUESTS_MIN);
        let trial = contender.turn(|| {
            let first = benchmark(contender.port(), REQUESTS_MIN, arguments)?;
            benchmark(contender.port(), requests_for(first, seconds / 2.0), arguments)
        })?;
        Ok(Side { contender, requests: requests_for(trial, seconds), cpu_before: contender.cpu(), rounds: Vec::new() })
    }

    fn cpu_us(&self) -> f64 {
        (self.contender.cpu() - self.cpu_before).as_secs_f64() * 1e6 / (self.requests * self.rounds.len() as u64) as f64
    }

    fn median(&self, figure: impl Fn(&Timing) -> f64) -> f64 {
        middle(&self.rounds.iter().map(figure).collect::<Vec<_>>())
    }
}

fn row(plan: &Plan, all: &[Contender], name: &str, arguments: &str, seconds: f64) -> anyhow::Result<Ratios> {
    let mut sides = Vec::new();
    for settings in all.chunk_by(|one, other| one.name() == other.name()) {
        let tried = settings.iter().map(|contender| Side::after_trial(contender, arguments, seconds));
        sides.extend(tried.collect::<anyhow::Result<Vec<_>>>()?.into_iter().max_by_key(|side| side.requests));
    }
    // By now the first ones have written back what their trials have left.
    sides.iter_mut().for_each(|side| side.cpu_before = side.contender.cpu());
    for at in plan.turns(sides.len()) {
        let Side { contender, requests, rounds, .. } = &mut sides[at];
        rounds.push(contender.turn(|| benchmark(contender.port(), *requests, arguments))?);
    }
    let (ours, mut ratios) = (&sides[0], Ratios::new());
    for side in &sides {
        let (who, setting, cpu_us) = (side.contender.name(), side.contender.setting(), side.cpu_us());
        let (rate, p99_ms) = (side.median(|timing| timing.rate), side.median(|timing| timing.p99_ms));
        let rates: Vec<f64> =
            ours.rounds.iter().zip(&side.rounds).map(|(ours, theirs)| ours.rate / theirs.rate).collect();
        let (ratio, of_cpu) = (middle(&rates), ours.cpu_us() / cpu_us);
        println!("{name:<18}{who:<9}{setting:<17}{rate:>10.0}{p99_ms:>9.2}{cpu_us:>9.1}{ratio:>16.2}{of_cpu:>16.2}");
        if !matches!(who, "dstore" | "tuned") {
            ratios.push((format!("stock-{name}-{who}"), ratio));
        }
    }
    println!();
    Ok(ratios)
}
