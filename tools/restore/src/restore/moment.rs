//! Parses the target time of a point-in-time restore, as people type it or copy it from a log. Ambiguous input is rejected, since a wrong
//! guess would restore the wrong state.

use std::fmt;
use std::str::FromStr;

use dstore_backup::{Manifest, in_era_of};
use dstore_storage::date::time;
use dstore_storage::layout::Stamp;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::Offset;

const TIME_SYNTAX_ERROR: &str = "this is no time such as 2026-12-23 16:29:04, or 2026-12-23T17:29:04.5+01:00";

/// The forms of a time before its zone, as logs, listings and the names of backups have it. The first one that fits counts.
const TIME_FORMATS: [&str; 6] = ["%F %T%.f", "%FT%T%.f", "%FT%H-%M-%S%.f", "%F %R", "%FT%R", "%F"];
/// The forms of an offset: `+01` or `-01:30`, and `+0100`.
const OFFSET_FORMATS: [&str; 2] = ["%:::z", "%z"];
/// No zone is further from UTC.
const OFFSET_HOURS_MAX: i32 = 14;

/// The point in time to restore to, precise enough to separate writes in the same millisecond. In the text form, `TIME` includes all writes
/// of that millisecond. `TIME#N` includes only those whose hybrid timestamp has a logical counter below N.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimestampCutoff {
    /// The exclusive upper bound: writes with this timestamp or a later one are after the cutoff.
    pub end: Stamp,
}

impl TimestampCutoff {
    /// The cutoff just before the timestamp `end`.
    pub(crate) fn before(end: Stamp) -> TimestampCutoff {
        TimestampCutoff { end }
    }

    /// The same time in the era of a backup's timestamps. A time in text names no era.
    pub(crate) fn in_era_of(self, backup: &Manifest) -> TimestampCutoff {
        TimestampCutoff::before(in_era_of(self.end, Stamp::from_u64(backup.last_stamp())))
    }

    /// The last millisecond that lies at least partly before the cutoff, counted from the Unix epoch.
    pub(crate) fn physical_ms(self) -> u64 {
        Stamp::from_u64(self.end.as_u64().saturating_sub(1)).ms()
    }
}

impl fmt::Display for TimestampCutoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.end.counter() {
            0 => f.write_str(&time(self.physical_ms())),
            counter => write!(f, "{}#{counter}", time(self.physical_ms())),
        }
    }
}

impl FromStr for TimestampCutoff {
    type Err = String;

    fn from_str(text: &str) -> Result<TimestampCutoff, String> {
        let whole = 1 << Stamp::LOGICAL_BITS;
        let (text, counter) = split_logical_counter(text).unwrap_or((text, whole));
        let ms = Some(parse_datetime_ms(text)?)
            .filter(|ms| *ms < Stamp::MS_MAX && counter <= whole)
            .ok_or(TIME_SYNTAX_ERROR)?;
        Ok(TimestampCutoff::before(Stamp::from_u64(Stamp::ZERO.with_ms(ms).as_u64() + counter)))
    }
}

/// Splits `TIME#N` into the time and the logical counter. A `#` in the message of a pasted log line is ignored.
fn split_logical_counter(text: &str) -> Option<(&str, u64)> {
    let (time, counter) = text.split_once('#').filter(|(time, _)| !time.contains("Z "))?;
    Some((time, counter.trim_end_matches("UTC").trim().parse().unwrap_or(u64::MAX)))
}

/// Parses a [`TimestampCutoff`], and returns the last millisecond whose timestamps all precede the cutoff.
pub(super) fn parse_last_included_ms(text: &str) -> Result<u64, String> {
    match split_logical_counter(text) {
        Some(_) => Ok(text.parse::<TimestampCutoff>()?.end.ms().saturating_sub(1)),
        None => parse_datetime_ms(text),
    }
}

/// Parses a date and time into milliseconds since the Unix epoch. The time is in UTC unless it has an offset.
fn parse_datetime_ms(text: &str) -> Result<u64, String> {
    let text = text.trim().to_ascii_uppercase().replace('/', "-").replace(',', ".");
    let parsed = TIME_FORMATS.iter().find_map(|format| BrokenDownTime::parse_prefix(format, &text).ok());
    let (mut time, length) = parsed.ok_or(TIME_SYNTAX_ERROR)?;
    let zone = text[length..].trim_start();
    // After a date alone, `-08:00` may be a time of day.
    let offset = parse_zone(zone).filter(|offset| time.hour().is_some() || offset.is_zero()).ok_or_else(|| {
        format!("{zone} is not understood: write 2026-12-23 16:29:04 for UTC, or add an offset such as +01:00")
    })?;
    time.set_offset(Some(offset));
    time.to_date().map_err(|_| "that month has no such day")?;
    let ms = time.to_timestamp().ok().and_then(|time| time.as_millisecond().try_into().ok());
    Ok(ms.ok_or(TIME_SYNTAX_ERROR)?)
}

/// Parses what follows a time. The message of a pasted log line may follow a `Z`, and the name of the zone may follow an offset.
fn parse_zone(text: &str) -> Option<Offset> {
    let mut words = text.trim_start_matches("UTC").trim_start_matches("GMT").split_whitespace();
    let Some(word) = words.next().filter(|word| *word != "Z") else { return Some(Offset::UTC) };
    let offset = OFFSET_FORMATS.iter().find_map(|format| BrokenDownTime::parse(format, word).ok())?.offset()?;
    let has_more_digits = words.any(|word| word.contains(|c: char| c.is_ascii_digit()));
    (offset.seconds().abs() / 3600 <= OFFSET_HOURS_MAX && !has_more_digits).then_some(offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_logs_lists_and_other_zones_are_read() {
        for (text, expected) in [
            ("2026-12-23T16:29:04.123456Z", "16:29:04.123"),
            ("2026-12-23T16:29:04.000456Z  INFO range 1: leads", "16:29:04.000"),
            ("2026-12-23 16:29:04.123 UTC", "16:29:04.123"),
            ("2026-12-23T16-09-04.123Z", "16:09:04.123"),
            ("2026/12/23 16:29:04,5", "16:29:04.500"),
            ("2026-12-23 16:29+02:00", "14:29:00.000"),
            ("2026-12-23 16:29:04 +0100 CET", "15:29:04.000"),
            ("2026-12-22T23:29:04-03:30", "02:59:04.000"),
            ("2026-12-23 8:05 gmt+01", "07:05:00.000"),
            ("2026-12-23T16:29", "16:29:00.000"),
            ("2026-12-23", "00:00:00.000"),
        ] {
            assert_eq!(parse_last_included_ms(text).map(time), Ok(format!("2026-12-23 {expected}")), "{text}");
        }
    }

    #[test]
    fn a_counter_names_a_place_within_a_millisecond() {
        for (counter, text) in [(0, "1970-01-01 00:00:01.999"), (7, "1970-01-01 00:00:02.000#7")] {
            let moment = TimestampCutoff::before(Stamp::from_u64(Stamp::from_ms(2000).as_u64() + counter));
            assert_eq!(
                (moment.to_string(), text.parse(), parse_last_included_ms(text)),
                (text.to_owned(), Ok(moment), Ok(1999))
            );
        }
        for text in ["2026-12-23 16:29#", "2026-12-23 16:29#x", "2026-12-23 16:29#9999999", "9999-01-01"] {
            assert!(text.parse::<TimestampCutoff>().is_err(), "{text}");
        }
    }

    #[test]
    fn nothing_is_guessed() {
        for text in ["", "2026-12-23 4:29 PM", "2026-12-23 16:29 CET", "01/02/2026", "2026-02-30", "2026-12-23 16+01"] {
            assert!(parse_last_included_ms(text).is_err(), "{text}");
        }
        for rest in ["-08:00", "T16-09", " 16:29:99", " 16:29-15", " 16:29 +01 30", " 24:00", " ü"] {
            assert!(parse_last_included_ms(&format!("2026-12-23{rest}")).is_err(), "{rest}");
        }
    }
}
