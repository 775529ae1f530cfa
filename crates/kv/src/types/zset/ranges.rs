//! ZRANGE, ZCOUNT, ZREMRANGEBYSCORE and related commands on ranges.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;

use super::algebra::{replace, replace_with_many};
use super::bounds::{Range, Span};
use super::{Members, SortedSet};
use crate::eval::arguments::OptionValues;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::reply_list::ReplyList;
use crate::eval::stop::Stop;

/// The type of a range's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Position,
    Score,
    Name,
}

/// A request for members in order.
struct Query {
    by: By,
    reverse: bool,
    with_scores: bool,
    stores: bool,
    /// LIMIT: how many to skip, and how many to return.
    limit: Option<(i64, i64)>,
}

/// Members for which memory is reserved before they are found.
const RESERVED_MAX: u64 = 128;

impl Query {
    const fn of(by: By, reverse: bool) -> Query {
        Query { by, reverse, with_scores: false, stores: false, limit: None }
    }

    /// Parses the options after the bounds. For ZRANGE they include the type of the bounds.
    fn parse(mut self, options: &[Bytes], is_zrange: bool) -> Result<Query, Stop> {
        let mut reader = ArgumentReader::new(options);
        while let Some(option) = reader.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"WITHSCORES" if !self.stores => self.with_scores = true,
                b"LIMIT" if reader.rest().len() >= 2 => {
                    let mut number = || {
                        let text = reader.value()?;
                        parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))
                    };
                    self.limit = Some((number()?, number()?));
                }
                b"REV" if is_zrange && !self.reverse => self.reverse = true,
                b"BYSCORE" if is_zrange && self.by == By::Position => self.by = By::Score,
                b"BYLEX" if is_zrange && self.by == By::Position => self.by = By::Name,
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        // Redis takes a count of -1 for no LIMIT here.
        if self.by == By::Position && self.limit.take().is_some_and(|(_, count)| count != -1) {
            return Err(Stop::error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if self.with_scores && self.by == By::Name {
            return Err(Stop::error("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        Ok(self)
    }

    /// The range between two bounds, given in the order of the reply.
    fn range(&self, first: &Bytes, last: &Bytes) -> Result<Range, Stop> {
        let (min, max) = if self.reverse { (last, first) } else { (first, last) };
        match self.by {
            By::Position => Range::positions(first, last),
            By::Score => Range::scores(min, max),
            By::Name => Range::names(min, max),
        }
    }

    /// The selected members.
    fn find(&self, evaluation: &Evaluation<'_>, set: &SortedSet<'_>, range: &Range) -> Result<Vec<(Bytes, f64)>, Stop> {
        let Span { from, to, skip, take } = self.limited(set.span(range)?);
        let mut room = ReplyRoom::new(evaluation);
        let mut found = Vec::with_capacity(take.min(set.len()).min(RESERVED_MAX) as usize);
        set.each((&from, &to), self.reverse, (skip, take), &mut |member, score| {
            room.take(member.len())?;
            found.push((Bytes::copy_from_slice(member), score));
            Ok(())
        })?;
        Ok(found)
    }

    /// The same as a reply of this shape, with an `element` for each member and its score.
    fn reply<T>(
        &self,
        evaluation: &Evaluation<'_>,
        (set, range): (&SortedSet<'_>, &Range),
        shape: fn(Vec<T>) -> Reply,
        element: impl Fn(Reply, f64) -> T,
    ) -> Result<Reply, Stop> {
        let Span { from, to, skip, take } = self.limited(set.span(range)?);
        let mut found = ReplyList::new(evaluation, shape, take.min(set.len()).min(RESERVED_MAX) as usize);
        set.each((&from, &to), self.reverse, (skip, take), &mut |member, score| {
            found.room.take(member.len())?;
            found.push(element(Reply::Bulk(Bytes::copy_from_slice(member)), score))
        })?;
        found.finish()
    }

    /// Applies LIMIT. A negative offset selects nothing.
    fn limited(&self, span: Span) -> Span {
        let Some((offset, count)) = self.limit else { return span };
        let Ok(skip) = u64::try_from(offset) else { return Span { take: 0, ..span } };
        Span { skip, take: u64::try_from(count).unwrap_or(u64::MAX), ..span }
    }
}

fn tell(evaluation: &mut Evaluation<'_>, command: Command<'_>, query: Query, is_zrange: bool) -> Result<Reply, Stop> {
    let query = query.parse(&command.args[4..], is_zrange)?;
    let range = query.range(&command.args[2], &command.args[3])?;
    let set = SortedSet::open(evaluation, &command.args[1])?;
    if query.with_scores {
        return query.reply(evaluation, (&set, &range), Reply::Pairs, |member, score| (member, Reply::Double(score)));
    }
    query.reply(evaluation, (&set, &range), Reply::Array, |member, _| member)
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(crate) fn zrange(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, Query::of(By::Position, false), true)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub(crate) fn zrevrange(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, Query::of(By::Position, true), false)
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub(crate) fn zrangebyscore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, Query::of(By::Score, false), false)
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub(crate) fn zrevrangebyscore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, Query::of(By::Score, true), false)
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub(crate) fn zrangebylex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, Query::of(By::Name, false), false)
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub(crate) fn zrevrangebylex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, Query::of(By::Name, true), false)
}

/// `ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
pub(crate) fn zrangestore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let query = Query { stores: true, ..Query::of(By::Position, false) }.parse(&command.args[5..], true)?;
    let range = query.range(&command.args[3], &command.args[4])?;
    let source = SortedSet::open(evaluation, &command.args[2])?;
    if let Some(overflow) = evaluation.context.meter.overflow() {
        let Span { from, to, skip, take } = query.limited(source.span(&range)?);
        return replace_with_many(evaluation, overflow, &command.args[1], |_, visit| {
            source.each((&from, &to), query.reverse, (skip, take), visit)
        });
    }
    let found = query.find(evaluation, &source, &range)?;
    replace(evaluation, &command.args[1], found)
}

/// `ZCOUNT key min max`
pub(crate) fn zcount(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    count(evaluation, command, &Range::scores(&command.args[2], &command.args[3])?)
}

/// `ZLEXCOUNT key min max`
pub(crate) fn zlexcount(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    count(evaluation, command, &Range::names(&command.args[2], &command.args[3])?)
}

fn count(evaluation: &mut Evaluation<'_>, command: Command<'_>, range: &Range) -> Result<Reply, Stop> {
    let set = SortedSet::open(evaluation, &command.args[1])?;
    let Span { from, to, .. } = set.span(range)?;
    let count = if from < to { set.position(&to)? - set.position(&from)? } else { 0 };
    Ok(Reply::Integer(count as i64))
}

/// `ZREMRANGEBYRANK key start stop`
pub(crate) fn zremrangebyrank(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    remove(evaluation, command, &Query::of(By::Position, false))
}

/// `ZREMRANGEBYSCORE key min max`
pub(crate) fn zremrangebyscore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    remove(evaluation, command, &Query::of(By::Score, false))
}

/// `ZREMRANGEBYLEX key min max`
pub(crate) fn zremrangebylex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    remove(evaluation, command, &Query::of(By::Name, false))
}

fn remove(evaluation: &mut Evaluation<'_>, command: Command<'_>, query: &Query) -> Result<Reply, Stop> {
    let range = query.range(&command.args[2], &command.args[3])?;
    let set = SortedSet::open(evaluation, &command.args[1])?;
    let Span { from, to, skip, take } = set.span(&range)?;
    if query.by != By::Position
        && let Members::Large(large) = &set.members
        && let Some(run) = large.few_within((&from, &to))?
    {
        set.remove_run(evaluation, &run)?;
        return Ok(Reply::Integer(run.len() as i64));
    }
    let first = set.position(&from)?.saturating_add(skip);
    let count = set.position(&to)?.saturating_sub(first).min(take);
    if count > 0 {
        set.remove_span(evaluation, first..first + count)?;
    }
    Ok(Reply::Integer(count as i64))
}
