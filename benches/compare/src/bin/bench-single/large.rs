//! Ten times more data than memory: 5 GB under the budget of 512 MiB. The values are all alike, so the files are much smaller.

use std::path::Path;
use std::time::Duration;

use dstore_bench::load::{Load, UNTIL_FILLED, Verb};
use dstore_bench::{base, shown, usage};
use dstore_testkit::scratch::Scratch;

use crate::{dstore, filled_build, measure};

const VALUE_BYTES: usize = 1000;
const KEYS: usize = 5_000_000;
const BUDGET: &str = "512MiB";
const FLAGS: [&str; 2] = ["--memory-bytes-max", BUDGET];

const FILL: Load = Load { pipeline: 16, ..load(Verb::Fill(VALUE_BYTES), 50) };
const MIXED: Load = load(Verb::Mixed(VALUE_BYTES), 50);
const LOADS: [(&str, Load); 6] = [
    ("get", load(Verb::Get, 50)),
    ("get-zipf", load(Verb::GetZipf, 50)),
    ("get-zipf-c1", load(Verb::GetZipf, 1)),
    ("range-100", load(Verb::Range(100), 10)),
    ("mixed", MIXED),
    ("set", load(Verb::Set(VALUE_BYTES), 50)),
];

/// How long each load takes: on one build, and in each round of a comparison.
const DURING: Duration = Duration::from_secs(15);
const DURING_ROUND: Duration = Duration::from_millis(1500);
/// A last load shows what stays resident: about as many requests as come in an hour at a thousand a second.
const DURING_LONG: Duration = Duration::from_secs(120);

const fn load(verb: Verb, connections: usize) -> Load {
    Load { verb, connections, pipeline: 1, keys: KEYS }
}

pub(crate) fn run() -> anyhow::Result<()> {
    let scratch = Scratch::new("bench-large");
    let server = dstore(&scratch, &FLAGS)?;
    print_title();
    println!("{:<14}{:>12}{:>10}{:>10}{:>10}{:>14}", "", "req/s", "p50 ms", "p99 ms", "CPU us", "resident MiB");
    let mut loads = vec![("fill", FILL, UNTIL_FILLED)];
    loads.extend(LOADS.map(|(name, load)| (name, load, DURING)));
    loads.push(("mixed, longer", MIXED, DURING_LONG));
    for (at, (name, load, during)) in loads.into_iter().enumerate() {
        let run = measure(&load, during, &server, at as u64)?;
        println!("{name:<14}{}{:>14.0}", shown(&[run]), usage::memory_mib(server.pid()));
    }
    Ok(())
}

/// The same loads on this build and on another one, in turns. A fill takes long, so the default is seven rounds on one fill.
pub(crate) fn beside_base(program: &Path, rounds: usize) -> anyhow::Result<()> {
    print_title();
    let ratios = |name| (format!("large-{name}"), format!("cpu-large-{name}"));
    let rows = LOADS.map(|(name, _)| base::Row { title: name.to_owned(), ratios: ratios(name) });
    let start = |build| filled_build(build, program, &FLAGS, &FILL);
    base::compare(&rows, rounds, start, |(server, _), at, round| {
        // With the same seed, a load would find the keys of the one before it in the cache.
        measure(&LOADS[at].1, DURING_ROUND, server, round * LOADS.len() as u64 + at as u64)
    })
}

fn print_title() {
    println!("one dstore node, budget {BUDGET}, {KEYS} keys with values of {VALUE_BYTES} bytes\n");
}
