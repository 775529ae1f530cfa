//! SADD, SPOP and related commands on one set.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::Reply;

use super::{Members, Set};
use crate::eval::draws::parse_count;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::reply_list::ReplyList;
use crate::eval::stop::Stop;
use crate::types::collection::members::MemberTable;
use crate::types::collection::sample::{Member, Sampled};
use crate::types::collection::scan::MemberScan;
use crate::types::collection::strings::Strings;

/// `SADD key member ...`
pub(crate) fn sadd(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut set = Set::open(evaluation, &command.args[1])?;
    let len_before = set.len();
    let reply = evaluation.fuse(command.args, Ok, |evaluation, args| {
        set.preload(args[2..].iter());
        let mut added = 0;
        for member in &args[2..] {
            added += i64::from(set.add(evaluation, member)?);
        }
        Ok(Reply::Integer(added))
    })?;
    if set.len() > len_before {
        set.store(evaluation)?;
    }
    Ok(reply)
}

/// `SREM key member ...`
pub(crate) fn srem(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut set = Set::open(evaluation, &command.args[1])?;
    set.preload(command.args[2..].iter());
    let mut removed = 0;
    for member in &command.args[2..] {
        removed += i64::from(set.remove(member)?);
    }
    if removed > 0 {
        set.store(evaluation)?;
    }
    Ok(Reply::Integer(removed))
}

/// `SISMEMBER key member`
pub(crate) fn sismember(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let found = Set::open(evaluation, &command.args[1])?.contains(&command.args[2])?;
    Ok(Reply::Integer(found.into()))
}

/// `SMISMEMBER key member ...`
pub(crate) fn smismember(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let set = Set::open(evaluation, &command.args[1])?;
    let found = command.args[2..].iter().map(|member| Ok(Reply::Integer(set.contains(member)?.into())));
    found.collect::<Result<_, Stop>>().map(Reply::Array)
}

/// `SCARD key`
pub(crate) fn scard(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(Reply::Integer(Set::open(evaluation, &command.args[1])?.len() as i64))
}

/// `SMEMBERS key`
pub(crate) fn smembers(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let set = Set::open(evaluation, &command.args[1])?;
    if set.needs_sorting() {
        return Ok(Reply::Set(set.all(evaluation)?.into_iter().map(Reply::Bulk).collect()));
    }
    set.expect_walk()?;
    let mut strings = Strings::expecting(set.len());
    let mut found = ReplyList::new(evaluation, Reply::Set, strings.capacity_hint());
    set.each(&mut |member| {
        found.room.take(member.len())?;
        found.push(Reply::Bulk(strings.copy(member))).map(ControlFlow::Continue)
    })?;
    found.finish()
}

/// `SMOVE source destination member`
pub(crate) fn smove(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (source, destination, member) = (&command.args[1], &command.args[2], &command.args[3]);
    let Some(mut from) = Set::read(evaluation, source)? else { return Ok(Reply::Integer(0)) };
    let mut to = Set::open(evaluation, destination)?;
    if source == destination {
        return Ok(Reply::Integer(from.contains(member)?.into()));
    }
    if !from.remove(member)? {
        return Ok(Reply::Integer(0));
    }
    from.store(evaluation)?;
    if to.add(evaluation, member)? {
        to.store(evaluation)?;
    }
    Ok(Reply::Integer(1))
}

/// `SPOP key [count]`
pub(crate) fn spop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let count = match &command.args[2..] {
        [] => None,
        [count] => {
            let count = parse_i64(count).filter(|count| *count >= 0);
            Some(count.ok_or_else(|| Stop::error("ERR value is out of range, must be positive"))?)
        }
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    let Some(mut set) = Set::read(evaluation, &command.args[1])? else {
        return Ok(count.map_or(Reply::Null, |_| Reply::Set(Vec::new())));
    };
    let found = match count {
        Some(0) => return Ok(Reply::Set(Vec::new())),
        Some(count) => set.sample(evaluation, count)?,
        None => set.draw(evaluation)?.into_iter().collect(),
    };
    if found.len() as u64 == set.len {
        set.len = 0;
    } else {
        for (member, _) in &found {
            set.remove(member)?;
        }
    }
    set.store(evaluation)?;
    let mut found = found.into_iter().map(|(member, _)| Reply::Bulk(member));
    Ok(match count {
        Some(_) => Reply::Set(found.collect()),
        None => found.next().unwrap_or(Reply::Null),
    })
}

/// `SRANDMEMBER key [count]`
pub(crate) fn srandmember(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let count = match &command.args[2..] {
        [] => None,
        [count] => Some(parse_count(count)?),
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    let set = Set::read(evaluation, &command.args[1])?;
    match (set, count) {
        (None, None) => Ok(Reply::Null),
        (None, Some(_)) => Ok(Reply::Array(Vec::new())),
        (Some(set), None) => Ok(set.draw(evaluation)?.map_or(Reply::Null, |(member, _)| Reply::Bulk(member))),
        (Some(set), Some(count)) => {
            let found = set.sample(evaluation, count)?;
            Ok(Reply::Array(found.into_iter().map(|(member, _)| Reply::Bulk(member)).collect()))
        }
    }
}

/// `SSCAN key cursor [MATCH pattern] [COUNT n]`
pub(crate) fn sscan(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let cursor = MemberScan::cursor(&command.args[2])?;
    let Some(set) = Set::read(evaluation, &command.args[1])? else { return Ok(MemberScan::reply(0, Vec::new())) };
    let scan = MemberScan::new(evaluation, cursor, command)?;
    let mut found = Vec::new();
    let next = match &set.members {
        Members::Large(table) if !MemberScan::is_whole(evaluation, set.encoding(), set.len()) => {
            let mut strings = Strings::expecting(scan.count(evaluation));
            table.scan(scan.cursor, scan.count(evaluation), &mut |member, _| found.push(strings.copy(member)))?
        }
        _ => {
            found = set.all(evaluation)?;
            0
        }
    };
    let mut room = ReplyRoom::new(evaluation);
    let mut wanted = Vec::new();
    for member in found {
        if !scan.wants(evaluation, &member)? {
            continue;
        }
        room.take(member.len())?;
        wanted.push(Reply::Bulk(member));
    }
    Ok(MemberScan::reply(next, wanted))
}

impl Sampled for Set<'_> {
    fn len(&self) -> u64 {
        self.len
    }

    fn table(&self) -> Option<&MemberTable<'_>> {
        match &self.members {
            Members::Large(table) => Some(table),
            _ => None,
        }
    }

    fn seen(&self, _: &Evaluation<'_>, _: &Bytes) -> Result<Option<Bytes>, Stop> {
        Ok(Some(Bytes::new()))
    }

    fn all(&self, evaluation: &Evaluation<'_>) -> Result<Vec<Member>, Stop> {
        Ok(Set::all(self, evaluation)?.into_iter().map(|member| (member, Bytes::new())).collect())
    }
}
