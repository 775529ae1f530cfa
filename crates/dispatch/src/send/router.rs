//! [`Router`]: chooses the range leader or the coordinator that gets a command.

use bytes::Bytes;
use dstore_kv::Wait;
use dstore_raft::Time;
use dstore_resp::CommandId;
use dstore_storage::RangeId;
use dstore_storage::layout::key;
use dstore_wire::{Batch, Command, Item, NodeLimits, Work, has_caller, joining, publishes};

use super::contention_routes::ContentionRoutes;
use crate::cache::RangeCache;
use crate::search::indexes::searched_index;

/// A pipeline normally needs one commit for each run of consecutive commands on one range. With at least this many runs, it instead joins a
/// cross-range transaction shared by many clients, which commits only once.
const CROSS_RANGE_PIPELINE_RUNS_MIN: usize = 3;

/// A command or MULTI with more arguments runs at its own node: to encode or decode it would stall a loop.
pub const FORWARDED_ARGUMENTS_MAX: usize = 50_000;

/// The receiver of a sub-batch: the commands of one connection that are sent together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// The leader of a range, on any node.
    Range(RangeId),
    /// This node's transaction coordinator, which runs the requests that no single range can execute.
    Coordinator,
}

/// Chooses where to send a request, based on the ranges that own its keys and on recent conflicts over those keys.
#[derive(Debug)]
pub(super) struct Router {
    pub(super) ranges: RangeCache,
    pub(super) homes: ContentionRoutes,
    /// The version of the users by which the gateway admits requests.
    pub(super) users_version: u64,
    forwarded_bytes_max: usize,
}

impl Router {
    pub(super) fn new(ranges: RangeCache, limits: &NodeLimits) -> Router {
        let forwarded_bytes_max = limits.forwarded_bytes_max;
        Router { ranges, homes: ContentionRoutes::default(), users_version: 0, forwarded_bytes_max }
    }

    /// The range that owns all keys of a command or MULTI block; else the coordinator. A search is routed by the key
    /// prefixes of its index, and KV.SIZES by its start key. Other commands without keys go to the coordinator, unless one range has
    /// all keys and they [need nothing else](needs_only_user_keys).
    #[inline]
    pub(super) fn target_of(&self, work: &Work) -> Target {
        if let Some(only) = self.ranges.range_of_all_requests() {
            Target::Range(only)
        } else if let Some(range) = self.evident_range(std::iter::once(work)) {
            Target::Range(range)
        } else {
            self.owner_of(work).map_or(Target::Coordinator, Target::Range)
        }
    }

    /// The range of all these items, if that is clear without a look at their keys: one range has all keys, and each item is a command on
    /// one key.
    #[inline]
    pub(super) fn evident_range<'a>(&self, mut items: impl Iterator<Item = &'a Work>) -> Option<RangeId> {
        let has_one_key = |work: &Work| matches!(work, Work::One(it) if it.spec.has_one_key() && it.args.len() > 1 && !publishes(it.spec));
        self.ranges.range_of_all_keys().filter(|_| !self.homes.has_blocked_keys() && items.all(has_one_key))
    }

    /// Whether work whose arguments have so many bytes is too large to be sent to a range.
    #[inline]
    pub(super) fn is_too_large_to_forward(&self, work: &Work, bytes: usize) -> bool {
        let watched = if let Work::Block { watched, .. } = work { &watched[..] } else { &[] };
        let bytes = bytes + watched.iter().map(|it| it.key.len()).sum::<usize>();
        (bytes > self.forwarded_bytes_max || work.has_more_arguments_than(FORWARDED_ARGUMENTS_MAX))
            && self.ranges.has_coordinators()
    }

    /// How many leading items of a pipeline should run in a shared cross-range transaction, instead of range by range; may be 0.
    pub(super) fn cross_range_prefix_len<'a>(&self, items: impl Iterator<Item = &'a Item>) -> usize {
        let (mut count, mut runs, mut last) = (0, 0, None);
        for place in joining(items)
            .take_while(|item| !self.is_too_large_to_forward(&item.work, 0))
            .map(|item| self.owner_position(&item.work))
        {
            // Count a cross-range request as two runs: it needs a transaction anyway.
            runs += if place.is_none() { 2 } else { usize::from(place != last) };
            (count, last) = (count + 1, place);
        }
        if runs >= CROSS_RANGE_PIPELINE_RUNS_MIN { count } else { 0 }
    }

    /// Whether `work` is a MULTI block that watches a key outside `range`.
    pub(super) fn watches_other_range(&self, work: &Work, range: RangeId) -> bool {
        matches!(work, Work::Block { watched, .. } if watched.iter().any(|it| self.ranges.target_range_for_key(&key::encode_buf(it.db, &it.key)) != range))
    }

    /// Chooses where to forward a new cross-range request. Returns the range whose leader should coordinate it, or `None` if this node
    /// should do so itself.
    #[inline(never)]
    pub(super) fn initial_forward_target(&self, batch: &Batch) -> Option<RangeId> {
        if let Some(taker) = batch.blocking_pop() {
            // Send all blocking pops on these keys to the same range, the one with the lowest id. A push can then serve them without asking
            // other nodes.
            let names = Wait::of(taker.spec, &taker.args)?.keys;
            let home =
                names.iter().map(|name| self.ranges.target_range_for_key(&key::encode_buf(taker.db, name))).min();
            return home.filter(|home| !self.ranges.route(*home).is_down);
        }

        self.forward_target(batch, None)
    }

    /// Records the keys that a batch writes or may block on. `home` is the range whose leader will coordinate the batch.
    #[inline(never)]
    pub(super) fn record_forwarded_keys(&mut self, now: Time, batch: &Batch, home: RangeId) {
        self.homes
            .record_written_keys(now, batch.commands().filter(|it| it.spec.writes()).flat_map(Command::data_keys));
        if let Some(taker) = batch.blocking_pop()
            && let Some(wait) = Wait::of(taker.spec, &taker.args)
        {
            wait.keys
                .iter()
                .for_each(|name| self.homes.record_forwarded_key(now, &key::encode_buf(taker.db, name), home));
        }
    }

    /// Chooses the range whose leader should coordinate a contended cross-range request. The candidates are `contended` and the ranges to
    /// which other requests for the same keys are forwarded, and the lowest id wins. Returns `None` if there is no candidate, the chosen
    /// range has no leader, or the request cannot be forwarded.
    pub(super) fn forward_target(&self, batch: &Batch, contended: Option<RangeId>) -> Option<RangeId> {
        let writes = batch.writes();
        let home_for = |data_key: &[u8]| {
            let of_writes =
                self.homes.target_for_forwarded_key(data_key).or_else(|| self.homes.target_for_blocked_key(data_key));
            of_writes
                .filter(|_| writes)
                .or_else(|| self.homes.is_hot(data_key).then(|| self.ranges.target_range_for_key(data_key)))
        };
        let keys = || (!self.homes.is_empty()).then(|| batch.data_keys()).into_iter().flatten();
        // The fallback if no key is hot. Hot keys come first, since nodes may disagree on which ranges are contended.
        let crowded = || {
            keys()
                .filter(|_| writes)
                .find_map(|key| self.homes.target_for_contended_range(self.ranges.target_range_for_key(&key)))
        };
        let homes = keys().filter_map(|key| home_for(&key)).min().or_else(crowded).into_iter().chain(contended);
        let may_join = || batch.may_join() || batch.blocking_pop().is_some();
        homes.min().filter(|home| {
            self.ranges.ids_in_key_order().contains(home) && self.ranges.route(*home).leader.is_some() && may_join()
        })
    }

    fn owner_of(&self, work: &Work) -> Option<RangeId> {
        self.owner_position(work).map(|at| self.ranges.ids_in_key_order()[at])
    }

    /// Returns the position in `RangeCache::ids_in_key_order` of the range that can execute the request on its own. Returns `None` if the
    /// request needs a transaction coordinator.
    pub(super) fn owner_position(&self, work: &Work) -> Option<usize> {
        if self.is_too_large_to_forward(work, 0) {
            return None;
        }
        let mut owner = None;
        let mut is_with_others = |at: usize| *owner.get_or_insert(at) == at;
        let has_one_range = self.ranges.range_of_all_keys().is_some();
        let place = |db: u8, name: &Bytes| {
            if has_one_range { 0 } else { self.ranges.position_for_key(&key::encode_buf(db, name)) }
        };
        let are_together = match work {
            Work::Watch { db, keys } => keys.iter().all(|name| is_with_others(place(*db, name))),
            Work::One(_) | Work::Block { .. } => {
                work.commands().iter().filter(|command| !publishes(command.spec)).all(|command| {
                    let mut names = command.spec.keys(&command.args).peekable();
                    if names.peek().is_some() {
                        return names.all(|name| is_with_others(place(command.db, name)));
                    }
                    if let (CommandId::KvSizes, Some(start)) = (command.spec.id, command.args.get(1)) {
                        return is_with_others(place(command.db, start));
                    }
                    if has_one_range && needs_only_user_keys(command) {
                        return is_with_others(0);
                    }
                    searched_index(command)
                        .and_then(|name| self.ranges.range_position_for_index(name))
                        .is_some_and(&mut is_with_others)
                })
            }
        };
        owner.filter(|_| are_together && !(self.homes.has_blocked_keys() && self.wakes_forwarded_clients(work)))
    }

    /// Whether the commands may write a key whose blocked clients wait at another range's leader.
    fn wakes_forwarded_clients(&self, work: &Work) -> bool {
        let mut keys = work.commands().iter().filter(|command| !command.may_wait()).flat_map(Command::data_keys);
        work.writes() && keys.any(|key| self.homes.target_for_blocked_key(&key).is_some())
    }
}

/// Whether a command that names no keys can run in a range that has all user keys. Trying is safe: the range refuses the command if it has
/// been split, if its node has another version of the metadata, or if a script must be stored.
///
/// FLUSHDB and changes to the metadata always need a transaction.
fn needs_only_user_keys(command: &Command) -> bool {
    use CommandId::{DbSize, Keys, KvRange, RandomKey, Scan, TsMGet, TsMRange, TsMRevRange, TsQueryIndex};
    matches!(
        command.spec.id,
        DbSize | Keys | KvRange | RandomKey | Scan | TsMGet | TsMRange | TsMRevRange | TsQueryIndex
    ) || has_caller(command.spec)
        || searched_index(command).is_some()
}

#[cfg(test)]
mod tests {
    use dstore_range::{METADATA_RANGE, metadata_span};

    use super::*;
    use crate::send::queue::tests::item;

    #[test]
    fn commands_without_keys_go_to_the_range_that_has_all_keys() {
        let (mut router, metadata) =
            (Router::new(RangeCache::new(RangeId(1)), &NodeLimits::default()), metadata_span());
        router.ranges.update_span(RangeId(1), (&Bytes::new(), &metadata.start), 1);
        router.ranges.update_span(METADATA_RANGE, (&metadata.start, &metadata.end), 1);
        let lines = ["DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "EVAL return(1) 0", "FCALL f 0", "FT.SEARCH i *"];
        let lines = [&lines[..], &["KV.RANGE a z", "TS.MGET FILTER a=b"]].concat();
        for line in &lines {
            assert_eq!(router.target_of(&item(line).work), Target::Range(RangeId(1)), "{line}");
        }
        for line in ["FLUSHDB", "SCRIPT FLUSH", "FUNCTION LIST"] {
            assert_eq!(router.target_of(&item(line).work), Target::Coordinator, "{line}");
        }
        router.ranges.update_span(RangeId(4), (&key::encode(0, b"m"), &metadata.start), 2);
        for line in &lines {
            assert_eq!(router.target_of(&item(line).work), Target::Coordinator, "{line}");
        }
    }
}
