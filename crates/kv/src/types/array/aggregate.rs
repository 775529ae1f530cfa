//! AROP. Redis computes with `long double`, so sums and extremes are [`Extended`] numbers.

use std::ops::ControlFlow;

use dstore_resp::Reply;

use super::commands::{parse_span, unsigned};
use super::leaf::Stored;
use super::{Array, Elements, Span};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::extended::{Extended, Operand};
use crate::eval::stop::Stop;

/// The work of parsing a text as a number, for each of its bytes.
const PARSED_BYTE_WORK: usize = 32;
/// A double holds every integer below this.
const DOUBLE_INTEGER_END: u64 = 1 << f64::MANTISSA_DIGITS;

#[derive(Clone, Copy)]
enum Operation<'a> {
    Sum,
    /// MIN, or MAX if true.
    Extreme(bool),
    Bits(fn(i64, i64) -> i64),
    /// The number of elements with this value, or of all.
    Count(Option<&'a [u8]>),
}

/// The value of an element as a number.
#[derive(Clone, Copy)]
enum Number {
    /// A finite double holds it exactly. The processor computes with these, as long as no result is rounded.
    Double(f64),
    Other(Operand),
}

impl Number {
    #[inline]
    fn to_operand(self) -> Operand {
        match self {
            Number::Double(double) => Operand::from_finite(double),
            Number::Other(operand) => operand,
        }
    }

    #[inline]
    fn is_below(self, other: Number) -> bool {
        match (self, other) {
            (Number::Double(one), Number::Double(other)) => one < other,
            _ => self.to_operand().is_below(other.to_operand()),
        }
    }

    #[inline]
    fn truncated(self) -> Option<i64> {
        match self {
            Number::Double(double) if double.abs() < DOUBLE_INTEGER_END as f64 => Some(double as i64),
            _ => self.to_operand().truncated(),
        }
    }
}

fn reply(number: Operand) -> Reply {
    Reply::Bulk(number.to_extended().to_general().into())
}

/// `AROP key start end SUM | MIN | MAX | AND | OR | XOR | MATCH value | USED`
pub(super) fn arop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let span = parse_span(&command.args[2], &command.args[3])?;
    let operation = parse_operation(command)?;
    let elements = Array::open(evaluation, &command.args[1])?.elements;
    match operation {
        Operation::Count(wanted) => count(evaluation, &elements, span, wanted).map(unsigned),
        Operation::Sum => sum(evaluation, &elements, span),
        Operation::Extreme(is_max) => {
            let mut best: Option<Number> = None;
            each_number(evaluation, &elements, span, |number| {
                if best.is_none_or(|best| if is_max { best.is_below(number) } else { number.is_below(best) }) {
                    best = Some(number);
                }
            })?;
            Ok(best.map_or(Reply::Null, |best| reply(best.to_operand())))
        }
        Operation::Bits(combine) => {
            let mut bits = None;
            each_number(evaluation, &elements, span, |number| {
                if let Some(integer) = number.truncated() {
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

fn sum(evaluation: &Evaluation<'_>, elements: &Elements<'_>, span: Span) -> Result<Reply, Stop> {
    // The sum is `exact` until a double cannot hold it, and from then on `rounded`, which is none for NaN. Adding to -0 changes no number.
    let (mut exact, mut rounded, mut has_number) = (-0.0, None::<Option<Operand>>, false);
    each_number(evaluation, elements, span, |number| {
        has_number = true;
        match number {
            Number::Double(double) if rounded.is_none() && is_exact_sum(exact, double) => exact += double,
            _ => add_rounded(&mut rounded, exact, number),
        }
    })?;
    let sum = rounded.unwrap_or(Some(Operand::from_finite(exact)));
    Ok(if has_number { sum.map_or(Reply::bulk_static("nan"), reply) } else { Reply::Null })
}

/// Subtracting the larger operand from a rounded sum is exact, so it shows any error.
#[inline]
fn is_exact_sum(one: f64, other: f64) -> bool {
    let sum = one + other;
    sum - one == other && sum - other == one
}

#[inline(never)]
fn add_rounded(rounded: &mut Option<Option<Operand>>, exact: f64, number: Number) {
    let sum = rounded.unwrap_or_else(|| Some(Operand::from_finite(exact)));
    *rounded = Some(sum.and_then(|sum| sum.sum(number.to_operand())));
}

fn count(evaluation: &Evaluation<'_>, elements: &Elements<'_>, span: Span, wanted: Option<&[u8]>) -> Result<u64, Stop> {
    if wanted.is_none() && span.indexes.start == 0 && span.indexes.end >= elements.len {
        return Ok(elements.count);
    }
    elements.expect_walk(evaluation, &span)?;
    let (mut count, wanted) = (0, wanted.map(Stored::of));
    elements.tree.each(span.indexes, false, &mut |index, stored| {
        count += u64::from(match (wanted, stored) {
            (Some(Stored::Text(text)), Stored::Long(len)) if text.len() == len => {
                elements.tree.with_text(index, stored, |value| value == text)?
            }
            _ => wanted.is_none_or(|wanted| wanted == stored),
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
    elements.expect_walk(evaluation, &span)?;
    elements.tree.each(span.indexes, span.is_reverse, &mut |index, stored| {
        match stored {
            Stored::Integer(integer) if integer.unsigned_abs() < DOUBLE_INTEGER_END => {
                visit(Number::Double(integer as f64))
            }
            Stored::Float(bits) => visit(Number::Double(f64::from_bits(bits))),
            _ => parse(evaluation, elements, index, stored)?.map(Number::Other).into_iter().for_each(&mut visit),
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// The number in a value that is no double.
#[inline(never)]
fn parse(
    evaluation: &Evaluation<'_>,
    elements: &Elements<'_>,
    index: u64,
    stored: Stored<'_>,
) -> Result<Option<Operand>, Stop> {
    if let Stored::Integer(integer) = stored {
        return Ok(Some(integer.into()));
    }
    if stored.len() > Extended::CHARS_MAX {
        return Ok(None);
    }
    evaluation.spend(stored.len() * PARSED_BYTE_WORK)?;
    Ok(elements.tree.with_text(index, stored, Extended::parse)?.map(Operand::from))
}
