//! `dstore-sim`: runs seeds and reports for each failure what went wrong and how to reproduce it.
//!
//! The last line is `seeds N failures F`, or `planted N caught N`; the exit code is 1 if anything failed.

#![allow(clippy::print_stdout, reason = "it is what the program is for")]

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use dstore_sim::feature::{FEATURES, Feature};
use dstore_sim::fleet;
use dstore_sim::narrow::Narrow;
use dstore_sim::nemesis::{KINDS, Kind};
use dstore_sim::options::Options;
use dstore_sim::run::{Outcome, run};
use dstore_sim::shrink::shrink;
use dstore_sim::time::SECOND;
use dstore_sim::total::Total;
use indicatif::{ProgressBar, ProgressStyle};

/// The system's allocator takes a tenth of a seed's time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Runs simulated clusters, one per seed, and checks the answers of their clients.
#[derive(Parser)]
#[command(name = "dstore-sim", version)]
struct Arguments {
    /// Number of seeds.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// The first seed; the others follow it. A random one if not given.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds run in parallel; by default the number of processors.
    #[arg(long)]
    jobs: Option<usize>,
    /// Print all events, and the logs of the nodes.
    #[arg(long)]
    trace: bool,
    /// Print each seed's trace hash.
    #[arg(long)]
    hashes: bool,
    /// Plant a bug by name, or `all` of them one after the other, and run until its check catches it. Needs the feature `planted`.
    #[arg(long, value_name = "NAME")]
    planted: Option<String>,
    /// Minimize each failing seed: fewer faults, clients and transactions, a shorter run.
    #[arg(long)]
    shrink: bool,
    /// Leave out kinds of faults.
    #[arg(long, value_delimiter = ',', value_name = "KINDS")]
    without: Vec<String>,
    /// Only these faults, by number; `none` for no faults.
    #[arg(long, value_delimiter = ',', value_name = "NUMBERS")]
    only: Option<Vec<String>>,
    /// Maximum number of clients.
    #[arg(long)]
    clients: Option<usize>,
    /// Approximate maximum number of transactions before the end of the faults.
    #[arg(long)]
    transactions: Option<usize>,
    /// Maximum duration of faults in simulated seconds.
    #[arg(long)]
    seconds: Option<u64>,
    /// Features that every seed has, with those that they need.
    #[arg(long, value_delimiter = ',', value_name = "FEATURES")]
    always: Vec<Feature>,
    /// Features that no seed has.
    #[arg(long, value_delimiter = ',', value_name = "FEATURES")]
    never: Vec<Feature>,
    /// Run nothing. Print the features of each seed, and how many of the seeds have each feature.
    #[arg(long)]
    plans: bool,
    /// Write the histories of the registers to this file, for the checker in `testing/porcupine/`.
    #[arg(long, value_name = "FILE")]
    registers: Option<std::path::PathBuf>,
}

impl Arguments {
    fn narrow(&self) -> anyhow::Result<Narrow> {
        let mut narrow = Narrow::forcing(&self.always, &self.never);
        for name in &self.without {
            let kind: Option<Kind> = KINDS.into_iter().find(|kind| kind.name() == *name);
            narrow.without.insert(kind.ok_or_else(|| anyhow::anyhow!("there is no kind of fault called {name}"))?);
        }
        if let Some(only) = &self.only {
            let numbers = only.iter().filter(|number| *number != "none").map(|number| number.parse());
            narrow.only = Some(numbers.collect::<Result<BTreeSet<u64>, _>>()?);
        }
        narrow.clients_max = self.clients.unwrap_or(narrow.clients_max);
        narrow.transactions_max = self.transactions.unwrap_or(narrow.transactions_max);
        narrow.faults_max = self.seconds.map_or(narrow.faults_max, |seconds| seconds * SECOND);
        Ok(narrow)
    }

    fn jobs(&self) -> usize {
        let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        // The output of parallel seeds would be mixed.
        if self.trace { 1 } else { self.jobs.unwrap_or(processors) }
    }
}

/// A random seed. The simulator itself uses no clock and no random source.
fn fresh_seed() -> u64 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    now.as_nanos() as u64 % 1_000_000_000
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    // Panics of the core are reported with their seed instead of immediately.
    std::panic::set_hook(Box::new(dstore_sim::run::note_panic));
    if arguments.trace {
        tracing_subscriber::fmt()
            .with_env_filter("info,dstore_node=debug")
            .without_time()
            .with_target(false)
            .with_ansi(false)
            .init();
    }
    let first = arguments.seed.unwrap_or_else(fresh_seed);
    let features = options(first, &arguments)?.features();
    if let Some(lacking) = arguments.always.iter().find(|feature| !features.has(**feature)) {
        anyhow::bail!("the other features of --always and --never rule out {}", lacking.name());
    }
    match &arguments.planted {
        Some(name) => planted(name, first, &arguments),
        None if arguments.plans => plans(&arguments, first),
        None => seeds(&arguments, first),
    }
}

/// The origin of all simulated clocks. Only differences to it are used.
#[allow(clippy::disallowed_methods)]
fn epoch() -> Instant {
    Instant::now()
}

fn options(seed: u64, arguments: &Arguments) -> anyhow::Result<Options> {
    Ok(Options {
        seed,
        trace: arguments.trace,
        epoch: epoch(),
        narrow: arguments.narrow()?,
        #[cfg(feature = "planted")]
        planted: None,
    })
}

/// Prints the features of each seed, and their totals.
fn plans(arguments: &Arguments, first: u64) -> anyhow::Result<ExitCode> {
    let mut sets = Vec::new();
    for seed in (0..arguments.seeds).map(|number| first.wrapping_add(number)) {
        let features = options(seed, arguments)?.features();
        println!("seed {seed} has {features}");
        sets.push(features);
    }
    for feature in FEATURES {
        println!("{:>7}  {}", sets.iter().filter(|set| set.has(*feature)).count(), feature.name());
    }
    Ok(ExitCode::SUCCESS)
}

fn seeds(arguments: &Arguments, first: u64) -> anyhow::Result<ExitCode> {
    println!("seeds {first} to {}", first.wrapping_add(arguments.seeds.saturating_sub(1)));
    let progress = if arguments.trace { ProgressBar::hidden() } else { progress_bar(arguments.seeds) };
    let options = options(first, arguments)?;
    let mut total = Total::default();
    let (mut failed, mut registers) = (Vec::new(), String::new());
    fleet::run(&options, arguments.seeds, arguments.jobs(), |seed, outcome| {
        total.add(&outcome);
        if arguments.registers.is_some() {
            registers += &format!("seed {seed}\n{}", outcome.registers);
        }
        if arguments.hashes {
            progress.suspend(|| println!("seed {seed} trace {:016x} of {} lines", outcome.hash, outcome.lines));
        }
        if !outcome.failures.is_empty() {
            failed.push(seed);
            progress.suspend(|| report(&Options { seed, ..options.clone() }, &outcome));
        }
        progress.set_message(format!(
            "{:.1} simulated h, {} operations, {} failed",
            total.hours(),
            total.operations(),
            failed.len()
        ));
        progress.inc(1);
        true
    });
    progress.finish_and_clear();
    println!("{total}");
    if let Some(path) = &arguments.registers {
        std::fs::write(path, registers).map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))?;
    }
    if arguments.shrink {
        failed.iter().for_each(|seed| minimise(Options { seed: *seed, ..options.clone() }));
    }
    println!("seeds {} failures {}", arguments.seeds, failed.len());
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn progress_bar(seeds: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} seeds, {per_sec}, {msg}, {eta} left")
        .expect("the template is well formed");
    let bar = ProgressBar::new(seeds).with_style(style);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

fn report(options: &Options, outcome: &Outcome) {
    println!("\nseed {} failed at {} s:", options.seed, dstore_sim::time::seconds(outcome.simulated));
    for failure in &outcome.failures {
        println!("  {failure}");
    }
    println!("  features: {}", options.features());
    let line = again(options);
    println!(
        "  again: {line}    with everything that happens: {line} TRACE=1    the least that fails: {line} SHRINK=1"
    );
}

/// The command that reproduces a seed.
fn again(options: &Options) -> String {
    let arguments = options.narrow.arguments();
    let arguments = if arguments.is_empty() { arguments } else { format!(" ARGS=\"{}\"", arguments.trim()) };
    format!("make sim SEED={} SEEDS=1{arguments}", options.seed)
}

/// Minimizes a failing seed and prints the result.
fn minimise(options: Options) {
    let found = shrink(&options, |narrow| run(Options { narrow: narrow.clone(), trace: false, ..options.clone() }));
    println!("\nseed {} shrunk in {} runs:", options.seed, found.runs);
    report(&Options { narrow: found.narrow, ..options }, &found.outcome);
}

#[cfg(not(feature = "planted"))]
fn planted(_: &str, _: u64, _: &Arguments) -> anyhow::Result<ExitCode> {
    anyhow::bail!("this build has no planted bugs; build it with --features planted")
}

/// Runs seeds with a planted bug, or with each in turn, until its check catches it.
#[cfg(feature = "planted")]
fn planted(name: &str, first: u64, arguments: &Arguments) -> anyhow::Result<ExitCode> {
    use dstore_sim::planted::Bug;

    let all = name == "all";
    let bugs: Vec<Bug> = Bug::all().filter(|bug| all || format!("{bug:?}").eq_ignore_ascii_case(name)).collect();
    anyhow::ensure!(!bugs.is_empty(), "there is no bug {name}; there are {:?}", Bug::all().collect::<Vec<_>>());
    println!("seeds from {first}");
    let mut caught = 0;
    for bug in &bugs {
        let options = Options { planted: Some(*bug), ..options(first, arguments)? };
        let hunt = bug.hunt(&options, first..first.saturating_add(arguments.seeds));
        hunt.others.iter().for_each(|report| println!("{bug:?}: noticed by another check: {report}"));
        match hunt.caught {
            Some((seed, report)) => {
                caught += 1;
                println!("{bug:?}: caught at seed {seed}: {report}");
                if arguments.shrink {
                    minimise(Options { seed, ..options });
                }
            }
            None => println!("{bug:?}: not caught by {} seeds", arguments.seeds),
        }
    }
    println!("planted {} caught {caught}", bugs.len());
    Ok(if caught == bugs.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
