//! XGROUP, XACK and XPENDING.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_rdb::StreamId;
use dstore_resp::{CommandId, Reply, help, wrong_subcommand};

use super::commands::parse_count;
use super::groups::{Group, Pending};
use super::ids::{MIN, parse, parse_all, parse_any, parse_end, parse_start};
use super::{Stream, count_of, id_of};
use crate::eval::arguments::OptionValues;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// An error that quotes the client's arguments.
pub(super) fn said(parts: &[&[u8]]) -> Stop {
    Stop::Reply(Reply::Error(Bytes::from(parts.concat())))
}

/// The error for a missing group.
pub(super) fn no_such_group(key: &[u8], group: &[u8]) -> Stop {
    said(&[b"NOGROUP No such consumer group '", group, b"' for key name '", key, b"'"])
}

/// The error if either the key or the group is missing.
pub(super) fn no_key_or_group(key: &[u8], group: &[u8]) -> Stop {
    said(&[b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'"])
}

/// Parses the options of XGROUP CREATE and SETID: MKSTREAM, and the number of entries that the group has read.
fn parse_options(command: Command<'_>, creates: bool) -> Result<(bool, Option<u64>), Stop> {
    let (mut makes_stream, mut read) = (false, None);
    let mut rest = ArgumentReader::new(&command.args[5..]);
    while let Some(option) = rest.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"MKSTREAM" if creates => makes_stream = true,
            b"ENTRIESREAD" if rest.has_more() => {
                read = match rest.integer()? {
                    -1 => None,
                    ..0 => return Err(Stop::error("ERR value for ENTRIESREAD must be positive or -1")),
                    number => Some(number.cast_unsigned()),
                };
            }
            _ => return Err(Stop::Reply(wrong_subcommand(command.args))),
        }
    }
    Ok((makes_stream, read))
}

/// The stream for an XGROUP subcommand.
fn open_existing<'a>(evaluation: &Evaluation<'a>, key: &Bytes) -> Result<Stream<'a>, Stop> {
    Stream::read(evaluation, key)?.ok_or_else(|| {
        Stop::error(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
             option to create an empty stream automatically.",
        )
    })
}

/// The stream and group for an XGROUP subcommand.
fn open_group<'a>(evaluation: &Evaluation<'a>, args: &[Bytes]) -> Result<(Stream<'a>, Group), Stop> {
    let stream = open_existing(evaluation, &args[2])?;
    let group = stream.group(&args[3])?.ok_or_else(|| no_such_group(&args[2], &args[3]))?;
    Ok((stream, group))
}

/// `XGROUP CREATE key group id | $ [MKSTREAM] [ENTRIESREAD n]`
pub(crate) fn xgroup_create(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (makes_stream, read) = parse_options(command, true)?;
    let key = &command.args[2];
    let mut stream = if makes_stream { Stream::open(evaluation, key)? } else { open_existing(evaluation, key)? };
    if command.args.len() > 8 {
        return Err(Stop::Reply(wrong_subcommand(command.args)));
    }
    let last_id = match &command.args[4][..] {
        b"$" => stream.totals.last_id,
        id => parse(id, 0)?,
    };
    if stream.group(&command.args[3])?.is_some() {
        return Err(Stop::error("BUSYGROUP Consumer Group name already exists"));
    }
    let read = read.map(|read| read.min(stream.totals.added));
    stream.set_up(evaluation)?;
    let records = stream.records_mut(evaluation);
    Group::new(&command.args[3], evaluation.next_version(), last_id, read).put(records)?;
    stream.store_records(evaluation)?;
    Ok(Reply::OK)
}

/// `XGROUP SETID key group id | $ [ENTRIESREAD n]`
pub(crate) fn xgroup_setid(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (_, read) = parse_options(command, false)?;
    let (mut stream, mut group) = open_group(evaluation, command.args)?;
    if command.args.len() > 7 {
        return Err(Stop::Reply(wrong_subcommand(command.args)));
    }
    group.last_id = match &command.args[4][..] {
        b"$" => stream.totals.last_id,
        id => parse_any(id, 0)?,
    };
    group.read = read.map(|read| read.min(stream.totals.added));
    group.put(stream.of_groups())?;
    stream.store_groups(evaluation);
    Ok(Reply::OK)
}

/// `XGROUP DESTROY key group`
pub(crate) fn xgroup_destroy(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut stream = open_existing(evaluation, &command.args[2])?;
    let Some(group) = stream.group(&command.args[3])? else { return Ok(Reply::Integer(0)) };
    if stream.is_bulk(group.pending + group.consumers) {
        group.remove_in_bulk(stream.of_groups());
    } else {
        group.remove(stream.of_groups())?;
    }
    // Clients that wait for this group must get an error.
    stream.store_unchanged(evaluation)?;
    Ok(Reply::Integer(1))
}

/// `XGROUP CREATECONSUMER key group consumer`
pub(crate) fn xgroup_createconsumer(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut stream, mut group) = open_group(evaluation, command.args)?;
    let name = &command.args[4];
    if group.consumer(stream.of_groups(), name)?.is_some() {
        return Ok(Reply::Integer(0));
    }
    let (number, now_ms) = (evaluation.next_version(), evaluation.date_ms().cast_signed());
    group.add_consumer(stream.of_groups(), name, number, now_ms);
    group.put(stream.of_groups())?;
    stream.store_groups(evaluation);
    Ok(Reply::Integer(1))
}

/// `XGROUP DELCONSUMER key group consumer`
pub(crate) fn xgroup_delconsumer(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut stream, mut group) = open_group(evaluation, command.args)?;
    let Some(consumer) = group.consumer(stream.of_groups(), &command.args[4])? else { return Ok(Reply::Integer(0)) };
    let is_bulk = stream.is_bulk(consumer.pending);
    group.remove_consumer(stream.of_groups(), &consumer, is_bulk)?;
    group.put(stream.of_groups())?;
    if is_bulk {
        stream.store_unchanged(evaluation)?;
    } else {
        stream.store_groups(evaluation);
    }
    Ok(count_of(consumer.pending))
}

/// `XGROUP HELP`
pub(crate) fn xgroup_help(_: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    Ok(help(CommandId::XGroup))
}

/// `XACK key group id [id ...]`
pub(crate) fn xack(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(mut stream) = Stream::read(evaluation, &command.args[1])? else { return Ok(Reply::Integer(0)) };
    let Some(group) = stream.group(&command.args[2])? else { return Ok(Reply::Integer(0)) };
    let acknowledged = group.acknowledge(stream.of_groups(), &parse_all(&command.args[3..])?)?;
    stream.store_groups(evaluation);
    Ok(count_of(acknowledged.len() as u64))
}

/// The pending entries that XPENDING lists.
struct Wanted<'a> {
    from: StreamId,
    to: StreamId,
    count: u64,
    idle_ms: i64,
    consumer: Option<&'a Bytes>,
}

impl Wanted<'_> {
    fn parse(args: &[Bytes]) -> Result<Wanted<'_>, Stop> {
        let syntax = || Stop::error(errors::SYNTAX);
        if !(6..=9).contains(&args.len()) {
            return Err(syntax());
        }
        let (mut idle_ms, mut rest) = (0, &args[3..]);
        if args[3].eq_ignore_ascii_case(b"IDLE") {
            idle_ms = parse_i64(&args[4]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
            rest = &args[5..];
        }
        let [from, to, count, consumer @ ..] = rest else { return Err(syntax()) };
        let count = parse_count(count)?;
        Ok(Wanted { from: parse_start(from)?, to: parse_end(to)?, count, idle_ms, consumer: consumer.first() })
    }
}

/// `XPENDING key group [[IDLE ms] start end count [consumer]]`
pub(crate) fn xpending(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let wanted = if command.args.len() == 3 { None } else { Some(Wanted::parse(command.args)?) };
    let (key, name) = (&command.args[1], &command.args[2]);
    let missing = || no_key_or_group(key, name);
    let stream = Stream::read(evaluation, key)?.ok_or_else(missing)?;
    let group = stream.group(name)?.ok_or_else(missing)?;
    match wanted {
        Some(wanted) => list_pending(evaluation, &stream, &group, &wanted),
        None => sum_up(&stream, &group),
    }
}

/// The summary of XPENDING: total, first and last id, and the number per consumer.
fn sum_up(stream: &Stream<'_>, group: &Group) -> Result<Reply, Stop> {
    let records = stream.records()?;
    let Some((first, last)) = group.edges(records)? else {
        return Ok(Reply::Array(vec![Reply::Integer(0), Reply::Null, Reply::Null, Reply::NullArray]));
    };
    let consumers = group.all_consumers(records)?.into_iter().filter(|consumer| consumer.pending > 0);
    let consumers = consumers.map(|consumer| {
        Reply::Array(vec![Reply::Bulk(consumer.name), Reply::Bulk(consumer.pending.to_string().into())])
    });
    Ok(Reply::Array(vec![count_of(group.pending), id_of(first), id_of(last), Reply::Array(consumers.collect())]))
}

fn list_pending(
    evaluation: &Evaluation<'_>,
    stream: &Stream<'_>,
    group: &Group,
    wanted: &Wanted<'_>,
) -> Result<Reply, Stop> {
    let (now_ms, mut room) = (evaluation.date_ms().cast_signed(), ReplyRoom::new(evaluation));
    let records = stream.records()?;
    let mut found = Vec::new();
    let mut visit = |id: StreamId, pending: Pending| {
        if found.len() as u64 == wanted.count {
            return Ok(ControlFlow::Break(()));
        }
        if pending.is_idle(now_ms, wanted.idle_ms) {
            let idle_ms = if pending.is_released() { -1 } else { now_ms.saturating_sub(pending.delivered_ms).max(0) };
            room.take(pending.consumer_name.len())?;
            let numbers = [Reply::Integer(idle_ms), count_of(pending.deliveries)];
            found.push(Reply::Array([vec![id_of(id), Reply::Bulk(pending.consumer_name)], numbers.to_vec()].concat()));
        }
        Ok(ControlFlow::Continue(()))
    };
    let Some(name) = wanted.consumer else {
        group.each_pending(records, (wanted.from, wanted.to), &mut visit)?;
        return Ok(Reply::Array(found));
    };
    if let Some(consumer) = group.consumer(records, name)? {
        // With a minimum idle time, any number of entries may have to be visited.
        let count = if wanted.idle_ms == 0 { usize::try_from(wanted.count).unwrap_or(usize::MAX) } else { usize::MAX };
        for id in group.held_by(records, &consumer, wanted.from.max(MIN), count)? {
            let pending = if id > wanted.to { None } else { group.pending_at(records, id)? };
            let Some(pending) = pending else { break };
            if visit(id, pending)?.is_break() {
                break;
            }
        }
    }
    Ok(Reply::Array(found))
}
