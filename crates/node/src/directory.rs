//! Which range has which keys: [`Described`] is what the system range says, and [`Directory`] the newest that this node has seen anywhere.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_storage::layout::{key, system, tag};
use dstore_storage::{LogIndex, RangeId, Reader};
use dstore_wire::messages::Descriptor;
use dstore_wire::overview::Cut;
use dstore_wire::placement::{Assignment, Policy};
use dstore_wire::plan::Plan;
use prost::Message as _;

use crate::metadata::{self, USER_RANGE};

/// The ranges and the plan in a copy of the system range.
#[derive(Clone, Debug, Default)]
pub(crate) struct Described {
    /// The last entry that the copy has applied.
    pub(crate) index: LogIndex,
    pub(crate) ranges: BTreeMap<RangeId, Descriptor>,
    /// None until sharding is allowed.
    pub(crate) plan: Option<Plan>,
    /// None until the planner first runs.
    pub(crate) policy: Option<Policy>,
}

impl Described {
    pub(crate) fn read(data: &dyn Reader) -> Result<Described, crate::NodeError> {
        let all =
            metadata::scan(data, system::descriptors_span(), usize::MAX, |_, value| Descriptor::decode(value).ok())?;
        let ranges = all.into_iter().map(|descriptor| (RangeId(descriptor.range), descriptor)).collect();
        let policy = metadata::decode(data.get(&system::policy_key())?);
        let index = metadata::applied(data, dstore_range::SYSTEM_RANGE)?.position.index;
        Ok(Described { index, ranges, policy, plan: metadata::decode(data.get(&system::plan_key())?) })
    }

    /// A range's first data key; empty for the first range.
    pub(crate) fn start_of(&self, id: RangeId) -> Option<&Bytes> {
        let of_child = || self.plan_of(id).filter(|plan| plan.right == id.0).map(|plan| &plan.cut);
        self.ranges.get(&id).map(|descriptor| &descriptor.start).or_else(of_child)
    }

    /// The range of clients that every node holds: the library, or the only range.
    pub(crate) fn core(&self) -> RangeId {
        if self.ranges.len() > 1 { dstore_range::LIBRARY_RANGE } else { USER_RANGE }
    }

    pub(crate) fn assignment(&self, id: RangeId) -> Option<&Assignment> {
        self.ranges.get(&id)?.assignment.as_ref()
    }

    /// Whether a range takes part in a plan.
    pub(crate) fn is_reshaping(&self, id: RangeId) -> bool {
        self.plan_of(id).is_some()
    }

    /// The open plan that a range takes part in.
    pub(crate) fn plan_of(&self, id: RangeId) -> Option<&Plan> {
        self.open_plans().find(|plan| [plan.left, plan.right].contains(&id.0))
    }

    /// The range that has a data key.
    pub(crate) fn owner_of(&self, data_key: &[u8]) -> Option<&Descriptor> {
        self.ranges.values().filter(|range| range.start <= data_key).max_by_key(|range| &range.start)
    }

    /// The plans that have not ended.
    #[inline]
    pub(crate) fn open_plans(&self) -> impl Iterator<Item = &Plan> {
        self.plan.iter().flat_map(Plan::open)
    }

    /// Every range with a lower id is described, the child of a parked split, or gone for good.
    pub(crate) fn horizon(&self) -> u64 {
        self.plan.as_ref().map_or(0, |plan| plan.number.saturating_add((!plan.is_running).into()))
    }

    /// Whether a range was merged away. The first ranges never are.
    pub(crate) fn is_gone(&self, id: RangeId) -> bool {
        (dstore_range::LIBRARY_RANGE.0 + 1..self.horizon()).contains(&id.0)
            && !self.ranges.contains_key(&id)
            && !self.is_reshaping(id)
    }
}

/// The newest known owner of each key, from descriptors, news and this node's replicas. Each may lag.
///
/// A range leaves it only when a later one has its first key. That one has its request records, so the gateway may resend batches there.
/// Keys without a known owner count for the range before them, which refuses them.
#[derive(Debug)]
pub(crate) struct Directory {
    /// By the first data key, which is empty for the first range.
    owners: BTreeMap<Bytes, Owner>,
    /// The generation and the first key of each.
    ranges: BTreeMap<RangeId, (u64, Bytes)>,
    /// Ranges that have come, changed or gone.
    changed: Vec<RangeId>,
}

#[derive(Debug)]
struct Owner {
    range: RangeId,
    /// Empty if it has all later keys.
    end: Bytes,
}

impl Default for Directory {
    fn default() -> Directory {
        let owners = [(Bytes::new(), Owner { range: USER_RANGE, end: Bytes::new() })].into();
        Directory { owners, ranges: [(USER_RANGE, (0, Bytes::new()))].into(), changed: Vec::new() }
    }
}

impl Directory {
    /// The highest known generation of a range; 0 if it has none.
    #[inline]
    pub(crate) fn generation(&self, range: RangeId) -> u64 {
        self.ranges.get(&range).map_or(0, |(generation, _)| *generation)
    }

    /// The keys that a range is known to own, if the key space is cut.
    pub(crate) fn span(&self, range: RangeId) -> Option<std::ops::Range<Bytes>> {
        let start = &self.ranges.get(&range)?.1;
        let mut owners = self.owners.range::<Bytes, _>(start..);
        let end = owners.next().map(|(_, owner)| &owner.end).filter(|end| !end.is_empty())?;
        let end = owners.next().map_or(end, |(next, _)| end.min(next)).clone();
        Some(if start.is_empty() { Bytes::from_static(&[tag::USER]) } else { start.clone() }..end)
    }

    /// Takes in that a range had these keys in this generation.
    pub(crate) fn learn(&mut self, range: RangeId, (start, end): (&Bytes, &Bytes), generation: u64) {
        if self.generation(range) >= generation {
            return;
        }
        let start = if start[..] == [tag::USER] { Bytes::new() } else { start.clone() };
        let is_below = |key: &Bytes, end: &Bytes| end.is_empty() || key < end;
        let overlapped = self.owners.iter().filter(|(from, old)| is_below(from, end) && is_below(&start, &old.end));
        let overlapped: Vec<(Bytes, RangeId)> = overlapped.map(|(from, old)| (from.clone(), old.range)).collect();
        if overlapped.iter().any(|(_, old)| self.generation(*old) >= generation) {
            return;
        }
        self.changed.extend(overlapped.iter().map(|(_, old)| *old).chain([range]));
        for (from, old) in overlapped.into_iter().filter(|(from, _)| *from >= start) {
            self.owners.remove(&from);
            self.ranges.remove(&old);
        }
        self.owners.insert(start.clone(), Owner { range, end: end.clone() });
        self.ranges.insert(range, (generation, start));
    }

    /// The ranges that have come, changed or gone since the last call, if any.
    #[inline]
    pub(crate) fn take_changed(&mut self) -> Option<Vec<RangeId>> {
        (!self.changed.is_empty()).then(|| std::mem::take(&mut self.changed))
    }

    /// The ranges by their first keys.
    pub(crate) fn starts(&self) -> BTreeMap<Bytes, RangeId> {
        self.owners.iter().map(|(start, owner)| (start.clone(), owner.range)).collect()
    }
}

/// The key at a bound of a span; none at the two ends of the key space.
pub(crate) fn cut(bound: &Bytes) -> Option<Cut> {
    let named = key::named_like(bound);
    key::decode(&named).ok().map(|decoded| Cut { db: decoded.db.into(), name: decoded.key.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The directory after it has learned of these ranges, each with its keys and generation.
    fn after(news: &[(u64, &'static str, &'static str, u64)]) -> String {
        let mut directory = Directory::default();
        for (range, start, end, generation) in news {
            directory.learn(RangeId(*range), (&Bytes::from(*start), &Bytes::from(*end)), *generation);
        }
        directory.take_changed().unwrap();
        let starts = directory.starts();
        starts.iter().map(|(start, range)| format!("{}{range} ", start.escape_ascii())).collect()
    }

    #[test]
    fn a_bound_is_a_key_unless_it_ends_the_key_space() {
        for (db, name) in [(0, &b"m"[..]), (3, b""), (15, b"\0\x01\xff\0")] {
            let expected = Cut { db: db.into(), name: Bytes::from_static(name) };
            assert_eq!(cut(&key::encode_prefix(db, name).into()), Some(expected));
        }
        let all = key::user_span();
        assert_eq!([cut(&all.start.into()), cut(&all.end.into())], [None, None]);
    }

    #[test]
    fn a_child_is_known_before_or_after_its_parent_has_shrunk() {
        assert_eq!(after(&[(1, "", "z", 3), (4, "m", "z", 4), (1, "", "m", 4)]), "1 m4 ");
        assert_eq!(after(&[(1, "", "z", 3), (1, "", "m", 4), (4, "m", "z", 4)]), "1 m4 ");
    }

    #[test]
    fn old_news_bring_no_range_back_and_take_none_away() {
        assert_eq!(after(&[(1, "", "z", 5), (4, "m", "z", 4)]), "1 ");
        assert_eq!(after(&[(4, "m", "z", 4), (1, "", "z", 3)]), "1 m4 ");
    }

    #[test]
    fn a_range_leaves_only_when_a_later_one_has_its_first_key() {
        let split = [(1, "", "m", 4), (4, "m", "z", 4)];
        assert_eq!(after(&[split[0], split[1], (1, "", "z", 5)]), "1 ");
        assert_eq!(after(&[split[0], split[1], (6, "p", "z", 6)]), "1 m4 p6 ");
        assert_eq!(after(&[split[0], split[1], (6, "m", "z", 6)]), "1 m6 ");
    }
}
