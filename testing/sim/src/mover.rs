//! [`Mover`]: an operator who moves replicas and changes the policy at any moment. Also draws the first policy and the places.

use dstore_node::Administer;
use dstore_raft::NodeId;
use dstore_wire::placement::{Assignment, Move, Policy, PolicyChange};

use crate::random::Random;
use crate::time::{MILLI, Moment, SECOND};

const REPAIR_AFTER_MS: [u64; 4] = [2_000, 2_000, 5_000, 300_000];
/// Most clusters hold a few kilobytes.
const RANGE_BYTES_MAX: [u64; 4] = [2_000, 50_000, 1 << 32, 1 << 32];
const RANGE_BYTES_MIN: [u64; 3] = [50, 200, 500];

/// The labels of a machine in a cluster with so many zones. Two machines of a zone share a rack.
pub(crate) fn place_of(machine: usize, zones: usize) -> Vec<String> {
    let labels = |row: usize| vec![zone(machine % zones), format!("rack={}", row / 2)];
    machine.checked_div(zones).map(labels).unwrap_or_default()
}

fn zone(number: usize) -> String {
    format!("zone={number}")
}

/// A move, by the ids of the range and the nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trip {
    range: u64,
    pub(crate) from: u64,
    pub(crate) to: u64,
}

impl Trip {
    pub(crate) fn request(self, address_of: impl Fn(u64) -> String) -> Administer {
        let relocate = Move { range: self.range, from: vec![address_of(self.from)], to: vec![address_of(self.to)] };
        Administer { relocate: Some(relocate), ..Administer::default() }
    }
}

/// See the [module](self).
#[derive(Clone, Debug)]
pub struct Mover {
    random: Random,
    zones: usize,
    /// Whether its policies may give a range fewer than three voters.
    is_frugal: bool,
    /// The mean time between an answer and the next request.
    pause_mean: Moment,
    /// Shares of requests that change the policy, and of moves that undo the last one, in thousandths.
    policy_permille: u64,
    return_permille: u64,
    last: Option<Trip>,
}

impl Mover {
    /// Draws the operator of a cluster.
    pub fn draw(random: &mut Random) -> Mover {
        Mover {
            zones: *random.pick(&[0, 2, 3, 4]),
            is_frugal: random.one_in(3),
            pause_mean: *random.pick(&[20 * MILLI, 200 * MILLI, 200 * MILLI, 2 * SECOND, 20 * SECOND]),
            policy_permille: *random.pick(&[0, 50, 300]),
            return_permille: *random.pick(&[0, 300, 800]),
            last: None,
            random: random.fork(),
        }
    }

    /// Number of zones; 0 if nodes have no places.
    pub(crate) fn zones(&self) -> usize {
        self.zones
    }

    /// Whether its policies may give a range fewer than three voters.
    pub(crate) fn is_frugal(&self) -> bool {
        self.is_frugal
    }

    /// The policy that the cluster is founded with.
    pub(crate) fn first_policy(&mut self) -> Policy {
        Policy {
            replicas: if self.is_frugal { *self.random.pick(&[1, 2, 3]) } else { 3 },
            repair_after_ms: *self.random.pick(&REPAIR_AFTER_MS),
            range_bytes_max: *self.random.pick(&RANGE_BYTES_MAX),
            range_bytes_min: *self.random.pick(&RANGE_BYTES_MIN),
            ..Policy::default()
        }
    }

    /// The time until the next request.
    pub(crate) fn pause(&mut self) -> Moment {
        self.random.exponential(self.pause_mean)
    }

    /// For how long it repeats a request that is pending.
    pub(crate) fn timeout(&mut self) -> Moment {
        *self.random.pick(&[0, 300 * MILLI, 3 * SECOND, 3 * SECOND])
    }

    /// A change of the policy, if that is the next request.
    pub(crate) fn policy_change(&mut self) -> Option<PolicyChange> {
        let (random, mut change) = (&mut self.random, PolicyChange::default());
        if !random.permille(self.policy_permille) {
            return None;
        }
        let label = if random.one_in(3) { String::new() } else { zone(random.below(self.zones as u64) as usize) };
        match random.below(8) {
            0 => change.is_paused = Some(random.one_in(2)),
            1 => change.repair_after_ms = Some(*random.pick(&REPAIR_AFTER_MS)),
            2 => change.range_bytes_max = Some(*random.pick(&RANGE_BYTES_MAX)),
            3 => change.move_bytes_per_second = Some(*random.pick(&[0, 1 << 18, 1 << 20])),
            4 => change.leader_place = Some(label),
            5 | 6 if self.is_frugal => {
                (change.far_place, change.far_replicas) = (Some(label), Some(*random.pick(&[1, 2])));
            }
            _ => change.replicas = Some(*random.pick(if self.is_frugal { &[1, 2, 2, 3] } else { &[3, 3, 4, 5] })),
        }
        Some(change)
    }

    /// The next move among these ranges and nodes. Some make no sense, and must be refused.
    pub(crate) fn trip(&mut self, ranges: &[(u64, Assignment)], nodes: &[u64]) -> Trip {
        let random = &mut self.random;
        let mut trip = Trip { range: random.below(12), from: *random.pick(nodes), to: *random.pick(nodes) };
        if let Some(last) = self.last.take().filter(|_| random.permille(self.return_permille)) {
            trip = Trip { from: last.to, to: last.from, ..last };
            self.last = Some(trip);
        } else if !ranges.is_empty() && !random.one_in(20) {
            let (range, assignment) = random.pick(ranges);
            let (with, without): (Vec<u64>, Vec<u64>) = nodes.iter().partition(|node| assignment.has(NodeId(**node)));
            if !with.is_empty() && !without.is_empty() {
                trip = Trip { range: *range, from: *random.pick(&with), to: *random.pick(&without) };
                self.last = Some(trip);
            }
        }
        trip
    }
}
