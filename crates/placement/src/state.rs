//! What the planner knows, and what it decides.

use std::collections::BTreeMap;

use dstore_ids::{NodeId, RangeId};
use dstore_wire::placement::{Assignment, Policy, Reason};

/// A cluster at one moment, as the leader of the system range sees it.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The date in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The operator's settings.
    pub policy: Policy,
    /// By id. A node that is missing here was removed, and is gone.
    pub nodes: BTreeMap<NodeId, NodeState>,
    /// The size of a node's cache. All are taken to have that of the node that plans.
    pub cache_bytes: u64,
    /// The range that every node holds: the library, or the only range. The system range follows its voters.
    pub core: RangeState,
    /// How many of its members vote.
    pub core_voters: usize,
    /// The ranges with keys of clients, in the order of these. Empty if the key space is not cut.
    pub ranges: Vec<RangeState>,
    /// Whether a split or a merge may begin.
    pub may_reshape: bool,
    /// Whether leaders may move. An operator's handover stops that for a while.
    pub may_move_leaders: bool,
}

/// A node.
#[derive(Clone, Debug, Default)]
pub struct NodeState {
    /// Its labels, from the widest place to the narrowest: `zone=a`, `host=m1`.
    pub place: Vec<String>,
    /// The time since its last report.
    pub silent_ms: u64,
    /// Whether it is being removed.
    pub is_leaving: bool,
    /// Whether it is fit to lead more ranges.
    pub takes_leadership: bool,
    /// Whether its disk is nearly full.
    pub is_full: bool,
    /// The free space on its disk, if known.
    pub free_bytes: Option<u64>,
    /// The share of the time in which its loop is not idle, if known.
    pub busy_percent: Option<u32>,
}

/// A range.
#[derive(Clone, Debug, Default)]
pub struct RangeState {
    /// Its id.
    pub id: RangeId,
    /// Where it should be; none until the planner first says so.
    pub assignment: Option<Assignment>,
    /// Its voters, ascending. During a change: before or after it. Empty if no leader has told them.
    pub voters: Vec<u64>,
    /// Its other members, ascending.
    pub learners: Vec<u64>,
    /// How many of its members in the far place have their data, and follow the log.
    pub far_copies: usize,
    /// The age of the oldest committed entry that none of these has.
    pub far_lag_ms: u64,
    /// Its leader, if one was heard lately.
    pub leader: Option<NodeId>,
    /// Its size.
    pub bytes: u64,
    /// Commands a second that only read.
    pub reads: u64,
    /// Commands a second that may write.
    pub writes: u64,
    /// Whether it takes part in a split or a merge.
    pub is_reshaping: bool,
    /// Whether the planner has made the cut at its start. It removes no other.
    pub has_planned_split: bool,
    /// Whether that cut parts keys which an operator wants together.
    pub parts_prefix: bool,
    /// The reads and writes of this range and its left neighbour that come from requests which need both. Zero if the cut was made in spite
    /// of a lesson: there was no better one then.
    pub crossing: u64,
    /// Whether its leader has lately looked for a cut, and found none.
    pub lacks_split_key: bool,
    /// The time since its keys last changed, as far as this node has seen.
    pub reshaped_ms: u64,
    /// The time since its leader last changed, or was told to hand over.
    pub led_ms: u64,
}

/// What to do next. Each step may be repeated, and may be lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Store a range's new assignment.
    Assign(RangeId, Assignment),
    /// Have a range led by this voter.
    Lead(RangeId, NodeId, Reason),
    /// Split a range. If it is the only one, it first gives the library a range of its own.
    Split(RangeId, Reason),
    /// Merge a range into its left neighbour. Both have the same members.
    Merge(RangeId),
}
