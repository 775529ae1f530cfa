//! Lengths of time in the settings.

use std::fmt;
use std::str::FromStr;

use jiff::{Span, SpanRelativeTo};
use serde::Deserialize;

/// The units in which a period is printed, with their milliseconds, largest first.
const UNITS: [(&str, u64); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// A number of milliseconds, written `500ms`, `20s`, `5m`, `1h30m` or `7d`.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(try_from = "String")]
pub struct Period(pub u64);

impl TryFrom<String> for Period {
    type Error = String;

    fn try_from(text: String) -> Result<Period, String> {
        text.parse()
    }
}

impl FromStr for Period {
    type Err = String;

    fn from_str(text: &str) -> Result<Period, String> {
        // `16:30:00` may be meant as a time of day.
        let span = text.parse::<Span>().ok().filter(|_| !text.contains(':'));
        let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
        let in_whole_ms = duration.filter(|duration| duration.subsec_nanos() % 1_000_000 == 0);
        let ms = in_whole_ms.and_then(|duration| duration.as_millis().try_into().ok());
        ms.map(Period).ok_or_else(|| format!("`{text}` is not a time such as 500ms, 20s, 5m, 1h or 14d"))
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, ms) =
            UNITS.into_iter().find(|(_, ms)| self.0 >= *ms && self.0.is_multiple_of(*ms)).unwrap_or(("s", 1000));
        write!(f, "{}{unit}", self.0 / ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_needs_a_unit_and_is_printed_as_it_is_read() {
        for (text, ms) in [("0s", 0), ("1500ms", 1500), ("90s", 90_000), ("5m", 300_000), ("2d", 172_800_000)] {
            assert_eq!((text.parse(), &*Period(ms).to_string()), (Ok(Period(ms)), text));
        }
        for text in ["1.5h", "1h30m", "90 minutes"] {
            assert_eq!(text.parse(), Ok(Period(5_400_000)), "{text}");
        }
        for bad in ["", "5", "m", "-1s", "1us", "1mo", "1M", "16:30:00", "2026-12-23", "999999999999999d"] {
            assert!(bad.parse::<Period>().is_err(), "{bad}");
        }
    }
}
