//! XINFO: information about a stream, its groups and their consumers.

use std::ops::ControlFlow;

use dstore_rdb::StreamId;
use dstore_resp::{CommandId, Reply, help, wrong_subcommand};

use super::commands::parse_count;
use super::group_commands::no_such_group;
use super::groups::{Consumer, Group};
use super::ids::{MAX, MIN};
use super::{Stream, count_of, id_of};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::stop::Stop;

/// Default COUNT of XINFO STREAM FULL.
const COUNT_USUAL: u64 = 10;

fn open<'a>(evaluation: &Evaluation<'a>, command: Command<'_>) -> Result<Stream<'a>, Stop> {
    Stream::read(evaluation, &command.args[2])?.ok_or_else(|| Stop::error(errors::NO_SUCH_KEY))
}

fn map(fields: Vec<(&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk_static(name), value)).collect())
}

fn maybe(number: Option<i64>) -> Reply {
    number.map_or(Reply::Null, Reply::Integer)
}

/// `XINFO STREAM key [FULL [COUNT n]]`
pub(crate) fn xinfo_stream(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let stream = open(evaluation, command)?;
    let full = match &command.args[3..] {
        [] => None,
        [full] if full.eq_ignore_ascii_case(b"FULL") => Some(COUNT_USUAL),
        [full, word, count] if full.eq_ignore_ascii_case(b"FULL") && word.eq_ignore_ascii_case(b"COUNT") => {
            Some(if count.starts_with(b"-") { parse_count(count).map(|_| COUNT_USUAL)? } else { parse_count(count)? })
        }
        _ => return Err(Stop::Reply(wrong_subcommand(command.args))),
    };
    let mut room = ReplyRoom::new(evaluation);
    let totals = stream.totals;
    let mut fields = vec![
        ("length", count_of(totals.entries)),
        ("radix-tree-keys", count_of(stream.nodes())),
        // There is no radix tree here: report one node per key, and the root.
        ("radix-tree-nodes", count_of(stream.nodes() + 1)),
        ("last-generated-id", id_of(totals.last_id)),
        ("max-deleted-entry-id", id_of(totals.deleted_id)),
        ("entries-added", count_of(totals.added)),
        ("recorded-first-entry-id", id_of(totals.first_id)),
    ];
    let counts = stream.producers(evaluation)?.describe(stream.records.as_ref())?;
    fields.extend(counts.map(|(name, count)| (name, count_of(count))));
    let groups = stream.all_groups()?;
    if let Some(count) = full {
        fields.push(("entries", Reply::Array(stream.entries((MIN, MAX), false, count, &mut room)?)));
        let groups = groups.iter().map(|group| describe_fully(&stream, group, count, &mut room));
        fields.push(("groups", Reply::Array(groups.collect::<Result<_, _>>()?)));
        return Ok(map(fields));
    }
    fields.push(("groups", count_of(groups.len() as u64)));
    for (name, reverse) in [("first-entry", false), ("last-entry", true)] {
        let entry = stream.entries((MIN, MAX), reverse, 1, &mut room)?.pop();
        fields.push((name, entry.unwrap_or(Reply::Null)));
    }
    Ok(map(fields))
}

fn describe_fully(stream: &Stream<'_>, group: &Group, count: u64, room: &mut ReplyRoom<'_>) -> Result<Reply, Stop> {
    let records = stream.records()?;
    let mut pending = Vec::new();
    group.each_pending(records, (MIN, MAX), &mut |id, entry| {
        room.take(entry.consumer_name.len())?;
        let name = Reply::Bulk(entry.consumer_name);
        let times = [Reply::Integer(entry.delivered_ms), count_of(entry.deliveries)];
        pending.push(Reply::Array([vec![id_of(id), name], times.to_vec()].concat()));
        Ok(if pending.len() as u64 == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    let consumers = group.all_consumers(records)?;
    let consumers = consumers.iter().map(|consumer| describe_consumer(stream, group, consumer, count, room));
    Ok(map(vec![
        ("name", Reply::Bulk(group.name.clone())),
        ("last-delivered-id", id_of(group.last_id)),
        ("entries-read", maybe(group.read.map(u64::cast_signed))),
        ("lag", maybe(group.lag(&stream.totals))),
        ("pel-count", count_of(group.pending)),
        ("nacked-count", count_of(group.released())),
        ("pending", Reply::Array(pending)),
        ("consumers", Reply::Array(consumers.collect::<Result<_, _>>()?)),
    ]))
}

fn describe_consumer(
    stream: &Stream<'_>,
    group: &Group,
    consumer: &Consumer,
    count: u64,
    room: &mut ReplyRoom<'_>,
) -> Result<Reply, Stop> {
    let records = stream.records()?;
    let count = if count == 0 { usize::MAX } else { usize::try_from(count).unwrap_or(usize::MAX) };
    let held = group.held_by(records, consumer, MIN, count)?;
    let pending = held.into_iter().map(|id: StreamId| {
        room.take(0)?;
        let entry = group.pending_at(records, id)?;
        let (delivered_ms, deliveries) = entry.map_or((0, 0), |entry| (entry.delivered_ms, entry.deliveries));
        Ok(Reply::Array(vec![id_of(id), Reply::Integer(delivered_ms), count_of(deliveries)]))
    });
    let pending = pending.collect::<Result<_, Stop>>()?;
    Ok(map(vec![
        ("name", Reply::Bulk(consumer.name.clone())),
        ("seen-time", Reply::Integer(consumer.seen_ms)),
        ("active-time", Reply::Integer(consumer.active_ms)),
        ("pel-count", count_of(consumer.pending)),
        ("pending", Reply::Array(pending)),
    ]))
}

/// `XINFO GROUPS key`
pub(crate) fn xinfo_groups(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let stream = open(evaluation, command)?;
    let groups = stream.all_groups()?.into_iter().map(|group| {
        map(vec![
            ("name", Reply::Bulk(group.name.clone())),
            ("consumers", count_of(group.consumers)),
            ("pending", count_of(group.pending)),
            ("last-delivered-id", id_of(group.last_id)),
            ("entries-read", maybe(group.read.map(u64::cast_signed))),
            ("lag", maybe(group.lag(&stream.totals))),
        ])
    });
    Ok(Reply::Array(groups.collect()))
}

/// `XINFO CONSUMERS key group`
pub(crate) fn xinfo_consumers(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let stream = open(evaluation, command)?;
    let group = stream.group(&command.args[3])?.ok_or_else(|| no_such_group(&command.args[2], &command.args[3]))?;
    let now_ms = evaluation.date_ms().cast_signed();
    let consumers = group.all_consumers(stream.records()?)?.into_iter().map(|consumer| {
        let inactive_ms = if consumer.active_ms < 0 { -1 } else { now_ms.saturating_sub(consumer.active_ms) };
        map(vec![
            ("name", Reply::Bulk(consumer.name)),
            ("pending", count_of(consumer.pending)),
            ("idle", Reply::Integer(now_ms.saturating_sub(consumer.seen_ms).max(0))),
            ("inactive", Reply::Integer(inactive_ms)),
        ])
    });
    Ok(Reply::Array(consumers.collect()))
}

/// `XINFO HELP`
pub(crate) fn xinfo_help(_: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    Ok(help(CommandId::XInfo))
}
