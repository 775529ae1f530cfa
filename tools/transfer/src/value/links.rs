//! The links between keys: the rules by which one time series fills another. Redis's DUMP leaves them out, so an import asks for them. An
//! undo lets the rules write what they have missed, once both ends are back.

use anyhow::Context as _;
use dstore_rdb::{Aggregator, CompactionRule, PartialAggregate, TimeSeriesValue};
use dstore_resp::Reply;
use dstore_resp_client::reply::{find_named_field, parse_array, parse_integer, parse_string, unexpected_reply_error};
use dstore_resp_client::{Connection, has_error_code, is_permanent_error_reply};

use crate::command::{Command, Key};
use crate::old_value::BackupReader;
use crate::types::time_series::{OldSeries, SeriesReader};

/// What an import says if a selection takes only the filled end of a link.
pub const UNSELECTED_SOURCE_MESSAGE: &str =
    "a rule fills a selected series from one that is not selected, so it may lack samples. Select both";
/// What an import by SCAN says if the source has changed links meanwhile.
pub const CHANGED_LINKS_MESSAGE: &str = "rules of time series have changed during the import, and may be outdated";
/// What a history says before the command that undoes a loss.
pub const SELECT_BOTH_ADVICE: &str =
    "if this time series has a rule or gets its samples from one, let --match include both series of that rule";
/// What the numbers of [`backfill_rules`] count.
pub const BACKFILLED_LABEL: &str = "Buckets that the rules of time series have added or corrected";
/// What an undo's summary calls the keys for which [`has_other_options`] holds.
pub const OTHER_OPTIONS_LABEL: &str =
    "Merged time series with ANOTHER RETENTION or duplicate policy than before (TS.ALTER sets them)";
/// What an undo's error says of these keys, behind their number.
pub const OTHER_OPTIONS_LOSS: &str = "merged time series lack their old retention or duplicate policy";

/// The command that shows the links of a value whose payload begins with these bytes. None if its type has no links.
pub fn describing_command(start: &[u8]) -> Option<&'static str> {
    TimeSeriesValue::is_value(start).then_some("TS.INFO")
}

/// Adds the links in a reply to the [`describing_command`] to the DUMP payload of a series. Also returns the command that gives the rules their open buckets
/// after the series is restored.
pub fn add_links(key: &Key, payload: &[u8], info: &Reply) -> anyhow::Result<(Vec<u8>, Option<Command>)> {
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

/// Whether a series has another retention or duplicate policy now than in the backup.
pub fn has_other_options(cluster: &mut Connection, past: &dyn BackupReader, key: &Key) -> anyhow::Result<bool> {
    let old = OldSeries::read(past, key)?.definition.options;
    let new = match SeriesReader::new(cluster, key).definition() {
        // The key may have another type by now, or be gone again.
        Err(error) if has_error_code(&error, "WRONGTYPE") => None,
        series => series?.map(|series| series.options),
    };
    Ok(new.is_some_and(|new| (old.retention_ms, old.duplicate_policy) != (new.retention_ms, new.duplicate_policy)))
}

/// For each series with rules: the number of buckets that they have written, or why the cluster refuses that.
pub type Backfills<'k> = Vec<(&'k Key, Result<u64, String>)>;

/// Sends KV.TSBACKFILL for those of these series of one database that had rules.
pub fn backfill_rules<'k>(
    cluster: &mut Connection,
    past: &dyn BackupReader,
    series: &'k [Key],
) -> anyhow::Result<Backfills<'k>> {
    let mut commands = Vec::new();
    for key in series {
        let OldSeries { definition, end } = OldSeries::read(past, key)?;
        if !definition.rules.is_empty() {
            let mut rules = TimeSeriesValue::default();
            (rules.rules, rules.options.retention_ms) = (definition.rules, definition.options.retention_ms);
            commands.push((key, key.build_command("KV.TSBACKFILL", &[&end, &rules.dump()])));
        }
    }
    let Some((first, _)) = commands.first() else { return Ok(Vec::new()) };
    cluster.run_with_retries(first.database, |client| {
        commands.iter().for_each(|(_, command)| client.queue_command(&command.args));
        let mut read = || match client.read_reply()? {
            Reply::Error(text) if is_permanent_error_reply(&text) => Ok(Err(format!(
                "it is back, but its rules cannot write their missed buckets: {}",
                String::from_utf8_lossy(&text)
            ))),
            reply => parse_integer(&reply).map(|count| Ok(count.unsigned_abs())),
        };
        commands.iter().map(|(key, _)| Ok((*key, read()?))).collect()
    })
}
