//! The reads that select series by their labels: TS.QUERYINDEX, TS.MGET, TS.MRANGE and TS.MREVRANGE.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_rdb::{Aggregator, Sample};
use dstore_resp::Reply;
use dstore_storage::Direction;

use super::arguments::{Keywords, OrError, arity_error, is};
use super::query::RangeQuery;
use super::read::{last_row, rows};
use super::replies::{RowWriter, Rows};
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::time_series::aggregate::Accumulator;
use crate::types::time_series::labels::{Filter, Labels};
use crate::types::time_series::{Series, index};

const NO_PERMISSION: &str =
    "NOPERM TSDB: current user doesn't have read permission to one or more keys that match the specified filter";

/// The words that end the names behind SELECTED_LABELS.
const KEYWORDS: [&str; 10] = [
    "WITHLABELS",
    "AGGREGATION",
    "LIMIT",
    "GROUPBY",
    "REDUCE",
    "FILTER",
    "FILTER_BY_VALUE",
    "FILTER_BY_TS",
    "COUNT",
    "ALIGN",
];
const SELECTED_LABELS_MAX: usize = 50;

/// `TS.QUERYINDEX expression ...`. It leaves out the series that the user may not read.
pub(crate) fn keys(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut names, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
    let (user, db) = (evaluation.context.restricted_user(), evaluation.context.db);
    index::each_match(evaluation, &Filter::parse(&command.args[1..])?, |series, _| {
        if user.as_ref().is_none_or(|user| user.may_read_key(command.spec, command.args, db, &series.name)) {
            room.take(series.name.len())?;
            names.push(Reply::Bulk(series.name));
        }
        Ok(())
    })?;
    Ok(Reply::Set(names))
}

/// `TS.MGET [LATEST] [WITHLABELS | SELECTED_LABELS name ...] FILTER expression ...`
pub(crate) fn get(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let keywords = Keywords(&command.args[1..]);
    let expressions = keywords.behind("FILTER").ok_or_else(|| arity_error(command))?;
    let (shown, is_latest) = (ShownLabels::parse(keywords)?, keywords.has("LATEST"));
    let (mut writer, mut entries) = (RowWriter::new(evaluation), Vec::new());
    each_readable(evaluation, command, &Filter::parse(expressions)?, |series, labels| {
        let row = last_row(evaluation, &series, is_latest, &mut writer)?;
        entries.push((series.name.clone(), vec![shown.reply(&series.name, labels, &mut writer.room)?, row]));
        Ok(())
    })?;
    Ok(writer.by_name(entries))
}

/// `TS.MRANGE from to [option ...] FILTER expression ... [GROUPBY label REDUCE reducer]` and TS.MREVRANGE
pub(crate) fn range(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (query, keywords) = (RangeQuery::parse(command, &command.args[1..])?, Keywords(&command.args[3..]));
    let filter_at = keywords.position("FILTER").or_error("ERR TSDB: missing FILTER argument")?;
    let shown = ShownLabels::parse(keywords)?;
    let expressions = keywords.0.get(filter_at + 1..keywords.position("GROUPBY").unwrap_or(keywords.0.len()));
    let expressions = expressions.or_error("ERR TSDB: GROUPBY should always come after filter")?;
    if expressions.is_empty() {
        return Err(Stop::error("ERR TSDB: missing labels for filter argument"));
    }
    let (filter, mut writer) = (Filter::parse(expressions)?, RowWriter::new(evaluation));
    let aggregators = query.aggregation.as_ref().map_or(&[][..], |aggregation| &aggregation.aggregators);
    if let Some(rest) = keywords.behind("GROUPBY") {
        let mut groups = Groups::parse(command, rest, aggregators)?;
        each_readable(evaluation, command, &filter, |series, labels| groups.add(evaluation, &series, &labels, &query))?;
        return groups.into_reply(&query, &shown, writer);
    }
    let mut entries = Vec::new();
    each_readable(evaluation, command, &filter, |series, labels| {
        let mut parts = vec![shown.reply(&series.name, labels, &mut writer.room)?];
        let names = aggregators.iter().map(|aggregator| aggregator.name().into());
        parts.extend(writer.is_resp3.then(|| listed("aggregators", names)));
        parts.push(rows(evaluation, &series, &query, &mut writer)?);
        entries.push((series.name, parts));
        Ok(())
    })?;
    Ok(writer.by_name(entries))
}

/// Visits the series that match a filter. Fails if the user may not read one of them.
fn each_readable<'a>(
    evaluation: &Evaluation<'a>,
    command: Command<'_>,
    filter: &Filter<'_>,
    mut visit: impl FnMut(Series<'a>, Labels) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let (user, db) = (evaluation.context.restricted_user(), evaluation.context.db);
    index::each_match(evaluation, filter, |series, labels| {
        if user.as_ref().is_some_and(|user| !user.may_read_key(command.spec, command.args, db, &series.name)) {
            return Err(Stop::error(NO_PERMISSION));
        }
        visit(series, labels)
    })
}

/// A map with one list of names.
fn listed(title: &'static str, names: impl Iterator<Item = Bytes>) -> Reply {
    Reply::Map(vec![(Reply::bulk_static(title), Reply::Array(names.map(Reply::Bulk).collect()))])
}

/// The labels that a reply has of each series.
enum ShownLabels<'r> {
    All,
    Named(&'r [Bytes]),
}

impl<'r> ShownLabels<'r> {
    fn parse(keywords: Keywords<'r>) -> Result<ShownLabels<'r>, Stop> {
        let rest = match (keywords.has("WITHLABELS"), keywords.behind("SELECTED_LABELS")) {
            (true, Some(_)) => {
                return Err(Stop::error("ERR TSDB: cannot accept WITHLABELS and SELECT_LABELS together"));
            }
            (true, None) => return Ok(ShownLabels::All),
            (false, None) => return Ok(ShownLabels::Named(&[])),
            (false, Some(rest)) => rest,
        };
        match rest.iter().take_while(|name| !KEYWORDS.iter().any(|keyword| is(name, keyword))).count() {
            0 => Err(Stop::error("ERR TSDB: SELECT_LABELS should have at least 1 parameter")),
            count @ ..=SELECTED_LABELS_MAX => Ok(ShownLabels::Named(&rest[..count])),
            _ => Err(Stop::error("ERR TSDB: reached max size for SELECT_LABELS")),
        }
    }

    /// The labels of a series. They and its name take room.
    fn reply(&self, name: &[u8], labels: Labels, room: &mut ReplyRoom<'_>) -> Result<Reply, Stop> {
        let labelled =
            |name: &Bytes| (Reply::Bulk(name.clone()), labels.get(name).cloned().map_or(Reply::Null, Reply::Bulk));
        let reply = match self {
            ShownLabels::Named(names) => Reply::Named(names.iter().map(labelled).collect()),
            ShownLabels::All => labels.into_reply(),
        };
        room.take(name.len() + reply.bytes_len()).map(|()| reply)
    }
}

/// The series with the same value of a label, reduced to one.
#[derive(Default)]
struct Group {
    sources: Vec<Bytes>,
    rows: BTreeMap<u64, Accumulator>,
}

/// The groups of GROUPBY, by the value of the label.
struct Groups<'r> {
    label: &'r Bytes,
    reducer: Aggregator,
    groups: BTreeMap<Bytes, Group>,
    bytes: usize,
}

impl<'r> Groups<'r> {
    fn parse(command: Command<'_>, rest: &'r [Bytes], aggregators: &[Aggregator]) -> Result<Groups<'r>, Stop> {
        let (label, reducer) = match rest {
            [label, keyword, reducer] if is(keyword, "REDUCE") => (label, Aggregator::named(reducer)),
            _ => return Err(arity_error(command)),
        };
        let reducer = reducer.filter(|it| !matches!(it, Aggregator::First | Aggregator::Last | Aggregator::Twa));
        let reducer = reducer.or_error("ERR TSDB: Invalid reducer type")?;
        if aggregators.len() > 1 {
            return Err(Stop::error("ERR TSDB: GROUPBY is not allowed when multiple aggregators are specified"));
        }
        Ok(Groups { label, reducer, groups: BTreeMap::new(), bytes: 0 })
    }

    fn add<'a>(
        &mut self,
        evaluation: &Evaluation<'a>,
        series: &Series<'a>,
        labels: &Labels,
        query: &RangeQuery,
    ) -> Result<(), Stop> {
        let Some(value) = labels.get(self.label) else { return Ok(()) };
        let group = self.groups.entry(value.clone()).or_default();
        group.sources.push(series.name.clone());
        self.bytes += series.name.len() + labels.bytes_len();
        query.each_row(evaluation, series, |time_ms, values| {
            let accumulator = group.rows.entry(time_ms).or_insert_with(|| {
                self.bytes += 2 * size_of::<Accumulator>();
                Accumulator::new(self.reducer)
            });
            accumulator.add(Sample { time_ms, value: values[0] }, time_ms, None);
            if self.bytes > evaluation.context.limits.reply_bytes_max {
                return Err(Stop::from(OwnError::ReplySize));
            }
            Ok(evaluation.context.meter.hold(self.bytes)?)
        })
    }

    fn into_reply(self, query: &RangeQuery, shown: &ShownLabels<'_>, mut writer: RowWriter<'_>) -> Result<Reply, Stop> {
        let (reducer, mut entries) = (Bytes::from(self.reducer.name()), Vec::new());
        for (value, Group { sources, rows }) in self.groups {
            let name = Bytes::from([&self.label[..], &value].join(&b'='));
            let mut labels = Labels(vec![(self.label.clone(), value)]);
            if !(writer.is_resp3 && matches!(shown, ShownLabels::All)) {
                labels.0.extend([
                    ("__reducer__".into(), reducer.clone()),
                    ("__source__".into(), sources.join(&b',').into()),
                ]);
            }
            let mut parts = vec![shown.reply(&name, labels, &mut writer.room)?];
            if writer.is_resp3 {
                parts.extend([
                    listed("reducers", [reducer.clone()].into_iter()),
                    listed("sources", sources.into_iter()),
                ]);
            }
            let mut rows = rows.into_iter();
            let ordered = std::iter::from_fn(|| match query.direction {
                Direction::Forward => rows.next(),
                Direction::Backward => rows.next_back(),
            });
            let mut reduced = Rows::default();
            for (time_ms, accumulator) in ordered.take(query.count) {
                let is_unknown = accumulator.aggregator == Aggregator::Sum && accumulator.is_empty();
                writer.push(
                    &mut reduced,
                    time_ms,
                    &[if is_unknown { f64::NAN } else { accumulator.finish(time_ms, None) }],
                )?;
            }
            parts.push(writer.finish(reduced)?);
            entries.push((name, parts));
        }
        Ok(writer.by_name(entries))
    }
}
