//! Every planted bug is caught, each within a bound of its own: a simulator that finds nothing may be one that cannot.
//!
//! It needs the feature `planted`. `DSTORE_SEED=n` begins with another seed. A change of the core's behaviour changes the course of
//! seeds. Then `make sim-renew` looks for those that catch the bugs now, and writes them to `planted.txt`.

#![cfg(feature = "planted")]

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Instant;

use dstore_sim::fleet::hunt;
use dstore_sim::narrow::Narrow;
use dstore_sim::planted::Bug;
use dstore_sim::run::{Options, note_panic};

/// The system's allocator takes a tenth of a seed's time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Seeds within which each bug has to be caught: many times what it takes on average.
const SEEDS_MAX: u64 = 6000;

/// The same from a recorded seed. A search for a new one can take an hour, and nobody should wait for that without asking for it.
const SEEDS_NEAR_MAX: u64 = 100;

/// A seed at which, or soon after, a bug that hides is caught, so that not everybody waits for it. When the simulator changes, other
/// seeds do, and this is a beginning like any other.
fn near(bug: Bug) -> u64 {
    let name = format!("{bug:?} ");
    include_str!("planted.txt").lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap_or(1)
}

#[test]
#[allow(clippy::disallowed_methods)]
fn every_planted_bug_is_caught() {
    let seed = std::env::var("DSTORE_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let chosen = std::env::var_os("DSTORE_SEED").is_some();
    let renews = std::env::var_os("SIM_RENEW").is_some();
    let seeds_max = if chosen || renews { SEEDS_MAX } else { SEEDS_NEAR_MAX };
    println!("DSTORE_SEED={seed}");
    let options = Options { seed, trace: false, epoch: Instant::now(), narrow: Narrow::default(), planted: None };
    let jobs = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (bugs, escaped) = (Mutex::new(Bug::all()), Mutex::new(Vec::new()));
    let caught = Mutex::new(BTreeSet::new());
    let next = || bugs.lock().unwrap().next();
    let hunt_all = || {
        while let Some(bug) = next() {
            let seed = if chosen { seed } else { near(bug) };
            match hunt(&Options { seed, planted: Some(bug), ..options.clone() }, seeds_max, 1) {
                Some((seeds, outcome)) => {
                    let text = outcome.failures[0].lines().next().unwrap_or_default();
                    println!("{bug:?}: caught after {seeds} seeds: {text}");
                    caught.lock().unwrap().insert(format!("{bug:?} {}\n", seed + seeds - 1));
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
    if renews {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/planted.txt");
        std::fs::write(path, String::from_iter(caught.into_inner().unwrap())).unwrap();
    }
    assert!(escaped.is_empty(), "not caught within {seeds_max} seeds: {escaped:?}; `make sim-renew` searches on");
}
