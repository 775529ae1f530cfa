//! The date and time functions of expressions. They use Unix timestamps in UTC, up to the year 9999.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::TimeZone;

use super::Value;
use super::functions::Call;
use super::strftime::format_time;
use super::strptime::parse_unix_seconds;
use crate::error::{Error, unsupported};

const DEFAULT_FORMAT: &str = "%FT%TZ";
/// The maximum length of a time format string, in bytes. This also bounds the length of the formatted time, although padding can make that
/// longer than the format string.
pub(super) const TIME_FORMAT_BYTES_MAX: usize = 1024;

/// A calendar function such as `dayofweek`. It gets a Unix timestamp and that timestamp's UTC date.
pub(super) type CalendarFn = fn(i64, Date) -> i64;

fn timestamp(seconds: f64) -> Option<Timestamp> {
    Timestamp::from_second(seconds as i64).ok().filter(|_| !seconds.is_nan())
}

/// The Unix time at which a day begins.
pub(super) fn day_start_unix_s(date: Date) -> i64 {
    date.duration_since(jiff::civil::date(1970, 1, 1)).as_secs()
}

pub(super) fn apply_calendar_fn(seconds: Option<f64>, part: CalendarFn) -> Value {
    let Some(time) = seconds.filter(|&seconds| seconds >= 0.0).and_then(timestamp) else { return Value::Null };
    Value::Number(part(time.as_second(), TimeZone::UTC.to_datetime(time).date()) as f64)
}

fn time_format_argument<'c>(call: &'c Call<'_>) -> Result<&'c [u8], Error> {
    let format = call.text_argument_or(1, DEFAULT_FORMAT)?;
    if format.len() > TIME_FORMAT_BYTES_MAX {
        return unsupported(format!("A format of times is limited to {TIME_FORMAT_BYTES_MAX} bytes"));
    }
    call.budget.spend(200 + 30 * format.len())?;
    Ok(format)
}

pub(super) fn format(call: &Call<'_>) -> Result<Value, Error> {
    let format = time_format_argument(call)?;
    let Some(time) = call.values[0].to_number().and_then(timestamp) else { return Ok(Value::Null) };
    let text = format_time(&BrokenDownTime::from(&time.to_zoned_datetime(TimeZone::UTC)), format);
    Ok(text.filter(|text| !text.is_empty()).map_or(Value::Null, |text| Value::Text(text.into())))
}

pub(super) fn parse(call: &Call<'_>) -> Result<Value, Error> {
    let text = call.text_argument(0)?;
    let seconds = parse_unix_seconds(text, time_format_argument(call)?);
    Ok(seconds.map_or(Value::Null, |seconds| Value::Number(seconds as f64)))
}
