//! The aggregate functions of REDUCE. All return exact results, even where Redis returns an estimate.

use dstore_numbers::SplitMix64;

use super::collect::{CollectReducer, CollectState};
use super::columns::Columns;
use super::distinct::DistinctValues;
use super::request::{ReduceClause, strip_at_sign, unknown_argument};
use super::row::{CowRow, Slot};
use super::shard_rows::damaged_rows_error;
use super::sort::{Direction, SortKey};
use crate::arguments::{Arguments, OptionError, uppercase_keyword};
use crate::budget::Budget;
use crate::collector::top_k::sortable_bits;
use crate::error::{Error, excerpt, refuse};
use crate::expression::{Value, ValueRef};

/// The largest RANDOM_SAMPLE, as in Redis.
const SAMPLE_SIZE_MAX: usize = 1000;
/// The CPU cost of adding a number to an accumulator.
pub(super) const ACCUMULATE_COST: usize = 15;

/// A REDUCE clause.
pub(super) struct Reducer {
    function: Function,
    /// The row slot of the reducer's input. COUNT and COLLECT have none.
    slot: Option<Slot>,
}

enum Function {
    Count,
    /// SUM, AVG, MIN, MAX or STDDEV, over a group's numeric values.
    Statistic(fn(&RunningStats) -> f64),
    Quantile(f64),
    /// COUNT_DISTINCT or TOLIST, over a group's distinct values.
    Distinct(fn(DistinctValues) -> Value),
    First(Option<(Slot, Direction)>),
    Sample(usize),
    Collect(CollectReducer),
}

impl Reducer {
    pub(super) fn new(
        reduce: &ReduceClause<'_>,
        columns: &mut Columns<'_>,
        budget: &dyn Budget,
    ) -> Result<Reducer, Error> {
        let name = excerpt(reduce.function);
        let args = &mut Arguments::new(reduce.args);
        let mut property = |args: &mut Arguments<'_>| match args.next() {
            Some(property) => columns.require_slot(&strip_at_sign(property), "not present in document or pipeline"),
            None => refuse(format!("Missing arguments for {name}")),
        };
        let (slot, function) = match uppercase_keyword(reduce.function).as_str() {
            "COUNT" if reduce.args.is_empty() => (None, Function::Count),
            "COUNT" => return refuse("Count accepts 0 values only"),
            "SUM" => {
                (Some(property(args)?), Function::Statistic(|all| if all.count > 0.0 { all.sum } else { f64::NAN }))
            }
            "AVG" => (Some(property(args)?), Function::Statistic(|all| all.sum / all.count)),
            "MIN" => (Some(property(args)?), Function::Statistic(|all| all.min)),
            "MAX" => (Some(property(args)?), Function::Statistic(|all| all.max)),
            "STDDEV" => (Some(property(args)?), Function::Statistic(RunningStats::sample_std_deviation)),
            "QUANTILE" => (Some(property(args)?), Function::Quantile(parse_quantile(args, &name)?)),
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => {
                (Some(property(args)?), Function::Distinct(DistinctValues::into_count))
            }
            "TOLIST" => (Some(property(args)?), Function::Distinct(DistinctValues::into_sorted_list)),
            "RANDOM_SAMPLE" => (Some(property(args)?), Function::Sample(parse_sample_size(args)?)),
            "FIRST_VALUE" => {
                let slot = property(args)?;
                let by = if args.accept("BY") { Some((property(args)?, parse_direction(args))) } else { None };
                (Some(slot), Function::First(by.or_else(|| columns.define_default_sort_key())))
            }
            "COLLECT" => (None, Function::Collect(CollectReducer::new(args, columns, budget)?)),
            _ => return refuse(format!("No such reducer: {name}")),
        };
        match args.peek() {
            Some(word) => unknown_argument(word, reduce.args.len() - args.rest().len(), &name),
            None => Ok(Reducer { function, slot }),
        }
    }

    #[inline]
    pub(super) fn input_value<'r>(&self, row: &'r CowRow<'_>) -> Option<ValueRef<'r>> {
        row.get(self.slot?)
    }

    /// Whether the reducer would read an unknown value of a row. `state` is its accumulator, if the row's group exists.
    pub(super) fn needs_unknown_values(&self, row: &CowRow<'_>, state: Option<&Accumulator<'_>>) -> bool {
        let is_input_unknown = self.slot.is_some_and(|slot| row.is_unknown(slot));
        match (&self.function, state) {
            (Function::Collect(collect), _) => collect.reads_unknown_values(row),
            (Function::First(Some((by, _))), _) if row.is_unknown(*by) => true,
            (_, Some(Accumulator::First { by, best })) => is_input_unknown && comes_first(row, *by, best.as_deref()),
            _ => is_input_unknown,
        }
    }

    /// Whether the reducer's states can be merged. Those that depend on the order of the rows cannot.
    pub(super) fn is_mergeable(&self) -> bool {
        match self.function {
            Function::Count | Function::Statistic(_) | Function::Quantile(_) | Function::Distinct(_) => true,
            Function::First(_) | Function::Sample(_) | Function::Collect(_) => false,
        }
    }

    pub(super) fn new_accumulator(&self) -> Accumulator<'_> {
        match &self.function {
            Function::Count => Accumulator::Count(0),
            Function::Statistic(result) => Accumulator::Statistic(RunningStats::EMPTY, *result),
            Function::Quantile(quantile) => Accumulator::Quantile(Vec::new(), *quantile),
            Function::Distinct(result) => Accumulator::Distinct(DistinctValues::default(), *result),
            Function::First(by) => Accumulator::First { by: *by, best: None },
            Function::Sample(size) => Accumulator::Sample { size: *size, seen: 0, sample: Vec::new() },
            Function::Collect(collect) => Accumulator::Collect(collect.new_group_state()),
        }
    }
}

fn parse_quantile(args: &mut Arguments<'_>, name: &str) -> Result<f64, Error> {
    let quantile = args.next_float().map_err(|_| OptionError::Type.for_option(name))?;
    if !(0.0..=1.0).contains(&quantile) {
        return refuse("Percentage must be between 0.0 and 1.0");
    }
    // Redis's optional resolution argument is validated but ignored, since the quantile is exact here.
    if args.peek().is_some() && args.next_positive().is_err() {
        return refuse("Invalid resolution");
    }
    Ok(quantile)
}

fn parse_sample_size(args: &mut Arguments<'_>) -> Result<usize, Error> {
    let size = args.next_unsigned().map_err(|bad| bad.for_option("<sample size>"))?;
    if size > SAMPLE_SIZE_MAX { refuse("Sample size too large") } else { Ok(size) }
}

fn parse_direction(args: &mut Arguments<'_>) -> Direction {
    if !args.accept("ASC") && args.accept("DESC") { Direction::Descending } else { Direction::Ascending }
}

/// The state of one reducer in one group.
pub(super) enum Accumulator<'p> {
    Count(usize),
    Statistic(RunningStats, fn(&RunningStats) -> f64),
    Quantile(Vec<f64>, f64),
    Distinct(DistinctValues, fn(DistinctValues) -> Value),
    First { by: Option<(Slot, Direction)>, best: Option<Box<(SortKey, Value)>> },
    Sample { size: usize, seen: usize, sample: Vec<Value> },
    Collect(CollectState<'p>),
}

impl Accumulator<'_> {
    /// Accumulates one row. `value` is the reducer's input in that row. The caller charges [`ACCUMULATE_COST`].
    #[inline]
    pub(super) fn add(
        &mut self,
        value: Option<ValueRef<'_>>,
        row: &CowRow<'_>,
        budget: &dyn Budget,
    ) -> Result<(), Error> {
        if let bytes @ 1.. = value.map_or(0, ValueRef::heap_bytes) {
            budget.spend(bytes)?;
        }
        match self {
            Accumulator::Count(count) => *count = count.saturating_add(1),
            Accumulator::Statistic(statistics, _) => {
                if let Some(number) = value.and_then(ValueRef::to_number) {
                    statistics.add(number);
                }
            }
            Accumulator::Quantile(numbers, _) => {
                budget.hold(2 * size_of::<f64>())?;
                numbers.extend(value.and_then(ValueRef::to_number));
            }
            Accumulator::Distinct(values, _) => {
                if let Some(value) = value {
                    values.insert(value, budget)?;
                }
            }
            Accumulator::First { by, best } => {
                budget.spend(by.and_then(|(slot, _)| row.get(slot)).map_or(0, ValueRef::heap_bytes))?;
                if comes_first(row, *by, best.as_deref()) {
                    let key = by.map_or(SortKey::Missing, |(slot, direction)| SortKey::new(row.get(slot), direction));
                    budget.hold(key.bytes_len())?;
                    let value = value.map_or(Value::Null, ValueRef::to_value).charge_to_budget(budget)?;
                    if let Some((key, value)) = best.replace(Box::new((key, value))).as_deref() {
                        budget.release(key.bytes_len() + value.bytes_len());
                    }
                }
            }
            // Reservoir sampling: Vitter's algorithm R.
            Accumulator::Sample { size, seen, sample } => {
                let Some(value) = value else { return Ok(()) };
                *seen += 1;
                if sample.len() < *size {
                    sample.push(value.to_value().charge_to_budget(budget)?);
                } else if let Some(place) = sample.get_mut(pseudorandom_below(*seen)) {
                    budget.release(std::mem::replace(place, value.to_value().charge_to_budget(budget)?).bytes_len());
                }
            }
            Accumulator::Collect(collected) => collected.add(row, budget)?,
        }
        Ok(())
    }

    /// The state that a shard sends to the coordinator, if the reducer is mergeable.
    pub(super) fn into_state(self) -> Option<Value> {
        Some(match self {
            Accumulator::Count(count) => count.into(),
            Accumulator::Statistic(RunningStats { count, sum, min, max, mean, squares }, _) => {
                Value::List([count, sum, min, max, mean, squares].map(Value::Number).into())
            }
            Accumulator::Quantile(numbers, _) => Value::List(numbers.into_iter().map(Value::Number).collect()),
            Accumulator::Distinct(values, _) => values.into_sorted_list(),
            Accumulator::First { .. } | Accumulator::Sample { .. } | Accumulator::Collect(_) => return None,
        })
    }

    /// Merges in a result of [`Accumulator::into_state`].
    pub(super) fn merge(&mut self, state: Option<&Value>, budget: &dyn Budget) -> Result<(), Error> {
        match (&mut *self, state) {
            (Accumulator::Count(count), Some(Value::Number(more))) => *count = count.saturating_add(*more as usize),
            (Accumulator::Statistic(statistics, _), Some(Value::List(numbers))) => {
                let [count, sum, min, max, mean, squares] =
                    Vec::from_iter(numbers.iter().filter_map(Value::to_number))[..]
                else {
                    return Err(damaged_rows_error());
                };
                statistics.merge(&RunningStats { count, sum, min, max, mean, squares });
            }
            (Accumulator::Quantile(..) | Accumulator::Distinct(..), Some(Value::List(values))) => {
                for value in values {
                    budget.spend(ACCUMULATE_COST)?;
                    self.add(Some(ValueRef::Value(value)), &CowRow::Borrowed(&[]), budget)?;
                }
            }
            _ => return Err(damaged_rows_error()),
        }
        Ok(())
    }

    pub(super) fn finish(self, budget: &dyn Budget) -> Result<Value, Error> {
        Ok(match self {
            Accumulator::Count(count) => count.into(),
            Accumulator::Statistic(statistics, result) => Value::Number(result(&statistics)),
            Accumulator::Quantile(numbers, _) if numbers.is_empty() => Value::Number(f64::NAN),
            Accumulator::Quantile(mut numbers, quantile) => {
                let rank = ((quantile * numbers.len() as f64).ceil() as usize).clamp(1, numbers.len());
                let (_, number, _) = numbers.select_nth_unstable_by_key(rank - 1, |&number| sortable_bits(number));
                Value::Number(*number)
            }
            Accumulator::Distinct(values, result) => result(values),
            Accumulator::First { best, .. } => best.map_or(Value::Null, |best| best.1),
            Accumulator::Sample { sample, .. } => Value::List(sample),
            Accumulator::Collect(collected) => collected.finish(budget)?,
        })
    }
}

/// Whether a row precedes the best one that FIRST_VALUE has seen.
#[inline]
fn comes_first(row: &CowRow<'_>, by: Option<(Slot, Direction)>, best: Option<&(SortKey, Value)>) -> bool {
    best.is_none_or(|(key, _)| SortKey::compare(by.and_then(|(slot, _)| row.get(slot)), key).is_lt())
}

/// Returns a pseudorandom number below `bound`, taken from position `bound` of a fixed SplitMix64 sequence. The number is deterministic
/// because a command may be evaluated twice, and the same rows must give the same sample.
fn pseudorandom_below(bound: usize) -> usize {
    SplitMix64::at(0, bound as u64) as usize % bound
}

pub(super) struct RunningStats {
    count: f64,
    sum: f64,
    min: f64,
    max: f64,
    /// The running mean and the sum of squared deviations from it, by Welford's method.
    mean: f64,
    squares: f64,
}

impl RunningStats {
    const EMPTY: RunningStats =
        RunningStats { count: 0.0, sum: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY, mean: 0.0, squares: 0.0 };

    fn add(&mut self, number: f64) {
        self.count += 1.0;
        self.sum += number;
        self.min = self.min.min(number);
        self.max = self.max.max(number);
        let deviation = number - self.mean;
        self.mean += deviation / self.count;
        self.squares += deviation * (number - self.mean);
    }

    /// Combines two sets of numbers, by the pairwise formula of Chan, Golub and LeVeque.
    fn merge(&mut self, other: &RunningStats) {
        if other.count == 0.0 {
            return;
        }
        let (deviation, share) = (other.mean - self.mean, other.count / (self.count + other.count));
        self.squares += other.squares + self.count * share * deviation * deviation;
        self.mean += deviation * share;
        self.count += other.count;
        self.sum += other.sum;
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
    }

    /// The standard deviation of a sample.
    fn sample_std_deviation(&self) -> f64 {
        if self.count < 2.0 { 0.0 } else { (self.squares / (self.count - 1.0)).sqrt() }
    }
}
