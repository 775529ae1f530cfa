//! [`Condition`]: the part of a filter that the attribute index can answer.
//!
//! Every element that matches the filter meets its condition. The reverse need not hold, since the filter is tried on each result.

use super::Step;
use super::terms::{Field, Kind, Span, ZERO, sortable};
use super::tokens::{Operand, Operator};
use super::value::Value;

/// A filter with more steps has no condition. This bounds the depth of a condition, and so the recursion over it.
const STEPS_MAX: usize = 1024;

/// See the [module](self).
pub(crate) enum Condition<'f> {
    /// The element has a term in one of these spans.
    Spans(Vec<Span>),
    /// The number of a member lies in an interval.
    Between(Interval<'f>),
    /// The element meets all of these.
    All(Vec<Condition<'f>>),
    /// The element meets at least one of these.
    Any(Vec<Condition<'f>>),
}

/// Inclusive bounds on the number of a member, in [`sortable`] form.
pub(crate) struct Interval<'f> {
    name: &'f [u8],
    low: u64,
    high: u64,
}

impl Interval<'_> {
    /// None if the interval is empty.
    pub(crate) fn span(&self) -> Option<Span> {
        let field = Field::member(self.name);
        (self.low <= self.high).then(|| [field.first(self.low, Kind::Number), field.last(self.high, Kind::Null)])
    }
}

/// What is known of a subexpression without an element.
enum Expression<'f> {
    Selector(&'f [u8]),
    Constant(Value<'f>),
    /// The result of an operator. It is true only for elements that meet the condition, if there is one.
    Computed(Option<Condition<'f>>),
}

impl<'f> Expression<'f> {
    /// A condition that an element meets if the expression is true for it.
    fn into_condition(self) -> Option<Condition<'f>> {
        match self {
            Expression::Selector(name) => Some(all_but_zero(Field::member(name))),
            Expression::Constant(_) => None,
            Expression::Computed(condition) => condition,
        }
    }
}

impl<'f> Condition<'f> {
    /// None if the index cannot narrow down the matches of these steps.
    pub(super) fn of(steps: &'f [Step]) -> Option<Condition<'f>> {
        if steps.len() > STEPS_MAX {
            return None;
        }
        let mut stack = Vec::new();
        for step in steps {
            let expression = match step {
                Step::Push(Operand::Selector(name)) => Expression::Selector(name),
                Step::Push(Operand::Literal(literal)) => Expression::Constant(literal.value()),
                Step::Apply(Operator::Not) => Expression::Computed(match stack.pop()? {
                    Expression::Selector(name) => Some(Condition::Between(Interval { name, low: ZERO, high: ZERO })),
                    Expression::Constant(_) | Expression::Computed(_) => None,
                }),
                Step::Apply(operator) => {
                    let right = stack.pop()?;
                    Expression::Computed(binary(*operator, stack.pop()?, right))
                }
            };
            stack.push(expression);
        }
        stack.pop()?.into_condition()
    }

    /// Joins intervals of the same member, since each alone may cover half of the set.
    fn and(self, other: Condition<'f>) -> Condition<'f> {
        let parts = |condition| if let Condition::All(parts) = condition { parts } else { vec![condition] };
        let mut all = parts(self);
        for part in parts(other) {
            let is_joined = all.iter_mut().any(|earlier| match (earlier, &part) {
                (Condition::Between(earlier), Condition::Between(later)) if earlier.name == later.name => {
                    earlier.low = earlier.low.max(later.low);
                    earlier.high = earlier.high.min(later.high);
                    true
                }
                _ => false,
            });
            if !is_joined {
                all.push(part);
            }
        }
        Condition::All(all)
    }

    fn or(self, other: Condition<'f>) -> Condition<'f> {
        match (self, other) {
            (Condition::Spans(one), Condition::Spans(other)) => distinct([one, other].concat()),
            (Condition::Any(mut parts), part) | (part, Condition::Any(mut parts)) => {
                parts.push(part);
                Condition::Any(parts)
            }
            (one, other) => Condition::Any(vec![one, other]),
        }
    }
}

fn binary<'f>(operator: Operator, left: Expression<'f>, right: Expression<'f>) -> Option<Condition<'f>> {
    use Expression::{Constant, Selector};
    match (operator, left, right) {
        (Operator::And, left, right) => {
            left.into_condition().into_iter().chain(right.into_condition()).reduce(Condition::and)
        }
        (Operator::Or, left, right) => Some(left.into_condition()?.or(right.into_condition()?)),
        (Operator::Equal, Selector(name), Constant(value)) | (Operator::Equal, Constant(value), Selector(name)) => {
            Some(Condition::Spans(equal_to(Field::member(name), value)))
        }
        (Operator::In, Selector(name), Constant(Value::Tuple(items))) => {
            let field = Field::member(name);
            Some(distinct(items.iter().flat_map(|item| equal_to(field, item.value())).collect()))
        }
        (Operator::In, Constant(value), Selector(name)) => Some(containing(Field::member(name), value)),
        (_, Selector(name), Constant(bound)) => compared(name, operator, bound),
        (Operator::Less, Constant(bound), Selector(name)) => compared(name, Operator::Greater, bound),
        (Operator::AtMost, Constant(bound), Selector(name)) => compared(name, Operator::AtLeast, bound),
        (Operator::Greater, Constant(bound), Selector(name)) => compared(name, Operator::Less, bound),
        (Operator::AtLeast, Constant(bound), Selector(name)) => compared(name, Operator::AtMost, bound),
        _ => None,
    }
}

/// All texts that spell no number share the span of 0, which must be read only once.
fn distinct<'f>(mut spans: Vec<Span>) -> Condition<'f> {
    spans.sort_unstable();
    spans.dedup();
    Condition::Spans(spans)
}

/// The condition for `.name operator bound`. None unless the operator compares by order.
fn compared<'f>(name: &'f [u8], operator: Operator, bound: Value<'_>) -> Option<Condition<'f>> {
    let bound = sortable(bound.number());
    let (low, high) = match operator {
        Operator::Less => (0, bound.saturating_sub(1)),
        Operator::AtMost => (0, bound),
        Operator::Greater => (bound.saturating_add(1), u64::MAX),
        Operator::AtLeast => (bound, u64::MAX),
        _ => return None,
    };
    Some(Condition::Between(Interval { name, low, high }))
}

/// The terms of the values that equal `value` by the rules of [`Value::is_among`].
fn equal_to(field: Field, value: Value<'_>) -> Vec<Span> {
    let number = sortable(value.number());
    let same_number_up_to = |kind| [field.first(number, Kind::Number), field.last(number, kind)];
    match value {
        Value::Null => vec![[field.term(value); 2]],
        Value::Text(_) => vec![same_number_up_to(Kind::LongArray), [field.term(value); 2]],
        Value::Number(_) | Value::Tuple(_) | Value::Array(_) => vec![same_number_up_to(Kind::Text)],
    }
}

/// The condition for `value in .member`.
fn containing<'f>(member: Field, value: Value<'_>) -> Condition<'f> {
    let (mut spans, long_array) = (equal_to(member.items(), value), member.first(ZERO, Kind::LongArray));
    if let Value::Text(_) = value {
        // Any text may have the value as a substring, so only the arrays with indexed items are left out.
        spans.push([member.first(0, Kind::Number), member.last(ZERO, Kind::Number)]);
        spans.push([long_array, member.last(u64::MAX, Kind::Null)]);
    } else {
        spans.push([long_array; 2]);
    }
    Condition::Spans(spans)
}

/// The condition for a selector by itself. It leaves out the number 0, which is also JSON's `false`.
fn all_but_zero<'f>(member: Field) -> Condition<'f> {
    Condition::Spans(vec![
        [member.first(0, Kind::Number), member.last(ZERO - 1, Kind::Null)],
        [member.first(ZERO, Kind::Array), member.last(u64::MAX, Kind::Null)],
    ])
}
