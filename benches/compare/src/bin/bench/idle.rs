//! Many idle ranges on three nodes: what they cost, and how soon all serve after a restart and after the death of a node.

use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_bench::load::key;
use dstore_bench::report::print_ratios;
use dstore_bench::{options, usage};
use dstore_testkit::client::{Client, Reply, pack};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::PATIENCE;
use dstore_testkit::spread;

/// The time for the splits' cleanup, and that of the measurement.
const SETTLE: Duration = Duration::from_secs(5);
const DURING: Duration = Duration::from_secs(10);

/// Writes a key of each range through the first node, in parallel. Repeats the writes that are refused.
fn write_all(cluster: &Cluster, ranges: usize) -> anyhow::Result<()> {
    let (mut client, begun) = (Client::connect(cluster.address(0), PATIENCE)?, Instant::now());
    client.call(&[b"KV.ORDER", b"KEY"])?;
    let mut unwritten = Vec::from_iter((0..ranges).map(key));
    while !unwritten.is_empty() {
        let mut requests = Vec::new();
        unwritten.iter().for_each(|key| pack(&mut requests, &[b"SET", key.as_bytes(), b"value"]));
        client.send(&requests)?;
        for key in std::mem::take(&mut unwritten) {
            if let Reply::Error(text) = client.receive()? {
                ensure!(begun.elapsed() < PATIENCE, "{key}: {text}");
                unwritten.push(key);
            }
        }
    }
    Ok(())
}

pub(crate) fn run() -> anyhow::Result<()> {
    let ranges = options::number("RANGES", 1000)?;
    let begun = Instant::now();
    let mut cluster = spread::start(Plan::new("bench-idle"), &Vec::from_iter((1..ranges).map(key)).join(","));
    spread::wait_for_leaders(&cluster);
    println!("{ranges} ranges were cut and spread in {:.1?}", begun.elapsed());
    let begun = Instant::now();
    write_all(&cluster, ranges)?;
    println!("one write to each takes {:.2?} without a fault", begun.elapsed());

    std::thread::sleep(SETTLE);
    let before = Vec::from_iter(cluster.nodes().map(|node| cluster.pid(node)).map(|pid| (pid, usage::cpu(&[pid]))));
    std::thread::sleep(DURING);
    let cpu = before.iter().map(|(pid, cpu)| usage::cpu(&[*pid]) - *cpu).max().unwrap_or_default();
    let memory_mib = before.iter().map(|(pid, _)| usage::memory_mib(*pid)).fold(0.0, f64::max);

    cluster.kill_all();
    let begun = Instant::now();
    cluster.start_all();
    write_all(&cluster, ranges)?;
    let restart = begun.elapsed();

    spread::wait_for_leaders(&cluster);
    let begun = Instant::now();
    cluster.kill(2);
    write_all(&cluster, ranges)?;
    let rows = [
        ("cpu", 100.0 * cpu.div_duration_f64(DURING), 10.0, "% of a core"),
        ("memory", memory_mib, 200.0, "MiB"),
        ("restart", restart.as_secs_f64(), 5.0, "s"),
        ("failover", begun.elapsed().as_secs_f64(), 2.0, "s"),
    ];
    for (name, measured, target, unit) in rows {
        println!("{name:<10}{measured:>8.2} {unit}; the target is {target}");
    }
    print_ratios(&rows.map(|(name, measured, target, _)| (format!("idle-{name}"), target / measured)));
    Ok(())
}
