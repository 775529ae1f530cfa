//! Approximate search for vectors: [rates] beside pgvector and Redis, a [million] vectors, and recall after [changes].

mod changes;
mod contender;
mod data;
mod million;
mod postgres;
mod rates;
mod resp;
mod sweep;

use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::{anyhow, ensure};
use dstore_bench::options;
use dstore_bench::report::print_ratios;

use self::resp::Kind;
use crate::search::Results;

const CONTENDERS: [(&str, Product); 5] = [
    ("dstore", Product::Dstore(Kind::Index)),
    ("dstore-sets", Product::Dstore(Kind::Set)),
    ("pgvector", Product::Postgres),
    ("redis", Product::Redis(Kind::Index)),
    ("redis-sets", Product::Redis(Kind::Set)),
];

#[derive(Clone, Copy)]
enum Product {
    Dstore(Kind),
    Postgres,
    Redis(Kind),
}

/// What all parts share.
struct Settings {
    /// The names of the chosen rows.
    rows: Vec<&'static str>,
    contenders: Vec<(&'static str, Product)>,
}

impl Settings {
    fn read() -> anyhow::Result<Settings> {
        let (chosen, names) = (options::words("CONTENDERS"), CONTENDERS.map(|(name, _)| name));
        for word in &chosen {
            ensure!(names.contains(&word.as_str()), "there is no contender `{word}`: {}", names.join(" "));
        }
        let mut contenders = CONTENDERS.to_vec();
        contenders.retain(|(name, _)| chosen.is_empty() || chosen.iter().any(|word| word == name));
        let rows = [&rates::ROWS[..], &[million::ROW], &changes::ROWS].concat();
        Ok(Settings { rows: options::rows(&rows, |name| name)?, contenders })
    }

    /// The chosen contenders that are dstore.
    fn ours(&self) -> impl Iterator<Item = (&'static str, Kind)> {
        self.contenders.iter().filter_map(|(name, product)| match product {
            Product::Dstore(kind) => Some((*name, *kind)),
            Product::Postgres | Product::Redis(_) => None,
        })
    }
}

/// Runs a part whose failure must not end the others. The test kit reports a dead server by a panic.
fn attempt(name: &str, results: &mut Results, part: impl FnOnce(&mut Results) -> anyhow::Result<()>) {
    let ended = catch_unwind(AssertUnwindSafe(|| part(results))).unwrap_or_else(|_| Err(anyhow!("it has panicked")));
    if let Err(error) = ended {
        println!("{name} has failed: {error:#}");
        results.faults.push(format!("{name}: {error:#}"));
    }
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (settings, mut results) = (Settings::read()?, Results::default());
    for part in [rates::run, million::run, changes::run] {
        part(&settings, &mut results);
    }
    print_ratios(&results.ratios);
    ensure!(results.faults.is_empty(), "{}", results.faults.join("\n"));
    Ok(())
}
