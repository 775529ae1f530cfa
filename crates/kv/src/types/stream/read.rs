//! XREAD and XREADGROUP, which may wait for new entries.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_rdb::StreamId;
use dstore_resp::{CommandId, Reply};

use super::commands::{parse_count, reply_of};
use super::group_commands::said;
use super::groups::{Consumer, Group};
use super::ids::{MAX, MIN, next, parse};
use super::{Stream, count_of, id_of};
use crate::eval::arguments::OptionValues;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// The last-seen time of a waiting consumer is updated at most this often, not at every evaluation.
const SEEN_AGAIN_MS: i64 = 1_000;

/// Redis refuses a timeout whose end does not fit into 63 bits. Dates have 41.
const TIMEOUT_MS_MAX: i64 = i64::MAX - (1 << 41);

/// A request of XREAD or XREADGROUP.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    pub(crate) keys: &'a [Bytes],
    /// The start id for each key.
    pub(crate) ids: &'a [Bytes],
    /// Maximum entries per stream; 0 for all.
    count: u64,
    /// How long to wait; [`Duration::MAX`] for no limit.
    pub(crate) block: Option<Duration>,
    /// The group and consumer.
    group: Option<(&'a Bytes, &'a Bytes)>,
    /// NOACK: delivered entries do not become pending.
    forgets: bool,
    /// CLAIM: pending entries that are idle for so long come before new ones.
    pub(crate) claim_idle_ms: Option<i64>,
}

/// Parses milliseconds; 0 means no limit.
fn parse_timeout(text: &[u8]) -> Result<Duration, Stop> {
    let ms = parse_i64(text).ok_or_else(|| Stop::error("ERR timeout is not an integer or out of range"))?;
    match u64::try_from(ms) {
        Err(_) => Err(Stop::error("ERR timeout is negative")),
        Ok(_) if ms > TIMEOUT_MS_MAX => Err(Stop::error("ERR timeout is out of range")),
        Ok(0) => Ok(Duration::MAX),
        Ok(ms) => Ok(Duration::from_millis(ms)),
    }
}

fn parse_idle(text: &[u8]) -> Result<i64, Stop> {
    match parse_i64(text) {
        Some(ms @ 0..) => Ok(ms),
        Some(_) => Err(Stop::error("ERR min-idle-time must be a positive integer")),
        None => Err(Stop::error("ERR min-idle-time is not an integer or out of range")),
    }
}

impl<'a> Request<'a> {
    /// Parses the arguments of either command.
    pub(crate) fn parse(id: CommandId, args: &'a [Bytes]) -> Result<Request<'a>, Stop> {
        let is_group = id == CommandId::XReadGroup;
        let mut request =
            Request { keys: &[], ids: &[], count: 0, block: None, group: None, forgets: false, claim_idle_ms: None };
        let mut rest = ArgumentReader::new(&args[1..]);
        while let Some(option) = rest.next() {
            let more = rest.rest();
            match (option.to_ascii_uppercase().as_slice(), more) {
                (b"BLOCK", [_, ..]) => request.block = Some(parse_timeout(rest.value()?)?),
                (b"COUNT", [_, ..]) => request.count = parse_count(rest.value()?)?,
                (b"GROUP", [_, _, ..]) if !is_group => return Err(of_groups_alone("GROUP")),
                (b"GROUP", [_, _, ..]) => request.group = Some((rest.value()?, rest.value()?)),
                (b"CLAIM", [_, ..]) if !is_group => return Err(of_groups_alone("CLAIM")),
                (b"CLAIM", [_, ..]) => request.claim_idle_ms = Some(parse_idle(rest.value()?)?),
                (b"NOACK", _) if !is_group => return Err(of_groups_alone("NOACK")),
                (b"NOACK", _) => request.forgets = true,
                (b"STREAMS", [_, ..]) => {
                    let (keys, ids) = more.split_at(more.len() / 2);
                    if keys.len() != ids.len() {
                        return Err(unbalanced(is_group));
                    }
                    request.keys = keys;
                    request.ids = ids;
                    break;
                }
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        if request.keys.is_empty() {
            return Err(Stop::error(errors::SYNTAX));
        }
        if is_group && request.group.is_none() {
            return Err(Stop::error("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(request)
    }
}

fn of_groups_alone(option: &str) -> Stop {
    Stop::Reply(Reply::error(format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    )))
}

fn unbalanced(is_group: bool) -> Stop {
    let (name, ids) = if is_group { ("xreadgroup", "ID or '>'") } else { ("xread", "ID, '+', or '$'") };
    Stop::Reply(Reply::error(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key an {ids} must be specified."
    )))
}

fn meaningless(sign: char) -> Stop {
    Stop::Reply(Reply::error(format!(
        "ERR The {sign} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
         specifying a proper ID, or use the > ID to get new messages. The {sign} ID would just return an empty result set."
    )))
}

/// The reply of both commands: the entries of each stream that has any.
fn answer(found: Vec<(Reply, Reply)>) -> Reply {
    if found.is_empty() { Reply::NullArray } else { Reply::Named(found) }
}

/// `XREAD [COUNT n] [BLOCK ms] STREAMS key [key ...] id [id ...]`
pub(crate) fn xread(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let request = Request::parse(command.spec.id, command.args)?;
    let mut streams = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = Stream::open(evaluation, key)?;
        let from = match &id[..] {
            b"$" => None,
            b"+" => stream.edge(true)?,
            b">" => {
                let text = "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> \
                    option.";
                return Err(Stop::error(text));
            }
            id => next(parse(id, 0)?),
        };
        streams.push((key, stream, from));
    }
    let mut room = ReplyRoom::new(evaluation);
    let mut found = Vec::new();
    for (key, stream, from) in streams {
        let Some(from) = from.filter(|from| *from <= stream.totals.last_id) else { continue };
        let entries = stream.entries((from, MAX), false, request.count, &mut room)?;
        if !entries.is_empty() {
            found.push((Reply::Bulk(key.clone()), Reply::Array(entries)));
        }
    }
    Ok(answer(found))
}

/// `KV.LASTID key [key ...]`: the last ids, so that XREAD returns only newer entries. A gateway asks for them before a client waits.
pub(crate) fn lastid(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let ids = command.args[1..].iter().map(|key| Ok(id_of(Stream::open(evaluation, key)?.totals.last_id)));
    Ok(Reply::Array(ids.collect::<Result<_, Stop>>()?))
}

/// `XREADGROUP GROUP group consumer [COUNT n] [BLOCK ms] [CLAIM ms] [NOACK] STREAMS key [key ...] id [id ...]`
pub(crate) fn xreadgroup(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut request = Request::parse(command.spec.id, command.args)?;
    let Some((name, _)) = request.group else { return Err(Stop::error(errors::SYNTAX)) };
    // If a key is given twice, both parts of the request must see the same stream.
    let mut streams: Vec<(&Bytes, Stream<'_>)> = Vec::new();
    let mut behind = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = Stream::open(evaluation, key)?;
        if stream.group(name)?.is_none() {
            let what = b"' in XREADGROUP with GROUP option";
            return Err(said(&[b"NOGROUP No such key '", key, b"' or consumer group '", name, what]));
        }
        if streams.iter().all(|(known, _)| *known != key) {
            streams.push((key, stream));
        }
        behind.push(match &id[..] {
            b">" => MAX,
            [sign @ (b'$' | b'+')] => return Err(meaningless(char::from(*sign))),
            id => parse(id, 0)?,
        });
    }
    let mut room = ReplyRoom::new(evaluation);
    let mut found = Vec::new();
    for (key, behind) in request.keys.iter().zip(behind) {
        let Some((_, stream)) = streams.iter_mut().find(|(known, _)| *known == key) else { continue };
        // As in Redis, a read of history turns CLAIM off for the later streams too.
        request.claim_idle_ms.take_if(|_| behind != MAX);
        if let Some(entries) = read_for(evaluation, &request, stream, behind, &mut room)? {
            found.push((Reply::Bulk(key.clone()), Reply::Array(entries)));
        }
    }
    streams.into_iter().for_each(|(_, stream)| stream.store_groups(evaluation));
    Ok(answer(found))
}

/// The entries for a consumer: its pending ones after an id, or new ones for the group.
fn read_for<'a>(
    evaluation: &mut Evaluation<'a>,
    request: &Request<'_>,
    stream: &mut Stream<'a>,
    behind: StreamId,
    room: &mut ReplyRoom<'_>,
) -> Result<Option<Vec<Reply>>, Stop> {
    let Some((name, consumer_name)) = request.group else { return Ok(None) };
    let Some(mut group) = stream.group(name)? else { return Ok(None) };
    let now_ms = evaluation.date_ms().cast_signed();
    let known = group.consumer(stream.records()?, consumer_name)?;
    let seen_ms = known.map(|consumer| consumer.seen_ms);
    let mut consumer = stream.consumer(evaluation, &mut group, consumer_name)?;
    let builds_order = request.claim_idle_ms.is_some() && !group.has_claim_order();
    if builds_order {
        group.build_claim_order(stream.of_groups())?;
    }
    let entries = if behind == MAX {
        let mut delivery =
            Delivery { request, stream, group: &mut group, consumer: &mut consumer, now_ms, entries: Vec::new() };
        delivery.claim_idle(room)?;
        delivery.read_new(room)?;
        Some(delivery.entries).filter(|entries| !entries.is_empty())
    } else {
        let mut entries = Vec::new();
        let count = if request.count == 0 { usize::MAX } else { usize::try_from(request.count).unwrap_or(usize::MAX) };
        for id in group.held_by(stream.records()?, &consumer, next(behind).unwrap_or(MIN), count)? {
            let Some(pending) = group.pending_at(stream.records()?, id)? else { continue };
            let reply = stream.entry(id, |entry| reply_of(entry, room))?;
            if reply.is_some() {
                let delivered = (now_ms, pending.next_deliveries());
                group.deliver(stream.of_groups(), &mut consumer, id, Some(&pending), delivered)?;
            }
            entries.push(reply.unwrap_or_else(|| Reply::Array(vec![id_of(id), Reply::NullArray])));
        }
        Some(entries)
    };
    let waits = entries.is_none() && request.block.is_some();
    if waits && !builds_order && seen_ms.is_some_and(|seen_ms| now_ms.saturating_sub(seen_ms) < SEEN_AGAIN_MS) {
        return Ok(None);
    }
    group.put_consumer(stream.of_groups(), &consumer);
    group.put(stream.of_groups())?;
    Ok(entries)
}

/// What a consumer gets from one stream for the id `>`.
struct Delivery<'d, 'a> {
    request: &'d Request<'d>,
    stream: &'d mut Stream<'a>,
    group: &'d mut Group,
    consumer: &'d mut Consumer,
    now_ms: i64,
    entries: Vec<Reply>,
}

impl Delivery<'_, '_> {
    /// How many more entries COUNT allows.
    fn left(&self) -> u64 {
        if self.request.count == 0 { u64::MAX } else { self.request.count - self.entries.len() as u64 }
    }

    /// With CLAIM, takes over idle pending entries. Deleted ones stay where they are.
    fn claim_idle(&mut self, room: &mut ReplyRoom<'_>) -> Result<(), Stop> {
        let Some(idle_ms) = self.request.claim_idle_ms else { return Ok(()) };
        let (mut found, count, stream) = (Vec::new(), self.left(), &*self.stream);
        self.group.each_claimable(stream.records()?, self.now_ms - idle_ms, &mut |id| {
            found.extend(stream.entry(id, |entry| Ok((id, reply_of(entry, room)?)))?);
            Ok(if found.len() as u64 == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        for (id, reply) in found {
            let records = self.stream.of_groups();
            let Some(was) = self.group.pending_at(records, id)? else { continue };
            self.group.deliver(records, self.consumer, id, Some(&was), (self.now_ms, was.next_deliveries()))?;
            self.consumer.active_ms = self.now_ms;
            self.push(reply, self.now_ms.saturating_sub(was.delivered_ms), was.deliveries);
        }
        Ok(())
    }

    /// Delivers the entries that are new to the group.
    fn read_new(&mut self, room: &mut ReplyRoom<'_>) -> Result<(), Stop> {
        let (mut found, count, totals) = (Vec::new(), self.left(), self.stream.totals);
        let Some(from) = next(self.group.last_id).filter(|from| *from <= totals.last_id && count > 0) else {
            return Ok(());
        };
        self.stream.each(from, MAX, false, &mut |entry| {
            // Each entry will be written, so work that is too long for the loop ends early.
            self.stream.records()?.count_unread(0)?;
            found.push((entry.id, reply_of(entry, room)?));
            Ok(if found.len() as u64 == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        for (id, reply) in found {
            self.group.advance(&totals, id);
            if !self.request.forgets {
                let records = self.stream.of_groups();
                let was = self.group.pending_at(records, id)?;
                self.group.deliver(records, self.consumer, id, was.as_ref(), (self.now_ms, 1))?;
                self.consumer.active_ms = self.now_ms;
            }
            self.push(reply, 0, 0);
        }
        Ok(())
    }

    /// With CLAIM, an entry also tells its idle time and its earlier deliveries.
    fn push(&mut self, mut entry: Reply, idle_ms: i64, deliveries: u64) {
        if let (Reply::Array(parts), Some(_)) = (&mut entry, self.request.claim_idle_ms) {
            parts.extend([Reply::Integer(idle_ms), count_of(deliveries)]);
        }
        self.entries.push(entry);
    }
}
