//! The writers of an index, with and without clients that search it all the time.

use std::sync::atomic::{AtomicBool, Ordering};

use dstore_bench::clients::Clients;
use dstore_bench::load::Figures;
use dstore_bench::{in_turn, middle};
use dstore_testkit::cluster::Plan;
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::scratch::Scratch;
use dstore_testkit::spread;

use super::corpus::{Form, Request, TEXT_SCHEMA, key};
use super::side::{CLIENTS, Side, lasting};
use super::{Results, Settings};
use crate::contender::UNPRIVILEGED;

/// One for each node of the cluster.
const SEARCHERS: Clients = Clients { connections: 3, ..CLIENTS };
const SEARCHES: [Request; 3] = [Request::Tag, Request::Words, Request::Phrase];

pub(super) struct Layout {
    pub(super) name: &'static str,
    nodes: usize,
    ranges: usize,
}

pub(super) const LAYOUTS: [Layout; 2] =
    [Layout { name: "busy-n1", nodes: 1, ranges: 1 }, Layout { name: "busy-n3", nodes: 3, ranges: 6 }];

pub(super) fn run(settings: &Settings, results: &mut Results) -> anyhow::Result<()> {
    for Layout { name, nodes, ranges } in LAYOUTS.into_iter().filter(|layout| settings.rows.contains(&layout.name)) {
        println!("\n{name:<26}{:>12}{:>10}{:>10}", "req/s", "p50 ms", "p99 ms");
        let ratio = if nodes == 1 {
            let scratch = Scratch::new("bench-search");
            let (side, _server) = Side::dstore(&scratch, &[])?;
            measure(side, settings)?
        } else {
            let cuts = Vec::from_iter((1..ranges).map(|range| key(settings.corpus.len() * range / ranges)));
            let cluster = spread::start(Plan::new("bench-search").nodes(nodes).flags(&UNPRIVILEGED), &cuts.join(","));
            spread::wait_for_leaders(&cluster);
            spread::administer(&cluster, 0, &["placement", "--pause"]);
            measure(Side::of_cluster(&cluster), settings)?
        };
        results.ratios.push((format!("search-{name}"), ratio));
    }
    Ok(())
}

/// Returns the share of their rate that the writers keep.
fn measure(mut side: Side, settings: &Settings) -> anyhow::Result<f64> {
    let corpus = &settings.corpus;
    side.create_index(TEXT_SCHEMA)?;
    side.fill(0..corpus.len(), |output, number| corpus.package(number).write(output, &key(number), Form::Hash))?;
    let write = |seed: usize| {
        let mut random = Seeded::new(seed as u64);
        let requests =
            lasting(settings.during, |output| corpus.request(output, Request::Write(Form::Hash), &mut random));
        side.load(CLIENTS, true, requests)
    };
    let (quiet_searches, ()) = search_during(&side, settings, || std::thread::sleep(settings.during))?;
    let (mut alone, mut beside, mut searches) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..settings.rounds {
        // With the same seed, the second run would write what the keys already hold.
        let write_alone = || {
            alone.push(write(2 * round)?);
            side.rest()
        };
        in_turn(round, write_alone, || {
            let (searched, written) = search_during(&side, settings, || write(2 * round + 1))?;
            searches.push(searched);
            beside.push(written?);
            side.rest()
        })?;
    }
    print("writes alone", &alone);
    print("writes beside searches", &beside);
    print("searches alone", &[quiet_searches]);
    print("searches beside writes", &searches);
    Ok(middle(&Vec::from_iter(beside.iter().zip(&alone).map(|(beside, alone)| beside.rate / alone.rate))))
}

/// Searches for as long as `work` takes.
fn search_during<T>(side: &Side, settings: &Settings, work: impl FnOnce() -> T) -> anyhow::Result<(Figures, T)> {
    let (goes_on, mut random) = (AtomicBool::new(true), Seeded::new(0));
    let request = |output: &mut Vec<u8>| {
        let kind = SEARCHES[random.choose(SEARCHES.len())];
        goes_on.load(Ordering::Relaxed).then(|| settings.corpus.request(output, kind, &mut random)).is_some()
    };
    std::thread::scope(|scope| {
        let searchers = scope.spawn(|| side.load(SEARCHERS, false, request));
        let result = work();
        goes_on.store(false, Ordering::Relaxed);
        Ok((searchers.join().expect("it does not panic")?, result))
    })
}

fn print(name: &str, runs: &[Figures]) {
    let of = |value: fn(&Figures) -> f64| middle(&Vec::from_iter(runs.iter().map(value)));
    println!("{name:<26}{:>12.0}{:>10.3}{:>10.3}", of(|run| run.rate), of(|run| run.p50_ms), of(|run| run.p99_ms));
}
