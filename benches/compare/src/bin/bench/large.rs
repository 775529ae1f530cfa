//! Ten times more data than memory: 5 GB under the budget of 512 MiB. The values are all alike, so the files are much smaller.

use std::path::Path;
use std::time::Duration;

use dstore_bench::base::{self, Build};
use dstore_bench::load::{Load, UNTIL_FILLED, Verb};
use dstore_bench::servers::start_dstore;
use dstore_bench::{options, shown, usage};
use dstore_testkit::scratch::Scratch;

const VALUE_BYTES: usize = 1000;
const KEYS: usize = 5_000_000;

/// The budget is so many MiB for [`KEYS`], and in proportion for another number.
const BUDGET_MIB: usize = 512;
const BUDGET_MIB_MIN: usize = 64;

/// Name, requests and connections.
type Row = (&'static str, Verb, usize);

const ROWS: [Row; 7] = [
    ("get-uniform", Verb::Get, 50),
    ("get-zipf", Verb::GetZipf, 50),
    ("get-zipf-c1", Verb::GetZipf, 1),
    ("range-100", Verb::Range(100), 10),
    ("mixed", Verb::Mixed(VALUE_BYTES), 50),
    ("set", Verb::Set(VALUE_BYTES), 50),
    (LONG, Verb::Mixed(VALUE_BYTES), 50),
];

/// The last row takes eight times as long, and shows what stays resident. A comparison of builds leaves it out.
const LONG: &str = "long-mixed";
const LONG_TIMES: u32 = 8;

/// How long each row takes: on one build, and in each round of a comparison.
const ROW_SECONDS: usize = 15;
const DURING_ROUND: Duration = Duration::from_millis(1500);

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, keys) = (options::rows(&ROWS, |row| row.0)?, options::number("KEYS", KEYS)?);
    let during = Duration::from_secs(options::number("ROW_SECONDS", ROW_SECONDS)? as u64);
    let budget = format!("{}MiB", (BUDGET_MIB * keys / KEYS).max(BUDGET_MIB_MIN));
    let flags = ["--memory-bytes-max", &budget];
    let fill = Load { verb: Verb::Fill(VALUE_BYTES), connections: 50, pipeline: 16, keys };
    println!("one dstore node, budget {budget}, {keys} keys with values of {VALUE_BYTES} bytes\n");
    if let Some(program) = options::base() {
        return beside_base(&program, &flags, fill, rows);
    }
    let scratch = Scratch::new("bench-large");
    let server = start_dstore(&scratch, None, &flags)?;
    println!("{:<14}{:>12}{:>10}{:>10}{:>10}{:>14}", "", "req/s", "p50 ms", "p99 ms", "CPU us", "resident MiB");
    let mut loads = vec![("fill", fill, UNTIL_FILLED)];
    loads.extend(
        rows.iter().map(|row| (row.0, load(row, keys), if row.0 == LONG { during * LONG_TIMES } else { during })),
    );
    for (at, (name, load, during)) in loads.into_iter().enumerate() {
        let run = load.measure(&server, during, at as u64)?;
        println!("{name:<14}{}{:>14.0}", shown(&[run]), usage::memory_mib(server.pid()));
    }
    Ok(())
}

fn load(&(_, verb, connections): &Row, keys: usize) -> Load {
    Load { verb, connections, pipeline: 1, keys }
}

/// The same loads on this build and on another one, in turns. A fill takes long, so the default is seven rounds on one fill.
fn beside_base(program: &Path, flags: &[&str], fill: Load, mut rows: Vec<Row>) -> anyhow::Result<()> {
    rows.retain(|row| row.0 != LONG);
    let ratios = |name| (format!("large-{name}"), format!("cpu-large-{name}"));
    let named =
        Vec::from_iter(rows.iter().map(|(name, ..)| base::Row { title: name.to_string(), ratios: ratios(name) }));
    let start = |build| {
        let scratch = Scratch::new("bench-large");
        let server = start_dstore(&scratch, (build == Build::Base).then_some(program), flags)?;
        fill.run(server.address(), UNTIL_FILLED, 0)?;
        // The server comes first, since it must end before its files go.
        Ok((server, scratch))
    };
    base::compare(&named, options::number("ROUNDS", options::ROUNDS)?, start, |(server, _), at, round| {
        // With the same seed, a load would find the keys of the one before it in the cache.
        load(&rows[at], fill.keys).measure(server, DURING_ROUND, round * ROWS.len() as u64 + at as u64)
    })
}
