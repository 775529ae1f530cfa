//! Recovery from one survivor whose logs end in any phase of splits and merges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dstore_node::offline::{Inventory, Recovery, RecoveryError, Survey, check_log};
use dstore_node::{Entry, LocalDescriptor, SplitMergePhase, USER_RANGE, ranges_in, stored_descriptor};
use dstore_storage::layout::{key, local};
use dstore_storage::{
    self as storage, Engine, EngineError, Log, LogIndex, LogOp, MemoryEngine, MemoryLog, Position, RangeId, WriteOp,
};

use crate::driver::cluster::Cluster;

const FOUNDERS: [(u64, &str); 3] = [(1, "n1:1"), (2, "n2:1"), (3, "n3:1")];
const LETTERS: [&str; 4] = ["a", "i", "m", "q"];
/// For each letter: more keys with a deadline than are moved in one portion.
const EXPIRING: usize = 4;

/// The entries of each range, from the founding on.
type Logs = BTreeMap<RangeId, Vec<storage::Entry>>;

/// A cluster of level 20 after some splits and merges, and the number of entries that range 1 had before them.
fn churned() -> (Cluster, usize) {
    let unsplit = dstore_node::NodeLimits { level_max: dstore_node::LEVEL_MIN, ..crate::driver::limits() };
    let mut cluster = Cluster::with_limits(unsplit, &[], &FOUNDERS);
    cluster.pass(300);
    let client = cluster.connect(1);
    for letter in LETTERS {
        assert_eq!(cluster.request(1, client, &format!("SET {letter} 1")), "+OK");
        for number in 0..EXPIRING {
            assert_eq!(cluster.request(1, client, &format!("SET {letter}{number} 1 EX 1000")), "+OK");
        }
    }
    let before = logs_of(&cluster.machine(1).log)[&USER_RANGE].len();
    for (is_split, cut) in [(true, "h"), (true, "p"), (false, "p"), (true, "l"), (false, "h")] {
        assert_eq!(if is_split { cluster.split(cut) } else { cluster.merge(cut) }.error, "");
    }
    cluster.pass(20);
    assert_eq!(cluster.request(1, client, "SET z last"), "+OK");
    cluster.pass(20);
    (cluster, before)
}

fn logs_of(log: &MemoryLog) -> Logs {
    let all =
        |range| log.entries(range, LogIndex(2), log.status(range).unwrap().last.index.next(), usize::MAX).unwrap();
    log.ranges().into_iter().map(|range| (range, all(range))).collect()
}

/// The disk of a founder that never flushed.
fn disk_with(logs: Logs) -> (Arc<MemoryEngine>, Arc<MemoryLog>) {
    let log = MemoryLog::new();
    for (range, entries) in logs {
        let append = (!entries.is_empty()).then_some(LogOp::Append { range, entries });
        submit(&log, [LogOp::Reset { range, begin: Position::new(1, 1) }].into_iter().chain(append).collect());
    }
    (Arc::new(MemoryEngine::new()), Arc::new(log))
}

fn submit(log: &MemoryLog, ops: Vec<LogOp>) {
    log.submit(ops, Box::new(|result| result.unwrap())).unwrap();
    log.sync();
}

fn shape_in(entry: &storage::Entry) -> Option<LocalDescriptor> {
    LocalDescriptor::from_write_op(Entry::decode(&entry.payload).ok()?.ops.last()?)
}

/// Plans the recovery of one of three founders alone, as node `successor`.
pub(crate) fn plan_alone(
    engine: &MemoryEngine,
    log: &MemoryLog,
    node: u64,
    successor: u64,
) -> Result<(Recovery, Inventory), RecoveryError> {
    let survey = Survey::of(engine, log, node, &[1, 2, 3])?;
    survey.check_alone()?;
    let own = Inventory::of(&survey, successor);
    Ok((Recovery::plan(std::slice::from_ref(&own))?, own))
}

/// Recovers, after a first attempt that is interrupted behind so many batches. Checks the new cluster, and returns its value of `z`.
fn recover(
    cluster: &mut Cluster,
    (engine, log): (Arc<MemoryEngine>, Arc<MemoryLog>),
    mut batches: usize,
) -> Result<String, RecoveryError> {
    let (recovery, own) = plan_alone(&engine, &log, 1, 8)?;
    let _interrupted = recovery.carry_out((&own, &[1, 2, 3]), &*engine, &*log, &mut |batch| {
        batches = batches.checked_sub(1).ok_or(EngineError::Busy("the power is gone".to_owned()))?;
        engine.write(batch)
    });
    let (recovery, own) = plan_alone(&engine, &log, 1, 9).unwrap();
    assert!(!recovery.tears_transactions() && recovery.lost().is_empty());
    submit(&log, recovery.carry_out((&own, &[1, 2, 3]), &*engine, &*log, &mut |batch| engine.write(batch)).unwrap());
    check_log(&*engine, &*log).unwrap();
    assert_eq!(BTreeSet::from_iter(log.ranges()), ranges_in(&*engine).unwrap());
    cluster.machines.clear();
    cluster.boot(9, "n9:1", &[(9, "n9:1")], (engine.clone(), log), 1);
    cluster.pass(150);
    let client = cluster.connect(9);
    let last = cluster.request(9, client, "GETDEL z");
    assert_eq!(cluster.request(9, client, "DBSIZE"), format!(":{}", LETTERS.len() * (1 + EXPIRING)));
    for cut in ["h", "l", "p"] {
        assert_eq!((cluster.split(cut).error, cluster.merge(cut).error), (String::new(), String::new()), "{cut}");
    }
    assert_eq!(cluster.split("k").error, "");
    assert_eq!(cluster.request(9, client, "MSETNX b 2 r 2"), ":1");
    cluster.now.wall_us += 1_000_000_000;
    cluster.now.mono = cluster.now.mono + std::time::Duration::from_secs(1000);
    cluster.pass(200);
    assert_eq!(cluster.request(9, client, "DBSIZE"), format!(":{}", LETTERS.len() + 2), "the others are swept");
    cluster.machine(9).node.write_back_all().unwrap();
    let shapes =
        ranges_in(&*engine).unwrap().into_iter().filter_map(|range| stored_descriptor(&*engine, range).unwrap());
    assert_eq!(shapes.map(|shape| shape.phase.is_none()).collect::<Vec<_>>(), [true; 3]);
    Ok(last)
}

#[test]
fn wherever_the_log_of_one_range_ends_the_survivor_works_or_is_refused() {
    let (mut cluster, before) = churned();
    let (whole, now) = (logs_of(&cluster.machine(1).log), cluster.now);
    let (mut recovered, mut refused) = (0, 0);
    for (&range, entries) in &whole {
        for length in if range == USER_RANGE { before } else { 0 }..entries.len() {
            let mut logs = whole.clone();
            logs.get_mut(&range).unwrap().truncate(length);
            // Other ranges get a log only behind the first split.
            if logs[&USER_RANGE].iter().all(|entry| shape_in(entry).is_none()) {
                logs.retain(|range, _| *range <= USER_RANGE);
            }
            let has_seal = |entries: &[storage::Entry]| {
                entries.iter().filter_map(shape_in).any(|shape| shape.is_frozen_for_merge())
            };
            let lacks_seal = has_seal(entries) && !has_seal(&logs[&range]);
            cluster.now = now;
            match recover(&mut cluster, disk_with(logs), 3 * length) {
                Ok(_) if !lacks_seal => recovered += 1,
                Err(RecoveryError::Merge { right, .. }) if lacks_seal && right == range => refused += 1,
                other => panic!("range {range} with {length} entries: {other:?}"),
            }
        }
    }
    assert!(recovered > 30 && refused > 5, "{recovered} and {refused}");
}

#[test]
fn a_survivor_keeps_everything_however_much_of_its_data_is_lost() {
    for seed in 0..12 {
        let (mut cluster, _) = churned();
        let machine = cluster.machines.remove(&1).unwrap();
        machine.engine.lose_power(seed);
        check_log(&*machine.engine, &*machine.log).unwrap();
        let last = recover(&mut cluster, (machine.engine, machine.log), 7 * seed as usize);
        assert_eq!(last.unwrap(), "$4 last", "seed {seed}");
    }
}

#[test]
fn an_uncommitted_merge_is_dropped_if_the_right_range_has_gone_on() {
    let (mut cluster, _) = churned();
    let mut logs = logs_of(&cluster.machine(1).log);
    let absorbed = |(at, entry)| match shape_in(entry)?.phase {
        Some(SplitMergePhase::Absorbed(absorbed)) => Some((at, RangeId(absorbed.range))),
        _ => None,
    };
    let (at, right) = logs[&USER_RANGE].iter().enumerate().find_map(absorbed).unwrap();
    let (plan, ready) = (shape_in(&logs[&USER_RANGE][at]).unwrap().generation, logs[&right].last().unwrap().clone());
    let opened = LocalDescriptor { generation: plan, phase: None, ..shape_in(&ready).unwrap() };
    let put = |key, value| WriteOp::Put { key, value };
    let stamp = Entry::decode(&logs[&USER_RANGE][at].payload).unwrap().stamp;
    let value = dstore_storage::layout::head::Head::string(stamp.as_u64(), None).encode(b"kept");
    let ops = vec![put(key::encode(0, b"i"), value), put(local::span_key(right), opened.encode())];
    let payload = Entry { stamp, last_stamp: stamp, ops }.encode();
    logs.get_mut(&right).unwrap().push(storage::Entry { index: ready.index.next(), payload, ..ready });
    // With entries behind it, it was committed.
    assert!(matches!(recover(&mut cluster, disk_with(logs.clone()), 0), Err(RecoveryError::Merge { .. })));
    logs.get_mut(&USER_RANGE).unwrap().truncate(at + 1);
    recover(&mut cluster, disk_with(logs), usize::MAX).unwrap();
    let client = cluster.connect(9);
    assert_eq!(cluster.request(9, client, "GET i"), "$4 kept");
}
