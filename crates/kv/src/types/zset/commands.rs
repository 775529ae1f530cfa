//! ZADD, ZSCORE, ZRANK and related commands on single members.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_rdb::ScoreText;
use dstore_resp::Reply;
use smallvec::SmallVec;

use super::bounds::parse_score;
use super::place::{END, place};
use super::{Members, SortedSet};
use crate::eval::draws::{below, parse_count_with};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::stop::Stop;
use crate::types::collection::members::MemberTable;
use crate::types::collection::sample::{Member, Sampled};
use crate::types::collection::scan::MemberScan;
use crate::types::collection::strings::Strings;

const NAN: &str = "ERR resulting score is not a number (NaN)";

/// The options of ZADD.
#[derive(Default)]
struct AddOptions {
    /// NX.
    if_absent: bool,
    /// XX.
    if_present: bool,
    /// GT.
    if_greater: bool,
    /// LT.
    if_less: bool,
    /// CH: count members with a changed score too.
    count_changed: bool,
    /// INCR.
    increments: bool,
}

impl AddOptions {
    /// Parses the options. Returns them and the arguments after them.
    fn parse(args: &[Bytes]) -> (AddOptions, &[Bytes]) {
        let mut options = AddOptions::default();
        for (at, option) in args.iter().enumerate() {
            if !option.first().is_some_and(u8::is_ascii_alphabetic) {
                return (options, &args[at..]);
            }
            let flag = match option.to_ascii_uppercase().as_slice() {
                b"NX" => &mut options.if_absent,
                b"XX" => &mut options.if_present,
                b"GT" => &mut options.if_greater,
                b"LT" => &mut options.if_less,
                b"CH" => &mut options.count_changed,
                b"INCR" => &mut options.increments,
                _ => return (options, &args[at..]),
            };
            *flag = true;
        }
        (options, &[])
    }

    fn check(&self, pairs: usize) -> Result<(), Stop> {
        if self.if_absent && self.if_present {
            return Err(Stop::error("ERR XX and NX options at the same time are not compatible"));
        }
        if self.if_greater && self.if_less || self.if_absent && (self.if_greater || self.if_less) {
            return Err(Stop::error("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.increments && pairs != 1 {
            return Err(Stop::error("ERR INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// The new score of a member, if the options allow a change.
    fn decide(&self, before: Option<f64>, given: f64) -> Result<Option<f64>, Stop> {
        let Some(before) = before else { return Ok((!self.if_present).then_some(given)) };
        if self.if_absent {
            return Ok(None);
        }
        let score = if self.increments { before + given } else { given };
        if score.is_nan() {
            return Err(Stop::error(NAN));
        }
        Ok((!(self.if_greater && score <= before || self.if_less && score >= before)).then_some(score))
    }
}

/// The arguments of a ZADD or ZINCRBY.
struct Addition<'c> {
    options: AddOptions,
    /// Each member after the text of its score.
    pairs: &'c [[Bytes; 2]],
    scores: SmallVec<[f64; 4]>,
}

impl<'c> Addition<'c> {
    fn of_zadd(args: &'c [Bytes]) -> Result<Addition<'c>, Stop> {
        let (options, rest) = AddOptions::parse(&args[2..]);
        Addition::parse(options, rest)
    }

    fn of_zincrby(args: &'c [Bytes]) -> Result<Addition<'c>, Stop> {
        Addition::parse(AddOptions { increments: true, ..AddOptions::default() }, &args[2..])
    }

    #[inline]
    fn parse(options: AddOptions, rest: &'c [Bytes]) -> Result<Addition<'c>, Stop> {
        let (pairs @ [_, ..], []) = rest.as_chunks::<2>() else { return Err(Stop::error(errors::SYNTAX)) };
        options.check(pairs.len())?;
        let mut scores = SmallVec::with_capacity(pairs.len());
        for [score, _] in pairs {
            scores.push(parse_score(score).ok_or_else(|| Stop::error(errors::NOT_A_FLOAT))?);
        }
        Ok(Addition { options, pairs, scores })
    }

    /// Returns the reply, and whether the set has changed.
    fn apply<'a>(&self, evaluation: &mut Evaluation<'a>, set: &mut SortedSet<'a>) -> Result<(Reply, bool), Stop> {
        let members = || self.pairs.iter().map(|[_, member]| member);
        set.preload(members());
        let (mut added, mut changed, mut last) = (0, 0, None);
        // Members of a new set are stored together at the end.
        let mut new = (set.len() == 0).then(BTreeMap::new);
        for (&given, member) in self.scores.iter().zip(members()) {
            let before = match &new {
                Some(new) => new.get(member).copied(),
                None => set.score(member)?,
            };
            last = self.options.decide(before, given)?;
            let Some(score) = last else { continue };
            if before != Some(score) {
                match &mut new {
                    Some(new) => {
                        evaluation.context.meter.count_own_record(member.len())?;
                        new.insert(member.clone(), score);
                    }
                    None => set.put(evaluation, member, before, score)?,
                }
                added += i64::from(before.is_none());
                changed += i64::from(before.is_some());
            }
        }
        if let Some(new) = new {
            set.fill(evaluation, new)?;
        }
        let reply = match self.options {
            AddOptions { increments: true, .. } => last.map_or(Reply::Null, Reply::Double),
            AddOptions { count_changed: true, .. } => Reply::Integer(added + changed),
            _ => Reply::Integer(added),
        };
        Ok((reply, added + changed > 0))
    }
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member ...`
pub(crate) fn zadd(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    add(evaluation, command, Addition::of_zadd)
}

/// `ZINCRBY key increment member`
pub(crate) fn zincrby(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    add(evaluation, command, Addition::of_zincrby)
}

fn add<'c, 'a: 'c>(
    evaluation: &mut Evaluation<'a>,
    command: Command<'c>,
    parse: fn(&'c [Bytes]) -> Result<Addition<'c>, Stop>,
) -> Result<Reply, Stop> {
    let first = parse(command.args)?;
    let (mut set, mut is_changed) = (SortedSet::open(evaluation, &command.args[1])?, false);
    let reply = evaluation.fuse(first, parse, |evaluation, addition| {
        let (reply, has_changed) = addition.apply(evaluation, &mut set)?;
        is_changed |= has_changed;
        Ok(reply)
    })?;
    if is_changed {
        set.store(evaluation)?;
    }
    Ok(reply)
}

/// `ZREM key member ...`
pub(crate) fn zrem(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut set = SortedSet::open(evaluation, &command.args[1])?;
    set.preload(command.args[2..].iter());
    let mut removed = 0;
    for member in &command.args[2..] {
        if let Some(score) = set.score(member)? {
            set.take_out(member, score)?;
            removed += 1;
        }
    }
    if removed > 0 {
        set.store(evaluation)?;
    }
    Ok(Reply::Integer(removed))
}

/// `ZCARD key`
pub(crate) fn zcard(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(Reply::Integer(SortedSet::open(evaluation, &command.args[1])?.len() as i64))
}

/// `ZSCORE key member`
pub(crate) fn zscore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let score = SortedSet::open(evaluation, &command.args[1])?.score(&command.args[2])?;
    Ok(score.map_or(Reply::Null, Reply::Double))
}

/// `ZMSCORE key member ...`
pub(crate) fn zmscore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let set = SortedSet::open(evaluation, &command.args[1])?;
    let scores = command.args[2..].iter().map(|member| Ok(set.score(member)?.map_or(Reply::Null, Reply::Double)));
    scores.collect::<Result<_, Stop>>().map(Reply::Array)
}

/// `ZRANK key member [WITHSCORE]`
pub(crate) fn zrank(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    rank(evaluation, command, false)
}

/// `ZREVRANK key member [WITHSCORE]`
pub(crate) fn zrevrank(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    rank(evaluation, command, true)
}

fn rank(evaluation: &mut Evaluation<'_>, command: Command<'_>, reverse: bool) -> Result<Reply, Stop> {
    let with_score = match &command.args[3..] {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"WITHSCORE") => true,
        [_] => return Err(Stop::error(errors::SYNTAX)),
        _ => return Err(Stop::Reply(command.spec.arity_error())),
    };
    let member = &command.args[2];
    let set = SortedSet::open(evaluation, &command.args[1])?;
    let Some(score) = set.score(member)? else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let before = set.position(&place(score, member))?;
    let rank = Reply::Integer(if reverse { set.len() - 1 - before } else { before } as i64);
    Ok(if with_score { Reply::Array(vec![rank, Reply::Double(score)]) } else { rank })
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT n] [NOSCORES]`
pub(crate) fn zscan(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let cursor = MemberScan::cursor(&command.args[2])?;
    let Some(set) = SortedSet::read(evaluation, &command.args[1])? else {
        return Ok(MemberScan::reply(0, Vec::new()));
    };
    let scan = MemberScan::new(evaluation, cursor, command)?;
    let (mut found, mut strings) = (Vec::new(), Strings::expecting(2 * scan.count(evaluation).min(set.len())));
    let next = match &set.members {
        Members::Small(members) => {
            found.clone_from(members);
            0
        }
        Members::Large(_) if MemberScan::is_whole(evaluation, set.encoding(), set.len()) => {
            let score = |beside: Bytes| beside[..].try_into().map_or(f64::NAN, f64::from_be_bytes);
            found.extend(set.all(evaluation)?.into_iter().map(|(member, beside)| (member, score(beside))));
            0
        }
        Members::Large(large) => large.table.scan(scan.cursor, scan.count(evaluation), &mut |member, record| {
            let score = record.try_into().map_or(f64::NAN, f64::from_be_bytes);
            found.push((strings.copy(member), score));
        })?,
    };
    let mut room = ReplyRoom::new(evaluation);
    let mut wanted = Vec::new();
    for (member, score) in found {
        if !scan.wants(evaluation, &member)? || set.is_stale(&member, score)? {
            continue;
        }
        room.take(member.len())?;
        wanted.push(Reply::Bulk(member));
        if !scan.without_values() {
            wanted.push(Reply::Bulk(strings.copy(&ScoreText::new(score))));
        }
    }
    Ok(MemberScan::reply(next, wanted))
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub(crate) fn zrandmember(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(count) = command.args.get(2) else {
        let Some(set) = SortedSet::read(evaluation, &command.args[1])? else { return Ok(Reply::Null) };
        return Ok(set.draw(evaluation)?.map_or(Reply::Null, |(member, _)| Reply::Bulk(member)));
    };
    let (count, with_scores) = parse_count_with(count, &command.args[3..], b"WITHSCORES")?;
    let Some(set) = SortedSet::read(evaluation, &command.args[1])? else { return Ok(Reply::Array(Vec::new())) };
    let found = set.sample(evaluation, count)?.into_iter();
    if !with_scores {
        return Ok(Reply::Array(found.map(|(member, _)| Reply::Bulk(member)).collect()));
    }
    let score = |beside: Bytes| beside[..].try_into().map_or(f64::NAN, f64::from_be_bytes);
    Ok(Reply::Pairs(found.map(|(member, beside)| (Reply::Bulk(member), Reply::Double(score(beside)))).collect()))
}

/// Draws by rank: the records of members may be stale.
impl Sampled for SortedSet<'_> {
    fn len(&self) -> u64 {
        self.len
    }

    fn table(&self) -> Option<&MemberTable<'_>> {
        match &self.members {
            Members::Small(_) => None,
            Members::Large(large) => Some(&large.table),
        }
    }

    fn seen(&self, _: &Evaluation<'_>, member: &Bytes) -> Result<Option<Bytes>, Stop> {
        Ok(self.score(member)?.map(|score| Bytes::copy_from_slice(&score.to_be_bytes())))
    }

    fn draw(&self, evaluation: &mut Evaluation<'_>) -> Result<Option<Member>, Stop> {
        if self.len == 0 {
            return Ok(None);
        }
        let (member, score) = self.member_at(below(evaluation, self.len))?;
        Ok(Some((member.into(), Bytes::copy_from_slice(&score.to_be_bytes()))))
    }

    fn at(
        &self,
        _: &Evaluation<'_>,
        _: &MemberTable<'_>,
        positions: &[u64],
        room: &mut ReplyRoom<'_>,
    ) -> Result<Vec<Member>, Stop> {
        let (mut found, mut at) = (Vec::new(), 0);
        self.each((&[], END), false, (0, positions.last().map_or(0, |last| last + 1)), &mut |member, score| {
            let times = positions[found.len()..].iter().take_while(|position| **position == at).count();
            if times > 0 {
                (0..times).try_for_each(|_| room.take(member.len() + size_of::<f64>()))?;
                let drawn = (Bytes::copy_from_slice(member), Bytes::copy_from_slice(&score.to_be_bytes()));
                found.extend(std::iter::repeat_n(drawn, times));
            }
            at += 1;
            Ok(())
        })?;
        Ok(found)
    }

    fn all(&self, evaluation: &Evaluation<'_>) -> Result<Vec<Member>, Stop> {
        let mut room = ReplyRoom::new(evaluation);
        let mut found = Vec::new();
        self.each((&[], END), false, (0, u64::MAX), &mut |member, score| {
            room.take(member.len())?;
            found.push((Bytes::copy_from_slice(member), Bytes::copy_from_slice(&score.to_be_bytes())));
            Ok(())
        })?;
        Ok(found)
    }
}
