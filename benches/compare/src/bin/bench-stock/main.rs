//! Benchmarks as users run them: the stock `redis-benchmark`, default settings, no privileges.
//!
//! `bench-stock stock | bulk | cores` prints tables, and closes with lines `ratio NAME VALUE`: higher is better. From the environment:
//!
//! - `ROUNDS`: how often each side is measured;
//! - `ROWS`: words; only rows whose name begins with one of them run;
//! - `BESIDE`: some of the words `tuned redis valkey kvrocks`, for the first rows of `stock`;
//! - `DSTORE_BIN`: the program to measure; `BASE`: another build, for a line of its own in `stock` and `bulk`.

#![allow(clippy::print_stdout)] // it is a program that prints

mod bulk;
mod cores;
mod plan;
mod rows;
mod servers;
mod tool;

use plan::Plan;

fn main() -> anyhow::Result<()> {
    let plan = Plan::from_environment()?;
    let ratios = match std::env::args().nth(1).as_deref() {
        Some("stock") => rows::run(&plan)?,
        Some("bulk") => bulk::run(&plan)?,
        Some("cores") => cores::run(&plan)?,
        _ => anyhow::bail!("usage: bench-stock stock | bulk | cores"),
    };
    anyhow::ensure!(!ratios.is_empty(), "ROWS and BESIDE leave nothing to compare");
    println!();
    for (name, ratio) in ratios {
        println!("ratio {name} {ratio:.2}");
    }
    Ok(())
}
