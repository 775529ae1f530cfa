//! Three dstore nodes beside three of Debian's etcd, and beside a Redis with two replicas, on one machine, over loopback; or, with `BASE`,
//! beside three of another build of dstore. `SYNC_MS` [slows down](Delays) every disk, and `ROUND_TRIP_MS` the network of both builds.
//!
//! The same program drives all: dstore and Redis through the Redis protocol, etcd through its gRPC API. All keep a write on the
//! disks of two nodes before they acknowledge it. dstore and etcd serve linearizable reads (etcd's default). They take turns,
//! round by round, each on fresh directories with nobody else running; who begins changes with every round. Each round
//! gives one ratio, and what is told is the median of them.
//!
//! The client shares the machine with the nodes. gRPC costs the client more than RESP does, so on a machine of few cores a
//! part of the difference in throughput is that of the protocols; the nodes' own CPU time per request has no such part.
//!
//! The closing lines are `ratio NAME VALUE`, ours over theirs for throughput, theirs over
//! ours for what is spent: higher is better.

mod dstore;
mod etcd;
mod load;
mod redis;
mod resp;

use std::path::Path;

use dstore_bench::base::{self, Build};
use dstore_bench::disk::Probe;
use dstore_bench::report::Report;
use dstore_bench::{Run, in_turn, middle, options, usage};
use dstore_load::Histogram;
use dstore_testkit::delays::Delays;
use dstore_testkit::process::dstore_program;
use dstore_testkit::scratch::Scratch;

use self::load::{LOADS, Load, System};

/// Blocks synced between two rounds, to see what the disk does at the time.
const PROBES: u32 = 100;

/// Memory is compared after the same number of writes, too: who does more of them in a round's time has more to keep. It is
/// looked at each time that so many more have been made.
const WRITES: usize = 100_000;
const LOOKS: usize = 10;

/// The words of `BESIDE`.
const PEERS: [&str; 2] = ["etcd", "redis"];

/// The row that compares memory with etcd's after the same writes.
const MEMORY: &str = "memory";

/// What one system did in one round.
struct Round {
    /// One for each load.
    runs: Vec<Run>,
    /// Resident memory of a node after them, the mean of three, in MiB.
    memory_mib: f64,
}

pub(crate) fn run() -> anyhow::Result<()> {
    let delays = options::delays()?;
    let names = Vec::from_iter(LOADS.iter().map(|load| load.name).chain([MEMORY]));
    let rows = options::rows(&names, |name| name)?;
    let loads = Vec::from_iter(LOADS.iter().copied().filter(|load| rows.contains(&load.name)));
    if let Some(program) = options::base() {
        return beside_base(&program, &loads, options::number("ROUNDS", base::ROUNDS)?, delays);
    }
    anyhow::ensure!(delays.round_trip.is_zero(), "ROUND_TRIP_MS needs BASE=PROGRAM: it cannot slow down the peers");
    let rounds = options::number("ROUNDS", options::ROUNDS)?;
    for peer in options::beside(&PEERS, &PEERS)? {
        if peer == "etcd" {
            beside::<etcd::Nodes>(&peer, &loads, rounds, delays)?;
            if rows.contains(&MEMORY) {
                println!("ratio cluster-memory-same-load {:.2}", same_load()?);
            }
        } else {
            beside::<redis::Nodes>(&peer, &loads, rounds, delays)?;
        }
    }
    Ok(())
}

/// The names of the ratios of a load.
fn ratio_names(name: &str) -> (String, String) {
    (format!("cluster-{name}"), format!("cluster-{name}-cpu"))
}

/// The loads on two builds of dstore.
fn beside_base(program: &Path, loads: &[Load], rounds: usize, delays: Delays) -> anyhow::Result<()> {
    let rows = loads.iter().map(|load| base::Row { title: load.title.to_owned(), ratios: ratio_names(load.name) });
    let rows: Vec<base::Row> = rows.collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let start = |build| {
        let nodes = match build {
            Build::This => dstore::Nodes::of(&dstore_program(), delays)?,
            Build::Base => dstore::Nodes::of(program, delays)?,
        };
        runtime.block_on(load::fill(&nodes))?;
        Ok(nodes)
    };
    println!("three dstore nodes on one machine; 100-byte values, {} keys", load::KEYS);
    crate::print_delays()?;
    base::compare(&rows, rounds, start, |nodes, at, _| runtime.block_on(loads[at].run(nodes, load::SHORT)))
}

fn beside<S: System>(peer: &str, loads: &[Load], rounds: usize, delays: Delays) -> anyhow::Result<()> {
    if loads.is_empty() {
        return Ok(());
    }
    let mut report = Report::new(loads.iter().map(|load| load.title));
    let (mut our_memory, mut their_memory) = (Vec::new(), Vec::new());
    let scratch = Scratch::new("bench-cluster");
    let (mut probe, mut syncs) = (Probe::new(scratch.path())?, Histogram::default());
    for round in 0..rounds {
        let (ours, theirs) =
            in_turn(round, || measure::<dstore::Nodes>(loads, delays), || measure::<S>(loads, delays))?;
        our_memory.push(ours.memory_mib);
        their_memory.push(theirs.memory_mib);
        ours.runs.into_iter().zip(theirs.runs).enumerate().for_each(|(at, pair)| report.add(at, pair));
        probe.run(PROBES, &mut syncs)?;
    }
    println!(
        "three nodes on one machine; 100-byte values, {} keys; median of {rounds} rounds in alternation",
        load::KEYS
    );
    println!(
        "fdatasync of a block in the same minutes: p50 {:.3} ms, p99 {:.3} ms\n",
        syncs.quantile_ms(0.5),
        syncs.quantile_ms(0.99)
    );
    crate::print_delays()?;
    report.print(&dstore::Nodes::title(), &S::title());
    let (our_memory, their_memory) = (middle(&our_memory), middle(&their_memory));
    println!("{:<30}{our_memory:>38.0} MiB{their_memory:>38.0} MiB", "resident memory of a node");
    println!();
    for (at, load) in loads.iter().enumerate() {
        let (rate, cpu) = ratio_names(&format!("{}-{peer}", load.name));
        println!("ratio {rate} {:.2}", middle(&report.rates(at)));
        println!("ratio {cpu} {:.2}", middle(&report.cpus(at)));
    }
    println!("ratio cluster-memory-{peer} {:.2}", their_memory / our_memory);
    Ok(())
}

/// Prints what a node of each keeps in memory as both are given the same writes. The ratio at their end.
fn same_load() -> anyhow::Result<f64> {
    let (ours, theirs) = (memory_by_writes::<dstore::Nodes>()?, memory_by_writes::<etcd::Nodes>()?);
    for (look, (ours, theirs)) in ours.iter().zip(&theirs).enumerate() {
        println!("{:<28}{ours:>38.0} MiB{theirs:>38.0} MiB", format!("after {} writes", (look + 1) * WRITES));
    }
    Ok(theirs[LOOKS - 1] / ours[LOOKS - 1])
}

fn memory_by_writes<S: System>() -> anyhow::Result<Vec<f64>> {
    let system = S::start(Delays::default())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let look = |_| {
        runtime.block_on(load::write_many(&system, WRITES))?;
        Ok(memory_mib(&system))
    };
    (0..LOOKS).map(look).collect()
}

/// Resident memory of a node, the mean of three.
fn memory_mib<S: System>(system: &S) -> f64 {
    let pids = system.pids();
    pids.iter().map(|pid| usage::memory_mib(*pid)).sum::<f64>() / pids.len() as f64
}

/// One round of one system, from fresh directories to its end.
fn measure<S: System>(loads: &[Load], delays: Delays) -> anyhow::Result<Round> {
    let system = S::start(delays)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(load::fill(&system))?;
    // New nodes still prepare files for their logs. The first run does not count.
    usage::wait_for_quiet();
    runtime.block_on(LOADS[0].run(&system, load::LONG))?;
    let mut runs = Vec::new();
    for load in loads {
        runs.push(runtime.block_on(load.run(&system, load::LONG))?);
    }
    Ok(Round { runs, memory_mib: memory_mib(&system) })
}
