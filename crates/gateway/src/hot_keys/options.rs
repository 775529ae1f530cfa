//! [`Options`]: the arguments of HOTKEYS START, with Redis's errors.

use std::time::Duration;

use bytes::Bytes;
use dstore_kv::ArgumentReader;
use dstore_resp::parse_i64;

use crate::reply::{OrError, SYNTAX, fail};

/// What to track, and for how long.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) by_time: bool,
    pub(super) by_bytes: bool,
    /// The number of keys that GET lists for each metric.
    pub(super) count: u32,
    pub(super) duration: Option<Duration>,
    /// One in so many commands counts for its keys.
    pub(super) sample: u32,
}

/// A number from 1 to `max`.
fn positive(text: &[u8], max: u32, error: &str) -> OrError<u32> {
    let number = parse_i64(text).and_then(|number| u32::try_from(number).ok());
    number.filter(|number| (1..=max).contains(number)).map_or_else(|| fail(error), Ok)
}

impl Options {
    /// Reads `METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot ...]`.
    pub(super) fn parse(args: &[Bytes]) -> OrError<Options> {
        let mut rest = ArgumentReader::new(args);
        let Some([count]) = rest.accept_with::<1>("METRICS") else { return fail("ERR METRICS parameter is required") };
        let count = positive(count, 2, "ERR METRICS count must be > 0 and <= 2")?;
        let Some(metrics) = rest.next_n(count as usize) else {
            return fail("ERR METRICS count does not match number of metric types provided");
        };
        // Redis ignores an unknown metric beside a known one.
        let has = |name: &str| match metrics.iter().filter(|it| it.eq_ignore_ascii_case(name.as_bytes())).count() {
            2.. => fail(format!("ERR METRICS {name} defined more than once!")),
            times => Ok(times == 1),
        };
        let mut options = Options { by_time: has("CPU")?, by_bytes: has("NET")?, count: 10, duration: None, sample: 1 };
        if !options.by_time && !options.by_bytes {
            return fail("ERR METRICS no valid metrics passed. Supported: CPU|NET");
        }
        while let Some(name) = rest.next() {
            let Some(value) = rest.next() else { return fail(SYNTAX) };
            match name.to_ascii_uppercase().as_slice() {
                b"COUNT" => options.count = positive(value, 64, "ERR COUNT must be between 1 and 64")?,
                b"DURATION" => {
                    let seconds = positive(value, 1_000_000, "ERR DURATION must be between 1 and 1000000")?;
                    options.duration = Some(Duration::from_secs(seconds.into()));
                }
                b"SAMPLE" => {
                    options.sample = positive(value, i32::MAX.cast_unsigned(), "ERR SAMPLE ratio must be positive")?
                }
                b"SLOTS" => return fail("ERR SLOTS parameter cannot be used in non-cluster mode"),
                _ => return fail(SYNTAX),
            }
        }
        Ok(options)
    }
}
