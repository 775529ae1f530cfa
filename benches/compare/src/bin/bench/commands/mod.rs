//! The processor time of every command that touches data, over that of Redis. [`suite`] lists the tables, and `benches/commands.md` the method.

pub(crate) mod host;
mod pair;
mod picture;
mod results;
mod side;
mod suite;
pub(crate) mod table;
pub(crate) mod template;
pub(crate) mod values;

use std::collections::BTreeSet;
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dstore_bench::options;
use dstore_testkit::scratch::target_directory;

use self::host::Host;
use self::pair::{Pair, Sample};
use self::results::Results;
use self::side::Side;
use self::suite::Suite;
use self::table::{Dataset, Row};
use crate::contender::{Contender, Setup};

/// The processor time that a server gets for a row, in a full run and with `SHORT`.
const ROW_MS: usize = 200;
const SHORT_ROW_MS: usize = 50;

/// The processor time that dstore gets for a row with `TRAIN`.
const TRAINING_TURN: Duration = Duration::from_millis(80);

/// How often the worst rows are measured in a full run.
const ROUNDS: usize = 3;

/// How often the rows near their bound are measured after that.
const DECIDING_ROUNDS: usize = 6;

/// No row is measured again after this time, so that a run ends within fifteen minutes.
const REPEATS_END: Duration = Duration::from_secs(13 * 60);

/// Pairs of servers that run at once. A pair mostly waits for deferred work.
const PAIRS: usize = 10;

pub(crate) fn run() -> anyhow::Result<()> {
    let suite = Suite::from_options()?;
    if options::text("TRAIN").is_some() {
        return train(&suite);
    }
    let (row_ms, rounds) = if options::text("SHORT").is_some() { (SHORT_ROW_MS, 1) } else { (ROW_MS, ROUNDS) };
    let budget = Duration::from_millis(options::number("ROW_MS", row_ms)? as u64);
    let rounds = options::number("ROUNDS", rounds)?;
    let words = options::words("ROWS");
    for word in &words {
        ensure!(!chosen(&suite, |row| row.matches(word)).is_empty(), "no row of this SUITE matches `{word}`");
    }
    let (begun, mut results) = (Instant::now(), Results::default());
    let all = chosen(&suite, |row| words.is_empty() || words.iter().any(|word| row.matches(word)));
    measure_round(&all, budget, None, &mut results);
    let repeat = |names: BTreeSet<String>, rounds, results: &mut Results| {
        let datasets = chosen(&suite, |row| names.contains(&row.name));
        for _ in 0..rounds {
            measure_round(&datasets, budget, Some(begun + REPEATS_END), results);
        }
    };
    repeat(results.worst(), rounds.saturating_sub(1), &mut results);
    repeat(results.undecided(), if rounds > 1 { DECIDING_ROUNDS } else { 0 }, &mut results);
    let path = options::text("PICTURE").map_or_else(|| target_directory().join(suite.picture), Into::into);
    println!("measured for {:.0?}; the picture goes to {}", begun.elapsed(), path.display());
    results.print(suite.mean_bound);
    std::fs::write(&path, picture::draw(&results.medians())).with_context(|| path.display().to_string())?;
    ensure!(results.failures.is_empty(), "these rows failed:\n{}", results.failures.join("\n"));
    Ok(())
}

/// Sends every row to dstore and measures nothing: `scripts/profile` records which code runs.
fn train(suite: &Suite) -> anyhow::Result<()> {
    for dataset in &suite.datasets {
        let mut side = Side::filled(Host::Tcp(Contender::dstore("dstore", None, Setup::Roomy, &[])?), dataset)?;
        for row in &dataset.rows {
            side.turn(&row.ours, row, TRAINING_TURN).with_context(|| row.name.clone())?;
        }
        // An instrumented program writes its counts when it exits.
        side.stop()?;
    }
    Ok(())
}

/// The datasets with their wanted rows. Those with most rows come first, so that all pairs end at about the same time.
fn chosen(suite: &Suite, is_wanted: impl Fn(&Row) -> bool) -> Vec<Dataset> {
    let mut datasets = suite.datasets.clone();
    for dataset in &mut datasets {
        dataset.rows.retain(&is_wanted);
    }
    datasets.retain(|dataset| !dataset.rows.is_empty());
    datasets.sort_by_key(|dataset| std::cmp::Reverse(dataset.rows.len()));
    datasets
}

/// Measures each row once, on fresh servers for each dataset.
fn measure_round(datasets: &[Dataset], budget: Duration, end: Option<Instant>, results: &mut Results) {
    let rows: usize = datasets.iter().map(|dataset| dataset.rows.len()).sum();
    let waiting = Mutex::new(datasets.iter());
    let next = || waiting.lock().ok()?.next();
    let (sender, samples) = mpsc::sync_channel(PAIRS);
    std::thread::scope(|scope| {
        for sender in vec![sender; PAIRS] {
            scope.spawn(move || {
                while let Some(dataset) = next() {
                    let mut idle = None;
                    for row in dataset.rows.iter().take_while(|_| end.is_none_or(|end| Instant::now() < end)) {
                        sender.send((row, measure_row(&mut idle, dataset, row, budget))).expect("the round receives");
                    }
                }
            });
        }
        for (done, (row, sample)) in samples.into_iter().enumerate() {
            results.add(row, sample);
            if done % 50 == 0 {
                println!("{} of {rows} rows", done + 1);
            }
        }
    });
}

/// A row that fails leaves unknown data and unread replies, so its servers are not used again.
fn measure_row<'a>(
    idle: &mut Option<Pair<'a>>,
    dataset: &'a Dataset,
    row: &Row,
    budget: Duration,
) -> anyhow::Result<Sample> {
    let mut pair = idle.take().map_or_else(|| Pair::start(dataset), Ok)?;
    let sample = pair.measure(row, budget)?;
    *idle = Some(pair);
    Ok(sample)
}
