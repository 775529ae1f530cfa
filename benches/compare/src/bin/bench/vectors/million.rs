//! A million vectors with memory for a quarter of them: what stays resident, and how the cost of a query grows.

use anyhow::{Context, ensure};
use dstore_bench::{middle, options};

use super::contender::Contender;
use super::data::{Data, UNFILTERED};
use super::rates::restart_seconds;
use super::resp::{Kind, Store};
use super::sweep::{Curve, Searchers};
use super::{Settings, attempt};
use crate::search::Results;

pub(super) const ROW: &str = "million";

const RECALL: f64 = 0.95;
/// A query among all vectors should cost at most so many among a tenth.
const GROWTH_TARGET: f64 = 4.0;
const MEMORY_MIB_MIN: usize = 64;
const SWEEPS: usize = 5;
/// The name of a ratio, and its most connections. A small search runs on the loop if it is alone, and on a thread beside others.
const LOADS: [(&str, usize); 2] = [("cost", usize::MAX), ("cost-alone", 1)];

/// It takes minutes, so only the first contender runs.
pub(super) fn run(settings: &Settings, results: &mut Results) {
    if let Some((name, kind)) = settings.ours().next().filter(|_| settings.rows.contains(&ROW)) {
        attempt(ROW, results, |results| measure(name, kind, results));
    }
}

fn measure(name: &str, kind: Kind, results: &mut Results) -> anyhow::Result<()> {
    let keys = options::number("KEYS", 1_000_000)?;
    let (tenth, all) = (Data::load("derived", keys / 10)?, Data::load("derived", keys)?);
    let memory_mib = MEMORY_MIB_MIN.max((all.len() * all.vector_bytes() / 4) >> 20);
    println!("\n{ROW}, {name}: a node with {memory_mib} MiB for each size");
    let (mut small, mut large) = (Loaded::new(kind, &tenth, memory_mib)?, Loaded::new(kind, &tenth, memory_mib)?);
    // The large node searches before it grows, so that its peak of memory includes cached segments.
    large.cost_us(usize::MAX)?;
    large.grow(&all)?;
    for (load, connections) in LOADS {
        // The sizes take turns, since the machine's speed drifts. The first turn only fills the caches.
        let turns = (0..=SWEEPS).map(|_| Ok([small.cost_us(connections)?, large.cost_us(connections)?]));
        let turns = turns.collect::<anyhow::Result<Vec<_>>>()?.split_off(1);
        let [small_us, large_us] = [0, 1].map(|size| middle(&Vec::from_iter(turns.iter().map(|turn| turn[size]))));
        let (growth, each) = (large_us / small_us, Vec::from_iter(turns.iter().map(|[small, large]| large / small)));
        println!("  {load} at recall {RECALL}: {small_us:.0} and {large_us:.0} CPU us; the turns have {each:.2?}");
        println!("  {load}: {growth:.2} times as much; the target is at most {GROWTH_TARGET}");
        results.ratios.push((format!("vectors-million-{load}-{name}"), GROWTH_TARGET / growth));
    }
    // `docs/reference/configuration.md` promises this bound.
    let (peak_mib, bound_mib) = (large.store.peak_memory_mib(), memory_mib as f64 * 1.25 + 128.0);
    println!("  peak resident memory: {peak_mib:.0} MiB; the bound is {bound_mib:.0} MiB");
    results.ratios.push((format!("vectors-million-memory-{name}"), bound_mib / peak_mib));
    restart_seconds(&mut large.store, &all)?;
    ensure!(peak_mib <= bound_mib, "the node has exceeded its bound on memory");
    Ok(())
}

/// A node with its vectors.
struct Loaded<'a> {
    store: Store,
    data: &'a Data,
}

impl<'a> Loaded<'a> {
    fn new(kind: Kind, data: &'a Data, memory_mib: usize) -> anyhow::Result<Loaded<'a>> {
        let mut store = Store::dstore(kind, data, &["--memory-bytes-max", &format!("{memory_mib}MiB")])?;
        store.load(data, None)?;
        Ok(Loaded { store, data })
    }

    fn grow(&mut self, data: &'a Data) -> anyhow::Result<()> {
        self.store.load(data, Some(std::mem::replace(&mut self.data, data))).map(drop)
    }

    /// The processor time of a query at [`RECALL`], from one sweep.
    fn cost_us(&mut self, connections: usize) -> anyhow::Result<f64> {
        println!("  among {}; {}", self.data.len(), self.store.describe_index()?);
        let (mut curve, searchers) = (Curve::default(), Searchers::of(&mut self.store, self.data)?);
        searchers.at_most(connections).with_patience().sweep(&mut curve, UNFILTERED, RECALL)?;
        Ok(curve.at(RECALL).with_context(|| format!("recall stays below {RECALL}"))?.cpu_us)
    }
}
