//! [`Tree`]: the centroids of all lists, grouped by similarity. Like a B-tree, it grows at its root.
//!
//! ```text
//! in the head      height (u8), plus 128 if the set has a centre | root (u32) | last id (u32)
//! table Centroids    node (u32)            the id of each child (u32) | the centroid of each child
//! table Parents    list or node (u32)    node (u32)
//! ```
//!
//! The children of a *leaf* are lists. The centroid of a list never changes. That of a node is the mean of its children's centroids.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::{Buf, BufMut, Bytes};
use dstore_vectors::{DistanceEstimator, IvfScan, code_bytes, decode};

use super::codes::{METRIC, halve, mean};
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;
use crate::types::vector_set::elements::Elements;

const ID_BYTES: usize = 4;
const CENTRE_FLAG: u8 = 128;
/// The record cache takes no larger node.
const NODE_BYTES: usize = 64 << 10;
/// Above the leaves, a walk has compared so many centroids of a level before it takes one, and so many more for each that it took.
const UPPER_CENTROIDS_MIN: usize = 256;
const UPPER_CENTROIDS_EACH: usize = 8;

/// A node with more children is divided.
fn children_max(dim: usize) -> usize {
    (NODE_BYTES / (ID_BYTES + code_bytes(dim))).clamp(16, 48)
}

/// A list or node, as its parent knows it.
#[derive(Clone)]
pub(super) struct Child {
    pub(super) id: u32,
    pub(super) centroid: Bytes,
}

/// A stored node. It has at least one child.
pub(super) struct Node {
    id: u32,
    ids: Bytes,
    pub(super) centroids: Bytes,
}

impl Node {
    /// Reads a node, and counts the work of comparing its centroids.
    fn read(elements: &Elements<'_>, id: u32) -> Result<Node, Stop> {
        let child_bytes = ID_BYTES + code_bytes(elements.settings.dim);
        let mut record = elements.records.get_unread(Table::Centroids, &id.to_be_bytes())?.unwrap_or_default();
        if record.is_empty() || !record.len().is_multiple_of(child_bytes) {
            return Err(elements.corrupt());
        }
        elements.spend(IvfScan::cost_of_scanning(record.len()))?;
        Ok(Node { id, ids: record.split_to(record.len() / child_bytes * ID_BYTES), centroids: record })
    }

    fn len(&self) -> usize {
        self.ids.len() / ID_BYTES
    }

    fn child_id(&self, at: usize) -> u32 {
        u32::from_be_bytes(self.ids.as_chunks().0[at])
    }

    /// The id and centroid of each child.
    pub(super) fn entries(&self) -> impl Iterator<Item = (u32, &[u8])> {
        (0..self.len()).map(|at| self.child_id(at)).zip(self.centroids.chunks_exact(self.centroids.len() / self.len()))
    }

    pub(super) fn children(&self) -> Vec<Child> {
        self.entries().map(|(id, centroid)| Child { id, centroid: self.centroids.slice_ref(centroid) }).collect()
    }
}

fn put_node(elements: &mut Elements<'_>, id: u32, children: &[Child]) {
    let ids = Vec::from_iter(children.iter().flat_map(|child| child.id.to_be_bytes()));
    let parts = std::iter::once(&ids[..]).chain(children.iter().map(|child| &child.centroid[..]));
    elements.put(Table::Centroids, id, &Vec::from_iter(parts));
}

fn put_parent(elements: &mut Elements<'_>, child: u32, parent: u32) {
    elements.put(Table::Parents, child, &[&parent.to_be_bytes()]);
}

/// The parent of a list or node, and its other children.
fn siblings(elements: &Elements<'_>, id: u32) -> Result<(u32, Vec<Child>), Stop> {
    let parent = elements.get_id(Table::Parents, id)?;
    let mut children = Node::read(elements, parent)?.children();
    children.retain(|child| child.id != id);
    Ok((parent, children))
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Tree {
    /// The levels of nodes; 0 if there is no list.
    height: u8,
    root: u32,
    /// Lists and nodes share their ids.
    last_id: u32,
    /// Whether the centroids and lists are relative to a [`Centre`](super::centre::Centre).
    pub(super) has_centre: bool,
}

impl Tree {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.height | if self.has_centre { CENTRE_FLAG } else { 0 });
        out.put_u32(self.root);
        out.put_u32(self.last_id);
    }

    pub(super) fn decode(fields: &mut &[u8]) -> Option<Tree> {
        let first = fields.try_get_u8().ok()?;
        Some(Tree {
            height: first & !CENTRE_FLAG,
            has_centre: first & CENTRE_FLAG != 0,
            root: fields.try_get_u32().ok()?,
            last_id: fields.try_get_u32().ok()?,
        })
    }

    pub(super) fn height(&self) -> u8 {
        self.height
    }

    fn unused_id(&mut self, elements: &Elements<'_>) -> Result<u32, Stop> {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            if self.last_id != self.root && elements.find(Table::Parents, self.last_id)?.is_none() {
                return Ok(self.last_id);
            }
        }
    }

    /// Adds the centroid of a new list to the nearest leaf.
    pub(super) fn attach(&mut self, elements: &mut Elements<'_>, centroid: Bytes) -> Result<Child, Stop> {
        let (leaf, mut children) = match self.walk(&decode(&centroid)).next_leaf(elements)? {
            Some(leaf) => (leaf.id, leaf.children()),
            None => (self.add_root(elements)?, Vec::new()),
        };
        let child = Child { id: self.unused_id(elements)?, centroid };
        put_parent(elements, child.id, leaf);
        children.push(child.clone());
        self.store(elements, leaf, children)?;
        Ok(child)
    }

    /// Removes the centroid of a list.
    pub(super) fn detach(&mut self, elements: &mut Elements<'_>, list: u32) -> Result<(), Stop> {
        let (leaf, children) = siblings(elements, list)?;
        elements.remove(Table::Parents, list);
        self.store(elements, leaf, children)
    }

    fn add_root(&mut self, elements: &Elements<'_>) -> Result<u32, Stop> {
        self.root = self.unused_id(elements)?;
        self.height += 1;
        Ok(self.root)
    }

    /// Gives a node these children, and updates the nodes above it.
    fn store(&mut self, elements: &mut Elements<'_>, id: u32, children: Vec<Child>) -> Result<(), Stop> {
        let fits = children.len() <= children_max(elements.settings.dim);
        let (parent, mut siblings) = match id == self.root {
            true if fits => return self.store_root(elements, children),
            true => (self.add_root(elements)?, Vec::new()),
            false => siblings(elements, id)?,
        };
        let centroids = Vec::from_iter(children.iter().map(|child| &child.centroid[..]));
        if fits && !children.is_empty() {
            put_node(elements, id, &children);
            siblings.push(Child { id, centroid: mean(&centroids).into() });
            return self.store(elements, parent, siblings);
        }
        elements.remove(Table::Centroids, id);
        elements.remove(Table::Parents, id);
        for part in if fits { Vec::new() } else { halve(&centroids, centroids.len() / 6) } {
            let node = self.unused_id(elements)?;
            let members = Vec::from_iter(part.members.iter().map(|&at| children[at as usize].clone()));
            for member in &members {
                put_parent(elements, member.id, node);
            }
            put_node(elements, node, &members);
            put_parent(elements, node, parent);
            siblings.push(Child { id: node, centroid: part.centroid.into() });
        }
        self.store(elements, parent, siblings)
    }

    /// A root with a single node below it gives way to that node.
    fn store_root(&mut self, elements: &mut Elements<'_>, mut children: Vec<Child>) -> Result<(), Stop> {
        while self.height > 1 && children.len() == 1 {
            elements.remove(Table::Centroids, self.root);
            self.root = children[0].id;
            self.height -= 1;
            elements.remove(Table::Parents, self.root);
            children = Node::read(elements, self.root)?.children();
        }
        if children.is_empty() {
            elements.remove(Table::Centroids, self.root);
            self.height = 0;
        } else {
            put_node(elements, self.root, &children);
        }
        Ok(())
    }

    /// Begins a walk over the leaves.
    pub(super) fn walk(&self, point: &[f64]) -> Walk {
        let mut levels = Vec::from_iter((0..self.height).map(|_| Level::default()));
        if let Some(top) = levels.last_mut() {
            top.waiting.push(Reverse((0, self.root)));
        }
        Walk { estimator: DistanceEstimator::new(point, METRIC), levels }
    }
}

/// Gives every leaf once, roughly the nearest first.
pub(super) struct Walk {
    estimator: DistanceEstimator,
    /// From the leaves to the root.
    levels: Vec<Level>,
}

#[derive(Default)]
struct Level {
    /// The nodes whose centroids were compared: their ranks and ids.
    waiting: BinaryHeap<Reverse<(u64, u32)>>,
    taken: usize,
}

impl Walk {
    /// A number that grows with the distance of a centroid.
    pub(super) fn rank(&self, centroid: &[u8]) -> u64 {
        // Floats without a sign sort as their bits do.
        self.estimator
            .nearest_distance_bounds(centroid)
            .map_or(u64::MAX, |bounds| (bounds.low + bounds.high).abs().to_bits())
    }

    fn next_leaf(&mut self, elements: &Elements<'_>) -> Result<Option<Node>, Stop> {
        self.next_node(elements, 0)
    }

    /// The next leaves, until they have so many lists.
    pub(super) fn next_leaves(&mut self, elements: &Elements<'_>, mut lists: usize) -> Result<Vec<Node>, Stop> {
        let mut leaves = Vec::new();
        while lists > 0
            && let Some(leaf) = self.next_leaf(elements)?
        {
            lists = lists.saturating_sub(leaf.len());
            leaves.push(leaf);
        }
        Ok(leaves)
    }

    fn next_node(&mut self, elements: &Elements<'_>, level: usize) -> Result<Option<Node>, Stop> {
        let Some(&Level { taken, .. }) = self.levels.get(level) else { return Ok(None) };
        while self.levels[level].waiting.len() < UPPER_CENTROIDS_MIN + UPPER_CENTROIDS_EACH * taken
            && let Some(parent) = self.next_node(elements, level + 1)?
        {
            for (id, centroid) in parent.entries() {
                let rank = self.rank(centroid);
                self.levels[level].waiting.push(Reverse((rank, id)));
            }
        }
        self.levels[level].taken += 1;
        self.levels[level].waiting.pop().map(|Reverse((_, id))| Node::read(elements, id)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::{Bound, Range};

    use dstore_storage::Direction;
    use dstore_storage::layout::key;

    use super::*;
    use crate::eval::error::ViewError;
    use crate::eval::view::{View, Visitor};
    use crate::types::collection::records::Records;
    use crate::types::vector_set::{Quantization, Settings};

    struct Empty;

    impl View for Empty {
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, ViewError> {
            Ok(None)
        }

        fn scan(&self, _: Range<&[u8]>, _: Direction, _: &mut Visitor<'_>) -> Result<(), ViewError> {
            Ok(())
        }

        fn key_count(&self, _: u8) -> Result<u64, ViewError> {
            Ok(0)
        }
    }

    #[test]
    fn a_tree_grows_to_three_levels_and_leaves_nothing_behind() {
        let settings = Settings { quantization: Quantization::Int8, dim: 2, input_dim: None, links: 16 };
        let elements = &mut Elements { records: Records::new(&Empty, &key::encode(0, b"k"), 1), settings };
        let (mut tree, mut lists) = (Tree::default(), Vec::new());
        while tree.height < 3 {
            // The ids wrap around, into those that are in use.
            if lists.len() == 100 {
                tree.last_id = u32::MAX;
            }
            let mut centroid = Vec::new();
            dstore_vectors::encode(&[lists.len() as f64, 1.0], METRIC, &mut centroid);
            lists.push(tree.attach(elements, centroid.into()).ok().unwrap().id);
        }
        while !lists.is_empty() {
            let leaves = tree.walk(&[0.0, 1.0]).next_leaves(elements, usize::MAX).ok().unwrap();
            let mut found = Vec::from_iter(leaves.iter().flat_map(Node::entries).map(|(id, _)| id));
            assert!(leaves[0].entries().any(|(id, _)| id == lists[0]));
            found.sort_unstable();
            lists[1..].sort_unstable();
            assert!(found.len() == lists.len() && lists.iter().all(|id| found.binary_search(id).is_ok()));
            for list in lists.split_off(lists.len() / 2) {
                assert!(tree.detach(elements, list).is_ok());
            }
        }
        assert_eq!(tree.height, 0);
        for table in [Table::Centroids, Table::Parents] {
            let all = (Bound::Unbounded, Bound::Unbounded);
            elements
                .records
                .scan(table, all, Direction::Forward, &mut |key, _| panic!("{table:?} has {key:?}"))
                .unwrap();
        }
    }
}
