//! [`List`]: a sequence that grows and shrinks at its ends, with access by position.
//!
//! ```text
//! small    flags | listpack
//! large    flags | elements (u64) | bytes (u64) | levels (u8) | children (u32)
//!                | first node (u8, bytes) | last node (u8, bytes) | front (u16, listpack) | back (listpack)
//!
//!          front            nodes, in the order of their places           back
//!          [a b c]   [d e f] [g] [h i j k] ...  [u v]              [w x y z]
//! ```
//!
//! The ends are stored in the head, so a push or pop writes one record. An end that becomes too long is moved to a node,
//! which later pushes do not touch; when an end is empty, the next node takes its place. A long element gets its own node.
//!
//! A removal of many nodes at an end leaves them to the sweep, as a [dead span](crate::types::collection::dead_spans).

pub(crate) mod commands;
pub(super) mod descriptor;
pub(crate) mod ends;
pub(crate) mod handlers;
mod nodes;
pub(crate) mod search;

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::Limits;
use dstore_rdb::Listpack;
use dstore_storage::layout::head::{Head, Kind};

use self::ends::{End, Visit, take, walk};
use self::nodes::Large;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::dead_spans::DEAD_SPANS_LEVEL;
use crate::types::collection::records::Records;
use crate::types::collection::{Small, parts};

/// A trim that removes so many times what it keeps, and at least [`REBUILD_REMOVED_MIN`] elements, writes the rest anew instead.
const REBUILD_REMOVED_PER_KEPT: u64 = 8;
const REBUILD_REMOVED_MIN: u64 = 1_024;

/// Unless the rest takes more memory than this: a trim must also work on a disk that is nearly full.
const REBUILD_BYTES_MAX: usize = 1 << 20;

/// A list that a command reads or changes.
pub(crate) struct List<'a> {
    slot: Slot,
    elements: Elements<'a>,
    len: u64,
    pub(crate) expires_at_ms: Option<u64>,
    /// The version that it will get, if it was needed already.
    version: Option<u64>,
}

#[allow(clippy::large_enum_variant)] // a command has one or two of them, on its stack
enum Elements<'a> {
    Small(Small),
    Large(Large<'a>),
}

impl<'a> List<'a> {
    /// The list at a key, as clients see it.
    pub(crate) fn read(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Option<List<'a>>, Stop> {
        let list = List::open(evaluation, key)?;
        Ok(list.slot.live().is_some().then_some(list))
    }

    /// The list at a key, for changes; an empty one if there is none.
    pub(crate) fn open(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<List<'a>, Stop> {
        let slot = evaluation.open_as(Kind::List, key)?;
        let Some(record) = slot.live() else { return Ok(List::new(slot)) };
        let (flags, rest) = parts(&slot, record, evaluation)?;
        let (elements, len) = match record.head.generation {
            None => {
                let len = Listpack::trusted(&rest).len() as u64;
                (Elements::Small(Small::Stored(rest)), len)
            }
            Some(generation) => {
                let records = Records::open(evaluation.view, slot.data_key(), generation, flags)?;
                let (large, len) = Large::decode(records, &rest).ok_or_else(|| Record::corrupt(slot.data_key()))?;
                (Elements::Large(large), len)
            }
        };
        let expires_at_ms = slot.expires_at_ms();
        Ok(List { slot, elements, len, expires_at_ms, version: None })
    }

    /// An empty list that replaces the value in a slot.
    pub(crate) fn new(slot: Slot) -> List<'a> {
        List { slot, elements: Elements::Small(Small::new()), len: 0, expires_at_ms: None, version: None }
    }

    /// Removes all elements. The sweep removes the records of the generation.
    pub(crate) fn clear(&mut self) {
        self.len = 0;
    }

    /// Number of elements.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Total size of all elements.
    pub(crate) fn bytes(&self) -> usize {
        match &self.elements {
            Elements::Small(listpack) => listpack.read().as_bytes().len(),
            Elements::Large(large) => large.bytes(),
        }
    }

    /// The name of its encoding in Redis.
    pub(crate) fn encoding(&self, limits: &Limits) -> &'static str {
        let bytes = self.bytes();
        // The limit is a number of elements or one of Redis's size classes.
        let is_short = match limits.list_max_listpack_size {
            size @ 0.. => self.len <= size.unsigned_abs().max(1),
            size => bytes <= 2048 << size.unsigned_abs().min(5),
        };
        if is_short { "listpack" } else { "quicklist" }
    }

    /// The position for a client's index; negative indexes count from the end.
    pub(crate) fn position(&self, index: i64) -> Option<u64> {
        let position = if index < 0 { index.checked_add_unsigned(self.len)? } else { index };
        u64::try_from(position).ok().filter(|position| *position < self.len)
    }

    /// Adds an element at an end.
    pub(crate) fn push(&mut self, evaluation: &mut Evaluation<'a>, end: End, element: &[u8]) -> Result<(), Stop> {
        self.len += 1;
        match &mut self.elements {
            Elements::Small(listpack) => {
                let at = if end == End::Front { listpack.read().begin() } else { listpack.read().end() };
                listpack.edit().insert(at, element);
            }
            Elements::Large(large) => large.push(end, element)?,
        }
        self.enlarge(evaluation)
    }

    /// Appends an element to a list that the command has created, and that may outgrow its memory.
    pub(crate) fn fill(&mut self, evaluation: &mut Evaluation<'a>, element: &[u8]) -> Result<(), Stop> {
        self.push(evaluation, End::Back, element)?;
        if let Elements::Large(large) = &mut self.elements {
            large.maybe_spill();
        }
        Ok(())
    }

    /// Converts a small list that has become too large into nodes.
    fn enlarge(&mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        let Elements::Small(listpack) = &self.elements else { return Ok(()) };
        if !listpack.is_too_large() {
            return Ok(());
        }
        // Each node would have a copy of the key.
        evaluation.check_key(&self.slot)?;
        let generation = evaluation.next_version();
        self.version = Some(generation);
        let mut large = Large::new(Records::new(evaluation.view, self.slot.data_key(), generation));
        for element in listpack.read() {
            large.push(End::Back, &element.text())?;
        }
        self.elements = Elements::Large(large);
        Ok(())
    }

    /// Removes and returns the element at an end.
    pub(crate) fn pop(&mut self, end: End) -> Result<Option<Bytes>, Stop> {
        if self.len == 0 {
            return Ok(None);
        }
        self.len -= 1;
        match &mut self.elements {
            Elements::Small(listpack) => Ok(take(listpack.edit(), end)),
            Elements::Large(large) => large.pop(end),
        }
    }

    /// Keeps only `kept` elements from position `first` on. They must exist, and be at least one.
    pub(crate) fn trim(&mut self, evaluation: &mut Evaluation<'a>, first: u64, kept: u64) -> Result<(), Stop> {
        let removed = self.len - kept;
        if removed >= REBUILD_REMOVED_MIN.max(kept * REBUILD_REMOVED_PER_KEPT)
            && let Some(rest) = self.copy_if_short(first, kept)?
        {
            // The sweep removes the records of the old generation.
            (self.elements, self.len) = (Elements::Small(Small::new()), 0);
            return rest.iter().try_for_each(|element| self.push(evaluation, End::Back, element));
        }
        self.discard(evaluation, End::Front, first)?;
        self.discard(evaluation, End::Back, removed - first)
    }

    /// Removes `count` elements from an end. They must exist.
    fn discard(&mut self, evaluation: &Evaluation<'a>, end: End, count: u64) -> Result<(), Stop> {
        let cut = match &mut self.elements {
            Elements::Small(_) => 0,
            Elements::Large(large) => large.cut(end, count, evaluation.context.state.level.has(DEAD_SPANS_LEVEL))?,
        };
        self.len -= cut;
        (cut..count).try_for_each(|_| self.pop(end).map(drop))
    }

    /// `count` elements from a position on, unless they exceed [`REBUILD_BYTES_MAX`].
    fn copy_if_short(&self, first: u64, count: u64) -> Result<Option<Vec<Vec<u8>>>, Stop> {
        let (mut copies, mut bytes) = (Vec::new(), 0);
        self.each(first, false, &mut |element| {
            bytes += size_of::<Vec<u8>>() + element.len();
            if bytes > REBUILD_BYTES_MAX || copies.len() as u64 == count {
                return Ok(ControlFlow::Break(()));
            }
            copies.push(element.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((copies.len() as u64 == count).then_some(copies))
    }

    /// The element at a position, which must exist.
    pub(crate) fn get(&self, position: u64) -> Result<Option<Bytes>, Stop> {
        let mut found = None;
        self.each(position, false, &mut |element| {
            found = Some(Bytes::copy_from_slice(element));
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Replaces the element at a position, which must exist.
    pub(crate) fn set(&mut self, evaluation: &mut Evaluation<'a>, position: u64, element: &[u8]) -> Result<(), Stop> {
        self.remove(position)?;
        self.insert(evaluation, position, element)
    }

    /// Inserts an element before a position, or at the end.
    pub(crate) fn insert(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        position: u64,
        element: &[u8],
    ) -> Result<(), Stop> {
        if position == 0 || position >= self.len {
            return self.push(evaluation, if position == 0 { End::Front } else { End::Back }, element);
        }
        self.len += 1;
        match &mut self.elements {
            Elements::Small(listpack) => {
                let at = listpack.read().position(position as usize).expect("it is within the list");
                listpack.edit().insert(at, element);
            }
            Elements::Large(large) => large.insert(position, element)?,
        }
        self.enlarge(evaluation)
    }

    /// Removes the element at a position, which must exist.
    pub(crate) fn remove(&mut self, position: u64) -> Result<(), Stop> {
        match &mut self.elements {
            Elements::Small(listpack) => {
                let at = listpack.read().position(position as usize).expect("it is within the list");
                listpack.edit().remove(at, 1);
            }
            Elements::Large(large) => large.remove(position)?,
        }
        self.len -= 1;
        Ok(())
    }

    /// Visits elements from a position on towards the end (or the beginning if `reverse`) until `visit` breaks or fails.
    pub(crate) fn each(&self, position: u64, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Stop> {
        if position >= self.len {
            return Ok(());
        }
        match &self.elements {
            Elements::Small(listpack) => walk(listpack.read(), position, reverse, visit).map(|_| ()),
            Elements::Large(large) => large.each(position, reverse, visit),
        }
    }

    /// Stores the changes. A list without elements is removed.
    pub(crate) fn store(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        if self.len == 0 {
            // The sweep removes the remaining records of the generation.
            evaluation.remove(&self.slot);
            return Ok(());
        }
        let version = self.version.unwrap_or_else(|| evaluation.next_version());
        let head = Head::of(Kind::List, version, self.expires_at_ms);
        match self.elements {
            Elements::Small(listpack) => evaluation.put_collection(self.slot, head, 0, listpack.read().as_bytes()),
            Elements::Large(large) => {
                let head = Head { generation: Some(large.generation()), ..head };
                evaluation.put_collection(self.slot, head, large.flags(), &large.encode(self.len))?;
                large.store(&mut evaluation.changes);
                Ok(())
            }
        }
    }
}

/// Copies the records of the large list with this head into a new generation of the key at `data_key`.
pub(crate) fn copy_records<'a>(
    head: &Record,
    records: Records<'a>,
    data_key: &[u8],
    generation: u64,
) -> Result<Records<'a>, Stop> {
    let stored = Bytes::copy_from_slice(head.behind_head().get(1..).unwrap_or_default());
    let (large, _) = Large::decode(records, &stored).ok_or_else(|| Record::corrupt(head.data_key()))?;
    large.copy_records(data_key, generation)
}
