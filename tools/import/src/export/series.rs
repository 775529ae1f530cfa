//! Keeps the time series that need Redis 8.6 away from an older module. RedisTimeSeries 1.12 accepts their payloads, and then crashes on
//! a rule that it does not know, or turns its aggregates into NaN.

use anyhow::bail;
use dstore_rdb::{Aggregator, TimeSeriesValue};
use dstore_resp::Reply;
use dstore_resp_client::Connection;
use dstore_resp_client::reply::parse_string;
use dstore_transfer::command::{Command, Key};
use dstore_transfer::pages::PageSource;
use dstore_transfer::scan::KeyspaceScan;
use dstore_transfer::selection::Selection;
use dstore_transfer::types::time_series::SeriesReader;

use super::capabilities::TIME_SERIES_TYPE;
use super::writes::try_write;

/// Names what a series has that only Redis 8.6 and later can hold, if anything.
fn newer_feature(series: &TimeSeriesValue) -> Option<&'static str> {
    if series.rules.iter().any(|rule| matches!(rule.aggregator, Aggregator::CountNan | Aggregator::CountAll)) {
        return Some("a rule with countnan or countall");
    }
    series.samples().any(|sample| sample.value.is_nan()).then_some("samples that are NaN")
}

/// If a DUMP payload is a time series that only Redis 8.6 and later can hold, names the feature that needs it.
///
/// # Errors
///
/// The payload is a damaged time series.
pub fn newer_series_feature(payload: &[u8]) -> anyhow::Result<Option<&'static str>> {
    if !TimeSeriesValue::is_value(payload) {
        return Ok(None);
    }
    Ok(newer_feature(&TimeSeriesValue::decode(payload, usize::MAX)?))
}

/// Whether the target's time series know NaN. The aggregators that count NaN came with it, and a read can test for them.
pub(super) fn probe_nan_support(target: &mut Connection) -> anyhow::Result<bool> {
    let words = ["TS.MRANGE", "-", "+", "AGGREGATION", "countall", "1000", "FILTER", "dstore=probe"];
    Ok(try_write(target, &Command::new(0, &words.map(str::as_bytes)))?.is_none())
}

/// Fails if the cluster has a time series that needs Redis 8.6.
pub(super) fn check_no_newer_series(cluster: &mut Connection, selection: &Selection) -> anyhow::Result<()> {
    let mut scan = KeyspaceScan::of_cluster(selection);
    while let Some((database, names)) = scan.next_key_page(cluster)? {
        let types: Vec<_> = cluster.run_with_retries(database, |client| {
            names.iter().for_each(|name| client.queue_command(&[&b"TYPE"[..], name]));
            names.iter().map(|_| parse_string(&client.read_reply()?)).collect()
        })?;
        for (name, _) in names.into_iter().zip(types).filter(|(_, type_name)| type_name == TIME_SERIES_TYPE) {
            let key = Key { database, name };
            if let Some(feature) = read_newer_feature(cluster, &key)? {
                bail!(
                    "the time series {key} has {feature}, and the target's module is too old for that. Nothing was written: export \
                     into Redis 8.6 or later"
                );
            }
        }
    }
    Ok(())
}

fn read_newer_feature(cluster: &mut Connection, key: &Key) -> anyhow::Result<Option<&'static str>> {
    let read = |command: &Command| -> anyhow::Result<Reply> { PageSource::call(cluster, command) };
    let mut reader = SeriesReader::new(read, key);
    let mut part = reader.definition()?;
    while let Some(series) = part {
        if let Some(feature) = newer_feature(&series) {
            return Ok(Some(feature));
        }
        part = reader.next_part()?;
    }
    Ok(None)
}
