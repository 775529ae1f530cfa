//! The benchmarks of the server, one module for each. `make bench` lists them, and `benches/README.md` has their options and methods.
//!
//! The only argument is a benchmark's name. Options come from the environment, and `DSTORE_BIN` names the program to measure.
//! A comparison closes with lines `ratio NAME VALUE`, where higher is better.

#![allow(clippy::print_stdout)] // it is a program that prints

mod archive;
mod browse;
mod cache;
mod capacity;
mod cluster;
mod cold;
mod commands;
mod contender;
mod cores;
mod disk_server;
mod grow;
mod idle;
mod keys;
mod large;
mod large_work;
mod moves;
mod moving;
mod once;
mod search;
mod shapes;
mod single;
mod split;
mod spread;
mod steady;
mod stock;
mod vectors;
mod volume;

type Benchmark = fn() -> anyhow::Result<()>;

const BENCHMARKS: [(&str, Benchmark); 23] = [
    ("single", single::run),
    ("cores", cores::run),
    ("keys", keys::run),
    ("archive", archive::run),
    ("once", once::run),
    ("moving", moving::run),
    ("commands", commands::run),
    ("large", large::run),
    ("large-work", large_work::run),
    ("volume", volume::run),
    ("cold", cold::run),
    ("steady", steady::run),
    ("cache", cache::run),
    ("search", search::run),
    ("vectors", vectors::run),
    ("browse", browse::run),
    ("cluster", cluster::run),
    ("spread", spread::run),
    ("capacity", capacity::run),
    ("split", split::run),
    ("moves", moves::run),
    ("idle", idle::run),
    ("grow", grow::run),
];

fn main() -> anyhow::Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match BENCHMARKS.iter().find(|(name, _)| arguments == [*name]) {
        Some((_, run)) => run(),
        None => anyhow::bail!("usage: bench {}", BENCHMARKS.map(|(name, _)| name).join(" | ")),
    }
}

/// Says by how much the options slow down the disk and the network, if at all.
fn print_delays() -> anyhow::Result<()> {
    let delays = dstore_bench::options::delays()?;
    if delays.write_min().is_some() {
        println!("added to each sync: {:?}; to each round trip between nodes: {:?}", delays.sync, delays.round_trip);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn make_bench_lists_every_benchmark() {
        let script = include_str!("../../../../../scripts/bench");
        for (name, _) in BENCHMARKS {
            assert!(script.contains(&format!("\n  {name}  ")), "scripts/bench does not list {name}");
        }
    }
}
