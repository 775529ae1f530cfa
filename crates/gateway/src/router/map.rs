//! [`RangeMap`]: which range gets which work.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_kv::Wait;
use dstore_raft::Time;
use dstore_storage::layout::key;
use dstore_storage::{RangeId, Term};
use dstore_wire::{Batch, COORDINATOR, Command, Item, Work, joining, publishes};

use super::homes::Homes;

/// A pipeline that changes its range so often joins a batch across ranges. That takes one commit instead of one for each run.
const JOINING_RUNS_MIN: usize = 3;

/// The route to a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The leader and its term, if known.
    pub leader: Option<(u64, Term)>,
    /// Whether this node leads the range and executes commands.
    pub is_served_here: bool,
    /// Whether this node lacks a replica that it could read from.
    pub is_remote: bool,
    /// Whether it has had no leader for so long that no request waits for one.
    pub is_down: bool,
    /// The highest known generation of the range; 0 if the key space is not cut.
    pub generation: u64,
}

/// Which range has which keys, and which node leads it. This may be outdated: a node refuses requests for a range that it
/// does not lead.
#[derive(Debug, Default)]
pub(crate) struct RangeMap {
    /// The first data key of each of `ranges`, ascending from the empty key. Each range ends where the next begins.
    starts: Vec<Bytes>,
    ranges: Vec<RangeId>,
    routes: BTreeMap<RangeId, Route>,
    pub(super) homes: Homes,
}

impl RangeMap {
    /// Returns the ranges that are gone, each with the one that has its first key now.
    pub(super) fn set_spans(&mut self, spans: BTreeMap<Bytes, RangeId>) -> BTreeMap<RangeId, RangeId> {
        assert!(spans.contains_key(&Bytes::new()), "some range has the first key");
        let heir =
            |(start, range): (&Bytes, &RangeId)| Some((*range, *spans.range::<Bytes, _>(..=start).next_back()?.1));
        let heirs: BTreeMap<_, _> = self.spans().filter_map(heir).filter(|(range, heir)| range != heir).collect();
        self.routes.retain(|range, _| !heirs.contains_key(range));
        (self.starts, self.ranges) = spans.into_iter().unzip();
        heirs
    }

    /// Returns the previous route.
    pub(super) fn set_route(&mut self, range: RangeId, route: Route) -> Route {
        self.routes.insert(range, route).unwrap_or_default()
    }

    pub(super) fn route(&self, range: RangeId) -> Route {
        self.routes.get(&range).copied().unwrap_or_default()
    }

    /// All ranges with user keys.
    pub(crate) fn ranges(&self) -> &[RangeId] {
        &self.ranges
    }

    /// The same, each with its first data key.
    pub(crate) fn spans(&self) -> impl Iterator<Item = (&Bytes, &RangeId)> {
        self.starts.iter().zip(&self.ranges)
    }

    /// The ranges whose leader is known, with that leader and its term.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = (RangeId, (u64, Term))> {
        self.ranges.iter().filter_map(|range| Some((*range, self.route(*range).leader?)))
    }

    /// The range that has all keys that a piece of work names; else the coordinator. A command without keys may concern any range.
    #[inline]
    pub(super) fn range_of(&self, work: &Work) -> RangeId {
        if let [only] = self.ranges[..] { only } else { self.owner_of(work).unwrap_or(COORDINATOR) }
    }

    /// How many of these items of a pipeline are better off in a batch across ranges than run by run; may be 0.
    pub(super) fn joined<'a>(&self, items: impl Iterator<Item = &'a Item>) -> usize {
        let (mut count, mut runs, mut last) = (0, 0, None);
        for place in joining(items).map(|item| self.place_of(&item.work)) {
            // An item that needs several ranges would be a transaction anyway.
            runs += if place.is_none() { 2 } else { usize::from(place != last) };
            (count, last) = (count + 1, place);
        }
        if runs >= JOINING_RUNS_MIN { count } else { 0 }
    }

    /// Whether it is a MULTI that watches a key outside of this range.
    pub(super) fn watches_elsewhere(&self, work: &Work, range: RangeId) -> bool {
        matches!(work, Work::Block { watched, .. } if watched.iter().any(|it| self.range_at(&key::encode_buf(it.db, &it.key)) != range))
    }

    /// The range that has a data key.
    pub(super) fn range_at(&self, data_key: &[u8]) -> RangeId {
        self.ranges[self.place_at(data_key)]
    }

    fn place_at(&self, data_key: &[u8]) -> usize {
        self.starts.partition_point(|start| start[..] <= *data_key) - 1
    }

    /// The home of new work across ranges, if it has one.
    #[inline(never)]
    pub(super) fn home_of_new(&self, batch: &Batch) -> Option<RangeId> {
        if let Some(taker) = batch.taker() {
            // All workers of the same queues wait in one place. Each push can then serve one without asking other nodes.
            let names = Wait::of(taker.spec, &taker.args)?.keys;
            let home = names.iter().map(|name| self.range_at(&key::encode_buf(taker.db, name))).min();
            return home.filter(|home| !self.route(*home).is_down);
        }

        self.home_of(batch, None)
    }

    /// A batch is sent to a home. Remembers the keys that it writes or may wait for.
    #[inline(never)]
    pub(super) fn note_guest(&mut self, now: Time, batch: &Batch, home: RangeId) {
        self.homes.note_written(now, batch.commands().filter(|it| it.spec.writes()).flat_map(Command::data_keys));
        if let Some(taker) = batch.taker()
            && let Some(wait) = Wait::of(taker.spec, &taker.args)
        {
            wait.keys.iter().for_each(|name| self.homes.note_requested(now, &key::encode_buf(taker.db, name), home));
        }
    }

    /// The home for work across ranges, if it has one with a leader. Of several, the lowest range wins.
    pub(super) fn home_of(&self, batch: &Batch, contended: Option<RangeId>) -> Option<RangeId> {
        let writes = batch.writes();
        let home_for = |data_key: &[u8]| {
            let of_writes = self.homes.of_requested(data_key).or_else(|| self.homes.of_awaited(data_key));
            of_writes.filter(|_| writes).or_else(|| self.homes.is_hot(data_key).then(|| self.range_at(data_key)))
        };
        let keys = || (!self.homes.is_empty()).then(|| batch.data_keys()).into_iter().flatten();
        // All nodes find the same home for a hot key, but only some may find the ranges crowded.
        let crowded = || keys().filter(|_| writes).find_map(|key| self.homes.of_crowded(self.range_at(&key)));
        let homes = keys().filter_map(|key| home_for(&key)).min().or_else(crowded).into_iter().chain(contended);
        let may_join = || batch.may_join() || batch.taker().is_some();
        homes.min().filter(|home| self.ranges.contains(home) && self.route(*home).leader.is_some() && may_join())
    }

    fn owner_of(&self, work: &Work) -> Option<RangeId> {
        self.place_of(work).map(|at| self.ranges[at])
    }

    /// The owner's place among the ranges.
    pub(super) fn place_of(&self, work: &Work) -> Option<usize> {
        let mut owner = None;
        let mut is_with_others = |db: u8, name: &Bytes| {
            let at = self.place_at(&key::encode_buf(db, name));
            *owner.get_or_insert(at) == at
        };
        let are_together = match work {
            Work::Watch { db, keys } => keys.iter().all(|name| is_with_others(*db, name)),
            Work::One(_) | Work::Block { .. } => {
                work.commands().iter().filter(|command| !publishes(command.spec)).all(|command| {
                    let mut names = command.spec.keys(&command.args).peekable();
                    names.peek().is_some() && names.all(|name| is_with_others(command.db, name))
                })
            }
        };
        owner.filter(|_| are_together && !(self.homes.has_awaited() && self.serves_other_home(work)))
    }

    /// Whether it may write a key that clients of another range's home wait for.
    fn serves_other_home(&self, work: &Work) -> bool {
        let mut keys = work.commands().iter().filter(|command| !command.may_wait()).flat_map(Command::data_keys);
        work.writes() && keys.any(|key| self.homes.of_awaited(&key).is_some())
    }
}
