//! [`Node`]: what a path needs of a document.

use std::borrow::Cow;

use crate::budget::Stopped;
use crate::value::{Type, Value};

/// The way from an array or an object to one of its children.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// To an element.
    Index(usize),
    /// To a member.
    Name(&'a str),
}

/// A reference to a value of a document, which need not be in memory. A method fails if it cannot read its part of the document.
pub trait Node<'a>: Copy {
    /// The type of the value.
    fn type_of(self) -> Type;

    /// The number of elements or members; 0 for a scalar.
    fn child_count(self) -> Result<usize, Stopped>;

    /// One element or member.
    fn child(self, step: Step<'_>) -> Result<Option<Self>, Stopped>;

    /// Visits all elements or members in their order.
    fn each_child(self, visit: &mut dyn FnMut(Step<'a>, Self) -> Result<(), Stopped>) -> Result<(), Stopped>;

    /// The whole value.
    fn value(self) -> Result<Cow<'a, Value>, Stopped>;
}

impl<'a> Node<'a> for &'a Value {
    fn type_of(self) -> Type {
        match self {
            Value::Null => Type::Null,
            Value::Bool(_) => Type::Bool,
            Value::Number(_) => Type::Number,
            Value::String(_) => Type::String,
            Value::Array(_) => Type::Array,
            Value::Object(_) => Type::Object,
        }
    }

    fn child_count(self) -> Result<usize, Stopped> {
        Ok(match self {
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
            Value::Array(elements) => elements.len(),
            Value::Object(members) => members.len(),
        })
    }

    fn child(self, step: Step<'_>) -> Result<Option<Self>, Stopped> {
        Ok(match step {
            Step::Index(index) => self.as_array().and_then(|elements| elements.get(index)),
            Step::Name(name) => self.as_object().and_then(|members| members.get(name)),
        })
    }

    fn each_child(self, visit: &mut dyn FnMut(Step<'a>, Self) -> Result<(), Stopped>) -> Result<(), Stopped> {
        match self {
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
            Value::Array(elements) => elements.iter().enumerate().try_for_each(|(at, one)| visit(Step::Index(at), one)),
            Value::Object(members) => members.iter().try_for_each(|(name, one)| visit(Step::Name(name), one)),
        }
    }

    fn value(self) -> Result<Cow<'a, Value>, Stopped> {
        Ok(Cow::Borrowed(self))
    }
}
