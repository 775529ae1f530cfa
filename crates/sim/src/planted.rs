//! [`Bug`]: a planted bug in the core of a node or in its driver.

use std::fmt;

use dstore_driver::Planted as DriverBug;
use dstore_node::Planted as CoreBug;

use crate::nemesis::{KINDS, Kind, Temper};
use crate::time::Stopped;

/// A planted bug of every node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// In the core.
    Core(CoreBug),
    /// In the driver or its sockets.
    Driver(DriverBug),
}

impl Bug {
    /// Leaves out clients that would change the course of the seeds that are known to catch it.
    pub(crate) fn choose_others(self, habits: &mut crate::workload::Habits) {
        if self != Bug::Core(CoreBug::KeepCopies) {
            habits.cachers = 0;
        }
    }

    /// Keeps only the faults that a rare bug needs. Otherwise it takes hundreds of seeds to draw such a mixture.
    pub(crate) fn choose_faults(self, temper: &mut Temper) {
        let kinds: &[Kind] = match self {
            Bug::Core(CoreBug::AcceptStale) => &[Kind::Stray],
            Bug::Core(CoreBug::HearStrangers | CoreBug::BelieveGreetings | CoreBug::TrustAnyKey) => &[Kind::Stranger],
            Bug::Core(CoreBug::IgnoreFailedSync) => &[Kind::Broken, Kind::Blackout],
            Bug::Core(CoreBug::ReadByOldClock | CoreBug::KeepLeaseAfterPause | CoreBug::LeaseWithStoppedClocks) => {
                &[Kind::Pause]
            }
            Bug::Core(CoreBug::CallUnfetchedNotExecuted) => &[Kind::Cut],
            Bug::Core(CoreBug::SkipFences) => &[],
            _ => return,
        };
        temper.weights = KINDS.map(|kind| kinds.contains(&kind).into());
    }

    /// The clocks that pauses must stop for it to show.
    pub(crate) fn stopped_clocks(self) -> Option<Stopped> {
        match self {
            Bug::Core(CoreBug::KeepLeaseAfterPause) => Some(Stopped::Monotonic),
            Bug::Core(CoreBug::LeaseWithStoppedClocks) => Some(Stopped::Both),
            _ => None,
        }
    }

    /// Every bug: those of the core, then those of the client protocol.
    pub fn all() -> impl Iterator<Item = Bug> {
        CoreBug::ALL.into_iter().map(Bug::Core).chain(DriverBug::DOOR.into_iter().map(Bug::Driver))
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
