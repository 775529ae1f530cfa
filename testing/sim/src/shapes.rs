//! Checks which keys the replicas of one node own: during splits, merges and moves, and at rest.

use dstore_node::{LocalDescriptor, METADATA_RANGE, SYSTEM_RANGE};
use dstore_storage::layout::{index, key, local, receipt, tag};
use dstore_storage::{Log, RangeId};

use crate::machine::{Machine, Shapes};

/// Describes two replicas that have a key in common.
pub fn overlap(shapes: &Shapes) -> Option<String> {
    let of_users = shapes.iter().filter(|(range, _)| **range != SYSTEM_RANGE);
    of_users.clone().find_map(|(range, shape)| {
        let meets =
            |other: &Option<LocalDescriptor>| shape.as_ref().zip(other.as_ref()).is_none_or(|(a, b)| a.overlaps(b));
        let (other, theirs) = of_users.clone().find(|(other, theirs)| *other > range && meets(theirs))?;
        Some(format!("ranges {range} and {other} overlap: {shape:?} and {theirs:?}"))
    })
}

/// Describes the first thing that a split, a merge or a move has left unfinished on a node with these replicas.
pub fn unfinished(machine: &Machine, shapes: &Shapes) -> Option<String> {
    if let Some((range, shape)) = shapes.iter().find(|(_, shape)| shape.as_ref().is_some_and(|it| it.phase.is_some())) {
        return Some(format!("range {range} has {shape:?}"));
    }
    let running = machine.running_ranges();
    if !running.iter().eq(shapes.keys()) {
        return Some(format!("ranges {running:?} run, and {:?} have data", shapes.keys()));
    }
    leftover(machine, shapes)
}

/// Describes keys that none of the ranges of a cluster owns.
pub(crate) fn gap(shapes: &Shapes) -> Option<String> {
    let mut spans: Vec<_> =
        shapes.values().flatten().map(|shape| (&shape.span.start[..], &shape.span.end[..])).collect();
    if spans.is_empty() {
        return None;
    }
    spans.sort_unstable();
    let all = key::user_span();
    let is_whole =
        spans.pop().is_some_and(|(start, _)| start == [tag::LIBRARY] && shapes.contains_key(&METADATA_RANGE))
            && spans.iter().try_fold(&all.start[..], |next, (start, end)| (next == *start).then_some(*end))
                == Some(&all.end[..]);
    (!is_whole).then(|| format!("the ranges do not cover all keys: {shapes:?}"))
}

/// Describes a record or a log that belongs to no replica. A removed replica leaves a tombstone. Only a merge may leave the log too.
fn leftover(machine: &Machine, shapes: &Shapes) -> Option<String> {
    let mut records = machine.records(&[tag::RANGE_LOCAL]..&[tag::RANGE_LOCAL + 1]);
    records.retain(|(key, _)| {
        local::range_of(key).is_none_or(|range| !shapes.contains_key(&range) && *key != local::retired_key(range))
    });
    if shapes.contains_key(&METADATA_RANGE) {
        records.extend(machine.records(&[tag::FEED]..&[tag::FEED + 1]));
        let keys =
            [tag::USER, tag::RECEIPT, tag::INDEX].into_iter().flat_map(|tag| machine.records(&[tag]..&[tag + 1]));
        let is_owned =
            |key: &[u8]| shapes.values().flatten().any(|it| (&it.span.start[..]..&it.span.end[..]).contains(&key));
        records.extend(keys.filter(|(key, _)| !is_owned(index::mirrored(key).unwrap_or(receipt::routing_key(key)))));
    }
    if let Some((key, _)) = records.first() {
        return Some(format!("the record {} belongs to no range", key.escape_ascii()));
    }
    let is_merged = |range| machine.record(&local::retired_key(range)).is_some() && machine.dropped_at(range).is_none();
    let is_lost = |range: &RangeId| !shapes.contains_key(range) && !is_merged(*range);
    machine.log.ranges().into_iter().find(is_lost).map(|range| format!("the log of range {range} is left"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shapes(spans: &[(&'static [u8], &'static [u8])]) -> Shapes {
        let shape = |&(start, end): &(&'static [u8], &'static [u8])| {
            Some(LocalDescriptor::at_bootstrap(start.into()..end.into()))
        };
        let library = shape(&(&[tag::LIBRARY], &[tag::LIBRARY + 1]));
        let others = (3..).map(RangeId).zip(spans.iter().map(shape));
        [(SYSTEM_RANGE, None), (METADATA_RANGE, library)].into_iter().chain(others).collect()
    }

    #[test]
    fn overlaps_and_gaps_are_found() {
        let (start, h, p, end): (&[u8], &[u8], &[u8], &[u8]) = (b"\x03", b"\x03\0h", b"\x03\0p", b"\x04");
        let found = |spans| (overlap(&shapes(spans)).is_some(), gap(&shapes(spans)).is_some());
        let (whole, holed, short, twice) =
            ([(h, end), (start, h)], [(start, h), (p, end)], [(start, h), (h, p)], [(start, p), (h, end)]);
        assert_eq!(found(&whole), (false, false));
        assert_eq!(found(&holed), (false, true));
        assert_eq!(found(&short), (false, true));
        assert_eq!(found(&twice), (true, true));
        let mut unsharded = shapes(&[]);
        unsharded.insert(RangeId(1), None);
        assert!(overlap(&unsharded).is_some());
    }
}
