//! Strings: GET, SET and related commands.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::key;

use crate::eval::deadline::TimeForm;
use crate::eval::error::ViewError;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom, Slot};
use crate::eval::meter::Meter;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::eval::value::{Record, WHOLE_BYTES_MAX};
use crate::eval::view::View;
use crate::types::string::comparison::Comparison;
use crate::types::string::draft::Draft;
use crate::types::string::options::{SetOptions, TtlOption, deadline_ms, parse_getex};

/// The value as a reply; null if the key is missing.
fn value_reply(view: &dyn View, record: Option<Record>) -> Result<Reply, ViewError> {
    record.map_or(Ok(Reply::Null), |record| record.into_value(view).map(Reply::Bulk))
}

/// Longest string that a reply passes on in parts. Longer ones are read by one scan, because each part costs a lookup.
const PARTS_BYTES_MAX: usize = 1 << 20;

/// `GET key`
pub(crate) fn get(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(record) = evaluation.read_as(Kind::String, &command.args[1])? else { return Ok(Reply::Null) };
    match record.chunks() {
        Some(_) => Ok(range_reply(evaluation.view, &record, 0..record.len())?),
        None => Ok(Reply::Bulk(record.into_value(evaluation.view)?)),
    }
}

/// A range of a string as a reply. A long range shares the memory of the chunks.
fn range_reply(view: &dyn View, record: &Record, range: Range<usize>) -> Result<Reply, ViewError> {
    let is_long = range.len() >= record.len().min(WHOLE_BYTES_MAX);
    match record.chunks().filter(|_| is_long && range.len() <= PARTS_BYTES_MAX) {
        Some(chunks) => chunks.parts(view, range).map(Reply::Parts),
        None => record.part(view, range).map(Reply::Bulk),
    }
}

/// A shortcut for the most frequent command: GET of a key that is absent, or a whole string that is alive at `now_ms`. In any other
/// case it returns none, and [`evaluate`](crate::evaluate) must answer.
///
/// # Errors
/// If the view fails, or the meter has run out.
#[inline]
pub fn get_plain(
    view: &impl View,
    meter: &Meter<'_>,
    (db, name): (u8, &[u8]),
    now_ms: u64,
) -> Result<Option<Reply>, ViewError> {
    let Some(stored) = view.get(&key::encode_buf(db, name))? else {
        meter.count_record(0)?;
        return Ok(Some(Reply::Null));
    };
    match Head::decode(&stored) {
        Ok(head) if head.kind == Kind::String && head.chunked.is_none() && !head.expired_at(now_ms) => {
            meter.count_record(stored.len())?;
            Ok(Some(Reply::Bulk(head.into_value(stored))))
        }
        _ => Ok(None),
    }
}

/// `STRLEN key`
pub(crate) fn strlen(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let len = evaluation.read_as(Kind::String, &command.args[1])?.map_or(0, |record| record.len());
    Ok(Reply::Integer(len as i64))
}

/// `MGET key ...`
pub(crate) fn mget(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut room = ReplyRoom::new(evaluation);
    let mut found = Vec::with_capacity(command.args.len() - 1);
    for key in &command.args[1..] {
        found.push(value_of(evaluation, key, &mut room)?);
    }
    Ok(Reply::Array(found))
}

/// A value within a larger reply; null if it is not a string.
fn value_of(evaluation: &Evaluation<'_>, key: &[u8], room: &mut ReplyRoom<'_>) -> Result<Reply, Stop> {
    let record = evaluation.read(key)?.filter(|record| record.head.kind == Kind::String);
    room.take(record.as_ref().map_or(0, Record::len))?;
    Ok(value_reply(evaluation.view, record)?)
}

/// `SET key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub(crate) fn set(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = match &command.args[3..] {
        [] => SetOptions::default(),
        options => SetOptions::parse(options)?,
    };
    let new_deadline_ms = match options.ttl {
        TtlOption::Expire(form, time) => Some(deadline_ms(evaluation, command.spec, form, time)?),
        _ => None,
    };
    let key = &command.args[1];
    let is_read = options.get || options.comparison.is_some();
    let slot = if is_read { evaluation.open_as(Kind::String, key)? } else { evaluation.open(key)? };
    let present = slot.live().is_some();
    let old = if options.get { slot.string(evaluation.view)? } else { Reply::Null };
    let holds = |(comparison, given): (Comparison, &Bytes)| comparison.holds(evaluation, &slot, given);
    if (options.if_absent && present)
        || (options.if_present && !present)
        || !options.comparison.map_or(Ok(true), holds)?
    {
        return Ok(old);
    }
    let expires_at_ms = match options.ttl {
        TtlOption::Keep => slot.expires_at_ms(),
        _ => new_deadline_ms,
    };
    put_until(evaluation, &slot, &command.args[2], expires_at_ms)?;
    Ok(if options.get { old } else { Reply::OK })
}

/// Stores a value whose expiry may already have passed (EXAT or PXAT in the past); the key is then removed instead.
fn put_until(
    evaluation: &mut Evaluation<'_>,
    slot: &Slot,
    value: &Bytes,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    match expires_at_ms {
        Some(deadline_ms) if deadline_ms <= evaluation.time_ms() => evaluation.remove(slot),
        _ => {
            evaluation.put(slot, value, expires_at_ms)?;
        }
    }
    Ok(())
}

/// `SETEX key seconds value`
pub(crate) fn setex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    set_expiring(evaluation, command, TimeForm::EX)
}

/// `PSETEX key ms value`
pub(crate) fn psetex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    set_expiring(evaluation, command, TimeForm::PX)
}

fn set_expiring(evaluation: &mut Evaluation<'_>, command: Command<'_>, form: TimeForm) -> Result<Reply, Stop> {
    let deadline_ms = deadline_ms(evaluation, command.spec, form, &command.args[2])?;
    let slot = evaluation.open(&command.args[1])?;
    put_until(evaluation, &slot, &command.args[3], Some(deadline_ms))?;
    Ok(Reply::OK)
}

/// `GETSET key value`
pub(crate) fn getset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    let old = slot.string(evaluation.view)?;
    evaluation.put(&slot, &command.args[2], None)?;
    Ok(old)
}

/// `SETNX key value`
pub(crate) fn setnx(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open(&command.args[1])?;
    if slot.live().is_some() {
        return Ok(Reply::Integer(0));
    }
    evaluation.put(&slot, &command.args[2], None)?;
    Ok(Reply::Integer(1))
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
pub(crate) fn getex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let ttl = parse_getex(&command.args[2..])?;
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    let Some(record) = slot.live() else {
        return Ok(Reply::Null);
    };
    let value = record.value(evaluation.view)?;
    match ttl {
        TtlOption::Unsaid | TtlOption::Keep => {}
        TtlOption::Persist if slot.expires_at_ms().is_none() => {}
        TtlOption::Persist => evaluation.set_expiry(slot, None)?,
        TtlOption::Expire(form, time) => {
            let deadline_ms = deadline_ms(evaluation, command.spec, form, time)?;
            if deadline_ms <= evaluation.time_ms() {
                evaluation.remove(&slot);
            } else {
                evaluation.set_expiry(slot, Some(deadline_ms))?;
            }
        }
    }
    Ok(Reply::Bulk(value))
}

/// `GETDEL key`
pub(crate) fn getdel(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    let value = slot.string(evaluation.view)?;
    if slot.live().is_some() {
        evaluation.remove(&slot);
    }
    Ok(value)
}

/// `APPEND key value`
pub(crate) fn append(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    let tail = &command.args[2];
    let len = slot.live().map_or(0, Record::len);
    check_len(evaluation, len, tail.len())?;
    let mut draft = Draft::new(evaluation, slot)?;
    draft.write(evaluation.view, len, tail)?;
    draft.store(evaluation)?;
    Ok(Reply::Integer((len + tail.len()) as i64))
}

/// `SETRANGE key offset value`
pub(crate) fn setrange(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let offset = parse_i64(&command.args[2]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    let offset = usize::try_from(offset).map_err(|_| Stop::error("ERR offset is out of range"))?;
    let part = &command.args[3];
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    if part.is_empty() {
        return Ok(Reply::Integer(slot.live().map_or(0, Record::len) as i64));
    }
    check_len(evaluation, offset, part.len())?;
    let mut draft = Draft::new(evaluation, slot)?;
    draft.write(evaluation.view, offset, part)?;
    let len = draft.len();
    draft.store(evaluation)?;
    Ok(Reply::Integer(len as i64))
}

/// Checks the length that a string would have.
fn check_len(evaluation: &Evaluation<'_>, len: usize, more: usize) -> Result<(), Stop> {
    let (limits, len) = (evaluation.context.limits, len.saturating_add(more));
    if len > limits.value_bytes_max {
        return Err(Stop::value_too_long(limits, len as u64, errors::STRING_TOO_LONG));
    }
    Ok(())
}

/// `GETRANGE key start end` and `SUBSTR key start end`; the range is inclusive.
pub(crate) fn getrange(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let position = |at: usize| parse_i64(&command.args[at]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER));
    let (start, end) = (position(2)?, position(3)?);
    let Some(record) = evaluation.read_as(Kind::String, &command.args[1])? else {
        return Ok(Reply::Bulk(Bytes::new()));
    };
    Ok(range_reply(evaluation.view, &record, positions(record.len(), start, end))?)
}

/// The positions from `start` to `end` (inclusive; negative values count from the end) within `len`.
pub(crate) fn positions(len: usize, start: i64, end: i64) -> Range<usize> {
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let from_front = |at: i64| {
        let at = if at < 0 { at.saturating_add_unsigned(len as u64) } else { at };
        usize::try_from(at.max(0)).expect("not negative")
    };
    let (start, end) = (from_front(start), from_front(end).saturating_add(1).min(len));
    if start < end { start..end } else { 0..0 }
}

/// `MSET key value ...`
pub(crate) fn mset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    for (key, value) in last_of_each(command)? {
        let slot = evaluation.open(key)?;
        evaluation.put(&slot, value, None)?;
    }
    Ok(Reply::OK)
}

/// `MSETNX key value ...`
pub(crate) fn msetnx(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let pairs = last_of_each(command)?;
    let mut slots = Vec::with_capacity(pairs.len());
    for (key, value) in pairs {
        let slot = evaluation.open(key)?;
        if slot.live().is_some() {
            return Ok(Reply::Integer(0));
        }
        slots.push((slot, value));
    }
    for (slot, value) in slots {
        evaluation.put(&slot, value, None)?;
    }
    Ok(Reply::Integer(1))
}

/// `MSETEX n key value ... [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub(crate) fn msetex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let count = parse_i64(&command.args[1]).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count.ok_or_else(|| Stop::error("ERR invalid numkeys value"))?;
    let split = command.args[2..].split_at_checked(2 * count as usize);
    let (pairs, options) = split.ok_or_else(|| Stop::error("ERR wrong number of key-value pairs"))?;
    let options = SetOptions::parse(options)?;
    if options.get || options.comparison.is_some() {
        return Err(Stop::error(errors::SYNTAX));
    }
    let new_deadline_ms = match options.ttl {
        TtlOption::Expire(form, time) => Some(deadline_ms(evaluation, command.spec, form, time)?),
        _ => None,
    };
    let pairs = last_pairs(pairs);
    let mut slots = Vec::with_capacity(pairs.len());
    for (key, value) in pairs {
        let slot = evaluation.open(key)?;
        let is_present = slot.live().is_some();
        if (options.if_absent && is_present) || (options.if_present && !is_present) {
            return Ok(Reply::Integer(0));
        }
        slots.push((slot, value));
    }
    for (slot, value) in slots {
        let kept = slot.expires_at_ms().filter(|_| options.ttl == TtlOption::Keep);
        put_until(evaluation, &slot, value, new_deadline_ms.or(kept))?;
    }
    Ok(Reply::Integer(1))
}

/// The pairs of MSET. For a repeated key the last value counts, as if the pairs were set one after the other.
fn last_of_each(command: Command<'_>) -> Result<Vec<(&Bytes, &Bytes)>, Stop> {
    let pairs = &command.args[1..];
    if !pairs.len().is_multiple_of(2) {
        return Err(Stop::Reply(command.spec.arity_error()));
    }
    Ok(last_pairs(pairs))
}

/// Pairs of keys and values in their order, without those whose key is repeated later.
fn last_pairs(pairs: &[Bytes]) -> Vec<(&Bytes, &Bytes)> {
    let pairs = || pairs.as_chunks::<2>().0.iter().enumerate();
    let last: BTreeMap<&Bytes, usize> = pairs().map(|(at, pair)| (&pair[0], at)).collect();
    pairs().filter(|(at, pair)| last[&pair[0]] == *at).map(|(_, pair)| (&pair[0], &pair[1])).collect()
}

/// The keys of a command in their order, without duplicates.
pub(crate) fn distinct(keys: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let mut seen = BTreeSet::new();
    // Keys that come from KEYS or SCAN are ascending, and need no set.
    let are_ascending = keys.is_sorted_by(|one, next| one < next);
    keys.iter().filter(move |key| are_ascending || seen.insert(*key))
}
