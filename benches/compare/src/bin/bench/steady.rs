//! A mixed load at full speed for a long time: do latency and disk space stay where they are?
//!
//! Half of the requests are GETs and half are SETs, of random keys. Neighbouring values differ, so compression saves little.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use dstore_bench::load::{Figures, Load, UNTIL_FILLED, Verb, key};
use dstore_bench::servers::{DATA, start_dstore};
use dstore_bench::{options, usage};
use dstore_load::Histogram;
use dstore_testkit::scratch::Scratch;

const MINUTES: usize = 60;

const KEYS: usize = 2_000_000;
const VALUE_BYTES: usize = 1024;
const CONNECTIONS: usize = 50;

/// The closing ratios are these targets over what was measured.
const P999_MS_TARGET: f64 = 50.0;
const SPACE_TARGET: f64 = 1.6;

/// How often the disk space is measured.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn run() -> anyhow::Result<()> {
    let (minutes, keys) = (options::number("MINUTES", MINUTES)?, options::number("KEYS", KEYS)?);
    let scratch = Scratch::new("bench-steady");
    let directory = scratch.path().join(DATA);
    let server = start_dstore(&scratch, None, &[])?;
    let load = |verb, pipeline| Load { verb, connections: CONNECTIONS, pipeline, keys };
    load(Verb::FillDistinct(VALUE_BYTES), 16).run(server.address(), UNTIL_FILLED, 0)?;
    println!(
        "{keys} keys with values of {VALUE_BYTES} bytes, {CONNECTIONS} connections; files as multiples of the data\n"
    );
    println!("minute     req/s    p50 ms  p99.9 ms  data files  with the log  resident MiB");
    let (mix, address) = (load(Verb::MixedDistinct(VALUE_BYTES), 1), server.address());
    let (mut latencies, mut space_max) = (Histogram::default(), 0.0);
    for minute in 1..=minutes {
        let (figures, data, all) =
            with_space(&directory, keys, || mix.record(address, Duration::from_secs(60), minute as u64));
        let (Figures { rate, p50_ms, p999_ms, .. }, of_minute) = figures?;
        latencies.merge(&of_minute);
        space_max = all.max(space_max);
        let memory = usage::memory_mib(server.pid());
        println!("{minute:>6}{rate:>10.0}{p50_ms:>10.1}{p999_ms:>10.1}{data:>12.2}{all:>14.2}{memory:>14.0}");
    }
    let (requests, [p99, p999, longest]) =
        (latencies.sample_count(), [0.99, 0.999, 1.0].map(|part| latencies.quantile_ms(part)));
    println!(
        "\n{requests} requests: p99 {p99:.1} ms, p99.9 {p999:.1} ms, longest {longest:.0} ms; files {space_max:.2} at most"
    );
    println!("\nratio steady-latency {:.2}", P999_MS_TARGET / p999);
    println!("ratio steady-space {:.2}", SPACE_TARGET / space_max);
    Ok(())
}

/// Does some work. Also returns the most space that files took meanwhile, as multiples of the data: without the log, and with it.
fn with_space<T>(directory: &Path, keys: usize, work: impl FnOnce() -> T) -> (T, f64, f64) {
    let times_data = |part| files_bytes(&directory.join(part)) as f64 / (keys * (key(0).len() + VALUE_BYTES)) as f64;
    let (working, ended) = channel::<()>();
    std::thread::scope(|scope| {
        let watcher = scope.spawn(move || {
            let (mut data, mut all) = (0.0, 0.0);
            while ended.recv_timeout(LOOK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let now = times_data("data");
                (data, all) = (now.max(data), (now + times_data("log")).max(all));
            }
            (data, all)
        });
        let result = work();
        drop(working);
        let (data, all) = watcher.join().expect("it only adds numbers");
        (result, data, all)
    })
}

/// The size of the files in a directory. Some may be deleted meanwhile.
fn files_bytes(directory: &Path) -> u64 {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}
