//! Every command that can touch many records, on large values, on three nodes and on Redis. `benches/large-work.md` has the method.

mod connection;
mod results;
mod servers;
mod table;
mod trial;

use std::time::Duration;

use anyhow::{Context, ensure};
use dstore_bench::options;

use self::results::{Results, Run};
use self::servers::{Layout, Servers};
use self::table::Section;
use crate::commands::template::CHUNK_MAX;

const SIZES: [usize; 3] = [100_000, 1_000_000, 5_000_000];
const WAIT_SECONDS: usize = 600;

/// The options that all runs share.
struct Settings {
    /// The nodes' memory budget, if it is not the default.
    memory_mib: Option<usize>,
    /// How long a client waits for a server.
    patience: Duration,
}

impl Settings {
    fn from_options() -> anyhow::Result<Settings> {
        let memory_mib = Some(options::number("MEMORY_MIB", 0)?).filter(|mib| *mib > 0);
        Ok(Settings {
            memory_mib,
            patience: Duration::from_secs(options::number("WAIT_SECONDS", WAIT_SECONDS)? as u64),
        })
    }

    /// The most memory that a node may take, as the reference of the settings promises.
    fn memory_bound_mib(&self) -> anyhow::Result<f64> {
        let available = dstore_config::memory::available().context("the size of the memory is unknown")?;
        let default_mib = ((available.bytes / 4) >> 20).clamp(64, 16 << 10) as usize;
        Ok(self.memory_mib.unwrap_or(default_mib) as f64 * 1.25 + 128.)
    }
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (settings, layouts, sections) = (Settings::from_options()?, layouts()?, sections()?);
    let bound_mib = settings.memory_bound_mib()?;
    let mut results = Results::new(bound_mib);
    println!(
        "a node may take {bound_mib:.0} MiB; refusals are those of the request, of other clients, and of writers\n"
    );
    Results::print_head();
    for section in &sections {
        for layout in &layouts {
            run_section(section, *layout, &settings, &mut results);
        }
    }
    println!();
    for (kind, lines) in [("aim missed", &results.missed), ("bound broken", &results.broken)] {
        for line in lines {
            println!("{kind}: {line}");
        }
    }
    ensure!(results.broken.is_empty(), "{} bounds are broken", results.broken.len());
    println!("all bounds hold");
    Ok(())
}

/// Runs a section's cases in order. They share their servers until a case spoils the data, or goes wrong.
fn run_section(section: &Section, layout: Layout, settings: &Settings, results: &mut Results) {
    let mut kept = None;
    for case in section.cases.iter().filter(|case| case.crosses_ranges || layout != Layout::SixRanges) {
        let run = Run { case: case.name.clone(), layout, size: section.size };
        let servers = match kept.take().unwrap_or_else(|| Servers::filled(layout, section, settings)) {
            Ok(servers) => servers,
            Err(error) => {
                results.add(run, Err(format!("{error:#}")));
                // The next fill would fail in the same way.
                kept = Some(Err(error));
                continue;
            }
        };
        let outcome = trial::run(&servers, section, case).map_err(|error| format!("{error:#}"));
        if !case.spoils_data && outcome.as_ref().is_ok_and(|figures| figures.refusal.is_none()) {
            kept = Some(Ok(servers));
        }
        results.add(run, outcome);
    }
}

/// The layouts that `LAYOUTS` names, with Redis first.
fn layouts() -> anyhow::Result<Vec<Layout>> {
    let (all, words) = ([Layout::Redis, Layout::OneRange, Layout::SixRanges], options::words("LAYOUTS"));
    for word in &words {
        ensure!(all.iter().any(|it| it.name() == word), "LAYOUTS takes `redis`, `one` and `six`, not `{word}`");
    }
    Ok(all.into_iter().filter(|it| words.is_empty() || words.iter().any(|word| word == it.name())).collect())
}

/// The sections of `TABLE` or of the built-in tables, at each of `SIZES`, with the cases that `ROWS` names.
fn sections() -> anyhow::Result<Vec<Section>> {
    let tables = match options::text("TABLE") {
        Some(path) => vec![&*std::fs::read_to_string(&path).context(path)?.leak()],
        None => table::TABLES.to_vec(),
    };
    let mut sizes = Vec::new();
    for word in options::words("SIZES") {
        let size = word.parse::<usize>().ok().filter(|size| *size > 0 && size.is_multiple_of(CHUNK_MAX));
        sizes.push(size.with_context(|| format!("SIZES takes multiples of {CHUNK_MAX}, not `{word}`"))?);
    }
    if sizes.is_empty() {
        sizes.extend(SIZES);
    }
    sizes.sort_unstable();
    let at = |size: &usize| Vec::from_iter(tables.iter().flat_map(|table| table::sections(table, *size)));
    let (mut sections, words) = (Vec::from_iter(sizes.iter().flat_map(at)), options::words("ROWS"));
    for word in &words {
        let cases = || sections.iter().filter(|it| it.size == sizes[0]).flat_map(|section| &section.cases);
        let names = || Vec::from_iter(cases().map(|case| case.name.as_str())).join(" ");
        ensure!(cases().any(|case| case.matches(word)), "no case matches `{word}`: {}", names());
    }
    for section in &mut sections {
        section.cases.retain(|case| words.is_empty() || words.iter().any(|word| case.matches(word)));
    }
    Ok(sections)
}
