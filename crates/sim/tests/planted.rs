//! Every planted bug is caught, each within a bound of its own: a simulator that finds nothing may be one that cannot.
//!
//! Needs the feature: `cargo test --release -p dstore-sim --features planted --test planted`. `DSTORE_SEED=n` begins with another
//! seed.

#![cfg(feature = "planted")]

use std::sync::Mutex;
use std::time::Instant;

use dstore_node::Planted;
use dstore_sim::fleet::hunt;
use dstore_sim::narrow::Narrow;
use dstore_sim::planted::Bug;
use dstore_sim::run::{Options, note_panic};

/// Seeds within which each bug has to be caught: many times what it takes on average.
const SEEDS_MAX: u64 = 6000;

/// A seed at which, or soon after, a bug that hides is caught, so that not everybody waits for it. When the simulator changes, other
/// seeds do, and this is a beginning like any other.
fn near(bug: Bug) -> u64 {
    let Bug::Core(bug) = bug else { return 1 };
    match bug {
        Planted::IgnoreFailedSync => 725,
        Planted::SameIdOnNewDisk => 493,
        Planted::RetryCommitted => 418,
        Planted::CallUnfetchedNotExecuted => 394,
        Planted::BelieveGreetings => 385,
        Planted::LoseLateCounts => 376,
        Planted::SkipReadLocks => 310,
        Planted::PrepareBehindFence => 297,
        Planted::HearStrangers => 278,
        Planted::TrustAnyKey => 172,
        Planted::TrustRottenBlock => 167,
        Planted::ReadByOldClock => 159,
        Planted::WarmUpOutdated => 153,
        Planted::TrustOwnClock => 131,
        Planted::ReuseNumbers => 121,
        Planted::LetGoUnwritten | Planted::LeaveAtOnce => 98,
        Planted::WatchMissesExpiry => 94,
        Planted::ExpiredByClockAlone | Planted::TrustEndedHold => 57,
        Planted::SweepLiving => 53,
        Planted::ReadUncommitted => 50,
        Planted::DropSnapshotWish => 48,
        Planted::ReadWithoutLease | Planted::KeepCoverage => 45,
        Planted::LoseStaged => 43,
        Planted::TrustTornFrame => 37,
        Planted::LogBeforeData => 33,
        Planted::IgnoreLocks => 32,
        Planted::AcceptStale => 31,
        Planted::KeepOverlay => 27,
        Planted::MissChangesMeanwhile => 24,
        Planted::CallUncertainNotExecuted => 23,
        Planted::ServeAgain => 18,
        Planted::StaleIncrement | Planted::WatchAhead => 17,
        Planted::OrphansUnnamed | Planted::KeepHalfBlock => 13,
        Planted::MissDeletedRange => 10,
        Planted::RecoveryAborts | Planted::ForgetPrepared => 9,
        Planted::SplitBlock | Planted::ForgetAtFinish => 8,
        Planted::LoseMembers | Planted::AnswerWithoutGathered | Planted::KeepDeadline => 6,
        _ => 1,
    }
}

#[test]
#[allow(clippy::disallowed_methods)]
fn every_planted_bug_is_caught() {
    let seed = std::env::var("DSTORE_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let chosen = std::env::var_os("DSTORE_SEED").is_some();
    println!("DSTORE_SEED={seed}");
    let options = Options { seed, trace: false, epoch: Instant::now(), narrow: Narrow::default(), planted: None };
    let jobs = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (bugs, escaped) = (Mutex::new(Bug::all()), Mutex::new(Vec::new()));
    let next = || bugs.lock().unwrap().next();
    let hunt_all = || {
        while let Some(bug) = next() {
            let seed = if chosen { seed } else { near(bug) };
            match hunt(&Options { seed, planted: Some(bug), ..options.clone() }, SEEDS_MAX, 1) {
                Some((seeds, outcome)) => {
                    let text = outcome.failures[0].lines().next().unwrap_or_default();
                    println!("{bug:?}: caught after {seeds} seeds: {text}");
                }
                None => escaped.lock().unwrap().push(bug),
            }
        }
    };
    std::panic::set_hook(Box::new(note_panic));
    // Each thread hunts a bug of its own: most are caught at their first seed.
    std::thread::scope(|scope| (0..jobs).for_each(|_| _ = scope.spawn(hunt_all)));
    let escaped = escaped.into_inner().unwrap();
    drop(std::panic::take_hook());
    assert!(escaped.is_empty(), "not caught within {SEEDS_MAX} seeds from {seed}: {escaped:?}");
}
