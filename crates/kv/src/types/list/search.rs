//! LINDEX, LRANGE, LINSERT, LREM, LPOS and related commands on positions and values in lists.

use std::ops::ControlFlow;

use dstore_resp::Reply;

use super::List;
use crate::eval::draws::parse_count;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::reply_list::ReplyList;
use crate::eval::stop::Stop;
use crate::types::collection::strings::Strings;

/// Elements for which memory is reserved before they are found.
const RESERVED_MAX: u64 = 1_024;

fn integer(text: &[u8]) -> Result<i64, Stop> {
    parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))
}

/// `LINDEX key index`
pub(crate) fn lindex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(list) = List::read(evaluation, &command.args[1])? else { return Ok(Reply::Null) };
    let position = list.position(integer(&command.args[2])?);
    let element = position.map_or(Ok(None), |position| list.get(position))?;
    Ok(element.map_or(Reply::Null, Reply::Bulk))
}

/// `LSET key index element`
pub(crate) fn lset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let list = List::read(evaluation, &command.args[1])?;
    let mut list = list.ok_or_else(|| Stop::error(errors::NO_SUCH_KEY))?;
    let position = list.position(integer(&command.args[2])?);
    let position = position.ok_or_else(|| Stop::error("ERR index out of range"))?;
    list.set(evaluation, position, &command.args[3])?;
    list.store(evaluation)?;
    Ok(Reply::OK)
}

/// The first position and the number of elements for a range `start` to `stop`.
fn span(list: &List<'_>, start: i64, stop: i64) -> (u64, u64) {
    let len = list.len() as i64;
    let from_front = |at: i64| if at < 0 { at.saturating_add(len) } else { at };
    let (start, stop) = (from_front(start).max(0), from_front(stop).min(len - 1));
    (start as u64, stop.saturating_sub(start).saturating_add(1).max(0) as u64)
}

/// `LRANGE key start stop`
pub(crate) fn lrange(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (start, stop) = (integer(&command.args[2])?, integer(&command.args[3])?);
    let list = List::open(evaluation, &command.args[1])?;
    let (first, mut left) = span(&list, start, stop);
    let mut found = ReplyList::new(evaluation, Reply::Array, left.min(RESERVED_MAX) as usize);
    let mut strings = Strings::expecting(left);
    if left > 0 {
        list.each(first, false, &mut |element| {
            found.room.take(element.len())?;
            found.push(Reply::Bulk(strings.copy(element)))?;
            left -= 1;
            Ok(if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
    }
    found.finish()
}

/// `LTRIM key start stop`
pub(crate) fn ltrim(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (start, stop) = (integer(&command.args[2])?, integer(&command.args[3])?);
    let Some(mut list) = List::read(evaluation, &command.args[1])? else { return Ok(Reply::OK) };
    let (first, kept) = span(&list, start, stop);
    if kept == 0 {
        list.clear();
    } else if kept == list.len() {
        evaluation.tell(&list.slot, b'l', "ltrim", []);
        return Ok(Reply::OK);
    } else {
        list.trim(evaluation, first, kept)?;
    }
    list.store(evaluation)?;
    Ok(Reply::OK)
}

/// `LINSERT key BEFORE | AFTER pivot element`
pub(crate) fn linsert(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let place = &command.args[2];
    let after = place.eq_ignore_ascii_case(b"AFTER");
    if !after && !place.eq_ignore_ascii_case(b"BEFORE") {
        return Err(Stop::error(errors::SYNTAX));
    }
    let Some(mut list) = List::read(evaluation, &command.args[1])? else { return Ok(Reply::Integer(0)) };
    let pivot = &command.args[3];
    let found = matches(&list, pivot, 0, false, u64::MAX, 1)?;
    let Some(position) = found.first() else { return Ok(Reply::Integer(-1)) };
    list.insert(evaluation, position + u64::from(after), &command.args[4])?;
    let len = list.len();
    list.store(evaluation)?;
    Ok(Reply::Integer(len as i64))
}

/// `LREM key count element`
pub(crate) fn lrem(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let count = parse_count(&command.args[2])?;
    let Some(mut list) = List::read(evaluation, &command.args[1])? else { return Ok(Reply::Integer(0)) };
    let most = if count == 0 { u64::MAX } else { count.unsigned_abs() };
    let mut found = matches(&list, &command.args[3], 0, count < 0, u64::MAX, most)?;
    if found.is_empty() {
        return Ok(Reply::Integer(0));
    }
    // Remove from the end, so that the other positions stay valid.
    found.sort_unstable();
    for position in found.iter().rev() {
        list.remove(*position)?;
    }
    list.store(evaluation)?;
    Ok(Reply::Integer(found.len() as i64))
}

/// `LPOS key element [RANK rank] [COUNT n] [MAXLEN n]`
pub(crate) fn lpos(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut rank, mut count, mut looked_max) = (1, None, 0);
    for pair in command.args[3..].chunks(2) {
        let [option, value] = pair else { return Err(Stop::error(errors::SYNTAX)) };
        let not_negative =
            |error| parse_i64(value).and_then(|value| u64::try_from(value).ok()).ok_or_else(|| Stop::error(error));
        match option.to_ascii_uppercase().as_slice() {
            b"RANK" => match integer(value)? {
                0 => return Err(Stop::error(RANK_ZERO)),
                i64::MIN => return Err(Stop::error(errors::COUNT_OUT_OF_RANGE)),
                value => rank = value,
            },
            b"COUNT" => count = Some(not_negative("ERR COUNT can't be negative")?),
            b"MAXLEN" => looked_max = not_negative("ERR MAXLEN can't be negative")?,
            _ => return Err(Stop::error(errors::SYNTAX)),
        }
    }
    let wanted = match count {
        None => 1,
        Some(0) => u64::MAX,
        Some(count) => count,
    };
    let looked_max = if looked_max == 0 { u64::MAX } else { looked_max };
    let list = List::open(evaluation, &command.args[1])?;
    // More than fit into a reply need not be found.
    let wanted = wanted.min((evaluation.context.limits.reply_bytes_max / size_of::<Reply>()) as u64 + 1);
    let found = matches(&list, &command.args[2], rank.unsigned_abs() - 1, rank < 0, looked_max, wanted)?;
    ReplyRoom::new(evaluation).has_for(found.len() as u64)?;
    let mut found = found.into_iter().map(|position| Reply::Integer(position as i64));
    Ok(match count {
        None => found.next().unwrap_or(Reply::Null),
        Some(_) => Reply::Array(found.collect()),
    })
}

const RANK_ZERO: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start \
    from the end of the list";

/// The positions of up to `most` equal elements, after skipping `skip`, among the first `looked_max` elements from an end.
fn matches(
    list: &List<'_>,
    element: &[u8],
    mut skip: u64,
    reverse: bool,
    looked_max: u64,
    most: u64,
) -> Result<Vec<u64>, Stop> {
    let mut found = Vec::new();
    let Some(last) = list.len().checked_sub(1) else { return Ok(found) };
    let mut looked = 0;
    list.each(if reverse { last } else { 0 }, reverse, &mut |other| {
        let position = if reverse { last - looked } else { looked };
        looked += 1;
        if other == element {
            match skip.checked_sub(1) {
                Some(left) => skip = left,
                None => found.push(position),
            }
        }
        let is_over = looked == looked_max || found.len() as u64 == most;
        Ok(if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(found)
}
