//! Computes the value of an expression.

use std::cmp::Ordering;

use super::functions::{Call, Function, Implementation, quote_for_error};
use super::{Expression, Node, Operator, Value, ValueRef, time};
use crate::budget::{Budget, ScopedBudget};
use crate::error::{Error, excerpt, refuse};

/// A callback that returns a property's value, given its index in [`Expression::properties`]. `None` if the value is
/// missing.
type PropertyLookup<'p, 'v> = &'p dyn Fn(usize) -> Option<ValueRef<'v>>;

impl Expression {
    /// Evaluates the expression. The caller must charge the result's memory to its budget.
    pub(crate) fn evaluate(&self, properties: PropertyLookup<'_, '_>, budget: &dyn Budget) -> Result<Value, Error> {
        Evaluator { expression: self, properties, budget }.value_of(&self.root)
    }
}

struct Evaluator<'a, 'v> {
    expression: &'a Expression,
    properties: PropertyLookup<'a, 'v>,
    budget: &'a dyn Budget,
}

impl Evaluator<'_, '_> {
    fn value_of(&self, node: &Node) -> Result<Value, Error> {
        let value = match node {
            Node::Literal(value) => value.clone(),
            Node::Property(position) => {
                (self.properties)(*position).ok_or_else(|| self.missing_property_error(*position))?.to_value()
            }
            Node::Not(operand) => Value::from(!self.value_of(operand)?.is_true()),
            Node::Chain(first, rest) => self.evaluate_operator_chain(first, rest)?,
            Node::Call(function, arguments) => self.evaluate_call(function, arguments)?,
        };
        // Charge here for reading the value once, so that operators and functions need not do so.
        self.budget.spend(value.bytes_len())?;
        Ok(value)
    }

    fn missing_property_error(&self, position: usize) -> Error {
        let name = excerpt(&self.expression.properties[position]);
        Error::Refused(format!("{name}: has no value, consider using EXISTS if applicable"))
    }

    fn evaluate_operator_chain(&self, first: &Node, rest: &[(Operator, Node)]) -> Result<Value, Error> {
        let scope = ScopedBudget::new(self.budget);
        scope.spend(5 * rest.len())?;
        let mut left = self.value_of(first)?;
        if !matches!(left, Value::Number(_)) {
            left = left.charge_to_budget(&scope)?;
        }
        for (operator, right) in rest {
            left = match (operator, left.is_true()) {
                (Operator::And, decided @ false) | (Operator::Or, decided @ true) => decided.into(),
                _ => apply_operator(*operator, left.underlying_value(), self.value_of(right)?.underlying_value())?,
            };
        }
        Ok(left)
    }

    fn evaluate_call(&self, function: &Function, arguments: &[Node]) -> Result<Value, Error> {
        let number = |at: usize| self.value_of(&arguments[at]).map(|value| value.to_number());
        Ok(match function.body {
            Implementation::Math(compute) => Value::Number(number(0)?.map_or(f64::NAN, compute)),
            Implementation::Calendar(part) => time::apply_calendar_fn(number(0)?, part),
            Implementation::General(compute) => {
                let scope = ScopedBudget::new(self.budget);
                let mut values = Vec::new();
                for argument in arguments {
                    values.push(self.value_of(argument)?.charge_to_budget(&scope)?);
                }
                compute(&Call { name: function.name, values: &values, budget: &scope })?
            }
            Implementation::Case => {
                self.value_of(&arguments[if self.value_of(&arguments[0])?.is_true() { 1 } else { 2 }])?
            }
            Implementation::Exists => match &arguments[0] {
                Node::Property(position) => (self.properties)(*position).is_some().into(),
                other => self.value_of(other).map(|_| true.into())?,
            },
            Implementation::MatchedTerms => {
                let wanted = if arguments.len() > 1 { number(1)?.filter(|&count| count >= 1.0) } else { None };
                let count = wanted.map_or(usize::MAX, |count| count as usize);
                let Node::Property(position) = arguments[0] else { unreachable!("the parser adds the property") };
                match (self.properties)(position).and_then(ValueRef::as_list) {
                    Some(terms) if !terms.is_empty() => Value::List(terms.iter().take(count).cloned().collect()),
                    _ => Value::Null,
                }
            }
        })
    }
}

fn apply_operator(operator: Operator, left: &Value, right: &Value) -> Result<Value, Error> {
    let arithmetic = |compute: fn(f64, f64) -> f64| match left.to_number().zip(right.to_number()) {
        Some((left, right)) => Ok(Value::Number(compute(left, right))),
        None => refuse("Could not convert value to a number"),
    };
    let order = |test: fn(Ordering) -> bool| match compare(left, right) {
        Ok(ordering) => Ok(test(ordering).into()),
        Err(value) => refuse(format!("Error converting string {} to number", quote_for_error(value))),
    };
    match operator {
        Operator::And | Operator::Or => Ok(right.is_true().into()),
        Operator::Equal => Ok((compare(left, right) == Ok(Ordering::Equal)).into()),
        Operator::NotEqual => Ok((compare(left, right) != Ok(Ordering::Equal)).into()),
        Operator::Less => order(Ordering::is_lt),
        Operator::LessOrEqual => order(Ordering::is_le),
        Operator::Greater => order(Ordering::is_gt),
        Operator::GreaterOrEqual => order(Ordering::is_ge),
        Operator::Add => arithmetic(|left, right| left + right),
        Operator::Subtract => arithmetic(|left, right| left - right),
        Operator::Multiply => arithmetic(|left, right| left * right),
        Operator::Divide => arithmetic(|left, right| if right == 0.0 { f64::NAN } else { left / right }),
        Operator::Remainder => arithmetic(|left, right| left.trunc() % right.trunc()),
        Operator::Power => arithmetic(f64::powf),
    }
}

/// Compares two values as Redis's comparison operators do: NaN equals every number, and lists compare by their first items. Comparing a
/// number with a non-null value that cannot be converted to a number fails, and the error holds that value.
fn compare<'v>(left: &'v Value, right: &'v Value) -> Result<Ordering, &'v Value> {
    Ok(match (left, right) {
        (Value::Null, _) | (_, Value::Null) => left.cmp(right),
        (Value::Number(_), _) | (_, Value::Number(_)) => {
            left.to_number().ok_or(left)?.partial_cmp(&right.to_number().ok_or(right)?).unwrap_or(Ordering::Equal)
        }
        (Value::List(left), Value::List(right)) => left.first().cmp(&right.first()),
        _ => left.as_text().map_or(&[][..], |text| text).cmp(right.as_text().map_or(&[], |text| text)),
    })
}
