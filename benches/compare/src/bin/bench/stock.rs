//! Runs the `redis-benchmark` of Redis 8.8, as users do.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use anyhow::Context;
use dstore_bench::load::Figures;
use dstore_testkit::process::run;
use dstore_testkit::python::{redis8_server, requirements};

use crate::contender::Contender;

static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| redis8_server(&requirements()).with_file_name("redis-benchmark"));

/// Sends so many requests. Spaces separate the `arguments`. An error reply makes it fail.
///
/// The tool reports no 99.9th percentile, so the longest latency stands in for it.
pub(crate) fn benchmark(contender: &Contender, requests: u64, arguments: &str) -> anyhow::Result<Figures> {
    let arguments = format!("--csv {} -n {requests} {arguments}", contender.target());
    let output = run(Command::new(&*PROGRAM).args(arguments.split(' ')), b"");
    // The columns: test, rate, mean, minimum, p50, p95, p99, maximum. The first may have commas.
    let from_end = |at| {
        let column = output.lines().last().and_then(|line| line.rsplit(',').nth(at)?.trim_matches('"').parse().ok());
        column.with_context(|| format!("redis-benchmark has printed no result: {output}"))
    };
    Ok(Figures { requests, rate: from_end(6)?, p50_ms: from_end(3)?, p99_ms: from_end(1)?, p999_ms: from_end(0)? })
}
