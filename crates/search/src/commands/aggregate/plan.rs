//! [`Plan`]: the executable form of an aggregation. Its clauses are validated against the index, and its column names are resolved to
//! positions in a row.

use bytes::Bytes;

use super::columns::Columns;
use super::group::Grouping;
use super::input::SlotSource;
use super::request::{Clause, Request, SortLimit};
use super::row::{CowRow, Slot};
use super::sort::{Direction, LimitWindow};
use crate::budget::Budget;
use crate::error::Error;
use crate::expression::{EXPRESSION_BYTES_MAX, Expression, Value};
use crate::query::Query;
use crate::schema::Schema;

/// The worst-case cost of parsing one byte of an expression or a JSONPath. The command's budget is charged this many units of CPU time, and
/// as many bytes of memory.
const PARSE_COST_PER_BYTE: usize = 64;

/// The name under which a row exposes its relevance score.
pub(super) const SCORE_PROPERTY: &[u8] = b"__score";

pub(super) struct Plan<'s> {
    pub(super) inputs: Vec<(Slot, SlotSource<'s>)>,
    pub(super) steps: Vec<Step>,
    /// The columns of the aggregation's output rows.
    pub(super) columns: Columns<'s>,
    /// The position in a row that holds the map of all hash fields, if the request has `LOAD *`.
    pub(super) whole_hash: Option<Slot>,
    pub(super) counts_all: bool,
}

pub(super) enum Step {
    Apply(BoundExpression, Slot),
    Filter(BoundExpression),
    Limit(LimitWindow),
    Sort(Vec<(Slot, Direction)>, LimitWindow),
    Group(Grouping),
}

/// An APPLY or FILTER expression, together with the row position of each column that it refers to.
pub(super) struct BoundExpression {
    expression: Expression,
    slots: Vec<Slot>,
}

impl BoundExpression {
    fn new(text: &[u8], columns: &mut Columns<'_>, budget: &dyn Budget) -> Result<BoundExpression, Error> {
        charge_parsing_to_budget(text, budget)?;
        let expression = Expression::parse(text)?;
        let slots = expression.properties.iter().map(|name| columns.require_slot(name, "not loaded nor in pipeline"));
        Ok(BoundExpression { slots: slots.collect::<Result<_, _>>()?, expression })
    }

    fn reads(&self, slot: Slot) -> bool {
        self.slots.contains(&slot)
    }

    /// Whether the expression names a value that only the row's document has.
    pub(super) fn reads_unknown_values(&self, row: &CowRow<'_>) -> bool {
        self.slots.iter().any(|&slot| row.is_unknown(slot))
    }

    pub(super) fn evaluate(&self, row: &CowRow<'_>, budget: &dyn Budget) -> Result<Value, Error> {
        self.expression.evaluate(&|position| row.get(self.slots[position]), budget)
    }
}

fn charge_parsing_to_budget(text: &[u8], budget: &dyn Budget) -> Result<(), Error> {
    // Cap the cost: an overlong text is rejected unparsed.
    let cost = PARSE_COST_PER_BYTE * (4 + text.len().min(EXPRESSION_BYTES_MAX));
    budget.spend(cost)?;
    budget.hold(cost)
}

impl<'s> Plan<'s> {
    pub(super) fn new(
        schema: &'s Schema,
        request: &Request<'_>,
        query: &Query,
        budget: &dyn Budget,
    ) -> Result<Plan<'s>, Error> {
        let mut columns = Columns::from_schema(schema);
        columns.is_ordered = query.nearest.is_some();
        for (at, name) in query.distance_aliases().iter().enumerate() {
            columns.define_loaded_property(name, SlotSource::Number(at));
        }
        if request.adds_scores {
            columns.define_loaded_property(&Bytes::from_static(SCORE_PROPERTY), SlotSource::Score);
        }
        Plan::with_columns(columns, request, budget)
    }

    /// The number of APPLY and FILTER steps at the start of the plan. These steps look at one row only, so a shard can run them.
    pub(super) fn leading_row_steps(&self) -> usize {
        self.steps.iter().take_while(|step| matches!(step, Step::Apply(..) | Step::Filter(_))).count()
    }

    /// Whether the leading steps can pass on a slot's printed text: APPLY and GROUPBY can, but FILTER and SORTBY only compare.
    pub(super) fn copies_early(&self, slot: Slot) -> bool {
        let (row_steps, rest) = self.steps.split_at(self.leading_row_steps());
        matches!(rest.first(), Some(Step::Group(_)))
            || row_steps.iter().any(|step| matches!(step, Step::Apply(formula, _) if formula.reads(slot)))
    }

    /// How many of the highest-scoring matches the plan needs, if it begins by sorting on the score alone.
    pub(super) fn best_scores_needed(&self) -> Option<usize> {
        let Some(Step::Sort(order, window)) = self.steps.first() else { return None };
        let (score, _) = self.inputs.iter().find(|(_, input)| matches!(input, SlotSource::Score))?;
        (order[..] == [(*score, Direction::Descending)]).then(|| window.end().max(1))
    }

    /// Plans the request's clauses for input rows that already have `columns`.
    pub(super) fn with_columns(
        mut columns: Columns<'s>,
        request: &Request<'_>,
        budget: &dyn Budget,
    ) -> Result<Plan<'s>, Error> {
        let mut inputs = Vec::new();
        let mut steps = Vec::new();
        for clause in &request.clauses {
            match clause {
                Clause::LoadAll => columns.add_all_fields_to_load(),
                Clause::Load { identifier, name } => {
                    charge_parsing_to_budget(identifier, budget)?;
                    columns.add_field_to_load(identifier, name);
                }
                Clause::Apply { expression, name } => {
                    steps.push(Step::Apply(
                        BoundExpression::new(expression, &mut columns, budget)?,
                        columns.define_property(name),
                    ));
                }
                Clause::Filter(expression) => {
                    steps.push(Step::Filter(BoundExpression::new(expression, &mut columns, budget)?))
                }
                Clause::SortLimit(SortLimit { order: Some(order), window }) => {
                    columns.is_ordered = true;
                    steps.push(Step::Sort(columns.resolve_order(order)?, window.unwrap_or(LimitWindow::SORT_DEFAULT)));
                }
                Clause::SortLimit(SortLimit { order: None, window }) => steps.extend(window.map(Step::Limit)),
                Clause::Group { properties, reducers } => {
                    let (grouping, group_columns) = Grouping::new(properties, reducers, &mut columns, budget)?;
                    steps.push(Step::Group(grouping));
                    inputs.extend(columns.take_slot_sources());
                    columns = group_columns;
                }
            }
        }
        let whole_hash = columns.allocate_all_hash_fields_slot();
        inputs.extend(columns.take_slot_sources());
        Ok(Plan { inputs, steps, columns, whole_hash, counts_all: request.counts_all })
    }
}
