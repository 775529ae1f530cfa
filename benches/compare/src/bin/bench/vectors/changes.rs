//! Recall at a fixed EF after vectors were replaced, and while ranges split, merge and move.

use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_bench::options;
use dstore_testkit::cluster::Plan;
use dstore_testkit::process::STEADY;
use dstore_testkit::ranges::Churn;
use dstore_testkit::spread;

use super::contender::Contender;
use super::data::{Data, UNFILTERED};
use super::resp::{Kind, Store, Vectors};
use super::sweep::{Curve, Point, Searchers};
use super::{Settings, attempt};
use crate::contender::UNPRIVILEGED;
use crate::search::Results;
use crate::search::corpus::key;

const REPLACED: &str = "replaced";
const CHURN: &str = "churn";
pub(super) const ROWS: [&str; 2] = [REPLACED, CHURN];

/// The other half of the descriptions replaces these.
const VECTORS: usize = 30_000;
/// The EF is the first that reaches this recall on the initial vectors.
const RECALL: f64 = 0.95;
const LOSS_MAX: f64 = 0.02;
/// Searches go on for so many changes of ranges, or for this time.
const CHANGES: usize = 12;
const CHURN_TIME_MAX: Duration = Duration::from_secs(15);

/// A contender's result with the initial vectors on one node.
struct Baseline {
    name: &'static str,
    kind: Kind,
    data: Data,
    point: Point,
}

pub(super) fn run(settings: &Settings, results: &mut Results) {
    for (name, kind) in settings.ours().filter(|_| ROWS.iter().any(|row| settings.rows.contains(row))) {
        attempt(&format!("initial, {name}"), results, |results| {
            println!("\ninitial, {name}");
            let (data, mut curve) = (load("initial")?, Curve::default());
            let mut store = Store::dstore(kind, &data, &[])?;
            store.load(&data, None)?;
            Searchers::of(&mut store, &data)?.sweep(&mut curve, UNFILTERED, RECALL)?;
            let baseline = Baseline { name, kind, data, point: curve.0.pop().expect("a sweep has a point") };
            if settings.rows.contains(&REPLACED) {
                attempt(&format!("{REPLACED}, {name}"), results, |results| baseline.replace(store, results));
            }
            if settings.rows.contains(&CHURN) {
                attempt(&format!("{CHURN}, {name}"), results, |results| baseline.churn(results));
            }
            Ok(())
        });
    }
}

fn load(stage: &str) -> anyhow::Result<Data> {
    Data::load(stage, options::number("VECTORS", VECTORS)?.min(VECTORS))
}

impl Baseline {
    fn judge(&self, stage: &str, recall: f64, results: &mut Results) {
        let (name, before) = (self.name, self.point.recall);
        let line = format!("{stage}, {name}: recall {recall:.3} at EF {}, from {before:.3}", self.point.effort());
        println!("{line}");
        results.ratios.push((format!("vectors-{stage}-{name}"), recall / before));
        results.faults.extend((before - recall > LOSS_MAX).then_some(line));
    }

    fn replace(&self, mut store: Store, results: &mut Results) -> anyhow::Result<()> {
        let recall_after = |store: &mut Store, data: &Data, stored: Option<&Data>| {
            store.load(data, stored)?;
            anyhow::Ok(Searchers::of(store, data)?.measure(self.point.search)?.recall)
        };
        let (replaced, drifted) = (load(REPLACED)?, load("drifted")?);
        self.judge(REPLACED, recall_after(&mut store, &replaced, Some(&self.data))?, results);
        self.judge("drifted", recall_after(&mut store, &drifted, Some(&replaced))?, results);
        // The new topics may be easier or harder to search in themselves.
        store = Store::dstore(self.kind, &drifted, &[])?;
        let recall = recall_after(&mut store, &drifted, None)?;
        println!("the drifted vectors on a new node: recall {recall:.3}");
        Ok(())
    }

    fn churn(&self, results: &mut Results) -> anyhow::Result<()> {
        let flags = [&UNPRIVILEGED[..], &STEADY, &["--memory-bytes-max", "1GiB"]].concat();
        let cluster = spread::start(Plan::new("bench-vectors").nodes(6).flags(&flags), &key(self.data.len() / 2));
        let (vectors, numbers) = (Vectors::of_cluster(&cluster, self.kind, &self.data)?, self.data.changes_from(None));
        // Churn cuts at keys that exist, so some are written first.
        let (first, others): (Vec<usize>, Vec<usize>) = numbers.iter().partition(|number| number.is_multiple_of(20));
        vectors.write(&self.data, &first)?;
        let churn = Churn::with_moves(&cluster.addresses(cluster.nodes()), cluster.scratch());
        vectors.write(&self.data, &others)?;
        println!("  six nodes; {} changes of ranges during the load", churn.wait_for_changes(0));
        let pids = cluster.nodes().map(|node| cluster.pid(node)).collect();
        let mut searchers = Searchers::of_cluster(&vectors, pids, &self.data)?;
        let (begun, mut changes, mut worst) = (Instant::now(), 0, 1f64);
        while changes < CHANGES && begun.elapsed() < CHURN_TIME_MAX {
            worst = worst.min(searchers.measure(self.point.search)?.recall);
            changes += churn.wait_for_changes(0);
        }
        println!("  {changes} changes of ranges during the searches; the worst pass counts");
        self.judge(CHURN, worst, results);
        ensure!(changes > 0, "no range has changed");
        Ok(())
    }
}
