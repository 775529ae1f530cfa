//! XLEN, XRANGE and XSETID.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_rdb::{StreamEntry, StreamId};
use dstore_resp::Reply;

use super::ids::{MIN, parse, parse_end, parse_start};
use super::{Stream, count_of, id_of};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::reply_list::ReplyList;
use crate::eval::stop::Stop;

/// `XLEN key`
pub(crate) fn xlen(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(count_of(Stream::open(evaluation, &command.args[1])?.totals.entries))
}

/// `XRANGE key start end [COUNT n]`
pub(crate) fn xrange(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    range(evaluation, command, (&command.args[2], &command.args[3]), false)
}

/// `XREVRANGE key end start [COUNT n]`
pub(crate) fn xrevrange(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    range(evaluation, command, (&command.args[3], &command.args[2]), true)
}

fn range(
    evaluation: &mut Evaluation<'_>,
    command: Command<'_>,
    (start, end): (&Bytes, &Bytes),
    reverse: bool,
) -> Result<Reply, Stop> {
    let (start, end) = (parse_start(start)?, parse_end(end)?);
    let mut count = None;
    for option in command.args[4..].chunks(2) {
        match option {
            [word, number] if word.eq_ignore_ascii_case(b"COUNT") => count = Some(parse_count(number)?),
            _ => return Err(Stop::error(errors::SYNTAX)),
        }
    }
    let Some(stream) = Stream::read(evaluation, &command.args[1])? else { return Ok(Reply::Array(Vec::new())) };
    if count == Some(0) {
        return Ok(Reply::NullArray);
    }
    let (mut found, mut left) = (ReplyList::new(evaluation, Reply::Array, 0), count.unwrap_or(u64::MAX));
    stream.each(start, end, reverse, &mut |entry| {
        let reply = reply_of(entry, &mut found.room)?;
        found.push(reply)?;
        left -= 1;
        Ok(if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    found.finish()
}

/// Parses a COUNT; negative counts mean 0.
pub(super) fn parse_count(text: &[u8]) -> Result<u64, Stop> {
    let count = parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    Ok(u64::try_from(count).unwrap_or(0))
}

impl Stream<'_> {
    /// The entries between two ids, as replies; at most `count`, or all if it is 0.
    pub(super) fn entries(
        &self,
        (start, end): (StreamId, StreamId),
        reverse: bool,
        count: u64,
        room: &mut ReplyRoom<'_>,
    ) -> Result<Vec<Reply>, Stop> {
        let mut found = Vec::new();
        self.each(start, end, reverse, &mut |entry| {
            found.push(reply_of(entry, room)?);
            Ok(if found.len() as u64 == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(found)
    }
}

/// An entry as a reply: its id, then alternating names and values.
pub(super) fn reply_of(entry: &StreamEntry<'_>, room: &mut ReplyRoom<'_>) -> Result<Reply, Stop> {
    let mut fields = Vec::with_capacity(2);
    for text in entry.fields.clone().flat_map(|(name, value)| [name, value]) {
        let text = Bytes::copy_from_slice(&text.text());
        room.take(text.len())?;
        fields.push(Reply::Bulk(text));
    }
    Ok(Reply::Array(vec![id_of(entry.id), Reply::Array(fields)]))
}

/// `XSETID key last-id [ENTRIESADDED n] [MAXDELETEDID id]`
pub(crate) fn xsetid(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let last_id = parse(&command.args[2], 0)?;
    let (mut added, mut deleted_id) = (None, MIN);
    for option in command.args[3..].chunks(2) {
        match option {
            [word, number] if word.eq_ignore_ascii_case(b"ENTRIESADDED") => {
                let number = parse_i64(number).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
                let number = u64::try_from(number);
                added = Some(number.map_err(|_| Stop::error("ERR entries_added must be positive"))?);
            }
            [word, id] if word.eq_ignore_ascii_case(b"MAXDELETEDID") => {
                deleted_id = parse(id, 0)?;
                if last_id < deleted_id {
                    let text = "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id";
                    return Err(Stop::error(text));
                }
            }
            _ => return Err(Stop::error(errors::SYNTAX)),
        }
    }
    let Some(mut stream) = Stream::read(evaluation, &command.args[1])? else {
        return Err(Stop::error(errors::NO_SUCH_KEY));
    };
    if last_id < stream.totals.deleted_id {
        return Err(Stop::error("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"));
    }
    if stream.edge(true)?.is_some_and(|last| last_id < last) {
        return Err(Stop::error("ERR The ID specified in XSETID is smaller than the target stream top item"));
    }
    if stream.totals.entries > 0 && added.is_some_and(|added| added < stream.totals.entries) {
        let text = "ERR The entries_added specified in XSETID is smaller than the target stream length";
        return Err(Stop::error(text));
    }
    if last_id < stream.totals.last_id {
        stream.purge_after(evaluation, last_id)?;
    }
    let totals = &mut stream.totals;
    totals.last_id = last_id;
    totals.added = added.unwrap_or(totals.added);
    if deleted_id != MIN {
        totals.deleted_id = deleted_id;
    }
    stream.store(evaluation)?;
    Ok(Reply::OK)
}
