//! The commands that set, delete and read elements by their indexes.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::Reply;
use smallvec::SmallVec;

use super::tree::Edit;
use super::{Array, Span, in_order};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::collection::strings::Strings;

const INVALID_INDEX: &str = "ERR invalid array index";
/// Redis's limit for ARGETRANGE, whose reply also has the empty indexes.
const RANGE_LEN_MAX: u64 = 1_000_000;

/// Parses an index, or the position behind the last one. Redis takes all that C's `strtoull` does, except plain negative integers.
pub(super) fn parse_position(text: &[u8]) -> Result<u64, Stop> {
    let lenient = || {
        let text = text.split(|byte| *byte == 0).next()?;
        let text = &text[text.iter().position(|byte| !matches!(byte, b' ' | b'\t'..=b'\r'))?..];
        let digits = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(text);
        let number: u64 = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?.parse().ok()?;
        Some(if text[0] == b'-' { number.wrapping_neg() } else { number })
    };
    parse_i64(text).map_or_else(lenient, |number| number.try_into().ok()).ok_or_else(|| Stop::error(INVALID_INDEX))
}

pub(super) fn parse_index(text: &[u8]) -> Result<u64, Stop> {
    Some(parse_position(text)?).filter(|index| *index < u64::MAX).ok_or_else(|| Stop::error(INVALID_INDEX))
}

pub(super) fn parse_span(from: &[u8], to: &[u8]) -> Result<Span, Stop> {
    Ok(Span::between(parse_index(from)?, parse_index(to)?))
}

pub(super) fn parse_limit(text: &[u8]) -> Result<usize, Stop> {
    let limit = parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    usize::try_from(limit).ok().filter(|limit| *limit > 0).ok_or_else(|| Stop::error("ERR LIMIT must be positive"))
}

/// An index or a count in a reply.
pub(super) fn unsigned(number: u64) -> Reply {
    number.try_into().map_or_else(|_| Reply::BigNumber(number.to_string().into()), Reply::Integer)
}

/// The edits that set values at consecutive indexes. None if they would go beyond the last index.
pub(super) fn consecutive(start: u64, values: &[Bytes]) -> Option<SmallVec<[Edit<'_>; 2]>> {
    let end = start.checked_add(values.len() as u64)?;
    Some((start..end).zip(values).map(|(index, value)| Edit::set(index, value)).collect())
}

/// `ARSET key index value [value ...]`
pub(super) fn arset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let edits = consecutive(parse_index(&command.args[2])?, &command.args[3..]);
    set(evaluation, &command.args[1], &edits.ok_or_else(|| Stop::error("ERR array index overflow"))?)
}

/// `ARMSET key index value [index value ...]`
pub(super) fn armset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let edits = pairs(command)?.iter().map(|[index, value]| Ok(Edit::set(parse_index(index)?, value)));
    set(evaluation, &command.args[1], &in_order(edits.collect::<Result<_, Stop>>()?))
}

fn pairs(command: Command<'_>) -> Result<&[[Bytes; 2]], Stop> {
    match command.args[2..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(Stop::Reply(command.spec.arity_error())),
    }
}

fn set(evaluation: &mut Evaluation<'_>, key: &[u8], edits: &[Edit<'_>]) -> Result<Reply, Stop> {
    let mut array = Array::open(evaluation, key)?;
    let added = array.set(evaluation, edits)?;
    array.store(evaluation)?;
    Ok(unsigned(added))
}

/// `ARDEL key index [index ...]`
pub(super) fn ardel(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    remove(evaluation, &command.args[1], command.args[2..].iter().map(|index| parse_span(index, index)))
}

/// `ARDELRANGE key start end [start end ...]`
pub(super) fn ardelrange(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    remove(evaluation, &command.args[1], pairs(command)?.iter().map(|[from, to]| parse_span(from, to)))
}

fn remove(
    evaluation: &mut Evaluation<'_>,
    key: &[u8],
    spans: impl Iterator<Item = Result<Span, Stop>>,
) -> Result<Reply, Stop> {
    let removal = |Span { indexes, .. }| Edit { start: indexes.start, end: indexes.end, value: None };
    let mut edits = spans.map(|span| span.map(removal)).collect::<Result<SmallVec<[_; 2]>, Stop>>()?;
    edits.sort_unstable_by_key(|edit| edit.start);
    edits.dedup_by(|later, earlier| {
        let is_joined = later.start <= earlier.end;
        if is_joined {
            earlier.end = earlier.end.max(later.end);
        }
        is_joined
    });
    let mut array = Array::open(evaluation, key)?;
    let removed = array.remove(evaluation, &edits)?;
    if removed > 0 {
        array.store(evaluation)?;
    }
    Ok(unsigned(removed))
}

/// `ARLEN key`
pub(super) fn arlen(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(unsigned(Array::open(evaluation, &command.args[1])?.elements.len))
}

/// `ARCOUNT key`
pub(super) fn arcount(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(unsigned(Array::open(evaluation, &command.args[1])?.elements.count))
}

/// `ARGET key index`
pub(super) fn arget(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let array = Array::open(evaluation, &command.args[1])?;
    Ok(array.elements.tree.get(parse_index(&command.args[2])?)?.map_or(Reply::Null, Reply::Bulk))
}

/// `ARMGET key index [index ...]`
pub(super) fn armget(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let array = Array::open(evaluation, &command.args[1])?;
    let (mut room, mut replies) = (ReplyRoom::new(evaluation), Vec::with_capacity(command.args.len() - 2));
    for index in &command.args[2..] {
        let value = array.elements.tree.get(parse_index(index)?)?;
        room.take(value.as_ref().map_or(0, Bytes::len))?;
        evaluation.spend(super::ELEMENT_WORK)?;
        replies.push(value.map_or(Reply::Null, Reply::Bulk));
    }
    Ok(Reply::Array(replies))
}

/// `ARGETRANGE key start end`
pub(super) fn argetrange(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let span = parse_span(&command.args[2], &command.args[3])?;
    let array = Array::open(evaluation, &command.args[1])?;
    if span.len() > RANGE_LEN_MAX {
        return Err(Stop::error("ERR range exceeds maximum of 1000000 items"));
    }
    let mut values = values_or_nulls(evaluation, &array, std::slice::from_ref(&span))?;
    if span.is_reverse {
        values.reverse();
    }
    Ok(Reply::Array(values))
}

/// A reply for each index of these spans, in ascending order within each span.
pub(super) fn values_or_nulls(
    evaluation: &Evaluation<'_>,
    array: &Array<'_>,
    spans: &[Span],
) -> Result<Vec<Reply>, Stop> {
    let (mut room, total) = (ReplyRoom::new(evaluation), spans.iter().map(Span::len).sum());
    room.has_for(total)?;
    evaluation.spend(total as usize * super::ELEMENT_WORK)?;
    let (mut replies, mut strings) = (Vec::with_capacity(total as usize), Strings::expecting(total));
    for span in spans {
        let (first, start) = (replies.len(), span.indexes.start);
        array.elements.each(Span { is_reverse: false, ..span.clone() }, &mut |index, value| {
            room.take(value.len())?;
            replies.resize_with(first + (index - start) as usize, || Reply::Null);
            replies.push(Reply::Bulk(strings.copy(value)));
            Ok(ControlFlow::Continue(()))
        })?;
        replies.resize_with(first + span.len() as usize, || Reply::Null);
    }
    Ok(replies)
}

/// `ARSCAN key start end [LIMIT limit]`
pub(super) fn arscan(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let span = parse_span(&command.args[2], &command.args[3])?;
    let limit = match &command.args[4..] {
        [] => usize::MAX,
        [word, limit] if word.eq_ignore_ascii_case(b"limit") => parse_limit(limit)?,
        [_, _] => return Err(Stop::error(errors::SYNTAX)),
        _ => return Err(Stop::Reply(command.spec.arity_error())),
    };
    let array = Array::open(evaluation, &command.args[1])?;
    let mut strings = Strings::expecting(span.len().min(array.elements.count).min(limit as u64));
    let (mut room, mut found) = (ReplyRoom::new(evaluation), Vec::with_capacity(strings.capacity_hint()));
    array.elements.each(span, &mut |index, value| {
        room.take(value.len() + 2 * size_of::<Reply>())?;
        evaluation.spend(2 * super::ELEMENT_WORK)?;
        found.push(Reply::Array(vec![unsigned(index), Reply::Bulk(strings.copy(value))]));
        Ok(if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(Reply::Array(found))
}
