//! One node beside Redis, Valkey and Kvrocks. All of them sync a write before they acknowledge it.
//!
//! Each of the [rows] gets fresh servers. A trial warms them up, chooses the faster of two settings of each peer, and finds how many
//! requests fill a turn. Then they take turns, and each round gives one ratio to each peer.
//!
//! Processor time is that of all rounds together, so it includes the work that a server does after its turn.

mod bulk;
mod others;
mod publish;
mod rows;
mod work;

use std::time::Duration;

use anyhow::ensure;
use dstore_bench::base::LIFE;
use dstore_bench::disk::Probe;
use dstore_bench::load::Figures;
use dstore_bench::report::Report;
use dstore_bench::{Run, middle, options, turns, usage};
use dstore_load::Histogram;
use dstore_testkit::scratch::Scratch;

use self::rows::{ROWS, Row};
use self::work::Work;
use crate::contender::{Contender, Setup, UNPRIVILEGED};

/// The words of `BESIDE`, and its default. `tuned` is dstore with a real-time log writer, if the kernel allows it.
const PEERS: [&str; 5] = ["redis", "valkey", "kvrocks", "tuned", "none"];
const PEERS_USUAL: [&str; 2] = ["redis", "valkey"];

/// A turn has a multiple of this many requests: twice those that 50 pipelines have under way. Values of a megabyte are too slow for that.
const REQUESTS_STEP: u64 = 1_600;
const REQUESTS_STEP_HUGE: u64 = 50;

/// dstore hands its last records to RocksDB by a timer, within a second. That must count as its processor time.
const WRITE_BACK_WITHIN: Duration = Duration::from_millis(1_200);

/// Blocks synced after each row, to see what the disk does at the time.
const PROBES: u32 = 100;

/// One server in one row.
struct Side {
    contender: Contender,
    /// In each turn.
    requests: u64,
    /// The processor time that does not count: of the fill, the trial and the preparations.
    cpu_aside: Duration,
    rounds: Vec<Figures>,
}

impl Side {
    /// Fills the server and warms it up. Also returns its rate.
    fn after_trial(contender: Contender, row: &Row) -> anyhow::Result<(Side, f64)> {
        contender.turn(|| row.data.fill(&contender))?;
        let step = if row.data.shape().1 < 1 << 20 { REQUESTS_STEP } else { REQUESTS_STEP_HUGE };
        // A million keys need a longer turn to reach RocksDB. With TLS, the turn must be long beside the handshakes that it includes.
        let seconds = if matches!(row.setup, Setup::Roomy | Setup::Tls) { 3.0 } else { 1.0 };
        let requests_for = |rate: f64, seconds: f64| ((rate * seconds) as u64).max(1).next_multiple_of(step);
        let mut side = Side { contender, requests: step, cpu_aside: Duration::ZERO, rounds: Vec::new() };
        let mut rate = side.take_turn(row)?.rate;
        if row.work.is_sized() {
            side.requests = requests_for(rate, seconds / 2.0);
            rate = side.take_turn(row)?.rate;
            side.requests = requests_for(rate, seconds);
        }
        Ok((side, rate))
    }

    fn take_turn(&mut self, row: &Row) -> anyhow::Result<Figures> {
        let Side { contender, requests, cpu_aside, .. } = self;
        contender.turn(|| {
            let before = contender.cpu();
            row.work.prepare(contender, row.data, *requests)?;
            *cpu_aside += contender.cpu() - before;
            row.work.measure(contender, row.data, *requests)
        })
    }

    fn runs(&self) -> Vec<Run> {
        let requests: u64 = self.rounds.iter().map(|figures| figures.requests).sum();
        let cpu_us = (self.contender.cpu() - self.cpu_aside).as_secs_f64() * 1e6 / requests as f64;
        self.rounds.iter().map(|figures| Run { figures: *figures, cpu_us }).collect()
    }
}

/// Starts the servers of a row, dstore first. Each inner list has the settings of one server.
fn start(row: &Row, beside: &[String]) -> anyhow::Result<Vec<Vec<Contender>>> {
    let (setup, cores) = (row.setup, usage::cores());
    let mut all = vec![vec![Contender::dstore("dstore", None, setup, &UNPRIVILEGED)?]];
    if let Some(base) = options::base() {
        all.push(vec![Contender::dstore("base", Some(&base), setup, &UNPRIVILEGED)?]);
    }
    if setup == Setup::Tls {
        all.push(vec![Contender::dstore("plain", None, Setup::Plain, &UNPRIVILEGED)?]);
    }
    let (is_beside, io_threads) = (|peer: &str| beside.iter().any(|word| word == peer), [1, (cores / 2).clamp(2, 8)]);
    let in_settings = |start: fn(Setup, usize) -> anyhow::Result<Contender>, threads: [usize; 2]| {
        threads.into_iter().map(|threads| start(setup, threads)).collect::<anyhow::Result<Vec<_>>>()
    };
    if is_beside("tuned") {
        all.push(vec![Contender::dstore("tuned", None, setup, &["--realtime-writer", "true"])?]);
    }
    if is_beside("redis") {
        all.push(in_settings(Contender::redis, io_threads)?);
    }
    if is_beside("valkey") {
        all.push(in_settings(Contender::valkey, io_threads)?);
    }
    // Kvrocks is built without TLS, and its DBSIZE does not follow deletions. Its workers wait for their syncs, so writes need many.
    if is_beside("kvrocks") && setup == Setup::Plain && !matches!(row.work, Work::Remove(_)) {
        all.push(in_settings(Contender::kvrocks, [cores, 50])?);
    }
    Ok(all)
}

/// Measures so many rounds on fresh servers. Returns the name and the runs of each, dstore first.
fn measure(row: &Row, beside: &[String], rounds: usize) -> anyhow::Result<Vec<(&'static str, Vec<Run>)>> {
    let mut sides = Vec::new();
    for settings in start(row, beside)? {
        let tried = settings.into_iter().map(|contender| Side::after_trial(contender, row));
        let tried = tried.collect::<anyhow::Result<Vec<_>>>()?;
        sides.extend(tried.into_iter().max_by(|(_, one), (_, other)| one.total_cmp(other)).map(|(side, _)| side));
    }
    // By now the first ones have written back what their trials have left.
    for side in &mut sides {
        side.cpu_aside = side.contender.cpu();
    }
    for at in turns(rounds, sides.len()) {
        let figures = sides[at].take_turn(row)?;
        sides[at].rounds.push(figures);
    }
    std::thread::sleep(WRITE_BACK_WITHIN);
    let described = sides.iter().map(|Side { contender, .. }| {
        let setting = contender.writer_priority().filter(|_| contender.name() == "tuned");
        let title = format!("{} {}", contender.name(), setting.as_deref().unwrap_or(contender.setting()));
        format!("{}: {:.0} MiB", title.trim_end(), contender.memory_mib())
    });
    println!("{:<24}{}", row.name, Vec::from_iter(described).join("; "));
    Ok(sides.iter().map(|side| (side.contender.name(), side.runs())).collect())
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, rounds) = (options::rows(ROWS, |row| row.name)?, options::number("ROUNDS", options::ROUNDS)?);
    let beside = options::beside(&PEERS, &PEERS_USUAL)?;
    let scratch = Scratch::new("bench-single");
    let (mut probe, mut syncs, mut report) = (Probe::new(scratch.path())?, Histogram::default(), Report::default());
    println!("the faster setting of each peer, and resident memory:");
    for row in &rows {
        for done in (0..rounds).step_by(LIFE) {
            let sides = measure(row, &beside, LIFE.min(rounds - done))?;
            ensure!(sides.len() > 1, "BESIDE and BASE leave nothing to compare {} with", row.name);
            for (peer, runs) in &sides[1..] {
                let line = report.row(&format!("{}-{peer}", row.name));
                sides[0].1.iter().zip(runs).for_each(|(ours, theirs)| report.add(line, (*ours, *theirs)));
            }
        }
        probe.run(PROBES, &mut syncs)?;
    }
    println!(
        "\nmedians of {rounds} rounds; fdatasync of a block: p50 {:.3} ms, p99 {:.3} ms",
        syncs.quantile_ms(0.5),
        syncs.quantile_ms(0.99)
    );
    crate::print_delays()?;
    report.print("dstore", "the peer in the row's name");
    println!();
    for (at, name) in report.names().iter().enumerate() {
        println!("ratio single-{name} {:.2}", middle(&report.rates(at)));
        println!("ratio single-{name}-cpu {:.2}", middle(&report.cpus(at)));
    }
    Ok(())
}
