//! [`Ranges`]: the ranges of this node, which of them have work now, and when the others will.

use std::collections::{BTreeMap, BTreeSet};

use dstore_raft::Time;
use dstore_range::{NodeError, Output, Range, Uncommitted};
use dstore_storage::{Engine, RangeId};
use dstore_wire::{NodeLimits, Now, ReplyBudget};

use crate::group_commit::GroupCommit;

/// More ranges than any node has: a peer that asks for more is faulty.
const RANGES_MAX: usize = 100_000;

/// See the [module](self).
pub(crate) struct Ranges<E> {
    all: BTreeMap<RangeId, Place<E>>,
    /// Ranges that were given input since they were last visited.
    touched: Vec<RangeId>,
    deadlines: BTreeSet<(Time, RangeId)>,
    /// Ranges that have work in the next turn even without new input.
    put_off: BTreeSet<RangeId>,
    /// The sum over all ranges.
    load: Load,
    /// Ranges with committed entries that wait because the engine is busy.
    behind: BTreeSet<RangeId>,
    /// Ranges that are led here and may have uncommitted writes.
    writing: Vec<RangeId>,
    group_commit: GroupCommit,
    /// The memory for replies, which the ranges share with the gateway.
    pub(crate) replies: ReplyBudget,
}

/// A range with its last known load and deadline.
struct Place<E> {
    range: Range<E>,
    is_touched: bool,
    deadline: Time,
    load: Load,
}

/// Data in flight to the log and the engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// Bytes of changes that are not applied yet.
    pub(crate) inflight_bytes: usize,
    /// Bytes that were submitted to the log and are not durable yet.
    pub(crate) unwritten_bytes: usize,
    /// The same for ranges that are led here.
    pub(crate) led_unwritten_bytes: usize,
}

impl Load {
    fn of<E: Engine>(range: &Range<E>) -> Load {
        let (inflight_bytes, unwritten_bytes) = (range.inflight_bytes(), range.unwritten_bytes());
        Load { inflight_bytes, unwritten_bytes, led_unwritten_bytes: if range.leads() { unwritten_bytes } else { 0 } }
    }

    fn replace(&mut self, old: Load, new: Load) {
        self.inflight_bytes = self.inflight_bytes + new.inflight_bytes - old.inflight_bytes;
        self.unwritten_bytes = self.unwritten_bytes + new.unwritten_bytes - old.unwritten_bytes;
        self.led_unwritten_bytes = self.led_unwritten_bytes + new.led_unwritten_bytes - old.led_unwritten_bytes;
    }
}

impl<E: Engine> Ranges<E> {
    /// Creates an empty set.
    pub(crate) fn new(limits: &NodeLimits) -> Ranges<E> {
        Ranges {
            all: BTreeMap::new(),
            touched: Vec::new(),
            deadlines: BTreeSet::new(),
            put_off: BTreeSet::new(),
            load: Load::default(),
            behind: BTreeSet::new(),
            writing: Vec::new(),
            group_commit: GroupCommit::new(limits.group_commit_max),
            replies: ReplyBudget::new(limits),
        }
    }

    /// Adds a range.
    pub(crate) fn add(&mut self, range: Range<E>) {
        let (id, deadline) = (range.id(), Time::default());
        self.all.insert(id, Place { range, is_touched: true, deadline, load: Load::default() });
        self.deadlines.insert((deadline, id));
        self.touched.push(id);
    }

    /// Whether another range may be added.
    pub(crate) fn has_room(&self) -> bool {
        self.all.len() < RANGES_MAX
    }

    pub(crate) fn get(&self, id: RangeId) -> Option<&Range<E>> {
        self.all.get(&id).map(|place| &place.range)
    }

    /// A range to give input to: it is visited at the end of the turn.
    pub(crate) fn get_mut(&mut self, id: RangeId) -> Option<&mut Range<E>> {
        let place = self.all.get_mut(&id)?;
        if !std::mem::replace(&mut place.is_touched, true) {
            self.touched.push(id);
        }
        Some(&mut place.range)
    }

    pub(crate) fn ids(&self) -> Vec<RangeId> {
        self.all.keys().copied().collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Range<E>> {
        self.all.values().map(|place| &place.range)
    }

    /// All ranges, for calls that give them no work: they are not visited for it.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Range<E>> {
        self.all.values_mut().map(|place| &mut place.range)
    }

    /// A range's next output.
    pub(crate) fn poll_output(&mut self, id: RangeId) -> Option<Output> {
        self.all.get_mut(&id)?.range.poll_output()
    }

    /// The ranges to visit at the beginning of a turn: those with new input, and those with work left from the last turn.
    pub(crate) fn begin_turn(&mut self) -> Vec<RangeId> {
        for id in std::mem::take(&mut self.put_off) {
            self.get_mut(id);
        }
        self.touched.clone()
    }

    /// Whether a range has work in this turn.
    pub(crate) fn is_any_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Whether a range has left work to the next turn.
    pub(crate) fn is_any_put_off(&self) -> bool {
        !self.put_off.is_empty()
    }

    /// Ends the turn of each range with new input since the last call. Returns these ranges in order.
    pub(crate) fn end_turn(&mut self, now: Now) -> Result<Vec<RangeId>, NodeError> {
        let seals = self.decide_to_seal(now.mono);
        let mut visited = std::mem::take(&mut self.touched);
        visited.sort_unstable();
        for id in &visited {
            let Some(place) = self.all.get_mut(id) else { continue };
            let has_more = place.range.end_turn(now, seals)?;
            // An entry that was opened after the decision needs another one.
            let is_undecided = self.group_commit.deadline().is_none() && place.range.uncommitted().open_entries > 0;
            place.is_touched = has_more || is_undecided;
            if place.is_touched {
                self.touched.push(*id);
            }
            if place.range.waits_for_turn() {
                self.put_off.insert(*id);
            }
        }
        self.writing.extend(&visited);
        Ok(visited)
    }

    /// Whether all open entries are sealed in this turn. If so, their ranges are visited.
    fn decide_to_seal(&mut self, now: Time) -> bool {
        self.writing.extend(&self.touched);
        self.writing.sort_unstable();
        self.writing.dedup();
        let mut sum = Uncommitted::default();
        self.writing.retain(|id| {
            let load = self.all.get(id).map(|place| place.range.uncommitted()).unwrap_or_default();
            sum += load;
            load != Uncommitted::default()
        });
        let seals = self.group_commit.should_seal(now, sum);
        if seals {
            for at in 0..self.writing.len() {
                self.get_mut(self.writing[at]);
            }
        }
        seals
    }

    /// See [`GroupCommit::is_turn_full`].
    pub(crate) fn is_turn_full(&self, requests: usize, clients: usize) -> bool {
        self.group_commit.is_turn_full(requests, clients)
    }

    /// Updates what is known of a range after it was called.
    pub(crate) fn note(&mut self, id: RangeId) {
        let Some(place) = self.all.get_mut(&id) else { return };
        let range = &place.range;
        let load = Load::of(range);
        if load != place.load {
            self.load.replace(std::mem::replace(&mut place.load, load), load);
        }
        if range.is_behind() {
            self.behind.insert(id);
        } else if !self.behind.is_empty() {
            self.behind.remove(&id);
        }
        let deadline = range.deadline();
        if deadline != place.deadline {
            self.deadlines.remove(&(place.deadline, id));
            self.deadlines.insert((deadline, id));
            place.deadline = deadline;
        }
    }

    /// The earliest deadline of all ranges.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline).into_iter().chain(self.group_commit.deadline()).min()
    }

    /// The ranges whose deadline has passed.
    pub(crate) fn due(&self, now: Time) -> Vec<RangeId> {
        self.deadlines.iter().take_while(|(deadline, _)| *deadline <= now).map(|(_, id)| *id).collect()
    }

    /// The ranges with committed entries that wait because the engine is busy.
    pub(crate) fn behind(&self) -> Vec<RangeId> {
        self.behind.iter().copied().collect()
    }

    pub(crate) fn is_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Data in flight to the log and the engine, all ranges together.
    pub(crate) fn load(&self) -> Load {
        self.load
    }
}
