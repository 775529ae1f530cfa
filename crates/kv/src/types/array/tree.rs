//! [`Tree`]: the elements of an array, as a B+ tree whose root is in the head.
//!
//! ```text
//! table ArrayLeaves      id (u64)     =  a leaf: see `leaf`
//! table ArrayBranches    id (u64)     =  link ...
//! table ArrayValues      index (u64)  =  a long value
//! link                   lowest index (u64) | id (u64)
//! ```
//!
//! A link leads to the indexes from its own up to that of the next link. The first link of a branch also leads to all lower ones. Each step
//! is a lookup, so the record cache answers it, and neither empty indexes nor deleted records cost anything. A node is removed when it
//! is empty, and is never merged with another.

use std::ops::{ControlFlow, Range};

use bytes::{Buf, Bytes};
use dstore_numbers::{put_varint, take_varint};
use dstore_rdb::{Decimal, array_float_text};
use smallvec::SmallVec;

use super::leaf::{self, ENTRY_OVERHEAD_BYTES_MAX, Entries, LeafWriter, Stored};
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::stop::Stop;
use crate::types::collection::SMALL_BYTES_MAX;
use crate::types::collection::records::{Records, Table};

const LINK_BYTES: usize = 16;
/// A change of an element writes its leaf to the log, so leaves are small.
const LEAF_BYTES: usize = 512;
/// A branch changes only when a node below it is split or removed.
const BRANCH_BYTES: usize = 64 * LINK_BYTES;
/// Each write logs the root, as a part of the head.
const ROOT_BRANCH_BYTES: usize = 8 * LINK_BYTES;
/// A longer value has its own record, unless the whole array is in the head.
const SHORT_VALUE_BYTES_MAX: usize = 160;

/// Receives an element with its index. Walks are generic over it, since a call would cost as much as an element.
pub(super) trait Visit: FnMut(u64, Stored<'_>) -> Result<ControlFlow<()>, Stop> {}

impl<F: FnMut(u64, Stored<'_>) -> Result<ControlFlow<()>, Stop>> Visit for F {}

/// A change of the indexes from `start` up to, but not including, `end`.
#[derive(Clone, Copy)]
pub(super) struct Edit<'v> {
    pub(super) start: u64,
    pub(super) end: u64,
    /// The value for the one index, or none to remove all elements.
    pub(super) value: Option<Stored<'v>>,
}

impl<'v> Edit<'v> {
    pub(super) fn set(index: u64, value: &'v [u8]) -> Edit<'v> {
        Edit { start: index, end: index + 1, value: Some(Stored::of(value)) }
    }
}

/// One pass of [`Tree::edit`].
struct Pass<'p> {
    /// Whether all edits are behind the last element. Nodes are then left full, since nothing else is expected in them.
    is_append: bool,
    /// Receives the index and length of each element that is replaced or removed, in order.
    dropped: &'p mut dyn FnMut(u64, usize),
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Tree<'a> {
    /// None while the whole array is in the head.
    records: Option<Records<'a>>,
    /// The number of levels below the root. With 0 the root is a leaf.
    height: u8,
    next_id: u64,
    root: Bytes,
}

fn links_of(branch: &[u8]) -> &[[u8; LINK_BYTES]] {
    branch.as_chunks().0
}

fn lowest_index(link: &[u8; LINK_BYTES]) -> u64 {
    (u128::from_be_bytes(*link) >> 64) as u64
}

fn id_of(link: &[u8; LINK_BYTES]) -> &[u8] {
    &link[8..]
}

/// The position of the link that leads to an index.
fn position(links: &[[u8; LINK_BYTES]], index: u64) -> usize {
    links[1..].partition_point(|link| lowest_index(link) <= index)
}

fn table_at(height: u8) -> Table {
    if height == 0 { Table::ArrayLeaves } else { Table::ArrayBranches }
}

/// Divides a node that has outgrown its size, and gives each piece with its first index.
fn split(node: &[u8], height: u8, is_append: bool) -> Vec<(u64, Vec<u8>)> {
    let full = if height == 0 { LEAF_BYTES } else { BRANCH_BYTES };
    let bytes = if is_append { full } else { node.len().div_ceil(node.len().div_ceil(full)) };
    if height == 0 {
        return leaf::split(node, bytes, LEAF_BYTES);
    }
    let pieces = links_of(node).chunks(bytes.div_ceil(LINK_BYTES));
    pieces.map(|links| (lowest_index(&links[0]), links.as_flattened().to_vec())).collect()
}

impl<'a> Tree<'a> {
    /// An empty tree with these records.
    pub(super) fn in_records(records: Records<'a>) -> Tree<'a> {
        Tree { records: Some(records), ..Tree::default() }
    }

    /// Reads what [`Tree::encode`] has written.
    pub(super) fn decode(records: Option<Records<'a>>, mut stored: Bytes) -> Option<Tree<'a>> {
        let height = stored.try_get_u8().ok()?;
        let mut rest = &stored[..];
        let next_id = take_varint(&mut rest)?;
        stored.advance(stored.len() - rest.len());
        let is_valid = height == 0 || (records.is_some() && stored.len() >= LINK_BYTES);
        is_valid.then_some(Tree { records, height, next_id, root: stored })
    }

    /// Appends its fields of the head to `out`, and returns the root, which follows them.
    pub(super) fn encode(&self, out: &mut Vec<u8>) -> &[u8] {
        out.push(self.height);
        put_varint(out, self.next_id);
        &self.root
    }

    pub(super) fn generation(&self) -> Option<u64> {
        self.records.as_ref().map(Records::generation)
    }

    /// See [`Records::maybe_spill`]. A read would merge all that is spilled, so the nodes that the next append needs stay in memory.
    pub(super) fn maybe_spill(&mut self) -> Result<(), ViewError> {
        let (mut node, mut last_link) = (self.root.clone(), None);
        for height in (0..self.height).rev() {
            let links = links_of(&node);
            node = self.child(last_link.insert(links[links.len() - 1]), height)?;
        }
        if let Some(records) = &mut self.records {
            records.maybe_spill(&[Table::ArrayBranches]);
            if let Some(link) = last_link {
                records.put(Table::ArrayLeaves, id_of(&link), node);
            }
        }
        Ok(())
    }

    /// See [`Records::maybe_spill_rest`].
    pub(super) fn maybe_spill_rest(&mut self) {
        if let Some(records) = &mut self.records {
            records.maybe_spill_rest();
        }
    }

    pub(super) fn into_records(self) -> Option<Records<'a>> {
        self.records
    }

    fn records(&self) -> &Records<'a> {
        self.records.as_ref().expect("a tree with branches or long values has records")
    }

    /// Whether a tree without records may need them for these edits.
    pub(super) fn outgrows_head(&self, edits: &[Edit<'_>]) -> bool {
        let added = || edits.iter().map(|edit| edit.value.map_or(0, Stored::len) + 2).sum::<usize>();
        self.records.is_none() && self.root.len() + added() > SMALL_BYTES_MAX
    }

    /// Moves the elements of a tree without records into these.
    pub(super) fn move_to(&mut self, records: Records<'a>) -> Result<(), Stop> {
        self.check_leaf(&self.root)?;
        let small = std::mem::replace(self, Tree::in_records(records));
        let edit = |(index, stored)| Edit { start: index, end: index + 1, value: Some(stored) };
        let edits = Vec::from_iter(Entries::new(&small.root).map(edit));
        self.edit(&edits, true, &mut |_, _| {})
    }

    /// The error for a malformed leaf.
    fn corruption(&self) -> ViewError {
        self.records.as_ref().map_or_else(|| ViewError::corrupt(&[], CorruptReason::Collection), Records::corruption)
    }

    /// Fails if a leaf has a malformed entry. A rewrite would drop or misplace the entries behind it.
    fn check_leaf(&self, leaf: &[u8]) -> Result<(), ViewError> {
        let mut entries = Entries::new(leaf);
        while entries.next().is_some() {}
        if entries.is_at_end() { Ok(()) } else { Err(self.corruption()) }
    }

    /// The node at this height that a link leads to.
    fn child(&self, link: &[u8; LINK_BYTES], height: u8) -> Result<Bytes, ViewError> {
        let records = self.records();
        let node = match height {
            0 => records.get(Table::ArrayLeaves, id_of(link))?,
            _ => records.get_searched(Table::ArrayBranches, id_of(link))?.filter(|node| node.len() >= LINK_BYTES),
        };
        node.ok_or_else(|| records.corruption())
    }

    /// Passes the text of an element to `with`.
    #[inline]
    pub(super) fn with_text<T>(
        &self,
        index: u64,
        stored: Stored<'_>,
        with: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, ViewError> {
        let (long, integer, float);
        Ok(with(match stored {
            Stored::Text(text) => text,
            Stored::Long(_) => {
                long = self.long_value(index)?;
                &long
            }
            Stored::Integer(number) => {
                integer = Decimal::new(number);
                &integer
            }
            Stored::Float(bits) => {
                let (digits, suffix) = array_float_text(f64::from_bits(bits));
                float = SmallVec::<[u8; 64]>::from_iter(digits.iter().chain(suffix).copied());
                &float
            }
        }))
    }

    fn long_value(&self, index: u64) -> Result<Bytes, ViewError> {
        self.records().get(Table::ArrayValues, &index.to_be_bytes())?.ok_or_else(|| self.records().corruption())
    }

    /// The value at an index.
    pub(super) fn get(&self, index: u64) -> Result<Option<Bytes>, ViewError> {
        let mut below: Option<Bytes> = None;
        for height in (0..self.height).rev() {
            let links = links_of(below.as_ref().unwrap_or(&self.root));
            below = Some(self.child(&links[position(links, index)], height)?);
        }
        let mut entries = Entries::new(below.as_ref().unwrap_or(&self.root));
        match entries.find(|(found, _)| *found >= index) {
            None if !entries.is_at_end() => Err(self.corruption()),
            Some((found, Stored::Long(_))) if found == index => self.long_value(index).map(Some),
            Some((found, stored)) if found == index => self.with_text(index, stored, Bytes::copy_from_slice).map(Some),
            _ => Ok(None),
        }
    }

    /// Visits the elements at these indexes, until `visit` breaks or fails.
    pub(super) fn each(&self, indexes: Range<u64>, is_reverse: bool, visit: &mut impl Visit) -> Result<(), Stop> {
        if indexes.is_empty() {
            return Ok(());
        }
        self.each_below(&self.root, self.height, &indexes, is_reverse, visit).map(drop)
    }

    fn each_below(
        &self,
        node: &[u8],
        height: u8,
        indexes: &Range<u64>,
        is_reverse: bool,
        visit: &mut impl Visit,
    ) -> Result<ControlFlow<()>, Stop> {
        if height == 0 {
            return self.each_in_leaf(node, indexes, is_reverse, visit);
        }
        let links = links_of(node);
        let mut links = links[position(links, indexes.start)..=position(links, indexes.end - 1)].iter();
        while let Some(link) = if is_reverse { links.next_back() } else { links.next() } {
            if self.each_below(&self.child(link, height - 1)?, height - 1, indexes, is_reverse, visit)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn each_in_leaf(
        &self,
        leaf: &[u8],
        indexes: &Range<u64>,
        is_reverse: bool,
        visit: &mut impl Visit,
    ) -> Result<ControlFlow<()>, Stop> {
        let (mut entries, mut postponed) = (Entries::new(leaf), Vec::with_capacity(if is_reverse { 32 } else { 0 }));
        while entries.next_below(indexes.start).is_some() {}
        while let Some((index, stored)) = entries.next_below(indexes.end) {
            if is_reverse {
                postponed.push((index, stored));
            } else if visit(index, stored)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        if !entries.is_at_end() && entries.next().is_none() {
            return Err(self.corruption().into());
        }
        for (index, stored) in postponed.into_iter().rev() {
            if visit(index, stored)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// The lowest of these indexes that has an element, or the highest if `is_reverse`.
    pub(super) fn first_index(&self, indexes: Range<u64>, is_reverse: bool) -> Result<Option<u64>, Stop> {
        let mut first = None;
        self.each(indexes, is_reverse, &mut |index, _| {
            first = Some(index);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(first)
    }

    /// The records and the elements that these removals would delete. Leaves count as if they were full. It stops behind `records_max`.
    pub(super) fn count_removed(&self, edits: &[Edit<'_>], records_max: u64) -> Result<(u64, u64), Stop> {
        let (mut bytes, mut elements) = (0, 0);
        let records = |bytes: usize| (bytes / LEAF_BYTES) as u64;
        for edit in edits {
            self.each(edit.start..edit.end, false, &mut |_, stored| {
                bytes += if matches!(stored, Stored::Long(_)) { LEAF_BYTES } else { 2 + stored.len() };
                elements += 1;
                Ok(if records(bytes) > records_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
        }
        Ok((records(bytes), elements))
    }

    /// Applies edits that ascend and do not overlap. Each node is read and written once. See [`Pass`] for the other arguments.
    pub(super) fn edit(
        &mut self,
        edits: &[Edit<'_>],
        is_append: bool,
        dropped: &mut dyn FnMut(u64, usize),
    ) -> Result<(), Stop> {
        let old = self.root.clone();
        let Some(mut root) = self.edit_node(&old, self.height, edits, &mut Pass { is_append, dropped })? else {
            return Ok(());
        };
        if root.is_empty() {
            self.height = 0;
        }
        while self.records.is_some() && root.len() > if self.height == 0 { LEAF_BYTES } else { ROOT_BRANCH_BYTES } {
            for (index, piece) in split(&std::mem::take(&mut root), self.height, is_append) {
                root.extend(self.add_node(index, &piece, self.height));
            }
            self.height += 1;
        }
        self.root = root.into();
        Ok(())
    }

    /// Returns the new content of a node, of any size, if it changes.
    fn edit_node(
        &mut self,
        node: &[u8],
        height: u8,
        mut edits: &[Edit<'_>],
        pass: &mut Pass<'_>,
    ) -> Result<Option<Vec<u8>>, Stop> {
        if height == 0 {
            self.check_leaf(node)?;
            return Ok(self.edit_leaf(node, edits, pass));
        }
        let links = links_of(node);
        // The new branch has taken over the links before `copied`, and the children before `next` are edited.
        let (mut branch, mut copied, mut next) = (Vec::new(), 0, 0);
        while let Some(first) = edits.first() {
            let at = position(links, first.start).max(next);
            let end = links.get(at + 1).map_or(u64::MAX, lowest_index);
            let own = &edits[..edits.partition_point(|edit| edit.start < end)];
            if let Some(child) = self.edit_node(&self.child(&links[at], height - 1)?, height - 1, own, pass)?
                && let Some(replacements) = self.store_node(&links[at], &child, height - 1, pass.is_append)
            {
                branch.extend_from_slice(links[copied..at].as_flattened());
                branch.extend(replacements);
                copied = at + 1;
            }
            self.records().hold(0)?;
            // A removal may go on in the next child.
            edits = &edits[own.partition_point(|edit| edit.end <= end)..];
            next = at + 1;
        }
        Ok((copied > 0).then(|| {
            branch.extend_from_slice(links[copied..].as_flattened());
            branch
        }))
    }

    fn edit_leaf(&mut self, leaf: &[u8], edits: &[Edit<'_>], pass: &mut Pass<'_>) -> Option<Vec<u8>> {
        let added = edits.first().and_then(|edit| edit.value).map_or(0, |value| value.len().min(SHORT_VALUE_BYTES_MAX));
        let mut new = LeafWriter::with_capacity(leaf.len() + added + ENTRY_OVERHEAD_BYTES_MAX);
        let (mut old, mut has_changed) = (Entries::new(leaf), false);
        for edit in edits {
            new.copy_below(&mut old, edit.start);
            while let Some((index, stored)) = old.next_below(edit.end) {
                if let (Stored::Long(_), Some(records)) = (stored, &mut self.records) {
                    records.remove(Table::ArrayValues, &index.to_be_bytes());
                }
                (pass.dropped)(index, stored.len());
                has_changed = true;
            }
            match (edit.value, &mut self.records) {
                (None, _) => continue,
                (Some(Stored::Text(value)), Some(records)) if value.len() > SHORT_VALUE_BYTES_MAX => {
                    records.put_parts(Table::ArrayValues, &edit.start.to_be_bytes(), &[value]);
                    new.push(edit.start, Stored::Long(value.len()));
                }
                (Some(stored), _) => new.push(edit.start, stored),
            }
            has_changed = true;
        }
        has_changed.then(|| new.finish(old))
    }

    /// Stores the new content of the node behind a link. If the node is removed or split, returns the links that replace this one.
    fn store_node(&mut self, link: &[u8; LINK_BYTES], node: &[u8], height: u8, is_append: bool) -> Option<Vec<u8>> {
        let records = self.records.as_mut().expect("a tree with branches has records");
        if node.is_empty() {
            records.remove(table_at(height), id_of(link));
            return Some(Vec::new());
        }
        if node.len() <= if height == 0 { LEAF_BYTES } else { BRANCH_BYTES } {
            records.put_parts(table_at(height), id_of(link), &[node]);
            return None;
        }
        let pieces = split(node, height, is_append);
        let ((_, first), others) = pieces.split_first()?;
        records.put_parts(table_at(height), id_of(link), &[first]);
        let added = others.iter().flat_map(|(index, piece)| self.add_node(*index, piece, height));
        (!others.is_empty()).then(|| link.iter().copied().chain(added).collect())
    }

    /// Stores a node under a new id, and returns its link.
    fn add_node(&mut self, lowest_index: u64, node: &[u8], height: u8) -> [u8; LINK_BYTES] {
        let link = (u128::from(lowest_index) << 64 | u128::from(self.next_id)).to_be_bytes();
        self.next_id += 1;
        let records = self.records.as_mut().expect("only a tree with records is split");
        records.put_parts(table_at(height), id_of(&link), &[node]);
        link
    }
}
