//! Compares the tables of a large collection with plain models.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use bytes::Bytes;
use dstore_storage::Direction;

use super::counts::{Counts, Found};
use super::late::Late;
use super::records::{Records, Table};
use crate::eval::change::{Change, Changes};
use crate::eval::cursors::{CursorTable as _, Cursors};
use crate::eval::error::ViewError;
use crate::eval::view::{View, Visitor};

const HEAD: &[u8] = b"\x03\x00key\x00\x01";

#[derive(Default)]
pub(super) struct Data(pub(super) BTreeMap<Bytes, Bytes>);

impl View for Data {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let mut found = self.0.range::<[u8], _>((Bound::Included(span.start), Bound::Excluded(span.end)));
        while let Some((key, value)) = match direction {
            Direction::Forward => found.next(),
            Direction::Backward => found.next_back(),
        } {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        unreachable!("no collection asks for it")
    }
}

impl Data {
    pub(super) fn records(&self) -> Records<'_> {
        Records::new(self, HEAD, 7)
    }

    fn apply(&mut self, changes: Changes) {
        for change in changes {
            match change {
                Change::Sub { key, record: Some(record) } => drop(self.0.insert(key, record)),
                Change::Sub { key, record: None } => {
                    assert!(self.0.remove(&key).is_some(), "a record is removed that is not there")
                }
                other => unreachable!("{other:?} of a collection's records"),
            }
        }
    }
}

fn check(data: &Data, counts: &Counts, model: &BTreeMap<Vec<u8>, u8>, random: &mut Cursors) {
    let records = data.records();
    let all: u64 = model.values().map(|weight| u64::from(*weight)).sum();
    for _ in 0..20 {
        let place = random.draw().to_be_bytes()[..2].to_vec();
        let weigh = |place: &Vec<u8>| model.range(..place.clone()).map(|(_, weight)| u64::from(*weight)).sum::<u64>();
        let found = |place: &Vec<u8>| Found { place: place.clone(), before: weigh(place) };
        // The last record at or before the place, or else the next one after it.
        let near = [model.range(..=place.clone()).next_back(), model.range(place.clone()..).next()];
        let expected = near.map(|near| near.map(|(place, _)| found(place)));
        let place = counts.find(&records, &place).unwrap();
        assert!(expected.contains(&place), "{place:?} is none of {expected:?}");
        let (position, mut behind) = (random.draw() % (all + 2), 0);
        let expected = model.iter().find(|(_, weight)| {
            behind += u64::from(**weight);
            behind > position
        });
        let expected =
            expected.map(|(place, weight)| Found { place: place.clone(), before: behind - u64::from(*weight) });
        assert_eq!(counts.at(&records, position).unwrap(), expected, "at {position}");
    }
    assert_eq!(counts.total(&records).unwrap(), all);
}

/// Moves an element from the record that `place` belongs to into another: half of the time into one that is near.
fn move_element(
    records: &mut Records<'_>,
    counts: &mut Counts,
    model: &mut BTreeMap<Vec<u8>, u8>,
    place: &[u8],
    random: &mut Cursors,
) {
    let other =
        if random.draw().is_multiple_of(2) { place.to_vec() } else { random.draw().to_be_bytes()[..2].to_vec() };
    let from = model.range(place.to_vec()..).find(|(_, weight)| **weight > 1).map(|(place, _)| place.clone());
    let to = model.range(other..).nth(1).filter(|(_, weight)| **weight < u8::MAX).map(|(place, _)| place.clone());
    let (Some(from), Some(to)) = (from, to) else { return };
    let path = |place| counts.path(records, place).unwrap().unwrap();
    let (way_from, way_to) = (path(&from), path(&to));
    counts.changed_along(records, &way_from, -1).unwrap();
    counts.changed_along(records, &way_to, 1).unwrap();
    for (place, by) in [(from, -1), (to, 1)] {
        let weight = model.get_mut(&place).unwrap();
        *weight = weight.checked_add_signed(by).unwrap();
        records.put(Table::Nodes, &place, Bytes::copy_from_slice(&[*weight]));
    }
}

/// Records are added and changed at random, then removed: at random first, then from the front, as from a queue.
fn compare_with_a_walk(late: bool) {
    let (mut data, mut random) = (Data::default(), Cursors::new(1));
    let mut counts = Counts { late: Late::new(late), ..Counts::default() };
    let mut model = BTreeMap::new();
    for round in 0..60_000 {
        let mut place = random.draw().to_be_bytes()[..2].to_vec();
        let weight = (random.draw() % 5 + 1) as u8;
        let is_queue = round > 40_000;
        if is_queue && round % 3 != 0 {
            place = model.keys().next().cloned().unwrap_or(place);
        }
        let mut records = data.records();
        if random.draw().is_multiple_of(8) {
            move_element(&mut records, &mut counts, &mut model, &place, &mut random);
            let mut changes = Changes::new();
            records.store(&mut changes);
            data.apply(changes);
            continue;
        }
        match (model.get(&place).copied(), random.draw() % 3) {
            (None, _) => {
                records.put(Table::Nodes, &place, Bytes::copy_from_slice(&[weight]));
                counts.added(&mut records, &place, u64::from(weight)).unwrap();
                model.insert(place, weight);
            }
            (Some(before), 0) if !is_queue => {
                records.put(Table::Nodes, &place, Bytes::copy_from_slice(&[weight]));
                counts.changed(&mut records, &place, i64::from(weight) - i64::from(before)).unwrap();
                model.insert(place, weight);
            }
            (Some(before), _) => {
                records.remove(Table::Nodes, &place);
                counts.removed(&mut records, &place, u64::from(before)).unwrap();
                model.remove(&place);
            }
        }
        let mut changes = Changes::new();
        records.store(&mut changes);
        data.apply(changes);
        if round % 2000 == 0 {
            check(&data, &counts, &model, &mut random);
        }
    }
    assert!(counts.levels >= 2, "the test is too small: {counts:?}");
    // After everything is removed, no node must be left.
    for (place, weight) in std::mem::take(&mut model) {
        let mut records = data.records();
        records.remove(Table::Nodes, &place);
        counts.removed(&mut records, &place, u64::from(weight)).unwrap();
        let mut changes = Changes::new();
        records.store(&mut changes);
        data.apply(changes);
    }
    assert_eq!((data.0.len(), counts.levels, counts.nodes, counts.late.as_bytes()), (0, 0, 0, &[][..]));
}

#[test]
fn positions_are_those_of_a_walk() {
    compare_with_a_walk(false);
}

#[test]
fn positions_are_those_of_a_walk_while_changes_wait() {
    compare_with_a_walk(true);
}
