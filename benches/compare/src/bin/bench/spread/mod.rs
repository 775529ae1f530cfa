//! What spreading costs an application: each [shape](crate::shapes) on three and on six nodes with twelve ranges, beside three with one.
//!
//! The closing lines are `ratio NAME VALUE`: the processor time of all nodes for a request with one range, over that with twelve.

mod counts;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use dstore_bench::report::print_ratios;
use dstore_bench::servers::{call, connect};
use dstore_bench::{options, turns};
use dstore_load::Histogram;
use dstore_testkit::client::Reply;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::spread;

use crate::shapes::{self, Crowd, HOT_KEYS, Shape};
use counts::Counts;

const KEYS: usize = 60_000;
const CONNECTIONS: usize = 96;
/// Of these, so many push jobs if the others are workers. They are few, so that most workers wait.
const PRODUCERS: usize = 2;
const DURING: Duration = Duration::from_millis(1000);
/// How long a single client runs after the crowd.
const ALONE_DURING: Duration = Duration::from_millis(150);
/// The pause between two GETs of a hot key. They are rare, so that they hardly add to the counts.
const PROBE_PAUSE: Duration = Duration::from_millis(5);

/// They part the keys of every shape but `get` and `set`, which a careful operator would avoid.
const CUTS: &str = "cache:000000,cache:010000,cache:020000,cache:030000,cache:040000,cache:050000,\
    deadlines,job:030000,queue:,session:030000,user:030000";
/// The number of nodes of each cluster, and its cuts. The first is the measure of the others.
const LAYOUTS: [(usize, &str); 3] = [(3, ""), (3, CUTS), (6, CUTS)];

/// With the default sizes, a dozen nodes would prepare gigabytes of log during the first runs. No control group could cap a thread with
/// real-time priority.
const FLAGS: [&str; 6] = ["--value-bytes-max", "1MiB", "--log-segment-bytes", "32MiB", "--realtime-writer", "false"];

/// A cluster with a value in each `cache:%k`. Its ranges and leaders have spread, and stay where they are.
pub(crate) fn start(nodes: usize, cuts: &str, keys: usize) -> anyhow::Result<Cluster> {
    let cluster = spread::start(Plan::new("bench-spread").nodes(nodes).flags(&FLAGS), cuts);
    spread::wait_for_leaders(&cluster);
    spread::administer(&cluster, 0, &["placement", "--pause"]);
    Crowd { nodes: &[cluster.address(0)], connections: 10, keys, seed: 0 }.fill()?;
    Ok(cluster)
}

/// The runs of one shape on one cluster. They are added up, since Linux counts processor time in steps of 10 ms.
#[derive(Default)]
struct Sum {
    latencies: Histogram,
    took: Duration,
    counts: Counts,
    /// Of a GET of the shape's hot key, during the runs.
    hot_latencies: Histogram,
    /// Of a single client, between the runs.
    alone_latencies: Histogram,
}

impl Sum {
    fn add_run(&mut self, cluster: &Cluster, shape: &Shape, seed: u64) -> anyhow::Result<()> {
        let (nodes, first) = (cluster.addresses(cluster.nodes()), cluster.address(0));
        let crowd = |connections| Crowd { nodes: &nodes, connections, keys: KEYS, seed };
        let (before, has_ended) = (Counts::of(cluster)?, AtomicBool::new(false));
        let goes_on = || !has_ended.load(Ordering::Relaxed);
        std::thread::scope(|scope| {
            let probe = shape.hot_key.map(|key| scope.spawn(move || probe(first, key, goes_on)));
            let workers = shape.workers.map(|line| Shape::of(shape.name, line));
            let workers = workers.map(|it| scope.spawn(move || crowd(CONNECTIONS - PRODUCERS).play(&it, goes_on)));
            let begun = Instant::now();
            let connections = if workers.is_some() { PRODUCERS } else { CONNECTIONS };
            let latencies = crowd(connections).play(shape, || begun.elapsed() < DURING);
            self.took += begun.elapsed();
            let drained = if workers.is_some() { wait_for_empty_queues(cluster, shape) } else { Ok(()) };
            has_ended.store(true, Ordering::Relaxed);
            self.latencies.merge(&latencies?);
            workers.map(|workers| workers.join().expect("it does not panic")).transpose()?;
            if let Some(probe) = probe {
                self.hot_latencies.merge(&probe.join().expect("it does not panic")?);
            }
            drained
        })?;
        self.counts.add(before, Counts::of(cluster)?);
        if shape.workers.is_none() {
            // Each round asks another node, so some have the ranges and some do not.
            let (node, begun) = ([nodes[seed as usize % nodes.len()]], Instant::now());
            let alone = Crowd { nodes: &node, ..crowd(1) }.play(shape, || begun.elapsed() < ALONE_DURING)?;
            self.alone_latencies.merge(&alone);
        }
        Ok(())
    }

    fn each(&self, count: f64) -> f64 {
        count / self.latencies.sample_count() as f64
    }

    fn cpu_us(&self) -> f64 {
        self.each(self.counts.cpu.as_secs_f64() * 1e6)
    }

    fn print(&self, name: &str, (nodes, cuts): (usize, &str), one_range: &Sum) {
        let ranges = 1 + cuts.split_terminator(',').count();
        let (rate, cpu_us) = (self.latencies.sample_count() as f64 / self.took.as_secs_f64(), self.cpu_us());
        let times = cpu_us / one_range.cpu_us();
        let Counts { entries, conflicts, messages, .. } = self.counts;
        let [entries, conflicts, messages] = [entries, conflicts, messages].map(|count| self.each(count as f64));
        let [alone, hot] = [(&self.alone_latencies, 0.5), (&self.hot_latencies, 0.99)].map(|(it, part)| {
            if it.sample_count() == 0 { String::new() } else { format!("{:.2}", it.quantile_ms(part)) }
        });
        println!(
            "{name:<16}{nodes:>6}{ranges:>7}{rate:>9.0}{cpu_us:>9.1}{times:>7.1}\
             {entries:>9.3}{conflicts:>10.3}{messages:>9.2}{alone:>10}{hot:>12}"
        );
    }
}

/// Reads a key now and then, and returns the latencies.
fn probe(node: SocketAddr, key: &str, goes_on: impl Fn() -> bool) -> anyhow::Result<Histogram> {
    let (mut client, mut latencies) = (connect(node)?, Histogram::default());
    while goes_on() {
        let begun = Instant::now();
        call(&mut client, &format!("GET {key}"))?;
        latencies.add(begun.elapsed(), 1);
        std::thread::sleep(PROBE_PAUSE);
    }
    Ok(latencies)
}

/// Waits until the workers have taken every job, so that all their work counts.
fn wait_for_empty_queues(cluster: &Cluster, shape: &Shape) -> anyhow::Result<()> {
    let queues =
        Vec::from_iter(shape.workers.into_iter().flat_map(|line| line.split(' ')).filter(|it| it.contains(':')));
    let (mut client, begun) = (connect(cluster.address(0))?, Instant::now());
    while call(&mut client, &format!("EXISTS {}", queues.join(" ")))? != Reply::Integer(0) {
        ensure!(begun.elapsed() < dstore_testkit::process::PATIENCE, "the workers leave jobs in {queues:?}");
        std::thread::sleep(PROBE_PAUSE);
    }
    Ok(())
}

fn check_money(cluster: &Cluster) -> anyhow::Result<()> {
    let (mut client, mut sum) = (connect(cluster.address(0))?, 0);
    for key in (0..HOT_KEYS).flat_map(|number| [format!("account:{number}"), format!("wallet:{number}")]) {
        let Reply::Integer(balance) = call(&mut client, &format!("INCRBY {key} 0"))? else {
            bail!("{key} is no number")
        };
        sum += balance;
    }
    ensure!(sum == 0, "the payments have changed the sum by {sum}");
    Ok(())
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (shapes, rounds) = (shapes::chosen(|_| true)?, options::number("ROUNDS", 3)?);
    let clusters = LAYOUTS.iter().map(|(nodes, cuts)| start(*nodes, cuts, KEYS)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut ratios = Vec::new();
    println!("sums of {rounds} rounds; the columns from `CPU us` to `messages` are of all nodes, for each request");
    println!("{:<16} nodes ranges    req/s   CPU us  times  entries conflicts messages  alone ms  hot p99 ms", "");
    for shape in shapes {
        let mut sums = LAYOUTS.map(|_| Sum::default());
        for (turn, at) in turns(rounds, LAYOUTS.len()).enumerate() {
            sums[at].add_run(&clusters[at], &shape, (turn / LAYOUTS.len()) as u64)?;
        }
        LAYOUTS.into_iter().zip(&sums).for_each(|(layout, sum)| sum.print(shape.name, layout, &sums[0]));
        for ((nodes, _), sum) in LAYOUTS.into_iter().zip(&sums).skip(1) {
            ratios.push((format!("spread-{}-n{nodes}", shape.name), sums[0].cpu_us() / sum.cpu_us()));
        }
    }
    clusters.iter().try_for_each(check_money)?;
    print_ratios(&ratios);
    Ok(())
}
