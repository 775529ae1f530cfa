//! Clusters whose nodes hold only some of the ranges. `DSTORE_BIN` names another program than the one beside this.
//!
//! The closing lines are `ratio NAME VALUE`; higher is better. `docs/reference/performance.md` has the methods.

#![allow(clippy::print_stdout)] // it is a program that prints

mod grow;
mod idle;
mod moves;
mod scale;

use anyhow::{Context, bail};

const USAGE: &str =
    "usage: bench-placement scale [ROUNDS [RANGES_PER_NODE [PART_OF_A_NAME]]] | moves [MB] | idle [RANGES] | grow [MB]";

/// Names and values.
type Ratios = Vec<(String, f64)>;

fn main() -> anyhow::Result<()> {
    let word = |at| std::env::args().nth(at);
    let number = |at, otherwise: usize| {
        word(at).map_or(Some(otherwise), |word| word.parse().ok()).filter(|number| *number > 0).context(USAGE)
    };
    let ratios = match word(1).as_deref() {
        Some("scale") => scale::measure(number(2, 3)?, number(3, 2)?, &word(4).unwrap_or_default())?,
        Some("moves") => moves::measure(number(2, 500)?)?,
        Some("idle") => idle::measure(number(2, 1000)?)?,
        Some("grow") => grow::measure(number(2, 4000)?)?,
        _ => bail!(USAGE),
    };
    ratios.iter().for_each(|(name, value)| println!("ratio {name} {value:.3}"));
    Ok(())
}
