//! JSON and search on the descriptions of Debian's packages: [rates] beside Redis, a [million] documents, and [busy] indexes.

mod busy;
pub(crate) mod corpus;
mod million;
mod rates;
pub(crate) mod side;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use dstore_bench::options;
use dstore_bench::report::print_ratios;

use self::corpus::Corpus;

/// What all parts share.
struct Settings {
    /// The names of the chosen rows.
    rows: Vec<&'static str>,
    rounds: usize,
    /// The time of one run.
    during: Duration,
    corpus: Corpus,
}

#[derive(Default)]
pub(crate) struct Results {
    pub(crate) ratios: Vec<(String, f64)>,
    /// These fail the benchmark, after all figures are printed.
    pub(crate) faults: Vec<String>,
}

pub(crate) fn script(name: &str) -> Command {
    Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts").join(name))
}

pub(crate) fn run() -> anyhow::Result<()> {
    let names = rates::names().chain([million::NAME]).chain(busy::LAYOUTS.map(|layout| layout.name));
    let settings = Settings {
        rows: options::rows(&Vec::from_iter(names), |name| name)?,
        rounds: options::number("ROUNDS", 3)?,
        during: Duration::from_secs(options::number("ROW_SECONDS", 1)? as u64),
        corpus: Corpus::load(options::number("PACKAGES", usize::MAX)?)?,
    };
    let mut results = Results::default();
    let ended = [rates::run, million::run, busy::run].iter().try_for_each(|part| part(&settings, &mut results));
    print_ratios(&results.ratios);
    ended?;
    ensure!(results.faults.is_empty(), "{}", results.faults.join("\n"));
    Ok(())
}
