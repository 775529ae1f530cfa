//! The expressions of APPLY and FILTER in FT.AGGREGATE, and of FILTER in FT.CREATE.
//!
//! An [`Expression`] lists the properties that it reads, and knows nothing of rows or documents. Its caller provides their values.

mod evaluate;
mod filter;
mod functions;
mod lexer;
mod parse;
mod strftime;
mod strings;
mod strptime;
#[cfg(test)]
mod tests;
mod time;
mod value;
mod value_ref;

use bytes::Bytes;

pub(crate) use filter::Filter;
use functions::Function;
pub(crate) use value::Value;
pub(crate) use value_ref::ValueRef;

/// The maximum length of an expression, which bounds parsing time.
pub const EXPRESSION_BYTES_MAX: usize = 128 << 10;
/// The maximum nesting depth of an expression, which bounds the stack. A chain such as `a || b || c` counts as one level.
pub const EXPRESSION_DEPTH_MAX: usize = 128;

/// The name by which an expression refers to a document's Redis key, as in `@__key`.
pub(crate) const KEY_PROPERTY: &[u8] = b"__key";
/// The internal property from which the `matched_terms()` function reads a document's matched terms. An expression cannot refer to it with
/// `@name`.
pub(crate) const MATCHED_TERMS_PROPERTY: &[u8] = b"(matched terms)";

#[derive(Clone, Debug)]
pub(crate) struct Expression {
    root: Node,
    /// The distinct names that the expression refers to as `@name`, in order of first use.
    pub(crate) properties: Vec<Bytes>,
}

#[derive(Clone, Debug)]
enum Node {
    Literal(Value),
    /// A reference such as `@price`, as an index into `Expression::properties`.
    Property(usize),
    Not(Box<Node>),
    /// A left-associative chain such as `a + b - c`: the first operand, then each operator with its right operand.
    Chain(Box<Node>, Vec<(Operator, Node)>),
    Call(&'static Function, Vec<Node>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    And,
    Or,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}
