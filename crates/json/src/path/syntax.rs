//! The parts of a parsed path.

use crate::value::Value;

/// Leads from a value to any number of others.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Segment {
    /// `.a` or `['a']`
    Name(String),
    /// `[0]`; a negative index counts from the end.
    Index(i64),
    /// `['a','b']`
    Names(Vec<String>),
    /// `[0,1]`
    Indexes(Vec<i64>),
    /// `[start:end:step]`
    Slice { start: i64, end: i64, step: usize },
    /// `*`
    Children,
    /// `..`: the value itself, and all values inside it.
    Descendants,
    /// `[?...]`: the children that pass. A scalar is tested itself.
    Filter(Box<Filter>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Exists(Operand),
    Compare(Operand, Operator, Operand),
}

/// A path has a value only if it selects exactly one.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Operand {
    Literal(Value),
    /// `@...`
    Current(Vec<Segment>),
    /// `$...`
    Root(Vec<Segment>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}
