//! [`Plan`]: everything that a seed decides before its run begins. Drawing it takes microseconds.
//!
//! Each [feature](crate::feature) draws from the stream of its name, and so does each limit that varies in all runs.

use std::time::Duration;

use bytes::Bytes;
use dstore_node::NodeLimits;

use crate::churn::Churn;
use crate::feature::{Feature, FeatureSet};
use crate::machine::ClusterSettings;
use crate::mover::Mover;
use crate::nemesis::{Kind, Temper};
use crate::options::Options;
use crate::outage::Outage;
use crate::random::{Random, Streams};
use crate::time::{MILLI, Moment, SECOND, Stopped};
use crate::workload::{Habits, Pause, Role, Tenancy, all_places, draw_cuts};

/// A small entry size that still fits every block of the clients, but a sweep of at most seven records.
const ENTRY_BYTES_SMALL: usize = 2 << 20;

/// The clock drift that the core is configured for.
const DRIFT_PPM_MAX: u32 = 1000;

/// The clock drift when correctness does not depend on clocks.
const CLOCKS_LIE_DRIFT_PPM: i64 = 200_000;
const CLOCKS_LIE_WALL_US: i64 = 60_000_000;

/// The date error of one machine, when a majority of correct clocks can detect it.
const ODD_CLOCK_US: i64 = 3_600_000_000;

/// Maximum number of machines that ever join a cluster.
const NEWCOMERS_MAX: usize = 8;

/// The cluster, faults and clients of a run.
pub struct Plan {
    /// The features that are on.
    pub features: FeatureSet,
    pub(crate) settings: ClusterSettings,
    pub(crate) temper: Temper,
    pub(crate) habits: Habits,
    pub(crate) outage: Option<Outage>,
    pub(crate) churn: Option<Churn>,
    pub(crate) mover: Option<Mover>,
    /// The streams as the plan has left them. The run goes on drawing from them.
    pub(crate) streams: Streams,
}

impl Plan {
    /// Draws the plan of a seed, without running it.
    pub fn draw(options: &Options) -> Plan {
        let mut streams = Streams::new(options.seed);
        let features = FeatureSet::draw(&mut streams, options.forced());
        let mut draw = Draw { options, features, streams };

        let outage = draw.outage();
        let founders = draw.founders();
        let mut temper = draw.temper(outage.as_ref(), founders);
        let mut habits = draw.habits(&temper);
        let mut limits = draw.limits(&habits, &temper);
        let cuts = draw.cuts(&mut habits);
        let churn = draw.churn(&cuts, &habits, &temper, &mut limits);
        let mut mover = draw.stream_if_on(Feature::Moves).map(Mover::draw);
        if let Some(mover) = &mut mover {
            limits.policy = mover.first_policy();
        }
        #[cfg(feature = "planted")]
        options.planted.iter().for_each(|bug| bug.choose_limits(&mut limits));
        if temper.is_calm() || draw.has(Feature::Pausers) {
            let pause = Pause::new(limits.request_timeout.as_nanos() as Moment, temper.is_calm());
            habits.pausers = vec![pause; options.narrow.clients_max.min(2)];
        }
        if draw.has(Feature::Archiver) {
            habits.archivers = 2;
            limits.backup_to = Some(crate::workload::archiver::TARGET.to_owned());
            // So often that the logs would be cut during the archiver's stalls.
            temper.flush_every = Some(temper.flush_every.map_or(200 * MILLI, |every| every.min(200 * MILLI)));
        }
        let mut settings = draw.settings(founders, limits, cuts, &temper);
        settings.zones = mover.as_ref().map_or(0, Mover::zones);
        if let Some(outage) = &outage {
            outage.adjust_cluster(&mut settings, &mut habits);
        }
        Plan { features: draw.features, settings, temper, habits, outage, churn, mover, streams: draw.streams }
    }
}

/// A plan while it is drawn.
struct Draw<'a> {
    options: &'a Options,
    features: FeatureSet,
    streams: Streams,
}

impl Draw<'_> {
    fn has(&self, feature: Feature) -> bool {
        self.features.has(feature)
    }

    fn stream_if_on(&mut self, feature: Feature) -> Option<&mut Random> {
        self.has(feature).then(|| self.streams.of(feature.name()))
    }

    /// One of `counts` if the feature is on, and otherwise 0.
    fn count(&mut self, feature: Feature, counts: &[usize]) -> usize {
        self.stream_if_on(feature).map_or(0, |random| *random.pick(counts))
    }

    fn pick<T: Copy>(&mut self, stream: &'static str, choices: &[T]) -> T {
        *self.streams.of(stream).pick(choices)
    }

    fn outage(&mut self) -> Option<Outage> {
        let outage = Outage::draw(self.stream_if_on(Feature::Outage)?);
        #[cfg(feature = "planted")]
        if let Some(bug) = self.options.planted {
            return Some(bug.choose_outage(outage));
        }
        Some(outage)
    }

    /// The number of founders. A cluster whose members change gets more nodes later.
    fn founders(&mut self) -> usize {
        let choices: &[usize] = match (self.has(Feature::Moves), self.has(Feature::Members)) {
            (false, true) => &[1, 1, 3],
            (false, false) => &[3, 3, 3, 3, 3, 3, 3, 3, 1, 5],
            (true, true) => &[1, 3, 3, 4],
            (true, false) => &[4, 4, 5, 6],
        };
        let founders = self.pick("founders", choices);
        if self.has(Feature::OddClock) { founders.max(3) } else { founders }
    }

    /// The faults and the clocks.
    fn temper(&mut self, outage: Option<&Outage>, founders: usize) -> Temper {
        let is_mild = self.has(Feature::Calm) || self.has(Feature::OnlyMembers);
        let lives = self.has(Feature::Members);
        let mut temper = Temper::draw(self.streams.of("temper"), DRIFT_PPM_MAX, lives, is_mild);
        if let Some(outage) = outage {
            outage.adjust_temper(&mut temper);
        }
        temper.faults_until = temper.faults_until.min(self.options.narrow.faults_max);
        if self.has(Feature::Rollbacks) {
            temper.weights[Kind::RollBack as usize] = 20;
        }
        if self.has(Feature::LyingClocks) {
            (temper.drift_ppm, temper.wall_error_us) = (CLOCKS_LIE_DRIFT_PPM, CLOCKS_LIE_WALL_US);
        }
        if self.has(Feature::StoppedClocks) {
            temper.stopped_clocks = Some(Stopped::Both);
        } else if self.has(Feature::StoppedMonotonic) {
            temper.stopped_clocks = Some(Stopped::Monotonic);
        }
        if let Some(random) = self.stream_if_on(Feature::OddClock) {
            let machine = random.below(founders as u64) as usize;
            temper.odd_clock = Some((machine, *random.pick(&[ODD_CLOCK_US, ODD_CLOCK_US, -ODD_CLOCK_US])));
        }
        #[cfg(feature = "planted")]
        self.options.planted.iter().for_each(|bug| bug.choose_faults(&mut temper));
        temper
    }

    /// The clients.
    fn habits(&mut self, temper: &Temper) -> Habits {
        let clears = self.has(Feature::Clears);
        let mut habits = Habits::draw(self.streams.of("habits"), clears);
        habits.transactions_max = self.options.narrow.transactions_max;
        habits.producers = self.count(Feature::Producers, &[2]);
        habits.workers = if habits.producers > 0 { 5 } else { self.count(Feature::Workers, &[2, 3, 4, 5]) };
        habits.pipelines_jobs = self.has(Feature::Pipelines);
        habits.watchers = self.count(Feature::Watchers, &[1, 2, 3]);
        habits.cachers = self.count(Feature::Cachers, &[1, 2, 3]);
        habits.bankers = self.count(Feature::Bank, &[2, 3, 4]);
        habits.retriers = self.count(Feature::Retriers, &[4]);
        habits.flooders = self.count(Feature::Flooders, &[4]);
        habits.searchers = self.count(Feature::Searchers, &[3]);
        habits.seekers = self.count(Feature::Seekers, &[4]);
        habits.trimmers = self.count(Feature::Trimmer, &[1]);
        habits.contenders = self.count(Feature::Contenders, &[4]);
        habits.sketchers = self.count(Feature::Sketchers, &[2]);
        habits.array_writers = self.count(Feature::ArrayWriters, &[2]);
        habits.samplers = self.count(Feature::Samplers, &[2]);
        if self.has(Feature::WrongDate) {
            // Only the timers set deadlines: the checker of the history relies on dates that are about right.
            (habits.timers, habits.expiry_permille) = (2, 0);
        }
        habits.tenant = match self.stream_if_on(Feature::FurtherDatabase) {
            Some(random) => Some(Tenancy::in_further_db(*random.pick(&[16, 200, 255]))),
            None => self.has(Feature::Tenant).then(Tenancy::default),
        };
        // A run is also calm if it has happened to draw no weight for any fault.
        if temper.is_calm() {
            habits.publishers = 3;
        } else {
            habits.wardens = self.count(Feature::Wardens, &[6]);
        }
        if self.has(Feature::IoThreads) {
            habits.pollers = vec![Role::Writer, Role::Reader, Role::Reader, Role::Reader];
            habits.pollers.extend([Role::Admin, Role::Guest, Role::Guest].into_iter().filter(|_| temper.is_calm()));
        }
        #[cfg(feature = "planted")]
        self.options.planted.iter().for_each(|bug| bug.choose_others(&mut habits));
        habits
    }

    /// The limits of the nodes.
    fn limits(&mut self, habits: &Habits, temper: &Temper) -> NodeLimits {
        let mut limits = NodeLimits {
            request_timeout: Duration::from_millis(self.pick("request_timeout", &[500, 1000, 3000, 5000])),
            inflight_bytes_max: self.pick("inflight_bytes_max", &[64 << 20, 64 << 20, 64 << 20, 1 << 10]),
            // Sometimes so little that each subscriber gets a message in a turn of its own.
            fanout_bytes_max: self.pick("fanout_bytes_max", &[4 << 20, 300, 0]),
            log_cache_bytes_max: self.pick("log_cache_bytes_max", &[8 << 20, 1 << 10, 0]),
            write_buffer_records_max: self.pick("write_buffer_records_max", &[0, 6, 50, 4096]),
            lease_reads: self.has(Feature::Leases),
            follower_reads: self.has(Feature::FollowerReads),
            check_interval: Duration::from_secs(self.pick("check_interval", &[86_400, 86_400, 2])),
            // With small entries, sweeps are small, so a long value is removed in several.
            entry_bytes_max: self.pick("entry_bytes_max", &[NodeLimits::default().entry_bytes_max, ENTRY_BYTES_SMALL]),
            // Sometimes so little that most reads are long reads and turns end early.
            portion_bytes_max: self.pick("portion_bytes_max", &[1 << 20, 1 << 20, 5_000, 600]),
            // Sometimes so little that a transaction of a few commands runs on another thread and locks its keys.
            read_bytes_max: self.pick("read_bytes_max", &[128 << 20, 128 << 20, 20_000, 1_500]),
            // Sometimes so few that a collection is logged in portions.
            staged_records_max: self.pick("staged_records_max", &[4_000, 20, 3]),
            // Sometimes so little that most long evaluations spill.
            fetched_bytes_max: self.pick("fetched_bytes_max", &[64 << 20, 2_000]),
            warm_up_records: 0,
            group_commit_max: Duration::ZERO,
            ..NodeLimits::default()
        };
        if let Some(random) = self.stream_if_on(Feature::WarmCaches) {
            limits.warm_up_records = *random.pick(&[3, 3, 8_192, 0]);
            limits.group_commit_max = Duration::from_millis(*random.pick(&[0, 2, 2, 2, 20]));
        }
        if self.has(Feature::SmallCache) {
            limits.cache_bytes_max = 20_000;
        }
        if self.has(Feature::SmallReplies) {
            // Each part takes a round trip.
            let has_long_values = habits.values.long || habits.values.token_bytes > 100 || habits.workers > 0;
            // On slow links, a list of 4 KB in twenty parts would take longer than clients wait.
            let least = if temper.quality.jitter_mean > 5 * MILLI { 1000 } else { 200 };
            limits.answer_part_bytes = if has_long_values { 32 << 10 } else { least };
            limits.forwarded_bytes_max = limits.answer_part_bytes;
            (limits.replies_bytes_max, limits.small_reply_bytes_max) = (16 * limits.answer_part_bytes, 150);
        }
        if self.has(Feature::Upgrade) {
            limits.level_max = dstore_node::LEVEL_MIN;
        }
        limits.allows_sharding = !self.has(Feature::NoConsent);
        if habits.seekers > 0 {
            // The indexer's steps are then so small that a segment with six vectors gets lists.
            limits.portion_bytes_max = limits.portion_bytes_max.min(2_000);
        }
        if habits.trimmers + habits.seekers > 0 {
            // Each portion takes a commit, and meanwhile a request that exceeds `inflight_bytes_max` holds up its node's other clients.
            limits.staged_records_max = limits.staged_records_max.max(100);
        }
        if self.has(Feature::Deferring) {
            limits.undeferred_portions_max = 0;
        }
        limits.commands.measures_scripts = false;
        if !self.has(Feature::WrongDate) {
            // Clocks lie by minutes, and the workload's deadlines must be taken all the same.
            limits.commands.time_ahead_ms_max = u64::MAX;
        }
        // Sometimes so little that writes at level 20 leave tombstones.
        limits.commands.rewritten_page_bytes_max = self.pick("rewritten_page_bytes_max", &[1 << 20, 1 << 20, 1_000]);
        limits
    }

    /// The cuts that the cluster is founded with.
    fn cuts(&mut self, habits: &mut Habits) -> Vec<Bytes> {
        // A cluster that gets its cuts later needs the same changes of the habits.
        let cuts = self.stream_if_on(Feature::Sharding).map(|random| draw_cuts(habits, random));
        cuts.filter(|_| !self.has(Feature::FirstSplit)).unwrap_or_default()
    }

    /// The operator who splits and merges.
    fn churn(&mut self, cuts: &[Bytes], habits: &Habits, temper: &Temper, limits: &mut NodeLimits) -> Option<Churn> {
        let has_moves = self.has(Feature::Moves);
        let awaits_upgrade = cuts.is_empty() && self.finalizes(temper) && !self.has(Feature::EarlySplit);
        let random = self.stream_if_on(Feature::Churn)?;
        limits.allows_sharding = random.one_in(2) || !cuts.is_empty() || has_moves;
        limits.moved_records_max = *random.pick(&[limits.moved_records_max, 20, 3]);
        let mut churn = Churn::draw(random, all_places(habits), cuts, limits.allows_sharding);
        churn.awaits_upgrade = awaits_upgrade;
        if temper.is_calm() {
            churn.aim_permille = 0;
        }
        if let Some(random) = self.stream_if_on(Feature::Moves) {
            // A range does not move while it splits or merges, and the planner makes no cut meanwhile.
            churn.pause_mean = *random.pick(&[50 * MILLI, 400 * MILLI, 2 * SECOND, 20 * SECOND]);
        }
        Some(churn)
    }

    /// Whether an operator finalizes an upgrade. A run without faults restarts no node.
    fn finalizes(&self, temper: &Temper) -> bool {
        self.has(Feature::Upgrade) && !self.has(Feature::OpenUpgrade) && !temper.is_calm()
    }

    fn settings(&mut self, founders: usize, limits: NodeLimits, cuts: Vec<Bytes>, temper: &Temper) -> ClusterSettings {
        let begins_unsplit = self.has(Feature::Upgrade) && cuts.is_empty();
        let ranges = if begins_unsplit { dstore_node::unsplit_ranges() } else { dstore_node::first_ranges(&cuts) };
        ClusterSettings {
            founders,
            machines: founders + if self.has(Feature::Members) { NEWCOMERS_MAX } else { 0 },
            limits,
            ranges: ranges.into(),
            begins_unsplit,
            cuts,
            has_churn: self.has(Feature::Churn),
            has_moves: self.has(Feature::Moves),
            has_upgrade: self.has(Feature::Upgrade) && !temper.is_calm(),
            finalizes: self.finalizes(temper),
            has_wrong_date: self.has(Feature::WrongDate),
            io_threads: self.count(Feature::IoThreads, &[1, 2, 2, 4, 4, 4, 4]),
            zones: 0,
            lossy_until: if self.has(Feature::LossyMessages) && !temper.is_calm() { temper.faults_until } else { 0 },
            // Every chunk takes the time of a read: with smaller ones a snapshot would take minutes.
            chunk_bytes: self.pick("chunk_bytes", &[1 << 13, 1 << 14, 1 << 16]),
            versions: if self.has(Feature::LaterRelease) { 2 } else { 1 },
            // The window must fit a whole chunk, even with a single large record.
            stream_window_bytes: self.pick("stream_window_bytes", &[1 << 17, 1 << 22]),
            cold_one_in: self.pick("cold_one_in", &[0, 0, 2, 10, 100]),
            log_remembered: self.pick("log_remembered", &[u64::MAX, 30, 3, 0]),
            #[cfg(feature = "planted")]
            planted: self.options.planted.map(|bug| bug.0),
        }
    }
}
