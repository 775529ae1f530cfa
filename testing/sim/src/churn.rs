//! [`Churn`]: an operator who splits and merges all the time. It chooses the requests, and the faults that aim at them.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_node::{Reshape, ReshapeKind};

use crate::machine::Death;
use crate::nemesis::{Fault, Kind};
use crate::network::Machine as MachineId;
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// The moment of a split or a merge that a fault waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cue {
    /// The node writes an entry with a shape to its log.
    Logged,
    /// The node has created or removed a replica.
    Crossed,
}

/// See the [module](self).
#[derive(Clone, Debug)]
pub struct Churn {
    random: Random,
    /// The possible cuts.
    places: Vec<Bytes>,
    /// The cuts that exist, as far as the answers tell.
    cuts: BTreeSet<Bytes>,
    /// It tends towards this number of cuts.
    cuts_wanted: usize,
    /// The mean time between an answer and the next request.
    pub(crate) pause_mean: Moment,
    /// Share of requests that a fault aims at, in thousandths.
    pub(crate) aim_permille: u64,
    /// Whether it makes no request during the faults until the upgrade is final.
    pub(crate) awaits_upgrade: bool,
    is_allowed: bool,
    /// Numbers of splits and of merges that were reported as done.
    done: (u64, u64),
}

impl Churn {
    /// Draws the operator of a cluster that is founded with `cuts`, and perhaps with the consent to sharding.
    pub fn draw(random: &mut Random, places: Vec<Bytes>, cuts: &[Bytes], is_allowed: bool) -> Churn {
        Churn {
            places,
            cuts: cuts.iter().cloned().collect(),
            cuts_wanted: *random.pick(&[1, 2, 4, 8, 8, 12]),
            pause_mean: *random.pick(&[MILLI, MILLI, 50 * MILLI, 400 * MILLI]),
            aim_permille: *random.pick(&[0, 0, 100, 400]),
            awaits_upgrade: false,
            is_allowed,
            done: (0, 0),
            random: random.fork(),
        }
    }

    /// Numbers of splits and of merges that were reported as done.
    pub fn done(&self) -> (u64, u64) {
        self.done
    }

    /// The time until the next request.
    pub(crate) fn pause(&mut self) -> Moment {
        self.random.exponential(self.pause_mean)
    }

    /// Takes in cuts that the planner has made, so that it merges these too.
    pub(crate) fn learn(&mut self, cuts: impl Iterator<Item = Bytes>) {
        self.cuts.extend(cuts);
    }

    /// The next request.
    pub(crate) fn request(&mut self) -> Reshape {
        if !self.is_allowed {
            return request(ReshapeKind::Allow, Bytes::new());
        }
        if self.random.one_in(20) {
            return self.odd_request();
        }
        let free: Vec<&Bytes> = self.places.iter().filter(|place| !self.cuts.contains(*place)).collect();
        let split_permille = if self.cuts.len() < self.cuts_wanted { 800 } else { 200 };
        if self.cuts.is_empty() || (!free.is_empty() && self.random.permille(split_permille)) {
            return request(ReshapeKind::Split, (*self.random.pick(&free)).clone());
        }
        request(ReshapeKind::Merge, (*self.random.pick(&Vec::from_iter(&self.cuts))).clone())
    }

    /// A request with any kind, cut and plan. It must be refused, or carried out like any other.
    fn odd_request(&mut self) -> Reshape {
        let mut cut = self.random.pick(&self.places).to_vec();
        cut.truncate(self.random.below(2 * cut.len() as u64) as usize);
        cut.extend((0..self.random.below(4)).map(|_| *self.random.pick(&[0, 0, 1, 3, 0xff])));
        let (kind, plan) = (*self.random.pick(&[1, 1, 1, 2, 3, -1]), *self.random.pick(&[0, 0, 3, u64::MAX]));
        Reshape { kind, split_key: cut.into(), plan }
    }

    /// Requests that must all succeed in a sound cluster, in this order.
    pub(crate) fn last_requests(&mut self) -> [Reshape; 3] {
        let cut = self.random.pick(&self.places).clone();
        [(ReshapeKind::Allow, Bytes::new()), (ReshapeKind::Split, cut.clone()), (ReshapeKind::Merge, cut)]
            .map(|(kind, cut)| request(kind, cut))
    }

    /// Takes in the final answer to a request.
    pub(crate) fn answered(&mut self, asked: &Reshape, is_done: bool) {
        match asked.kind() {
            ReshapeKind::Allow => self.is_allowed |= is_done,
            ReshapeKind::Split if is_done => self.done.0 += u64::from(self.cuts.insert(asked.split_key.clone())),
            ReshapeKind::Split => {}
            ReshapeKind::Merge => {
                self.done.1 += u64::from(is_done && self.cuts.contains(&asked.split_key));
                // A repeated request is refused if the first one has removed the cut.
                if is_done || self.random.one_in(4) {
                    self.cuts.remove(&asked.split_key);
                }
            }
        }
    }

    /// The node and the moment that a fault aims at during the next request, if one does.
    pub(crate) fn aim(&mut self, present: &[MachineId]) -> Option<(MachineId, Cue)> {
        let cue = *self.random.pick(&[Cue::Logged, Cue::Crossed, Cue::Crossed]);
        self.random.permille(self.aim_permille).then(|| (*self.random.pick(present), cue))
    }

    /// That fault: its delay after the cue, and its duration.
    pub(crate) fn fault(&mut self, machine: MachineId, present: &[MachineId]) -> (Moment, Kind, Fault, Moment) {
        aimed_fault(&mut self.random, machine, present)
    }

    /// One of these.
    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *self.random.pick(choices)
    }
}

/// Draws a fault for a node that is changing its ranges: its delay, and its duration.
pub(crate) fn aimed_fault(
    random: &mut Random,
    machine: MachineId,
    present: &[MachineId],
) -> (Moment, Kind, Fault, Moment) {
    let crash = |death| Fault::Crash { machine, death, at: None };
    let (kind, fault) = match random.below(8) {
        0 | 1 => (Kind::Crash, crash(Death::Kill)),
        2 => (Kind::Crash, crash(Death::PowerCut)),
        3 => (Kind::Blackout, crash(Death::Blackout)),
        4 => (Kind::Stall, Fault::Stall(machine)),
        5 | 6 => (Kind::Cut, Fault::Cut(1000)),
        _ => {
            let others = present.iter().filter(|other| **other != machine);
            let pairs = others.flat_map(|other| [(*other, machine), (machine, *other)]);
            (Kind::Partition, Fault::Partition(pairs.collect()))
        }
    };
    let (delay_mean, duration_mean) =
        (*random.pick(&[0, MILLI, 30 * MILLI]), *random.pick(&[20 * MILLI, 1000 * MILLI]));
    (random.exponential(delay_mean), kind, fault, MILLI + random.exponential(duration_mean))
}

fn request(kind: ReshapeKind, split_key: Bytes) -> Reshape {
    Reshape { kind: kind.into(), split_key, plan: 0 }
}
