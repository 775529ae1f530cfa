//! [`Filter`]: the expression of VSIM's FILTER, which tests the JSON attributes of an element.
//!
//! An expression becomes steps in postfix order, so nothing here recurses. The language is that of Redis 8.8 with all its oddities:
//! `1 2 +` is valid, `not not 1` is not, and both sides of `or` are always evaluated.

mod attributes;
mod condition;
mod terms;
#[cfg(test)]
mod tests;
mod tokens;
mod value;

use smallvec::SmallVec;

pub(super) use self::condition::Condition;
pub(super) use self::terms::{Span, TERM_BYTES, Term};
use self::tokens::{Operand, Operator, Token};
use self::value::Value;
use crate::eval::errors;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// Maximum length of an expression. It bounds the depth too, and the memory of the steps to some MiB.
const BYTES_MAX: usize = 256 << 10;
/// What a byte of the expression costs on the meter, for each element.
const COST_PER_BYTE: usize = 4;

/// A valid expression.
pub(crate) struct Filter {
    /// Each operator finds its operands on the stack, and one value is left at the end.
    steps: Vec<Step>,
    text_bytes: usize,
    selectors: usize,
}

enum Step {
    Push(Operand),
    Apply(Operator),
}

impl Filter {
    pub(crate) fn parse(text: &[u8]) -> Result<Filter, Stop> {
        if text.len() > BYTES_MAX {
            return Err(Stop::from(OwnError::VectorSetSize));
        }
        let tokens = tokens::split(value::before_nul(text));
        // For an error at the very end, Redis quotes the whole expression.
        let tokens =
            tokens.map_err(|rest| syntax_error(if rest.is_empty() && !text.contains(&0) { text } else { rest }))?;
        let steps =
            in_postfix_order(tokens).filter(|steps| leaves_one_value(steps)).ok_or_else(|| syntax_error(text))?;
        let selectors = steps.iter().filter(|step| matches!(step, Step::Push(Operand::Selector(_)))).count();
        Ok(Filter { steps, text_bytes: text.len(), selectors })
    }

    /// What [`Filter::matches`] costs on the meter. Each selector reads the attributes, and an operator reads its value again.
    pub(crate) fn cost(&self, attribute_bytes: usize) -> usize {
        (2 * self.selectors).saturating_mul(attribute_bytes).saturating_add(COST_PER_BYTE * self.text_bytes)
    }

    /// False if there are no attributes, or if any selector finds no value in them.
    pub(crate) fn matches(&self, attributes: &[u8]) -> bool {
        !attributes.is_empty() && self.evaluate(attributes).is_some_and(Value::is_true)
    }

    /// A condition that all matches meet, for the attribute index. None if the expression implies none.
    pub(crate) fn condition(&self) -> Option<Condition<'_>> {
        Condition::of(&self.steps)
    }

    fn evaluate<'a>(&'a self, attributes: &'a [u8]) -> Option<Value<'a>> {
        let mut stack = SmallVec::<[Value<'a>; 8]>::new();
        for step in &self.steps {
            let value = match step {
                Step::Push(Operand::Selector(name)) if name.is_empty() => return None,
                Step::Push(Operand::Selector(name)) => attributes::member(attributes, name)?,
                Step::Push(Operand::Literal(literal)) => literal.value(),
                Step::Apply(operator) => {
                    let right = stack.pop()?;
                    let left = if *operator == Operator::Not { Value::Null } else { stack.pop()? };
                    Value::Number(apply(*operator, left, right))
                }
            };
            stack.push(value);
        }
        stack.pop()
    }
}

fn apply(operator: Operator, left: Value<'_>, right: Value<'_>) -> f64 {
    match operator {
        Operator::Not => (!right.is_true()).into(),
        Operator::Power => left.number().powf(right.number()),
        Operator::Times => left.number() * right.number(),
        Operator::Divide => left.number() / right.number(),
        Operator::Remainder => left.number() % right.number(),
        Operator::Plus => left.number() + right.number(),
        Operator::Minus => left.number() - right.number(),
        Operator::Less => (left.number() < right.number()).into(),
        Operator::AtMost => (left.number() <= right.number()).into(),
        Operator::Greater => (left.number() > right.number()).into(),
        Operator::AtLeast => (left.number() >= right.number()).into(),
        Operator::Equal => left.is_among([right]).into(),
        Operator::Unequal => (!left.is_among([right])).into(),
        Operator::In => contains(right, left).into(),
        Operator::And => (left.is_true() && right.is_true()).into(),
        Operator::Or => (left.is_true() || right.is_true()).into(),
    }
}

fn contains(whole: Value<'_>, part: Value<'_>) -> bool {
    match (whole, part) {
        (Value::Tuple(items), _) => part.is_among(items.iter().map(|item| item.value())),
        (Value::Array(text), _) => part.is_among(attributes::items(text)),
        (Value::Text(whole), Value::Text(part)) => memchr::memmem::find(&whole.bytes(), &part.bytes()).is_some(),
        _ => false,
    }
}

/// Dijkstra's shunting yard. None if the parentheses do not match.
fn in_postfix_order(tokens: Vec<Token>) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    // None stands for an open parenthesis.
    let mut waiting: Vec<Option<Operator>> = Vec::new();
    for token in tokens {
        match token {
            Token::Operand(operand) => steps.push(Step::Push(operand)),
            Token::Open => waiting.push(None),
            Token::Close => {
                while let Some(operator) = waiting.pop()? {
                    steps.push(Step::Apply(operator));
                }
            }
            Token::Operator(next) => {
                while let Some(Some(operator)) = waiting.pop_if(|last| last.is_some_and(|last| last.binds_before(next)))
                {
                    steps.push(Step::Apply(operator));
                }
                waiting.push(Some(next));
            }
        }
    }
    while let Some(operator) = waiting.pop() {
        steps.push(Step::Apply(operator?));
    }
    Some(steps)
}

fn leaves_one_value(steps: &[Step]) -> bool {
    let depth = steps.iter().try_fold(0_usize, |depth, step| {
        let operands = match step {
            Step::Push(_) => 0,
            Step::Apply(Operator::Not) => 1,
            Step::Apply(_) => 2,
        };
        Some(depth.checked_sub(operands)? + 1)
    });
    depth == Some(1)
}

fn syntax_error(near: &[u8]) -> Stop {
    Stop::Reply(errors::quoting("ERR syntax error in FILTER expression near: ", near))
}
