//! A slice of the simulation, the same in every test run, and that a seed repeats to the last message. Fresh seeds belong to
//! `make sim`. What failed once is kept as a directed test, because seeds change with the simulator.
//!
//! `DSTORE_SEED=n` begins with another seed, `SIM_SEEDS=n` runs that many without cuts, `SIM_CUT_SEEDS=n` that many with cuts,
//! `SIM_CHURN_SEEDS=n` that many with splits and merges, `SIM_MOVE_SEEDS=n` that many with moves.

use std::time::Instant;

use dstore_sim::fleet;
use dstore_sim::narrow::Narrow;
use dstore_sim::run::{Options, Outcome, run};
use dstore_sim::workload::ListSearches;

/// The system's allocator takes a tenth of a seed's time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const SEEDS_DEFAULT: u64 = 300;
const CUT_SEEDS_DEFAULT: u64 = 60;
const CHURN_SEEDS_DEFAULT: u64 = 40;
const MOVE_SEEDS_DEFAULT: u64 = 15;
const OUTAGE_SEEDS: u64 = 10;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn options(seed: u64, epoch: Instant) -> Options {
    Options {
        seed,
        trace: false,
        epoch,
        narrow: Narrow { io_threads: Some(0), ..Narrow::default() },
        #[cfg(feature = "planted")]
        planted: None,
    }
}

#[allow(clippy::disallowed_methods)]
fn epoch() -> Instant {
    Instant::now()
}

fn assert_good(seed: u64, arguments: &str, outcome: &Outcome) {
    assert!(
        outcome.failures.is_empty(),
        "seed {seed}:\n{}\nagain: make sim SEED={seed} SEEDS=1 TRACE=1 ARGS=\"{arguments}\"",
        outcome.failures.join("\n")
    );
}

#[test]
fn seeds_are_strictly_serializable_and_recover() {
    let first = number("DSTORE_SEED").unwrap_or(1);
    let seeds = number("SIM_SEEDS").unwrap_or(SEEDS_DEFAULT);
    let cut_seeds = number("SIM_CUT_SEEDS").unwrap_or(CUT_SEEDS_DEFAULT);
    println!("DSTORE_SEED={first} SIM_SEEDS={seeds} SIM_CUT_SEEDS={cut_seeds}");
    assert_all_good(first, seeds, Narrow { cuts: Some(false), ..Narrow::default() });
    assert_all_good(first, cut_seeds, Narrow { cuts: Some(true), ..Narrow::default() });
}

#[test]
fn seeds_with_splits_and_merges_are_strictly_serializable_and_come_to_rest() {
    let (first, seeds) = (number("DSTORE_SEED").unwrap_or(1), number("SIM_CHURN_SEEDS").unwrap_or(CHURN_SEEDS_DEFAULT));
    println!("DSTORE_SEED={first} SIM_CHURN_SEEDS={seeds}");
    let (splits, merges, _) = assert_all_good(first, seeds, churn());
    // Each seed has one of each after its faults.
    assert!(splits.min(merges) >= 3 * seeds, "only {splits} splits and {merges} merges in {seeds} seeds");
}

#[test]
fn seeds_with_moves_are_strictly_serializable_and_come_to_rest() {
    let (first, seeds) = (number("DSTORE_SEED").unwrap_or(1), number("SIM_MOVE_SEEDS").unwrap_or(MOVE_SEEDS_DEFAULT));
    println!("DSTORE_SEED={first} SIM_MOVE_SEEDS={seeds}");
    let (.., drops) = assert_all_good(first, seeds, Narrow { moves: Some(true), ..Narrow::default() });
    assert!(drops >= 5 * seeds, "only {drops} replicas moved away in {seeds} seeds");
}

#[test]
fn healthy_ranges_serve_during_an_outage_of_others() {
    let first = number("DSTORE_SEED").unwrap_or(1);
    println!("DSTORE_SEED={first}");
    let options = Options { narrow: Narrow { outage: Some(true), ..Narrow::default() }, ..options(first, epoch()) };
    let mut timed = 0;
    fleet::run(&options, OUTAGE_SEEDS, 2, |seed, outcome| {
        assert_good(seed, "--outage always", &outcome);
        timed += outcome.timed as u64;
        true
    });
    assert!(timed > 50 * OUTAGE_SEEDS, "only {timed} requests were judged");
}

#[test]
fn seeds_with_io_threads_are_strictly_serializable() {
    let first = number("DSTORE_SEED").unwrap_or(1);
    println!("DSTORE_SEED={first}");
    assert_all_good(first, 16, Narrow { io_threads: Some(2), ..Narrow::default() });
    assert_all_good(first, 6, Narrow { io_threads: Some(4), moves: Some(true), ..Narrow::default() });
}

#[test]
fn bulk_removal_is_exact_with_and_without_moves() {
    // This seed and the next have a trimmer.
    for moves in [false, true] {
        assert_all_good(2_300_005, 2, Narrow { moves: Some(moves), ..Narrow::default() });
    }
}

#[test]
fn collections_stay_exact_through_a_rolling_upgrade() {
    let mut upgrades = 0;
    // These seeds have a trimmer and an upgrade.
    for seed in (2_300_029..).step_by(23).take(4) {
        let outcome = run(options(seed, epoch()));
        assert_good(seed, "", &outcome);
        upgrades += u64::from(outcome.is_upgraded);
    }
    assert!(upgrades > 0, "no upgrade was finalized");
}

#[test]
fn a_sweep_keeps_its_pace_after_it_had_to_wait() {
    // Its workers leave thousands of orphans, and each sweep waits for the last one's entry and for the disk.
    assert_all_good(656_870_790, 1, Narrow::default());
}

#[test]
fn sketches_lose_no_item_with_and_without_moves() {
    // This seed and the next have sketchers.
    for moves in [false, true] {
        assert_all_good(2_300_020, 2, Narrow { moves: Some(moves), ..Narrow::default() });
    }
}

#[test]
fn time_series_agree_with_their_rules_and_their_index_with_and_without_moves() {
    // These seeds have samplers.
    for moves in [false, true] {
        assert_all_good(2_300_044, 2, Narrow { moves: Some(moves), ..Narrow::default() });
    }
}

#[test]
fn arrays_equal_their_twins_with_and_without_moves() {
    // This seed has array writers.
    for moves in [false, true] {
        assert_all_good(2_300_068, 1, Narrow { moves: Some(moves), ..Narrow::default() });
    }
}

#[test]
fn contenders_agree_with_and_without_moves() {
    // This seed and the next have them.
    for moves in [false, true] {
        assert_all_good(2_300_007, 2, Narrow { moves: Some(moves), ..Narrow::default() });
    }
}

#[test]
fn a_database_below_its_limit_loses_nothing_while_ranges_split_and_move() {
    // This seed and the next four have a tenant, unless a client clears databases.
    assert_all_good(2_300_000, 3, Narrow { moves: Some(true), ..Narrow::default() });
}

#[test]
fn a_cache_keeps_its_limit_and_harms_no_other_database() {
    // This seed and the next three have flooders.
    for narrow in [Narrow { cuts: Some(false), ..Narrow::default() }, Narrow { moves: Some(true), ..Narrow::default() }]
    {
        assert_all_good(2_300_012, 3, narrow);
    }
}

#[test]
#[cfg(feature = "marks")]
fn batches_serve_waiting_workers_and_each_job_is_delivered_once() {
    let mut reached = std::collections::BTreeSet::new();
    // These seeds have producers.
    for seed in 2_900_000..2_900_008 {
        let outcome =
            run(Options { narrow: Narrow { cuts: Some(true), ..Narrow::default() }, ..options(seed, epoch()) });
        assert_good(seed, "--cuts always", &outcome);
        reached.extend(outcome.marks);
    }
    for mark in ["ClientServedInBatch", "GuestServedInBatch", "WokenReturned"] {
        assert!(reached.contains(mark), "{mark} is not among {reached:?}");
    }
}

#[test]
#[cfg(feature = "marks")]
fn searches_are_exact_while_their_indexes_are_built_divided_and_moved() {
    let mut reached = std::collections::BTreeSet::new();
    let narrow = Narrow { searchers: Some(true), moves: Some(true), ..Narrow::default() };
    let options = Options { narrow, ..options(4, epoch()) };
    fleet::run(&options, 12, 2, |seed, outcome| {
        assert_good(seed, options.narrow.arguments().trim(), &outcome);
        reached.extend(outcome.marks);
        true
    });
    for mark in
        ["JournalFlushed", "SectionFilled", "SegmentsMerged", "SectionDivided", "SectionRemoved", "SnapshotInstalled"]
    {
        assert!(reached.contains(mark), "{mark} is not among {reached:?}");
    }
}

#[test]
fn searches_through_lists_return_no_stale_vector_while_ranges_split_and_move() {
    let mut searches = ListSearches::default();
    let narrow = Narrow { seekers: Some(true), moves: Some(true), ..Narrow::default() };
    let options = Options { narrow, ..options(1, epoch()) };
    fleet::run(&options, 8, 2, |seed, outcome| {
        assert_good(seed, options.narrow.arguments().trim(), &outcome);
        searches += outcome.list_searches;
        true
    });
    assert!(searches.of_indexes.min(searches.of_sets) >= 10, "only {searches:?}");
}

#[test]
fn nodes_keep_the_logs_that_an_archiver_lacks_and_it_gets_the_lease() {
    for moves in [false, true] {
        let narrow = Narrow { archiver: Some(true), moves: Some(moves), io_threads: Some(0), ..Narrow::default() };
        let (options, mut read, mut judged) = (Options { narrow, ..options(1, epoch()) }, 0, 0);
        fleet::run(&options, 4, 2, |seed, outcome| {
            assert_good(seed, options.narrow.arguments().trim(), &outcome);
            (read, judged) = (read + outcome.archived.0, judged + outcome.archived.1);
            true
        });
        assert!(read >= 100 && judged >= 20, "only {read} entries were read, and {judged} cuts were judged");
    }
}

#[test]
fn repeated_writes_run_once_with_and_without_moves() {
    for moves in [false, true] {
        let narrow = Narrow { retriers: Some(true), moves: Some(moves), ..Narrow::default() };
        let (options, mut repeats) = (Options { narrow, ..options(1, epoch()) }, 0);
        fleet::run(&options, 6, 2, |seed, outcome| {
            assert_good(seed, options.narrow.arguments().trim(), &outcome);
            repeats += outcome.repeats;
            true
        });
        assert!(repeats >= 200, "only {repeats} repeats were compared");
    }
}

#[test]
fn pipelined_blocking_pops_deliver_each_job_once_in_one_range_and_in_several() {
    for cuts in [false, true] {
        assert_all_good(1, 8, Narrow { pipelines: Some(true), cuts: Some(cuts), ..Narrow::default() });
    }
}

#[test]
fn the_log_of_a_merged_range_stays_for_the_archive_while_a_node_has_old_news_of_the_range() {
    assert_all_good(933_652_499, 1, Narrow::default());
}

#[test]
fn a_clock_that_is_an_hour_ahead_dates_nothing_after_a_delayed_report() {
    assert_all_good(837_415_175, 1, Narrow { retriers: Some(true), outage: Some(false), ..Narrow::default() });
}

#[test]
fn a_script_that_no_batch_can_take_does_not_go_back_and_forth_between_two_homes() {
    assert_all_good(847_249_102, 1, Narrow { archiver: Some(true), moves: Some(true), ..Narrow::default() });
}

fn churn() -> Narrow {
    Narrow { churn: Some(true), io_threads: Some(0), ..Narrow::default() }
}

/// Returns the numbers of splits, of merges, and of replicas that have moved away.
fn assert_all_good(first: u64, seeds: u64, narrow: Narrow) -> (u64, u64, u64) {
    let options = Options { narrow, ..options(first, epoch()) };
    let (mut committed, mut reshapes) = (0, (0, 0, 0));
    let jobs = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    fleet::run(&options, seeds, jobs, |seed, outcome| {
        assert_good(seed, options.narrow.arguments().trim(), &outcome);
        committed += outcome.transactions.0;
        reshapes = (reshapes.0 + outcome.reshapes.0, reshapes.1 + outcome.reshapes.1, reshapes.2 + outcome.drops);
        true
    });
    // A cluster that refuses everything would be consistent too.
    assert!(seeds == 0 || committed as u64 > 50 * seeds, "only {committed} transactions committed in {seeds} seeds");
    reshapes
}

#[test]
fn the_same_seed_gives_the_same_run_with_cuts_churn_and_moves() {
    for seed in 7..12 {
        let mut options = options(seed, epoch());
        (options.narrow.cuts, options.narrow.churn) = (Some(seed < 11), Some(seed >= 10));
        options.narrow.moves = Some(seed == 9);
        assert_eq!(run(options.clone()).hash, run(options).hash, "seed {seed}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run_and_another_gives_another() {
    for seed in 7..12 {
        let (first, second) = (run(options(seed, epoch())), run(options(seed, epoch())));
        assert_eq!((first.hash, first.lines), (second.hash, second.lines), "seed {seed}");
        assert_ne!(first.hash, run(options(seed + 100, epoch())).hash);
    }
}

/// A paused node refuses the first commands of a pipeline and runs the next, after their client has closed its connection.
#[test]
fn a_refusal_that_nobody_hears_is_no_gap_in_the_order_of_a_connection() {
    assert_good(391_713_001, "", &run(options(391_713_001, epoch())));
}

/// The only voter of a sealed range loses its replica of the left range before it applies the merge.
#[test]
fn the_leader_of_an_absorbed_range_drops_it() {
    assert_all_good(10_002_319, 1, Narrow { io_threads: Some(4), ..Narrow::default() });
}

/// A child gets a snapshot while its parent's split is only in the write buffer.
#[test]
fn a_snapshot_does_not_overtake_the_split_that_has_made_room_for_it() {
    assert_good(2_000_032, "--churn always", &run(Options { narrow: churn(), ..options(2_000_032, epoch()) }));
}

/// The system range's leader is removed while a split runs, and leaves the other ranges first.
#[test]
fn a_split_ends_although_the_node_that_began_it_leaves() {
    assert_good(3_000_018, "--churn always", &run(Options { narrow: churn(), ..options(3_000_018, epoch()) }));
}

/// A leader that still replays its log has a new member, and a merge from before that in the rest of its log.
#[test]
fn a_new_member_gets_no_snapshot_from_before_a_merge() {
    assert_good(3_000_192, "--churn always", &run(Options { narrow: churn(), ..options(3_000_192, epoch()) }));
}

/// A prefetch deletes a key in data that does not have the key counts of its new range yet.
#[test]
fn a_prefetch_from_before_a_split_stops_no_node() {
    assert_good(3_000_336, "--churn always", &run(Options { narrow: churn(), ..options(3_000_336, epoch()) }));
}

#[test]
fn a_snapshot_that_skips_the_first_split_leaves_no_old_feeds() {
    assert_good(3_000_689, "--churn always", &run(Options { narrow: churn(), ..options(3_000_689, epoch()) }));
}

/// A watched key has expired by the coordinator's clock, and not yet by its leader's.
#[test]
fn exec_fails_if_its_evaluation_finds_a_watched_key_expired() {
    let mut options = options(932_861_742, epoch());
    options.narrow.cuts = Some(true);
    assert_good(options.seed, "--cuts always", &run(options));
}
