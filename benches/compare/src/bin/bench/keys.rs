//! The same loads over more and more keys: what an operation costs must not grow with them.
//!
//! Each node is measured right after its fill, and again after a rest. A ratio is the processor time with the fewest keys over that with the most.
//!
//! A load pays for the compactions that it causes, and for no others: its processor time counts until the machine is quiet again.

use std::time::Duration;

use dstore_bench::load::{Figures, Load, UNTIL_FILLED, Verb};
use dstore_bench::servers::start_dstore;
use dstore_bench::{Run, options, shown, usage};
use dstore_testkit::process::Server;
use dstore_testkit::scratch::Scratch;

const VALUE_BYTES: usize = 100;

/// The largest node's keys. The other two nodes have a tenth and a hundredth of them.
const KEYS: usize = 10_000_000;

/// Writes every key once.
const FILL: Load = Load { verb: Verb::Fill(VALUE_BYTES), connections: 50, pipeline: 16, keys: KEYS };

const REST_MINUTES: usize = 10;

/// A load of SETs writes at least this share of the keys, in percent. Fewer writes may not start a compaction.
const WRITTEN_PERCENT_MIN: u64 = 20;

/// By then the node has begun to hand the last writes of a load to RocksDB.
const SETTLES_WITHIN: Duration = Duration::from_secs(2);

/// How often a load waits for a quiet machine, for half a minute each.
const WAITS_MAX: usize = 10;

const LOADS: [(&str, Verb, usize); 4] = [
    ("set-c50", Verb::Set(VALUE_BYTES), 1),
    ("set-c50-p16", Verb::Set(VALUE_BYTES), 16),
    ("get-c50", Verb::Get, 1),
    ("get-c50-p16", Verb::Get, 16),
];

pub(crate) fn run() -> anyhow::Result<()> {
    let (rounds, keys) = (options::number("ROUNDS", options::ROUNDS)?, options::number("KEYS", KEYS)?);
    let sizes = [keys.div_ceil(100), keys.div_ceil(10), keys];
    let rest = Duration::from_secs(60 * options::number("MINUTES", REST_MINUTES)? as u64);
    println!(
        "one dstore node, {VALUE_BYTES}-byte values; medians of {rounds} runs or more, processor time as their mean\n"
    );
    println!(
        "{:>12} {:<14}{:>12}{:>10}{:>10}{:>10}{:>14}",
        "keys", "", "req/s", "p50 ms", "p99 ms", "CPU us", "resident MiB"
    );
    let (mut nodes, mut fresh) = (Vec::new(), Vec::new());
    for keys in sizes {
        let node = Filled::start(keys)?;
        fresh.push(node.costs(rounds)?);
        nodes.push(node);
    }
    println!("\nand after a rest of {rest:?}:");
    std::thread::sleep(rest);
    let rested = nodes.iter().map(|node| node.costs(rounds)).collect::<anyhow::Result<Vec<_>>>()?;
    println!();
    for (when, costs) in [("", fresh), ("-rested", rested)] {
        for (at, (name, ..)) in LOADS.iter().enumerate() {
            println!("ratio keys-{name}{when} {:.2}", costs[0][at] / costs[sizes.len() - 1][at]);
        }
    }
    Ok(())
}

/// A node with so many keys.
struct Filled {
    keys: usize,
    server: Server,
    _scratch: Scratch,
}

impl Filled {
    fn start(keys: usize) -> anyhow::Result<Filled> {
        let scratch = Scratch::new("bench-keys");
        let node = Filled { keys, server: start_dstore(&scratch, None, &[])?, _scratch: scratch };
        node.cost("fill", || Ok(vec![Load { keys, ..FILL }.run(node.server.address(), UNTIL_FILLED, 0)?]))?;
        Ok(node)
    }

    /// Runs each load, and returns its processor time for a request.
    fn costs(&self, rounds: usize) -> anyhow::Result<Vec<f64>> {
        let cost = |((name, verb, pipeline), number): (_, u64)| {
            let load = Load { verb, pipeline, keys: self.keys, ..FILL };
            let requests_min = if matches!(verb, Verb::Get) { 0 } else { self.keys as u64 * WRITTEN_PERCENT_MIN / 100 };
            self.cost(name, || {
                let mut runs = Vec::new();
                while runs.len() < rounds || requests(&runs) < requests_min {
                    let seed = (number << 32) + runs.len() as u64;
                    runs.push(load.run(self.server.address(), Duration::from_secs(1), seed)?);
                }
                Ok(runs)
            })
        };
        LOADS.into_iter().zip(0..).map(cost).collect()
    }

    /// Prints the runs of one load, and returns its processor time for a request.
    fn cost(&self, name: &str, load: impl FnOnce() -> anyhow::Result<Vec<Figures>>) -> anyhow::Result<f64> {
        let pid = self.server.pid();
        let before = usage::cpu(&[pid]);
        let runs = load()?;
        std::thread::sleep(SETTLES_WITHIN);
        anyhow::ensure!((0..WAITS_MAX).any(|_| usage::wait_for_quiet()), "the machine stays busy after {name}");
        let cpu_us = (usage::cpu(&[pid]) - before).as_secs_f64() * 1e6 / requests(&runs) as f64;
        let runs: Vec<Run> = runs.into_iter().map(|figures| Run { figures, cpu_us }).collect();
        println!("{:>12} {name:<14}{}{:>14.0}", self.keys, shown(&runs), usage::memory_mib(pid));
        Ok(cpu_us)
    }
}

fn requests(runs: &[Figures]) -> u64 {
    runs.iter().map(|run| run.requests).sum()
}
