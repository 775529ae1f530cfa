//! [`Item`]: a value of a document, in whichever form it has.

use std::cell::OnceCell;

use bytes::Bytes;
use dstore_json::{Step, Type, Value, split};

use super::parts::{Part, Parts};
use super::tree::{Tree, escaped};
use crate::eval::stop::Stop;

/// Longest text that is not opened to change a value in it. Each such change copies it.
const SPLICED_BYTES_MAX: usize = 256;

/// A value of a document.
pub(crate) struct Item {
    pub(super) form: Form,
    /// Its text as a tree, once a read has needed that.
    opened: OnceCell<Box<Tree>>,
    /// Whether its text is the result of a splice, whose memory is counted already.
    is_spliced: bool,
}

pub(super) enum Form {
    /// Compact text. It is long only if it is new.
    Text(Bytes),
    /// Compact text in a record of its own.
    Apart(Type, Part),
    Tree(Box<Tree>),
}

/// The content of a cell, which is made at the first call.
pub(super) fn cached<T>(cell: &OnceCell<Box<T>>, make: impl FnOnce() -> Result<T, Stop>) -> Result<&T, Stop> {
    match cell.get() {
        Some(content) => Ok(content),
        None => make().map(|content| &**cell.get_or_init(|| Box::new(content))),
    }
}

impl Item {
    /// The value with this compact text.
    pub(crate) fn new(text: Bytes) -> Item {
        Item::of(Form::Text(text))
    }

    pub(super) fn of(form: Form) -> Item {
        Item { form, opened: OnceCell::new(), is_spliced: false }
    }

    pub(crate) fn type_of(&self) -> Type {
        match &self.form {
            Form::Text(text) => split::type_of(text),
            Form::Apart(type_of, _) => *type_of,
            Form::Tree(tree) => tree.type_of,
        }
    }

    /// The name that JSON.TYPE gives.
    pub(crate) fn type_name(&self) -> &'static str {
        match (self.type_of(), &self.form) {
            (Type::Null, _) => "null",
            (Type::Bool, _) => "boolean",
            (Type::Number, Form::Text(text)) if !text.iter().any(|byte| b".e".contains(byte)) => "integer",
            (Type::Number, _) => "number",
            (Type::String, _) => "string",
            (Type::Array, _) => "array",
            (Type::Object, _) => "object",
        }
    }

    /// The number of elements or members, or of the bytes of a string.
    pub(crate) fn len(&self, parts: &Parts<'_>) -> Result<usize, Stop> {
        let tree = self.tree(parts)?;
        Ok(if tree.type_of == Type::String { tree.string_len } else { tree.len() })
    }

    pub(crate) fn value(&self, parts: &Parts<'_>) -> Result<Value, Stop> {
        parts.parse(&self.text(parts)?)
    }

    /// An array, object or string as a tree.
    pub(crate) fn tree(&self, parts: &Parts<'_>) -> Result<&Tree, Stop> {
        match &self.form {
            Form::Tree(tree) => Ok(tree),
            Form::Text(_) | Form::Apart(..) => cached(&self.opened, || Tree::open(&self.text(parts)?, parts.work)),
        }
    }

    /// The same, for a change.
    pub(crate) fn tree_mut(&mut self, parts: &mut Parts<'_>) -> Result<&mut Tree, Stop> {
        self.tree(parts)?;

        if let Some(tree) = self.opened.take() {
            self.replace(Item::of(Form::Tree(tree)), parts)?;
        }
        match &mut self.form {
            Form::Tree(tree) => Ok(tree),
            Form::Text(_) | Form::Apart(..) => unreachable!("it has just been opened"),
        }
    }

    fn has_children_like(&self, step: Step<'_>) -> bool {
        matches!((self.type_of(), step), (Type::Array, Step::Index(_)) | (Type::Object, Step::Name(_)))
    }

    pub(crate) fn child(&self, step: Step<'_>, parts: &Parts<'_>) -> Result<Option<&Item>, Stop> {
        if self.has_children_like(step) { self.tree(parts)?.get(step, parts) } else { Ok(None) }
    }

    fn child_mut(&mut self, step: Step<'_>, parts: &mut Parts<'_>) -> Result<Option<&mut Item>, Stop> {
        if self.has_children_like(step) { self.tree_mut(parts)?.get_mut(step, parts) } else { Ok(None) }
    }

    /// Changes the value that the steps lead to, if there is one.
    pub(crate) fn change<'s, 'p, T>(
        &mut self,
        mut steps: impl ExactSizeIterator<Item = Step<'s>> + Clone,
        parts: &mut Parts<'p>,
        change: impl FnOnce(&mut Item, &mut Parts<'p>) -> Result<T, Stop>,
    ) -> Result<Option<T>, Stop> {
        let mut item = self;
        while !item.is_short_text()
            && let Some(step) = steps.next()
        {
            let Some(child) = item.child_mut(step, parts)? else { return Ok(None) };
            item = child;
        }
        if steps.len() == 0 { change(item, parts).map(Some) } else { item.splice(steps, parts, change) }
    }

    fn is_short_text(&self) -> bool {
        matches!(&self.form, Form::Text(text) if text.len() <= SPLICED_BYTES_MAX) && self.opened.get().is_none()
    }

    /// As [`Item::change`], by putting the value's new text in place of its old one.
    fn splice<'s, 'p, T>(
        &mut self,
        steps: impl Iterator<Item = Step<'s>> + Clone,
        parts: &mut Parts<'p>,
        change: impl FnOnce(&mut Item, &mut Parts<'p>) -> Result<T, Stop>,
    ) -> Result<Option<T>, Stop> {
        let (work, text) = (parts.work, self.text(parts)?);
        work.spend(text.len())?;
        let Some(old) = steps.clone().try_fold(&text[..], child_text) else { return Ok(None) };
        let (mut value, held_before) = (Item::new(text.slice_ref(old)), work.held_bytes());
        let result = change(&mut value, parts)?;
        let len = value.text_len(parts)?;
        if len > SPLICED_BYTES_MAX {
            // A long value may go to many places, which share its memory until the size of the document is checked.
            let mut item = self;
            for step in steps {
                item = item.child_mut(step, parts)?.ok_or_else(|| parts.corrupt())?;
            }
            *item = value;
            return Ok(Some(result));
        }
        let start = old.as_ptr().addr() - text.as_ptr().addr();
        let spliced = [&text[..start], &value.text(parts)?[..], &text[start + old.len()..]].concat();
        work.release(work.held_bytes() - held_before);
        work.hold(spliced.len().saturating_sub(if self.is_spliced { text.len() } else { 0 }))?;
        work.spend(spliced.len())?;
        *self = Item { is_spliced: true, ..Item::new(spliced.into()) };
        Ok(Some(result))
    }

    pub(crate) fn replace(&mut self, new: Item, parts: &mut Parts<'_>) -> Result<(), Stop> {
        std::mem::replace(self, new).release(parts)
    }

    /// Gives up all its parts. Every item that leaves a document must end here.
    pub(super) fn release(self, parts: &mut Parts<'_>) -> Result<(), Stop> {
        match self.form {
            Form::Text(_) => {}
            Form::Apart(_, part) => parts.release(part),
            Form::Tree(tree) => tree.root.release(parts)?,
        }
        Ok(())
    }
}

/// An element or a member of compact text.
fn child_text<'a>(text: &'a [u8], step: Step<'_>) -> Option<&'a [u8]> {
    match (split::type_of(text), step) {
        (Type::Array, Step::Index(index)) => split::elements(text).nth(index),
        (Type::Object, Step::Name(wanted)) => {
            let wanted = escaped(wanted);
            split::members(text).find(|(name, _)| **name == *wanted).map(|(_, text)| text)
        }
        _ => None,
    }
}

/// An item, with the parts that it may have to read.
#[derive(Clone, Copy)]
pub(crate) struct Found<'a> {
    pub(crate) item: &'a Item,
    pub(crate) parts: &'a Parts<'a>,
}
