//! [`SeriesPage`]: a page of the samples of a time series, with its labels and the points of a chart.

use serde::Serialize;

use super::client::{Client, Failure, checked, command};
use super::excerpt::{Excerpt, Limits};
use super::table::{Cell, Table, cells};

/// The buckets of a chart.
const POINTS: u64 = 300;
/// A chart covers about this many samples at most, so that it takes little time.
const DRAWN_SAMPLES_MAX: u64 = 1_000_000;

/// See the [module](self).
#[derive(Serialize)]
pub(super) struct SeriesPage {
    /// The samples, newest first. Their times are text, because JavaScript's numbers have only 53 bits.
    #[serde(flatten)]
    table: Table,
    /// Names and values, in turn.
    labels: Vec<Cell>,
    retention_ms: u64,
    /// The key whose rule writes to the series.
    source: Cell,
    /// The destination, the duration and the aggregator of each rule.
    rules: Vec<Vec<Cell>>,
    /// The start of each bucket, with its minimum, mean and maximum, and the number of its samples, NaN included. The last one has the page's first sample.
    points: Vec<Vec<Cell>>,
    bucket_ms: u64,
}

/// Reads `count` samples backwards, from the time `from` or from the last one.
pub(super) fn page(client: &Client, key: &[u8], from: &[u8], count: u64) -> Result<SeriesPage, Failure> {
    let call = |name: &str, options: &str| {
        let words = [name.as_bytes(), key].into_iter().chain(options.split_whitespace().map(str::as_bytes));
        checked(client.read(key, command(&Vec::from_iter(words)), Limits::PAGE)?)
    };
    let info = call("TS.INFO", "")?;
    let [first_ms, last_ms, total] =
        ["firstTimestamp", "lastTimestamp", "totalSamples"].map(|name| info.field(name).number().unwrap_or(0));
    let end_ms = dstore_resp::parse_i64(from).and_then(|ms| u64::try_from(ms).ok()).unwrap_or(last_ms).min(last_ms);
    let samples = call("TS.REVRANGE", &format!("- {end_ms} COUNT {}", count + 1))?;
    let next = samples.item(count as usize).item(0).number().map(|time_ms| time_ms.to_string().into());
    let rows_of = |rows: &[Excerpt]| Vec::from_iter(rows.iter().map(|row| cells(row.items())));
    let row = |sample: &Excerpt| {
        let time = sample.item(0).number().unwrap_or(0).to_string();
        vec![Cell::of(&Excerpt::Text(time.clone().into(), time.len())), Cell::of(sample.item(1))]
    };
    let rows = samples.items().iter().take(count as usize).map(row).collect();

    let drawn_ms = last_ms.saturating_sub(first_ms) / total.div_ceil(DRAWN_SAMPLES_MAX).max(1);
    let start_ms = end_ms.saturating_sub(drawn_ms).max(first_ms);
    let bucket_ms = end_ms.saturating_sub(start_ms) / POINTS + 1;
    let points =
        call("TS.RANGE", &format!("{start_ms} {end_ms} ALIGN start AGGREGATION min,avg,max,countall {bucket_ms}"))?;
    let labels = rows_of(info.field("labels").items()).into_iter().flatten().collect();
    let table = Table { columns: &["Time", "Sample"], rows, next };
    let (source, rules) = (Cell::of(info.field("sourceKey")), rows_of(info.field("rules").items()));
    let retention_ms = info.field("retentionTime").number().unwrap_or(0);
    Ok(SeriesPage { table, labels, retention_ms, source, rules, points: rows_of(points.items()), bucket_ms })
}
