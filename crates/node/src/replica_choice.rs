//! [`choose`]: the replicas from which ranges continue after the loss of their majority, in a running cluster or in a new one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_raft::{Configuration, EntryId, Restored};
use dstore_range::LocalDescriptor;
use dstore_storage::RangeId;

/// A surviving replica, at the end of its log.
pub(crate) struct Candidate<T> {
    pub(crate) range: RangeId,
    pub(crate) last: EntryId,
    /// None for the system range, and for the only user range of a cluster that has never split.
    pub(crate) shape: Option<LocalDescriptor>,
    /// The caller's own record of the replica.
    pub(crate) source: T,
}

/// Chooses at most one replica of each range, so that none overlap. Returns them in the order of their first keys.
///
/// Within a range, the log that ends in the highest term and index wins, as in an election. Of equal logs, the first one wins. But a
/// replica is outdated if a later range has some of its keys. A child without an entry of its own does not count for that: its split may
/// never have been committed.
///
/// A running cluster has `required` spans, and a new one has none. A range with a required span continues from its most up-to-date log
/// with that span, or not at all: an older log would overwrite the newer one.
pub(crate) fn choose<T>(
    mut candidates: Vec<Candidate<T>>,
    required: &BTreeMap<RangeId, LocalDescriptor>,
) -> Vec<Candidate<T>> {
    let mut ends = BTreeMap::<RangeId, EntryId>::new();
    for candidate in &candidates {
        let end = ends.entry(candidate.range).or_default();
        *end = candidate.last.max(*end);
    }
    candidates.retain(|it| {
        required.get(&it.range).is_none_or(|wanted| {
            it.last == ends[&it.range] && it.shape.as_ref().is_some_and(|own| own.span == wanted.span)
        })
    });

    let founding = Restored::bootstrap(Configuration::default()).applied;
    candidates.sort_by_key(|it| {
        (it.shape.as_ref().map(|shape| shape.span.start.clone()), Reverse((it.last != founding, it.range, it.last)))
    });
    let mut newest = BTreeMap::new();
    for candidate in candidates.iter().filter(|it| it.last != founding) {
        if let Some(shape) = &candidate.shape {
            newest.entry(candidate.range).or_insert_with(|| shape.clone());
        }
    }

    let (mut chosen, mut end) = (BTreeSet::new(), Bytes::new());
    candidates.retain(|it| {
        let Some(shape) = &it.shape else { return chosen.insert(it.range) };
        let is_outdated = || newest.iter().any(|(range, new)| *range != it.range && supersedes(new, shape));
        let is_chosen = end <= shape.span.start && !is_outdated() && chosen.insert(it.range);
        if is_chosen {
            end = shape.span.end.clone();
        }
        is_chosen
    });
    candidates
}

/// Whether a range with the shape `new` has taken keys from another range with the shape `old`.
///
/// Of two ranges with the same generation, the right one has the keys: it was split off, or has declined the merge.
pub(crate) fn supersedes(new: &LocalDescriptor, old: &LocalDescriptor) -> bool {
    new.overlaps(old) && (new.generation, &new.span.start) > (old.generation, &old.span.start)
}

#[cfg(test)]
mod tests {
    use dstore_storage::{LogIndex, Term};

    use super::*;

    fn up_to(end: &'static str) -> LocalDescriptor {
        LocalDescriptor { span: Bytes::from("a")..Bytes::from(end), generation: 3, phase: None }
    }

    /// The places of the chosen replicas of one range. Each replica is the end of its span and its last index.
    fn chosen(replicas: &[(Option<&'static str>, u64)], required: Option<&'static str>) -> Vec<usize> {
        let range = RangeId(1);
        let candidates = replicas.iter().enumerate().map(|(source, &(end, index))| Candidate {
            range,
            last: EntryId::new(Term(2), LogIndex(index)),
            shape: end.map(up_to),
            source,
        });
        let required = BTreeMap::from_iter(required.map(|end| (range, up_to(end))));
        choose(candidates.collect(), &required).into_iter().map(|it| it.source).collect()
    }

    #[test]
    fn the_first_of_the_longest_logs_wins() {
        for end in [None, Some("m")] {
            assert_eq!(chosen(&[(end, 8), (end, 9), (end, 9)], end), [1]);
        }
    }

    #[test]
    fn an_older_log_does_not_stand_in_for_one_without_the_required_span() {
        assert_eq!(chosen(&[(Some("m"), 8), (Some("z"), 9)], None), [1]);
        assert!(chosen(&[(Some("m"), 8), (Some("z"), 9)], Some("m")).is_empty());
        assert!(chosen(&[(None, 9)], Some("m")).is_empty());
    }
}
