//! Each check of the simulator catches its planted bug: a simulator that finds nothing may be one that cannot.
//!
//! It needs the feature `planted`. `planted.txt` has a seed for each bug at which its check catches it. A change of the core's behaviour
//! changes the course of seeds, so the test goes on to the next ones if it must. `make sim-renew` records the seeds that it finds.
//! `SIM_BUGS=Name,Name` hunts only those bugs, and `DSTORE_SEED=n` begins at that seed.

#![cfg(feature = "planted")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

use dstore_sim::hunt::Hunt;
use dstore_sim::narrow::Narrow;
use dstore_sim::options::Options;
use dstore_sim::planted::Bug;
use dstore_sim::run::note_panic;

/// The system's allocator takes a tenth of a seed's time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Seeds within which each bug has to be caught: several times what the rarest takes on average.
const SEEDS_MAX: u64 = 60;

const RECORD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/planted.txt");

/// The recorded seed of each bug, by its name.
type Seeds = BTreeMap<String, u64>;

fn read_record() -> Seeds {
    let seed_of = |line: &str| {
        let mut words = line.split_whitespace();
        (words.next().unwrap().to_owned(), words.next().unwrap().parse().unwrap())
    };
    std::fs::read_to_string(RECORD).unwrap().lines().map(seed_of).collect()
}

/// A line for each bug that has a seed: its name, the seed, and the words of its check.
fn record_text(seeds: &Seeds) -> String {
    let line = |bug: Bug| {
        let name = format!("{bug:?}");
        seeds.get(&name).map(|seed| format!("{name:<26} {seed:>4}  {}\n", bug.check()))
    };
    Bug::all().filter_map(line).collect()
}

#[test]
#[allow(clippy::disallowed_methods)]
fn every_planted_bug_is_caught_by_its_check() {
    let chosen_seed = std::env::var("DSTORE_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    let chosen_bugs = std::env::var("SIM_BUGS").unwrap_or_default();
    let is_chosen = |bug: &Bug| chosen_bugs.is_empty() || chosen_bugs.split(',').any(|name| name == format!("{bug:?}"));
    let renews = std::env::var_os("SIM_RENEW").is_some();
    let options = Options { seed: 0, trace: false, epoch: Instant::now(), narrow: Narrow::default(), planted: None };
    let (bugs, seeds) = (Mutex::new(Bug::all().filter(is_chosen)), Mutex::new(read_record()));
    let escaped = Mutex::new(Vec::new());
    let next = || bugs.lock().unwrap().next();
    let hunt_all = || {
        while let Some(bug) = next() {
            let name = format!("{bug:?}");
            let first = chosen_seed.or(seeds.lock().unwrap().get(&name).copied()).unwrap_or(1);
            let Hunt { caught, others } = bug.hunt(&options, first..first + SEEDS_MAX);
            let Some((seed, report)) = caught else {
                let instead = format!("{} seeds failed otherwise, first with {:?}", others.len(), others.first());
                escaped.lock().unwrap().push(format!("{name}: no \"{}\" from seed {first} on; {instead}", bug.check()));
                continue;
            };
            println!("{name}: caught after {} seeds: {report}", seed - first + 1);
            if renews {
                // Written at once, so that an interrupted renewal keeps what it has found.
                let mut seeds = seeds.lock().unwrap();
                seeds.insert(name, seed);
                std::fs::write(RECORD, record_text(&seeds)).unwrap();
            }
        }
    };
    std::panic::set_hook(Box::new(note_panic));
    // Each thread hunts a bug of its own: most are caught at their first seed.
    let jobs = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| (0..jobs).for_each(|_| _ = scope.spawn(hunt_all)));
    drop(std::panic::take_hook());
    let escaped = escaped.into_inner().unwrap();
    assert!(escaped.is_empty(), "not caught within {SEEDS_MAX} seeds:\n{}", escaped.join("\n"));
    let seeds = read_record();
    let is_current =
        seeds.len() == Bug::all().count() && std::fs::read_to_string(RECORD).unwrap() == record_text(&seeds);
    assert!(is_current, "planted.txt names other bugs or checks: run `make sim-renew`");
}

#[test]
fn no_two_bugs_share_a_check() {
    for (bug, other) in Bug::all().flat_map(|bug| Bug::all().map(move |other| (bug, other))) {
        assert!(bug == other || !bug.check().contains(other.check()), "{bug:?} and {other:?}");
    }
}

/// Appends the text of all Rust files below `dir`.
fn read_sources(dir: &Path, text: &mut String) {
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            read_sources(&path, text);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            *text += &std::fs::read_to_string(path).unwrap();
        }
    }
}

#[test]
fn each_bug_is_one_condition() {
    let (root, mut text) = (Path::new(env!("CARGO_MANIFEST_DIR")), String::new());
    ["../../crates", "src"].into_iter().for_each(|dir| read_sources(&root.join(dir), &mut text));
    for bug in Bug::all() {
        let end = format!(", {bug:?})");
        let sites = text.lines().filter(|line| line.contains("planted!(") && line.contains(&end));
        assert_eq!(sites.count(), 1, "sites of {bug:?}");
    }
}
