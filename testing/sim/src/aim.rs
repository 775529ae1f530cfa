//! Aims a seed at a planted bug, with clients and faults that other seeds can draw too.

use dstore_node::Planted as CoreBug;

use crate::nemesis::{KINDS, Kind, Temper};
use crate::outage::Trouble;
use crate::planted::Bug;
use crate::time::{MILLI, SECOND, Stopped};

/// The machine whose clock is ahead, where a bug needs one.
const ODD_MACHINE: usize = 0;

impl Bug {
    /// Leaves out clients that would change the course of the seeds that are known to catch it, and adds those that it needs.
    pub(crate) fn choose_others(self, habits: &mut crate::workload::Habits) {
        if self.is_about_invalidations() {
            (habits.cachers, habits.clear_permille) = (3, 0);
        } else if self != Bug::Core(CoreBug::KeepCopies) {
            habits.cachers = 0;
        }
        if self == Bug::Core(CoreBug::CursorPassesSlowRange) && habits.clear_permille == 0 {
            habits.watchers = 3;
        }
        if matches!(self, Bug::Core(CoreBug::EvictLocked | CoreBug::KeepExpiringCounts)) {
            habits.flooders = 4;
        }
        if matches!(self, Bug::Core(CoreBug::StaleSearch | CoreBug::SkipSearchedKeys)) {
            habits.searchers = 3;
        }
        if self.is_about_vectors() {
            (habits.seekers, habits.clear_permille) = (4, 0);
        }
        if self.is_about_sections() || matches!(self, Bug::Core(CoreBug::ForgetCursor | CoreBug::SkipCursorRow)) {
            (habits.searchers, habits.clear_permille) = (3, 0);
        }
        habits.sketchers = usize::from(self == Bug::Core(CoreBug::LoseSketchPages));
        habits.array_writers = usize::from(self == Bug::Core(CoreBug::StaleArrayLeaf));
        habits.samplers = usize::from(self == Bug::Core(CoreBug::LoseSampleChunks));
        habits.trims_hash = self == Bug::Core(CoreBug::KeepMergedPage);
        if habits.trims_hash || matches!(self, Bug::Core(CoreBug::ForgetDetachedPages | CoreBug::LoseLateCounts)) {
            habits.trimmers = 1;
        }
        if matches!(
            self,
            Bug::Core(CoreBug::StaleCondition | CoreBug::StaleAcknowledgement | CoreBug::KeepKilledChanges)
        ) {
            habits.contenders = 4;
        }
        if self.needs_odd_clock() {
            // Never lower the share. A seed with only registers may clear their database, which would delete other keys.
            habits.register_permille = habits.register_permille.max(400);
            (habits.expiry_permille, habits.life_ms_max) = (700, 20_000);
        }
        if self == Bug::Core(CoreBug::SkipReadLocks) {
            // Write skew needs blocks that overlap in time, on few keys.
            (habits.keys, habits.block_permille, habits.read_permille, habits.think_mean) = (4, 500, 500, 30 * MILLI);
            (habits.counter_permille, habits.register_permille, habits.set_permille, habits.clear_permille) =
                (0, 0, 0, 0);
            (habits.workers, habits.watchers, habits.partial_permille) = (0, 0, 0);
        }
    }

    /// Keeps the nodes at level 14 unless the bug needs more, prefetched records out of their caches, and reads without shortcuts.
    /// Anything else would change the course of the seeds that are known to catch it.
    pub(crate) fn choose_limits(self, limits: &mut dstore_node::NodeLimits) {
        limits.caches_prefetched = false;
        limits.read_shortcuts = false;
        if !matches!(
            self,
            Bug::Core(
                CoreBug::KeepMergedPage
                    | CoreBug::LoseSketchPages
                    | CoreBug::StaleArrayLeaf
                    | CoreBug::LoseSampleChunks
            )
        ) && !self.needs_archiver()
            && !self.needs_retriers()
        {
            limits.level_max = dstore_node::AUTO_UPGRADE_LEVEL_MAX;
        }
    }

    /// Whether it shows only with I/O threads. These are the first in the list.
    pub(crate) fn needs_io_threads(self) -> bool {
        matches!(self, Bug::Core(bug) if bug as u32 <= CoreBug::ThreadOvertakes as u32)
    }

    /// Whether it shows only with several ranges. These are the last in the list.
    pub(crate) fn needs_cuts(self) -> bool {
        matches!(self, Bug::Core(bug) if bug as u32 >= CoreBug::CommitAtFirstYes as u32)
    }

    /// Whether it shows only with splits and merges. These are the last of those.
    pub(crate) fn needs_churn(self) -> bool {
        matches!(self, Bug::Core(bug) if bug as u32 > CoreBug::NeverForgetLeader as u32)
    }

    /// Whether it shows only with more nodes than replicas.
    pub(crate) fn needs_moves(self) -> bool {
        matches!(self, Bug::Core(bug) if bug as u32 > CoreBug::KeepLeftStamp as u32)
    }

    /// The outage that it needs, if any.
    pub(crate) fn trouble(self) -> Option<Trouble> {
        match self {
            Bug::Core(CoreBug::KeepHoldsWhileQueued) => Some(Trouble::LongWork),
            Bug::Core(CoreBug::HoldAllKeysForLibrary) => Some(Trouble::CoordinatorCrash),
            Bug::Core(CoreBug::CountStaleReplica) => Some(Trouble::Lag),
            Bug::Core(CoreBug::NeverRevoke | CoreBug::NeverForgetLeader | CoreBug::AwaitLibraryFinish) => {
                Some(Trouble::Mute)
            }
            _ => None,
        }
    }

    /// Whether its outage must strike the metadata range.
    pub(crate) fn needs_lost_metadata(self) -> bool {
        self == Bug::Core(CoreBug::AwaitLibraryFinish)
    }

    /// Whether it shows only if clients pause their reading.
    pub(crate) fn needs_pausers(self) -> bool {
        self == Bug::Core(CoreBug::CountClientPause)
    }

    /// Whether it shows only if a client archives the logs.
    pub(crate) fn needs_archiver(self) -> bool {
        matches!(
            self,
            Bug::Core(
                CoreBug::CutLogOfNewRange
                    | CoreBug::DeleteUnarchivedLog
                    | CoreBug::DeleteLogOnReturn
                    | CoreBug::KeepExpiredLease
            )
        )
    }

    /// Whether it shows only if clients use KV.ONCE.
    pub(crate) fn needs_retriers(self) -> bool {
        use CoreBug::{ReceiptsStayBehind, SkipUnchangedReceipt, StaleReceipt, SweepReceiptsEarly};
        matches!(self, Bug::Core(StaleReceipt | SkipUnchangedReceipt | SweepReceiptsEarly | ReceiptsStayBehind))
    }

    /// Whether it shows only if rights are revoked.
    pub(crate) fn needs_wardens(self) -> bool {
        self == Bug::Core(CoreBug::TrustStoredUsers)
    }

    /// Whether it shows only if the only voter of a range starts with its clock far ahead, while it hears no other node.
    pub(crate) fn needs_odd_clock(self) -> bool {
        self == Bug::Core(CoreBug::ServeByUncheckedClock)
    }

    /// Gives each range one copy, and one node a clock that is far ahead and most of the faults, if it shows only then.
    pub(crate) fn choose_clock(self, temper: &mut Temper, limits: &mut dstore_node::NodeLimits) {
        if self.needs_odd_clock() {
            (temper.odd_clock, temper.victim) = (Some((ODD_MACHINE, crate::run::ODD_CLOCK_US)), Some(ODD_MACHINE));
            // A partition must outlast the probation after a start.
            (temper.interval_mean, temper.duration_mean, temper.faults_until) = (SECOND, 3 * SECOND, 20 * SECOND);
            limits.policy.replicas = 1;
        }
    }

    fn is_about_vectors(self) -> bool {
        use CoreBug::{KeepRemovedElement, StaleHybridSearch, StaleNeighbours, StaleSimilarity};
        matches!(self, Bug::Core(StaleNeighbours | StaleHybridSearch | StaleSimilarity | KeepRemovedElement))
    }

    fn is_about_sections(self) -> bool {
        use CoreBug::{FinishWithoutJournal, ForgetSections, KeepWholeSections, SectionsStayBehind};
        matches!(self, Bug::Core(ForgetSections | SectionsStayBehind | FinishWithoutJournal | KeepWholeSections))
    }

    fn is_about_invalidations(self) -> bool {
        use CoreBug::{IgnoreInvalidationGap, KeepCachesAtNewLeader, NoRemoteInvalidations};
        matches!(self, Bug::Core(IgnoreInvalidationGap | KeepCachesAtNewLeader | NoRemoteInvalidations))
    }

    /// Keeps only the faults that a rare bug needs. Otherwise it takes hundreds of seeds to draw such a mixture.
    pub(crate) fn choose_faults(self, temper: &mut Temper) {
        let kinds: &[Kind] = match self {
            Bug::Core(CoreBug::ThreadSeesHalfEntry | CoreBug::ThreadKeepsRights | CoreBug::ThreadOvertakes) => &[],
            Bug::Core(CoreBug::RunKeepsRights) => &[],
            Bug::Core(CoreBug::ThreadReadsAfterLease) => &[Kind::Pause],
            Bug::Core(CoreBug::ThreadKeepsLease | CoreBug::ForgetSections) => &[Kind::HandOver],
            Bug::Core(CoreBug::CountClientPause) => &[],
            Bug::Core(CoreBug::AcceptStale) => &[Kind::Stray],
            Bug::Core(CoreBug::TrustOldDisk | CoreBug::CountStarts) => &[Kind::RollBack],
            Bug::Core(CoreBug::HearStrangers | CoreBug::BelieveGreetings | CoreBug::TrustAnyKey) => &[Kind::Stranger],
            Bug::Core(CoreBug::IgnoreFailedSync) => &[Kind::Broken, Kind::Blackout],
            Bug::Core(CoreBug::ReadByOldClock | CoreBug::KeepLeaseAfterPause | CoreBug::LeaseWithStoppedClocks) => {
                &[Kind::Pause]
            }
            Bug::Core(CoreBug::CallUnfetchedNotExecuted) => &[Kind::Cut],
            Bug::Core(CoreBug::RetryCommitted) => &[Kind::Pause, Kind::Partition],
            Bug::Core(CoreBug::SkipFences | CoreBug::ReadPastPrepared | CoreBug::EvictLocked) => &[],
            Bug::Core(CoreBug::CursorPassesSlowRange) => &[Kind::Slow, Kind::HandOver],
            // A harmless fault, so that messages of transactions are lost too.
            Bug::Core(
                CoreBug::PrepareBehindFence
                | CoreBug::SkipReadLocks
                | CoreBug::ForgetAtFinish
                | CoreBug::TrustEndedHold,
            ) => &[Kind::Flush],
            Bug::Core(CoreBug::TrustStoredUsers | CoreBug::ServeByUncheckedClock) => &[Kind::Crash, Kind::Partition],
            Bug::Core(CoreBug::ForgetPrepared) => &[Kind::HandOver, Kind::Crash],
            Bug::Core(CoreBug::DropOnStaleNews | CoreBug::IgnoreInvalidationGap) => &[Kind::Flush],
            Bug::Core(CoreBug::NoRemoteInvalidations | CoreBug::MixFetchedStates) => &[],
            Bug::Core(CoreBug::DeleteLogBeforeMarker | CoreBug::RefoundDroppedRange) => &[Kind::Crash, Kind::Blackout],
            _ if self.needs_archiver() => &[Kind::Flush],
            _ => return,
        };
        temper.weights = KINDS.map(|kind| kinds.contains(&kind).into());
        temper.aim_permille = 700;
    }

    /// The clocks that pauses must stop for it to show.
    pub(crate) fn stopped_clocks(self) -> Option<Stopped> {
        match self {
            Bug::Core(CoreBug::KeepLeaseAfterPause) => Some(Stopped::Monotonic),
            Bug::Core(CoreBug::LeaseWithStoppedClocks) => Some(Stopped::Both),
            _ => None,
        }
    }
}
