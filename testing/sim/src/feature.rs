//! The features that a run may have: kinds of clients, of clusters and of clocks. One table says how often each is on.
//!
//! Each feature has a [stream](Streams) of random numbers under its name. The first number decides whether the feature is on, and the
//! others serve whatever it needs. A feature refers only to features above it, so a new row changes the choice of no other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use crate::random::Streams;

/// When a feature is on.
struct Rule {
    /// It is on in this many of that many seeds, among those that `needs` and `excludes` allow.
    chance: (u64, u64),
    needs: &'static [Feature],
    excludes: &'static [Feature],
}

macro_rules! features {
    ($(
        $(#[$doc:meta])*
        $feature:ident = $name:literal, $some:literal in $all:literal
        $(, needs [$($needs:ident),*])? $(, excludes [$($excludes:ident),*])?;
    )*) => {
        /// A part of the simulation that only some seeds have.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Feature {
            $($(#[$doc])* $feature),*
        }

        /// All features, in the order of the table.
        pub const FEATURES: &[Feature] = &[$(Feature::$feature),*];

        impl Feature {
            /// The name of its stream, also used on the command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Feature::$feature => $name),*
                }
            }

            fn rule(self) -> Rule {
                match self {
                    $(Feature::$feature => Rule {
                        chance: ($some, $all),
                        needs: &[$($(Feature::$needs),*)?],
                        excludes: &[$($(Feature::$excludes),*)?],
                    }),*
                }
            }
        }
    };
}

features! {
    /// The cluster has several ranges of keys, or gets them.
    Sharding = "sharding", 5 in 7;
    /// One long fault replaces the others, and requests are timed. It excludes whatever else delays them, and draws some clients itself.
    Outage = "outage", 1 in 10, needs [Sharding];
    /// An operator splits and merges ranges.
    Churn = "churn", 3 in 4, needs [Sharding], excludes [Outage];
    /// The cluster is founded with one range of keys.
    FirstSplit = "first-split", 2 in 5, needs [Churn];
    /// The cluster has more nodes than replicas, and an operator moves these.
    Moves = "moves", 4 in 7, needs [Churn];

    /// No faults at all, so clients can check more.
    Calm = "calm", 1 in 24, excludes [Outage];
    /// Nodes join and leave.
    Members = "members", 1 in 2, excludes [Outage, Calm];
    /// Changes of members are the only faults.
    OnlyMembers = "only-members", 1 in 12, needs [Members];
    /// Disks go back in time, and their nodes are replaced.
    Rollbacks = "rollbacks", 1 in 2, needs [Members];
    /// Messages of transactions and of placement are lost, delayed and repeated.
    LossyMessages = "lossy-messages", 1 in 2, needs [Sharding], excludes [Outage, Calm];
    /// The nodes begin one feature level lower, and restart one after the other with the new program. A cluster without cuts begins
    /// unsplit, and the finalization converts it.
    Upgrade = "upgrade", 4 in 9, excludes [Outage, Calm];
    /// Nobody finalizes the upgrade.
    OpenUpgrade = "open-upgrade", 1 in 8, needs [Upgrade];
    /// The operator's first split does not wait for the finalization.
    EarlySplit = "early-split", 1 in 4, needs [FirstSplit, Upgrade], excludes [OpenUpgrade];
    /// The cluster is founded with `sharding = false`, and keeps that. Half of the runs with `first-split` begin so too.
    NoConsent = "no-consent", 1 in 3, excludes [Sharding];
    /// Some processes act like a later release, and send unknown fields and messages.
    LaterRelease = "later-release", 1 in 4;

    /// Leaders answer reads under a lease.
    Leases = "leases", 1 in 3;
    /// Pauses stop both clocks, as a hypervisor does. No lease survives that.
    StoppedClocks = "stopped-clocks", 9 in 10, excludes [Outage, Leases];
    /// Clocks also run 20 % fast or slow, and dates are off by a minute.
    LyingClocks = "lying-clocks", 5 in 9, needs [StoppedClocks];
    /// Pauses stop the monotonic clock, and the date is set afterwards.
    StoppedMonotonic = "stopped-monotonic", 1 in 8, excludes [Outage, StoppedClocks];
    /// One date is off by an hour. A fixed majority of good clocks must outvote it.
    OddClock = "odd-clock", 1 in 3, excludes [Outage, Members, StoppedClocks, StoppedMonotonic];

    /// Followers serve reads.
    FollowerReads = "follower-reads", 3 in 7;
    /// Nodes have I/O threads, and pollers keep these reading.
    IoThreads = "io-threads", 3 in 8;
    /// Nodes warm their caches and commit in groups. Without that, more reads reach the engine, and more entries are in flight.
    WarmCaches = "warm-caches", 2 in 3;
    /// The cache is too small for the data.
    SmallCache = "small-cache", 1 in 5;
    /// Transactions defer all their changes, as the largest do.
    Deferring = "deferring", 1 in 6, excludes [Outage];
    /// Usual replies wait for memory, and are fetched in parts.
    SmallReplies = "small-replies", 1 in 4, excludes [Outage];

    /// Clients send FLUSHDB and FLUSHALL. It excludes the clients whose checks need their keys to stay.
    Clears = "clears", 3 in 10;
    /// Clients exchange jobs through blocking pops.
    Workers = "workers", 1 in 3, excludes [Clears];
    /// Five workers wait on queues in several ranges, which other clients fill.
    Producers = "producers", 1 in 2, needs [Sharding], excludes [Clears];
    /// Workers send pipelines, if there are any workers.
    Pipelines = "pipelines", 3 in 10, excludes [Clears];
    /// Clients follow KV.WATCH.
    Watchers = "watchers", 1 in 3, excludes [Clears];
    /// Clients keep copies of keys until these are invalidated.
    Cachers = "cachers", 1 in 3, excludes [Clears];
    /// Clients move money between ranges.
    Bank = "bank", 3 in 4, needs [Sharding];
    /// Clients repeat their writes with KV.ONCE.
    Retriers = "retriers", 2 in 9, excludes [Outage, Clears];
    /// A client fills a database to four fifths of its quota.
    Tenant = "tenant", 2 in 9, excludes [Clears];
    /// The tenant raises `databases`, and uses one from 16 on.
    FurtherDatabase = "further-database", 3 in 5, needs [Tenant], excludes [Outage];
    /// Clients overfill a database. Their quota would replace the tenant's.
    Flooders = "flooders", 1 in 5, excludes [Tenant];
    /// Clients create indexes and search them.
    Searchers = "searchers", 1 in 6, excludes [Outage];
    /// Clients search for near vectors.
    Seekers = "seekers", 1 in 2, needs [Searchers];
    /// A client removes members in bulk. It and the seekers each write so much that the bounds of recovery allow for only one of them.
    Trimmer = "trimmer", 1 in 11, excludes [Outage, Seekers];
    /// Clients compete by conditional writes and streams.
    Contenders = "contenders", 1 in 11;
    /// Clients revoke rights, and try to get in by them. Their wrong passwords would delay the logins of a calm run's pollers.
    Wardens = "wardens", 1 in 8, excludes [Outage, Calm];
    /// Clients add items to sketches.
    Sketchers = "sketchers", 1 in 11, excludes [Outage];
    /// Clients change arrays.
    ArrayWriters = "array-writers", 1 in 22, excludes [Outage];
    /// Clients write time series.
    Samplers = "samplers", 1 in 11, excludes [Outage];
    /// Clients read their replies late. Calm runs have them in any case.
    Pausers = "pausers", 1 in 10, excludes [Outage];
    /// A client archives the logs, and a rival asks for its lease.
    Archiver = "archiver", 1 in 5, excludes [Outage];

    /// All dates are a month ahead for a while, and an operator resets the cluster's time. That needs good clocks and a final upgrade,
    /// ends an archive, and waits for the sweep. The jump also ends the hour for which KV.WATCH keeps changes. The other excluded clients
    /// set deadlines, and expect no refusal.
    WrongDate = "wrong-date", 2 in 3, excludes [
        Outage, Upgrade, StoppedClocks, StoppedMonotonic, OddClock, Watchers, Retriers, FurtherDatabase, Flooders, Searchers, Trimmer,
        Archiver
    ];
}

impl FromStr for Feature {
    type Err = String;

    fn from_str(name: &str) -> Result<Feature, String> {
        let found = FEATURES.iter().find(|feature| feature.name() == name);
        found.copied().ok_or_else(|| format!("the features are {}", names(FEATURES.iter().copied())))
    }
}

/// The names of features, separated by commas.
pub(crate) fn names(features: impl Iterator<Item = Feature>) -> String {
    Vec::from_iter(features.map(Feature::name)).join(",")
}

/// Features that are on or off whatever the seed draws.
pub type Forced = BTreeMap<Feature, bool>;

/// The features of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeatureSet(BTreeSet<Feature>);

impl FeatureSet {
    /// Draws the features. One that is forced on also turns on what it needs, and turns off what it excludes, unless those are forced
    /// too. The rules of the table always hold, so a feature stays off if other forced ones contradict it.
    pub fn draw(streams: &mut Streams, mut forced: Forced) -> FeatureSet {
        for feature in FEATURES.iter().rev() {
            if forced.get(feature) == Some(&true) {
                let Rule { needs, excludes, .. } = feature.rule();
                for other in needs.iter().chain(excludes) {
                    forced.entry(*other).or_insert(needs.contains(other));
                }
            }
        }
        let mut on = BTreeSet::new();
        for feature in FEATURES {
            let Rule { chance: (some, all), needs, excludes } = feature.rule();
            let is_drawn = streams.of(feature.name()).below(all) < some;
            let is_allowed = needs.iter().all(|it| on.contains(it)) && !excludes.iter().any(|it| on.contains(it));
            if is_allowed && forced.get(feature).copied().unwrap_or(is_drawn) {
                on.insert(*feature);
            }
        }
        FeatureSet(on)
    }

    /// Whether a feature is on.
    pub fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature)
    }
}

impl fmt::Display for FeatureSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&names(self.0.iter().copied()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_has_its_own_name_and_refers_only_to_earlier_ones() {
        for feature in FEATURES {
            assert_eq!(feature.name().parse(), Ok(*feature));
            let Rule { needs, excludes, .. } = feature.rule();
            assert!(needs.iter().chain(excludes).all(|other| other < feature), "{feature:?}");
        }
    }

    #[test]
    fn a_forced_feature_is_on_in_every_seed() {
        for feature in FEATURES {
            for seed in 1..=30 {
                let features = FeatureSet::draw(&mut Streams::new(seed), Forced::from([(*feature, true)]));
                assert!(features.has(*feature), "seed {seed} lacks {feature:?}: {features}");
            }
        }
    }

    #[test]
    fn forcing_a_feature_changes_no_unrelated_one() {
        for seed in 1..=30 {
            let draw =
                |is_on| FeatureSet::draw(&mut Streams::new(seed), Forced::from([(Feature::Contenders, is_on)])).0;
            assert_eq!(Vec::from_iter(draw(true).symmetric_difference(&draw(false))), [&Feature::Contenders]);
        }
    }
}
