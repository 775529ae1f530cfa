//! Floods database 1 with SETs of new keys, first without a limit and then at its limit, while a client uses a queue in database 2.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use dstore_bench::clients::Clients;
use dstore_bench::options;
use dstore_bench::servers::{call, connect, info};
use dstore_testkit::client::{Client, Reply, pack};
use dstore_testkit::powerloss::Seeded;

use super::Outcome;
use super::layout::{Layout, RANGES, quantiles};
use super::patterns::digest;

pub(super) const POLICY: &str = "allkeys-lru";
const LIMIT_MIB: usize = 32;
const VALUE: [u8; 1_000] = [b'v'; 1_000];
const FLOOD: Clients = Clients { connections: 50, pipeline: 1, greeting: Some("SELECT 1") };
const FLOOD_SECONDS: usize = 8;

/// The size may differ from the limit by this part of it.
const DEVIATION_MAX: f64 = 0.125;

/// A node learns the size of other nodes' ranges within this time.
const SIZE_LAG: Duration = Duration::from_millis(1_500);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Jobs that wait in the queue, and the pause between two that pass through it.
const BACKLOG: u64 = 200;
const JOB_PAUSE: Duration = Duration::from_millis(2);

/// A list of numbered jobs, and what its only client has seen. The client never retries.
struct Queue {
    client: Client,
    pushed: u64,
    /// The jobs that were acknowledged, and have not come back.
    waiting: BTreeSet<u64>,
    errors: Vec<String>,
}

impl Queue {
    fn new(node: SocketAddr) -> anyhow::Result<Queue> {
        let mut queue = Queue { client: connect(node)?, pushed: 0, waiting: BTreeSet::new(), errors: Vec::new() };
        call(&mut queue.client, "SELECT 2")?;
        (0..BACKLOG).try_for_each(|_| queue.push())?;
        Ok(queue)
    }

    fn push(&mut self) -> anyhow::Result<()> {
        self.pushed += 1;
        match self.client.call(&[b"RPUSH", b"queue:jobs", self.pushed.to_string().as_bytes()])? {
            Reply::Error(error) => self.errors.push(error),
            _ => _ = self.waiting.insert(self.pushed),
        }
        Ok(())
    }

    fn pop(&mut self) -> anyhow::Result<()> {
        match self.client.call(&[b"LPOP", b"queue:jobs"])? {
            Reply::Error(error) => self.errors.push(error),
            Reply::Bulk(job) => _ = self.waiting.remove(&String::from_utf8(job)?.parse()?),
            // The list is gone. Its jobs stay in `waiting`, and count as lost.
            _ => {}
        }
        Ok(())
    }

    fn work(&mut self, is_over: &AtomicBool) -> anyhow::Result<()> {
        while !is_over.load(Ordering::Relaxed) {
            self.push()?;
            self.pop()?;
            std::thread::sleep(JOB_PAUSE);
        }
        Ok(())
    }

    /// Empties the list, and returns the number of jobs that never came back.
    fn drain(&mut self) -> anyhow::Result<usize> {
        (0..self.waiting.len() + self.errors.len()).try_for_each(|_| self.pop())?;
        Ok(self.waiting.len())
    }
}

fn new_key(random: &mut Seeded) -> String {
    format!("cache:page:{}", digest(random))
}

/// The size of database 1 over the limit.
fn fullness(client: &mut Client) -> anyhow::Result<f64> {
    let line = info(client, "databases", "dstore_db1")?.context("INFO databases has no line dstore_db1")?;
    let bytes = line.split(',').find_map(|field| field.strip_prefix("bytes=")?.parse::<f64>().ok());
    Ok(bytes.with_context(|| format!("dstore_db1 has no size: {line}"))? / (LIMIT_MIB << 20) as f64)
}

/// Asks the nodes in turn for the [`fullness`].
fn watch(nodes: &[SocketAddr], is_over: &AtomicBool) -> anyhow::Result<Vec<f64>> {
    let mut clients = nodes.iter().copied().map(connect).collect::<anyhow::Result<Vec<_>>>()?;
    let mut seen = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        seen.push(fullness(&mut clients[seen.len() % nodes.len()])?);
        std::thread::sleep(LOOK_INTERVAL);
    }
    Ok(seen)
}

/// Fills database 1 to the limit and floods it. Returns the rate of the flood, and with a limit the [`fullness`] meanwhile.
fn flood(nodes: &[SocketAddr], queue: &mut Queue, has_limit: bool) -> anyhow::Result<(f64, Vec<f64>)> {
    let during = Duration::from_secs(options::number("ROW_SECONDS", FLOOD_SECONDS)? as u64);
    let mut random = Seeded::new(1 + u64::from(has_limit));
    let mut set = |output: &mut Vec<u8>| pack(output, &[b"SET", new_key(&mut random).as_bytes(), &VALUE]);
    // With its name and its overhead, a key counts about an eighth more than its value.
    let mut unwritten = 0..(LIMIT_MIB << 20) / (VALUE.len() * 9 / 8);
    Clients { connections: 6, pipeline: 64, ..FLOOD }
        .run(nodes, |output| unwritten.next().map(|_| set(output)).is_some())?;
    std::thread::sleep(SIZE_LAG);

    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| queue.work(&is_over));
        let watcher = scope.spawn(|| if has_limit { watch(nodes, &is_over) } else { Ok(Vec::new()) });
        let begun = Instant::now();
        let latencies = FLOOD.run(nodes, |output| (begun.elapsed() < during).then(|| set(output)).is_some());
        let seconds = begun.elapsed().as_secs_f64();
        is_over.store(true, Ordering::Relaxed);
        worker.join().map_err(|_| anyhow!("the queue's client has panicked"))??;
        let sizes = watcher.join().map_err(|_| anyhow!("the reader of the size has panicked"))??;
        Ok((latencies?.sample_count() as f64 / seconds, sizes))
    })
}

pub(super) fn run(layout: Layout, outcome: &mut Outcome) -> anyhow::Result<()> {
    // The queue shares the last range with a part of the cache.
    let mut random = Seeded::new(0);
    let names = (0..10_000).map(|_| format!("1/{}", new_key(&mut random))).collect();
    let running = layout.start(&quantiles(names, RANGES))?;
    let nodes = running.addresses();
    let mut queue = Queue::new(nodes[0])?;
    let (rate_unlimited, _) = flood(&nodes, &mut queue, false)?;

    let mut client = connect(nodes[0])?;
    call(&mut client, "SELECT 1")?;
    call(&mut client, "FLUSHDB SYNC")?;
    let limit = format!("1 {LIMIT_MIB}mb {POLICY}");
    if let Reply::Error(error) = client.call(&[b"CONFIG", b"SET", b"maxmemory-db", limit.as_bytes()])? {
        bail!("CONFIG SET maxmemory-db: {error}");
    }
    let (rate, sizes) = flood(&nodes, &mut queue, true)?;
    let lost = queue.drain()?;

    let name = format!("flood-{}", layout.name());
    let lowest = sizes.iter().copied().fold(f64::INFINITY, f64::min);
    let highest = sizes.iter().copied().fold(0.0, f64::max);
    println!(
        "\n{name}: {rate:.0} SETs a second at the limit, {rate_unlimited:.0} without one: {:.2}",
        rate / rate_unlimited
    );
    println!("  size over limit: lowest {lowest:.3}, highest {highest:.3}");
    println!("  queue: {} jobs, {} errors, {lost} lost", queue.pushed, queue.errors.len());
    outcome.ratios.push((format!("cache-{name}"), rate / rate_unlimited));
    if lost > 0 {
        outcome.faults.push(format!("{name}: the queue has lost {lost} jobs"));
    }
    if let Some(error) = queue.errors.first() {
        outcome.faults.push(format!("{name}: the queue got errors, first {error}"));
    }
    if lowest < 1.0 - DEVIATION_MAX || highest > 1.0 + DEVIATION_MAX {
        outcome.faults.push(format!("{name}: the size was between {lowest:.3} and {highest:.3} times the limit"));
    }
    Ok(())
}
