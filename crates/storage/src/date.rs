//! Milliseconds since the Unix epoch as dates in UTC, and back.

use jiff::SignedDuration;
use jiff::civil::DateTime;

const MS_PER_DAY: u64 = 24 * 60 * 60 * 1000;
/// The calendar repeats after an era of 400 years.
const MS_PER_ERA: u64 = 146_097 * MS_PER_DAY;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Milliseconds since the Unix epoch as date and time in UTC.
pub fn time(ms: u64) -> String {
    // The years of `jiff` end at 9999, but a key may expire later.
    let time = EPOCH + SignedDuration::from_millis((ms % MS_PER_ERA).cast_signed());
    let year = u64::from(time.year().unsigned_abs()) + ms / MS_PER_ERA * 400;
    format!("{year}-{:02}-{:02} {:.3}", time.month(), time.day(), time.time())
}

/// The milliseconds of a time in UTC: year, month, day, and any number of smaller parts, separated by anything. None if it is no time.
pub fn parse_time(text: &str) -> Option<u64> {
    let parts = text.split(|c: char| !c.is_ascii_digit()).filter(|part| !part.is_empty());
    let parts: Vec<u64> = parts.map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let [year @ 1970..=9999, month @ 1..=12, day @ 1..=31, rest @ ..] = &parts[..] else { return None };
    let part = |place: usize, end: u64| rest.get(place).map_or(Some(0), |part| Some(*part).filter(|part| *part < end));
    let (hour, minute, second, ms) = (part(0, 24)?, part(1, 60)?, part(2, 60)?, part(3, 1000)?);
    // A day beyond the end of its month counts into the next month.
    let month_start = DateTime::new(*year as i16, *month as i8, 1, 0, 0, 0, 0).ok()?;
    let days = month_start.duration_since(EPOCH).as_hours().cast_unsigned() / 24 + day - 1;
    (rest.len() <= 4).then_some(((days * 24 + hour) * 60 + minute) * 60_000 + second * 1000 + ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_dates() {
        assert_eq!(time(0), "1970-01-01 00:00:00.000");
        assert_eq!(time(951_782_399_999), "2000-02-28 23:59:59.999");
        assert_eq!(time(951_782_400_000), "2000-02-29 00:00:00.000");
        assert_eq!(time(4_107_542_400_000), "2100-03-01 00:00:00.000");
        assert_eq!(time(1_795_390_145_123), "2026-11-22 23:29:05.123");
        for ms in [0, 951_782_399_999, 951_782_400_000, 4_107_542_400_000, 1_795_390_145_123] {
            assert_eq!(parse_time(&time(ms)), Some(ms));
        }
        assert_eq!(parse_time("2026-11-22T23:29Z"), Some(1_795_390_140_000));
        for wrong in ["", "yesterday", "2026-11", "2026-13-01", "2026-11-22 24:00", "2026-11-22 23:29:05.123.4"] {
            assert_eq!(parse_time(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn years_go_beyond_9999_and_days_beyond_their_month() {
        assert_eq!(parse_time("9999-12-31 23:59:59.999"), Some(253_402_300_799_999));
        assert_eq!(time(253_402_300_800_000), "10000-01-01 00:00:00.000");
        assert_eq!(time(i64::MAX.cast_unsigned()), "292278994-08-17 07:12:55.807");
        assert_eq!(time(parse_time("2026-02-30").unwrap()), "2026-03-02 00:00:00.000");
    }
}
