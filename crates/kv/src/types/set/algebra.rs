//! Operations on several sets: SINTER, SUNION, SDIFF, and their storing forms.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;
use indexmap::IndexSet;

use super::{Set, Visit};
use crate::eval::draws::keyed_hasher;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::reply_list::ReplyList;
use crate::eval::stop::Stop;
use crate::types::collection::members::Lookups;
use crate::types::collection::strings::Strings;

/// The operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Intersection,
    Union,
    Difference,
}

/// `SINTER key ...`
pub(crate) fn sinter(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, &command.args[1..], Operation::Intersection)
}

/// `SUNION key ...`
pub(crate) fn sunion(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, &command.args[1..], Operation::Union)
}

/// `SDIFF key ...`
pub(crate) fn sdiff(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, &command.args[1..], Operation::Difference)
}

/// `SINTERSTORE destination key ...`
pub(crate) fn sinterstore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    store(evaluation, command, Operation::Intersection)
}

/// `SUNIONSTORE destination key ...`
pub(crate) fn sunionstore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    store(evaluation, command, Operation::Union)
}

/// `SDIFFSTORE destination key ...`
pub(crate) fn sdiffstore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    store(evaluation, command, Operation::Difference)
}

/// `SINTERCARD numkeys key ... [LIMIT n]`
pub(crate) fn sintercard(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let count = parse_i64(&command.args[1]).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or_else(|| Stop::error("ERR numkeys should be greater than 0"))?;
    let Some((keys, options)) = command.args[2..].split_at_checked(count) else {
        return Err(Stop::error("ERR Number of keys can't be greater than number of args"));
    };
    let limit = parse_limit(options)?;
    let mut found = 0;
    combine(open_all(evaluation, keys)?, Operation::Intersection, limit, &mut |_| {
        found += 1;
        Ok(if found == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(Reply::Integer(found as i64))
}

/// The options of SINTERCARD and ZINTERCARD; 0 for no limit.
pub(crate) fn parse_limit(options: &[Bytes]) -> Result<u64, Stop> {
    let mut limit = 0;
    let mut options = ArgumentReader::new(options);
    while let Some(option) = options.next() {
        let value = options.next().filter(|_| option.eq_ignore_ascii_case(b"LIMIT"));
        let value = value.ok_or_else(|| Stop::error(errors::SYNTAX))?;
        let value = parse_i64(value).and_then(|limit| u64::try_from(limit).ok());
        limit = value.ok_or_else(|| Stop::error("ERR LIMIT can't be negative"))?;
    }
    Ok(limit)
}

fn tell(evaluation: &mut Evaluation<'_>, keys: &[Bytes], operation: Operation) -> Result<Reply, Stop> {
    let sets = open_all(evaluation, keys)?;
    let mut strings = Strings::expecting(sets.iter().map(Set::len).sum());
    if operation == Operation::Union {
        let mut room = ReplyRoom::new(evaluation);
        let mut found =
            IndexSet::<Bytes, _>::with_capacity_and_hasher(strings.capacity_hint(), keyed_hasher(evaluation));
        combine(sets, operation, 0, &mut |member| {
            if !found.contains(member) {
                room.take(member.len())?;
                found.insert(strings.copy(member));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        return Ok(Reply::Set(found.into_iter().map(Reply::Bulk).collect()));
    }
    let mut found = ReplyList::new(evaluation, Reply::Set, 0);
    combine(sets, operation, 0, &mut |member| {
        found.room.take(member.len())?;
        found.push(Reply::Bulk(strings.copy(member))).map(ControlFlow::Continue)
    })?;
    found.finish()
}

fn store(evaluation: &mut Evaluation<'_>, command: Command<'_>, operation: Operation) -> Result<Reply, Stop> {
    let sources = open_all(evaluation, &command.args[2..])?;
    let mut set = Set::new(evaluation.open(&command.args[1])?);
    set.fill(evaluation, |add| combine(sources, operation, 0, add))?;
    let len = set.len() as i64;
    set.store(evaluation)?;
    Ok(Reply::Integer(len))
}

fn open_all<'a>(evaluation: &Evaluation<'a>, keys: &[Bytes]) -> Result<Vec<Set<'a>>, Stop> {
    keys.iter().map(|key| Set::open(evaluation, key)).collect()
}

/// Visits the members of the result, until `visit` breaks or fails. Those of a union may repeat. `limit` says after how many members
/// `visit` will break; 0 for never.
fn combine(mut sets: Vec<Set<'_>>, operation: Operation, limit: u64, visit: &mut Visit<'_>) -> Result<(), Stop> {
    match operation {
        Operation::Union => return sets.iter().try_for_each(|set| set.expect_walk().and_then(|()| set.each(visit))),
        // Start with the smallest set: it has the fewest members to look up in the others.
        Operation::Intersection => sets.sort_by_key(Set::len),
        Operation::Difference => {}
    }
    let Some((first, others)) = sets.split_first_mut() else { return Ok(()) };
    if limit == 0 {
        first.expect_walk()?;
    }
    let mut lookups = Lookups::new(first.len(), limit);
    others.iter_mut().try_for_each(|other| other.prepare(&mut lookups))?;
    let wanted = operation == Operation::Intersection;
    first.each(&mut |member| {
        for other in &*others {
            if other.contains(member)? != wanted {
                return Ok(ControlFlow::Continue(()));
            }
        }
        visit(member)
    })
}
