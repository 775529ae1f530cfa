//! Repairs a time series with its rules and its source. Redis's DUMP leaves both out, so they are taken from TS.INFO.

use anyhow::Context;
use dstore_rdb::{Aggregator, CompactionRule, PartialAggregate, TimeSeriesValue};
use dstore_resp::Reply;
use dstore_resp_client::reply::{find_named_field, parse_array, parse_integer, parse_string, unexpected_reply_error};
use dstore_transfer::command::{Command, Key};

/// Adds the links in a reply to TS.INFO to the DUMP payload of a series. Also returns the command that gives the rules their open buckets
/// after the series is restored.
pub(crate) fn add_links(key: &Key, payload: &[u8], info: &Reply) -> anyhow::Result<(Vec<u8>, Option<Command>)> {
    let mut series = TimeSeriesValue::decode(payload, usize::MAX)?;
    series.source = match find_named_field(info, "sourceKey")? {
        Reply::Null => None,
        source => Some(parse_string(source)?.to_vec()),
    };
    series.rules = parse_array(find_named_field(info, "rules")?)?.iter().map(parse_rule).collect::<Result<_, _>>()?;
    // A second sample for the last time changes no value, but makes each rule aggregate that bucket again.
    let last = series.last().filter(|_| !series.rules.is_empty());
    let reopening = last.map(|last| {
        let value = if last.value.is_nan() { "nan" } else { "0" };
        key.build_command("TS.ADD", &[last.time_ms.to_string().as_bytes(), value.as_bytes(), b"ON_DUPLICATE", b"FIRST"])
    });
    Ok((series.dump(), reopening))
}

fn parse_rule(reply: &Reply) -> anyhow::Result<CompactionRule> {
    let [destination, bucket_ms, aggregator, alignment_ms @ ..] = parse_array(reply)? else {
        return Err(unexpected_reply_error(reply));
    };
    Ok(CompactionRule {
        destination: parse_string(destination)?.to_vec(),
        aggregator: Aggregator::named(&parse_string(aggregator)?).context("a rule has an unknown aggregator")?,
        bucket_ms: parse_integer(bucket_ms)?.try_into()?,
        alignment_ms: alignment_ms.first().map_or(Ok(0), parse_integer)?.try_into()?,
        open_bucket_ms: None,
        partial: PartialAggregate::default(),
    })
}
