//! `dstore bench`: measures the throughput and latency of a cluster, or of a Redis server, under three workloads.
//!
//! The benchmark writes only keys with a random prefix, and deletes them at the end, also after Ctrl-C. [`workloads`]
//! generates the requests, [`stats`] records and prints the results, and `dstore-load` drives the connections.

mod stats;
mod workloads;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use dstore_client::access::{ConnectArgs, Credentials, dialer};
use dstore_client::outcome::Outcome;
use dstore_config::random;
use dstore_config::terminal::say;
use dstore_load::{Target, run_load};
use dstore_resp::encode_request;
use dstore_resp_client::has_error_code;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use self::stats::{Stats, format_results_table};
use self::workloads::{BenchmarkKeys, PreloadOrDeleteJob, Workload, WorkloadRun};
use crate::cluster::status::DEFAULT_NODES;

/// The pipeline depth for preloading and deleting keys.
const BULK_KEY_JOB_PIPELINE_DEPTH: usize = 32;
/// Maximum number of attempts to preload or delete the keys.
const BULK_KEY_JOB_ATTEMPTS_MAX: usize = 3;
/// The limit of `--value-bytes`. It bounds memory, since each connection buffers a whole pipeline of values.
const VALUE_BYTES_MAX: i64 = 64 << 10;
/// Time for a server to answer a PING.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// The arguments of `dstore bench`.
#[derive(Args)]
pub struct Bench {
    /// Kind of load [default: all three, one after the other]
    #[arg(long, value_enum)]
    load: Option<Workload>,

    /// Seconds for each kind
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,

    /// Number of connections
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    connections: u16,

    /// Number of keys
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    keys: u32,

    /// Length of the values, up to 65536 [default: 100, and 4096 for the mix]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=VALUE_BYTES_MAX))]
    value_bytes: Option<u32>,

    #[command(flatten)]
    connect: ConnectArgs,
}

impl Bench {
    /// Runs the workloads, and prints their results.
    ///
    /// # Errors
    ///
    /// No server answers, or it refuses the login.
    pub fn run(self) -> anyhow::Result<Outcome> {
        let stop_flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            // The first signal only stops the measurement. A second signal ends the process.
            flag::register_conditional_shutdown(signal, 130, stop_flag.clone())?;
            flag::register(signal, stop_flag.clone())?;
        }
        for signal in crate::signals::unrequested_stop_signals() {
            flag::register(signal, stop_flag.clone())?;
        }
        let target = self.find_reachable_servers()?;
        let keys = BenchmarkKeys {
            prefix: format!("dstore-bench:{:08x}:", random::nonzero_u64()? >> 32),
            count: self.keys as usize,
        };
        say(&format!(
            "{} connections to {}; the keys begin with {} and are removed at the end\n",
            self.connections,
            target.addresses.join(", "),
            keys.prefix
        ));
        let kinds = self.load.map_or_else(|| Workload::value_variants().to_vec(), |kind| vec![kind]);
        let mut results = Vec::new();
        let outcome = kinds.iter().try_for_each(|kind| {
            let result = self.preload_and_run_workload(*kind, &target, &keys, &stop_flag);
            result.map(|stats| results.extend(stats.map(|stats| (kind.name(), stats))))
        });
        // Delete the benchmark's keys even after an error or Ctrl-C.
        let removed = self.preload_or_delete_keys(&target, || Ok(PreloadOrDeleteJob::new_delete(&keys)));
        outcome?;
        removed.with_context(|| format!("keys that begin with {} may be left", keys.prefix))?;
        say(&format_results_table(&results));
        let is_clean = results.iter().all(|(_, stats)| stats.errors.is_empty());
        Ok(Outcome::complete_if(is_clean, "some requests have failed"))
    }

    /// Preloads the keys, and runs one workload. Returns `None` if the user interrupts before the measurement begins.
    fn preload_and_run_workload(
        &self,
        kind: Workload,
        target: &Target,
        keys: &BenchmarkKeys,
        stop_flag: &Arc<AtomicBool>,
    ) -> anyhow::Result<Option<Stats>> {
        if stop_flag.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let value_bytes = self.value_bytes.map_or(kind.default_value_bytes(), |bytes| bytes as usize);
        say(&format!("\n{}: {}; values of {value_bytes} bytes\n", kind.name(), kind.describe()));
        self.preload_or_delete_keys(target, || {
            PreloadOrDeleteJob::new_preload(kind, keys, value_bytes, stop_flag.clone())
        })?;
        if stop_flag.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let mut run = WorkloadRun::new(kind, keys, value_bytes, Duration::from_secs(self.seconds), stop_flag.clone())?;
        run_load(target, self.connections.into(), kind.pipeline_depth(), &mut run)?;
        Ok(Some(run.into_total_stats()))
    }

    /// Runs a job that preloads or deletes keys, and repeats the job if a connection broke.
    fn preload_or_delete_keys(
        &self,
        target: &Target,
        new: impl Fn() -> anyhow::Result<PreloadOrDeleteJob>,
    ) -> anyhow::Result<()> {
        for _ in 0..BULK_KEY_JOB_ATTEMPTS_MAX {
            let mut job = new()?;
            run_load(target, self.connections.into(), BULK_KEY_JOB_PIPELINE_DEPTH, &mut job)?;
            if job.stopped_with_unacked_writes() {
                bail!("some writes got no reply, so their keys may be left");
            }
            if job.is_done() {
                return Ok(());
            }
        }
        bail!("the servers do not answer")
    }

    /// Pings the configured servers, and returns the reachable ones. Without `--connect`, picks the first default
    /// address that replies.
    fn find_reachable_servers(&self) -> anyhow::Result<Target> {
        let (nodes, Credentials { login, tls, .. }) = self.connect.addresses_and_credentials()?;
        let dial = dialer(tls.clone());
        let ping = |address: &str| {
            let mut client = dial(address, PING_TIMEOUT)?;
            client.log_in(&login)?;
            client.call(&["PING"])
        };
        let finds_one = nodes.is_empty();
        let named = if finds_one {
            DEFAULT_NODES.split(',').collect()
        } else {
            Vec::from_iter(nodes.iter().map(String::as_str))
        };
        let mut addresses = Vec::new();
        for address in named {
            match ping(address) {
                Ok(_) => addresses.push(address.to_owned()),
                Err(error) if has_error_code(&error, "NOAUTH") => {
                    bail!("{address} wants a password: give --password-file FILE")
                }
                Err(_) if finds_one => {}
                Err(error) => say(&format!("{address} is left out: {error:#}\n")),
            }
            if finds_one && !addresses.is_empty() {
                break;
            }
        }
        if addresses.is_empty() {
            bail!("no server answers: start one with `dstore demo`, or name others with --connect HOST:PORT");
        }
        let mut greeting = Vec::new();
        if let Some(command) = login.auth_command() {
            encode_request(&command, &mut greeting);
        }
        Ok(Target { addresses, tls: tls.map(|tls| tls.reload_config_if_changed()), greeting })
    }
}
