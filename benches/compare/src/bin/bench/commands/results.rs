//! [`Results`]: the samples of all rows, their medians, and the printed table.

use std::collections::{BTreeMap, BTreeSet};

use dstore_bench::report::print_ratios;

use super::pair::Sample;
use super::table::Row;

/// Rows above this share of their bound are measured again, and at least so many rows.
const REPEATED_SHARE_MIN: f64 = 0.8;
const REPEATED_ROWS_MIN: usize = 30;
/// A row's factor moves by this much between rounds, so a few rounds do not tell on which side of its bound it is.
const NOISE_FACTOR: f64 = 1.5;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Results {
    /// The bound of each row, and its samples by ascending factor.
    rows: BTreeMap<String, (f64, Vec<Sample>)>,
    pub(super) failures: Vec<String>,
}

/// A row's sample with the median factor.
pub(super) struct Median<'a> {
    pub(super) name: &'a str,
    pub(super) bound: f64,
    pub(super) sample: Sample,
    rounds: usize,
}

impl Median<'_> {
    fn share_of_bound(&self) -> f64 {
        self.sample.factor() / self.bound
    }

    pub(super) fn is_over(&self) -> bool {
        self.share_of_bound() > 1.0
    }
}

pub(super) fn geometric_mean(medians: &[Median<'_>]) -> f64 {
    (medians.iter().map(|median| median.sample.factor().ln()).sum::<f64>() / medians.len() as f64).exp()
}

impl Results {
    pub(super) fn add(&mut self, row: &Row, sample: anyhow::Result<Sample>) {
        match sample {
            Ok(sample) => {
                let (_, samples) = self.rows.entry(row.name.clone()).or_insert((row.bound, Vec::new()));
                samples.push(sample);
                samples.sort_by(|a, b| a.factor().total_cmp(&b.factor()));
            }
            Err(error) => {
                println!("FAILED {}: {error:#}", row.name);
                self.failures.push(row.name.clone());
            }
        }
    }

    /// All rows, the highest factor first.
    pub(super) fn medians(&self) -> Vec<Median<'_>> {
        let mut medians = Vec::new();
        for (name, (bound, samples)) in &self.rows {
            medians.push(Median { name, bound: *bound, sample: samples[samples.len() / 2], rounds: samples.len() });
        }
        medians.sort_by(|a, b| b.sample.factor().total_cmp(&a.sample.factor()));
        medians
    }

    /// The names of the rows to measure again.
    pub(super) fn worst(&self) -> BTreeSet<String> {
        let ranked = self.medians().into_iter().enumerate();
        let worst = ranked.filter(|(rank, row)| *rank < REPEATED_ROWS_MIN || row.share_of_bound() > REPEATED_SHARE_MIN);
        worst.map(|(_, row)| row.name.to_owned()).collect()
    }

    /// The names of the rows that are near their bound, on either side.
    pub(super) fn undecided(&self) -> BTreeSet<String> {
        let near =
            self.medians().into_iter().filter(|row| (1.0 / NOISE_FACTOR..NOISE_FACTOR).contains(&row.share_of_bound()));
        near.map(|row| row.name.to_owned()).collect()
    }

    pub(super) fn print(&self, mean_bound: f64) {
        let medians = self.medians();
        let Some(worst) = medians.first() else { return };
        let heads = ["dstore us", "Redis us", "read", "written", "iterators", "log bytes"];
        let heads = heads.map(|head| format!("{head:>12}")).concat();
        println!("\n{:<44}{:>9} bound      rounds{heads}", "for one request", "factor");
        for name in &self.failures {
            println!("{name:<44}{:>9}", "FAILED");
        }
        for row @ Median { name, bound, sample, rounds } in &medians {
            let cell = |number: Option<f64>| number.map_or(format!("{:>12}", "-"), |number| format!("{number:>12.1}"));
            let times = [Some(sample.ours_us), Some(sample.theirs_us)];
            let cells = String::from_iter(times.into_iter().chain(sample.counts).map(cell));
            let mark = if row.is_over() { "OVER" } else { "" };
            println!("{name:<44}{:>9.2}{bound:>6}{mark:>5}{rounds:>7}{cells}", sample.factor());
        }
        let (mean, over) = (geometric_mean(&medians), medians.iter().filter(|row| row.is_over()).count());
        println!("\n{over} of {} rows are over their bound; {} failed", medians.len(), self.failures.len());
        println!(
            "geometric mean {mean:.2}, {} its bound of {mean_bound}\n",
            if mean > mean_bound { "OVER" } else { "within" }
        );
        // In the closing lines of all benchmarks, higher is better.
        let factors = medians.iter().map(|row| (row.name, row.sample.factor()));
        let factors = factors.chain([("worst", worst.sample.factor()), ("mean", mean)]);
        print_ratios(&Vec::from_iter(factors.map(|(name, factor)| (name.to_owned(), 1.0 / factor))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::picture;
    use crate::commands::suite::Suite;

    #[test]
    fn rows_are_ranked_judged_and_drawn_by_their_medians() {
        let (rows, mut results) = (Suite::core().datasets.remove(0).rows, Results::default());
        for (row, ours_us) in [(0, 90.0), (0, 1.0), (0, 2.0), (1, 8.0)] {
            results.add(&rows[row], Ok(Sample { ours_us, theirs_us: 1.0, counts: [None; 4] }));
        }
        let medians = results.medians();
        let verdicts = Vec::from_iter(medians.iter().map(|row| (row.sample.factor(), row.is_over())));
        assert_eq!(verdicts, [(8.0, true), (2.0, false)]);
        assert!((geometric_mean(&medians) - 4.0).abs() < 1e-9);
        assert_eq!(picture::draw(&medians).matches("<circle").count(), 2);
    }
}
