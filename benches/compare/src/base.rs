//! This build beside another one of the same program, to see what a change costs.
//!
//! Both run at the same time and take turns, load by load: A B, B A, A B, and so on, so that whatever else the machine does
//! falls on both alike. Each pair of runs gives one ratio; what is told is the median of them, and how they spread. Where a
//! process happens to lie in memory, and which node leads, stays the same for its life and favours one side. So every few rounds
//! both begin anew, on fresh directories.

use std::time::{Duration, Instant};

use crate::report::Report;
use crate::{Run, in_turn, middle};

/// Pairs of each load, unless another number is asked for. Odd, so that there is one in the middle.
pub const ROUNDS: usize = 21;

/// Rounds after which both sides begin anew.
pub const LIFE: usize = 7;

/// What a round may take on the average: with [`ROUNDS`] of them the loads are over within a quarter of an hour.
const ROUND_MAX: Duration = Duration::from_secs(40);

/// One load, as it is known here.
#[derive(Clone, Debug)]
pub struct Row {
    /// In the table.
    pub title: String,
    /// The names of the ratios of throughput and of CPU time, without what stands before those of all comparisons of builds.
    pub ratios: (String, String),
}

/// Compares two sides in `rounds` rounds, prints the table, and closes with lines `ratio NAME VALUE`. `start` starts this build, or the
/// other one; `run` runs the load of a row, with a seed.
///
/// # Errors
///
/// A side does not start, or a run fails.
#[allow(clippy::print_stdout)] // belongs to the output of a benchmark
pub fn compare<S>(
    rows: &[Row],
    rounds: usize,
    start: impl Fn(Build) -> anyhow::Result<S>,
    run: impl Fn(&S, usize, u64) -> anyhow::Result<Run>,
) -> anyhow::Result<()> {
    let mut report = Report::new(rows.iter().map(|row| row.title.as_str()));
    let (begun, mut time_max, mut done) = (Instant::now(), ROUND_MAX * u32::try_from(rounds)?, 0);
    let goes_on = |done: usize, until: usize, time_max| done < until && (done == 0 || begun.elapsed() < time_max);
    while goes_on(done, rounds, time_max) {
        let starting = Instant::now();
        let (ours, base) = (start(Build::This)?, start(Build::Base)?);
        // A start may include a long fill.
        time_max += starting.elapsed();
        let pair = |row, round| in_turn(round, || run(&ours, row, round as u64), || run(&base, row, round as u64));
        // The first runs fill caches and do not count. Their seed is that of no other round, and the same side begins.
        for row in 0..rows.len() {
            pair(row, done + 2 * rounds)?;
        }
        let end_of_life = rounds.min(done + LIFE);
        while goes_on(done, end_of_life, time_max) {
            for row in 0..rows.len() {
                report.add(row, pair(row, done)?);
            }
            done += 1;
        }
    }
    println!("medians of {done} rounds in alternation, which took {:.0} s\n", begun.elapsed().as_secs_f64());
    report.print("this build", "the other build");
    println!();
    for (at, Row { ratios: (rate, cpu), .. }) in rows.iter().enumerate() {
        println!("ratio base-{rate} {:.3}", middle(&report.rates(at)));
        println!("ratio base-{cpu} {:.3}", middle(&report.cpus(at)));
    }
    Ok(())
}

/// One of the two programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Build {
    /// That of this source.
    This,
    /// The one that it is compared with.
    Base,
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::load::Figures;

    #[test]
    fn builds_take_turns_and_begin_anew_now_and_then() {
        let said = RefCell::new(String::new());
        let name = |build: Build| if build == Build::This { 'A' } else { 'B' };
        let start = |build| {
            said.borrow_mut().push(name(build).to_ascii_lowercase());
            Ok(build)
        };
        let run = |build: &Build, _, _| {
            said.borrow_mut().push(name(*build));
            Ok(Run { figures: Figures { requests: 1, rate: 1.0, p50_ms: 1.0, p99_ms: 1.0, p999_ms: 1.0 }, cpu_us: 1.0 })
        };
        let row = Row { title: "set".to_owned(), ratios: ("set".to_owned(), "cpu-set".to_owned()) };
        compare(&[row], 9, start, run).unwrap();
        assert_eq!(said.into_inner(), "abABABBAABBAABBAABabBABAAB");
    }
}
