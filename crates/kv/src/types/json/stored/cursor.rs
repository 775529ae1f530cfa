//! [`Cursor`]: lets a path walk over a stored document.
//!
//! It searches short text in place. Opening each of many small objects would take a hundred times their size in memory.

use std::borrow::Cow;

use bytes::Bytes;
use dstore_json::{Node, Step, Stopped, Type, Value, split};

use super::codec::inline_texts;
use super::item::{Form, Found, Item};
use super::parts::Parts;
use super::tree::Leaf;
use crate::eval::stop::Stop;

/// Longest text that is searched in place. Each step passes over it again.
const SEARCHED_BYTES_MAX: usize = 1 << 10;

/// A value that a path has reached.
#[derive(Clone, Copy)]
pub(crate) struct Cursor<'a> {
    at: At<'a>,
    parts: &'a Parts<'a>,
}

#[derive(Clone, Copy)]
enum At<'a> {
    Item(&'a Item),
    /// Short compact text, in which no name has an escape.
    Text(&'a [u8]),
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(Found { item, parts }: Found<'a>) -> Cursor<'a> {
        Cursor { at: At::Item(item), parts }
    }

    /// Shows the value as an item.
    pub(crate) fn with<T>(self, look: impl FnOnce(Found<'_>) -> Result<T, Stop>) -> Result<T, Stop> {
        match self.at {
            At::Item(item) => look(Found { item, parts: self.parts }),
            At::Text(text) => look(Found { item: &Item::new(Bytes::copy_from_slice(text)), parts: self.parts }),
        }
    }

    /// Appends the compact text.
    pub(crate) fn print(self, out: &mut Vec<u8>) -> Result<(), Stop> {
        match self.at {
            At::Item(item) => item.print(self.parts, out),
            At::Text(text) => self.parts.work.fill(text.len() + 1).map(|()| out.extend_from_slice(text)),
        }
    }

    /// The value as text if it may be searched in place. That work is counted.
    fn enter(self) -> Result<At<'a>, Stopped> {
        let text = match self.at {
            At::Text(text) => text,
            At::Item(Item { form: Form::Text(text), .. }) if text.len() <= SEARCHED_BYTES_MAX => text,
            At::Item(_) => return Ok(self.at),
        };
        self.parts.work.park(self.parts.work.spend(text.len()))?;
        Ok(if split::has_escaped_name(text) { self.at } else { At::Text(text) })
    }
}

impl<'a> Node<'a> for Cursor<'a> {
    fn type_of(self) -> Type {
        match self.at {
            At::Item(item) => item.type_of(),
            At::Text(text) => split::type_of(text),
        }
    }

    fn child_count(self) -> Result<usize, Stopped> {
        match (self.enter()?, self.type_of()) {
            (_, Type::Null | Type::Bool | Type::Number | Type::String) => Ok(0),
            (At::Item(item), _) => self.parts.work.park(item.len(self.parts)),
            (At::Text(text), Type::Array) => Ok(split::elements(text).count()),
            (At::Text(text), Type::Object) => Ok(split::members(text).count()),
        }
    }

    fn child(self, step: Step<'_>) -> Result<Option<Self>, Stopped> {
        let at = match (self.enter()?, self.type_of(), step) {
            (At::Item(item), ..) => self.parts.work.park(item.child(step, self.parts))?.map(At::Item),
            (At::Text(text), Type::Array, Step::Index(index)) => split::elements(text).nth(index).map(At::Text),
            (At::Text(text), Type::Object, Step::Name(wanted)) => {
                split::members(text).find(|(name, _)| *name == wanted.as_bytes()).map(|(_, text)| At::Text(text))
            }
            (At::Text(_), ..) => None,
        };
        Ok(at.map(|at| Cursor { at, ..self }))
    }

    fn each_child(self, visit: &mut dyn FnMut(Step<'a>, Self) -> Result<(), Stopped>) -> Result<(), Stopped> {
        let parts = self.parts;
        let mut visit = |step, at| visit(step, Cursor { at, parts });
        match (self.enter()?, self.type_of()) {
            (_, Type::Null | Type::Bool | Type::Number | Type::String) => Ok(()),
            (At::Item(item), Type::Array) => {
                let may_stay = |text: &[u8]| text.len() <= SEARCHED_BYTES_MAX && !split::has_escaped_name(text);
                let leaves = parts.work.park(item.tree(parts).and_then(|tree| tree.leaves(parts, may_stay)))?;
                let mut count = 0;
                let mut visit_next = |at| {
                    count += 1;
                    visit(Step::Index(count - 1), at)
                };
                leaves.into_iter().try_for_each(|leaf| match leaf {
                    Leaf::Items(items) => items.iter().map(At::Item).try_for_each(&mut visit_next),
                    Leaf::Encoded(bytes) => inline_texts(bytes).flatten().map(At::Text).try_for_each(&mut visit_next),
                })
            }
            (At::Item(item), Type::Object) => {
                let children = parts.work.park(item.tree(parts).and_then(|tree| tree.children(parts)))?;
                children.into_iter().try_for_each(|(step, item)| visit(step, At::Item(item)))
            }
            (At::Text(text), Type::Array) => split::elements(text)
                .enumerate()
                .try_for_each(|(index, text)| visit(Step::Index(index), At::Text(text))),
            (At::Text(text), Type::Object) => split::members(text).try_for_each(|(name, text)| {
                let name = parts.work.park(str::from_utf8(name).map_err(|_| parts.corrupt()))?;
                visit(Step::Name(name), At::Text(text))
            }),
        }
    }

    fn value(self) -> Result<Cow<'a, Value>, Stopped> {
        // A filter drops the value after one comparison.
        self.parts.work.park(self.parts.work.briefly(|| match self.at {
            At::Item(item) => item.value(self.parts).map(Cow::Owned),
            At::Text(text) => self.parts.parse(text).map(Cow::Owned),
        }))
    }
}
