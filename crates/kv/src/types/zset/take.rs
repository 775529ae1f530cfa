//! ZPOPMIN, ZPOPMAX, ZMPOP: remove members from an end.

use bytes::Bytes;
use dstore_resp::Reply;

use super::SortedSet;
use super::page::CUT_MEMBERS_MIN;
use super::place::END;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// `ZPOPMIN key [count]`
pub(crate) fn zpopmin(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    pop(evaluation, command, false)
}

/// `ZPOPMAX key [count]`
pub(crate) fn zpopmax(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    pop(evaluation, command, true)
}

fn pop(evaluation: &mut Evaluation<'_>, command: Command<'_>, reverse: bool) -> Result<Reply, Stop> {
    let count = match &command.args[2..] {
        [] => None,
        [count] => {
            let count = parse_i64(count).and_then(|count| u64::try_from(count).ok());
            Some(count.ok_or_else(|| Stop::error("ERR value is out of range, must be positive"))?)
        }
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    let found = SortedSet::open(evaluation, &command.args[1])?.take(evaluation, reverse, count.unwrap_or(1))?;
    if count.is_some() {
        let pairs = found.into_iter().map(|(member, score)| (Reply::Bulk(member), Reply::Double(score)));
        return Ok(Reply::Pairs(pairs.collect()));
    }
    Ok(Reply::Array(
        found.into_iter().flat_map(|(member, score)| [Reply::Bulk(member), Reply::Double(score)]).collect(),
    ))
}

/// `ZMPOP numkeys key ... MIN | MAX [COUNT n]`
pub(crate) fn zmpop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (keys, reverse, count) = parse_mpop(&command.args[1..], [b"MIN", b"MAX"])?;
    for key in keys {
        let found = SortedSet::open(evaluation, key)?.take(evaluation, reverse, count)?;
        if !found.is_empty() {
            let pair = |(member, score)| Reply::Array(vec![Reply::Bulk(member), Reply::Double(score)]);
            return Ok(Reply::Array(vec![
                Reply::Bulk(key.clone()),
                Reply::Array(found.into_iter().map(pair).collect()),
            ]));
        }
    }
    Ok(Reply::NullArray)
}

/// Parses `numkeys key ... WHERE [COUNT n]` of ZMPOP and LMPOP. Returns the keys, whether WHERE is the second word, and the count.
pub(crate) fn parse_mpop<'a>(args: &'a [Bytes], words: [&[u8]; 2]) -> Result<(&'a [Bytes], bool, u64), Stop> {
    let positive = |text: &[u8], error| {
        let number = parse_i64(text).and_then(|number| u64::try_from(number).ok()).filter(|number| *number > 0);
        number.ok_or_else(|| Stop::error(error))
    };
    let count = positive(&args[0], "ERR numkeys should be greater than 0")?;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let Some((keys, [place, options @ ..])) = args[1..].split_at_checked(count) else {
        return Err(Stop::error(errors::SYNTAX));
    };
    let said = words.iter().position(|word| place.eq_ignore_ascii_case(word));
    let second = said.ok_or_else(|| Stop::error(errors::SYNTAX))? == 1;
    let count = match options {
        [] => 1,
        [word, count, ..] if word.eq_ignore_ascii_case(b"COUNT") => {
            positive(count, "ERR count should be greater than 0")?
        }
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    if options.len() > 2 { Err(Stop::error(errors::SYNTAX)) } else { Ok((keys, second, count)) }
}

impl<'a> SortedSet<'a> {
    /// Removes and returns up to `count` members from the lowest on, or from the highest.
    pub(crate) fn take(
        self,
        evaluation: &mut Evaluation<'a>,
        reverse: bool,
        count: u64,
    ) -> Result<Vec<(Bytes, f64)>, Stop> {
        let mut room = ReplyRoom::new(evaluation);
        let mut found = Vec::new();
        self.each((&[], END), reverse, (0, count), &mut |member, score| {
            room.take(member.len())?;
            found.push((Bytes::copy_from_slice(member), score));
            Ok(())
        })?;
        let taken = found.len() as u64;
        if taken >= CUT_MEMBERS_MIN {
            let first = if reverse { self.len() - taken } else { 0 };
            self.remove_span(evaluation, first..first + taken)?;
        } else if reverse {
            found.reverse();
            self.remove_run(evaluation, &found)?;
            found.reverse();
        } else {
            self.remove_run(evaluation, &found)?;
        }
        Ok(found)
    }
}
