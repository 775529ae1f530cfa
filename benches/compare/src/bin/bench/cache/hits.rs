//! Hit ratios beside Redis 8.8. Each batch of requests goes to both servers in turn: GETs, and then a SET for each miss.
//!
//! The servers count bytes differently. Redis includes its tables, its deadlines and its clients' buffers; dstore evicts in the background.
//! So dstore gets a fixed limit, both are asked for DBSIZE before each batch, and Redis's limit is steered until it holds as many keys.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dstore_bench::options;
use dstore_bench::servers::{connect, info};
use dstore_testkit::client::{Reply, pack};
use dstore_testkit::process::{Server, start_redis_like};
use dstore_testkit::python::oracle;
use dstore_testkit::scratch::Scratch;

use super::layout::{Layout, Nodes, RANGES, quantiles};
use super::patterns::{PATTERNS, Pattern, Request, WARM_UP_PER_KEY};
use super::pool::{CONNECTIONS, Pool};
use super::{Choice, Outcome, POLICIES};

/// The keys that the cache should hold. Redis doubles its tables at 2,048 and 4,096 keys, so this lies between the two.
const KEYS: usize = 3_000;
const KEYS_MIN: usize = 100;
const VALUE: [u8; 1_000] = [b'v'; 1_000];

/// About what a key takes in either server, with its name.
const KEY_BYTES: usize = VALUE.len() + 110;

const BATCH: usize = 40 * CONNECTIONS;

/// A row takes at least so long. Redis's LRU clock ticks once a second, so a shorter row would make its choice random.
const ROW_SECONDS: usize = 2;

/// The part of a difference in keys that each batch corrects. A larger one would copy each swing of dstore's size to Redis.
const STEERING: f64 = 0.2;

/// How far dstore's hit ratio may be below Redis's, in points.
const POINTS_BELOW_MAX: f64 = 1.0;

/// The part by which the mean numbers of keys may differ. A row with a larger difference compares nothing.
const KEYS_APART_MAX: f64 = 0.03;

#[derive(Clone, Copy)]
struct Row {
    layout: Layout,
    policy: &'static str,
    pattern: Pattern,
    /// The same with any `ROWS`, so that a row can be repeated alone.
    number: usize,
}

/// One server in one row. The counts leave out the warm-up.
struct Side {
    pool: Pool,
    has_deadlines: bool,
    requests: usize,
    misses: usize,
    key_counts: Vec<f64>,
}

impl Side {
    /// Empties the server, and sets its policy.
    fn new(mut pool: Pool, row: Row) -> anyhow::Result<Side> {
        pool.call("FLUSHALL SYNC")?;
        pool.call(&format!("CONFIG SET maxmemory-policy {}", row.policy))?;
        let has_deadlines = row.policy.starts_with("volatile") || row.pattern == Pattern::Deadlines;
        Ok(Side { pool, has_deadlines, requests: 0, misses: 0, key_counts: Vec::new() })
    }

    fn limit(&mut self, bytes: f64) -> anyhow::Result<()> {
        self.pool.call(&format!("CONFIG SET maxmemory {bytes:.0}")).map(drop)
    }

    /// Plays a batch, and returns the number of keys before it.
    fn play(&mut self, batch: &[Request], counts: bool) -> anyhow::Result<f64> {
        let keys = self.pool.key_count()?;
        let gets = Vec::from_iter(batch.iter().map(|request| encode(&[b"GET", request.key.as_bytes()])));
        let mut sets = Vec::new();
        for (request, reply) in batch.iter().zip(self.pool.exchange(&gets)?) {
            if reply == Reply::Null {
                let lifetime = request.lifetime_s.to_string();
                let set: [&[u8]; 5] = [b"SET", request.key.as_bytes(), &VALUE, b"EX", lifetime.as_bytes()];
                sets.push(encode(if self.has_deadlines { &set } else { &set[..3] }));
            } else {
                ensure!(matches!(&reply, Reply::Bulk(value) if *value == VALUE), "{} has a wrong value", request.key);
            }
        }
        self.pool.exchange(&sets)?;
        if counts {
            self.requests += batch.len();
            self.misses += sets.len();
            self.key_counts.push(keys);
        }
        Ok(keys)
    }

    fn hits_percent(&self) -> f64 {
        100.0 * (self.requests - self.misses) as f64 / self.requests as f64
    }

    fn mean_keys(&self) -> f64 {
        self.key_counts.iter().sum::<f64>() / self.key_counts.len() as f64
    }
}

fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut request = Vec::new();
    pack(&mut request, words);
    request
}

/// What all rows share.
struct Bench {
    keys: usize,
    row_time_min: Duration,
    redis: Server,
    _scratch: Scratch,
}

impl Bench {
    /// Plays one row. Returns dstore's side, and Redis's.
    fn play(&self, nodes: &mut Nodes, row: Row) -> anyhow::Result<(Side, Side)> {
        let mut ours = Side::new(Pool::new(nodes.addresses(), true), row)?;
        let mut theirs = Side::new(Pool::new(vec![self.redis.address()], false), row)?;
        let data_bytes = (self.keys * KEY_BYTES) as f64;
        let empty = info(&mut connect(self.redis.address())?, "memory", "used_memory")?;
        let mut their_limit = empty.context("Redis has no used_memory")?.parse::<f64>()? + data_bytes;
        ours.limit(data_bytes)?;

        let (requests, begun) = (row.pattern.requests(self.keys, row.number), Instant::now());
        let batches = requests.len().div_ceil(BATCH);
        for (at, batch) in requests.chunks(BATCH).enumerate() {
            if row.layout == Layout::Failover && at == batches / 2 {
                nodes.kill_leader();
            }
            theirs.limit(their_limit)?;
            let counts = at * BATCH >= WARM_UP_PER_KEY * self.keys;
            let surplus = ours.play(batch, counts)? - theirs.play(batch, counts)?;
            their_limit += STEERING * surplus * KEY_BYTES as f64;
            let due = self.row_time_min.mul_f64((at + 1) as f64 / batches as f64);
            std::thread::sleep(due.saturating_sub(begun.elapsed()));
        }
        Ok((ours, theirs))
    }
}

/// Cuts at the quantiles of the names that the patterns use.
fn cuts(keys: usize) -> Vec<String> {
    let names = |pattern: Pattern| BTreeSet::from_iter(pattern.requests(keys, 0).into_iter().map(|it| it.key));
    quantiles(PATTERNS.into_iter().flat_map(names).collect(), RANGES)
}

fn rows(layout: Layout, choice: &Choice) -> impl Iterator<Item = Row> {
    let all = POLICIES.into_iter().flat_map(|policy| PATTERNS.map(|pattern| (policy, pattern)));
    let all = all.enumerate().map(move |(number, (policy, pattern))| Row { layout, policy, pattern, number });
    all.filter(|row| choice.policies.contains(&row.policy) && choice.patterns.contains(&row.pattern.name()))
}

pub(super) fn run(choice: &Choice, outcome: &mut Outcome) -> anyhow::Result<()> {
    let keys = options::number("KEYS", KEYS)?;
    ensure!(keys >= KEYS_MIN, "KEYS must be at least {KEYS_MIN}");
    let row_time_min = Duration::from_secs(options::number("ROW_SECONDS", ROW_SECONDS)? as u64);
    let scratch = Scratch::in_memory("bench-cache");
    let redis = start_redis_like(&oracle(), &scratch, &scratch.directory("redis"), &["--save", ""]);
    let bench = Bench { keys, row_time_min, redis, _scratch: scratch };
    let heads = ["keys", "Redis's", "hits %", "Redis's", "points", "retries", "seconds"];
    println!("{:<37}{}", "", heads.map(|head| format!("{head:>9}")).concat());
    for layout in choice.layouts() {
        let mut nodes = layout.start(&cuts(keys))?;
        for row in rows(layout, choice) {
            let begun = Instant::now();
            nodes.revive();
            let (ours, theirs) = bench.play(&mut nodes, row)?;
            report(row, &ours, &theirs, begun.elapsed(), outcome);
        }
    }
    Ok(())
}

fn report(row: Row, ours: &Side, theirs: &Side, took: Duration, outcome: &mut Outcome) {
    let (layout, policy, pattern) = (row.layout.name(), row.policy, row.pattern.name());
    let (keys, their_keys) = (ours.mean_keys(), theirs.mean_keys());
    let (hits, their_hits) = (ours.hits_percent(), theirs.hits_percent());
    let (points, retries, seconds) = (hits - their_hits, ours.pool.retries(), took.as_secs_f64());
    println!(
        "{layout:<10}{policy:<17}{pattern:<10}{keys:>9.0}{their_keys:>9.0}{hits:>9.2}{their_hits:>9.2}{points:>+9.2}{retries:>9}{seconds:>9.1}"
    );
    let name = format!("cache-{layout}-{policy}-{pattern}");
    if points < -POINTS_BELOW_MAX {
        outcome.faults.push(format!("{name}: the hit ratio is {:.2} points below Redis's", -points));
    }
    if (keys / their_keys - 1.0).abs() > KEYS_APART_MAX {
        outcome.faults.push(format!("{name}: dstore held {keys:.0} keys and Redis {their_keys:.0}"));
    }
    outcome.ratios.push((name, theirs.misses as f64 / ours.misses as f64));
}
