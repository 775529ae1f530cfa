//! XCLAIM and XAUTOCLAIM: move pending entries from one consumer to another.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_rdb::StreamId;
use dstore_resp::Reply;

use super::commands::reply_of;
use super::group_commands::{no_key_or_group, said};
use super::groups::{Consumer, Group, Pending};
use super::ids::{MAX, MIN, parse, parse_start};
use super::{Stream, id_of};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// XAUTOCLAIM visits up to this many pending entries per entry that it may claim.
const ATTEMPTS_EACH: u64 = 10;
/// Default COUNT of XAUTOCLAIM.
const COUNT_USUAL: u64 = 100;
const COUNT_MAX: i64 = i64::MAX / 16;

/// The group that entries are claimed in, and the claiming consumer.
struct Claim<'a> {
    stream: Stream<'a>,
    group: Group,
    consumer: Consumer,
    now_ms: i64,
}

impl<'a> Claim<'a> {
    fn begin(
        evaluation: &mut Evaluation<'a>,
        mut stream: Stream<'a>,
        mut group: Group,
        name: &Bytes,
    ) -> Result<Claim<'a>, Stop> {
        let now_ms = evaluation.date_ms().cast_signed();
        let consumer = stream.consumer(evaluation, &mut group, name)?;
        Ok(Claim { stream, group, consumer, now_ms })
    }

    /// The entry as a reply, or only its id; none if it was deleted.
    fn show(&self, id: StreamId, id_alone: bool, room: &mut ReplyRoom<'_>) -> Result<Option<Reply>, Stop> {
        self.stream.entry(id, |entry| if id_alone { Ok(id_of(id)) } else { reply_of(entry, room) })
    }

    /// Removes a deleted entry from the pending ones.
    fn forget(&mut self, id: StreamId, was: &Pending) -> Result<(), Stop> {
        self.group.settle(self.stream.of_groups(), id, was, Some(&mut self.consumer))
    }

    fn take(&mut self, id: StreamId, was: Option<&Pending>, delivered: (i64, u64)) -> Result<(), Stop> {
        self.consumer.active_ms = self.now_ms;
        self.group.deliver(self.stream.of_groups(), &mut self.consumer, id, was, delivered)
    }

    fn end(mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        self.group.put_consumer(self.stream.of_groups(), &self.consumer);
        self.group.put(self.stream.of_groups())?;
        self.stream.store_groups(evaluation);
        Ok(())
    }
}

/// A claim with JUSTID is no delivery.
fn deliveries_after(pending: &Pending, id_alone: bool) -> u64 {
    if id_alone { pending.deliveries } else { pending.next_deliveries() }
}

fn number(text: &[u8], error: &'static str) -> Result<i64, Stop> {
    parse_i64(text).ok_or_else(|| Stop::error(error))
}

/// The options after the ids of XCLAIM.
#[derive(Debug, Default)]
struct Options {
    /// The delivery time to record.
    delivered_ms: Option<i64>,
    deliveries: Option<u64>,
    forces: bool,
    id_alone: bool,
    last_id: StreamId,
}

impl Options {
    fn parse(args: &[Bytes], now_ms: i64) -> Result<Options, Stop> {
        let mut options = Options::default();
        let mut rest = ArgumentReader::new(args);
        while let Some(option) = rest.next() {
            let more = rest.peek();
            match (option.to_ascii_uppercase().as_slice(), more) {
                (b"FORCE", _) => options.forces = true,
                (b"JUSTID", _) => options.id_alone = true,
                (b"IDLE", Some(idle)) => {
                    let idle_ms = number(idle, "ERR Invalid IDLE option argument for XCLAIM")?;
                    options.delivered_ms = Some(now_ms.wrapping_sub(idle_ms));
                }
                (b"TIME", Some(time)) => {
                    options.delivered_ms = Some(number(time, "ERR Invalid TIME option argument for XCLAIM")?);
                }
                (b"RETRYCOUNT", Some(count)) => {
                    let count = number(count, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                    options.deliveries = u64::try_from(count).ok();
                }
                (b"LASTID", Some(id)) => options.last_id = parse(id, 0)?,
                _ => return Err(said(&[b"ERR Unrecognized XCLAIM option '", option, b"'"])),
            }
            if !matches!(option.to_ascii_uppercase().as_slice(), b"FORCE" | b"JUSTID") {
                rest.next();
            }
        }
        // Clients may use other clocks: ignore impossible times.
        options.delivered_ms = options.delivered_ms.filter(|ms| (0..=now_ms).contains(ms));
        Ok(options)
    }
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] [LASTID id]`
pub(crate) fn xclaim(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (key, name) = (&command.args[1], &command.args[2]);
    let missing = || no_key_or_group(key, name);
    let stream = Stream::read(evaluation, key)?.ok_or_else(missing)?;
    let mut group = stream.group(name)?.ok_or_else(missing)?;
    let idle_ms = number(&command.args[4], "ERR Invalid min-idle-time argument for XCLAIM")?;
    let ids: Vec<StreamId> = command.args[5..].iter().map_while(|id| parse(id, 0).ok()).collect();
    let options = Options::parse(&command.args[5 + ids.len()..], evaluation.date_ms().cast_signed())?;
    group.last_id = group.last_id.max(options.last_id);
    let mut claim = Claim::begin(evaluation, stream, group, &command.args[3])?;
    let mut room = ReplyRoom::new(evaluation);
    let mut claimed = Vec::new();
    for id in ids {
        let pending = claim.group.pending_at(claim.stream.of_groups(), id)?;
        let Some(reply) = claim.show(id, options.id_alone, &mut room)? else {
            if let Some(pending) = &pending {
                claim.forget(id, pending)?;
            }
            continue;
        };
        let deliveries = match &pending {
            Some(pending) if pending.is_idle(claim.now_ms, idle_ms) => deliveries_after(pending, options.id_alone),
            None if options.forces => 1 + u64::from(!options.id_alone),
            _ => continue,
        };
        let deliveries = options.deliveries.unwrap_or(deliveries);
        claim.take(id, pending.as_ref(), (options.delivered_ms.unwrap_or(claim.now_ms), deliveries))?;
        claimed.push(reply);
    }
    claim.end(evaluation)?;
    Ok(Reply::Array(claimed))
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT n] [JUSTID]`
pub(crate) fn xautoclaim(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    // A missing key has its event even if an argument is wrong.
    if evaluation.missed.is_some() {
        evaluation.read(&command.args[1])?;
    }
    let idle_ms = number(&command.args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = parse_start(&command.args[5])?;
    let (mut count, mut id_alone) = (COUNT_USUAL, false);
    let mut rest = ArgumentReader::new(&command.args[6..]);
    while let Some(option) = rest.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"JUSTID" => id_alone = true,
            b"COUNT" if rest.has_more() => {
                let given = rest.next().and_then(|given| parse_i64(given));
                let given = given.filter(|given| (1..=COUNT_MAX).contains(given));
                count = given.ok_or_else(|| Stop::error("ERR COUNT must be > 0"))?.cast_unsigned();
            }
            _ => return Err(Stop::error(errors::SYNTAX)),
        }
    }
    let (key, name) = (&command.args[1], &command.args[2]);
    let missing = || no_key_or_group(key, name);
    let stream = Stream::read(evaluation, key)?.ok_or_else(missing)?;
    let group = stream.group(name)?.ok_or_else(missing)?;
    let mut claim = Claim::begin(evaluation, stream, group, &command.args[3])?;

    let mut room = ReplyRoom::new(evaluation);
    // Ids with their entries as replies; an id without one was deleted.
    let (mut found, mut looked_at, mut next) = (Vec::new(), 0, MIN);
    claim.group.each_pending(claim.stream.records()?, (start, MAX), &mut |id, pending| {
        if found.len() as u64 == count || looked_at == count * ATTEMPTS_EACH {
            next = id;
            return Ok(ControlFlow::Break(()));
        }
        looked_at += 1;
        let is_idle = pending.is_idle(claim.now_ms, idle_ms);
        let reply = claim.show(id, id_alone || !is_idle, &mut room)?;
        if reply.is_none() || is_idle {
            found.push((id, pending, reply));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    for (id, pending, reply) in found {
        match reply {
            None => {
                claim.forget(id, &pending)?;
                deleted.push(id_of(id));
            }
            Some(reply) => {
                let deliveries = deliveries_after(&pending, id_alone);
                claim.take(id, Some(&pending), (claim.now_ms, deliveries))?;
                claimed.push(reply);
            }
        }
    }
    claim.end(evaluation)?;
    Ok(Reply::Array(vec![id_of(next), Reply::Array(claimed), Reply::Array(deleted)]))
}
