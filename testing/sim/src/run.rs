//! Runs one seed, from an empty cluster to a verdict.
//!
//! ```text
//! faults and work ──> faults end ──> every client succeeds ──> members settle ──> every node is read ──> all is swept ──> alike
//!    (safety)                                     (liveness, bounded)                                        (convergence)
//! ```
//!
//! Then the [checker] examines the history. A panic of the core counts as a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::checker;
use crate::feature::Feature;
use crate::nemesis::{Kind, Temper};
use crate::options::Options;
use crate::plan::Plan;
use crate::settle::settle;
use crate::time::Moment;
use crate::workload::ListSearches;
use crate::world::World;

/// Maximum date error of a node that follows the others' clocks: the duration of a message and its answer.
const ODD_CLOCK_ERROR_MS: u64 = 1500;

/// After this many violations of one check, a report has only those of a new kind.
const VIOLATIONS_SHOWN_MAX: usize = 5;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The errors; empty if the seed passed.
    pub failures: Vec<String>,
    /// The hash of the trace.
    pub hash: u64,
    /// Number of lines in the trace.
    pub lines: u64,
    /// The simulated duration.
    pub simulated: Moment,
    /// Numbers of committed transactions, refused ones, and those with an unknown outcome.
    pub transactions: (usize, usize, usize),
    /// Faults by kind.
    pub faults: BTreeMap<Kind, u64>,
    /// Number of snapshots that replaced the data of a range.
    pub snapshots: u64,
    /// Numbers of splits and of merges.
    pub reshapes: (u64, u64),
    /// Number of replicas that nodes have dropped after a move.
    pub drops: u64,
    /// Whether a rolling upgrade was finalized.
    pub is_upgraded: bool,
    /// Whether the cluster began unsplit, and has got its metadata range.
    pub is_converted: bool,
    /// Number of nodes that have detected damage on their disk.
    pub rot_noticed: u64,
    /// Number of operations in all transactions.
    pub operations: usize,
    /// Number of requests that were judged for availability during an outage.
    pub timed: usize,
    /// Numbers of searches for vectors that went through lists.
    pub list_searches: ListSearches,
    /// Numbers of log entries that the archiver has read, and of cuts of logs that were checked against its position.
    pub archived: (u64, u64),
    /// Number of replies to repeated requests of KV.ONCE that were compared with the first reply.
    pub repeats: usize,
    /// Number of deadlines that were refused because the cluster's time was ahead.
    pub refused_deadlines: u64,
    /// Number of times that the cluster's time was reset.
    pub time_resets: u64,
    /// The history of the registers, for another checker.
    pub registers: String,
    /// Number of faults drawn.
    pub struck: u64,
    /// The marked places that were reached.
    #[cfg(feature = "marks")]
    pub marks: BTreeSet<&'static str>,
}

thread_local! {
    /// The location and message of this thread's last panic.
    static PANIC: std::cell::RefCell<Option<String>> = const { std::cell::RefCell::new(None) };
}

/// A panic hook that stores the report for the seed's result and prints nothing.
pub fn note_panic(info: &std::panic::PanicHookInfo<'_>) {
    PANIC.with(|panic| *panic.borrow_mut() = Some(info.to_string()));
}

/// Runs a seed. Uses a thread of its own, because the interpreter of scripts belongs to the thread and remembers earlier
/// ones.
pub fn run(options: Options) -> Outcome {
    let ran = std::thread::scope(|scope| scope.spawn(|| run_here(options)).join());
    ran.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn run_here(options: Options) -> Outcome {
    #[cfg(feature = "marks")]
    drop(dstore_node::marks::take());
    let ran = catch_unwind(AssertUnwindSafe(|| run_to_verdict(options)));
    #[allow(unused_mut, reason = "only the feature `marks` changes it")]
    let mut outcome = ran.unwrap_or_else(|_| {
        let text = PANIC.with(|panic| panic.borrow_mut().take());
        let text = text.unwrap_or_else(|| "a panic whose words another hook has printed".to_owned());
        Outcome { failures: vec![text], ..Outcome::default() }
    });
    #[cfg(feature = "marks")]
    (outcome.marks = dstore_node::marks::take());
    outcome
}

fn run_to_verdict(options: Options) -> Outcome {
    let Plan { features, settings, temper, habits, outage, churn, mover, mut streams } = Plan::draw(&options);
    let dates_are_bounded = temper.stopped_clocks.is_none();
    let faults_until = temper.faults_until;
    let request_timeout = settings.limits.request_timeout.as_nanos() as Moment;
    let clock_error_ms = clock_error_ms(&temper);
    let is_cut = settings.is_sharded();
    let mut world = World::new(settings, temper, &habits, &mut streams, (options.epoch, options.narrow));
    if dates_are_bounded {
        world.recorder.note_clock_error(clock_error_ms);
    }
    world.recorder.sightings.has_cuts = is_cut;
    world.recorder.ticks = (habits.clear_permille == 0).then_some(0);
    world.begin_trace(options.trace, &features);
    churn.into_iter().for_each(|churn| world.begin_churn(churn));
    mover.into_iter().for_each(|mover| world.begin_moves(mover));
    if features.has(Feature::WrongDate) {
        world.begin_wrong_date(streams.of(Feature::WrongDate.name()));
    }
    match &outage {
        Some(outage) => world.run_outage(outage),
        None => world.run(faults_until, |_| false),
    }
    world.recover();
    settle(&mut world, &habits, request_timeout, clock_error_ms);
    judge(world)
}

/// By how much the date of a node may be wrong.
fn clock_error_ms(temper: &Temper) -> u64 {
    temper.wall_error_us.unsigned_abs().div_ceil(1000) + temper.odd_clock.map_or(0, |_| ODD_CLOCK_ERROR_MS)
}

/// The first violations of a check, and the first of each further kind. So a frequent kind hides no rare one.
fn abridged(violations: impl IntoIterator<Item = String>) -> Vec<String> {
    let (mut shown, mut kinds, mut omitted) = (Vec::new(), BTreeSet::new(), 0_usize);
    for violation in violations {
        if kinds.insert(kind_of(&violation)) || shown.len() < VIOLATIONS_SHOWN_MAX {
            shown.push(violation);
        } else {
            omitted += 1;
        }
    }
    if omitted > 0 {
        shown.push(format!("and {omitted} more"));
    }
    shown
}

fn judge(mut world: World) -> Outcome {
    world.recorder.note_refusals(&world.network.refusing);
    let mut failures = world.failures.clone();
    failures.extend(world.recorder.problems().iter().cloned());
    failures.extend(abridged(world.recorder.jobs.judge()));
    failures.extend(abridged(world.recorder.sightings.judge()));
    let (timed, unserved) = world.recorder.availability.judge();
    failures.extend(abridged(unserved));
    failures.extend(abridged(checker::check(world.recorder.history()).iter().map(ToString::to_string)));
    Outcome {
        failures,
        hash: world.trace.hash(),
        lines: world.trace.lines(),
        simulated: world.now,
        transactions: world.recorder.counts(),
        snapshots: world.snapshots,
        reshapes: world.reshapes_done(),
        drops: world.drops,
        is_upgraded: world.is_upgraded(),
        is_converted: world.is_converted(),
        rot_noticed: world.rot_noticed,
        operations: world.recorder.operations() + world.recorder.jobs.succeeded() + world.recorder.sightings.told(),
        timed,
        list_searches: world.recorder.list_searches,
        archived: world.archived(),
        repeats: world.recorder.retries.repeats,
        refused_deadlines: world.recorder.dates.refusals,
        time_resets: world.time_resets(),
        registers: checker::registers_text(world.recorder.history()),
        struck: world.struck,
        #[cfg(feature = "marks")]
        marks: BTreeSet::new(),
        faults: world.faults,
    }
}

/// Identifies a failure across runs: its first line without numbers, which stand for nodes, tokens and times. A panic
/// is identified by its location.
pub(crate) fn kind_of(failure: &str) -> String {
    let line = failure.lines().next().unwrap_or_default();
    if line.contains("panicked at") {
        return line.to_owned();
    }
    line.split(|c: char| c.is_ascii_digit()).filter(|part| !part.is_empty()).collect::<Vec<_>>().join("#")
}
