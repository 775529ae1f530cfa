//! The functions that APPLY and FILTER expressions can call. To add a function, add one row to the table in this module.

use std::ops::RangeInclusive;

use super::{Value, strings, time};
use crate::budget::Budget;
use crate::error::{Error, excerpt, refuse};
use crate::geo::Point;

#[derive(Debug)]
pub(super) struct Function {
    pub(super) name: &'static str,
    arity: RangeInclusive<usize>,
    pub(super) body: Implementation,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Implementation {
    /// A function of one number. A non-numeric argument gives NaN.
    Math(fn(f64) -> f64),
    /// A function of one Unix timestamp. Any other argument gives null.
    Calendar(time::CalendarFn),
    General(fn(&Call<'_>) -> Result<Value, Error>),
    // `Case`, `Exists` and `MatchedTerms` evaluate their arguments lazily, so the evaluator implements them itself.
    Case,
    Exists,
    MatchedTerms,
}

const fn define_function(name: &'static str, arity: RangeInclusive<usize>, body: Implementation) -> Function {
    Function { name, arity, body }
}

static FUNCTIONS: &[Function] = &[
    define_function("case", 3..=3, Implementation::Case),
    define_function("exists", 1..=1, Implementation::Exists),
    define_function("matched_terms", 0..=1, Implementation::MatchedTerms),
    define_function("to_number", 1..=1, Implementation::General(to_number)),
    define_function("to_str", 1..=1, Implementation::General(|call| Ok(Value::Text(call.values[0].to_text())))),
    define_function("abs", 1..=1, Implementation::Math(f64::abs)),
    define_function("ceil", 1..=1, Implementation::Math(f64::ceil)),
    define_function("exp", 1..=1, Implementation::Math(f64::exp)),
    define_function("floor", 1..=1, Implementation::Math(f64::floor)),
    define_function("log", 1..=1, Implementation::Math(f64::ln)),
    define_function("log2", 1..=1, Implementation::Math(f64::log2)),
    define_function("sqrt", 1..=1, Implementation::Math(f64::sqrt)),
    define_function("contains", 2..=2, Implementation::General(strings::count_occurrences)),
    define_function("format", 1..=usize::MAX, Implementation::General(strings::format)),
    define_function(
        "lower",
        1..=1,
        Implementation::General(|call| Ok(strings::map_text_argument(call, <[u8]>::to_ascii_lowercase))),
    ),
    define_function("split", 1..=3, Implementation::General(strings::split)),
    define_function(
        "startswith",
        2..=2,
        Implementation::General(|call| Ok(call.text_argument(0)?.starts_with(call.text_argument(1)?).into())),
    ),
    define_function("strlen", 1..=1, Implementation::General(|call| Ok(call.text_argument(0)?.len().into()))),
    define_function("substr", 3..=3, Implementation::General(strings::substring)),
    define_function(
        "upper",
        1..=1,
        Implementation::General(|call| Ok(strings::map_text_argument(call, <[u8]>::to_ascii_uppercase))),
    ),
    define_function("parsetime", 1..=2, Implementation::General(time::parse)),
    define_function("timefmt", 1..=2, Implementation::General(time::format)),
    define_function("minute", 1..=1, Implementation::Calendar(|seconds, _| seconds - seconds % 60)),
    define_function("hour", 1..=1, Implementation::Calendar(|seconds, _| seconds - seconds % 3600)),
    define_function("day", 1..=1, Implementation::Calendar(|_, date| time::day_start_unix_s(date))),
    define_function("month", 1..=1, Implementation::Calendar(|_, date| time::day_start_unix_s(date.first_of_month()))),
    define_function(
        "dayofweek",
        1..=1,
        Implementation::Calendar(|_, date| date.weekday().to_sunday_zero_offset().into()),
    ),
    define_function("dayofmonth", 1..=1, Implementation::Calendar(|_, date| date.day().into())),
    define_function("dayofyear", 1..=1, Implementation::Calendar(|_, date| (date.day_of_year() - 1).into())),
    define_function("monthofyear", 1..=1, Implementation::Calendar(|_, date| (date.month() - 1).into())),
    define_function("year", 1..=1, Implementation::Calendar(|_, date| date.year().into())),
    define_function("geodistance", 2..=4, Implementation::General(geodistance)),
];

impl Function {
    /// Looks up a function by name, and checks the number of arguments.
    pub(super) fn find(name: &[u8], arguments: usize) -> Result<&'static Function, Error> {
        match FUNCTIONS.iter().find(|function| name.eq_ignore_ascii_case(function.name.as_bytes())) {
            Some(function) if function.arity.contains(&arguments) => Ok(function),
            Some(function) => refuse(format!("Invalid arguments for function '{}'", function.name)),
            None => refuse(format!("Unknown function name '{}'", excerpt(name))),
        }
    }
}

/// The evaluated arguments of a function call. The evaluator has already charged the budget for reading each argument once, so a function
/// charges only for additional work.
pub(super) struct Call<'a> {
    pub(super) name: &'static str,
    pub(super) values: &'a [Value],
    /// The CPU and memory budget for this function call. Memory charged to it is released when the call returns.
    pub(super) budget: &'a dyn Budget,
}

impl Call<'_> {
    pub(super) fn text_argument(&self, at: usize) -> Result<&[u8], Error> {
        self.values[at].as_text().map(|text| &text[..]).ok_or_else(|| self.wrong_type(at, "string"))
    }

    pub(super) fn text_argument_or(&self, at: usize, default: &'static str) -> Result<&[u8], Error> {
        if at < self.values.len() { self.text_argument(at) } else { Ok(default.as_bytes()) }
    }

    pub(super) fn integer_argument(&self, at: usize) -> Result<i64, Error> {
        if let Value::Number(number) = self.values[at].underlying_value() {
            Ok(*number as i64)
        } else {
            Err(self.wrong_type(at, "number"))
        }
    }

    fn wrong_type(&self, at: usize, expected: &str) -> Error {
        Error::Refused(format!("Invalid type for argument {at} in function '{}'. Expected {expected}", self.name))
    }
}

/// Quotes a non-numeric value for an error message.
pub(super) fn quote_for_error(value: &Value) -> String {
    format!("'{}'", excerpt(value.as_text().map_or(b"(null)", |text| text)))
}

fn to_number(call: &Call<'_>) -> Result<Value, Error> {
    match call.values[0].to_number() {
        Some(number) => Ok(Value::Number(number)),
        None => refuse(format!("to_number: cannot convert string {}", quote_for_error(&call.values[0]))),
    }
}

/// The distance between two points in metres, rounded to centimetres. Each point is a "lon,lat" string or two numbers.
fn geodistance(call: &Call<'_>) -> Result<Value, Error> {
    let point = |values: &[Value]| {
        let point = match values {
            [longitude, latitude] => longitude
                .to_number()
                .zip(latitude.to_number())
                .map(|(longitude, latitude)| Point { longitude, latitude }),
            [value] if value.as_text().is_some() => Point::parse(&value.to_text()),
            _ => return Ok(None),
        };
        if point.is_some() { Ok(point) } else { refuse("Invalid geo string") }
    };
    call.budget.spend(200)?;
    let starts_with_pair = call.values.len() == 4 || call.values.len() == 3 && call.values[0].to_number().is_some();
    let (from, to) = call.values.split_at(1 + usize::from(starts_with_pair));
    let is_finite = |point: &Point| point.longitude.is_finite() && point.latitude.is_finite();
    let points = point(from)?.filter(is_finite).zip(point(to)?.filter(is_finite));
    Ok(Value::Number(points.map_or(f64::NAN, |(from, to)| (from.distance_m(to) * 100.0).round() / 100.0)))
}
