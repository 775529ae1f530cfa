//! What more machines bring: the rate of 3, 6 and 9 saturated nodes, beside three nodes with one range.
//!
//! Each node gets an eighth of a core, so that it is the nodes that run out of time, and not the machine. The
//! clusters take turns, so that a slow minute of the machine slows them all.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use dstore_bench::cap::Cap;
use dstore_bench::report::print_ratios;
use dstore_bench::{middle, options, turns, usage};
use dstore_testkit::cluster::Cluster;

use crate::shapes::{self, Crowd, Shape};

/// The number of nodes that share a core.
const NODES_PER_CORE: u32 = 8;
/// With few connections, few requests share a message. With many, writes across ranges meet more conflicts.
const CONNECTIONS_PER_NODE: [usize; 2] = [32, 120];
const NODE_COUNTS: [usize; 3] = [3, 6, 9];
const SHAPES: [&str; 8] = ["get", "set", "set-ex", "mset", "mget", "pipe-get", "pipe-set", "pipe-set-by-key"];
const ROUNDS: usize = 5;
/// Keys have six digits.
const KEYS_MAX: usize = 1_000_000;
/// With few keys, writes across ranges meet more conflicts.
const KEY_COUNTS: [usize; 2] = [60_000, KEYS_MAX];
/// Routes and caches settle during this time, which does not count.
const WARM_UP: Duration = Duration::from_secs(1);

/// A node rests if it uses at most a tenth of this time. Nobody waits for more than so many looks.
const LOOK: Duration = Duration::from_millis(300);
const LOOKS_MAX: usize = 100;

/// A load, and how long it is measured.
struct Row<'a> {
    shape: &'a Shape,
    connections_per_node: usize,
    keys: usize,
    during: Duration,
}

/// What one cluster did in one round.
struct Figures {
    rate: f64,
    p99_ms: f64,
    /// The share of its processor time that each node has used.
    busy: Vec<f64>,
}

/// Waits for the compactions of the last round, which would take the next one's time. So many idle nodes are never quiet as a machine.
fn wait_for_rest(clusters: &[Cluster]) {
    let pids = Vec::from_iter(clusters.iter().flat_map(|cluster| cluster.nodes().map(|node| cluster.pid(node))));
    let cpu = || Vec::from_iter(pids.iter().map(|pid| usage::cpu(&[*pid])));
    for _ in 0..LOOKS_MAX {
        let before = cpu();
        std::thread::sleep(LOOK);
        if cpu().into_iter().zip(before).all(|(after, before)| after - before <= LOOK / 10) {
            return;
        }
    }
}

fn measure(cluster: &Cluster, row: &Row<'_>, round: u64) -> anyhow::Result<Figures> {
    let Row { shape, connections_per_node, keys, during } = *row;
    let pids = Vec::from_iter(cluster.nodes().map(|node| cluster.pid(node)));
    let _caps = pids.iter().map(|pid| Cap::of_processor(*pid, NODES_PER_CORE)).collect::<anyhow::Result<Vec<_>>>()?;
    let nodes = cluster.addresses(cluster.nodes());
    let cpu = || Vec::from_iter(pids.iter().map(|pid| usage::cpu(&[*pid]).as_secs_f64()));
    // The time counts from the first request: a thousand clients need seconds to connect to these nodes.
    let play = |seed, during| {
        let mut start = None;
        let crowd = Crowd { nodes: &nodes, connections: connections_per_node * nodes.len(), keys, seed };
        let latencies =
            crowd.play(shape, || start.get_or_insert_with(|| (Instant::now(), cpu())).0.elapsed() < during)?;
        let (begun, before) = start.context("no request was sent")?;
        anyhow::Ok((latencies, begun.elapsed().as_secs_f64(), before))
    };
    play(2 * round, WARM_UP)?;
    let (latencies, took, before) = play(2 * round + 1, during)?;
    let busy = cpu().into_iter().zip(before).map(|(after, before)| (after - before) * f64::from(NODES_PER_CORE) / took);
    Ok(Figures {
        rate: latencies.sample_count() as f64 / took,
        p99_ms: latencies.quantile_ms(0.99),
        busy: busy.collect(),
    })
}

/// The numbers of an option that chooses one of them, or all.
fn one_or_all(option: &str, all: &[usize]) -> anyhow::Result<Vec<usize>> {
    Ok(match options::number(option, 0)? {
        0 => all.to_vec(),
        one => vec![one],
    })
}

/// Prints the medians of a cluster's rounds. Returns its rate over that of the `base` rounds.
fn print_rounds(name: &str, (nodes, ranges): (usize, usize), rounds: &[Figures], base: &[Figures]) -> f64 {
    let median = |figure: &dyn Fn(&Figures) -> f64| middle(&Vec::from_iter(rounds.iter().map(figure)));
    let (rate, p99_ms) = (median(&|round| round.rate), median(&|round| round.p99_ms));
    let times = middle(&Vec::from_iter(rounds.iter().zip(base).map(|(round, base)| round.rate / base.rate)));
    let least = median(&|round| round.busy.iter().copied().fold(f64::MAX, f64::min));
    let mean = median(&|round| round.busy.iter().sum::<f64>() / nodes as f64);
    println!("{name:<21}{nodes:>6}{ranges:>7}{rate:>9.0}{p99_ms:>9.1}{times:>7.2}{mean:>7.2}{least:>7.2}");
    times
}

pub(crate) fn run() -> anyhow::Result<()> {
    let ratios = one_or_all("KEYS", &KEY_COUNTS)?.into_iter().map(compare).collect::<anyhow::Result<Vec<_>>>()?;
    print_ratios(&ratios.concat());
    Ok(())
}

/// Prints all rows for fresh clusters with so many keys, and returns their ratios.
fn compare(keys: usize) -> anyhow::Result<Vec<(String, f64)>> {
    let shapes = shapes::chosen(|shape| SHAPES.contains(&shape.name))?;
    let ranges_per_node = options::number("RANGES", 2)?;
    ensure!(keys <= KEYS_MAX, "KEYS must be at most {KEYS_MAX}");
    let during = Duration::from_secs(options::number("ROW_SECONDS", 2)? as u64);
    let (round_count, connections) =
        (options::number("ROUNDS", ROUNDS)?, one_or_all("CONNECTIONS", &CONNECTIONS_PER_NODE)?);
    let spread = one_or_all("NODES", &NODE_COUNTS)?.into_iter().map(|nodes| (nodes, nodes * ranges_per_node));
    let layouts = Vec::from_iter([(3, 1)].into_iter().chain(spread));
    // Find out at once whether this user may do it.
    drop(Cap::of_processor(std::process::id(), 1)?);
    let start = |&(nodes, ranges): &(usize, usize)| {
        let cuts = Vec::from_iter((1..ranges).map(|range| format!("cache:{:06}", range * keys / ranges))).join(",");
        crate::spread::start(nodes, &cuts, keys)
    };
    let clusters = layouts.iter().map(start).collect::<anyhow::Result<Vec<_>>>()?;
    println!(
        "{keys} keys; a pipeline is one request; `busy` is the part of their time that the nodes have used, and `least` that of the least busy"
    );
    println!("{:<21} nodes ranges    req/s   p99 ms  times   busy  least", "");
    let mut ratios = Vec::new();
    // Reads come first: they leave no compactions to the later rows.
    let (reads, writes): (Vec<_>, Vec<_>) = shapes.iter().partition(|shape| shape.name.ends_with("get"));
    for shape in reads.into_iter().chain(writes) {
        for &connections_per_node in &connections {
            let row = Row { shape, connections_per_node, keys, during };
            let mut rounds = Vec::from_iter(clusters.iter().map(|_| Vec::new()));
            for at in turns(round_count, clusters.len()) {
                wait_for_rest(&clusters);
                let figures = measure(&clusters[at], &row, rounds[at].len() as u64)?;
                rounds[at].push(figures);
            }
            let name = format!("{}-c{connections_per_node}", shape.name);
            for (&(nodes, ranges), own) in layouts.iter().zip(&rounds) {
                let times = print_rounds(&name, (nodes, ranges), own, &rounds[0]);
                ratios.extend((ranges > 1).then(|| (format!("capacity-{name}-k{keys}-n{nodes}"), times)));
            }
        }
    }
    Ok(ratios)
}
