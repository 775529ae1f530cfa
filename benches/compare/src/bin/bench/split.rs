//! Splits and merges a range of 2 GiB under 50 writers, and prints their longest wait and the memory of the nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_bench::clients::Clients;
use dstore_bench::load::{Load, UNTIL_FILLED, Verb, key};
use dstore_bench::{options, usage};
use dstore_load::Histogram;
use dstore_testkit::client::pack;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::process;
use dstore_testkit::ranges::command;

const MEBIBYTES: usize = 2 << 10;
const VALUE_BYTES: usize = 1024;
const WRITERS: Clients = Clients { connections: 50, pipeline: 1, greeting: None };
const MEMORY_MIB: usize = 512;

/// The writers go on for so long after each change, so that its cleanup counts.
const AFTERWARDS: Duration = Duration::from_secs(3);

/// Runs `dstore cluster` with these words under the writers. Returns its duration, and their latencies.
fn under_writers(cluster: &Cluster, keys: usize, words: &[&str]) -> anyhow::Result<(Duration, Histogram)> {
    let (nodes, is_over) = (cluster.addresses(cluster.nodes()), AtomicBool::new(false));
    let mut random = Seeded::new(1);
    let write = |output: &mut Vec<u8>| {
        let goes_on = !is_over.load(Ordering::Relaxed);
        if goes_on {
            pack(output, &[b"SET", key(random.choose(keys)).as_bytes(), &[b'x'; VALUE_BYTES], b"EX", b"9000"]);
        }
        goes_on
    };
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| {
            std::thread::sleep(Duration::from_secs(1));
            let begun = Instant::now();
            let done = std::panic::catch_unwind(|| process::run(&mut command(&nodes, words), b""));
            let took = begun.elapsed();
            std::thread::sleep(AFTERWARDS);
            is_over.store(true, Ordering::Relaxed);
            done.ok().map(|_| took)
        });
        let latencies = WRITERS.run(&nodes, write)?;
        let took = operator.join().ok().flatten();
        Ok((took.ok_or_else(|| anyhow::anyhow!("`dstore cluster {}` has failed", words[0]))?, latencies))
    })
}

pub(crate) fn run() -> anyhow::Result<()> {
    let keys = (options::number("MB", MEBIBYTES)? << 20) / VALUE_BYTES;
    let cluster = Plan::new("bench-split").flags(&["--memory-bytes-max", &format!("{MEMORY_MIB}MiB")]).start();
    let fill = Load { verb: Verb::Fill(VALUE_BYTES), connections: 10, pipeline: 16, keys };
    fill.run(cluster.address(cluster.leader()), UNTIL_FILLED, 0)?;
    usage::wait_for_quiet();
    let middle = key(keys / 2);
    println!("{:<12}{:>8}{:>12}{:>12}{:>12}", "", "takes s", "p99.9 ms", "longest ms", "memory MiB");
    let steps = [("no change", "ranges"), ("first split", "split"), ("merge", "merge"), ("split", "split")];
    for (name, verb) in steps {
        let words = if verb == "ranges" { vec![verb] } else { vec![verb, &middle] };
        let (took, latencies) = under_writers(&cluster, keys, &words)?;
        let memory_mib = cluster.nodes().map(|node| usage::memory_mib(cluster.pid(node))).fold(0., f64::max);
        let [p999_ms, longest_ms] = [0.999, 1.0].map(|part| latencies.quantile_ms(part));
        println!("{name:<12}{:>8.1}{p999_ms:>12.0}{longest_ms:>12.0}{memory_mib:>12.0}", took.as_secs_f64());
        ensure!(memory_mib <= (MEMORY_MIB * 5 / 4 + 128) as f64, "a node has exceeded its memory bound");
    }
    Ok(())
}
