//! The same loads over more and more keys: what an operation costs must not grow with them.
//!
//! Each node is measured right after its fill, and again after a rest. A ratio is the processor time with the fewest keys over that with the most.

use std::time::Duration;

use dstore_bench::load::{Load, UNTIL_FILLED, Verb};
use dstore_bench::{Run, middle, shown, usage};
use dstore_testkit::process::Server;
use dstore_testkit::scratch::Scratch;

use crate::{FILL, VALUE_BYTES, dstore, measure};

const SIZES: [usize; 3] = [100_000, 1_000_000, 10_000_000];

const REST: Duration = Duration::from_secs(600);

const LOADS: [(&str, Verb, usize); 4] = [
    ("set-c50", Verb::Set(VALUE_BYTES), 1),
    ("set-c50-p16", Verb::Set(VALUE_BYTES), 16),
    ("get-c50", Verb::Get, 1),
    ("get-c50-p16", Verb::Get, 16),
];

pub(crate) fn run(rounds: usize) -> anyhow::Result<()> {
    println!("one dstore node, {VALUE_BYTES}-byte values; medians of {rounds} runs\n");
    println!(
        "{:>12} {:<14}{:>12}{:>10}{:>10}{:>10}{:>14}",
        "keys", "", "req/s", "p50 ms", "p99 ms", "CPU us", "resident MiB"
    );
    let (mut nodes, mut fresh) = (Vec::new(), Vec::new());
    for keys in SIZES {
        let node = Filled::start(keys)?;
        fresh.push(node.costs(rounds)?);
        nodes.push(node);
    }
    println!("\nand after a rest of {REST:?}:");
    std::thread::sleep(REST);
    let rested = nodes.iter().map(|node| node.costs(rounds)).collect::<anyhow::Result<Vec<_>>>()?;
    println!();
    for (when, costs) in [("", fresh), ("-rested", rested)] {
        for (at, (name, ..)) in LOADS.iter().enumerate() {
            println!("ratio keys-{name}{when} {:.2}", costs[0][at] / costs[SIZES.len() - 1][at]);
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
        let node = Filled { keys, server: dstore(&scratch, &[])?, _scratch: scratch };
        node.show("fill", &[measure(&Load { keys, ..FILL }, UNTIL_FILLED, &node.server, 0)?]);
        Ok(node)
    }

    /// Runs each load, and returns its processor time for a request.
    fn costs(&self, rounds: usize) -> anyhow::Result<Vec<f64>> {
        let cost = |(name, verb, pipeline)| {
            let load = Load { verb, pipeline, keys: self.keys, ..FILL };
            let one = |round| measure(&load, Duration::from_secs(1), &self.server, round as u64);
            // The first fills caches and does not count.
            let runs = (0..=rounds).map(one).skip(1).collect::<anyhow::Result<Vec<Run>>>()?;
            self.show(name, &runs);
            Ok(middle(&runs.iter().map(|run| run.cpu_us).collect::<Vec<_>>()))
        };
        LOADS.into_iter().map(cost).collect()
    }

    fn show(&self, name: &str, runs: &[Run]) {
        println!("{:>12} {name:<14}{}{:>14.0}", self.keys, shown(runs), usage::memory_mib(self.server.pid()));
    }
}
