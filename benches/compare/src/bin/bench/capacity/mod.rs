//! What more machines bring: the rate of 3, 6 and 9 saturated nodes, beside three nodes with one range.
//!
//! Each node gets an eighth of a core, so that it is the nodes that run out of time, and not the machine.

use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_bench::cap::Cap;
use dstore_bench::report::print_ratios;
use dstore_bench::{options, usage};
use dstore_testkit::cluster::Cluster;

use crate::shapes::{self, Crowd, Shape};

/// The number of nodes that share a core.
const NODES_PER_CORE: u32 = 8;
const CONNECTIONS_PER_NODE: usize = 32;
const SHAPES: [&str; 5] = ["get", "set", "pipe-get", "pipe-set", "pipe-set-by-key"];
/// Keys have six digits.
const KEYS_MAX: usize = 1_000_000;
/// Routes and caches settle during this time, which does not count.
const WARM_UP: Duration = Duration::from_secs(1);

/// What one cluster did with one shape.
struct Figures {
    rate: f64,
    p99_ms: f64,
    /// The share of its processor time that each node has used.
    busy: Vec<f64>,
}

fn measure(cluster: &Cluster, shape: &Shape, keys: usize, during: Duration) -> anyhow::Result<Figures> {
    // Compactions of the last run would take the next one's time.
    usage::wait_for_quiet();
    let pids = Vec::from_iter(cluster.nodes().map(|node| cluster.pid(node)));
    let _caps = pids.iter().map(|pid| Cap::of_processor(*pid, NODES_PER_CORE)).collect::<anyhow::Result<Vec<_>>>()?;
    let nodes = cluster.addresses(cluster.nodes());
    let play = |seed, during| {
        let begun = Instant::now();
        let crowd = Crowd { nodes: &nodes, connections: CONNECTIONS_PER_NODE * nodes.len(), keys, seed };
        crowd.play(shape, || begun.elapsed() < during).map(|latencies| (latencies, begun.elapsed().as_secs_f64()))
    };
    let cpu = || Vec::from_iter(pids.iter().map(|pid| usage::cpu(&[*pid]).as_secs_f64()));
    play(0, WARM_UP)?;
    let before = cpu();
    let (latencies, took) = play(1, during)?;
    let busy = cpu().into_iter().zip(before).map(|(after, before)| (after - before) * f64::from(NODES_PER_CORE) / took);
    Ok(Figures {
        rate: latencies.sample_count() as f64 / took,
        p99_ms: latencies.quantile_ms(0.99),
        busy: busy.collect(),
    })
}

pub(crate) fn run() -> anyhow::Result<()> {
    let shapes = shapes::chosen(|shape| SHAPES.contains(&shape.name))?;
    let (keys, ranges_per_node) = (options::number("KEYS", KEYS_MAX)?, options::number("RANGES", 2)?);
    ensure!(keys <= KEYS_MAX, "KEYS must be at most {KEYS_MAX}");
    let during = Duration::from_secs(options::number("ROW_SECONDS", 5)? as u64);
    // Find out at once whether this user may do it.
    drop(Cap::of_processor(std::process::id(), 1)?);
    let (mut one_range_rates, mut ratios) = (Vec::new(), Vec::new());
    println!(
        "a pipeline is one request; `busy` is the part of their time that the least and the most busy node have used"
    );
    println!("{:<16} nodes ranges    req/s   p99 ms  times          busy", "");
    for (nodes, ranges) in [(3, 1), (3, 3 * ranges_per_node), (6, 6 * ranges_per_node), (9, 9 * ranges_per_node)] {
        let cuts = Vec::from_iter((1..ranges).map(|range| format!("cache:{:06}", range * keys / ranges))).join(",");
        let cluster = crate::spread::start(nodes, &cuts, keys)?;
        for (row, shape) in shapes.iter().enumerate() {
            let Figures { rate, p99_ms, busy } = measure(&cluster, shape, keys, during)?;
            one_range_rates.extend((ranges == 1).then_some(rate));
            let (name, times) = (shape.name, rate / one_range_rates[row]);
            let (least, most) = busy.iter().fold((f64::MAX, 0f64), |(least, most), it| (it.min(least), it.max(most)));
            println!("{name:<16}{nodes:>6}{ranges:>7}{rate:>9.0}{p99_ms:>9.1}{times:>7.2}{least:>6.2} to {most:.2}");
            ratios.extend((ranges > 1).then(|| (format!("capacity-{name}-n{nodes}"), times)));
        }
    }
    print_ratios(&ratios);
    Ok(())
}
