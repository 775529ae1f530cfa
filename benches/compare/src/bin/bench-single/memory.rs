//! What is tried first: a million keys with values of 1 KB that fit into memory, beside Valkey with durable writes and two I/O threads.

use std::time::Duration;

use dstore_bench::load::{Load, UNTIL_FILLED, Verb};
use dstore_bench::report::Report;
use dstore_bench::{in_turn, middle, usage};
use dstore_testkit::process::Server;
use dstore_testkit::scratch::Scratch;

use crate::{Contender, dstore, durable_valkey, measure};

const VALUE_BYTES: usize = 1024;
const KEYS: usize = 1_000_000;
const BUDGET: &str = "4GiB";
const DURING: Duration = Duration::from_secs(4);

/// The first two rows are measured once, before any other request.
const ROWS: [(&str, Verb); 4] = [
    ("fill", Verb::Fill(VALUE_BYTES)),
    ("get, right after the fill", Verb::Get),
    ("get", Verb::Get),
    ("set", Verb::Set(VALUE_BYTES)),
];
const RATIOS: [&str; 4] = ["memory-fill", "memory-get-after-fill", "memory-get", "memory-set"];

pub(crate) fn run(rounds: usize) -> anyhow::Result<()> {
    let scratch = Scratch::new("bench-memory");
    let ours = Contender::from(dstore(&scratch, &["--memory-bytes-max", BUDGET])?);
    let theirs = durable_valkey(&scratch);
    let mut report = Report::new(ROWS.map(|(name, _)| name));
    let one = |server: &Server, at: usize, round: usize| {
        let load = Load { verb: ROWS[at].1, connections: 50, pipeline: 16, keys: KEYS };
        measure(&load, if at == 0 { UNTIL_FILLED } else { DURING }, server, round as u64)
    };
    let alone = |it: &Contender, at, round| it.alone(|server| one(server, at, round));
    let fill_and_get = |server: &Server| anyhow::Ok((one(server, 0, 0)?, one(server, 1, 0)?));
    let (our_fill, our_get) = ours.alone(fill_and_get)?;
    let (their_fill, their_get) = theirs.alone(fill_and_get)?;
    report.add(0, (our_fill, their_fill));
    report.add(1, (our_get, their_get));
    for round in 0..rounds {
        for at in [2, 3] {
            report.add(at, in_turn(round, || alone(&ours, at, round), || alone(&theirs, at, round))?);
        }
    }
    println!(
        "{KEYS} keys with values of {VALUE_BYTES} bytes, budget {BUDGET}, 50 connections, 16 pipelined; medians of {rounds} rounds\n"
    );
    report.print("dstore", "valkey, appendfsync always, 2 I/O threads");
    let memory = |it: &Contender| usage::memory_mib(it.server.pid());
    println!("{:<26}{:>38.0} MiB{:>38.0} MiB\n", "resident", memory(&ours), memory(&theirs));
    for (at, name) in RATIOS.iter().enumerate() {
        println!("ratio {name} {:.2}", middle(&report.rates(at)));
    }
    Ok(())
}
