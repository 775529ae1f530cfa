//! [`Bug`]: a planted bug in the core of a node or in its driver.

use std::fmt;

use dstore_driver::Planted as DriverBug;
use dstore_node::Planted as CoreBug;

/// Seeds seldom meet the order of events that these need. The scenarios in `node/tests/node/` catch them instead.
const SCRIPTED: [CoreBug; 30] = [
    CoreBug::ApplyDuringInstall,
    CoreBug::CacheStaleMisses,
    CoreBug::JoinFrozenMoment,
    CoreBug::SearchPastMoment,
    CoreBug::CommitUnconfirmed,
    CoreBug::RevokeConfirmed,
    CoreBug::NotLeaderCountsAsNo,
    CoreBug::ForgetBeforeCoordinator,
    CoreBug::ValidatePastPrepared,
    CoreBug::HistoryFromZero,
    CoreBug::ForgetGuests,
    CoreBug::IgnorePreparedGuests,
    CoreBug::IgnoreTickets,
    CoreBug::IgnoreChangesAfterBatch,
    CoreBug::ReadUndecided,
    CoreBug::ReadWithoutStamp,
    CoreBug::PassBlockedClients,
    CoreBug::HidePassingKeys,
    CoreBug::BatchPastFullDatabase,
    CoreBug::BatchPastLeaderless,
    CoreBug::BatchWatched,
    CoreBug::ShareErrors,
    CoreBug::ReverseMessages,
    CoreBug::DivideCondition,
    CoreBug::ShowDraftedVersions,
    CoreBug::FinishOnlyBatches,
    CoreBug::SilenceAllWriters,
    CoreBug::KeepLeftStamp,
    CoreBug::FetchPastSpan,
    CoreBug::KeepCachesAtNewLeader,
];

/// A planted bug of every node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// In the core.
    Core(CoreBug),
    /// In the driver or its sockets.
    Driver(DriverBug),
}

impl Bug {
    /// Every bug that the simulator must catch: those of the core, then those of the client protocol.
    pub fn all() -> impl Iterator<Item = Bug> {
        CoreBug::ALL
            .into_iter()
            .filter(|bug| !SCRIPTED.contains(bug))
            .map(Bug::Core)
            .chain(DriverBug::OF_CLIENTS.into_iter().map(Bug::Driver))
    }

    /// The driver's bug, if it is one.
    pub(crate) fn of_driver(self) -> Option<DriverBug> {
        match self {
            Bug::Driver(bug) => Some(bug),
            Bug::Core(CoreBug::IgnoreFailedSync) => Some(DriverBug::IgnoreFailedSync),
            Bug::Core(_) => None,
        }
    }
}

impl fmt::Debug for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Bug::Core(bug) => bug.fmt(f),
            Bug::Driver(bug) => bug.fmt(f),
        }
    }
}
