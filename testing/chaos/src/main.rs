//! `dstore-chaos`: runs real processes under real faults, and prints a verdict.
//!
//! The last line is `chaos M min: operations N checked, violations 0, acknowledged writes lost 0, faults: ...`. The
//! exit code is 1 if there were violations, 2 if there is no verdict.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Parser;
use dstore_chaos::outage::{self, Target};
use dstore_chaos::report::Report;
use dstore_chaos::run::{Options, run};

/// Runs real nodes under real faults, and checks everything that their clients saw.
#[derive(Parser)]
#[command(name = "dstore-chaos", version)]
struct Arguments {
    /// Duration of the faults, in minutes.
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// Seed of the faults; random if omitted.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of clients.
    #[arg(long)]
    clients: Option<usize>,
    /// Pause of each client between requests, in milliseconds.
    #[arg(long)]
    pace_ms: Option<u64>,
    /// Run on loopback with only kills and pauses, for systems without network namespaces.
    #[arg(long, env = "CHAOS_LOOPBACK", value_parser = clap::builder::BoolishValueParser::new(), action = clap::ArgAction::SetTrue)]
    loopback: bool,
    /// Test a Redis primary with a replica instead. Lost writes are counted, but are no failure.
    #[arg(long)]
    redis: bool,
    /// Let fdatasync do nothing, and cut the power of all nodes. Succeeds if the judge finds lost writes.
    #[arg(long)]
    lie: bool,
    /// Let clients use TLS, or not; by default with every second seed.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    tls: Option<bool>,
    /// Let ranges split, merge and move, or not; by default with four of five seeds.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    churn: Option<bool>,
    /// Another build of dstore. Every other start of a node uses it, so that two versions run side by side and take
    /// over each other's data.
    #[arg(long, value_name = "PROGRAM")]
    other: Option<PathBuf>,
    /// Run one long outage instead: two of nine nodes die, these ranges lose their quorum, and the others must go on serving.
    #[arg(long, value_name = "RANGES", conflicts_with_all = ["redis", "lie", "other", "tls", "churn"])]
    outage: Option<Target>,
}

fn fresh_seed() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_nanos() as u64 % 1_000_000_000
}

#[allow(clippy::print_stdout, clippy::print_stderr, reason = "it is what the program is for")]
fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let length = Duration::from_secs_f64(arguments.minutes.max(0.0) * 60.0);
    let mut options = Options::new(arguments.seed.unwrap_or_else(fresh_seed), length);
    options.clients = arguments.clients.unwrap_or(options.clients);
    options.pace = arguments.pace_ms.map_or(options.pace, Duration::from_millis);
    (options.loopback, options.lie, options.other) = (arguments.loopback, arguments.lie, arguments.other);
    options.tls = arguments.tls.unwrap_or(options.tls);
    options.churn = arguments.churn.unwrap_or(options.churn);
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        if let Err(error) = signal_hook::flag::register(signal, interrupted.clone()) {
            eprintln!("dstore-chaos: {error}");
            return ExitCode::from(2);
        }
    }
    let conclude = |report: Report| {
        println!("{report}");
        arguments.redis || if arguments.lie { report.verdict.lost > 0 } else { report.is_clean() }
    };
    let has_passed = match arguments.outage {
        Some(target) => outage::run(target, &options, &interrupted),
        None if arguments.redis => dstore_chaos::redis::run(&options, &interrupted).map(conclude),
        None => run(&options, &interrupted).map(conclude),
    };
    match has_passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("dstore-chaos: {error:#}; seed {}", options.seed);
            ExitCode::from(2)
        }
    }
}
