//! Splits and merges a range of 2 GiB under 50 writers, and prints their longest wait and the memory of the nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_bench::load::{Load, UNTIL_FILLED, Verb, key};
use dstore_bench::usage;
use dstore_load::{Histogram, Target, drive};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::process::run;
use dstore_testkit::ranges::command;

use crate::Clients;

const KEYS: usize = 2 << 20;
const VALUE_BYTES: usize = 1024;
const WRITERS: usize = 50;
const MEMORY_MIB: usize = 512;

/// The writers go on for so long after each change, so that its cleanup counts.
const AFTERWARDS: Duration = Duration::from_secs(3);

/// Runs `dstore cluster` with these words under the writers. Returns its duration, and their latencies.
fn under_writers(cluster: &Cluster, words: &[&str]) -> anyhow::Result<(Duration, Histogram)> {
    let (nodes, is_over) = (cluster.addresses(cluster.nodes()), AtomicBool::new(false));
    let mut writers = Clients {
        group: |random| vec![format!("SET {} {:x<VALUE_BYTES$} EX 9000", key(random.choose(KEYS)), "")],
        random: Seeded::new(1),
        goes_on: &|| !is_over.load(Ordering::Relaxed),
        latencies: Histogram::default(),
    };
    let target = Target { addresses: nodes.iter().map(ToString::to_string).collect(), tls: None, greeting: Vec::new() };
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| {
            std::thread::sleep(Duration::from_secs(1));
            let begun = Instant::now();
            let done = std::panic::catch_unwind(|| run(&mut command(&nodes, words), b""));
            let took = begun.elapsed();
            std::thread::sleep(AFTERWARDS);
            is_over.store(true, Ordering::Relaxed);
            done.ok().map(|_| took)
        });
        drive(&target, WRITERS, 1, &mut writers)?;
        let took = operator.join().ok().flatten();
        Ok((took.ok_or_else(|| anyhow::anyhow!("`dstore cluster {}` has failed", words[0]))?, writers.latencies))
    })
}

pub(crate) fn measure() -> anyhow::Result<()> {
    let cluster = Plan::new("bench-ranges-large").flags(&["--memory-bytes-max", &format!("{MEMORY_MIB}MiB")]).start();
    let fill = Load { verb: Verb::Fill(VALUE_BYTES), connections: 10, pipeline: 16, keys: KEYS };
    fill.run(cluster.address(cluster.leader()), UNTIL_FILLED, 0)?;
    usage::wait_for_quiet();
    let middle = key(KEYS / 2);
    println!("{:<12}{:>8}{:>12}{:>12}{:>12}", "", "takes s", "p99.9 ms", "longest ms", "memory MiB");
    let steps = [("no change", "ranges"), ("first split", "split"), ("merge", "merge"), ("split", "split")];
    for (name, verb) in steps {
        let words = if verb == "ranges" { vec![verb] } else { vec![verb, &middle] };
        let (took, latencies) = under_writers(&cluster, &words)?;
        let memory_mib = cluster.nodes().map(|node| usage::memory_mib(cluster.pid(node))).fold(0., f64::max);
        let [p999_ms, longest_ms] = [0.999, 1.0].map(|part| latencies.at(part));
        println!("{name:<12}{:>8.1}{p999_ms:>12.0}{longest_ms:>12.0}{memory_mib:>12.0}", took.as_secs_f64());
        ensure!(memory_mib <= (MEMORY_MIB * 5 / 4 + 128) as f64, "a node has exceeded its memory bound");
    }
    Ok(())
}
