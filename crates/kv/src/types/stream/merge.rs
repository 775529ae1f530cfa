//! KV.XMERGE: adds the parts of an older copy to a stream that is in use. `dstore undo --merge` sends one command for each part.
//!
//! Each command adds its part only if the stream lacks it, and removes nothing. So it needs no WATCH, and can be repeated.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_rdb::StreamId;
use dstore_resp::Reply;

use super::add::check_entry_size;
use super::groups::Group;
use super::ids::{MAX, MIN, next, parse};
use super::insert::fields_of;
use super::{Stream, count_of};
use crate::eval::arguments::OptionValues;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;

/// A group's lag is counted up to this many entries. Beyond that it is unknown, as after XGROUP SETID.
const COUNTED_LAG_MAX: u64 = 100_000;

const IDS_OVERLAP: &str =
    "ERR the ids of the streams overlap: the newer one has not reached the last id of the older one";

/// `KV.XMERGE key STREAM | POSITION | ENTRY | GROUP | CONSUMER | PENDING arg ...`
pub(crate) fn xmerge(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let stream = Stream::open(evaluation, &command.args[1])?;
    let rest = &mut ArgumentReader::new(&command.args[3..]);
    let is_added = match command.args[2].to_ascii_uppercase().as_slice() {
        b"STREAM" => merge_totals(evaluation, stream, rest).map(|()| false),
        b"POSITION" => merge_position(evaluation, stream, rest).map(|()| false),
        b"ENTRY" => return merge_entry(evaluation, stream, &OlderEntry::parse(rest)?),
        b"GROUP" => merge_group(evaluation, stream, rest),
        b"CONSUMER" => merge_consumer(evaluation, stream, rest),
        b"PENDING" => merge_pending(evaluation, stream, rest),
        _ => Err(Stop::error(errors::SYNTAX)),
    }?;
    if rest.has_more() { Err(Stop::error(errors::SYNTAX)) } else { Ok(Reply::Integer(is_added.into())) }
}

fn take_id(rest: &mut ArgumentReader<'_>) -> Result<StreamId, Stop> {
    parse(rest.value()?, 0)
}

fn take_count(rest: &mut ArgumentReader<'_>) -> Result<u64, Stop> {
    u64::try_from(rest.integer()?).map_err(|_| Stop::error(errors::NOT_AN_INTEGER))
}

/// `STREAM last-id removed [FORCE]`: creates the stream if it is missing, and raises its last id.
fn merge_totals<'a>(
    evaluation: &mut Evaluation<'a>,
    mut stream: Stream<'a>,
    rest: &mut ArgumentReader<'_>,
) -> Result<(), Stop> {
    let (last_id, removed, is_forced) = (take_id(rest)?, take_count(rest)?, rest.accept("FORCE"));
    if stream.is_there() && stream.totals.last_id >= last_id {
        return Ok(());
    }
    if stream.totals.last_id == MIN {
        stream.totals.added = stream.totals.added.saturating_add(removed);
    } else if !is_forced {
        // A producer that chooses its own ids has begun again. Its next XADD would fail.
        return Err(Stop::error(IDS_OVERLAP));
    }
    stream.set_up(evaluation)?;
    stream.totals.last_id = last_id;
    stream.store(evaluation)
}

/// `POSITION group id`: advances an existing group to `id`, unless it would skip an entry. The group then does not get the older entries
/// that it has read before.
fn merge_position<'a>(
    evaluation: &mut Evaluation<'a>,
    mut stream: Stream<'a>,
    rest: &mut ArgumentReader<'_>,
) -> Result<(), Stop> {
    let (name, id) = (rest.value()?, take_id(rest)?.min(stream.totals.last_id));
    let Some(mut group) = stream.group(name)?.filter(|group| group.last_id < id) else { return Ok(()) };
    if count_entries(&stream, group.last_id, id, 1)? == 0 {
        group.last_id = id;
        group.read = entries_read_through(&stream, id)?;
        group.put(stream.of_groups())?;
        stream.store_groups(evaluation);
    }
    Ok(())
}

/// Counts the entries after one id and up to another, but stops at `count_max`.
fn count_entries(stream: &Stream<'_>, after: StreamId, to: StreamId, count_max: u64) -> Result<u64, Stop> {
    let Some(from) = next(after) else { return Ok(0) };
    let mut count = 0;
    stream.each(from, to, false, &mut |_| {
        count += 1;
        Ok(if count < count_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(count)
}

/// The count of read entries that gives a group at `id` its true lag.
fn entries_read_through(stream: &Stream<'_>, id: StreamId) -> Result<Option<u64>, Stop> {
    let lag = count_entries(stream, id, MAX, COUNTED_LAG_MAX)?;
    Ok(stream.totals.added.checked_sub(lag).filter(|_| lag < COUNTED_LAG_MAX))
}

/// The arguments `id [SPARE id] [UNREAD group ...] FIELDS field value ...`.
struct OlderEntry<'a> {
    id: StreamId,
    /// The id to use instead, if an entry with other fields has `id`.
    spare_id: Option<StreamId>,
    /// The groups that had not read the entry.
    unread_by: Vec<&'a Bytes>,
    fields: &'a [Bytes],
}

impl<'a> OlderEntry<'a> {
    fn parse(rest: &mut ArgumentReader<'a>) -> Result<OlderEntry<'a>, Stop> {
        let id = take_id(rest)?;
        let spare_id = if rest.accept("SPARE") { Some(take_id(rest)?) } else { None };
        let mut unread_by = Vec::new();
        while rest.accept("UNREAD") {
            unread_by.push(rest.value()?);
        }
        if !rest.accept("FIELDS") || !rest.has_more() || rest.rest().len() % 2 == 1 {
            return Err(Stop::error(errors::SYNTAX));
        }
        if id == MIN || spare_id == Some(MIN) {
            return Err(Stop::error("ERR the id of an entry must be greater than 0-0"));
        }
        Ok(OlderEntry { id, spare_id, unread_by, fields: rest.rest() })
    }

    /// The id under which the entry is to be added; none if the stream has it already, or a newer one in its place.
    fn free_id(&self, stream: &Stream<'_>) -> Result<Option<StreamId>, Stop> {
        match (stream.entry(self.id, |entry| Ok(fields_of(entry) == self.fields))?, self.spare_id) {
            (None, _) => Ok(Some(self.id)),
            (Some(false), Some(spare_id)) if !stream.has(spare_id)? => Ok(Some(spare_id)),
            (Some(_), _) => Ok(None),
        }
    }
}

/// `ENTRY ...`: returns whether the entry was added, and in how many groups it became pending.
fn merge_entry<'a>(
    evaluation: &mut Evaluation<'a>,
    mut stream: Stream<'a>,
    entry: &OlderEntry<'_>,
) -> Result<Reply, Stop> {
    let reply = |added, pending| Reply::Array(vec![count_of(added), count_of(pending)]);
    check_entry_size(evaluation.context.limits, entry.fields)?;
    let Some(id) = entry.free_id(&stream)? else { return Ok(reply(0, 0)) };
    stream.set_up(evaluation)?;
    stream.insert(evaluation, id, entry.fields)?;
    let mut pending = 0;
    for mut group in stream.all_groups()?.into_iter().filter(|group| group.last_id >= id) {
        evaluation.spend(entry.unread_by.len() * size_of::<Bytes>())?;
        group.read = group.read.map(|read| read.saturating_add(1));
        // The group is past this id, so XREADGROUP would never deliver the entry.
        if entry.unread_by.contains(&&group.name) && group.pending_at(stream.of_groups(), id)?.is_none() {
            group.release(stream.of_groups(), id, None, 0)?;
            pending += 1;
        }
        group.put(stream.of_groups())?;
    }
    stream.store(evaluation)?;
    Ok(reply(1, pending))
}

/// `GROUP group id`
fn merge_group<'a>(
    evaluation: &mut Evaluation<'a>,
    mut stream: Stream<'a>,
    rest: &mut ArgumentReader<'_>,
) -> Result<bool, Stop> {
    let (name, last_id) = (rest.value()?, take_id(rest)?);
    if !stream.is_there() || stream.group(name)?.is_some() {
        return Ok(false);
    }
    let read = entries_read_through(&stream, last_id)?;
    let records = stream.records_mut(evaluation);
    Group::new(name, evaluation.next_version(), last_id, read).put(records)?;
    stream.store_records(evaluation)?;
    Ok(true)
}

/// `CONSUMER group consumer seen-ms active-ms`
fn merge_consumer<'a>(
    evaluation: &mut Evaluation<'a>,
    mut stream: Stream<'a>,
    rest: &mut ArgumentReader<'_>,
) -> Result<bool, Stop> {
    let (group, name) = (stream.group(rest.value()?)?, rest.value()?);
    let (seen_ms, active_ms) = (rest.integer()?, rest.integer()?);
    let Some(mut group) = group else { return Ok(false) };
    let records = stream.of_groups();
    if group.consumer(records, name)?.is_some() {
        return Ok(false);
    }
    let mut consumer = group.add_consumer(records, name, evaluation.next_version(), seen_ms);
    consumer.active_ms = active_ms;
    group.put_consumer(records, &consumer);
    group.put(records)?;
    stream.store_groups(evaluation);
    Ok(true)
}

/// `PENDING group id delivered-ms deliveries [consumer]`: without an existing consumer, the entry is released, as by XNACK.
fn merge_pending<'a>(
    evaluation: &mut Evaluation<'a>,
    mut stream: Stream<'a>,
    rest: &mut ArgumentReader<'_>,
) -> Result<bool, Stop> {
    let (group, id) = (stream.group(rest.value()?)?, take_id(rest)?);
    let (delivered_ms, deliveries, name) = (take_count(rest)?.cast_signed(), take_count(rest)?, rest.next());
    // A group that has not reached the id will get the entry anyway.
    let Some(mut group) = group.filter(|group| group.last_id >= id) else { return Ok(false) };
    let records = stream.of_groups();
    if group.pending_at(records, id)?.is_some() {
        return Ok(false);
    }
    match name.map(|name| group.consumer(records, name)).transpose()?.flatten() {
        Some(mut consumer) => {
            group.deliver(records, &mut consumer, id, None, (delivered_ms, deliveries))?;
            group.put_consumer(records, &consumer);
        }
        None => group.release(records, id, None, deliveries)?,
    }
    group.put(records)?;
    stream.store_groups(evaluation);
    Ok(true)
}
