//! A mixed load at full speed for a long time: do latency and disk space stay where they are?
//!
//! Half of the requests are GETs and half are SETs, of random keys. Neighbouring values differ, so compression saves little.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_bench::load::{key, noise};
use dstore_bench::usage;
use dstore_load::{Histogram, Player, Target, drive};
use dstore_testkit::client::pack;
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::scratch::Scratch;

use crate::dstore_on;

pub(crate) const MINUTES: usize = 60;

const KEYS: usize = 2_000_000;
const VALUE_BYTES: usize = 1024;
const CONNECTIONS: usize = 50;

/// Each value is a part of so many random bytes.
const NOISE_BYTES: usize = 16 << 20;

/// How often the disk space is measured.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
const LOOKS_A_MINUTE: u64 = 60 / LOOK_INTERVAL.as_secs();

pub(crate) fn run(minutes: usize) -> anyhow::Result<()> {
    let scratch = Scratch::new("bench-steady");
    let directory = scratch.directory("dstore");
    let server = dstore_on(&directory, &scratch, &[])?;
    let target = Target { addresses: vec![server.address().to_string()], tls: None, greeting: Vec::new() };
    let (noise, random) = (noise(NOISE_BYTES, 1), Seeded::new(2));
    let mut mix = Mix { noise, random, filled: 0, until: Instant::now(), latencies: Histogram::default() };
    drive(&target, CONNECTIONS, 16, &mut mix)?;
    println!(
        "{KEYS} keys with values of {VALUE_BYTES} bytes, {CONNECTIONS} connections; files as multiples of the data\n"
    );
    println!("minute     req/s    p50 ms  p99.9 ms  data files  with the log  resident MiB");
    let times_data = |part| files_bytes(&directory.join(part)) as f64 / (KEYS * (key(0).len() + VALUE_BYTES)) as f64;
    for minute in 1..=minutes {
        mix.latencies = Histogram::default();
        let (mut data, mut all) = (0.0, 0.0);
        for _ in 0..LOOKS_A_MINUTE {
            mix.until = Instant::now() + LOOK_INTERVAL;
            drive(&target, CONNECTIONS, 1, &mut mix)?;
            let now = times_data("data");
            (data, all) = (now.max(data), (now + times_data("log")).max(all));
        }
        let (rate, p50, p999) = (mix.latencies.total() / 60, mix.latencies.at(0.5), mix.latencies.at(0.999));
        let memory = usage::memory_mib(server.pid());
        println!("{minute:>6}{rate:>10}{p50:>10.1}{p999:>10.1}{data:>12.2}{all:>14.2}{memory:>14.0}");
    }
    Ok(())
}

/// The size of the files in a directory. Some may be deleted meanwhile.
fn files_bytes(directory: &Path) -> u64 {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Writes every key once, then reads and writes until its time is up.
struct Mix {
    noise: Vec<u8>,
    random: Seeded,
    filled: usize,
    until: Instant,
    latencies: Histogram,
}

impl Mix {
    fn set(&mut self, output: &mut Vec<u8>, number: usize) {
        let value = &self.noise[self.random.choose(NOISE_BYTES - VALUE_BYTES)..][..VALUE_BYTES];
        pack(output, &[b"SET", key(number).as_bytes(), value]);
    }
}

impl Player for Mix {
    fn ask(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
        let unfilled = self.filled..KEYS.min(self.filled + most);
        if !unfilled.is_empty() || Instant::now() >= self.until {
            self.filled = unfilled.end;
            unfilled.clone().for_each(|number| self.set(output, number));
            return unfilled.len();
        }
        match (self.random.choose(2), self.random.choose(KEYS)) {
            (0, number) => self.set(output, number),
            (_, number) => pack(output, &[b"GET", key(number).as_bytes()]),
        }
        1
    }

    fn answered(&mut self, took: Duration, requests: usize) {
        self.latencies.add(took, requests as u64);
    }

    fn refused(&mut self, reply: &str) -> anyhow::Result<()> {
        bail!("the server answered: {reply}")
    }

    fn lost(&mut self, why: anyhow::Error, _: usize) -> anyhow::Result<()> {
        Err(why)
    }

    fn goes_on(&mut self) -> bool {
        true
    }
}
