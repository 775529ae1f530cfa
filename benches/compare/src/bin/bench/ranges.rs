//! Three nodes with 3 and with 30 ranges, beside three nodes with one range: what the cuts cost.
//!
//! The closing lines are `ratio NAME VALUE`, the rate with many ranges over that with one.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use dstore_bench::load::Figures;
use dstore_bench::report::{Report, print_ratios};
use dstore_bench::{Run, in_turn, middle, options, usage};
use dstore_load::{Histogram, NOTHING, Player, Target, drive};
use dstore_testkit::client::{Client, Reply, pack};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::powerloss::{Choose, Seeded};

const ROUNDS: usize = 5;
const DURING: Duration = Duration::from_millis(700);
const KEYS: usize = 90_000;
const ACCOUNTS: usize = 10;
const PIPELINE: usize = 16;

/// The requests that a connection sends together, as lines of words. They count as one.
type Group = fn(&mut Seeded) -> Vec<String>;

/// Name, connections and requests of each row.
const ROWS: [(&str, usize, Group); 10] = [
    ("set-c50", 50, |random| vec![set(random.choose(KEYS))]),
    ("get-c50", 50, |random| vec![format!("GET {}", key(random.choose(KEYS)))]),
    ("set-p16", 50, |random| (0..PIPELINE).map(|_| set(random.choose(KEYS))).collect()),
    ("set-p16-by-key", 50, |random| (0..PIPELINE).map(|_| set(random.choose(KEYS))).collect()),
    ("set-p16-hot", 50, |random| {
        (1..PIPELINE).map(|_| set(random.choose(KEYS))).chain(["INCR hot".to_owned()]).collect()
    }),
    ("multi-c1", 1, |random| multi(set(random.choose(KEYS / 3)), set(KEYS - 1 - random.choose(KEYS / 3)))),
    ("mget-c1", 1, |random| {
        vec![(0..8).fold("MGET".to_owned(), |line, n| line + " " + &key(n * KEYS / 8 + random.choose(100)))]
    }),
    ("transfer-c50", 50, |random| transfer(&two_accounts(random))),
    ("transfer-watch", 50, |random| {
        let accounts = two_accounts(random);
        [vec![format!("WATCH {}", accounts.join(" "))], transfer(&accounts)].concat()
    }),
    ("transfer-script", 50, |random| {
        let script = "redis.call('DECR',KEYS[1])return(redis.call('INCR',KEYS[2]))";
        vec![format!("EVAL {script} 2 {}", two_accounts(random).join(" "))]
    }),
];

fn key(number: usize) -> String {
    format!("key:{number:06}")
}

fn account(number: usize) -> String {
    key(number * KEYS / ACCOUNTS) + ":money"
}

fn two_accounts(random: &mut Seeded) -> [String; 2] {
    let (from, distance) = (random.choose(ACCOUNTS), 1 + random.choose(ACCOUNTS - 1));
    [from, (from + distance) % ACCOUNTS].map(account)
}

fn transfer([from, to]: &[String; 2]) -> Vec<String> {
    multi(format!("DECR {from}"), format!("INCR {to}"))
}

fn set(number: usize) -> String {
    format!("SET {} {:x<100}", key(number), "")
}

fn multi(first: String, second: String) -> Vec<String> {
    vec!["MULTI".to_owned(), first, second, "EXEC".to_owned()]
}

struct Clients<'a> {
    group: Group,
    random: Seeded,
    goes_on: &'a dyn Fn() -> bool,
    latencies: Histogram,
}

impl Player for Clients<'_> {
    fn ask(&mut self, output: &mut Vec<u8>, _: usize) -> usize {
        let lines = if (self.goes_on)() { (self.group)(&mut self.random) } else { Vec::new() };
        lines.iter().for_each(|line| pack(output, &Vec::from_iter(line.split(' ').map(str::as_bytes))));
        lines.len()
    }

    fn answered(&mut self, took: Duration, _: usize) {
        self.latencies.add(took, 1);
    }

    fn refused(&mut self, reply: &str) -> anyhow::Result<()> {
        if reply == NOTHING { Ok(()) } else { bail!("dstore answered: {reply}") }
    }

    fn lost(&mut self, why: anyhow::Error, _: usize) -> anyhow::Result<()> {
        Err(why)
    }

    fn goes_on(&mut self) -> bool {
        true
    }
}

fn start(ranges: usize) -> anyhow::Result<Cluster> {
    let cuts = Vec::from_iter((1..ranges).map(|range| key(range * KEYS / ranges))).join(",");
    let cluster = Plan::new("bench-ranges").cuts(&cuts).start();
    let has_all = || ranges == 1 || cluster.info(0, "raft", "raft_ranges") == Some((ranges + 1).to_string());
    call(&cluster, &["DBSIZE".to_owned()])?;
    ensure!(has_all(), "the cluster lacks some of the cuts");
    Ok(cluster)
}

fn call(cluster: &Cluster, words: &[String]) -> anyhow::Result<Reply> {
    Ok(Client::connect(cluster.address(0), Duration::from_secs(10))?
        .call(&Vec::from_iter(words.iter().map(String::as_bytes)))?)
}

/// One run of a row, and its longest wait in milliseconds. A single client is one of the first range's leader.
fn measure(
    cluster: &Cluster,
    round: usize,
    (name, connections, group): (&str, usize, Group),
) -> anyhow::Result<(Run, f64)> {
    let nodes = cluster.nodes().cycle().skip(cluster.leader()).take(connections.min(cluster.len()));
    let addresses = cluster.addresses(nodes).iter().map(ToString::to_string).collect();
    let pids = Vec::from_iter(cluster.nodes().map(|node| cluster.pid(node)));
    let (cpu, begun) = (usage::cpu(&pids), Instant::now());
    let goes_on = &|| begun.elapsed() < DURING;
    let mut clients = Clients { group, random: Seeded::new(round as u64), goes_on, latencies: Histogram::default() };
    let mut greeting = Vec::new();
    if name.ends_with("by-key") {
        pack(&mut greeting, &[b"KV.ORDER", b"KEY"]);
    }
    drive(&Target { addresses, tls: None, greeting }, connections, PIPELINE, &mut clients)?;
    let (figures, longest_ms) = (Figures::of(&clients.latencies, begun.elapsed()), clients.latencies.at(1.0));
    Ok((Run::of(figures, usage::cpu(&pids) - cpu), longest_ms))
}

fn check_money(cluster: &Cluster) -> anyhow::Result<()> {
    let balance = |number| match call(cluster, &["INCRBY".to_owned(), account(number), "0".to_owned()])? {
        Reply::Integer(balance) => Ok(balance),
        other => bail!("an account has {other:?}"),
    };
    let sum = (0..ACCOUNTS).map(balance).sum::<anyhow::Result<i64>>()?;
    ensure!(sum == 0, "the transfers have changed the sum by {sum}");
    Ok(())
}

/// The log entries that the leaders have proposed, and the conflicts of transactions.
fn counts(cluster: &Cluster) -> [f64; 2] {
    [("stats", "dstore_log_entries"), ("all", "transaction_conflicts")].map(|(section, field)| {
        cluster.nodes().filter_map(|node| cluster.info(node, section, field)?.parse::<f64>().ok()).sum()
    })
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, rounds) = (options::rows(&ROWS, |row| row.0)?, options::number("ROUNDS", ROUNDS)?);
    let range_counts =
        if options::text("RANGES").is_some() { vec![options::number("RANGES", 1)?] } else { vec![3, 30] };
    let mut ratios = Vec::new();
    for ranges in range_counts {
        let (many, one) = (start(ranges)?, start(1)?);
        let (mut report, mut longest_ms) = (Report::new(rows.iter().map(|(name, ..)| *name)), 0f64);
        let mut counted = vec![Vec::new(); rows.len()];
        for round in 0..rounds {
            for (row, load) in rows.iter().enumerate() {
                let (run, before) = (|cluster| measure(cluster, round, *load), [counts(&many), counts(&one)]);
                let ((ours, waited_ms), (theirs, _)) = in_turn(round, || run(&many), || run(&one))?;
                let after = [counts(&many), counts(&one)];
                let each = |side: usize, count: usize, run: Run| {
                    (after[side][count] - before[side][count]) / run.figures.requests as f64
                };
                counted[row].push([each(0, 0, ours), each(1, 0, theirs), each(0, 1, ours)]);
                report.add(row, (ours, theirs));
                longest_ms = longest_ms.max(waited_ms);
            }
        }
        check_money(&many)?;
        println!("medians of {rounds} rounds; a pipeline or a MULTI counts as one request");
        report.print(&format!("{ranges} ranges"), "one range");
        for (row, ((name, ..), counted)) in rows.iter().zip(counted).enumerate() {
            let [ours, theirs, conflicts] =
                [0, 1, 2].map(|at| middle(&Vec::from_iter(counted.iter().map(|it| it[at]))));
            println!("{name:<16}each request: {ours:.3} log entries against {theirs:.3}; {conflicts:.3} conflicts");
            ratios.push((format!("ranges-{ranges}-{name}"), middle(&report.rates(row))));
        }
        println!("longest wait with {ranges} ranges: {longest_ms:.0} ms\n");
    }
    print_ratios(&ratios);
    Ok(())
}
