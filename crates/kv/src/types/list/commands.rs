//! LPUSH, LPOP, LMOVE and related commands on the ends of lists.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::Reply;

use super::List;
use super::ends::End;
use super::nodes::CUT_ELEMENTS_MIN;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::zset::take::parse_mpop;

/// `LPUSH key element ...`
pub(crate) fn lpush(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    push(evaluation, command, End::Front, false)
}

/// `RPUSH key element ...`
pub(crate) fn rpush(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    push(evaluation, command, End::Back, false)
}

/// `LPUSHX key element ...`
pub(crate) fn lpushx(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    push(evaluation, command, End::Front, true)
}

/// `RPUSHX key element ...`
pub(crate) fn rpushx(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    push(evaluation, command, End::Back, true)
}

fn push(evaluation: &mut Evaluation<'_>, command: Command<'_>, end: End, if_present: bool) -> Result<Reply, Stop> {
    let mut list = List::open(evaluation, &command.args[1])?;
    if if_present && list.len() == 0 {
        return Ok(Reply::Integer(0));
    }
    let reply = evaluation.fuse(command.args, Ok, |evaluation, args| {
        for element in &args[2..] {
            list.push(evaluation, end, element)?;
        }
        Ok(Reply::Integer(list.len() as i64))
    })?;
    list.store(evaluation)?;
    Ok(reply)
}

/// `LPOP key [count]`
pub(crate) fn lpop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    pop(evaluation, command, End::Front)
}

/// `RPOP key [count]`
pub(crate) fn rpop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    pop(evaluation, command, End::Back)
}

fn pop(evaluation: &mut Evaluation<'_>, command: Command<'_>, end: End) -> Result<Reply, Stop> {
    let count = match &command.args[2..] {
        [] => None,
        [count] => {
            let count = parse_i64(count).and_then(|count| u64::try_from(count).ok());
            Some(count.ok_or_else(|| Stop::error("ERR value is out of range, must be positive"))?)
        }
        _ => return Err(Stop::Reply(command.spec.arity_error())),
    };
    let Some(list) = List::read(evaluation, &command.args[1])? else {
        return Ok(if count.is_some() { Reply::NullArray } else { Reply::Null });
    };
    let mut found = list.take(evaluation, end, count.unwrap_or(1))?.into_iter().map(Reply::Bulk);
    Ok(match count {
        Some(_) => Reply::Array(found.collect()),
        None => found.next().unwrap_or(Reply::Null),
    })
}

/// `LMPOP numkeys key ... LEFT | RIGHT [COUNT n]`
pub(crate) fn lmpop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (keys, is_back, count) = parse_mpop(&command.args[1..], [b"LEFT", b"RIGHT"])?;
    for key in keys {
        if let Some(list) = List::read(evaluation, key)? {
            let found = list.take(evaluation, if is_back { End::Back } else { End::Front }, count)?;
            let found = Reply::Array(found.into_iter().map(Reply::Bulk).collect());
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), found]));
        }
    }
    Ok(Reply::NullArray)
}

impl<'a> List<'a> {
    /// Removes up to `count` elements from an end.
    pub(crate) fn take(mut self, evaluation: &mut Evaluation<'a>, end: End, count: u64) -> Result<Vec<Bytes>, Stop> {
        let mut room = ReplyRoom::new(evaluation);
        let (mut found, count) = (Vec::new(), count.min(self.len()));
        if count >= CUT_ELEMENTS_MIN {
            let first = if end == End::Back { self.len() - 1 } else { 0 };
            self.each(first, end == End::Back, &mut |element| {
                room.take(element.len())?;
                found.push(Bytes::copy_from_slice(element));
                Ok(if found.len() as u64 == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            if count == self.len() {
                self.clear();
            } else {
                self.discard(evaluation, end, count)?;
            }
        }
        while (found.len() as u64) < count
            && let Some(element) = self.pop(end)?
        {
            room.take(element.len())?;
            found.push(element);
        }
        if !found.is_empty() {
            self.store(evaluation)?;
        }
        Ok(found)
    }
}

/// `LLEN key`
pub(crate) fn llen(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(Reply::Integer(List::open(evaluation, &command.args[1])?.len() as i64))
}

/// `LMOVE source destination LEFT | RIGHT LEFT | RIGHT`
pub(crate) fn lmove(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (from, to) = parse_ends(command)?;
    carry(evaluation, command, from, to)
}

/// Parses the source and destination ends.
pub(crate) fn parse_ends(command: Command<'_>) -> Result<(End, End), Stop> {
    let end = |word: &[u8]| {
        let ends = [(&b"LEFT"[..], End::Front), (b"RIGHT", End::Back)];
        let found = ends.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name));
        found.map(|(_, end)| end).ok_or_else(|| Stop::error(errors::SYNTAX))
    };
    Ok((end(&command.args[3])?, end(&command.args[4])?))
}

/// `RPOPLPUSH source destination`
pub(crate) fn rpoplpush(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    carry(evaluation, command, End::Back, End::Front)
}

/// Moves an element from an end of one list to an end of another, or of the same list.
pub(crate) fn carry(evaluation: &mut Evaluation<'_>, command: Command<'_>, from: End, to: End) -> Result<Reply, Stop> {
    let Some(mut source) = List::read(evaluation, &command.args[1])? else { return Ok(Reply::Null) };
    let is_one = command.args[1] == command.args[2];
    let destination = if is_one { None } else { Some(List::open(evaluation, &command.args[2])?) };
    let Some(element) = source.pop(from)? else { return Ok(Reply::Null) };
    match destination {
        None => source.push(evaluation, to, &element)?,
        Some(mut destination) => {
            destination.push(evaluation, to, &element)?;
            destination.store(evaluation)?;
        }
    }
    source.store(evaluation)?;
    Ok(Reply::Bulk(element))
}
