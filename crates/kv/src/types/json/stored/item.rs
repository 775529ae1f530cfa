//! [`Item`]: a value of a document, in whichever form it has.

use std::cell::OnceCell;

use bytes::Bytes;
use dstore_json::{Step, Type, Value, split};

use super::parts::{Part, Parts};
use super::tree::Tree;
use crate::eval::stop::Stop;

/// A value of a document.
pub(crate) struct Item {
    pub(super) form: Form,
    /// Its text as a tree, once a read has needed that.
    opened: OnceCell<Box<Tree>>,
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
        Item { form, opened: OnceCell::new() }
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

    pub(crate) fn child_mut(&mut self, step: Step<'_>, parts: &mut Parts<'_>) -> Result<Option<&mut Item>, Stop> {
        if self.has_children_like(step) { self.tree_mut(parts)?.get_mut(step, parts) } else { Ok(None) }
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

/// An item, with the parts that it may have to read.
#[derive(Clone, Copy)]
pub(crate) struct Found<'a> {
    pub(crate) item: &'a Item,
    pub(crate) parts: &'a Parts<'a>,
}
