//! The check that must catch each planted bug, and the clients and faults with which most seeds let it.

use std::time::Duration;

use dstore_node::{NodeLimits, Planted};

use crate::feature::{Feature, Forced};
use crate::nemesis::{KINDS, Kind, Temper};
use crate::outage::{Outage, Trouble};
use crate::planted::Bug;
use crate::time::{MILLI, SECOND};
use crate::workload::{Habits, Values};

/// The features that a run has only if its bug needs them. They would take time, and their checks might notice the bug first.
/// Most clusters with `Members` begin as one node, and `OddClock` makes the checks of deadlines lenient.
const OPTIONAL: [Feature; 20] = [
    Feature::Deferring,
    Feature::Sharding,
    Feature::Outage,
    Feature::Churn,
    Feature::FirstSplit,
    Feature::Moves,
    Feature::Members,
    Feature::Rollbacks,
    Feature::Upgrade,
    Feature::StoppedClocks,
    Feature::StoppedMonotonic,
    Feature::OddClock,
    Feature::IoThreads,
    Feature::Clears,
    Feature::Bank,
    Feature::Retriers,
    Feature::Wardens,
    Feature::Pausers,
    Feature::Archiver,
    Feature::WrongDate,
];

/// How the runs with one bug are set up.
struct Aim {
    bug: Planted,
    /// Words that only the report of the bug's check has in its first line.
    check: &'static str,
    needs: &'static [Feature],
    trouble: Option<Trouble>,
    limits: fn(&mut NodeLimits),
    /// The only kinds of faults. The seed decides if not set.
    faults: Option<&'static [Kind]>,
    /// Adds clients, or changes what the usual ones do.
    clients: fn(&mut Habits),
}

const fn aim(bug: Planted, check: &'static str) -> Aim {
    Aim { bug, check, needs: &[], trouble: None, limits: |_| {}, faults: None, clients: |_| {} }
}

impl Aim {
    const fn needs(self, needs: &'static [Feature]) -> Aim {
        Aim { needs, ..self }
    }

    const fn outage(self, trouble: Trouble) -> Aim {
        Aim { needs: &[Feature::Sharding, Feature::Outage], trouble: Some(trouble), ..self }
    }

    const fn limits(self, limits: fn(&mut NodeLimits)) -> Aim {
        Aim { limits, ..self }
    }

    const fn faults(self, faults: &'static [Kind]) -> Aim {
        Aim { faults: Some(faults), ..self }
    }

    const fn clients(self, clients: fn(&mut Habits)) -> Aim {
        Aim { clients, ..self }
    }
}

const AIMS: [Aim; Planted::ALL.len()] = [
    // The checker of histories.
    aim(Planted::AnswerBeforeDurable, "lost append").faults(&[Kind::Blackout]).clients(lists),
    aim(Planted::ForgetRequests, "append applied twice").faults(&[Kind::Cut]).clients(lists),
    aim(Planted::CallUncertainNotExecuted, "G1a, read of a refused append")
        .faults(&[Kind::Stall, Kind::Partition])
        .clients(lists),
    aim(Planted::StaleAppend, "incompatible orders").faults(&[]).clients(lists),
    aim(Planted::StaleRange, "internal inconsistency").faults(&[]).clients(range_reads),
    aim(Planted::StaleIncrement, "lost increment").faults(&[]).clients(counters),
    aim(Planted::KeepDeletedRange, "lost update").faults(&[]).clients(cleared_registers),
    aim(Planted::AnswerBeforeCommit, "an expired or removed value returned")
        .faults(&[Kind::Blackout, Kind::Partition])
        .clients(registers),
    aim(Planted::KeepDeadline, "a value is gone before its time").faults(&[]).clients(deadlines),
    aim(Planted::ReadWithoutLease, "G-single, stale read")
        .needs(&[Feature::Leases])
        .faults(&[Kind::Pause, Kind::Partition])
        .clients(lists),
    aim(Planted::ReadPastPrepared, "G-single, cycle with one anti-dependency")
        .needs(&[Feature::Sharding])
        .faults(&[])
        .clients(lists),
    // The clients.
    aim(Planted::ReverseReplies, "cannot be answered").faults(&[]).clients(lists),
    aim(Planted::FrozenSeesCache, "a register without a token").limits(long_work).faults(&[]).clients(long_values),
    aim(Planted::AnswerWithoutGathered, "a scan has ended without").limits(buffered_writes).faults(&[]).clients(scans),
    aim(Planted::KeepPoppedJob, "was handed out twice").faults(&[]).clients(|it| it.workers = 5),
    aim(Planted::ServeAgain, "are lost").faults(&[]).clients(|it| it.workers = 5),
    aim(Planted::EndWaitsEarly, "a wait of").faults(&[]).clients(|it| it.workers = 5),
    aim(Planted::ForgetFeeds, "was never told of").faults(&[Kind::HandOver]).clients(|it| it.watchers = 3),
    aim(Planted::KeepCopies, "a client was never told that").faults(&[]).clients(|it| it.cachers = 3),
    aim(Planted::SkipFences, "of a connection came after").faults(&[]),
    aim(Planted::CommitAtFirstYes, "the accounts add up to")
        .needs(&[Feature::Sharding, Feature::Bank])
        .faults(&[Kind::Flush]),
    aim(Planted::CountClientPause, "only when their client pauses")
        .needs(&[Feature::Pausers])
        .limits(short_timeout)
        .faults(&[]),
    aim(Planted::CountStaleReplica, "a write got OOM below the limit").outage(Trouble::Lag),
    aim(Planted::TrustStoredUsers, "a client has got in by revoked rights")
        .needs(&[Feature::Wardens])
        .faults(&[Kind::Crash, Kind::Partition]),
    aim(Planted::RunKeepsRights, "a user has read after the right was taken away")
        .needs(&[Feature::IoThreads])
        .faults(&[]),
    aim(Planted::ThreadKeepsLease, "after it was")
        .needs(&[Feature::Leases, Feature::IoThreads])
        .faults(&[Kind::HandOver]),
    aim(Planted::KeepFailedWrites, "a counter is not exact").needs(&[Feature::Retriers]).faults(&[]),
    aim(Planted::SweepReceiptsEarly, "a repeat got another reply").needs(&[Feature::Retriers]).faults(&[]),
    aim(Planted::StaleAcknowledgement, "two contenders have removed the same item")
        .faults(&[])
        .clients(|it| it.contenders = 4),
    aim(Planted::KeepRemovedFields, "a collection has the wrong size").faults(&[]).clients(|it| it.trimmers = 1),
    aim(Planted::LoseBloomItems, "a sketch has lost an item").faults(&[]).clients(|it| it.sketchers = 1),
    aim(Planted::LoseArrayElements, "a sparse array has the wrong elements")
        .faults(&[])
        .clients(|it| it.array_writers = 1),
    aim(Planted::SkipBackfill, "time series have different totals").faults(&[]).clients(|it| it.samplers = 1),
    aim(Planted::KeepRemovedElement, "a search for vectors returns").faults(&[]).clients(|it| it.seekers = 4),
    aim(Planted::StaleSearch, "a search disagrees with its documents").faults(&[]).clients(|it| it.searchers = 3),
    aim(Planted::LosePart, "a search has seen half of a transaction")
        .needs(&[Feature::Sharding])
        .faults(&[])
        .clients(|it| it.searchers = 3),
    aim(Planted::SkipCursorRow, "a cursor has").faults(&[]).clients(|it| it.searchers = 3),
    // Availability during an outage.
    aim(Planted::NeverRevoke, "a request for healthy ranges has failed").outage(Trouble::Mute),
    aim(Planted::KeepHoldsWhileQueued, "a request for healthy ranges was not answered in time")
        .outage(Trouble::LongWork),
    aim(Planted::NeverForgetLeader, "a request for a range that is down has not failed at once").outage(Trouble::Mute),
    // The audit of replicas.
    aim(Planted::DropRightCounts, "the keys of each database are counted as")
        .needs(&[Feature::Sharding, Feature::Churn])
        .faults(&[]),
    aim(Planted::ForgetSizes, "the sizes of the databases are stored as").needs(&[Feature::Sharding]).faults(&[]),
    aim(Planted::CopyNothing, "and the index does not say so")
        .needs(&[Feature::Sharding, Feature::Churn])
        .faults(&[])
        .clients(deadlines),
    aim(Planted::ReceiptsStayBehind, "does not match the index").needs(&[
        Feature::Sharding,
        Feature::Churn,
        Feature::Moves,
        Feature::Retriers,
    ]),
    aim(Planted::KeepChunks, "belongs to nobody").faults(&[]).clients(long_values),
    aim(Planted::FinishWithoutJournal, "an index differs from its documents")
        .needs(&[Feature::Sharding])
        .faults(&[])
        .clients(|it| it.searchers = 3),
    aim(Planted::SectionsStayBehind, "applied the same and hold different data")
        .faults(&[Kind::Crash, Kind::Flush])
        .clients(|it| it.searchers = 3),
    // The nodes.
    aim(Planted::DurableWhenSubmitted, "panicked at"),
    aim(Planted::LoseStaged, "stopped:").limits(long_work).faults(&[]).clients(collections),
    aim(Planted::CutAheadOfData, "does not start").faults(&[Kind::Crash, Kind::Flush]),
    aim(Planted::ForgetTerm, "without writing that term to its log").faults(&[Kind::Crash]),
    aim(Planted::TrustOldDisk, "takes part on an old disk")
        .needs(&[Feature::Members, Feature::Rollbacks])
        .faults(&[Kind::RollBack]),
    aim(Planted::CountStarts, "like an earlier start")
        .needs(&[Feature::Members, Feature::Rollbacks])
        .faults(&[Kind::RollBack]),
    aim(Planted::BelieveGreetings, "a node has taken the stranger for a member").faults(&[Kind::Stranger]),
    aim(Planted::StoreParentSpan, "overlap").needs(&[Feature::Sharding, Feature::Churn]).faults(&[]),
    aim(Planted::DropOnStaleNews, "and has dropped its replica")
        .needs(&[Feature::Sharding, Feature::Churn, Feature::Moves])
        .faults(&[Kind::Flush]),
    aim(Planted::CutLogOfNewRange, "a node deletes entries that the archive lacks")
        .needs(&[Feature::Sharding, Feature::Churn, Feature::Moves, Feature::Archiver])
        .faults(&[Kind::Flush]),
    // The bounds after the faults.
    aim(Planted::ForgetCursor, "clients do not succeed").faults(&[]).clients(|it| it.searchers = 3),
    aim(Planted::KeepMovedReplica, "splits, merges and moves do not end")
        .needs(&[Feature::Sharding, Feature::Churn, Feature::Moves])
        .faults(&[]),
    aim(Planted::SweepEarly, "what has expired or was replaced is not removed").faults(&[]).clients(deadlines),
];

/// Limits so low that most commands run on another thread, and log their records in portions.
fn long_work(limits: &mut NodeLimits) {
    (limits.portion_bytes_max, limits.read_bytes_max, limits.staged_records_max) = (600, 1_500, 3);
}

/// New keys stay in the write buffer for long, and scans go to the engine.
fn buffered_writes(limits: &mut NodeLimits) {
    (limits.write_buffer_records_max, limits.warm_up_records) = (4096, 0);
}

fn short_timeout(limits: &mut NodeLimits) {
    limits.request_timeout = Duration::from_millis(500);
}

/// The usual clients use only lists, which are stored as strings, and often send pipelines.
fn lists(habits: &mut Habits) {
    (habits.counter_permille, habits.register_permille, habits.set_permille) = (0, 0, 0);
    (habits.values, habits.partial_permille) = (Values::SHORT, 0);
    (habits.keys, habits.burst_permille, habits.think_mean) = (2, 300, 30 * MILLI);
}

fn range_reads(habits: &mut Habits) {
    lists(habits);
    (habits.range_permille, habits.block_permille) = (200, 500);
}

fn scans(habits: &mut Habits) {
    lists(habits);
    habits.scan_permille = 200;
}

fn collections(habits: &mut Habits) {
    lists(habits);
    (habits.values.collections, habits.trimmers) = (true, 1);
}

fn counters(habits: &mut Habits) {
    lists(habits);
    habits.counter_permille = 1000;
}

fn registers(habits: &mut Habits) {
    lists(habits);
    habits.register_permille = 1000;
}

fn cleared_registers(habits: &mut Habits) {
    registers(habits);
    (habits.clear_permille, habits.block_permille) = (200, 500);
}

fn deadlines(habits: &mut Habits) {
    registers(habits);
    (habits.expiry_permille, habits.life_ms_max) = (700, 1000);
    (habits.block_permille, habits.detour_permille) = (500, 700);
    // After a write with an unknown outcome, the checker accepts that a value is gone.
    habits.leave_permille = 0;
}

fn long_values(habits: &mut Habits) {
    registers(habits);
    habits.values.long = true;
}

impl Bug {
    fn aim(self) -> &'static Aim {
        AIMS.iter().find(|aim| aim.bug == self.0).expect("every bug has an aim")
    }

    /// Words that identify the report of the check that must catch this bug.
    pub fn check(self) -> &'static str {
        self.aim().check
    }

    /// Replaces the optional clients by those that the bug needs. Others would take time, and might notice it first.
    pub(crate) fn choose_others(self, habits: &mut Habits) {
        (habits.workers, habits.producers, habits.watchers, habits.cachers) = (0, 0, 0, 0);
        (habits.trimmers, habits.sketchers, habits.array_writers, habits.samplers) = (0, 0, 0, 0);
        (habits.searchers, habits.seekers, habits.contenders, habits.flooders) = (0, 0, 0, 0);
        habits.tenant = None;
        (self.aim().clients)(habits);
    }

    /// Sets the limits that the bug needs.
    pub(crate) fn choose_limits(self, limits: &mut NodeLimits) {
        (self.aim().limits)(limits);
    }

    /// Keeps only the faults that the bug needs, and makes them frequent.
    pub(crate) fn choose_faults(self, temper: &mut Temper) {
        if let Some(kinds) = self.aim().faults {
            temper.weights = KINDS.map(|kind| kinds.contains(&kind).into());
            (temper.aim_permille, temper.interval_mean) = (700, temper.interval_mean.min(SECOND));
        }
    }

    /// The features that the seed does not decide.
    pub(crate) fn features(self) -> Forced {
        let needed = self.aim().needs.iter().map(|feature| (*feature, true));
        OPTIONAL.into_iter().map(|feature| (feature, false)).chain(needed).collect()
    }

    /// Changes an outage into the one that the bug needs.
    pub(crate) fn choose_outage(self, drawn: Outage) -> Outage {
        let Some(trouble) = self.aim().trouble else { return drawn };
        Outage { trouble, restart: None, has_searchers: false, has_tenant: trouble == Trouble::Lag, ..drawn }
    }
}
