//! A random explorer: runs a cluster under faults that a seed determines.
//!
//! Three to seven nodes. Messages are lost, duplicated, delayed and reordered; links are cut; nodes are paused while
//! their clocks continue; crashes lose what was not durable and tear the current write; clocks run at different rates
//! within the bound; disks complete late. There are proposals, reads, membership changes, leadership transfers and
//! snapshots. After *every* step the [`Oracle`](super::oracle::Oracle) checks the node that was active. In the end all
//! faults are repaired, and the cluster must agree and commit again.
//!
//! `RAFT_EXPLORER_SEEDS` (a count, or `from..to`) and `RAFT_EXPLORER_STEPS` control how much is explored;
//! `RAFT_EXPLORER_TRACE=1` prints the steps of a single seed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::world::World;
use crate::planted::Bug;

/// The result of a run.
struct Report {
    steps: u64,
    reads: u64,
    commit: u64,
    failure: Option<String>,
}

fn explore(seed: u64, steps: u64, bug: Option<Bug>, trace: bool) -> (Report, Option<Vec<String>>) {
    let mut world = World::new(seed, bug, trace);
    let mut done = 0;
    let verdict = catch_unwind(AssertUnwindSafe(|| {
        for i in 0..world.hosts.len() {
            world.pump(i)?;
        }
        while done < steps {
            done += 1;
            world.step()?;
        }
        world.heal()
    }));
    let failure = match verdict {
        Ok(Ok(())) => None,
        Ok(Err(what)) => Some(what),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or(panic.downcast_ref::<&str>().map(|s| s.to_string())).unwrap_or_default();
            Some(format!("an assertion of the core: {text}"))
        }
    };
    let commit = world.oracle.commit().0;
    (Report { steps: done, reads: world.oracle.reads_answered, commit, failure }, world.trace)
}

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |v| v.parse().unwrap_or_else(|e| panic!("{name}={v}: {e}")))
}

fn seeds(default: u64) -> std::ops::Range<u64> {
    let Ok(v) = std::env::var("RAFT_EXPLORER_SEEDS") else { return 0..default };
    match v.split_once("..") {
        Some((from, to)) => from.parse().unwrap()..to.parse().unwrap(),
        None => 0..v.parse().unwrap(),
    }
}

#[test]
#[allow(clippy::disallowed_methods)] // to tell how fast it was
fn no_seed_breaks_a_promise() {
    let (seeds, steps) = (seeds(2000), number("RAFT_EXPLORER_STEPS", 2000));
    let count = seeds.end - seeds.start;
    let began = std::time::Instant::now();
    let (mut reads, mut commits) = (0, 0);
    for seed in seeds {
        let trace = std::env::var_os("RAFT_EXPLORER_TRACE").is_some();
        let (mut report, mut story) = explore(seed, steps, None, trace);
        if report.failure.is_some() && story.is_none() {
            (report, story) = explore(seed, steps, None, true);
        }
        if let Some(failure) = &report.failure {
            let story = story.unwrap_or_default();
            story[story.len().saturating_sub(150)..].iter().for_each(|line| println!("{line}"));
            panic!("seed {seed}, step {}: {failure}\nreplay: RAFT_EXPLORER_SEEDS={seed}..{}", report.steps, seed + 1);
        }
        if let Some(story) = story {
            story.iter().for_each(|line| println!("{line}"));
        }
        reads += report.reads;
        commits += report.commit;
    }
    let rate = count as f64 / began.elapsed().as_secs_f64();
    println!("{count} seeds of {steps} steps, {rate:.0} seeds/s; {commits} entries committed, {reads} reads answered");
    assert!(count < 50 || (commits > count * 10 && reads > count), "the explorer should get somewhere");
}

/// Every planted bug must be detected. Prints how each was found.
#[test]
fn every_planted_bug_is_caught() {
    let steps = number("RAFT_EXPLORER_STEPS", 2000);
    let limit = 30_000;
    silence_expected_panics();
    println!("| broken rule | caught by seed | step | how |\n|---|---|---|---|");
    let mut missed = Vec::new();
    for bug in Bug::ALL {
        let caught = (0..limit).find_map(|seed| {
            let (report, _) = explore(seed, steps, Some(bug), false);
            report.failure.map(|how| (seed, report.steps, how))
        });
        match caught {
            Some((seed, step, how)) => {
                let how = how.lines().next().unwrap_or_default().replace('|', "/");
                println!("| `{bug:?}` | {} | {step} | {how} |", seed + 1);
            }
            None => missed.push(bug),
        }
    }
    SILENT.set(false);
    assert!(missed.is_empty(), "not caught in {limit} seeds: {missed:?}");
}

thread_local! {
    static SILENT: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Assertions in the core detect some planted bugs; hide their panic messages.
fn silence_expected_panics() {
    SILENT.set(true);
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !SILENT.get() {
            usual(info);
        }
    }));
}
