//! The table of functions. A new function is one row in it.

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

const fn row(name: &'static str, arity: RangeInclusive<usize>, body: Implementation) -> Function {
    Function { name, arity, body }
}

static FUNCTIONS: &[Function] = &[
    row("case", 3..=3, Implementation::Case),
    row("exists", 1..=1, Implementation::Exists),
    row("matched_terms", 0..=1, Implementation::MatchedTerms),
    row("to_number", 1..=1, Implementation::General(to_number)),
    row("to_str", 1..=1, Implementation::General(|call| Ok(Value::Text(call.values[0].to_text())))),
    row("abs", 1..=1, Implementation::Math(f64::abs)),
    row("ceil", 1..=1, Implementation::Math(f64::ceil)),
    row("exp", 1..=1, Implementation::Math(f64::exp)),
    row("floor", 1..=1, Implementation::Math(f64::floor)),
    row("log", 1..=1, Implementation::Math(f64::ln)),
    row("log2", 1..=1, Implementation::Math(f64::log2)),
    row("sqrt", 1..=1, Implementation::Math(f64::sqrt)),
    row("contains", 2..=2, Implementation::General(strings::contains)),
    row("format", 1..=usize::MAX, Implementation::General(strings::format)),
    row("lower", 1..=1, Implementation::General(|call| Ok(strings::map(call, <[u8]>::to_ascii_lowercase)))),
    row("split", 1..=3, Implementation::General(strings::split)),
    row("startswith", 2..=2, Implementation::General(|call| Ok(call.text(0)?.starts_with(call.text(1)?).into()))),
    row("strlen", 1..=1, Implementation::General(|call| Ok(call.text(0)?.len().into()))),
    row("substr", 3..=3, Implementation::General(strings::substring)),
    row("upper", 1..=1, Implementation::General(|call| Ok(strings::map(call, <[u8]>::to_ascii_uppercase)))),
    row("parsetime", 1..=2, Implementation::General(time::parse)),
    row("timefmt", 1..=2, Implementation::General(time::format)),
    row("minute", 1..=1, Implementation::Calendar(|seconds, _| seconds - seconds % 60)),
    row("hour", 1..=1, Implementation::Calendar(|seconds, _| seconds - seconds % 3600)),
    row("day", 1..=1, Implementation::Calendar(|_, date| time::midnight(date))),
    row("month", 1..=1, Implementation::Calendar(|_, date| time::midnight(date.first_of_month()))),
    row("dayofweek", 1..=1, Implementation::Calendar(|_, date| date.weekday().to_sunday_zero_offset().into())),
    row("dayofmonth", 1..=1, Implementation::Calendar(|_, date| date.day().into())),
    row("dayofyear", 1..=1, Implementation::Calendar(|_, date| (date.day_of_year() - 1).into())),
    row("monthofyear", 1..=1, Implementation::Calendar(|_, date| (date.month() - 1).into())),
    row("year", 1..=1, Implementation::Calendar(|_, date| date.year().into())),
    row("geodistance", 2..=4, Implementation::General(geodistance)),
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

/// The evaluated arguments of a function call. The budget has already been charged for one linear pass over them.
pub(super) struct Call<'a> {
    pub(super) name: &'static str,
    pub(super) values: &'a [Value],
    /// Memory charged to this budget is released when the function returns.
    pub(super) budget: &'a dyn Budget,
}

impl Call<'_> {
    pub(super) fn text(&self, at: usize) -> Result<&[u8], Error> {
        self.values[at].as_text().map(|text| &text[..]).ok_or_else(|| self.wrong_type(at, "string"))
    }

    pub(super) fn text_or(&self, at: usize, default: &'static str) -> Result<&[u8], Error> {
        if at < self.values.len() { self.text(at) } else { Ok(default.as_bytes()) }
    }

    pub(super) fn integer(&self, at: usize) -> Result<i64, Error> {
        if let Value::Number(number) = self.values[at].plain() {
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
pub(super) fn quoted(value: &Value) -> String {
    format!("'{}'", excerpt(value.as_text().map_or(b"(null)", |text| text)))
}

fn to_number(call: &Call<'_>) -> Result<Value, Error> {
    match call.values[0].to_number() {
        Some(number) => Ok(Value::Number(number)),
        None => refuse(format!("to_number: cannot convert string {}", quoted(&call.values[0]))),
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
