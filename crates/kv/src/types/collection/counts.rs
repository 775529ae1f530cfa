//! [`Counts`]: counts the elements before a position in an ordered table, and finds the record for a place or a position.
//!
//! It is a B+ tree whose leaves are the records of that table. Each node has two records: a short one that changes with
//! every element, and one that changes only when a record of the table is added or removed.
//!
//! ```text
//! table 3:  node (u32)  =  for each child: its elements (varint)
//! table 10: node (u32)  =  for each child: length (varint) and boundary, the first place that belongs to it | its number, if it is a node
//!
//! node 0 (root)        ""          m                      children: nodes 1 and 2
//! nodes 1, 2           a  c  g     m  s                   children: records of the table
//! ```
//!
//! Every lookup reads single records and never scans, so removed records cost nothing.
//!
//! Elements of a sorted set that were added or removed may wait in its head before they enter the nodes: see [`Late`].
//!
//! Invariants: the boundaries in a node increase. A place belongs to the last child whose boundary is not after it, or
//! else to the first child. So when the first record of a node is removed, the next record takes over its places.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_numbers::{encode_varint, put_varint, take_varint};
use smallvec::SmallVec;

use super::boundaries::{Boundaries, behind, child_of};
use super::late::{self, Late, Steps};
use super::records::{Records, Table, spliced};
use crate::eval::error::{CorruptReason, ViewError};

/// Maximum children per node, and maximum bytes of their boundaries. Keeps both records within the cache for small records.
const CHILDREN_MAX: usize = 128;
const BOUNDARY_BYTES_MAX: usize = 3 << 10;

/// A node with fewer children is not split, however long their boundaries are.
const CHILDREN_MIN: usize = 4;

const ROOT: u32 = 0;

/// The fields of a counted collection that are stored in its head.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Number of node levels; 0 if the table is empty.
    pub(crate) levels: u8,
    /// Number of node ids assigned so far.
    pub(crate) nodes: u32,
    /// Changes that the nodes do not contain yet.
    pub(crate) late: Late,
}

/// A record of the table and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Found {
    /// The record's place.
    pub(crate) place: Vec<u8>,
    /// Number of elements in the records before it.
    pub(crate) before: u64,
}

/// Neighbouring records of the table.
pub(crate) struct Row {
    boundaries: Bytes,
    /// Number of elements in the records before the first.
    pub(crate) before: u64,
}

impl Row {
    /// The places of the records, in order; at least one.
    pub(crate) fn places(&self) -> impl Iterator<Item = &[u8]> {
        Boundaries { rest: &self.boundaries, of_nodes: false }.map(|(place, _)| place)
    }
}

#[derive(Clone, Debug)]
struct Child {
    boundary: Vec<u8>,
    elements: u64,
    /// Its node id; 0 for a record of the table.
    node: u32,
}

/// The way from the root to a record of the table.
#[derive(Clone, Debug)]
pub(crate) struct Path {
    /// The record's place.
    pub(crate) place: Bytes,
    steps: Steps,
}

impl Path {
    /// Whether it leads to the first record of the table.
    pub(crate) fn is_first(&self) -> bool {
        self.steps.iter().all(|(_, index)| *index == 0)
    }

    /// Visits the place of its record, and of those that follow in the same node, until `visit` breaks or fails.
    pub(crate) fn walk<E: From<ViewError>>(
        &self,
        records: &Records<'_>,
        mut visit: impl FnMut(&[u8]) -> Result<ControlFlow<()>, E>,
    ) -> Result<ControlFlow<()>, E> {
        if visit(&self.place)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
        let (node, index) = *self.steps.last().expect("a path begins at the root");
        let stored = read_boundaries(records, node, false)?;
        let at = behind(&stored, false, 0, index + 1).ok_or_else(|| corrupt(node))?;
        for (place, _) in (Boundaries { rest: &stored[at..], of_nodes: false }) {
            if visit(place)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

fn corrupt(node: u32) -> ViewError {
    ViewError::corrupt(&node.to_be_bytes(), CorruptReason::Collection)
}

/// How many varints these are. Only the last byte of each is below 0x80.
fn len_of(numbers: &[u8]) -> usize {
    numbers.iter().filter(|byte| **byte < 0x80).count()
}

/// Where the number at `index` begins among varints.
fn number_at(numbers: &[u8], index: usize) -> Option<usize> {
    let (mut at, mut left) = (0, index);
    // Only the last byte of a number is below 0x80. Counts these in eight bytes at a time.
    while let Some(word) = numbers[at..].first_chunk() {
        let ends = (!u64::from_ne_bytes(*word) & 0x8080_8080_8080_8080).count_ones() as usize;
        if ends >= left {
            break;
        }
        (at, left) = (at + size_of::<u64>(), left - ends);
    }
    while left > 0 {
        left -= usize::from(*numbers.get(at)? < 0x80);
        at += 1;
    }
    Some(at)
}

fn varint(number: u64) -> SmallVec<[u8; 10]> {
    let mut out = SmallVec::new();
    encode_varint(number, |byte| out.push(byte));
    out
}

fn read(records: &Records<'_>, table: Table, node: u32) -> Result<Bytes, ViewError> {
    records.get(table, &node.to_be_bytes())?.ok_or_else(|| corrupt(node))
}

/// Reads the boundaries of a node that will be iterated, and checks that no malformed one ends the iteration early.
fn read_boundaries(records: &Records<'_>, node: u32, of_nodes: bool) -> Result<Bytes, ViewError> {
    let (stored, mut at) = (read(records, Table::Boundaries, node)?, 0);
    while at < stored.len() {
        at = behind(&stored, of_nodes, at, 1).ok_or_else(|| corrupt(node))?;
    }
    Ok(stored)
}

fn elements(records: &Records<'_>, node: u32) -> Result<Vec<u64>, ViewError> {
    let stored = read(records, Table::Counts, node)?;
    let (mut rest, mut elements) = (&stored[..], Vec::with_capacity(stored.len()));
    while !rest.is_empty() {
        elements.push(take_varint(&mut rest).ok_or_else(|| corrupt(node))?);
    }
    Ok(elements)
}

fn put_elements(records: &mut Records<'_>, node: u32, elements: impl Iterator<Item = u64>) {
    let mut out = Vec::with_capacity(2 * CHILDREN_MAX);
    elements.for_each(|elements| put_varint(&mut out, elements));
    records.put(Table::Counts, &node.to_be_bytes(), out.into());
}

/// Changes the numbers of some children's elements; the indexes increase.
fn add(records: &mut Records<'_>, node: u32, changes: impl IntoIterator<Item = (usize, i64)>) -> Result<(), ViewError> {
    let stored = read(records, Table::Counts, node)?;
    let mut out = SmallVec::<[u8; 4 * CHILDREN_MAX]>::new();
    let (mut rest, mut next) = (&stored[..], 0);
    for (index, by) in changes {
        let start = number_at(rest, index - next).ok_or_else(|| corrupt(node))?;
        let (before, mut from) = rest.split_at(start);
        let elements = take_varint(&mut from).ok_or_else(|| corrupt(node))?;
        out.extend_from_slice(before);
        encode_varint(elements.saturating_add_signed(by), |byte| out.push(byte));
        (rest, next) = (from, index + 1);
    }
    out.extend_from_slice(rest);
    records.put_parts(Table::Counts, &node.to_be_bytes(), &[&out]);
    Ok(())
}

/// Enters changes into a node and those below it.
fn enter(
    records: &mut Records<'_>,
    (node, level, depth): (u32, u8, usize),
    changes: &mut [late::Change<'_>],
) -> Result<(), ViewError> {
    changes.sort_unstable_by_key(|change| change.index(depth));
    let share_child = |one: &late::Change<'_>, other: &late::Change<'_>| one.index(depth) == other.index(depth);
    let sums = changes
        .chunk_by(share_child)
        .map(|changes| (changes[0].index(depth), changes.iter().map(|change| change.by()).sum()));
    add(records, node, sums.filter(|(_, by)| *by != 0))?;
    if level == 1 {
        return Ok(());
    }
    let stored = read(records, Table::Boundaries, node)?;
    let mut nodes = Boundaries { rest: &stored, of_nodes: true }.map(|(_, child)| child).enumerate();
    for changes in changes.chunk_by_mut(share_child) {
        let child = nodes.find(|(index, _)| *index == changes[0].index(depth)).ok_or_else(|| corrupt(node))?.1;
        enter(records, (child, level - 1, depth + 1), changes)?;
    }
    Ok(())
}

/// Adds a record of the table to a node of the lowest level, as its child at `index`. False if there may be no room.
fn insert(
    records: &mut Records<'_>,
    node: u32,
    index: usize,
    (boundary, elements): (&[u8], u64),
) -> Result<bool, ViewError> {
    let (counts, stored) = (read(records, Table::Counts, node)?, read(records, Table::Boundaries, node)?);
    let children = len_of(&counts);
    // `boundary_bytes` counts up to eight bytes more for each child.
    if children >= CHILDREN_MAX || stored.len() + boundary.len() > BOUNDARY_BYTES_MAX - 8 * CHILDREN_MAX {
        return Ok(false);
    }
    let at = behind(&stored, false, 0, index).ok_or_else(|| corrupt(node))?;
    let mut new = varint(boundary.len() as u64);
    new.extend_from_slice(boundary);
    records.put_parts(Table::Boundaries, &node.to_be_bytes(), &spliced(&stored, (at, at), &new));
    let at = number_at(&counts, index).ok_or_else(|| corrupt(node))?;
    records.put_parts(Table::Counts, &node.to_be_bytes(), &spliced(&counts, (at, at), &varint(elements)));
    Ok(true)
}

/// Removes a child. Removes the node too if that was its last one, and returns whether it was.
fn remove(records: &mut Records<'_>, node: u32, level: u8, index: usize) -> Result<bool, ViewError> {
    let (counts, stored) = (read(records, Table::Counts, node)?, read(records, Table::Boundaries, node)?);
    let number = number_at(&counts, index).zip(number_at(&counts, index + 1));
    let child = behind(&stored, level > 1, 0, index).zip(behind(&stored, level > 1, 0, index + 1));
    let (number, child) = number.zip(child).ok_or_else(|| corrupt(node))?;
    if number == (0, counts.len()) {
        records.remove(Table::Counts, &node.to_be_bytes());
        records.remove(Table::Boundaries, &node.to_be_bytes());
        return Ok(true);
    }
    records.put_parts(Table::Counts, &node.to_be_bytes(), &spliced(&counts, number, &[]));
    records.put_parts(Table::Boundaries, &node.to_be_bytes(), &spliced(&stored, child, &[]));
    Ok(false)
}

fn children(records: &Records<'_>, node: u32, level: u8) -> Result<Vec<Child>, ViewError> {
    let stored = read_boundaries(records, node, level > 1)?;
    let boundaries = Boundaries { rest: &stored, of_nodes: level > 1 };
    let child =
        |((boundary, node), elements): ((&[u8], u32), u64)| Child { boundary: boundary.to_vec(), elements, node };
    Ok(boundaries.zip(elements(records, node)?).map(child).collect())
}

fn put_children(records: &mut Records<'_>, node: u32, level: u8, children: &[Child]) {
    put_elements(records, node, children.iter().map(|child| child.elements));
    let mut out = Vec::with_capacity(boundary_bytes(children));
    for child in children {
        put_varint(&mut out, child.boundary.len() as u64);
        out.extend_from_slice(&child.boundary);
        if level > 1 {
            out.extend_from_slice(&child.node.to_be_bytes());
        }
    }
    records.put(Table::Boundaries, &node.to_be_bytes(), out.into());
}

fn boundary_bytes(children: &[Child]) -> usize {
    children.iter().map(|child| child.boundary.len() + 8).sum()
}

/// The records that [`Counts::cut`] has taken out of the counts.
#[derive(Debug, Default)]
pub(crate) struct Cut {
    /// Their places, in order.
    pub(crate) places: Vec<Vec<u8>>,
    /// The elements in all of them.
    pub(crate) elements: u64,
}

/// Takes out the records below a node that lie wholly within these positions of it. Returns how many elements the node keeps.
fn cut_below(
    records: &mut Records<'_>,
    (node, level): (u32, u8),
    span: Range<u64>,
    cut: &mut Cut,
) -> Result<u64, ViewError> {
    let (mut kept, mut end) = (Vec::new(), 0);
    for mut child in children(records, node, level)? {
        let start = end;
        end += child.elements;
        if level == 1 && span.start <= start && end <= span.end {
            cut.elements += child.elements;
            cut.places.push(child.boundary);
            continue;
        }
        if level > 1 && span.start < end && start < span.end {
            let within = span.start.saturating_sub(start)..span.end - start;
            child.elements = cut_below(records, (child.node, level - 1), within, cut)?;
        }
        if child.elements > 0 {
            kept.push(child);
        }
    }
    if kept.is_empty() {
        records.remove(Table::Counts, &node.to_be_bytes());
        records.remove(Table::Boundaries, &node.to_be_bytes());
    } else {
        put_children(records, node, level, &kept);
    }
    Ok(kept.iter().map(|child| child.elements).sum())
}

impl Counts {
    /// Stops counting the records that lie wholly within these positions. Changes each node once, and reads no record of the table.
    pub(crate) fn cut(&mut self, records: &mut Records<'_>, span: Range<u64>) -> Result<Cut, ViewError> {
        let mut cut = Cut::default();
        self.enter(records, None)?;
        if self.levels > 0 && cut_below(records, (ROOT, self.levels), span, &mut cut)? == 0 {
            (self.levels, self.nodes) = (0, 0);
        }
        Ok(cut)
    }

    /// The path to the record that a place belongs to: the last one at or before it, or the next one after it if the earlier
    /// records were removed. None if there are no records.
    pub(crate) fn path(&self, records: &Records<'_>, place: &[u8]) -> Result<Option<Path>, ViewError> {
        let [path] = self.paths(records, [place])?;
        Ok(path)
    }

    /// The paths for several places.
    pub(crate) fn paths<const N: usize>(
        &self,
        records: &Records<'_>,
        places: [&[u8]; N],
    ) -> Result<[Option<Path>; N], ViewError> {
        let mut paths = [const { None }; N];
        if self.levels > 0 {
            let root = read(records, Table::Boundaries, ROOT)?;
            for (path, place) in paths.iter_mut().zip(places) {
                *path = self.path_from(&root, records, place)?;
            }
        }
        Ok(paths)
    }

    fn path_from(&self, root: &Bytes, records: &Records<'_>, place: &[u8]) -> Result<Option<Path>, ViewError> {
        let (mut steps, mut node) = (SmallVec::new(), ROOT);
        for level in (1..=self.levels).rev() {
            let below = (node != ROOT).then(|| read(records, Table::Boundaries, node)).transpose()?;
            let stored = below.as_ref().unwrap_or(root);
            let (index, boundary, child) = child_of(stored, level > 1, place).ok_or_else(|| corrupt(node))?;
            steps.push((node, index));
            if level == 1 {
                return Ok(Some(Path { place: stored.slice_ref(boundary), steps }));
            }
            node = child;
        }
        Ok(None)
    }

    /// The record that a place belongs to, as for [`Counts::path`].
    pub(crate) fn find(&self, records: &Records<'_>, place: &[u8]) -> Result<Option<Found>, ViewError> {
        let Some(Path { place, steps }) = self.path(records, place)? else { return Ok(None) };
        let mut before = 0u64;
        for (node, index) in &steps {
            let stored = read(records, Table::Counts, *node)?;
            let mut rest = &stored[..];
            for _ in 0..*index {
                before += take_varint(&mut rest).ok_or_else(|| corrupt(*node))?;
            }
        }
        Ok(Some(Found { place: place.to_vec(), before: before.saturating_add_signed(self.late.before(&steps)) }))
    }

    /// The record with the element at `position`. None if there are fewer elements.
    pub(crate) fn at(&self, records: &Records<'_>, position: u64) -> Result<Option<Found>, ViewError> {
        let row = self.row_at(records, position)?;
        Ok(row.and_then(|row| Some(Found { place: row.places().next()?.to_vec(), before: row.before })))
    }

    /// The same record, with those that follow it in its node.
    pub(crate) fn row_at(&self, records: &Records<'_>, position: u64) -> Result<Option<Row>, ViewError> {
        let (mut before, mut node) = (0, ROOT);
        let mut indexes = late::Indexes::new();
        for level in (1..=self.levels).rev() {
            let stored = read(records, Table::Counts, node)?;
            let late = (!self.late.is_empty()).then(|| self.late.children(&indexes));
            let (mut rest, mut index) = (&stored[..], 0);
            while !rest.is_empty() {
                let entered = take_varint(&mut rest).ok_or_else(|| corrupt(node))?;
                let late = late.as_ref().and_then(|late| late.get(index)).map_or(0, |late| i64::from(*late));
                let elements = entered.saturating_add_signed(late);
                if position < before + elements {
                    break;
                }
                before += elements;
                index += 1;
            }
            indexes.push(index as u8);
            let stored = read_boundaries(records, node, level > 1)?;
            let at = behind(&stored, level > 1, 0, index).ok_or_else(|| corrupt(node))?;
            let Some((_, child)) = (Boundaries { rest: &stored[at..], of_nodes: level > 1 }).next() else {
                return Ok(None);
            };
            if level == 1 {
                return Ok(Some(Row { boundaries: stored.slice(at..), before }));
            }
            node = child;
        }
        Ok(None)
    }

    /// Copies a collection that consists of these counts and the records of their `table`. See [`Records::copy_to`].
    pub(crate) fn copy_with<'a>(
        &self,
        (records, table): (&Records<'a>, Table),
        data_key: &[u8],
        generation: u64,
    ) -> Result<Records<'a>, ViewError> {
        // For many records a scan pays for its start. In a remote range it saves a round trip.
        if self.levels != 1 || records.may_be_remote() {
            return records.copy_to(data_key, generation);
        }
        let (root, row) = (ROOT.to_be_bytes(), Row { boundaries: read_boundaries(records, ROOT, false)?, before: 0 });
        let counts = [Table::Counts, Table::Boundaries].map(|table| (table, &root[..]));
        records.copy_listed_to(data_key, generation, row.places().map(|place| (table, place)).chain(counts))
    }

    /// Total number of elements.
    pub(crate) fn total(&self, records: &Records<'_>) -> Result<u64, ViewError> {
        if self.levels == 0 {
            return Ok(0);
        }
        let entered: u64 = elements(records, ROOT)?.iter().sum();
        Ok(entered.saturating_add_signed(self.late.iter().map(late::Change::by).sum()))
    }

    /// The number of elements in the record at `place` has changed by `by`.
    pub(crate) fn changed(&mut self, records: &mut Records<'_>, place: &[u8], by: i64) -> Result<(), ViewError> {
        let path = self.path(records, place)?;
        path.map_or(Ok(()), |path| self.changed_along(records, &path, by))
    }

    /// The same for the record at the end of a path.
    pub(crate) fn changed_along(&mut self, records: &mut Records<'_>, path: &Path, by: i64) -> Result<(), ViewError> {
        if self.late.note(&path.steps, by) {
            return if self.late.is_full() { self.enter(records, None) } else { Ok(()) };
        }
        self.enter(records, Some(&path.steps))?;
        path.steps.iter().try_for_each(|(node, index)| add(records, *node, [(*index, by)]))
    }

    /// Enters late changes into the nodes: all, or those of the records that share the last node of `near`.
    fn enter(&mut self, records: &mut Records<'_>, near: Option<&Steps>) -> Result<(), ViewError> {
        if self.late.is_empty() {
            return Ok(());
        }
        let taken = self.late.take(near.map(|steps| &steps[..]));
        let mut changes: Vec<late::Change<'_>> = taken.iter().collect();
        if changes.is_empty() { Ok(()) } else { enter(records, (ROOT, self.levels, 0), &mut changes) }
    }

    fn new_node(&mut self) -> u32 {
        self.nodes += 1;
        self.nodes
    }

    /// A new record with `added` elements was put at `place`.
    pub(crate) fn added(&mut self, records: &mut Records<'_>, place: &[u8], added: u64) -> Result<(), ViewError> {
        let mut new = Some(Child { boundary: place.to_vec(), elements: added, node: 0 });
        let path = self.path(records, place)?;
        if let Some(Path { place: at, steps }) = &path
            && let [above @ .., (node, index)] = &steps[..]
        {
            self.enter(records, Some(steps))?;
            if insert(records, *node, *index + usize::from(place >= &at[..]), (place, added))? {
                return above.iter().try_for_each(|(node, index)| add(records, *node, [(*index, added as i64)]));
            }
            self.enter(records, None)?;
        }
        let steps = path.map(|path| path.steps).unwrap_or_default();
        for ((node, index), level) in steps.into_iter().rev().zip(1..) {
            let Some(child) = new.take() else {
                add(records, node, [(index, added as i64)])?;
                continue;
            };
            let mut children = children(records, node, level)?;
            // If the child was split, the new one has some of its elements.
            let comes_first = child.boundary < children[index].boundary;
            if level > 1 {
                children[index].elements = (children[index].elements + added).saturating_sub(child.elements);
                if comes_first {
                    // The new record is the first, so its boundary must cover all lower places.
                    children[index].boundary.clear();
                }
            }
            children.insert(index + usize::from(level > 1 || !comes_first), child);
            let is_full = children.len() > CHILDREN_MAX || boundary_bytes(&children) > BOUNDARY_BYTES_MAX;
            if is_full && children.len() >= CHILDREN_MIN {
                let right = children.split_off(children.len() / 2);
                new = Some(self.put_new(records, level, &right));
            }
            put_children(records, node, level, &children);
        }
        if let Some(right) = new {
            self.grow(records, right)?;
        }
        Ok(())
    }

    /// Creates a node with these children.
    fn put_new(&mut self, records: &mut Records<'_>, level: u8, children: &[Child]) -> Child {
        let node = self.new_node();
        put_children(records, node, level, children);
        let elements = children.iter().map(|child| child.elements).sum();
        Child { boundary: children[0].boundary.clone(), elements, node }
    }

    /// Adds a new root above the old one and a new child.
    fn grow(&mut self, records: &mut Records<'_>, right: Child) -> Result<(), ViewError> {
        let mut all = Vec::with_capacity(2);
        if self.levels > 0 {
            let left = children(records, ROOT, self.levels)?;
            all.push(self.put_new(records, self.levels, &left));
        }
        all.push(right);
        self.levels += 1;
        put_children(records, ROOT, self.levels, &all);
        Ok(())
    }

    /// The record with `removed` elements was removed from `place`.
    pub(crate) fn removed(&mut self, records: &mut Records<'_>, place: &[u8], removed: u64) -> Result<(), ViewError> {
        let mut is_gone = true;
        let steps = self.path(records, place)?.map(|path| path.steps).unwrap_or_default();
        if let Some((node, _)) = steps.last() {
            // If its node goes with it, the children above move.
            let is_alone = len_of(&read(records, Table::Counts, *node)?) == 1;
            self.enter(records, (!is_alone).then_some(&steps))?;
        }
        for ((node, index), level) in steps.into_iter().rev().zip(1..) {
            if !is_gone {
                add(records, node, [(index, -(removed as i64))])?;
                continue;
            }
            is_gone = remove(records, node, level, index)?;
        }
        if is_gone {
            (self.levels, self.nodes) = (0, 0);
        }
        Ok(())
    }
}
