//! VISMEMBER, VRANDMEMBER and VRANGE.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use dstore_resp::Reply;

use super::arguments::named_element;
use crate::eval::draws::below;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::vector_set::VectorSet;

/// `VISMEMBER key element`
pub(crate) fn is_member(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(Reply::Boolean(named_element(evaluation, command)?.is_some()))
}

/// The optional last argument.
fn count_at(command: Command<'_>, at: usize, error: &'static str) -> Result<Option<i64>, Stop> {
    match &command.args[at..] {
        [] => Ok(None),
        [count] => parse_i64(count).map(Some).ok_or_else(|| Stop::error(error)),
        _ => Err(Stop::Reply(command.spec.arity_error())),
    }
}

/// A copy of a name, so that the reply does not keep the vector in memory.
pub(super) fn name_reply(name: &[u8], room: &mut ReplyRoom<'_>) -> Result<Reply, Stop> {
    room.take(name.len())?;
    Ok(Reply::Bulk(Bytes::copy_from_slice(name)))
}

/// `VRANDMEMBER key [count]`
pub(crate) fn random(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(match count_at(command, 2, "ERR COUNT value is not an integer")? {
        None => draw(evaluation, &command.args[1], 1)?.pop().unwrap_or(Reply::Null),
        Some(0) => Reply::Array(Vec::new()),
        Some(count) => Reply::Array(draw(evaluation, &command.args[1], count)?),
    })
}

/// With a negative count, names may repeat.
fn draw(evaluation: &mut Evaluation<'_>, key: &[u8], count: i64) -> Result<Vec<Reply>, Stop> {
    let Some(set) = VectorSet::read(evaluation, key)? else { return Ok(Vec::new()) };
    let mut left = u64::from(set.len());
    let wanted = count.min(set.len().into()).unsigned_abs();
    let (mut names, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
    room.has_for(wanted)?;
    // A Fisher-Yates shuffle of the ids, which stores only the places that it has changed.
    let mut swapped = BTreeMap::new();
    for _ in 0..wanted {
        let mut id = below(evaluation, left);
        if count > 0 {
            left -= 1;
            let last = swapped.get(&left).copied().unwrap_or(left);
            id = swapped.insert(id, last).unwrap_or(id);
        }
        names.push(name_reply(set.element(id as u32)?.name(), &mut room)?);
    }
    Ok(names)
}

fn parse_bound<'t>(text: &'t [u8], error: &'static str) -> Result<Bound<&'t [u8]>, Stop> {
    match text {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'[', _, ..] => Ok(Bound::Included(&text[1..])),
        [b'(', _, ..] => Ok(Bound::Excluded(&text[1..])),
        _ => Err(Stop::error(error)),
    }
}

/// `VRANGE key start end [count]`
pub(crate) fn range(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let count = count_at(command, 4, "ERR invalid COUNT value")?;
    let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
    let start = parse_bound(&command.args[2], "ERR invalid start range format")?;
    let end = parse_bound(&command.args[3], "ERR invalid end range format")?;
    if command.args[2] == "+" || command.args[3] == "-" {
        return Err(Stop::error("ERR '-' can only be used as first argument, '+' only as second"));
    }
    let is_empty = match (start, end) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Included(end) | Bound::Excluded(end)) => start >= end,
    };
    let (mut names, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
    if let Some(set) = VectorSet::read(evaluation, &command.args[1])?.filter(|_| count > 0 && !is_empty) {
        set.each_name((start, end), |name, _| {
            names.push(name_reply(name, &mut room)?);
            Ok(if names.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
    }
    Ok(Reply::Array(names))
}
