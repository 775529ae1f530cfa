//! Runs the `redis-benchmark` of Redis 8.8.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use anyhow::Context;
use dstore_testkit::process::run;
use dstore_testkit::python::redis8_server;

use crate::plan::requirements;

static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| redis8_server(&requirements()).with_file_name("redis-benchmark"));

/// What it reports.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    /// Requests per second.
    pub(crate) rate: f64,
    pub(crate) p99_ms: f64,
}

/// Sends so many requests. Spaces separate the `arguments`. An error reply makes it fail.
pub(crate) fn benchmark(port: u16, requests: u64, arguments: &str) -> anyhow::Result<Timing> {
    let arguments = format!("--csv -p {port} -n {requests} {arguments}");
    let output = run(Command::new(&*PROGRAM).args(arguments.split(' ')), b"");
    // The columns: test, rate, mean, minimum, p50, p95, p99, maximum. The first may have commas.
    let from_end = |at| output.lines().last()?.rsplit(',').nth(at)?.trim_matches('"').parse().ok();
    let timing = from_end(6).zip(from_end(1)).map(|(rate, p99_ms)| Timing { rate, p99_ms });
    timing.with_context(|| format!("redis-benchmark has printed no result: {output}"))
}
