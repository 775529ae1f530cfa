//! Checks which keys the replicas of one node own: during splits and merges, and at rest.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_node::{Descriptor, LIBRARY_RANGE, Plan, SYSTEM_RANGE, Shape};
use dstore_storage::layout::{key, local, system, tag};
use dstore_storage::{Log, RangeId};
use prost::Message as _;

use crate::machine::{Machine, Shapes};

/// Describes two replicas that have a key in common.
pub fn overlap(shapes: &Shapes) -> Option<String> {
    let of_users = shapes.iter().filter(|(range, _)| **range != SYSTEM_RANGE);
    of_users.clone().find_map(|(range, shape)| {
        let meets = |other: &Option<Shape>| shape.as_ref().zip(other.as_ref()).is_none_or(|(a, b)| a.overlaps(b));
        let (other, theirs) = of_users.clone().find(|(other, theirs)| *other > range && meets(theirs))?;
        Some(format!("ranges {range} and {other} overlap: {shape:?} and {theirs:?}"))
    })
}

/// Describes the first thing that a split or a merge has left unfinished on a node with these replicas.
pub fn unfinished(machine: &Machine, shapes: &Shapes) -> Option<String> {
    let plan = machine.record(&system::plan_key()).map(|stored| Plan::decode(stored).expect("it is a plan"));
    if let Some(plan) = plan.filter(|plan| plan.is_running) {
        return Some(format!("{plan:?} has not ended"));
    }
    if let Some((range, shape)) = shapes.iter().find(|(_, shape)| shape.as_ref().is_some_and(|it| it.phase.is_some())) {
        return Some(format!("range {range} has {shape:?}"));
    }
    let running = machine.running_ranges();
    if !running.iter().eq(shapes.keys()) {
        return Some(format!("ranges {running:?} run, and {:?} have data", shapes.keys()));
    }
    gap(shapes).or_else(|| undescribed(machine, shapes)).or_else(|| leftover(machine, shapes))
}

/// Describes keys that no replica owns.
fn gap(shapes: &Shapes) -> Option<String> {
    let mut spans: Vec<_> =
        shapes.values().flatten().map(|shape| (&shape.span.start[..], &shape.span.end[..])).collect();
    if spans.is_empty() {
        return None;
    }
    spans.sort_unstable();
    let all = key::user_span();
    let is_whole = spans.pop().is_some_and(|(start, _)| start == [tag::LIBRARY] && shapes.contains_key(&LIBRARY_RANGE))
        && spans.iter().try_fold(&all.start[..], |next, (start, end)| (next == *start).then_some(*end))
            == Some(&all.end[..]);
    (!is_whole).then(|| format!("the ranges do not cover all keys: {shapes:?}"))
}

/// Describes a difference between the replicas and the descriptors of the system range.
fn undescribed(machine: &Machine, shapes: &Shapes) -> Option<String> {
    let span = system::descriptors_span();
    let records = machine.records(&span.start[..]..&span.end[..]).into_iter();
    let descriptors = records.map(|(_, stored)| Descriptor::decode(stored).expect("it is a descriptor"));
    let or = |bound: Bytes, tag: u8| if bound.is_empty() { vec![tag].into() } else { bound };
    let described: BTreeMap<RangeId, (Bytes, Bytes)> = descriptors
        .map(|Descriptor { range, start, end, .. }| (RangeId(range), (or(start, tag::USER), or(end, tag::USER + 1))))
        .collect();
    let is_right = |(range, shape): (&RangeId, &Option<Shape>)| {
        shape
            .as_ref()
            .is_none_or(|Shape { span, .. }| described.get(range) == Some(&(span.start.clone(), span.end.clone())))
    };
    let is_alike = shapes.iter().all(is_right) && described.keys().all(|range| shapes.contains_key(range));
    (!is_alike).then(|| format!("the descriptors say {described:?}, and the replicas {shapes:?}"))
}

/// Describes a record or a log that belongs to no replica. A removed replica leaves a marker, at least as long as its log.
fn leftover(machine: &Machine, shapes: &Shapes) -> Option<String> {
    let mut records = machine.records(&[tag::RANGE_LOCAL]..&[tag::RANGE_LOCAL + 1]);
    records.retain(|(key, _)| {
        local::range_of(key).is_none_or(|range| !shapes.contains_key(&range) && *key != local::retired_key(range))
    });
    if shapes.contains_key(&LIBRARY_RANGE) {
        records.extend(machine.records(&[tag::FEED]..&[tag::FEED + 1]));
    }
    if let Some((key, _)) = records.first() {
        return Some(format!("the record {} belongs to no range", key.escape_ascii()));
    }
    let is_lost =
        |range: &RangeId| !shapes.contains_key(range) && machine.record(&local::retired_key(*range)).is_none();
    machine.log.ranges().into_iter().find(is_lost).map(|range| format!("the log of range {range} is left"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shapes(spans: &[(&'static [u8], &'static [u8])]) -> Shapes {
        let shape = |&(start, end): &(&'static [u8], &'static [u8])| Some(Shape::first(start.into()..end.into()));
        let library = shape(&(&[tag::LIBRARY], &[tag::LIBRARY + 1]));
        let others = (3..).map(RangeId).zip(spans.iter().map(shape));
        [(SYSTEM_RANGE, None), (LIBRARY_RANGE, library)].into_iter().chain(others).collect()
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
