//! HSET, HGET and related commands.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::Reply;

use super::{Field, Fields, Hash};
use crate::eval::draws::parse_count_with;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::extended::Extended;
use crate::eval::number::parse_i64;
use crate::eval::reply_list::ReplyList;
use crate::eval::stop::Stop;
use crate::types::collection::members::MemberTable;
use crate::types::collection::sample::Sampled;
use crate::types::collection::scan::MemberScan;
use crate::types::collection::strings::Strings;

/// `HSET key field value ...`
pub(crate) fn hset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    set(evaluation, command, Reply::Integer)
}

/// `HMSET key field value ...`
pub(crate) fn hmset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    set(evaluation, command, |_| Reply::OK)
}

/// `reply_for` gets the number of new fields.
fn set<'c, 'a: 'c>(
    evaluation: &mut Evaluation<'a>,
    command: Command<'c>,
    reply_for: fn(i64) -> Reply,
) -> Result<Reply, Stop> {
    let parse = |args: &'c [Bytes]| match args[2..].as_chunks::<2>() {
        (pairs, []) => Ok(pairs),
        _ => Err(Stop::Reply(command.spec.arity_error())),
    };
    let first = parse(command.args)?;
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let reply = evaluation.fuse(first, parse, |evaluation, pairs| {
        let fields = || pairs.iter().map(|[field, _]| field);
        hash.preload(fields());
        let mut added = 0;
        for [field, value] in pairs {
            added += i64::from(!hash.put(evaluation, field, value, None)?);
        }
        hash.tell(evaluation, "hset", fields());
        Ok(reply_for(added))
    })?;
    hash.store(evaluation)?;
    Ok(reply)
}

/// `HSETNX key field value`
pub(crate) fn hsetnx(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    if hash.get(evaluation, &command.args[2])?.is_some() {
        return Ok(Reply::Integer(0));
    }
    hash.put(evaluation, &command.args[2], &command.args[3], None)?;
    hash.tell(evaluation, "hset", [&command.args[2]]);
    hash.store(evaluation)?;
    Ok(Reply::Integer(1))
}

/// `HGET key field`
pub(crate) fn hget(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(hash) = Hash::read(evaluation, &command.args[1])? else { return Ok(Reply::Null) };
    Ok(hash.get(evaluation, &command.args[2])?.map_or(Reply::Null, |field| Reply::Bulk(field.value)))
}

/// `HMGET key field ...`
pub(crate) fn hmget(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let hash = Hash::open(evaluation, &command.args[1])?;
    let mut room = ReplyRoom::new(evaluation);
    let mut found = Vec::with_capacity(command.args.len() - 2);
    for name in &command.args[2..] {
        let field = hash.get(evaluation, name)?;
        room.take(field.as_ref().map_or(0, |field| field.value.len()))?;
        found.push(field.map_or(Reply::Null, |field| Reply::Bulk(field.value)));
    }
    Ok(Reply::Array(found))
}

/// `HDEL key field ...`
pub(crate) fn hdel(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let (before, mut removed) = (hash.len, 0);
    for name in &command.args[2..] {
        if hash.remove(evaluation, name)? {
            hash.tell(evaluation, "hdel", [name]);
            removed += 1;
        }
    }
    if hash.len < before {
        hash.store(evaluation)?;
    }
    Ok(Reply::Integer(removed))
}

/// `HLEN key`
pub(crate) fn hlen(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(Reply::Integer(Hash::open(evaluation, &command.args[1])?.len as i64))
}

/// `HSTRLEN key field`
pub(crate) fn hstrlen(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let field = Hash::open(evaluation, &command.args[1])?.get(evaluation, &command.args[2])?;
    Ok(Reply::Integer(field.map_or(0, |field| field.value.len() as i64)))
}

/// `HEXISTS key field`
pub(crate) fn hexists(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let field = Hash::open(evaluation, &command.args[1])?.get(evaluation, &command.args[2])?;
    Ok(Reply::Integer(field.is_some().into()))
}

/// `HKEYS key`
pub(crate) fn hkeys(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    list(evaluation, command, |name, _| name)
}

/// `HVALS key`
pub(crate) fn hvals(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    list(evaluation, command, |_, value| value)
}

fn list(
    evaluation: &mut Evaluation<'_>,
    command: Command<'_>,
    choose: impl for<'f> Fn(&'f [u8], &'f [u8]) -> &'f [u8],
) -> Result<Reply, Stop> {
    let hash = Hash::open(evaluation, &command.args[1])?;
    let mut strings = Strings::expecting(hash.len);
    let mut found = ReplyList::new(evaluation, Reply::Array, strings.capacity_hint());
    hash.table().map_or(Ok(()), MemberTable::expect_walk)?;
    hash.each(evaluation, &mut |name, field| {
        let chosen = choose(name, field.value);
        found.room.take(chosen.len())?;
        found.push(Reply::Bulk(strings.copy(chosen))).map(ControlFlow::Continue)
    })?;
    found.finish()
}

/// `HGETALL key`
pub(crate) fn hgetall(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let hash = Hash::open(evaluation, &command.args[1])?;
    let mut found = ReplyList::new(evaluation, Reply::Map, Strings::expecting(hash.len).capacity_hint());
    each_pair(evaluation, &hash, |name, value| {
        found.room.take(name.len())?;
        found.room.take(value.len())?;
        found.push((Reply::Bulk(name), Reply::Bulk(value)))
    })?;
    found.finish()
}

/// Visits copies of the name and the value of each field.
#[inline]
fn each_pair(
    evaluation: &Evaluation<'_>,
    hash: &Hash<'_>,
    mut visit: impl FnMut(Bytes, Bytes) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let (mut names, mut values) = (Strings::expecting(hash.len), Strings::expecting(hash.len));
    hash.table().map_or(Ok(()), MemberTable::expect_walk)?;
    hash.each(evaluation, &mut |name, field| {
        visit(names.copy(name), values.copy(field.value)).map(ControlFlow::Continue)
    })
}

/// `HINCRBY key field increment`
pub(crate) fn hincrby(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    fn parse(args: &[Bytes]) -> Result<(&Bytes, i64), Stop> {
        Ok((&args[2], parse_i64(&args[3]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?))
    }
    let first = parse(command.args)?;
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let reply = evaluation.fuse(first, parse, |evaluation, (name, increment)| {
        let (old, deadline_ms) = match hash.get(evaluation, name)? {
            None => (0, None),
            Some(field) => {
                let old = parse_i64(&field.value).ok_or_else(|| Stop::error("ERR hash value is not an integer"))?;
                (old, field.deadline_ms)
            }
        };
        let new = old.checked_add(increment).ok_or_else(|| Stop::error(errors::OVERFLOW))?;
        hash.put(evaluation, name, itoa::Buffer::new().format(new).as_bytes(), deadline_ms)?;
        hash.tell(evaluation, "hincrby", [name]);
        Ok(Reply::Integer(new))
    })?;
    hash.store(evaluation)?;
    Ok(reply)
}

/// `HINCRBYFLOAT key field increment`
pub(crate) fn hincrbyfloat(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    const NAN: &str = "ERR value is NaN or Infinity";
    let increment = Extended::parse(&command.args[3]).ok_or_else(|| Stop::error(errors::NOT_A_FLOAT))?;
    if increment.sum(Extended::ZERO).and_then(Extended::to_decimal).is_none() {
        return Err(Stop::error(NAN));
    }
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let (old, deadline_ms) = match hash.get(evaluation, &command.args[2])? {
        None => (Extended::ZERO, None),
        Some(field) => {
            let old = Extended::parse(&field.value).ok_or_else(|| Stop::error("ERR hash value is not a float"))?;
            (old, field.deadline_ms)
        }
    };
    let new = old.sum(increment).and_then(Extended::to_decimal);
    let new = Bytes::from(new.ok_or_else(|| Stop::error(errors::NAN_OR_INFINITY))?);
    hash.put(evaluation, &command.args[2], &new, deadline_ms)?;
    hash.tell(evaluation, "hincrbyfloat", [&command.args[2]]);
    hash.store(evaluation)?;
    Ok(Reply::Bulk(new))
}

/// `HSCAN key cursor [MATCH pattern] [COUNT n] [NOVALUES]`
pub(crate) fn hscan(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let cursor = MemberScan::cursor(&command.args[2])?;
    let Some(hash) = Hash::read(evaluation, &command.args[1])? else {
        return Ok(MemberScan::reply(0, Vec::new()));
    };
    let scan = MemberScan::new(evaluation, cursor, command)?;
    let mut room = ReplyRoom::new(evaluation);
    let (mut found, mut strings) = (Vec::new(), Strings::expecting(2 * scan.count(evaluation).min(hash.len)));
    let mut take = |name: &[u8], field: Field<&[u8]>| {
        if !evaluation.has_passed(field.deadline_ms)? && scan.wants(evaluation, name)? {
            room.take(name.len())?;
            found.push(Reply::Bulk(strings.copy(name)));
            if !scan.without_values() {
                room.take(field.value.len())?;
                found.push(Reply::Bulk(strings.copy(field.value)));
            }
        }
        Ok(())
    };
    let next = match &hash.fields {
        Fields::Large(table) if !MemberScan::is_whole(evaluation, hash.encoding(), hash.len) => {
            let mut taken = Ok(());
            let next = table.scan(scan.cursor, scan.count(evaluation), &mut |name, data| {
                if taken.is_ok() {
                    taken = Field::decode(data).ok_or_else(|| hash.corrupt()).and_then(|field| take(name, field));
                }
            })?;
            taken.map(|()| next)?
        }
        _ => {
            hash.each(evaluation, &mut |name, field| take(name, field).map(ControlFlow::Continue))?;
            0
        }
    };
    Ok(MemberScan::reply(next, found))
}

/// `HRANDFIELD key [count [WITHVALUES]]`
pub(crate) fn hrandfield(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(count) = command.args.get(2) else {
        let Some(hash) = Hash::read(evaluation, &command.args[1])? else { return Ok(Reply::Null) };
        return Ok(hash.draw(evaluation)?.map_or(Reply::Null, |(name, _)| Reply::Bulk(name)));
    };
    let (count, with_values) = parse_count_with(count, &command.args[3..], b"WITHVALUES")?;
    let Some(hash) = Hash::read(evaluation, &command.args[1])? else { return Ok(Reply::Array(Vec::new())) };
    let found = hash.sample(evaluation, count)?;
    if with_values {
        return Ok(Reply::Pairs(
            found.into_iter().map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value))).collect(),
        ));
    }
    Ok(Reply::Array(found.into_iter().map(|(name, _)| Reply::Bulk(name)).collect()))
}

impl Sampled for Hash<'_> {
    fn len(&self) -> u64 {
        self.len
    }

    fn table(&self) -> Option<&MemberTable<'_>> {
        match &self.fields {
            Fields::Small { .. } => None,
            Fields::Large(table) => Some(table),
        }
    }

    fn seen(&self, evaluation: &Evaluation<'_>, member: &Bytes) -> Result<Option<Bytes>, Stop> {
        Ok(self.get(evaluation, member)?.map(|field| field.value))
    }

    fn all(&self, evaluation: &Evaluation<'_>) -> Result<Vec<(Bytes, Bytes)>, Stop> {
        let (mut room, mut found) = (ReplyRoom::new(evaluation), Vec::new());
        each_pair(evaluation, self, |name, value| {
            room.take(name.len())?;
            room.take(value.len())?;
            found.push((name, value));
            Ok(())
        })?;
        Ok(found)
    }
}
