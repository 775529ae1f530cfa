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
    let mut speeds = Vec::new();
    for (data, stored) in [(&tenth, None), (&all, Some(&tenth))] {
        store.load(data, stored)?;
        println!("  peak resident memory so far: {:.0} MiB", store.peak_memory_mib());
        speeds.push(steady_speed(&mut store, data)?.inspect(|speed| {
            println!("  recall {RECALL} among {}: {:.0} req/s, {:.0} CPU us", data.len(), speed.rate, speed.cpu_us);
        }));
    }
    // `docs/reference/configuration.md` promises this bound.
    let (peak_mib, bound_mib) = (store.peak_memory_mib(), memory_mib as f64 * 1.25 + 128.0);
    println!("  peak resident memory: {peak_mib:.0} MiB; the bound is {bound_mib:.0} MiB");
    results.ratios.push((format!("vectors-million-memory-{name}"), bound_mib / peak_mib));
    let (small, large) = speeds[0].zip(speeds[1]).with_context(|| format!("recall stays below {RECALL}"))?;
    let growth = large.cpu_us / small.cpu_us;
    println!("  a query costs {growth:.2} times as much; the target is at most {GROWTH_TARGET}");
    results.ratios.push((format!("vectors-million-cost-{name}"), GROWTH_TARGET / growth));
    restart_seconds(&mut store, &all)?;
    ensure!(peak_mib <= bound_mib, "the node has exceeded its bound on memory");
    Ok(())
}

/// The median of several sweeps. The first one does not count: it fills the caches, and the last compactions of the load run beside it.
fn steady_speed(store: &mut Store, data: &Data) -> anyhow::Result<Option<Speed>> {
    let mut speeds = Vec::new();
    for sweep in 0..=SWEEPS {
        let mut curve = Curve::default();
        Searchers::of(store, data)?.with_patience().sweep(&mut curve, UNFILTERED, RECALL)?;
        speeds.extend(curve.at(RECALL).filter(|_| sweep > 0));
        store.rest()?;
    }
    speeds.sort_by(|one, other| one.cpu_us.total_cmp(&other.cpu_us));
    Ok(speeds.get(SWEEPS / 2).copied())
}
