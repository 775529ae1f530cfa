//! [`Outage`]: the plan of a seed with one long fault that spares some ranges. Everything else is quick, so that answers can be timed.

use dstore_node::NodeLimits;
use dstore_storage::layout::key;

use crate::availability::GRACE;
use crate::machine::ClusterSettings;
use crate::mover::place_of;
use crate::nemesis::{KINDS, Kind, Temper};
use crate::network::{Machine, Quality};
use crate::random::Random;
use crate::time::{MICRO, MILLI, Moment, SECOND};
use crate::workload::{Habits, Probe, Reach, Tenancy, tenant};

/// The node whose background jobs do not end.
pub(crate) const SLOW_MACHINE: Machine = 0;

/// [`Trouble::CoordinatorCrash`] waits so long for a change of the library.
pub(crate) const CHANGE_WAIT_MAX: Moment = 2 * SECOND;

/// What happens to a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// Two of its voters are killed, or lose power.
    Crash,
    /// Two of its voters are killed just when one of them has prepared a change of the library, as its coordinator.
    CoordinatorCrash,
    /// One follower gets none of its consensus messages, while the tenant deletes its keys there. That node may lead other ranges.
    Lag,
    /// Two of its voters are paused.
    Pause,
    /// Two of its voters reach only each other.
    Partition,
    /// The disks of two of its voters stall.
    Stall,
    /// Its consensus messages are lost.
    Mute,
    /// The background jobs of a node do not end, such as its reads from disk. Its log still syncs, and it goes on leading.
    SlowJobs,
    /// A transaction holds two keys, and its background job does not end. Its node leads no range.
    LongWork,
}

impl Trouble {
    /// Whether ranges keep their leaders.
    pub(crate) fn is_slowness(self) -> bool {
        matches!(self, Trouble::Stall | Trouble::Lag | Trouble::SlowJobs | Trouble::LongWork)
    }
}

/// See the [module](self).
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    pub(crate) trouble: Trouble,
    /// Whether it aims at the library, and not at a range of the probers.
    pub(crate) hits_metadata: bool,
    pub(crate) begins: Moment,
    /// When another node is killed and starts again at once.
    pub(crate) restart: Option<Moment>,
    /// Whether the range is mute for a moment before its nodes are lost. That leaves their transactions in doubt.
    pub(crate) begins_silently: bool,
    pub(crate) nodes: usize,
    pub(crate) has_wardens: bool,
    pub(crate) has_searchers: bool,
    pub(crate) has_tenant: bool,
    /// An outage of the library waits until its leader has applied so many more entries. So it strikes between the steps of a change.
    pub(crate) after_entries: u64,
}

impl Outage {
    pub(crate) fn draw(random: &mut Random) -> Outage {
        use Trouble::{CoordinatorCrash, Crash, Lag, LongWork, Mute, Partition, Pause, SlowJobs, Stall};
        let trouble = *random.pick(&[
            Crash,
            Crash,
            Crash,
            Pause,
            Partition,
            Stall,
            Mute,
            Mute,
            SlowJobs,
            LongWork,
            CoordinatorCrash,
            CoordinatorCrash,
            Lag,
        ]);
        let begins = random.between(3500 * MILLI, 5 * SECOND);
        Outage {
            trouble,
            hits_metadata: random.one_in(4),
            begins,
            restart: (!trouble.is_slowness() && random.one_in(4)).then(|| begins + random.between(SECOND, 2 * SECOND)),
            nodes: *random.pick(&[5, 5, 5, 6]),
            has_wardens: random.one_in(3),
            begins_silently: random.one_in(2),
            after_entries: random.below(5),
            has_searchers: random.one_in(2),
            has_tenant: trouble == Lag || (trouble != LongWork && random.one_in(3)),
        }
    }

    /// Leaves out the other faults, and makes links and disks quick.
    pub(crate) fn adjust_temper(&self, temper: &mut Temper) {
        temper.weights = KINDS.map(|kind| (kind == Kind::Flush).into());
        let length = match self.trouble {
            Trouble::LongWork => 5 * SECOND,
            Trouble::CoordinatorCrash => CHANGE_WAIT_MAX + GRACE + 4 * SECOND,
            _ => GRACE + 4 * SECOND,
        };
        temper.faults_until = self.restart.unwrap_or(self.begins) + length;
        temper.quality = Quality {
            delay_min: temper.quality.delay_min.min(MILLI),
            jitter_mean: temper.quality.jitter_mean.min(500 * MICRO),
            loss_permille: 0,
            bytes_per_second: 0,
        };
        temper.sync_mean = temper.sync_mean.min(MILLI);
        (temper.install_mean, temper.read_mean) = (0, 0);
    }

    /// Adds the probers and their ranges, and lifts the limits under which clients wait for each other by design.
    pub(crate) fn adjust_cluster(&self, settings: &mut ClusterSettings, habits: &mut Habits) {
        // All founders vote in the library, and nodes that join do not.
        settings.founders = if self.hits_metadata && !self.trouble.is_slowness() { 3 } else { self.nodes };
        settings.machines = self.nodes;
        settings.cuts.truncate(2);
        settings.cuts.extend(Probe::cuts());
        if self.has_tenant {
            settings.cuts.push(key::encode_prefix(tenant::DB, tenant::GROUPS[1].as_bytes()).into());
            habits.tenant = Some(Tenancy::deleting_at(self.begins + SECOND));
            (habits.flooders, habits.clear_permille) = (0, 0);
        }
        settings.cuts.sort();
        settings.cuts.dedup();
        settings.ranges = dstore_node::first_ranges(&settings.cuts).into();
        let (limits, usual) = (&mut settings.limits, NodeLimits::default());
        limits.request_timeout = usual.request_timeout;
        limits.inflight_bytes_max = usual.inflight_bytes_max;
        limits.portion_bytes_max = limits.portion_bytes_max.max(5_000);
        limits.read_bytes_max = limits.read_bytes_max.max(20_000);
        habits.searchers = if self.has_searchers { 2 } else { 0 };
        habits.wardens = if self.has_wardens { 3 } else { 0 };
        // These seeds are long, so they have fewer of the other clients.
        (habits.bankers, habits.workers) = (habits.bankers.min(1), habits.workers.min(2));
        (habits.watchers, habits.cachers) = (habits.watchers.min(1), habits.cachers.min(1));
        habits.think_mean = habits.think_mean.max(400 * MILLI);
        for machine in 0..self.nodes {
            habits.probes.extend([Reach::Everything, Reach::HealthyKeys].map(|reach| Probe::new(machine, reach)));
        }
        if self.trouble == Trouble::LongWork {
            // The large set is long work under these limits.
            (limits.portion_bytes_max, limits.read_bytes_max) = (20_000, 20_000);
            limits.staged_records_max = 20;
            (settings.cold_one_in, settings.log_remembered) = (0, u64::MAX);
            settings.zones = self.nodes;
            limits.policy.far_place = place_of(SLOW_MACHINE, self.nodes).remove(0);
            // Their work on all keys could become the long one.
            (habits.clear_permille, habits.bankers, habits.searchers) = (0, 0, 0);
            (habits.wardens, habits.flooders, habits.contenders) = (0, 0, 0);
            habits.tenant = None;
            habits.probes.retain(|probe| probe.machine != SLOW_MACHINE);
            habits.probes.push(Probe::new(SLOW_MACHINE, Reach::LargeSet(self.begins)));
            habits.probes.push(Probe::new((SLOW_MACHINE + 1) % self.nodes, Reach::Counts));
        }
    }
}
