//! Runs one seed, from an empty cluster to a verdict.
//!
//! ```text
//! faults and work ──> faults end ──> every client succeeds ──> members settle ──> every node is read ──> all is swept ──> alike
//!    (safety)                                     (liveness, bounded)                                        (convergence)
//! ```
//!
//! Then the [checker] examines the history. A panic of the core counts as a failure.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_node::NodeLimits;

use crate::checker;
use crate::churn::Churn;
use crate::machine::ClusterSettings;
use crate::mover::Mover;
use crate::narrow::Narrow;
use crate::nemesis::{Kind, Temper};
use crate::outage::Outage;
use crate::random::Random;
use crate::settle::settle;
use crate::time::{MILLI, Moment, SECOND, Stopped};
use crate::workload::{Habits, ListSearches, Pause, Role, Tenancy, all_places, draw_cuts};
use crate::world::World;

/// Lower seeds have cuts, churn, moves and I/O threads only on request: tests rely on their course.
const CUTS_SEED_MIN: u64 = 1_000_000;

/// The workers of lower seeds send no pipelines.
const PIPELINES_SEED_MIN: u64 = 20_000_000;

/// The same for databases from 16 on.
const FURTHER_DATABASES_SEED_MIN: u64 = 30_000_000;

/// From this seed on, half of the seeds read without leases and stop the clocks of paused machines.
const STOPPED_CLOCKS_SEED_MIN: u64 = 40_000_000;

/// A small entry size that still fits every block of the clients, but a sweep of at most seven records.
const ENTRY_BYTES_SMALL: usize = 2 << 20;

/// The clock drift that the core is configured for.
const DRIFT_PPM_MAX: u32 = 1000;

/// The clock drift when correctness does not depend on clocks.
const CLOCKS_LIE_DRIFT_PPM: i64 = 200_000;
const CLOCKS_LIE_WALL_US: i64 = 60_000_000;

/// The date error of one machine, when a majority of correct clocks can detect it.
const ODD_CLOCK_US: i64 = 3_600_000_000;

/// Maximum date error of a node that follows the others' clocks: the duration of a message and its answer.
const ODD_CLOCK_ERROR_MS: u64 = 1500;

/// Maximum number of machines that ever join a cluster.
const NEWCOMERS_MAX: usize = 8;

/// Maximum number of violations in a report.
const VIOLATIONS_SHOWN_MAX: usize = 5;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed, which determines everything.
    pub seed: u64,
    /// Whether to print the trace.
    pub trace: bool,
    /// An arbitrary instant, the same for all runs of a process.
    pub epoch: Instant,
    /// The restrictions of the seed.
    pub narrow: Narrow,
    /// The planted bug of every node.
    #[cfg(feature = "planted")]
    pub planted: Option<crate::planted::Bug>,
}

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
    /// The history of the registers, for another checker.
    pub registers: String,
    /// Number of faults drawn.
    pub struck: u64,
    /// The marked places that were reached.
    #[cfg(feature = "marks")]
    pub marks: std::collections::BTreeSet<&'static str>,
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

fn run_to_verdict(mut options: Options) -> Outcome {
    let outage = draw_outage(&options);
    if outage.is_some() {
        options.narrow.cuts = Some(true);
    }
    let mut random = Random::new(options.seed);
    let lives = random.one_in(2) && outage.is_none();
    let founders = draw_founders(&options, lives, &mut random);
    let lease_reads = !random.one_in(4) && !trusts_no_clock(&options);
    let (mut temper, dates_are_bounded) = draw_temper(&options, outage.as_ref(), lives, lease_reads, &mut random);
    let wardens = if dates_are_bounded || trusts_no_clock(&options) { choose_wardens(&options, &temper) } else { 0 };
    let mut habits = Habits { wardens, ..draw_habits(&options, &temper, &mut random) };
    let mut limits = node_limits(&mut random, options.seed, lease_reads, &habits, &temper);
    let has_upgrade = choose_level(&options, !temper.is_calm() && outage.is_none(), &mut limits);
    use_newest_features(&options, outage.is_none() && limits.level_max >= dstore_node::LEVEL_MAX, &mut habits);
    let (cuts, churn, lossy_until) = draw_ranges(&options, &temper, &mut habits, &mut limits);
    let mover = has_moves(&options).then(|| draw_mover(options.seed, &mut limits));
    let mut settings = ClusterSettings {
        founders,
        machines: founders + if lives { NEWCOMERS_MAX } else { 0 },
        limits,
        ranges: dstore_node::first_ranges(&cuts).into(),
        cuts,
        has_churn: churn.is_some(),
        has_moves: mover.is_some(),
        has_upgrade,
        io_threads: io_threads(&options),
        zones: mover.as_ref().map_or(0, Mover::zones),
        lossy_until,
        // Every chunk takes the time of a read: with smaller ones a snapshot would take minutes.
        chunk_bytes: *random.pick(&[1 << 13, 1 << 14, 1 << 16]),
        versions: if random.one_in(4) { 2 } else { 1 },
        // The window must fit a whole chunk, even with a single large record.
        stream_window_bytes: *random.pick(&[1 << 17, 1 << 22]),
        cold_one_in: *random.pick(&[0, 0, 2, 10, 100]),
        log_remembered: *random.pick(&[u64::MAX, 30, 3, 0]),
        #[cfg(feature = "planted")]
        planted: options.planted.map(|bug| bug.0),
    };
    if dates_are_bounded && !lives && founders >= 3 && outage.is_none() {
        temper.odd_clock = draw_odd_clock(founders, &mut random);
    }
    if let Some(outage) = &outage {
        outage.adjust_cluster(&mut settings, &mut habits);
    } else {
        add_slow_readers(&options, &mut habits, &mut settings.limits, &mut temper);
    }
    let faults_until = temper.faults_until;
    let request_timeout = settings.limits.request_timeout.as_nanos() as Moment;
    let clock_error_ms = clock_error_ms(&temper);
    let is_cut = settings.is_sharded();
    let mut world = World::new(settings, temper, &habits, &mut random, (options.epoch, options.narrow));
    if dates_are_bounded {
        world.recorder.note_clock_error(clock_error_ms);
    }
    world.recorder.sightings.has_cuts = is_cut;
    world.recorder.ticks = (habits.clear_permille == 0).then_some(0);
    world.begin_trace(options.trace);
    churn.into_iter().for_each(|churn| world.begin_churn(churn));
    mover.into_iter().for_each(|mover| world.begin_moves(mover));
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

/// Sets the feature level at which the nodes begin. Returns whether they are upgraded later, as in half of the seeds with a trimmer.
fn choose_level(options: &Options, may_restart: bool, limits: &mut NodeLimits) -> bool {
    #[cfg(feature = "planted")]
    if let Some(bug) = options.planted {
        bug.choose_limits(limits);
        return false;
    }
    let has_upgrade = may_restart && options.seed >= CUTS_SEED_MIN && options.seed % 23 == 6;
    if has_upgrade {
        limits.level_max = dstore_node::LEVEL_MIN;
    }
    has_upgrade
}

/// Adds the habits that need the highest feature level, if the run `has_level`.
fn use_newest_features(options: &Options, has_level: bool, habits: &mut Habits) {
    if has_level {
        move_tenant(options.seed, habits);
    }
    add_retriers(options, has_level, habits);
}

/// Gives the tenant a database from 16 on, in three fifths of the high seeds that have one.
fn move_tenant(seed: u64, habits: &mut Habits) {
    // The high seeds that tests name have other remainders.
    let db = match seed % 23 {
        0 => 16,
        2 => 200,
        3 => 255,
        _ => return,
    };
    if let Some(tenant) = habits.tenant.as_mut().filter(|_| seed >= FURTHER_DATABASES_SEED_MIN) {
        *tenant = Tenancy::in_further_db(db);
    }
}

/// Adds clients that repeat their writes with KV.ONCE, if the run `allows` them and the seed wants them. No flush may reset their counters.
fn add_retriers(options: &Options, allows: bool, habits: &mut Habits) {
    if allows && has_retriers(options, habits) {
        (habits.retriers, habits.clear_permille) = (4, 0);
    }
}

/// Whether the workers of a seed send pipelines.
fn pipelines_jobs(options: &Options) -> bool {
    #[cfg(feature = "planted")]
    if options.planted.is_some() {
        return options.narrow.pipelines == Some(true);
    }
    // No other choice depends on the remainder by 53. The seeds that tests name are lower, or have other remainders.
    let by_seed = options.seed >= PIPELINES_SEED_MIN && matches!(options.seed % 53, 25..41);
    options.narrow.pipelines.unwrap_or(by_seed)
}

/// Whether a seed wants retriers.
fn has_retriers(options: &Options, habits: &Habits) -> bool {
    #[cfg(feature = "planted")]
    if let Some(bug) = options.planted {
        return bug.needs_retriers();
    }
    // No other choice depends on the remainder by 47. The seeds that tests name have other remainders.
    let by_seed = options.seed >= CUTS_SEED_MIN && matches!(options.seed % 47, 23..33) && habits.clear_permille == 0;
    options.narrow.retriers.unwrap_or(by_seed)
}

/// Adds the clients that no outage has: those that read their replies late, and the archiver.
fn add_slow_readers(options: &Options, habits: &mut Habits, limits: &mut NodeLimits, temper: &mut Temper) {
    habits.pausers = draw_pausers(options, temper, limits);
    if has_archiver(options) && limits.level_max >= dstore_node::LEVEL_MAX {
        add_archiver(habits, limits, temper);
    }
}

/// Whether a client archives the logs.
fn has_archiver(options: &Options) -> bool {
    #[cfg(feature = "planted")]
    if let Some(bug) = options.planted {
        return bug.needs_archiver();
    }
    // No other choice depends on the remainder by 43. The seeds that tests name have other remainders.
    options.narrow.archiver.unwrap_or(options.seed >= CUTS_SEED_MIN && matches!(options.seed % 43, 12..16 | 32..37))
}

/// Adds the archiver and a rival for its lease, and flushes so often that the logs would be cut during its stalls.
fn add_archiver(habits: &mut Habits, limits: &mut NodeLimits, temper: &mut Temper) {
    habits.archivers = 2;
    limits.backup_to = Some(crate::workload::archiver::TARGET.to_owned());
    temper.flush_every = Some(temper.flush_every.map_or(200 * MILLI, |every| every.min(200 * MILLI)));
}

/// The faults and clocks of a seed, and whether the error of its dates is bounded.
fn draw_temper(
    options: &Options,
    outage: Option<&Outage>,
    lives: bool,
    lease_reads: bool,
    random: &mut Random,
) -> (Temper, bool) {
    let mut temper = Temper::draw(random, DRIFT_PPM_MAX, lives);
    if let Some(outage) = outage {
        outage.adjust_temper(&mut temper);
    }
    temper.faults_until = temper.faults_until.min(options.narrow.faults_max);
    // Without leases, correctness does not depend on clocks, so all of them may have large errors.
    let clocks_lie = !lease_reads && random.one_in(2) && outage.is_none();
    if clocks_lie {
        (temper.drift_ppm, temper.wall_error_us) = (CLOCKS_LIE_DRIFT_PPM, CLOCKS_LIE_WALL_US);
    }
    temper.stopped_clocks = stopped_clocks(options, clocks_lie).filter(|_| outage.is_none());
    let dates_are_bounded = !clocks_lie && temper.stopped_clocks.is_none();
    if lives && has_rollbacks(options, &temper) {
        temper.weights[Kind::RollBack as usize] = 20;
    }
    #[cfg(feature = "planted")]
    options.planted.iter().for_each(|bug| bug.choose_faults(&mut temper));
    (temper, dates_are_bounded)
}

/// The long outage of a seed, if it has one. Uses a separate generator.
fn draw_outage(options: &Options) -> Option<Outage> {
    let drawn = Outage::draw(&mut Random::new(!options.seed.rotate_left(29)));
    #[cfg(feature = "planted")]
    if let Some(bug) = options.planted {
        return bug.trouble().map(|trouble| Outage {
            trouble,
            restart: None,
            has_searchers: false,
            has_tenant: trouble == crate::outage::Trouble::Lag,
            ..drawn
        });
    }
    let Narrow { cuts, churn, moves, outage, .. } = options.narrow;
    // No other choice depends on the remainder by 41.
    let by_seed =
        cuts.or(churn).or(moves).is_none() && options.seed >= CUTS_SEED_MIN && matches!(options.seed % 41, 1..4);
    outage.unwrap_or(by_seed).then_some(drawn)
}

/// Whether disks go back in time, in a cluster that can replace their nodes.
fn has_rollbacks(options: &Options, temper: &Temper) -> bool {
    // No other choice depends on the remainder by 37.
    options.seed >= CUTS_SEED_MIN && options.seed % 37 < 18 && !temper.is_calm()
}

/// The number of founders. A cluster that `lives` gets more nodes later.
fn draw_founders(options: &Options, lives: bool, random: &mut Random) -> usize {
    *random.pick(match (has_moves(options), lives) {
        (false, true) => &[1, 1, 3][..],
        (false, false) => &[3, 3, 3, 3, 3, 3, 3, 3, 1, 5],
        (true, true) => &[1, 3, 3, 4],
        (true, false) => &[4, 4, 5, 6],
    })
}

fn draw_habits(options: &Options, temper: &Temper, random: &mut Random) -> Habits {
    let mut habits = Habits::draw(random);
    habits.transactions_max = options.narrow.transactions_max;
    // Use a separate generator, so that seeds without members that change stay the same.
    habits.draw_others(&mut Random::new(options.seed.rotate_left(32)));
    // No other choice depends on the remainder by 23.
    habits.trimmers = usize::from(options.seed >= CUTS_SEED_MIN && matches!(options.seed % 23, 5 | 6));
    habits.contenders = if options.seed >= CUTS_SEED_MIN && matches!(options.seed % 23, 7 | 8) { 4 } else { 0 };
    habits.flooders = if options.seed >= CUTS_SEED_MIN && matches!(options.seed % 23, 12..=15) { 4 } else { 0 };
    habits.sketchers = if options.seed >= CUTS_SEED_MIN && matches!(options.seed % 23, 20 | 21) { 2 } else { 0 };
    habits.array_writers = if options.seed >= CUTS_SEED_MIN && options.seed % 23 == 22 { 2 } else { 0 };
    habits.samplers = if options.seed >= CUTS_SEED_MIN && matches!(options.seed % 23, 21 | 22) { 2 } else { 0 };
    let has_tenant = options.seed >= CUTS_SEED_MIN && options.seed % 23 < 5 && habits.clear_permille == 0;
    habits.tenant = has_tenant.then(Tenancy::default);
    let has_searchers = options.seed >= CUTS_SEED_MIN && matches!(options.seed % 23, 16..=19);
    habits.searchers = if options.narrow.searchers.unwrap_or(has_searchers) { 3 } else { 0 };
    let has_seekers = has_searchers && options.seed % 23 >= 18;
    habits.seekers = if options.narrow.seekers.unwrap_or(has_seekers) { 4 } else { 0 };
    habits.pipelines_jobs = pipelines_jobs(options);
    if has_producers(options) && habits.clear_permille == 0 {
        (habits.workers, habits.producers) = (5, 2);
    }
    #[cfg(feature = "planted")]
    options.planted.iter().for_each(|bug| bug.choose_others(&mut habits));
    habits.publishers = if temper.is_calm() { 3 } else { 0 };
    if io_threads(options) > 0 {
        habits.pollers = vec![Role::Writer, Role::Reader, Role::Reader, Role::Reader];
        habits.pollers.extend([Role::Admin, Role::Guest, Role::Guest].into_iter().filter(|_| temper.is_calm()));
    }
    habits
}

/// The clients that read their replies late: in all seeds without faults, and in a tenth of the others.
fn draw_pausers(options: &Options, temper: &Temper, limits: &NodeLimits) -> Vec<Pause> {
    #[cfg(feature = "planted")]
    if options.planted.is_some_and(|bug| !bug.needs_pausers()) {
        return Vec::new();
    }
    let has_pausers = temper.is_calm() || Random::new(!options.seed.rotate_left(43)).one_in(10);
    let count = if has_pausers { options.narrow.clients_max.min(2) } else { 0 };
    vec![Pause::new(limits.request_timeout.as_nanos() as Moment, temper.is_calm()); count]
}

/// Whether workers wait on queues in several ranges, which other clients fill.
fn has_producers(options: &Options) -> bool {
    // No other choice depends on the remainder by 29.
    options.seed >= CUTS_SEED_MIN && options.seed % 29 < 15 && (has_cuts(options) || has_churn(options))
}

/// The operator who moves replicas, and the first policy. Uses a separate generator.
fn draw_mover(seed: u64, limits: &mut NodeLimits) -> Mover {
    let mut mover = Mover::draw(&mut Random::new(!seed.rotate_left(23)));
    limits.policy = mover.first_policy();
    mover
}

/// The first cuts, the operator who changes them, and the time until which messages of transactions are lost. Uses separate generators,
/// so that seeds without these stay the same.
fn draw_ranges(
    options: &Options,
    temper: &Temper,
    habits: &mut Habits,
    limits: &mut NodeLimits,
) -> (Vec<Bytes>, Option<Churn>, Moment) {
    if !has_cuts(options) && !has_churn(options) {
        return (Vec::new(), None, 0);
    }
    let mut random = Random::new(!options.seed.rotate_left(17));
    let mut cuts = draw_cuts(habits, &mut random);
    limits.follower_reads |= random.one_in(3);
    let lossy_until = if random.one_in(2) && !temper.is_calm() { temper.faults_until } else { 0 };
    if !has_churn(options) {
        return (cuts, None, lossy_until);
    }
    if !has_cuts(options) {
        cuts.clear();
    }
    limits.allows_sharding = !cuts.is_empty() || has_moves(options) || random.one_in(2);
    limits.moved_records_max = *random.pick(&[limits.moved_records_max, 20, 3]);
    let mut churn = Churn::draw(&mut random, all_places(habits), &cuts, limits.allows_sharding);
    if temper.is_calm() {
        churn.aim_permille = 0;
    }
    if has_moves(options) {
        // A range does not move while it splits or merges, and the planner makes no cut meanwhile.
        churn.pause_mean = *random.pick(&[50 * MILLI, 400 * MILLI, 2 * SECOND, 20 * SECOND]);
    }
    (cuts, Some(churn), lossy_until)
}

/// Whether the cluster has more nodes than replicas, and an operator who moves these.
fn has_moves(options: &Options) -> bool {
    let Narrow { cuts, churn, moves, .. } = options.narrow;
    #[cfg(feature = "planted")]
    if let Some(bug) = options.planted {
        return moves.unwrap_or(bug.needs_moves());
    }
    // No other choice depends on the remainder by 17.
    moves.unwrap_or(cuts.or(churn).is_none() && options.seed >= CUTS_SEED_MIN && options.seed % 17 >= 12)
}

/// The machine whose date is far off, if any, and by how much.
fn draw_odd_clock(founders: usize, random: &mut Random) -> Option<(usize, i64)> {
    let odd = random.one_in(3).then(|| random.below(founders as u64) as usize)?;
    Some((odd, *random.pick(&[ODD_CLOCK_US, ODD_CLOCK_US, -ODD_CLOCK_US])))
}

/// The number of clients that revoke rights during the faults, or try to get in by them.
fn choose_wardens(options: &Options, temper: &Temper) -> usize {
    let is_wanted = options.seed >= CUTS_SEED_MIN && matches!(options.seed % 23, 9..=11);
    #[cfg(feature = "planted")]
    let is_wanted = options.planted.map_or(is_wanted, crate::planted::Bug::needs_wardens);
    // In seeds without faults, pollers log in, and expect no backoff after wrong passwords.
    if is_wanted && !temper.is_calm() { 6 } else { 0 }
}

/// The number of I/O threads of each node.
fn io_threads(options: &Options) -> usize {
    #[cfg(feature = "planted")]
    if let Some(bug) = options.planted {
        return options.narrow.io_threads.unwrap_or(if bug.needs_io_threads() { 2 } else { 0 });
    }
    // No other choice depends on the remainder by 19.
    let by_seed = [1, 2, 2, 4, 4, 4, 4].get((options.seed % 19) as usize).filter(|_| options.seed >= CUTS_SEED_MIN);
    options.narrow.io_threads.or(by_seed.copied()).unwrap_or(0)
}

/// Whether an operator splits and merges.
fn has_churn(options: &Options) -> bool {
    if has_moves(options) {
        return true;
    }
    #[cfg(feature = "planted")]
    if let Some(bug) = options.planted {
        return options.narrow.churn.unwrap_or(bug.needs_churn());
    }
    // No other choice depends on the remainder by 13.
    let by_seed = options.narrow.cuts.is_none() && options.seed >= CUTS_SEED_MIN && options.seed % 13 < 4;
    options.narrow.churn.unwrap_or(by_seed)
}

/// Whether the cluster is founded with cuts.
fn has_cuts(options: &Options) -> bool {
    if has_churn(options) {
        return options.narrow.cuts.unwrap_or(options.seed % 11 < if has_moves(options) { 8 } else { 4 });
    }
    #[cfg(feature = "planted")]
    if let Some(bug) = options.planted {
        return options.narrow.cuts.unwrap_or(bug.needs_cuts());
    }
    // No other choice depends on the remainder by 11.
    options.narrow.cuts.unwrap_or(options.seed >= CUTS_SEED_MIN && options.seed % 11 < 4)
}

/// The clocks that pauses stop. Read-index must be right with any. A lease must be right if the date shows the pause.
fn stopped_clocks(options: &Options, clocks_lie: bool) -> Option<Stopped> {
    #[cfg(feature = "planted")]
    if options.planted.is_some() {
        return None;
    }
    if clocks_lie || trusts_no_clock(options) {
        return Some(Stopped::Both);
    }
    (options.seed % 8 == 5).then_some(Stopped::Monotonic)
}

/// Whether a seed has reads without leases, as by default, and pauses that stop both clocks. About half of the high seeds do.
fn trusts_no_clock(options: &Options) -> bool {
    #[cfg(feature = "planted")]
    if options.planted.is_some() {
        return false;
    }
    // No other choice depends on the remainder by 59. The seeds that tests name for other reasons are lower, or have other remainders.
    options.seed >= STOPPED_CLOCKS_SEED_MIN && matches!(options.seed % 59, 0..13 | 38..57)
}

/// The limits of a seed's nodes.
fn node_limits(random: &mut Random, seed: u64, lease_reads: bool, habits: &Habits, temper: &Temper) -> NodeLimits {
    let mut limits = NodeLimits {
        request_timeout: Duration::from_millis(*random.pick(&[500, 1000, 3000, 5000])),
        inflight_bytes_max: *random.pick(&[64 << 20, 64 << 20, 64 << 20, 1 << 10]),
        log_cache_bytes_max: *random.pick(&[8 << 20, 1 << 10, 0]),
        write_buffer_records_max: *random.pick(&[0, 6, 50, 4096]),
        lease_reads,
        follower_reads: random.one_in(4),
        check_interval: Duration::from_secs(*random.pick(&[86_400, 86_400, 2])),
        // With small entries, sweeps are small, so a long value is removed in several.
        entry_bytes_max: *random.pick(&[NodeLimits::default().entry_bytes_max, ENTRY_BYTES_SMALL]),
        // Sometimes so little that most reads are long reads and turns end early. Uses a separate generator, so that
        // the seed's other choices stay the same.
        portion_bytes_max: *Random::new(!seed).pick(&[1 << 20, 1 << 20, 5_000, 600]),
        // Sometimes so little that a transaction of a few commands runs on another thread and locks its keys.
        read_bytes_max: *Random::new(!seed.rotate_left(1)).pick(&[128 << 20, 128 << 20, 20_000, 1_500]),
        // Sometimes so few that a collection is logged in portions.
        staged_records_max: *Random::new(!seed.rotate_left(2)).pick(&[4_000, 20, 3]),
        // Sometimes so little that most long evaluations spill.
        fetched_bytes_max: *Random::new(!seed.rotate_left(9)).pick(&[64 << 20, 2_000]),
        warm_up_records: 0,
        caches_prefetched: seed % 3 != 1,
        group_commit_max: Duration::ZERO,
        ..NodeLimits::default()
    };
    // A third of the seeds does without these: a warm cache reads nothing from the engine, and group commit has few entries in flight.
    if seed % 3 != 1 {
        limits.warm_up_records = [3, 3, 8_192, 0][seed as usize % 4];
        limits.group_commit_max = Duration::from_millis([0, 2, 2, 2, 20][seed as usize % 5]);
        // Sometimes too small for the data.
        limits.cache_bytes_max = if seed.is_multiple_of(7) { 20_000 } else { limits.cache_bytes_max };
    }
    if Random::new(!seed.rotate_left(5)).one_in(4) {
        // So little that usual replies wait for memory, and are fetched in parts. Each part takes a round trip.
        let has_long_values = habits.values.long || habits.values.token_bytes > 100 || habits.workers > 0;
        // On slow links, a list of 4 KB in twenty parts would take longer than clients wait.
        let least = if temper.quality.jitter_mean > 5 * MILLI { 1000 } else { 200 };
        limits.answer_part_bytes = if has_long_values { 32 << 10 } else { least };
        (limits.replies_bytes_max, limits.small_reply_bytes_max) = (16 * limits.answer_part_bytes, 150);
    }
    if habits.seekers > 0 {
        // The indexer's steps are then so small that a segment with six vectors gets lists.
        limits.portion_bytes_max = limits.portion_bytes_max.min(2_000);
    }
    if habits.trimmers + habits.seekers > 0 {
        // Each portion takes a commit, and meanwhile a request that exceeds `inflight_bytes_max` holds up its node's other clients.
        limits.staged_records_max = limits.staged_records_max.max(100);
    }
    limits.commands.measures_scripts = false;
    // Clocks lie by minutes, and the workload's deadlines must be taken all the same.
    limits.commands.time_ahead_ms_max = u64::MAX;
    // Sometimes so little that writes leave tombstones.
    limits.commands.rewritten_page_bytes_max = *Random::new(!seed.rotate_left(11)).pick(&[1 << 20, 1 << 20, 1_000]);
    limits
}

fn judge(mut world: World) -> Outcome {
    world.recorder.note_refusals(&world.network.refusing);
    let mut failures = world.failures.clone();
    failures.extend(world.recorder.problems().iter().cloned());
    failures.extend(world.recorder.jobs.judge().into_iter().take(VIOLATIONS_SHOWN_MAX));
    failures.extend(world.recorder.sightings.judge().into_iter().take(VIOLATIONS_SHOWN_MAX));
    let (timed, unserved) = world.recorder.availability.judge();
    failures.extend(unserved.into_iter().take(VIOLATIONS_SHOWN_MAX));
    let violations = checker::check(world.recorder.history());
    failures.extend(violations.iter().take(VIOLATIONS_SHOWN_MAX).map(ToString::to_string));
    if violations.len() > VIOLATIONS_SHOWN_MAX {
        failures.push(format!("and {} more", violations.len() - VIOLATIONS_SHOWN_MAX));
    }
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
        rot_noticed: world.rot_noticed,
        operations: world.recorder.operations() + world.recorder.jobs.succeeded() + world.recorder.sightings.told(),
        timed,
        list_searches: world.recorder.list_searches,
        archived: world.archived(),
        repeats: world.recorder.retries.repeats,
        registers: checker::registers_text(world.recorder.history()),
        struck: world.struck,
        #[cfg(feature = "marks")]
        marks: std::collections::BTreeSet::new(),
        faults: world.faults,
    }
}
