//! [`Disk`]: what a node knows of its own disk and the other nodes' disks. `governor/disk.rs` acts on it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use dstore_kv::Growth;
use dstore_raft::Time;
use dstore_storage::RangeId;

/// Older reports are ignored: several reports were lost since.
const REPORT_COUNTS_FOR: Duration = Duration::from_secs(10);

/// Interval between snapshots for a node with low space.
const SNAPSHOT_INTERVAL_LOW: Duration = Duration::from_secs(10);

/// Free space on a node's disk, as its driver measures it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// Enough.
    #[default]
    Ample,
    /// So little that the data should not grow.
    Low,
    /// So little that the rest is reserved for deletes.
    Critical,
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Space::Ample => "ample",
            Space::Low => "low",
            Space::Critical => "critical",
        })
    }
}

/// The state of a disk, for operators.
#[derive(Clone, Debug, Default)]
pub struct DiskStatus {
    /// Free space as a level.
    pub space: Space,
    /// Free space in bytes, if it was measured.
    pub free_bytes: Option<u64>,
    /// Whether writes are stalled.
    pub stalled: bool,
    /// Why this node refuses writes that grow the data, if it leads user data and does so.
    pub refuses: Option<String>,
}

/// What a node knows of its own disk and the other nodes' disks.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) space: Space,
    pub(crate) free_bytes: Option<u64>,
    /// When free space last stopped being ample.
    pub(crate) short_since: Time,
    pub(crate) next_look: Time,
    /// Start time of the write that was overdue at the last check.
    pub(crate) late: Option<Time>,
    pub(crate) stall: Option<Stall>,
    pub(crate) heard: BTreeMap<u64, Heard>,
    pub(crate) next_report: Time,
    /// When leadership was last handed over, or a handover was tried.
    pub(crate) given_away: BTreeMap<RangeId, Time>,
    /// The ranges that this node leads and serves.
    pub(crate) served: BTreeMap<RangeId, Served>,
    /// When nodes with low space were last sent a snapshot.
    snapshots_tried: BTreeMap<(RangeId, u64), Time>,
}

/// A disk stall, current or just over.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stall {
    pub(crate) since: Time,
    pub(crate) last_seen: Time,
}

/// The last report on another node's disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heard {
    pub(crate) space: Space,
    pub(crate) stalled: bool,
    pub(crate) at: Time,
}

#[derive(Debug)]
pub(crate) struct Served {
    pub(crate) since: Time,
    pub(crate) refusal: Option<Growth>,
}

impl Disk {
    pub(crate) fn is_stalled(&self) -> bool {
        self.stall.is_some()
    }

    /// Whether this node has ample space.
    pub(crate) fn is_ample(&self) -> bool {
        self.space == Space::Ample
    }

    /// Whether to send a node a snapshot now. With low space it is tried now and then: after deletes it may be small, and
    /// nothing else removes that node's old data.
    pub(crate) fn try_snapshot(&mut self, now: Time, range: RangeId, node: u64) -> bool {
        self.snapshots_tried.retain(|_, at| now.since(*at) < SNAPSHOT_INTERVAL_LOW);
        match self.heard(now, node).map_or(Space::Ample, |heard| heard.space) {
            Space::Ample => true,
            Space::Low if !self.snapshots_tried.contains_key(&(range, node)) => {
                self.snapshots_tried.insert((range, node), now);
                true
            }
            Space::Low | Space::Critical => false,
        }
    }

    /// A node's last report, if it is recent enough.
    pub(crate) fn heard(&self, now: Time, node: u64) -> Option<Heard> {
        self.heard.get(&node).copied().filter(|heard| now.since(heard.at) < REPORT_COUNTS_FOR)
    }
}
