//! Parses a time like C's `strptime` in the POSIX locale, followed by `timegm`.
//!
//! Jiff's parser is too strict for that: it refuses `%c`, `%Z`, a full name for `%b`, and most forms of UTC offsets.

use jiff::civil::{Date, ISOWeekDate, Weekday};
use jiff::fmt::strtime::BrokenDownTime;

use super::time::day_start_unix_s;
use crate::numbers::parse_integer;

const DAY_S: i64 = 86_400;
const WEEKDAYS: &str = "sunday monday tuesday wednesday thursday friday saturday";
const MONTHS: &str = "january february march april may june july august september october november december";

/// Parses the start of `text`. Time zones and UTC offsets are consumed but ignored, as by `timegm`.
pub(super) fn parse_unix_seconds(text: &[u8], format: &[u8]) -> Option<i64> {
    let mut fields = TimeFields::default();
    fields.parse(&mut Input(text), format)?;
    fields.to_unix_seconds()
}

/// The values that the directives of a format have read.
#[derive(Default)]
struct TimeFields {
    unix_seconds: Option<i64>,
    century: Option<i64>,
    year: Option<i64>,
    month: Option<i64>,
    day: Option<i64>,
    day_of_year: Option<i64>,
    /// The weekday, with 0 for Sunday.
    weekday: Option<i64>,
    /// The week of the year, and the weekday on which weeks begin.
    week: Option<(i64, i64)>,
    iso_year: Option<i64>,
    iso_week: Option<i64>,
    hour: i64,
    has_12_hour_clock: bool,
    is_afternoon: bool,
    minute: i64,
    second: i64,
}

impl TimeFields {
    fn parse(&mut self, input: &mut Input<'_>, mut format: &[u8]) -> Option<()> {
        while let Some((&first, rest)) = format.split_first() {
            if first == b'%' {
                let modifiers = rest.iter().take_while(|byte| b"_-^#EO.:0123456789".contains(byte)).count();
                self.parse_directive(input, format.split_off(..modifiers + 2)?)?;
                continue;
            }
            if first.is_ascii_whitespace() {
                input.skip_whitespace();
            } else if !input.accept(first) {
                return None;
            }
            format = rest;
        }
        Some(())
    }

    fn parse_directive(&mut self, input: &mut Input<'_>, directive: &[u8]) -> Option<()> {
        match *directive.last()? {
            b'c' => self.parse(input, b"%a %b %e %T %Y")?,
            b'D' | b'x' => self.parse(input, b"%m/%d/%y")?,
            b'F' => self.parse(input, b"%Y-%m-%d")?,
            b'r' => self.parse(input, b"%I:%M:%S %p")?,
            b'R' => self.parse(input, b"%H:%M")?,
            b'T' | b'X' => self.parse(input, b"%H:%M:%S")?,
            b's' => self.unix_seconds = Some(input.sign() * parse_integer(input.take_while(u8::is_ascii_digit))?),
            b'C' => self.century = Some(input.number(0, 99)?),
            b'Y' => self.year = Some(input.sign() * input.number(0, 9999)?),
            b'y' => self.year = Some(input.two_digit_year()?),
            b'm' => self.month = Some(input.number(1, 12)?),
            b'b' | b'B' | b'h' => self.month = Some(input.name(MONTHS)? + 1),
            b'd' | b'e' => self.day = Some(input.number(1, 31)?),
            b'j' => self.day_of_year = Some(input.number(1, 366)?),
            b'a' | b'A' => self.weekday = Some(input.name(WEEKDAYS)?),
            b'u' => self.weekday = Some(input.number(1, 7)? % 7),
            b'w' => self.weekday = Some(input.number(0, 6)?),
            b'U' => self.week = Some((input.number(0, 53)?, 0)),
            b'W' => self.week = Some((input.number(0, 53)?, 1)),
            b'G' => self.iso_year = Some(input.number(0, 9999)?),
            b'g' => self.iso_year = Some(input.two_digit_year()?),
            b'V' => self.iso_week = Some(input.number(0, 53)?),
            letter @ (b'H' | b'k' | b'I' | b'l') => {
                self.has_12_hour_clock = matches!(letter, b'I' | b'l');
                self.hour = if self.has_12_hour_clock { input.number(1, 12)? % 12 } else { input.number(0, 23)? };
            }
            b'p' | b'P' => self.is_afternoon = input.name("am pm")? == 1,
            b'M' => self.minute = input.number(0, 59)?,
            b'S' => self.second = input.number(0, 61)?,
            b'n' | b't' => input.skip_whitespace(),
            b'Z' => {
                input.skip_whitespace();
                input.take_while(|byte| !byte.is_ascii_whitespace());
            }
            b'z' if !directive.contains(&b':') => input.skip_utc_offset()?,
            // The other directives, such as `%%` and Jiff's `%.f` for a fraction of a second, do not affect the result.
            _ => input.0 = input.0.get(BrokenDownTime::parse_prefix(directive, input.0).ok()?.1..)?,
        }
        Some(())
    }

    fn to_unix_seconds(&self) -> Option<i64> {
        let hour = self.hour + if self.has_12_hour_clock && self.is_afternoon { 12 } else { 0 };
        self.unix_seconds.or_else(|| Some(self.day_start()? + hour * 3600 + self.minute * 60 + self.second))
    }

    /// The Unix time at which the parsed day begins. The year defaults to 1900, the month to January, and the day to 0, which is the
    /// last day of the previous month.
    fn day_start(&self) -> Option<i64> {
        if self.day.is_none()
            && let Some(date) = self.iso_week_date()
        {
            return Some(day_start_unix_s(date));
        }
        let year = self.century.map(|century| century * 100 + self.year.unwrap_or(0) % 100).or(self.year);
        let first_of = |month: i64| Date::new(year.unwrap_or(1900) as i16, month as i8, 1).ok();
        let (month, day) = match (self.day, year.and(self.day_of_year), self.week.zip(self.weekday)) {
            (None, Some(day_of_year), _) => (1, day_of_year),
            (None, None, Some(((week, first_weekday), weekday))) => {
                let new_year = i64::from(first_of(1)?.weekday().to_sunday_zero_offset());
                let first_week_start = 1 + (first_weekday - new_year).rem_euclid(7);
                (1, first_week_start + (week - 1) * 7 + (weekday - first_weekday).rem_euclid(7))
            }
            (day, ..) => (self.month.unwrap_or(1), day.unwrap_or(0)),
        };
        Some(day_start_unix_s(first_of(month)?) + (day - 1) * DAY_S)
    }

    fn iso_week_date(&self) -> Option<Date> {
        let weekday = Weekday::from_sunday_zero_offset(self.weekday? as i8).ok()?;
        Some(ISOWeekDate::new(self.iso_year? as i16, self.iso_week? as i8, weekday).ok()?.date())
    }
}

/// The unread part of the text.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn accept(&mut self, byte: u8) -> bool {
        self.0.first() == Some(&byte) && self.0.split_off_first().is_some()
    }

    fn take_while(&mut self, test: fn(&u8) -> bool) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(self.0.iter().take_while(|byte| test(byte)).count());
        self.0 = rest;
        taken
    }

    fn skip_whitespace(&mut self) {
        self.0 = self.0.trim_ascii_start();
    }

    /// Reads an optional sign, and returns 1 or -1.
    fn sign(&mut self) -> i64 {
        if !self.accept(b'+') && self.accept(b'-') { -1 } else { 1 }
    }

    /// Reads a number with at most as many digits as `max`. It ends early if any further digit would exceed `max`.
    fn number(&mut self, min: i64, max: i64) -> Option<i64> {
        self.skip_whitespace();
        let mut number = None;
        for _ in 0..=max.ilog10() {
            let tens = number.unwrap_or(0) * 10;
            let [digit @ b'0'..=b'9', rest @ ..] = self.0 else { break };
            if tens > max {
                break;
            }
            number = Some(tens + i64::from(digit - b'0'));
            self.0 = rest;
        }
        number.filter(|number| (min..=max).contains(number))
    }

    fn two_digit_year(&mut self) -> Option<i64> {
        self.number(0, 99).map(|year| year + if year < 69 { 2000 } else { 1900 })
    }

    /// Reads one of the space-separated `names`, or its first three letters, in any case. Returns its position.
    fn name(&mut self, names: &str) -> Option<i64> {
        for (position, name) in (0..).zip(names.split(' ')) {
            for form in [name, name.get(..3).unwrap_or(name)] {
                if let Some((start, rest)) = self.0.split_at_checked(form.len())
                    && start.eq_ignore_ascii_case(form.as_bytes())
                {
                    self.0 = rest;
                    return Some(position);
                }
            }
        }
        None
    }

    /// Skips `Z`, or a sign followed by `hh`, `hhmm` or `hh:mm`.
    fn skip_utc_offset(&mut self) -> Option<()> {
        self.skip_whitespace();
        if self.accept(b'Z') {
            return Some(());
        }
        let [b'+' | b'-', b'0'..=b'9', b'0'..=b'9', minutes @ ..] = self.0 else { return None };
        self.0 = match minutes.strip_prefix(b":").unwrap_or(minutes) {
            [b'0'..=b'5', b'0'..=b'9', rest @ ..] => rest,
            [b'0'..=b'9', ..] => return None,
            _ => minutes,
        };
        Some(())
    }
}
