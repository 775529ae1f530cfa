//! TS.CREATERULE and TS.DELETERULE.

use dstore_rdb::{CompactionRule, PartialAggregate};
use dstore_resp::Reply;

use super::arguments::{Keywords, OrError, arity_error, parse_aggregation, parse_natural};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::time_series::Series;

/// `TS.CREATERULE source destination AGGREGATION aggregator duration [alignment]`
pub(crate) fn create(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let rest = Keywords(&command.args[3..]).behind("AGGREGATION").filter(|_| command.args.len() <= 7);
    let rest = rest.ok_or_else(|| arity_error(command))?;
    let (aggregators, bucket_ms) = parse_aggregation(rest)?;
    let alignment_ms = rest.get(2).map_or(Some(0), |text| parse_natural(text));
    let alignment_ms = alignment_ms.or_error("ERR TSDB: Couldn't parse alignTimestamp")?;
    let [aggregator] = aggregators[..] else {
        return Err(Stop::error("ERR TSDB: CREATERULE requires exactly one aggregation type"));
    };
    if command.args[1] == command.args[2] {
        return Err(Stop::error("ERR TSDB: the source key and destination key should be different"));
    }
    let mut source = Series::existing(evaluation, &command.args[1])?;
    source.drop_broken_links(evaluation)?;
    if source.header.source.is_some() {
        return Err(Stop::error("ERR TSDB: the source key already has a source rule"));
    }
    let mut target = Series::existing(evaluation, &command.args[2])?;
    target.drop_broken_links(evaluation)?;
    if !target.header.rules.is_empty() {
        return Err(Stop::error("ERR TSDB: the destination key already has a dst rule"));
    }
    if target.header.source.replace(source.name.to_vec()).is_some() {
        return Err(Stop::error("ERR TSDB: the destination key already has a src rule"));
    }
    let (destination, open_bucket_ms, partial) = (target.name.to_vec(), None, PartialAggregate::default());
    let rule = CompactionRule { destination, aggregator, bucket_ms, alignment_ms, open_bucket_ms, partial };
    source.header.rules.push(rule);
    source.header.check_size()?;
    store_both(evaluation, [(source, "ts.createrule:src"), (target, "ts.createrule:dest")])
}

/// `TS.DELETERULE source destination`
pub(crate) fn delete(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut source = Series::existing(evaluation, &command.args[1])?;
    let target = Series::find(evaluation, &command.args[2])?;
    let target = target.filter(|target| target.name != source.name && source.rule_for(target).is_some());
    let mut target = target.or_error("ERR TSDB: compaction rule does not exist")?;
    source.header.rules.retain(|rule| rule.destination != target.name);
    target.header.source = None;
    store_both(evaluation, [(source, "ts.deleterule:src"), (target, "ts.deleterule:dest")])
}

fn store_both(evaluation: &mut Evaluation<'_>, both: [(Series<'_>, &'static str); 2]) -> Result<Reply, Stop> {
    for (series, event) in both {
        series.tell(evaluation, event);
        Series { is_changed: true, ..series }.store(evaluation)?;
    }
    Ok(Reply::OK)
}
