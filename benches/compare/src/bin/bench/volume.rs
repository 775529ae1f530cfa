//! One node with 1 GiB of memory takes 20 GB in ten steps. It shows which costs grow with the data.

use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_bench::load::{Load, TEXT_BYTES, UNTIL_FILLED, Verb};
use dstore_bench::report::print_ratios;
use dstore_bench::servers::{call, connect, start_dstore};
use dstore_bench::{Run, options, usage};
use dstore_testkit::client::Reply;

use crate::disk_server::{DiskServer, cap_mib};

const KEYS: usize = 20_000_000;
const STEPS: usize = 10;
const FLAGS: [&str; 2] = ["--memory-bytes-max", "1GiB"];
const READING: Duration = Duration::from_secs(10);

pub(crate) fn run() -> anyhow::Result<()> {
    let step_keys = (options::number("KEYS", KEYS)? / STEPS).max(1);
    let mut node = DiskServer::start(cap_mib(None)?, |scratch| start_dstore(scratch, None, &FLAGS))?;
    let (mut fills, mut reads) = (Vec::new(), Vec::new());
    println!("          GB     req/s    p99 ms    CPU us  files MiB   peak MiB");
    for step in 0..STEPS {
        let keys = (step + 1) * step_keys;
        let fill = Load { verb: Verb::FillScattered(step * step_keys), connections: 50, pipeline: 16, keys: step_keys };
        // Only the steps that are compared wait for compactions: the first, and the last with the one before it.
        let run = if step == 0 || step + 2 >= STEPS {
            node.measure(fill, UNTIL_FILLED, step as u64)?
        } else {
            fill.measure(&node.server, UNTIL_FILLED, step as u64)?
        };
        fills.push(print_row(&node, "SET", keys, run)?);
        if step == 0 || step + 1 == STEPS {
            let read = Load { verb: Verb::GetScattered, connections: 50, pipeline: 1, keys };
            // The first run fills the caches.
            node.measure(read, READING, 1)?;
            reads.push(print_row(&node, "GET", keys, node.measure(read, READING, 2)?)?);
        }
    }

    node.server.kill();
    let killed = Instant::now();
    node.server = start_dstore(&node.scratch, None, &FLAGS)?;
    let found = call(&mut connect(node.server.address())?, "DBSIZE")?;
    println!("first answer after kill -9: {:.1} s", killed.elapsed().as_secs_f64());
    ensure!(found == Reply::Integer((STEPS * step_keys).try_into()?), "DBSIZE is {found:?} after the restart");

    print_ratios(&[
        ("volume-fill".to_owned(), fills[STEPS - 1].figures.rate / fills[0].figures.rate),
        ("cpu-volume-get".to_owned(), reads[0].cpu_us / reads[1].cpu_us),
    ]);
    Ok(())
}

fn print_row(node: &DiskServer, name: &str, keys: usize, run: Run) -> anyhow::Result<Run> {
    let (gb, Run { figures, cpu_us, .. }) = ((keys * TEXT_BYTES) as f64 / 1e9, run);
    let (files, peak) = (node.table_mib()?, usage::peak_memory_mib(node.server.pid()));
    println!("{name} {gb:8.1} {:9.0} {:9.1} {cpu_us:9.1} {files:10.0} {peak:10.0}", figures.rate, figures.p99_ms);
    Ok(run)
}
