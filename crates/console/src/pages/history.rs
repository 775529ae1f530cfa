//! [`History`]: what the clients of all nodes have done in the last hour.

use std::sync::Arc;

use dstore_driver::ClusterOverview;
use dstore_node::{SAMPLE_S, Sample, Samples};
use serde::Serialize;

/// A node may be so late with a sample.
const LATE_S: u64 = 3 * SAMPLE_S;

/// The node's copy of all samples, and what the others tell of themselves: messages may be lost.
#[derive(Default)]
pub(super) struct History {
    samples: Samples,
    now_s: u64,
}

/// One point of the page's charts: time in seconds since 1970, reads and writes per second, and the 99th percentile of their time in
/// microseconds, if there were any.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Point(u64, f64, f64, Option<u64>, Option<u64>);

impl History {
    /// Takes the samples out of the nodes' answers.
    pub(super) fn learn(&mut self, cluster: &mut ClusterOverview) {
        self.now_s = cluster.now_s;
        for sample in cluster.history.drain(..) {
            self.samples.add(self.now_s, sample);
        }
        for (node, answer) in &mut cluster.nodes {
            for sample in answer.iter_mut().flat_map(|overview| std::mem::take(&mut overview.samples)) {
                self.samples.add(self.now_s, Arc::new(Sample { node: node.0, ..sample }));
            }
        }
    }

    /// The time after which samples may be missing.
    pub(super) fn known_s(&self) -> u64 {
        self.now_s.saturating_sub(LATE_S)
    }

    /// The time of the first point.
    pub(super) fn first_s(&self) -> Option<u64> {
        self.samples.oldest_s()
    }

    /// The samples that begin at a time or later, newest first.
    pub(super) fn since(&self, since_s: u64) -> impl Iterator<Item = &Sample> {
        self.samples.iter().rev().map(|sample| &**sample).take_while(move |sample| sample.at_s >= since_s)
    }

    /// The points after a time, with the clients of all nodes together.
    pub(super) fn after(&self, after_s: u64) -> Vec<Point> {
        let is_over = |samples: &&[&Sample]| samples.iter().any(|it| !it.is_partial || it.at_s < self.known_s());
        let samples = Vec::from_iter(self.since(after_s.saturating_add(1)));
        samples.chunk_by(|a, b| a.at_s == b.at_s).rev().filter(is_over).map(point).collect()
    }
}

fn point(samples: &[&Sample]) -> Point {
    let reads = sum(samples.iter().map(|sample| &sample.reads));
    let writes = sum(samples.iter().map(|sample| &sample.writes));
    let per_second = |counts: &[u64]| counts.iter().sum::<u64>() as f64 / SAMPLE_S as f64;
    Point(samples[0].at_s, per_second(&reads), per_second(&writes), percentile_99(&reads), percentile_99(&writes))
}

fn sum<'a>(histograms: impl Iterator<Item = &'a Vec<u64>>) -> Vec<u64> {
    let mut sum = Vec::new();
    for counts in histograms {
        sum.resize(sum.len().max(counts.len()), 0);
        sum.iter_mut().zip(counts).for_each(|(sum, count)| *sum += (*count).min(u32::MAX.into()));
    }
    sum
}

/// Assumes that values are spread evenly in their bucket, as Prometheus does. Bucket `i` ends at `2^i`.
fn percentile_99(counts: &[u64]) -> Option<u64> {
    let all: u64 = counts.iter().sum();
    let (wanted, mut before) = (all as f64 * 0.99, 0.0);
    for (bucket, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
        let count = *count as f64;
        if before + count >= wanted {
            let (start, end) =
                (if bucket == 0 { 0.0 } else { 2_f64.powi(bucket as i32 - 1) }, 2_f64.powi(bucket as i32));
            return Some((start + (end - start) * (wanted - before) / count).round() as u64);
        }
        before += count;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::tests::cluster;
    use super::*;

    #[test]
    fn points_are_the_sum_of_all_nodes_and_outlive_one() {
        let sample = |node, at_s, reads: &[u64]| Sample { node, at_s, reads: reads.to_vec(), ..Sample::default() };
        let told = |now_s, samples: Vec<Sample>| ClusterOverview {
            now_s,
            history: samples.into_iter().map(Arc::new).collect(),
            nodes: [].into(),
            ..cluster()
        };
        let partial = |sample| Sample { is_partial: true, ..sample };
        let mut history = History::default();
        history.learn(&mut told(1005, vec![partial(sample(2, 1000, &[0, 0, 0, 0, 50]))]));
        assert_eq!(history.after(0), [], "its time is not over");
        history.learn(&mut told(1020, vec![sample(1, 1000, &[0, 0, 50]), sample(1, 1010, &[0, 0, 50])]));
        let expected = [Point(1000, 10.0, 0.0, Some(16), None), Point(1010, 5.0, 0.0, Some(4), None)];
        assert_eq!(history.after(0), expected);
        assert_eq!((history.after(1000).len(), history.known_s()), (1, 990));
        history.learn(&mut told(4610, vec![sample(1, 4600, &[])]));
        assert_eq!(history.after(0)[0].0, 1010, "an hour is kept");
    }

    #[test]
    fn a_percentile_lies_in_its_bucket() {
        assert_eq!(percentile_99(&[]), None);
        assert_eq!(percentile_99(&[0, 0, 0, 100]), Some(8));
        assert_eq!(percentile_99(&[0, 0, 0, 98, 0, 0, 0, 2]), Some(96));
    }
}
