//! [`Report`]: what two sides did in pairs of runs, as a table and as ratios.

use crate::{Run, middle, shown};

/// All that was measured, row by row.
#[derive(Debug, Default)]
pub struct Report {
    names: Vec<String>,
    pairs: Vec<Vec<(Run, Run)>>,
}

impl Report {
    /// Rows of these names, with nothing in them yet.
    pub fn new(names: impl IntoIterator<Item = impl Into<String>>) -> Report {
        let names: Vec<String> = names.into_iter().map(Into::into).collect();
        let pairs = vec![Vec::new(); names.len()];
        Report { names, pairs }
    }

    /// The number of the row with this name. It is added if it is new.
    pub fn row(&mut self, name: &str) -> usize {
        self.names.iter().position(|known| known == name).unwrap_or_else(|| {
            self.names.push(name.to_owned());
            self.pairs.push(Vec::new());
            self.names.len() - 1
        })
    }

    /// The names of the rows.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Adds a pair of runs, ours first, to a row.
    pub fn add(&mut self, row: usize, pair: (Run, Run)) {
        self.pairs[row].push(pair);
    }

    /// Throughput of each pair, ours over theirs.
    pub fn rates(&self, row: usize) -> Vec<f64> {
        self.pairs[row].iter().map(|(ours, theirs)| ours.figures.rate / theirs.figures.rate).collect()
    }

    /// CPU time per request of each pair, theirs over ours.
    pub fn cpus(&self, row: usize) -> Vec<f64> {
        self.pairs[row].iter().map(|(ours, theirs)| theirs.cpu_us / ours.cpu_us).collect()
    }

    /// Prints the table: medians of each side by itself, medians of the pairs' ratios, and between which two ratios of throughput
    /// half of them lie, and all.
    #[allow(clippy::print_stdout)] // belongs to the output of a benchmark
    pub fn print(&self, ours: &str, theirs: &str) {
        let width = self.names.iter().map(String::len).max().unwrap_or_default() + 2;
        println!("{:<width$}{ours:>42}{theirs:>42}", "");
        let heads = format!("{:>12}{:>10}{:>10}{:>10}", "req/s", "p50 ms", "p99 ms", "CPU us");
        println!("{:<width$}{heads}{heads}{:>8}{:>8}{:>16}{:>16}", "", "ratio", "of CPU", "half of them", "all ratios");
        for (at, name) in self.names.iter().enumerate() {
            let (ours, theirs): (Vec<Run>, Vec<Run>) = self.pairs[at].iter().copied().unzip();
            let (rates, cpu) = (self.rates(at), middle(&self.cpus(at)));
            let between = |part: f64| {
                let (low, high) = spread(&rates, part);
                format!("{low:.2} to {high:.2}")
            };
            let (half, all) = (between(0.5), between(1.0));
            println!(
                "{name:<width$}{}{}{:>8.2}{cpu:>8.2}{half:>16}{all:>16}",
                shown(&ours),
                shown(&theirs),
                middle(&rates)
            );
        }
    }
}

/// Prints the closing lines of a benchmark, `ratio NAME VALUE`.
#[allow(clippy::print_stdout)] // belongs to the output of a benchmark
pub fn print_ratios(ratios: &[(String, f64)]) {
    for (name, ratio) in ratios {
        println!("ratio {name} {ratio:.3}");
    }
}

/// The numbers between which the middle `part` of all lies.
fn spread(numbers: &[f64], part: f64) -> (f64, f64) {
    let mut sorted = numbers.to_vec();
    sorted.sort_by(f64::total_cmp);
    let last = sorted.len() - 1;
    let left_out = (last as f64 * (1.0 - part) / 2.0) as usize;
    (sorted[left_out], sorted[last - left_out])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spread_leaves_out_as_much_on_either_side() {
        let numbers: Vec<f64> = (0..21).rev().map(f64::from).collect();
        assert_eq!((spread(&numbers, 0.5), spread(&numbers, 1.0)), ((5.0, 15.0), (0.0, 20.0)));
        assert_eq!(spread(&[7.0], 0.5), (7.0, 7.0));
    }
}
