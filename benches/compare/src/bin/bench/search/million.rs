//! A million documents in little memory: what stays resident, how a selective search grows, and the restart after SIGKILL.

use std::iter::repeat_with;
use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use dstore_bench::clients::Clients;
use dstore_bench::{Run, in_turn, middle, options, shown, usage};
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::process::{Server, until};
use dstore_testkit::scratch::Scratch;

use super::corpus::{TEXT_SCHEMA, key, search};
use super::side::{CLIENTS, Side, count, lasting};
use super::{Results, Settings};

pub(super) const NAME: &str = "million";

const FLAGS: [&str; 2] = ["--memory-bytes-max", "512MiB"];
/// What `docs/reference/configuration.md` promises for that setting.
const BOUND_MIB: f64 = 512.0 * 1.25 + 128.0;
const RESTART_SECONDS_TARGET: f64 = 5.0;
/// The documents of a section. They are spread over a tenth of the keys.
const MATCHES: usize = 50;
const WARMING_SEARCHES: usize = 5_000;
const ONE_CLIENT: Clients = Clients { connections: 1, ..CLIENTS };

pub(super) fn run(settings: &Settings, results: &mut Results) -> anyhow::Result<()> {
    if !settings.rows.contains(&NAME) {
        return Ok(());
    }
    let keys = options::number("KEYS", 1_000_000)?.next_multiple_of(10 * MATCHES);
    let (scratch, tenth) = (Scratch::new("bench-search"), keys / 10);
    let (mut side, server) = Side::dstore(&scratch, &FLAGS)?;
    side.create_index(TEXT_SCHEMA)?;
    println!("\n{:<26}{:>12}{:>10}{:>10}{:>10}", "one node with 512 MiB", "req/s", "p50 ms", "p99 ms", "CPU us");
    let mut rates = Vec::new();
    for numbers in [0..tenth, tenth..keys] {
        let documents = numbers.end;
        println!("fill to {documents:<18}{}", shown(&[fill(&side, numbers, tenth, settings)?]));
        let measure = |way: Way| search_rate(&side, way, settings).map(|rate| (way.name, rate));
        rates.push(ways(documents, tenth).into_iter().map(measure).collect::<anyhow::Result<Vec<_>>>()?);
    }
    if let Some(base) = options::base() {
        compare_with_base(&side, &base, keys, settings, results)?;
    }
    for ((name, few), (_, many)) in rates[0].iter().zip(&rates[1]) {
        results.ratios.push((format!("search-million-{name}"), many / few));
    }

    // The kill comes before these are indexed.
    let late = keys / 100;
    let mut numbers = keys..keys + late;
    side.load(CLIENTS, false, |output| {
        let write = |number: &usize| settings.corpus.package(*number).write_in_section(output, &key(*number), "late");
        numbers.next().inspect(write).is_some()
    })?;
    restart(server, &scratch, keys, late, results)
}

fn query(text: &str, options: &str) -> Vec<u8> {
    let mut request = Vec::new();
    search(&mut request, text, options, None);
    request
}

fn in_section(section: &str, options: &str) -> Vec<u8> {
    query(&format!("@section:{{{section}}}"), &format!("SORTBY size DESC {options}"))
}

/// A search for random ones of the first so many sections.
#[derive(Clone, Copy)]
struct Way {
    name: &'static str,
    sections: usize,
    options: &'static str,
}

fn ways(documents: usize, tenth: usize) -> [Way; 3] {
    [("selective", documents, ""), ("keys", documents, "NOCONTENT"), ("same", tenth, "")]
        .map(|(name, documents, options)| Way { name, sections: documents / MATCHES, options })
}

fn fill(side: &Side, numbers: Range<usize>, tenth: usize, settings: &Settings) -> anyhow::Result<Run> {
    let sections = tenth / MATCHES;
    side.fill(numbers, |output, number| {
        let section = format!("s{}", number / tenth * sections + number % sections);
        settings.corpus.package(number).write_in_section(output, &key(number), &section);
    })
}

/// Warms the caches. Returns a function that measures one run of one client.
fn searcher<'a>(
    side: &'a Side,
    way: Way,
    settings: &'a Settings,
) -> anyhow::Result<impl FnMut() -> anyhow::Result<Run> + 'a> {
    let mut random = Seeded::new(0);
    let mut request = move || in_section(&format!("s{}", random.choose(way.sections)), way.options);
    let mut warming = 0..WARMING_SEARCHES;
    side.measure(|| side.load(ONE_CLIENT, false, |output| warming.next().map(|_| output.extend(request())).is_some()))?;
    Ok(move || {
        let found = count(&side.ask(&request())?);
        ensure!(found == Some(MATCHES), "a search finds {found:?} of {MATCHES} documents");
        let requests = lasting(settings.during, |output| output.extend(request()));
        side.measure(|| side.load(ONE_CLIENT, false, requests))
    })
}

/// Searches of one client in a second.
fn search_rate(side: &Side, way: Way, settings: &Settings) -> anyhow::Result<f64> {
    let runs = repeat_with(searcher(side, way, settings)?).take(settings.rounds).collect::<anyhow::Result<Vec<_>>>()?;
    println!("find {MATCHES}, {:<17}{}", way.name, shown(&runs));
    Ok(middle(&Vec::from_iter(runs.iter().map(|run| run.figures.rate))))
}

/// Gives another build the same documents, and lets the two take turns.
fn compare_with_base(
    ours: &Side,
    base: &Path,
    keys: usize,
    settings: &Settings,
    results: &mut Results,
) -> anyhow::Result<()> {
    let (scratch, tenth) = (Scratch::new("bench-search-base"), keys / 10);
    let (mut theirs, _server) = Side::of_program(&scratch, Some(base), &FLAGS)?;
    theirs.create_index(TEXT_SCHEMA)?;
    for numbers in [0..tenth, tenth..keys] {
        println!("base: fill to {:<12}{}", numbers.end, shown(&[fill(&theirs, numbers.clone(), tenth, settings)?]));
    }
    for way in ways(keys, tenth) {
        let (mut own, mut other) = (searcher(ours, way, settings)?, searcher(&theirs, way, settings)?);
        let pairs = (0..settings.rounds).map(|round| in_turn(round, &mut own, &mut other));
        let pairs = pairs.collect::<anyhow::Result<Vec<_>>>()?;
        let ratios = Vec::from_iter(pairs.iter().map(|(own, other)| own.figures.rate / other.figures.rate));
        results.ratios.push((format!("search-million-{}-base", way.name), middle(&ratios)));
    }
    Ok(())
}

fn restart(
    mut server: Server,
    scratch: &Scratch,
    keys: usize,
    late: usize,
    results: &mut Results,
) -> anyhow::Result<()> {
    let (peak_mib, killed_at) = (usage::peak_memory_mib(server.pid()), Instant::now());
    server.kill();
    let (side, server) = Side::dstore(scratch, &FLAGS)?;
    let found = count(&until("a search is answered", || side.ask(&in_section("late", "")).ok()));
    let seconds = killed_at.elapsed().as_secs_f64();
    let all = count(&side.ask(&query("*", "LIMIT 0 0"))?);
    if (found, all) != (Some(late), Some(keys + late)) {
        results
            .faults
            .push(format!("after the restart, {found:?} of {late} late documents are found, and {all:?} in all"));
    }
    side.rest()?;
    let peak_mib = peak_mib.max(usage::peak_memory_mib(server.pid()));
    println!("from SIGKILL to the first answer: {seconds:.2} s; the target is {RESTART_SECONDS_TARGET} s");
    println!("peak resident memory: {peak_mib:.0} MiB; the bound is {BOUND_MIB} MiB");
    results.faults.extend((peak_mib > BOUND_MIB).then(|| "the node has exceeded its bound on memory".to_owned()));
    results.ratios.push(("search-million-restart".to_owned(), RESTART_SECONDS_TARGET / seconds));
    results.ratios.push(("search-million-memory".to_owned(), BOUND_MIB / peak_mib));
    Ok(())
}
