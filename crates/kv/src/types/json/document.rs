//! [`Document`]: the JSON value of a key during one command.
//!
//! A write first finds the [`Place`]s of all values that its path selects, and then changes them in that order, as Redis does.

use std::cmp::Reverse;

use bytes::Bytes;
use dstore_json::{Compact, DEPTH_MAX, Error, Node, Path, Precision, Step, Type};
use dstore_storage::layout::head::{Head, Kind};

use super::errors;
use super::stored::{self, Cursor, Found, Item, Parts};
use super::work::Work;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// The memory of a place and of the reply about it, besides the turns.
const PLACE_BYTES: usize = 128;
/// The memory of a turn, besides its name.
const TURN_BYTES: usize = 40;

/// A value that a client has sent.
pub(super) struct Input {
    /// Compact.
    pub(super) text: Bytes,
    depth: usize,
}

impl Input {
    pub(super) fn parse(text: &[u8], precision: Option<Precision>, work: &Work<'_>) -> Result<Input, Error> {
        Compact::parse(text, precision, work).map(|Compact { text, depth }| Input { text: text.into(), depth })
    }

    /// A value that is no deeper than the one that it replaces.
    pub(super) fn shallow(text: &'static str) -> Input {
        Input { text: text.into(), depth: 0 }
    }

    /// The value, for a place within so many arrays and objects.
    pub(super) fn item_at(&self, depth: usize) -> Result<Item, Stop> {
        if depth + self.depth > DEPTH_MAX {
            Err(Stop::error(errors::TOO_DEEP))
        } else {
            Ok(Item::new(self.text.clone()))
        }
    }
}

/// A [`Step`] that outlives changes of the document. Removing values in the order of their turns moves none that is still to be removed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    Index(Reverse<usize>),
    Name(Box<str>),
}

impl Turn {
    pub(super) fn step(&self) -> Step<'_> {
        match self {
            Turn::Index(Reverse(index)) => Step::Index(*index),
            Turn::Name(name) => Step::Name(name),
        }
    }
}

/// Where a path has found a value.
pub(super) struct Place {
    pub(super) turns: Vec<Turn>,
    pub(super) type_of: Type,
}

/// See the [module](self).
pub(super) struct Document<'a> {
    slot: Slot,
    expires_at_ms: Option<u64>,
    /// None if the key does not exist.
    root: Option<Item>,
    parts: Parts<'a>,
    text_len_before: usize,
    is_changed: bool,
}

impl<'a> Document<'a> {
    /// A document without a value, which will replace what the slot holds.
    pub(super) fn empty(work: &'a Work<'a>, slot: Slot, expires_at_ms: Option<u64>) -> Document<'a> {
        let parts = Parts::new(work, slot.data_key());
        Document { slot, expires_at_ms, root: None, parts, text_len_before: 0, is_changed: false }
    }

    /// Fails for a key of another type.
    pub(super) fn open(evaluation: &Evaluation<'_>, work: &'a Work<'a>, key: &[u8]) -> Result<Document<'a>, Stop> {
        Document::of(work, evaluation.open(key)?)?.ok_or_else(|| Stop::error(errors::WRONG_TYPE))
    }

    /// None for a key of another type.
    pub(super) fn of(work: &'a Work<'a>, slot: Slot) -> Result<Option<Document<'a>>, Stop> {
        let Some(record) = slot.live() else { return Ok(Some(Document::empty(work, slot, None))) };
        if record.head.kind != Kind::Json {
            return Ok(None);
        }
        work.hold(record.len())?;
        let (root, parts) = stored::open(work, slot.data_key(), record)?;
        let (expires_at_ms, text_len_before) = (slot.expires_at_ms(), root.text_len(&parts)?);
        Ok(Some(Document { slot, expires_at_ms, root: Some(root), parts, text_len_before, is_changed: false }))
    }

    /// Fails if the key does not exist.
    pub(super) fn existing(self) -> Result<Document<'a>, Stop> {
        self.root()?;
        Ok(self)
    }

    pub(super) fn exists(&self) -> bool {
        self.root.is_some()
    }

    fn root(&self) -> Result<Found<'_>, Stop> {
        Ok(Found { item: self.root.as_ref().ok_or_else(|| Stop::error(errors::NO_KEY))?, parts: &self.parts })
    }

    pub(super) fn select(&self, path: &Path) -> Result<Vec<Cursor<'_>>, Stop> {
        path.select(Cursor::new(self.root()?), self.parts.work).map_err(|error| self.parts.work.stop(error))
    }

    /// The places of the selected values.
    pub(super) fn locate(&self, path: &Path) -> Result<Vec<Place>, Stop> {
        let (work, mut places) = (self.parts.work, Vec::new());
        let turn = |step: &Step<'_>| match *step {
            Step::Index(index) => work.fill(TURN_BYTES).map(|()| Turn::Index(Reverse(index))),
            Step::Name(name) => work.fill(TURN_BYTES + name.len()).map(|()| Turn::Name(name.into())),
        };
        let located = path.locate(Cursor::new(self.root()?), work, |found, steps| {
            let turns = work.park(work.fill(PLACE_BYTES).and_then(|()| steps.iter().map(turn).collect()))?;
            places.push(Place { turns, type_of: found.type_of() });
            Ok(())
        });
        located.map(|()| places).map_err(|error| work.stop(error))
    }

    /// The value at a place, unless an earlier change has removed it.
    pub(super) fn get(&self, turns: &[Turn]) -> Result<Option<Found<'_>>, Stop> {
        let mut found = self.root()?;
        for turn in turns {
            let Some(child) = found.item.child(turn.step(), &self.parts)? else { return Ok(None) };
            found.item = child;
        }
        Ok(Some(found))
    }

    /// Changes the value at a place, unless an earlier change has removed it.
    pub(super) fn change<T>(
        &mut self,
        turns: &[Turn],
        change: impl FnOnce(&mut Item, &mut Parts<'a>) -> Result<T, Stop>,
    ) -> Result<Option<T>, Stop> {
        let Some(root) = self.root.as_mut() else { return Ok(None) };
        let result = root.change(turns.iter().map(Turn::step), &mut self.parts, change)?;
        self.is_changed |= result.is_some();
        Ok(result)
    }

    /// Replaces the value at a place. At the root, this also creates the key, and reads nothing of the old value.
    pub(super) fn replace(&mut self, turns: &[Turn], input: &Input) -> Result<(), Stop> {
        let new = input.item_at(turns.len())?;
        if !turns.is_empty() {
            return self.change(turns, |item, parts| item.replace(new, parts)).map(drop);
        }
        self.set_root(Some(new));
        Ok(())
    }

    /// Removes the value at a place; at the root, the key.
    pub(super) fn remove(&mut self, turns: &[Turn]) -> Result<(), Stop> {
        if let Some((last, parent)) = turns.split_last() {
            return self.change(parent, |item, parts| item.tree_mut(parts)?.remove(last.step(), parts)).map(drop);
        }
        self.set_root(None);
        Ok(())
    }

    fn set_root(&mut self, root: Option<Item>) {
        self.parts.abandon();
        self.root = root;
        self.is_changed = true;
    }

    /// Writes the changes, if there are any.
    pub(super) fn store(mut self, evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
        if !self.is_changed {
            return Ok(());
        }
        let Some(root) = self.root else {
            evaluation.remove(&self.slot);
            return Ok(());
        };
        // A document from before the limit was lowered may still shrink.
        if root.text_len(&self.parts)? > evaluation.context.limits.value_bytes_max.max(self.text_len_before) {
            return Err(Stop::from(OwnError::JsonSize));
        }
        evaluation.check_key(&self.slot)?;
        let version = evaluation.next_version();
        let rest = stored::save(root, &mut self.parts, version)?;
        let generation = self.parts.store(&mut evaluation.changes)?;
        let head = Head { generation, ..Head::of(Kind::Json, version, self.expires_at_ms) };
        evaluation.put_collection(self.slot, head, stored::FORMAT, &rest)
    }
}
