//! What an undo needs for time series alone: the old definition of one, and the last step, in which rules write their missed buckets.

use anyhow::Context as _;
use dstore_rdb::TimeSeriesValue;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_array, parse_integer, parse_string};
use dstore_resp_client::{Connection, has_error_code, is_permanent_error_reply};
use dstore_transfer::command::Key;
use dstore_transfer::pages::PageSource as _;
use dstore_transfer::types::time_series::{SeriesReader, reader_of_backup};

use super::UndoSource;

/// A backed-up time series without its samples.
pub(super) struct OldSeries {
    pub(super) definition: TimeSeriesValue,
    /// The time after its last sample, as the argument `end` of KV.TSMERGE and KV.TSBACKFILL.
    pub(super) end: Vec<u8>,
}

impl OldSeries {
    pub(super) fn read(source: &dyn UndoSource, key: &Key) -> anyhow::Result<OldSeries> {
        let mut read = reader_of_backup(source);
        let last_ms = parse_array(&read(&key.build_command("TS.GET", &[]))?)?.first().map(parse_integer).transpose()?;
        let definition = SeriesReader::new(read, key).definition()?.context("the old series is missing")?;
        Ok(OldSeries { definition, end: last_ms.map_or(0, |ms| ms.saturating_add(1)).to_string().into() })
    }
}

/// Whether a series has another retention or duplicate policy now than in the backup.
pub(super) fn has_other_options(cluster: &mut Connection, source: &dyn UndoSource, key: &Key) -> anyhow::Result<bool> {
    let old = OldSeries::read(source, key)?.definition.options;
    let payload = match cluster.call(&key.build_command("KV.TSDUMP", &[])) {
        // The key may be gone again, or have another type.
        Ok(Reply::Null) => return Ok(false),
        Err(error) if has_error_code(&error, "WRONGTYPE") => return Ok(false),
        reply => parse_string(&reply?)?,
    };
    let new = TimeSeriesValue::decode(&payload, usize::MAX)?.options;
    Ok((old.retention_ms, old.duplicate_policy) != (new.retention_ms, new.duplicate_policy))
}

/// For each series with rules: the number of buckets that they have written, or why the cluster refuses that.
pub(crate) type Backfills<'k> = Vec<(&'k Key, Result<u64, String>)>;

/// Sends KV.TSBACKFILL for those of these series of one database that had rules.
pub(super) fn backfill_rules<'k>(
    cluster: &mut Connection,
    source: &dyn UndoSource,
    series: &'k [Key],
) -> anyhow::Result<Backfills<'k>> {
    let mut commands = Vec::new();
    for key in series {
        let OldSeries { definition, end } = OldSeries::read(source, key)?;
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
