//! A slice of the simulation, the same in every test run, and that a seed repeats to the last message. Fresh seeds belong to
//! `make sim`. No test names a seed, since any change of the code changes its course: a test asks for the features that it needs.
//!
//! `DSTORE_SEED=n` begins with another seed, `SIM_SEEDS=n` runs that many without cuts, `SIM_CUT_SEEDS=n` that many with cuts,
//! `SIM_CHURN_SEEDS=n` that many with splits and merges, `SIM_MOVE_SEEDS=n` that many with moves.

use std::time::Instant;

use dstore_sim::feature::FEATURES;
use dstore_sim::feature::Feature::{self, *};
use dstore_sim::fleet;
use dstore_sim::narrow::Narrow;
use dstore_sim::options::Options;
use dstore_sim::plan::Plan;
use dstore_sim::run::{Outcome, run};
use dstore_sim::workload::ListSearches;

/// The system's allocator takes a tenth of a seed's time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const SEEDS_DEFAULT: u64 = 300;
const CUT_SEEDS_DEFAULT: u64 = 60;
const CHURN_SEEDS_DEFAULT: u64 = 40;
const MOVE_SEEDS_DEFAULT: u64 = 15;
const OUTAGE_SEEDS: u64 = 10;

/// A test that waits for an event runs at most so many seeds.
const AWAITING_SEEDS_MAX: usize = 40;

/// The number of plans that are searched for a combination of features.
const PLANS_MAX: u64 = 100_000;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn first_seed() -> u64 {
    number("DSTORE_SEED").unwrap_or(1)
}

#[allow(clippy::disallowed_methods)]
fn options(seed: u64) -> Options {
    Options {
        seed,
        trace: false,
        epoch: Instant::now(),
        narrow: Narrow::default(),
        #[cfg(feature = "planted")]
        planted: None,
    }
}

fn assert_good(options: &Options, outcome: &Outcome) {
    assert!(
        outcome.failures.is_empty(),
        "{}\nfeatures: {}\nagain: make sim SEED={} SEEDS=1 TRACE=1 ARGS=\"{}\"",
        outcome.failures.join("\n"),
        options.features(),
        options.seed,
        options.narrow.arguments().trim()
    );
}

/// The seeds that have all features of `with`, and none of `without`.
fn seeds_with(with: &[Feature], without: &[Feature]) -> impl Iterator<Item = Options> {
    (first_seed()..first_seed() + PLANS_MAX).map(options).filter(move |options| {
        let features = options.features();
        with.iter().all(|feature| features.has(*feature)) && !without.iter().any(|feature| features.has(*feature))
    })
}

fn run_well(options: Options) -> Outcome {
    let outcome = run(options.clone());
    assert_good(&options, &outcome);
    outcome
}

/// A cluster that refuses everything would be consistent too.
fn assert_committed(outcomes: &[Outcome]) {
    let (committed, seeds) = (outcomes.iter().map(|outcome| outcome.transactions.0).sum::<usize>(), outcomes.len());
    assert!(seeds == 0 || committed > 50 * seeds, "only {committed} transactions committed in {seeds} seeds");
}

/// Runs at least `seeds_min` seeds with some features, and goes on until their outcomes are `enough`.
fn run_until(with: &[Feature], without: &[Feature], seeds_min: usize, enough: impl Fn(&[Outcome]) -> bool) {
    let mut outcomes = Vec::new();
    for options in seeds_with(with, without).take(AWAITING_SEEDS_MAX) {
        outcomes.push(run_well(options));
        if outcomes.len() >= seeds_min && enough(&outcomes) {
            return;
        }
    }
    panic!("{} seeds with {with:?} and without {without:?} have not done enough", outcomes.len());
}

/// Runs at least so many seeds with some features. They must commit more than 50 transactions on average.
fn run_some(with: &[Feature], without: &[Feature], seeds: usize) {
    run_until(with, without, seeds, |outcomes| {
        sum(outcomes, |it| it.transactions.0 as u64) > 50 * outcomes.len() as u64
    });
}

fn run_with_and_without_moves(feature: Feature, seeds: usize) {
    run_some(&[feature], &[Moves, Outage], seeds);
    run_some(&[feature, Moves], &[], seeds);
}

/// Runs consecutive seeds on all processors, with some features forced on and others off.
fn run_forced(always: &[Feature], never: &[Feature], seeds: u64) -> Vec<Outcome> {
    let options = Options { narrow: Narrow::forcing(always, never), ..options(first_seed()) };
    let jobs = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let mut outcomes = Vec::new();
    fleet::run(&options, seeds, jobs, |seed, outcome| {
        assert_good(&Options { seed, ..options.clone() }, &outcome);
        outcomes.push(outcome);
        true
    });
    outcomes
}

fn sum(outcomes: &[Outcome], count: impl Fn(&Outcome) -> u64) -> u64 {
    outcomes.iter().map(count).sum()
}

#[cfg(feature = "marks")]
fn have_reached(outcomes: &[Outcome], marks: &[&str]) -> bool {
    marks.iter().all(|mark| outcomes.iter().any(|outcome| outcome.marks.contains(mark)))
}

#[test]
fn low_seeds_have_every_feature_and_also_lack_it() {
    let plans = Vec::from_iter((1..=300).map(|seed| Plan::draw(&options(seed))));
    for feature in FEATURES {
        let count = plans.iter().filter(|plan| plan.features.has(*feature)).count();
        assert!(0 < count && count < plans.len(), "{count} seeds have {feature:?}");
    }
}

#[test]
fn seeds_are_strictly_serializable_and_recover() {
    assert_committed(&run_forced(&[], &[Sharding], number("SIM_SEEDS").unwrap_or(SEEDS_DEFAULT)));
    assert_committed(&run_forced(&[Sharding], &[Churn, Outage], number("SIM_CUT_SEEDS").unwrap_or(CUT_SEEDS_DEFAULT)));
}

#[test]
fn seeds_with_splits_and_merges_are_strictly_serializable_and_come_to_rest() {
    let seeds = number("SIM_CHURN_SEEDS").unwrap_or(CHURN_SEEDS_DEFAULT);
    let outcomes = run_forced(&[Churn], &[Moves], seeds);
    assert_committed(&outcomes);
    let (splits, merges) = (sum(&outcomes, |it| it.reshapes.0), sum(&outcomes, |it| it.reshapes.1));
    // Each seed has one of each after its faults.
    assert!(splits.min(merges) >= 3 * seeds, "only {splits} splits and {merges} merges in {seeds} seeds");
}

#[test]
fn seeds_with_moves_are_strictly_serializable_and_come_to_rest() {
    let seeds = number("SIM_MOVE_SEEDS").unwrap_or(MOVE_SEEDS_DEFAULT);
    let outcomes = run_forced(&[Moves], &[], seeds);
    assert_committed(&outcomes);
    let drops = sum(&outcomes, |it| it.drops);
    assert!(drops >= 5 * seeds, "only {drops} replicas moved away in {seeds} seeds");
}

#[test]
fn healthy_ranges_serve_during_an_outage_of_others() {
    let timed = sum(&run_forced(&[Outage], &[], OUTAGE_SEEDS), |it| it.timed as u64);
    assert!(timed > 50 * OUTAGE_SEEDS, "only {timed} requests were judged");
}

#[test]
fn io_threads_read_current_data_without_faults_and_during_moves() {
    run_some(&[IoThreads, Leases, Calm], &[], 2);
    run_some(&[IoThreads, Moves], &[], 4);
}

#[test]
fn bulk_removal_is_exact_with_and_without_moves() {
    run_with_and_without_moves(Trimmer, 2);
}

#[test]
fn data_stays_exact_through_a_rolling_upgrade() {
    run_until(&[Upgrade, Sharding], &[FirstSplit], 4, |outcomes| outcomes.iter().any(|outcome| outcome.is_upgraded));
}

fn has_converted(outcomes: &[Outcome]) -> bool {
    outcomes.iter().any(|outcome| outcome.is_converted)
}

#[test]
fn the_finalization_converts_an_unsplit_cluster_and_drops_no_copy() {
    for feature in [Archiver, Members, Watchers, Searchers, NoConsent] {
        run_until(&[Upgrade, feature], &[Sharding, OpenUpgrade], 2, has_converted);
    }
    run_until(&[Upgrade, FirstSplit], &[OpenUpgrade, EarlySplit], 2, has_converted);
}

#[test]
fn an_open_upgrade_leaves_a_cluster_unsplit_until_its_first_split() {
    run_until(&[OpenUpgrade], &[Sharding], 3, |outcomes| !has_converted(outcomes));
    run_until(&[OpenUpgrade, FirstSplit], &[], 2, has_converted);
    run_until(&[EarlySplit], &[], 2, has_converted);
}

#[test]
fn sketches_lose_no_item_with_and_without_moves() {
    run_with_and_without_moves(Sketchers, 2);
}

#[test]
fn time_series_agree_with_their_rules_and_their_index_with_and_without_moves() {
    run_with_and_without_moves(Samplers, 2);
}

#[test]
fn arrays_equal_their_twins_with_and_without_moves() {
    run_with_and_without_moves(ArrayWriters, 1);
}

#[test]
fn contenders_agree_with_and_without_moves() {
    run_with_and_without_moves(Contenders, 2);
}

#[test]
fn a_database_below_its_limit_loses_nothing_while_ranges_split_and_move() {
    run_some(&[Tenant, Moves], &[], 3);
}

#[test]
fn a_cache_keeps_its_limit_and_harms_no_other_database() {
    run_with_and_without_moves(Flooders, 3);
}

#[test]
#[cfg(feature = "marks")]
fn batches_serve_waiting_workers_and_each_job_is_delivered_once() {
    let marks = ["ClientServedInBatch", "GuestServedInBatch", "WokenReturned"];
    run_until(&[Producers], &[Churn, Outage], 8, |outcomes| have_reached(outcomes, &marks));
}

#[test]
#[cfg(feature = "marks")]
fn searches_are_exact_while_their_indexes_are_built_divided_and_moved() {
    let marks =
        ["JournalFlushed", "SectionFilled", "SegmentsMerged", "SectionDivided", "SectionRemoved", "SnapshotInstalled"];
    run_until(&[Searchers, Moves], &[Seekers], 12, |outcomes| have_reached(outcomes, &marks));
}

#[test]
#[cfg(feature = "marks")]
fn blind_writes_have_one_order_in_all_ranges() {
    let marks = ["BlindWritePrepared", "BlindWriteRefused"];
    run_until(&[Sharding, Bank], &[Upgrade], 4, |outcomes| have_reached(outcomes, &marks));
}

#[test]
#[cfg(feature = "marks")]
fn deferred_changes_show_at_one_moment_while_leaders_fail() {
    let marks = ["DeferredMoved", "DeferredInherited", "DeferredDiscarded", "TornKeyHidden"];
    run_until(&[Deferring, Sharding, Bank], &[Calm, Upgrade], 6, |outcomes| have_reached(outcomes, &marks));
}

#[test]
fn searches_through_lists_return_no_stale_vector_while_ranges_split_and_move() {
    run_until(&[Seekers, Moves], &[], 8, |outcomes| {
        let mut searches = ListSearches::default();
        for outcome in outcomes {
            searches += outcome.list_searches;
        }
        searches.of_indexes.min(searches.of_sets) >= 10
    });
}

#[test]
fn nodes_keep_the_logs_that_an_archiver_lacks_and_it_gets_the_lease() {
    let enough =
        |outcomes: &[Outcome]| sum(outcomes, |it| it.archived.0) >= 100 && sum(outcomes, |it| it.archived.1) >= 20;
    run_until(&[Archiver], &[Moves], 4, enough);
    run_until(&[Archiver, Moves], &[], 4, enough);
}

#[test]
fn repeated_writes_run_once_with_and_without_moves() {
    let enough = |outcomes: &[Outcome]| sum(outcomes, |it| it.repeats as u64) >= 200;
    run_until(&[Retriers], &[Moves], 6, enough);
    run_until(&[Retriers, Moves], &[], 6, enough);
}

#[test]
fn pipelined_blocking_pops_deliver_each_job_once_in_one_range_and_in_several() {
    run_some(&[Pipelines, Workers], &[Sharding], 8);
    run_some(&[Pipelines, Workers, Sharding], &[Churn, Outage], 8);
}

#[test]
fn a_clock_that_is_an_hour_off_ends_no_receipt_early() {
    run_some(&[OddClock, Retriers], &[], 2);
}

#[test]
fn a_wrong_date_stores_no_wrong_deadline_and_its_reset_brings_no_key_back() {
    let enough = |outcomes: &[Outcome]| outcomes.iter().any(|it| it.refused_deadlines > 0 && it.time_resets > 0);
    run_until(&[WrongDate], &[Sharding], 2, enough);
    run_until(&[WrongDate, Sharding], &[], 3, enough);
}

#[test]
fn the_same_seed_gives_the_same_run_and_another_gives_another() {
    let shapes: [(&[Feature], &[Feature]); 5] = [
        (&[], &[Sharding]),
        (&[Sharding], &[Churn]),
        (&[FirstSplit], &[Moves]),
        (&[Moves], &[]),
        (&[IoThreads], &[Churn]),
    ];
    let mut hashes = std::collections::BTreeMap::new();
    for options in shapes.into_iter().flat_map(|(with, without)| seeds_with(with, without).take(2)) {
        let (first, second) = (run(options.clone()), run(options.clone()));
        assert_eq!((first.hash, first.lines), (second.hash, second.lines), "seed {}", options.seed);
        assert_eq!(*hashes.entry(first.hash).or_insert(options.seed), options.seed, "two seeds have the same run");
    }
}
