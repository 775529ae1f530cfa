//! `dstore bench`: measures a cluster, or a Redis, with three kinds of load.
//!
//! It writes keys with a prefix of its own and removes them at the end, also after Ctrl-C. [`loads`] defines what is asked,
//! [`figures`] what is counted and printed; `dstore-load` has the connections.

mod figures;
mod loads;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use dstore_client::access::{ConnectArgs, Credentials, dialer};
use dstore_config::random;
use dstore_config::terminal::say;
use dstore_load::{Target, drive};
use dstore_resp::encode_request;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use self::figures::{Figures, summary};
use self::loads::{Chore, Keys, Kind, Run};
use crate::cluster::command::DEFAULT_NODES;

/// Requests that are sent together while keys are written or removed.
const CHORE_PIPELINE: usize = 32;
/// Attempts to write or remove the keys.
const CHORE_ATTEMPTS: usize = 3;
/// The limit of `--value-bytes`. It bounds memory, since each connection buffers a whole pipeline of values.
const VALUE_BYTES_MAX: i64 = 64 << 10;
/// Time for a server to answer a PING.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The arguments of `dstore bench`.
#[derive(Args)]
pub struct Bench {
    /// Kind of load [default: all three, one after the other]
    #[arg(long, value_enum)]
    load: Option<Kind>,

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
    /// Runs the loads, and prints what they came to.
    ///
    /// # Errors
    ///
    /// No server answers, or it refuses the login.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let stops = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            // The second signal ends the process, the first one only the measurement.
            flag::register_conditional_shutdown(signal, 130, stops.clone())?;
            flag::register(signal, stops.clone())?;
        }
        let target = self.target()?;
        let keys =
            Keys { prefix: format!("dstore-bench:{:08x}:", random::nonzero_u64()? >> 32), count: self.keys as usize };
        say(&format!(
            "{} connections to {}; the keys begin with {} and are removed at the end\n",
            self.connections,
            target.addresses.join(", "),
            keys.prefix
        ));
        let kinds = self.load.map_or_else(|| Kind::value_variants().to_vec(), |kind| vec![kind]);
        let mut results = Vec::new();
        let outcome = kinds.iter().try_for_each(|kind| {
            let result = self.measure(*kind, &target, &keys, &stops);
            result.map(|figures| results.extend(figures.map(|figures| (kind.name(), figures))))
        });
        // Also after an error or Ctrl-C.
        let removed = self.chore(&target, || Ok(Chore::remove(&keys)));
        outcome?;
        removed.with_context(|| format!("keys that begin with {} may be left", keys.prefix))?;
        say(&summary(&results));
        let is_clean = results.iter().all(|(_, figures)| figures.errors.is_empty());
        Ok(if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// Writes the keys, and runs one kind of load. `None` if the user stops it before it begins.
    fn measure(
        &self,
        kind: Kind,
        target: &Target,
        keys: &Keys,
        stops: &Arc<AtomicBool>,
    ) -> anyhow::Result<Option<Figures>> {
        if stops.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let value_bytes = self.value_bytes.map_or(kind.usual_value_bytes(), |bytes| bytes as usize);
        say(&format!("\n{}: {}; values of {value_bytes} bytes\n", kind.name(), kind.describe()));
        self.chore(target, || Chore::fill(kind, keys, value_bytes, stops.clone()))?;
        if stops.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let mut run = Run::new(kind, keys, value_bytes, Duration::from_secs(self.seconds), stops.clone())?;
        drive(target, self.connections.into(), kind.pipeline(), &mut run)?;
        Ok(Some(run.end()))
    }

    /// Does a chore, and does it again if connections broke meanwhile.
    fn chore(&self, target: &Target, new: impl Fn() -> anyhow::Result<Chore>) -> anyhow::Result<()> {
        for _ in 0..CHORE_ATTEMPTS {
            let mut chore = new()?;
            drive(target, self.connections.into(), CHORE_PIPELINE, &mut chore)?;
            if chore.is_abandoned() {
                bail!("some writes got no reply, so their keys may be left");
            }
            if chore.is_done() {
                return Ok(());
            }
        }
        bail!("the servers do not answer")
    }

    /// The servers that answer.
    fn target(&self) -> anyhow::Result<Target> {
        let (nodes, Credentials { login, tls, .. }) = self.connect.resolve()?;
        let dial = dialer(tls.clone());
        let look = |address: &str| {
            let mut client = dial(address, ANSWER_WITHIN)?;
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
            match look(address) {
                Ok(_) => addresses.push(address.to_owned()),
                Err(error) if format!("{error:#}").starts_with("NOAUTH") => {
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
        if let Some(command) = login.command() {
            encode_request(&command, &mut greeting);
        }
        Ok(Target { addresses, tls: tls.map(|tls| tls.config()), greeting })
    }
}
