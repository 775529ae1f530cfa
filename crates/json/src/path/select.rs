//! Evaluates a path, depth first. Only filters recurse, so the stack does not grow with the document or the length of the path.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::ControlFlow;

use super::pattern::Patterns;
use super::syntax::{Filter, Operand, Operator, Segment};
use crate::budget::{Budget, Stopped};
use crate::error::Error;
use crate::node::{Node, Step};
use crate::value::{Type, Value};

/// The work of going to one value, or of one test.
const STEP_WORK: usize = 30;

type Visitor<'v, N> = dyn FnMut(N, &[Step<'_>]) -> Result<ControlFlow<()>, Stopped> + 'v;

/// The evaluation of one path on one document.
pub(super) struct Selection<'b, N> {
    root: N,
    budget: &'b dyn Budget,
    patterns: Patterns,
    /// The tasks that wait in all nested walks, and the most that the budget has been told of.
    waiting: usize,
    waiting_held: usize,
}

/// A value to which the rest of a path must still be applied.
#[derive(Clone, Copy)]
struct Task<'p, N> {
    node: N,
    rest: &'p [Segment],
    /// The number of steps to the value, and the last of them.
    depth: usize,
    step: Option<Step<'p>>,
}

impl<'p, N> Task<'p, N> {
    fn below(&self, step: Step<'p>, node: N) -> Task<'p, N> {
        Task { node, rest: self.rest, depth: self.depth + 1, step: Some(step) }
    }
}

/// The value of an operand.
#[derive(Clone, Copy)]
enum Term<'p, N> {
    Literal(&'p Value),
    Selected(N),
}

impl<'a: 'p, 'p, N: Node<'a>> Term<'p, N> {
    fn type_of(self) -> Type {
        match self {
            Term::Literal(value) => value.type_of(),
            Term::Selected(node) => node.type_of(),
        }
    }

    fn value(self) -> Result<Cow<'p, Value>, Stopped> {
        match self {
            Term::Literal(value) => Ok(Cow::Borrowed(value)),
            Term::Selected(node) => node.value(),
        }
    }
}

impl<'a, 'b, N: Node<'a>> Selection<'b, N> {
    pub(super) fn new(root: N, budget: &'b dyn Budget) -> Self {
        Selection { root, budget, patterns: Patterns::default(), waiting: 0, waiting_held: 0 }
    }

    /// Visits what `segments` select from `start`. Without a `trail`, the visitor gets no steps.
    pub(super) fn walk<'p>(
        &mut self,
        start: N,
        segments: &'p [Segment],
        mut trail: Option<Vec<Step<'p>>>,
        visit: &mut Visitor<'_, N>,
    ) -> Result<(), Error>
    where
        'a: 'p,
    {
        let (mut tasks, waiting_outside) = (Vec::new(), self.waiting);
        let mut next = Some(Task { node: start, rest: segments, depth: 0, step: None });
        while let Some(task) = next.take().or_else(|| tasks.pop()) {
            self.budget.spend(STEP_WORK)?;
            self.waiting = waiting_outside + tasks.len();
            if let (Some(trail), Some(step)) = (&mut trail, task.step) {
                trail.truncate(task.depth - 1);
                trail.push(step);
            }
            if !task.rest.is_empty() {
                let before = tasks.len();
                next = self.expand(task, &mut tasks)?;
                tasks[before..].reverse();
            } else if visit(task.node, trail.as_deref().unwrap_or_default())?.is_break() {
                break;
            }
        }
        self.waiting = waiting_outside;
        Ok(())
    }

    /// Applies a task's first segment. The returned task comes first, then the added ones in their order.
    fn expand<'p>(&mut self, task: Task<'p, N>, tasks: &mut Vec<Task<'p, N>>) -> Result<Option<Task<'p, N>>, Error>
    where
        'a: 'p,
    {
        let (node, after) = (task.node, Task { rest: &task.rest[1..], ..task });
        match &task.rest[0] {
            Segment::Name(name) => return Ok(self.child(after, Step::Name(name))?),
            Segment::Names(names) => self.add_each(after, names.iter().map(|name| Step::Name(name)), tasks)?,
            Segment::Index(_) | Segment::Indexes(_) | Segment::Slice { .. } if node.type_of() != Type::Array => {}
            Segment::Index(index) => return Ok(self.child(after, Step::Index(position(*index, node.child_count()?)))?),
            Segment::Indexes(indexes) => {
                let len = node.child_count()?;
                self.add_each(after, indexes.iter().map(|index| Step::Index(position(*index, len))), tasks)?;
            }
            Segment::Slice { start, end, step } => {
                let len = node.child_count()?;
                let indexes = (position(*start, len)..position(*end, len)).step_by(*step);
                self.add_each(after, indexes.map(Step::Index), tasks)?;
            }
            Segment::Children => node.each_child(&mut |step, child| self.add(after.below(step, child), tasks))?,
            Segment::Descendants => {
                let visits_scalars = after.rest.first().is_none_or(applies_to_scalars);
                node.each_child(&mut |step, child| match visits_scalars || child.type_of().is_container() {
                    true => self.add(task.below(step, child), tasks),
                    false => self.budget.spend(STEP_WORK),
                })?;
                return Ok(Some(after));
            }
            Segment::Filter(filter) if node.type_of().is_container() => {
                let mut children = Vec::new();
                node.each_child(&mut |step, child| self.add(after.below(step, child), &mut children))?;
                for child in children {
                    tasks.extend(self.passes(filter, child.node)?.then_some(child));
                }
            }
            Segment::Filter(filter) => return Ok(self.passes(filter, node)?.then_some(after)),
        }
        Ok(None)
    }

    fn child<'p>(&self, parent: Task<'p, N>, step: Step<'p>) -> Result<Option<Task<'p, N>>, Stopped> {
        self.budget.spend(STEP_WORK + if let Step::Name(name) = step { name.len() } else { 0 })?;
        Ok(parent.node.child(step)?.map(|child| parent.below(step, child)))
    }

    fn add_each<'p>(
        &mut self,
        parent: Task<'p, N>,
        mut steps: impl Iterator<Item = Step<'p>>,
        tasks: &mut Vec<Task<'p, N>>,
    ) -> Result<(), Stopped> {
        steps.try_for_each(|step| self.child(parent, step)?.map_or(Ok(()), |child| self.add(child, tasks)))
    }

    fn add<'p>(&mut self, task: Task<'p, N>, tasks: &mut Vec<Task<'p, N>>) -> Result<(), Stopped> {
        self.budget.spend(STEP_WORK)?;
        self.waiting += 1;
        if self.waiting > self.waiting_held {
            self.waiting_held = self.waiting;
            self.budget.hold(size_of_val(&task))?;
        }
        tasks.push(task);
        Ok(())
    }

    fn passes(&mut self, filter: &Filter, current: N) -> Result<bool, Error> {
        self.budget.spend(STEP_WORK)?;
        match filter {
            Filter::Any(filters) | Filter::All(filters) => {
                let decisive = matches!(filter, Filter::Any(_));
                for filter in filters {
                    if self.passes(filter, current)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Filter::Exists(operand) => Ok(self.term(operand, current)?.is_some()),
            Filter::Compare(left, operator, right) => match (self.term(left, current)?, self.term(right, current)?) {
                (Some(left), Some(right)) if left.type_of() == right.type_of() => {
                    self.compare(&*left.value()?, *operator, &*right.value()?)
                }
                _ => Ok(*operator == Operator::NotEqual),
            },
        }
    }

    fn term<'p>(&mut self, operand: &'p Operand, current: N) -> Result<Option<Term<'p, N>>, Error> {
        let (start, segments) = match operand {
            Operand::Literal(value) => return Ok(Some(Term::Literal(value))),
            Operand::Current(segments) => (current, segments),
            Operand::Root(segments) => (self.root, segments),
        };
        let mut only = None;
        self.walk(start, segments, None, &mut |node, _| {
            only = only.xor(Some(node));
            Ok(if only.is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(only.map(Term::Selected))
    }

    fn compare(&mut self, left: &Value, operator: Operator, right: &Value) -> Result<bool, Error> {
        self.budget.spend(left.memory_bytes())?;
        Ok(match operator {
            Operator::Equal => left.is_equivalent(right),
            Operator::NotEqual => !left.is_equivalent(right),
            Operator::Less => order(left, right).is_some_and(Ordering::is_lt),
            Operator::LessOrEqual => order(left, right).is_some_and(Ordering::is_le),
            Operator::Greater => order(left, right).is_some_and(Ordering::is_gt),
            Operator::GreaterOrEqual => order(left, right).is_some_and(Ordering::is_ge),
            Operator::Matches => match left.as_str().zip(right.as_str()) {
                Some((string, pattern)) => self.patterns.is_match(pattern, string, self.budget)?,
                None => false,
            },
        })
    }
}

/// Whether a segment can select anything from a scalar.
fn applies_to_scalars(segment: &Segment) -> bool {
    match segment {
        Segment::Descendants | Segment::Filter(_) => true,
        Segment::Name(_)
        | Segment::Names(_)
        | Segment::Index(_)
        | Segment::Indexes(_)
        | Segment::Slice { .. }
        | Segment::Children => false,
    }
}

/// Only scalars of one type have an order.
fn order(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => Some(left.compare(*right)),
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        _ => None,
    }
}

/// An index as a position from 0 to `len`. As in Redis, an index before the first element means the first element.
fn position(index: i64, len: usize) -> usize {
    let distance = index.unsigned_abs() as usize;
    if index < 0 { len.saturating_sub(distance) } else { distance.min(len) }
}
