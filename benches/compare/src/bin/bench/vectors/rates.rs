//! One node beside its peers, one at a time: the load, a curve for each filter, memory, disk and the restart.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use dstore_bench::options;
use dstore_testkit::scratch::target_directory;

use super::contender::{Contender, Search};
use super::data::{Data, FILTERS, NEAREST, UNFILTERED};
use super::postgres::Postgres;
use super::resp::Store;
use super::sweep::{Curve, Searchers};
use super::{Product, Settings, attempt};
use crate::search::{Results, script};

pub(super) const ROWS: [&str; 2] = ["fashion", "descriptions"];

const VECTORS: usize = 60_000;
const RECALLS: [f64; 2] = [0.95, 0.99];
/// A graph that is built again takes as long as the load.
const RESTART_SECONDS_MAX: usize = 10;
const RESTART_LOOK: Duration = Duration::from_millis(10);

/// The figures of a contender. After a failure, the later ones are missing.
#[derive(Default)]
struct Figures {
    name: &'static str,
    load_seconds: Option<f64>,
    curves: [Curve; FILTERS.len()],
    memory_mib: Option<f64>,
    disk_mib: Option<f64>,
    log_mib: Option<f64>,
    restart_seconds: Option<f64>,
}

pub(super) fn run(settings: &Settings, results: &mut Results) {
    let mut points = String::new();
    for row in ROWS.into_iter().filter(|row| settings.rows.contains(row)) {
        attempt(row, results, |results| run_row(row, settings, &mut points, results));
    }
    if !points.is_empty() {
        attempt("the picture", results, |_| draw(&points));
    }
}

fn run_row(row: &str, settings: &Settings, points: &mut String, results: &mut Results) -> anyhow::Result<()> {
    let (data, mut all) = (Data::load(row, options::number("VECTORS", VECTORS)?)?, Vec::new());
    for &(name, product) in &settings.contenders {
        println!("\n{row}, {name}");
        let mut figures = Figures { name, ..Figures::default() };
        attempt(&format!("{row}, {name}"), results, |_| match product {
            Product::Dstore(kind) => measure(&mut Store::dstore(kind, &data, &[])?, &data, &mut figures),
            Product::Redis(kind) => measure(&mut Store::redis(kind, &data)?, &data, &mut figures),
            Product::Postgres => measure(&mut Postgres::start(&data)?, &data, &mut figures),
        });
        for point in figures.curves.iter().flat_map(|curve| &curve.0) {
            let (percent, rate) = (point.search.percent, point.speed.rate);
            *points += &format!("{row}\t{name}\t{percent}\t{}\t{:.4}\t{rate:.0}\n", point.effort(), point.recall);
        }
        all.push(figures);
    }
    print_table(&format!("{row}: {} x {}", data.len(), data.dimensions()), &all);
    let (ours, peers) = all.split_at(settings.ours().count());
    for ours in ours {
        for peer in peers {
            compare(row, ours, peer, results);
        }
    }
    Ok(())
}

fn measure(contender: &mut dyn Contender, data: &Data, figures: &mut Figures) -> anyhow::Result<()> {
    figures.load_seconds = Some(contender.load(data, None)?.as_secs_f64());
    let needs_exact_plan = contender.needs_exact_plan();
    let mut searchers = Searchers::of(contender, data)?;
    searchers.warm_up(UNFILTERED)?;
    for (curve, percent) in figures.curves.iter_mut().zip(FILTERS) {
        if needs_exact_plan && percent == 1 {
            curve.0.push(searchers.measure(Search { percent, ef: None })?);
        }
        searchers.sweep(curve, percent, RECALLS[1])?;
    }
    figures.memory_mib = Some(searchers.server_memory_mib());
    drop(searchers);
    contender.checkpoint()?;
    let (directory, log) = contender.directories();
    figures.disk_mib = Some(disk_mib(&directory));
    figures.log_mib = Some(disk_mib(&directory.join(log)));
    figures.restart_seconds = restart_seconds(contender, data)?;
    Ok(())
}

/// The blocks of a file, or of all files below a directory.
fn disk_mib(path: &Path) -> f64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_mib(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0.0, |file| file.blocks() as f64 / 2048.0),
    }
}

/// The time from a crash to the first full answer, unless it is too long to wait for.
pub(super) fn restart_seconds(contender: &mut dyn Contender, data: &Data) -> anyhow::Result<Option<f64>> {
    let patience = Duration::from_secs(options::number("RESTART_SECONDS", RESTART_SECONDS_MAX)? as u64);
    let (begun, client) = (contender.restart()?, contender.client());
    let search = Search { percent: UNFILTERED, ef: Some(4 * NEAREST) };
    let ask = || {
        let mut connection = client.connect(0)?;
        client.prepare(&mut connection, search)?;
        let found = client.ask(&mut connection, &client.request(search, "", data.vector(0)))?;
        ensure!(found.len() == NEAREST, "a search has found only {found:?}");
        Ok(())
    };
    while let Err(error) = ask() {
        if begun.elapsed() > patience {
            println!("  no answer within {patience:?} of the restart: {error}");
            return Ok(None);
        }
        std::thread::sleep(RESTART_LOOK);
    }
    let took = begun.elapsed();
    println!("  the first answer comes {took:.2?} after the restart");
    Ok(Some(took.as_secs_f64()))
}

fn print_table(title: &str, all: &[Figures]) {
    let print = |title: &str, cell: &dyn Fn(&Figures) -> String| {
        println!("{title:<32}{}", all.iter().map(|it| format!("{:>13}", cell(it))).collect::<Vec<_>>().concat());
    };
    let shown = |value: Option<f64>, digits: usize| value.map_or_else(|| "-".to_owned(), |it| format!("{it:.digits$}"));
    println!();
    print(title, &|it| it.name.to_owned());
    for (at, percent) in FILTERS.into_iter().enumerate() {
        for recall in RECALLS {
            let speed = |it: &Figures| it.curves[at].at(recall);
            print(&format!("{percent:>3} %, recall {recall}: req/s"), &|it| shown(speed(it).map(|it| it.rate), 0));
            print(&format!("{:>26}", "CPU us"), &|it| shown(speed(it).map(|it| it.cpu_us), 0));
        }
        let best = |it: &Figures| it.curves[at].0.iter().map(|point| point.recall).reduce(f64::max);
        print(&format!("{percent:>3} %, highest recall seen"), &|it| shown(best(it), 3));
    }
    print("load, s", &|it| shown(it.load_seconds, 1));
    print("memory, MiB", &|it| shown(it.memory_mib, 0));
    print("disk, MiB", &|it| shown(it.disk_mib, 0));
    print("  of which the log", &|it| shown(it.log_mib, 0));
    print("restart, s", &|it| shown(it.restart_seconds, 2));
}

fn compare(row: &str, ours: &Figures, peer: &Figures, results: &mut Results) {
    let mut add = |what: &str, above: Option<f64>, below: Option<f64>| {
        let name = format!("vectors-{row}-{what}-{}-vs-{}", ours.name, peer.name);
        results.ratios.extend(above.zip(below).map(|(above, below)| (name, above / below)));
    };
    for (at, percent) in FILTERS.into_iter().enumerate() {
        let rate = |it: &Figures| it.curves[at].at(RECALLS[0]).map(|speed| speed.rate);
        add(&format!("p{percent}"), rate(ours), rate(peer));
    }
    add("load", peer.load_seconds, ours.load_seconds);
}

fn draw(points: &str) -> anyhow::Result<()> {
    let [table, picture] = ["vectors.tsv", "vectors.svg"].map(|name| target_directory().join(name));
    std::fs::write(&table, points)?;
    let status = script("vector-bench").arg("draw").args([&table, &picture]).status()?;
    ensure!(status.success(), "scripts/vector-bench has failed");
    println!("\nThe curves are in {}, and their points in {}.", picture.display(), table.display());
    Ok(())
}
