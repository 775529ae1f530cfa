//! A million vectors with memory for a quarter of them: what stays resident, and how the cost of a query grows.

use anyhow::{Context, ensure};
use dstore_bench::options;

use super::contender::Contender;
use super::data::{Data, UNFILTERED};
use super::rates::restart_seconds;
use super::resp::{Kind, Store};
use super::sweep::{Curve, Searchers, Speed};
use super::{Settings, attempt};
use crate::search::Results;

pub(super) const ROW: &str = "million";

const RECALL: f64 = 0.95;
/// A query among all vectors should cost at most so many among a tenth.
const GROWTH_TARGET: f64 = 4.0;
const MEMORY_MIB_MIN: usize = 64;
const SWEEPS: usize = 3;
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
    println!("\n{ROW}, {name}: one node with {memory_mib} MiB");
    let mut store = Store::dstore(kind, &all, &["--memory-bytes-max", &format!("{memory_mib}MiB")])?;
    let mut costs_us = LOADS.map(|_| Vec::new());
    for (data, stored) in [(&tenth, None), (&all, Some(&tenth))] {
        store.load(data, stored)?;
        println!("  peak resident memory so far: {:.0} MiB", store.peak_memory_mib());
        for ((load, connections), costs_us) in LOADS.into_iter().zip(&mut costs_us) {
            let Speed { rate, cpu_us } = steady_speed(&mut store, data, connections)?;
            println!("  {load} at recall {RECALL} among {}: {rate:.0} req/s, {cpu_us:.0} CPU us", data.len());
            costs_us.push(cpu_us);
        }
    }
    // `docs/reference/configuration.md` promises this bound.
    let (peak_mib, bound_mib) = (store.peak_memory_mib(), memory_mib as f64 * 1.25 + 128.0);
    println!("  peak resident memory: {peak_mib:.0} MiB; the bound is {bound_mib:.0} MiB");
    results.ratios.push((format!("vectors-million-memory-{name}"), bound_mib / peak_mib));
    for ((load, _), costs_us) in LOADS.into_iter().zip(costs_us) {
        let growth = costs_us[1] / costs_us[0];
        println!("  {load}: {growth:.2} times as much; the target is at most {GROWTH_TARGET}");
        results.ratios.push((format!("vectors-million-{load}-{name}"), GROWTH_TARGET / growth));
    }
    restart_seconds(&mut store, &all)?;
    ensure!(peak_mib <= bound_mib, "the node has exceeded its bound on memory");
    Ok(())
}

/// The median of several sweeps. The first one does not count: it fills the caches, and the last compactions of the load run beside it.
fn steady_speed(store: &mut Store, data: &Data, connections: usize) -> anyhow::Result<Speed> {
    let mut speeds = Vec::new();
    for sweep in 0..=SWEEPS {
        let mut curve = Curve::default();
        Searchers::of(store, data)?.at_most(connections).with_patience().sweep(&mut curve, UNFILTERED, RECALL)?;
        speeds.extend(curve.at(RECALL).filter(|_| sweep > 0));
        store.rest()?;
    }
    speeds.sort_by(|one, other| one.cpu_us.total_cmp(&other.cpu_us));
    speeds.get(SWEEPS / 2).copied().with_context(|| format!("recall stays below {RECALL}"))
}
