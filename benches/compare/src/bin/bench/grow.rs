//! Six nodes are filled by `redis-benchmark`, a seventh joins, and one dies. No command tells the cluster where data should go.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dstore_bench::load::key;
use dstore_bench::options;
use dstore_bench::report::print_ratios;
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::PATIENCE;
use dstore_testkit::spread;

const NODES: usize = 6;
const VALUE_BYTES: usize = 4000;
/// `redis-benchmark` draws from so many keys, so it seldom writes one twice.
const KEY_SPACE: usize = 2_000_000_000;
/// A node has its share if it holds this multiple of the mean.
const SHARE: std::ops::RangeInclusive<f64> = 0.8..=1.2;
const REPAIR_AFTER: &str = "10s";
/// A phase ends once the cluster has been in order for so long, and fails after the second time.
const CALM: Duration = Duration::from_secs(5);
const PHASE_MAX: Duration = Duration::from_secs(900);
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// The keys of each probe, and its pause between two of them.
const PROBE_KEYS: usize = 100;
const PROBE_PAUSE: Duration = Duration::from_millis(20);

/// What the probes have seen in one phase.
#[derive(Default)]
struct Seen {
    requests: u64,
    longest: Duration,
    errors: u64,
    first_error: Option<String>,
}

fn probe_key(node: usize, turn: usize) -> String {
    // The stride makes each turn meet another range.
    format!("{}:{node}", key(turn * 37 % PROBE_KEYS * (KEY_SPACE / PROBE_KEYS)))
}

/// Writes keys all over the key space and reads them back, until `seen` is dropped. It never retries.
fn probe(mut client: Client, node: usize, seen: &Weak<Mutex<Seen>>) {
    for turn in 0.. {
        let (key, value) = (probe_key(node, turn).into_bytes(), turn.to_string().into_bytes());
        let (set, get): (&[&[u8]], &[&[u8]]) = (&[b"SET", &key, &value], &[b"GET", &key]);
        for (request, expected) in [(set, Reply::Simple("OK".into())), (get, Reply::Bulk(value.clone()))] {
            let (begun, reply) = (Instant::now(), client.call(request));
            let Some(seen) = seen.upgrade() else { return };
            let mut seen = seen.lock().expect("no probe panics");
            (seen.requests, seen.longest) = (seen.requests + 1, seen.longest.max(begun.elapsed()));
            if reply.as_ref().ok() != Some(&expected) {
                seen.errors += 1;
                seen.first_error.get_or_insert(format!("node {node}: {reply:?}"));
            }
        }
        std::thread::sleep(PROBE_PAUSE);
    }
}

fn fill(node: SocketAddr, megabytes: usize) -> anyhow::Result<()> {
    let (port, requests) = (node.port(), megabytes * 1_000_000 / VALUE_BYTES);
    let flags = format!("-h {} -p {port} -t set -n {requests} -d {VALUE_BYTES} -r {KEY_SPACE} --csv", node.ip());
    let output =
        Command::new("redis-benchmark").args(flags.split(' ')).output().context("cannot run redis-benchmark")?;
    ensure!(output.status.success(), "redis-benchmark has failed: {}", String::from_utf8_lossy(&output.stderr));
    print!("{}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}

/// Waits until these nodes have three copies of everything, and each its share. Prints the times, and returns the largest share.
fn settle(cluster: &Cluster, ids: &[String], phase: &str, begun: Instant) -> anyhow::Result<f64> {
    let (mut copied, mut shared, mut calm) = (None, None, None);
    loop {
        let (ranges, now) = (spread::list(cluster, 0), begun.elapsed());
        let shares = spread::shares(&ranges, ids);
        let has_copies = ranges.iter().all(|range| range.voters.iter().filter(|id| ids.contains(id)).count() >= 3);
        copied = copied.or(has_copies.then_some(now));
        // A learner may still be empty.
        let voted = Vec::from_iter(ranges.iter().map(|range| spread::Range { learners: Vec::new(), ..range.clone() }));
        shared = shared
            .or(Some(now))
            .filter(|_| has_copies && spread::shares(&voted, ids).iter().all(|share| SHARE.contains(share)));
        calm = calm.or(Some(now)).filter(|_| ranges.iter().all(|range| range.has_three_of(ids)));
        if let (Some(copied), Some(shared), Some(calm)) = (copied, shared, calm)
            && now - calm >= CALM
        {
            println!("{phase}: three copies after {copied:.1?}, shares after {shared:.1?}, at rest after {calm:.1?}");
            println!("  {} ranges; shares {shares:.2?}", ranges.len());
            return Ok(shares.into_iter().fold(0.0, f64::max));
        }
        ensure!(now < PHASE_MAX, "{phase}: no balance; the shares are {shares:.2?} of {ranges:?}");
        std::thread::sleep(LOOK_AGAIN);
    }
}

pub(crate) fn run() -> anyhow::Result<()> {
    let megabytes = options::number("MB", 4000)?;
    // By default each node would take a quarter of the machine's memory.
    let mut plan =
        Plan::new("bench-grow").nodes(NODES).flags(&["--memory-bytes-max", "512MiB", "--repair-after", REPAIR_AFTER]);
    if megabytes < 1000 {
        plan = plan.flags(&["--range-bytes-min", &format!("{}KiB", megabytes * 32)]);
    }
    let (mut cluster, seen, victim) = (plan.start(), Arc::new(Mutex::new(Seen::default())), NODES - 1);
    for node in cluster.others(victim) {
        let (mut client, seen) = (Client::connect(cluster.address(node), PATIENCE)?, Arc::downgrade(&seen));
        (0..PROBE_KEYS).try_for_each(|turn| client.call(&[b"SET", probe_key(node, turn).as_bytes(), b""]).map(drop))?;
        std::thread::spawn(move || probe(client, node, &seen));
    }
    let (mut ratios, mut errors) = (Vec::new(), 0);
    let mut finish = |cluster: &Cluster, ids: &[String], phase: &str, begun| {
        ratios.push((format!("grow-{phase}"), SHARE.end() / settle(cluster, ids, phase, begun)?));
        let seen = std::mem::take(&mut *seen.lock().expect("no probe panics"));
        println!("  probes: {} requests, longest wait {:.0?}, {} errors", seen.requests, seen.longest, seen.errors);
        seen.first_error.inspect(|error| println!("  the first at {error}"));
        errors += seen.errors;
        anyhow::Ok(Client::connect(cluster.address(0), PATIENCE)?.call(&[b"DBSIZE"])?)
    };

    let (mut ids, begun) = (spread::ids(&cluster), Instant::now());
    fill(cluster.address(0), megabytes)?;
    println!("{megabytes} MB were written in {:.1?}", begun.elapsed());
    let filled = finish(&cluster, &ids, "fill", Instant::now())?;

    let (begun, seventh) = (Instant::now(), cluster.join(0));
    ids.push(cluster.id(seventh));
    finish(&cluster, &ids, "join", begun)?;

    cluster.kill(victim);
    ids.remove(victim);
    let repaired = finish(&cluster, &ids, "repair", Instant::now())?;
    ensure!(matches!(filled, Reply::Integer(_)) && repaired == filled, "DBSIZE was {filled:?}, and is {repaired:?}");
    ensure!(errors == 0, "clients have seen {errors} errors");
    print_ratios(&ratios);
    Ok(())
}
