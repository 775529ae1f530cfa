//! Milliseconds since the Unix epoch as dates in UTC, and back.

use jiff::civil::DateTime;
use jiff::{SignedDuration, Timestamp};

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

/// The milliseconds of a time in ISO 8601 with its offset, such as `2026-11-22T23:29:05Z`. None if it is no such time, or is before 1970.
pub fn parse_time(text: &str) -> Option<u64> {
    text.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok()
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
            assert_eq!(parse_time(&(time(ms) + "Z")), Some(ms));
        }
        assert_eq!(parse_time("2026-11-22T23:29Z"), Some(1_795_390_140_000));
        for wrong in ["", "yesterday", "2026-11", "2026-02-30T00:00Z", "2026-11-22T24:00Z", "1969-12-31T00:00Z"] {
            assert_eq!(parse_time(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn years_go_beyond_9999() {
        assert_eq!(time(253_402_300_800_000), "10000-01-01 00:00:00.000");
        assert_eq!(time(i64::MAX.cast_unsigned()), "292278994-08-17 07:12:55.807");
    }
}
