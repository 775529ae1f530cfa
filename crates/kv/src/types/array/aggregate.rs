//! AROP. Redis computes with `long double`, so sums and extremes are [`Extended`] numbers.

use std::ops::ControlFlow;

use dstore_rdb::array_float;
use dstore_resp::Reply;

use super::commands::{parse_span, unsigned};
use super::leaf::Stored;
use super::{Array, Elements, Span};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::extended::Extended;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// The work of parsing a number that is no integer, for each of its bytes.
const PARSED_BYTE_WORK: usize = 32;

#[derive(Clone, Copy)]
enum Operation<'a> {
    Sum,
    /// MIN, or MAX if true.
    Extreme(bool),
    Bits(fn(i64, i64) -> i64),
    /// The number of elements with this value, or of all.
    Count(Option<&'a [u8]>),
}

/// The value of an element as a number. Integers need no software floats.
#[derive(Clone, Copy)]
enum Number {
    Integer(i64),
    Float(Extended),
}

impl Number {
    fn to_float(self) -> Extended {
        match self {
            Number::Integer(integer) => Extended::from(integer),
            Number::Float(float) => float,
        }
    }

    fn to_integer(self) -> Option<i64> {
        match self {
            Number::Integer(integer) => Some(integer),
            Number::Float(float) => float.truncated(),
        }
    }

    /// None if the sum is NaN.
    fn sum(self, other: Number) -> Option<Number> {
        if let (Number::Integer(one), Number::Integer(other)) = (self, other)
            && let Some(sum) = one.checked_add(other)
        {
            return Some(Number::Integer(sum));
        }
        self.to_float().sum(other.to_float()).map(Number::Float)
    }

    fn is_below(self, other: Number) -> bool {
        match (self, other) {
            (Number::Integer(one), Number::Integer(other)) => one < other,
            _ => self.to_float().is_below(other.to_float()),
        }
    }

    fn reply(self) -> Reply {
        Reply::Bulk(self.to_float().to_general().into())
    }
}

/// `AROP key start end SUM | MIN | MAX | AND | OR | XOR | MATCH value | USED`
pub(super) fn arop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let span = parse_span(&command.args[2], &command.args[3])?;
    let operation = parse_operation(command)?;
    let elements = Array::open(evaluation, &command.args[1])?.elements;
    match operation {
        Operation::Count(wanted) => count(&elements, span, wanted).map(unsigned),
        Operation::Sum => {
            let mut sum: Option<Option<Number>> = None;
            each_number(evaluation, &elements, span, |number| {
                sum = Some(sum.map_or(Some(number), |sum| sum?.sum(number)));
            })?;
            Ok(sum.map_or(Reply::Null, |sum| sum.map_or(Reply::bulk_static("nan"), Number::reply)))
        }
        Operation::Extreme(is_max) => {
            let mut best: Option<Number> = None;
            each_number(evaluation, &elements, span, |number| {
                if best.is_none_or(|best| if is_max { best.is_below(number) } else { number.is_below(best) }) {
                    best = Some(number);
                }
            })?;
            Ok(best.map_or(Reply::Null, Number::reply))
        }
        Operation::Bits(combine) => {
            let mut bits = None;
            each_number(evaluation, &elements, span, |number| {
                if let Some(integer) = number.to_integer() {
                    bits = Some(bits.map_or(integer, |bits| combine(bits, integer)));
                }
            })?;
            Ok(bits.map_or(Reply::Null, Reply::Integer))
        }
    }
}

fn parse_operation(command: Command<'_>) -> Result<Operation<'_>, Stop> {
    let (name, rest) = (&command.args[4], &command.args[5..]);
    if name.eq_ignore_ascii_case(b"match") {
        let [value] = rest else { return Err(Stop::error("ERR MATCH requires a value argument")) };
        return Ok(Operation::Count(Some(value)));
    }
    let operations = [
        ("sum", Operation::Sum),
        ("min", Operation::Extreme(false)),
        ("max", Operation::Extreme(true)),
        ("and", Operation::Bits(|one, other| one & other)),
        ("or", Operation::Bits(|one, other| one | other)),
        ("xor", Operation::Bits(|one, other| one ^ other)),
        ("used", Operation::Count(None)),
    ];
    match operations.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes())) {
        Some((_, operation)) if rest.is_empty() => Ok(operation),
        Some(_) => Err(Stop::Reply(command.spec.arity_error())),
        None => Err(Stop::error("ERR unknown operation")),
    }
}

fn count(elements: &Elements<'_>, span: Span, wanted: Option<&[u8]>) -> Result<u64, Stop> {
    if wanted.is_none() && span.indexes.start == 0 && span.indexes.end >= elements.len {
        return Ok(elements.count);
    }
    let mut count = 0;
    elements.tree.each(span.indexes, false, &mut |index, stored| {
        count += u64::from(match (wanted, stored) {
            (None, _) => true,
            (Some(wanted), Stored::Short(value)) => wanted == value,
            (Some(wanted), Stored::Long(len)) => wanted.len() == len && elements.tree.long_value(index)? == wanted,
        });
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(count)
}

/// Visits the values that are numbers.
fn each_number(
    evaluation: &Evaluation<'_>,
    elements: &Elements<'_>,
    span: Span,
    mut visit: impl FnMut(Number),
) -> Result<(), Stop> {
    elements.each(span, &mut |_, value| {
        if let Some(integer) = parse_i64(value) {
            visit(Number::Integer(integer));
        } else if value.len() <= Extended::CHARS_MAX {
            evaluation.spend(value.len() * PARSED_BYTE_WORK)?;
            // Redis keeps some values as doubles, which have fewer digits than their text.
            let float = array_float(value).map(Extended::from_finite).or_else(|| Extended::parse(value));
            float.into_iter().for_each(|float| visit(Number::Float(float)));
        }
        Ok(ControlFlow::Continue(()))
    })
}
