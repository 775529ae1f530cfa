//! [`Data`]: vectors, queries and exact answers, as `vectors.py` makes them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Stdio;

use anyhow::ensure;

use crate::search::script;

/// The K of every search.
pub(super) const NEAREST: usize = 10;
const QUERIES: usize = 2000;

/// A filter is named by the percentage that it keeps: the vectors whose [`bucket`] is below it.
pub(super) const FILTERS: [usize; 3] = [UNFILTERED, 50, 1];
pub(super) const UNFILTERED: usize = 100;

pub(super) fn bucket(number: usize) -> usize {
    number % 100
}

/// All vectors have length 1, and consist of little-endian 32-bit floats.
pub(super) struct Data {
    vectors: Vec<u8>,
    queries: Vec<u8>,
    /// For each filter and judged query, the numbers of the nearest vectors and of all that tie with the last.
    nearest: BTreeMap<usize, Vec<BTreeSet<usize>>>,
}

impl Data {
    pub(super) fn load(name: &str, vectors_max: usize) -> anyhow::Result<Data> {
        let mut command = script("vector-bench");
        let output = command.args(["data", name, &vectors_max.to_string()]).stderr(Stdio::inherit()).output()?;
        ensure!(output.status.success(), "scripts/vector-bench has failed");
        let directory = Path::new(str::from_utf8(&output.stdout)?.trim_end());
        let mut nearest = BTreeMap::new();
        for percent in FILTERS {
            let text = std::fs::read_to_string(directory.join(format!("nearest-{percent}.txt")))?;
            let answers = text.lines().map(|line| line.split(' ').map(str::parse).collect());
            nearest.insert(percent, answers.collect::<Result<_, _>>()?);
        }
        let read = |file| std::fs::read(directory.join(file));
        Ok(Data { vectors: read("vectors.f32")?, queries: read("queries.f32")?, nearest })
    }

    pub(super) fn len(&self) -> usize {
        self.vectors.len() / self.vector_bytes()
    }

    pub(super) fn vector_bytes(&self) -> usize {
        self.queries.len() / QUERIES
    }

    pub(super) fn dimensions(&self) -> usize {
        self.vector_bytes() / size_of::<f32>()
    }

    pub(super) fn vector(&self, number: usize) -> &[u8] {
        &self.vectors[number * self.vector_bytes()..][..self.vector_bytes()]
    }

    /// The numbers of the vectors that `stored` lacks, or has with another value.
    pub(super) fn changes_from(&self, stored: Option<&Data>) -> Vec<usize> {
        let is_stored = |number| stored.is_some_and(|it| number < it.len() && it.vector(number) == self.vector(number));
        (0..self.len()).filter(|number| !is_stored(*number)).collect()
    }

    pub(super) fn queries(&self) -> impl Iterator<Item = &[u8]> {
        self.queries.chunks(self.vector_bytes())
    }

    /// The right results of the first queries. Further queries are only timed.
    pub(super) fn answers(&self, percent: usize) -> &[BTreeSet<usize>] {
        &self.nearest[&percent]
    }
}
