//! One dstore node beside `redis-server` and `valkey-server --io-threads 2`, both with `--appendfsync always`.
//!
//! All promise the same for a SET: it is on disk before it is acknowledged. They hold the same keys on the same disk, and
//! take turns, run by run; who begins changes with every round. Each round gives one ratio, and what is told is the median
//! of them, beside the faster of the two. The load comes from one thread of this program and shares the machine with the servers.
//!
//! The closing lines are `ratio NAME VALUE`, ours over theirs for throughput, theirs over ours for CPU time: higher is better.
//!
//! | arguments | measures |
//! |---|---|
//! | `all [ROUNDS] [ROWS]` | the above; only the rows whose names begin with one of `ROWS`, such as `set-1m,get-1m` |
//! | `base PROGRAM [ROUNDS] [ROWS]` | SET and GET beside another build of dstore |
//! | `memory [ROUNDS]` | a million keys of 1 KB in memory, beside Valkey |
//! | `large` | 5 GB under a budget of 512 MiB |
//! | `large-base PROGRAM [ROUNDS]` | the same beside another build |
//! | `keys [ROUNDS]` | 10^5, 10^6 and 10^7 keys |
//! | `cold [ROUNDS]` | reads from a disk with every cache empty |
//! | `steady [MINUTES]` | latency and disk space under a long, mixed load |

#![allow(clippy::print_stdout)] // it is a program that prints

mod cold;
mod keys;
mod large;
mod memory;
mod steady;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use dstore_bench::base::{self, Build};
use dstore_bench::disk::Probe;
use dstore_bench::load::{Load, UNTIL_FILLED, Verb};
use dstore_bench::report::Report;
use dstore_bench::{Run, middle, usage};
use dstore_load::Histogram;
use dstore_testkit::client::Client;
use dstore_testkit::process::{Dstore, PATIENCE, Server, start_redis, start_redis_like};
use dstore_testkit::python::valkey_server;
use dstore_testkit::scratch::Scratch;

const VALUE_BYTES: usize = 100;
const KEYS: usize = 100_000;

/// Writes every key once.
const FILL: Load = Load { verb: Verb::Fill(VALUE_BYTES), connections: 50, pipeline: 16, keys: KEYS };

/// Odd, so that there is one in the middle.
const ROUNDS: usize = 7;

/// dstore hands its last records to RocksDB by a timer, within a second, and does not tell when. That must count as its time, and
/// must not disturb the next server.
const SETTLED_AFTER: Duration = Duration::from_millis(1_200);

/// Blocks synced between two loads, to see what the disk does at the time.
const PROBES: u32 = 30;

/// One row of the table.
struct Row {
    name: &'static str,
    load: Load,
    during: Duration,
    /// Names of the ratios of throughput and CPU time.
    ratios: Option<(&'static str, &'static str)>,
}

impl Row {
    fn is_among(&self, beginnings: &str) -> bool {
        beginnings.split(',').any(|beginning| self.name.starts_with(beginning))
    }
}

fn row(name: &'static str, verb: Verb, connections: usize, pipeline: usize) -> Row {
    let load = Load { verb, connections, pipeline, keys: KEYS };
    Row { name, load, during: Duration::from_millis(900), ratios: None }
}

fn rows() -> Vec<Row> {
    let named = |name, cpu, verb, connections, pipeline| Row {
        ratios: Some((name, cpu)),
        ..row(name, verb, connections, pipeline)
    };
    let (set, get) = (Verb::Set(VALUE_BYTES), Verb::Get);
    let long = |name, cpu, verb, connections, keys| {
        let row = named(name, cpu, verb, connections, 1);
        Row { load: Load { keys, ..row.load }, ..row }
    };
    vec![
        named("set-c1", "cpu-set-c1", set, 1, 1),
        named("set-c50", "cpu-set-c50", set, 50, 1),
        named("set-c50-p16", "cpu-set-c50-p16", set, 50, 16),
        named("get-c1", "cpu-get-c1", get, 1, 1),
        named("get-c50", "cpu-get-c50", get, 50, 1),
        named("get-c50-p16", "cpu-get-c50-p16", get, 50, 16),
        row("mget-100", Verb::Mget(100), 50, 1),
        long("set-10k", "cpu-set-10k", Verb::Set(10 << 10), 50, 1000),
        long("get-10k", "cpu-get-10k", get, 50, 1000),
        long("set-1m", "cpu-set-1m", Verb::Set(1 << 20), 5, 20),
        long("get-1m", "cpu-get-1m", get, 5, 20),
    ]
}

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let what = arguments.next().unwrap_or_else(|| "all".to_owned());
    let program = if what.ends_with("base") { arguments.next() } else { None };
    let rounds_usual = match what.as_str() {
        "base" => base::ROUNDS,
        "steady" => steady::MINUTES,
        _ => ROUNDS,
    };
    let rounds = arguments.next().map_or(Ok(rounds_usual), |rounds| rounds.parse())?;
    let only = arguments.next().unwrap_or_default();
    match what.as_str() {
        "all" => side_by_side(rounds, &only),
        "large" => large::run(),
        "large-base" => large::beside_base(Path::new(&program.context("bench-single large-base PROGRAM")?), rounds),
        "keys" => keys::run(rounds),
        "memory" => memory::run(rounds),
        "steady" => steady::run(rounds),
        "cold" => cold::run(rounds),
        "base" => beside_base(Path::new(&program.context("bench-single base PROGRAM")?), rounds, &only),
        other => bail!(
            "bench-single [all | base PROGRAM | memory | large | large-base PROGRAM | keys | cold | steady] [ROUNDS] [ROWS], not {other}"
        ),
    }
}

/// Makes Redis and Valkey keep every write on disk before they acknowledge it.
const DURABLE: [&str; 6] = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""];

fn durable_redis(scratch: &Scratch) -> Server {
    start_redis(scratch, &scratch.directory("redis"), &DURABLE)
}

/// Valkey with two I/O threads, which its users have on a machine with more than one core.
fn durable_valkey(scratch: &Scratch) -> Contender {
    let flags = [&DURABLE[..], &["--io-threads", "2"]].concat();
    let requirements = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/requirements.txt");
    let server = start_redis_like(&valkey_server(&requirements), scratch, &scratch.directory("valkey"), &flags);
    Contender { server, spins: true }
}

/// One of the servers that take turns.
struct Contender {
    server: Server,
    /// It keeps a core busy long after its last request, as Valkey's I/O thread does. So it is paused while others are measured.
    spins: bool,
}

impl From<Server> for Contender {
    fn from(server: Server) -> Contender {
        Contender { server, spins: false }
    }
}

impl Contender {
    /// Gives it the machine, once that is quiet.
    fn alone<T>(&self, run: impl FnOnce(&Server) -> T) -> T {
        usage::wait_for_quiet();
        self.server.resume();
        // Once it answers, it has reaped the children that ended during its pause. Their time must not count for this run.
        let answer = Client::connect(self.server.address(), PATIENCE).and_then(|mut client| client.call(&[b"PING"]));
        answer.expect("the server answers");
        let result = run(&self.server);
        if self.spins {
            self.server.pause();
        }
        result
    }
}

fn dstore(scratch: &Scratch, flags: &[&str]) -> anyhow::Result<Server> {
    dstore_on(&scratch.directory("dstore"), scratch, flags)
}

fn dstore_on(data: &Path, scratch: &Scratch, flags: &[&str]) -> anyhow::Result<Server> {
    let started = Dstore::on(data).flags(flags).start(scratch);
    started.map_err(|refused| anyhow::anyhow!("dstore: {}", refused.stderr))
}

/// Runs a load against a server, with what it spent on it.
fn measure(load: &Load, during: Duration, server: &Server, seed: u64) -> anyhow::Result<Run> {
    measure_with_rest(load, during, Duration::ZERO, server, seed)
}

/// The same, with what the server spends in a rest after the load.
fn measure_with_rest(load: &Load, during: Duration, rest: Duration, server: &Server, seed: u64) -> anyhow::Result<Run> {
    let before = usage::cpu(&[server.pid()]);
    let figures = load.run(server.address(), during, seed)?;
    std::thread::sleep(rest);
    Ok(Run::of(figures, usage::cpu(&[server.pid()]) - before))
}

/// Starts this build or the one at `base`, and fills it. The server is first in the pair, so that it ends before its directory goes.
fn filled_build(build: Build, base: &Path, flags: &[&str], fill: &Load) -> anyhow::Result<(Server, Scratch)> {
    let scratch = Scratch::new("bench-base");
    let dstore = Dstore::on(&scratch.directory("dstore")).flags(flags);
    let dstore = if build == Build::Base { dstore.program(base) } else { dstore };
    let server = dstore.start(&scratch).map_err(|refused| anyhow::anyhow!("{build:?}: {}", refused.stderr))?;
    fill.run(server.address(), UNTIL_FILLED, 0)?;
    Ok((server, scratch))
}

/// The rows with short values whose ratios have names, on two builds of dstore.
fn beside_base(program: &Path, rounds: usize, only: &str) -> anyhow::Result<()> {
    let rows: Vec<(Row, base::Row)> = rows()
        .into_iter()
        .filter(|row| row.is_among(only) && row.load.keys == KEYS)
        .filter_map(|row| {
            let (rate, cpu) = row.ratios?;
            let named = base::Row { title: row.name.to_owned(), ratios: (rate.to_owned(), cpu.to_owned()) };
            Some((row, named))
        })
        .collect();
    let start = |build| filled_build(build, program, &[], &FILL);
    println!("one dstore node; {VALUE_BYTES}-byte values, {KEYS} keys");
    let named: Vec<base::Row> = rows.iter().map(|(_, named)| named.clone()).collect();
    base::compare(&named, rounds, start, |(server, _), at, seed| {
        let row = &rows[at].0;
        measure(&row.load, row.during, server, seed)
    })
}

fn side_by_side(rounds: usize, only: &str) -> anyhow::Result<()> {
    let scratch = Scratch::new("bench-single");
    let servers = [dstore(&scratch, &[])?.into(), durable_redis(&scratch).into(), durable_valkey(&scratch)];
    let peers = ["redis, appendfsync always", "valkey, the same, 2 I/O threads"];
    let measure = |load: &Load, during, server: &Server, seed| {
        let settles = server.pid() == servers[0].server.pid() && matches!(load.verb, Verb::Set(_) | Verb::Fill(_));
        measure_with_rest(load, during, if settles { SETTLED_AFTER } else { Duration::ZERO }, server, seed)
    };
    all_in_turn(0, &servers, |server| measure(&FILL, UNTIL_FILLED, server, 0))?;
    let (mut probe, mut syncs) = (Probe::new(scratch.path())?, Histogram::default());
    let rows: Vec<Row> = rows().into_iter().filter(|row| row.is_among(only)).collect();
    let mut reports = peers.map(|_| Report::new(rows.iter().map(|row| row.name)));
    let restore = Load { keys: 1000, ..FILL };
    for round in 0..=rounds {
        for (at, row) in rows.iter().enumerate() {
            let [ours, theirs @ ..] =
                all_in_turn(round, &servers, |server| measure(&row.load, row.during, server, round as u64))?;
            // The first round fills caches and does not count.
            if round > 0 {
                reports.iter_mut().zip(theirs).for_each(|(report, theirs)| report.add(at, (ours, theirs)));
            }
            probe.run(PROBES, &mut syncs)?;
        }
        // Long values have replaced some of the short ones.
        all_in_turn(round, &servers, |server| measure(&restore, UNTIL_FILLED, server, 0))?;
    }
    println!("{VALUE_BYTES}-byte values, {KEYS} keys, median of {rounds} rounds in alternation");
    // It depends on the rights of whoever runs this, and changes the rate of writes.
    let logged = servers[0].server.stderr();
    let priority = logged.lines().find_map(|line| Some(line.split_once("the log's writer has ")?.1));
    println!("dstore writes its log with {}", priority.unwrap_or("a priority that it does not tell"));
    println!(
        "fdatasync of a block in the same minutes: p50 {:.3} ms, p99 {:.3} ms, {} times",
        syncs.at(0.5),
        syncs.at(0.99),
        syncs.total()
    );
    for (report, peer) in reports.iter().zip(peers) {
        println!();
        report.print("dstore", peer);
    }
    let memory = servers.each_ref().map(|it| usage::memory_mib(it.server.pid()));
    println!("\nresident: dstore {:.0} MiB, redis {:.0} MiB, valkey {:.0} MiB\n", memory[0], memory[1], memory[2]);
    for (at, row) in rows.iter().enumerate() {
        if let Some((rate, cpu)) = row.ratios {
            let beside = |report: &Report| (middle(&report.rates(at)), middle(&report.cpus(at)));
            let [redis, valkey] = reports.each_ref().map(beside);
            let fastest = if redis.0 < valkey.0 { redis } else { valkey };
            println!("ratio {rate} {:.2}", fastest.0);
            println!("ratio {cpu} {:.2}", fastest.1);
        }
    }
    Ok(())
}

/// One run on each server, in their order. Who begins changes with every round.
fn all_in_turn(
    round: usize,
    servers: &[Contender; 3],
    mut run: impl FnMut(&Server) -> anyhow::Result<Run>,
) -> anyhow::Result<[Run; 3]> {
    let mut runs = [None; 3];
    for at in 0..servers.len() {
        let at = (round + at) % servers.len();
        runs[at] = Some(servers[at].alone(&mut run)?);
    }
    Ok(runs.map(|run| run.expect("each had its turn")))
}
