//! Expiring fields: HEXPIRE, HTTL and related commands, HSETEX, HGETEX, HGETDEL.

use bytes::Bytes;
use dstore_resp::Reply;

use super::Hash;
use crate::evaluation::{Command, Evaluation, ReplyRoom};
use crate::expiry::{Condition, deadline_ms, told};
use crate::number::parse_i64;
use crate::options::{TimeForm, TtlOption, expire_option, invalid_expire_time};
use crate::stop::Stop;
use crate::{errors, options};

const NUMFIELDS: &str = "ERR numfields should be greater than 0 and match the provided number of fields";

/// Parses `FIELDS n field ...`, with `each` arguments per field.
fn fields(args: &[Bytes], each: usize) -> Result<&[Bytes], Stop> {
    let [word, count, fields @ ..] = args else { return Err(Stop::error(errors::SYNTAX)) };
    if !word.eq_ignore_ascii_case(b"FIELDS") {
        return Err(Stop::error(errors::SYNTAX));
    }
    let count = parse_i64(count).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    let wanted = usize::try_from(count).ok().filter(|count| *count > 0).and_then(|count| count.checked_mul(each));
    if wanted == Some(fields.len()) { Ok(fields) } else { Err(Stop::error(NUMFIELDS)) }
}

/// The position of `FIELDS`.
fn fields_at(args: &[Bytes], from: usize) -> usize {
    let found = args[from..].iter().position(|arg| arg.eq_ignore_ascii_case(b"FIELDS"));
    found.map_or(args.len(), |at| from + at)
}

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS n field ...`
pub(crate) fn hexpire(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    expire(evaluation, command, TimeForm::EX)
}

/// `HPEXPIRE key ms [NX | XX | GT | LT] FIELDS n field ...`
pub(crate) fn hpexpire(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    expire(evaluation, command, TimeForm::PX)
}

/// `HEXPIREAT key seconds [NX | XX | GT | LT] FIELDS n field ...`
pub(crate) fn hexpireat(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    expire(evaluation, command, TimeForm::EXAT)
}

/// `HPEXPIREAT key ms [NX | XX | GT | LT] FIELDS n field ...`
pub(crate) fn hpexpireat(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    expire(evaluation, command, TimeForm::PXAT)
}

fn expire(evaluation: &mut Evaluation<'_>, command: Command<'_>, form: TimeForm) -> Result<Reply, Stop> {
    let at = fields_at(command.args, 3);
    let condition = Condition::parse(&command.args[3..at])?;
    let fields = fields(&command.args[at..], 1)?;
    let time = parse_i64(&command.args[2]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    let invalid = || Stop::Reply(invalid_expire_time(command.spec));
    let deadline_ms = deadline_ms(form, time, evaluation.time_ms()).filter(|_| time >= 0).ok_or_else(invalid)?;
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let deadline = u64::try_from(deadline_ms).ok().filter(|deadline_ms| *deadline_ms > evaluation.time_ms());
    let (mut has_changed, mut done) = (false, Vec::with_capacity(fields.len()));
    for name in fields {
        let outcome = match hash.get(evaluation, name)? {
            None => -2,
            Some(field) if !condition.holds(field.deadline_ms, deadline_ms) => 0,
            Some(field) if deadline.is_some() => {
                hash.put(evaluation, name, &field.value, deadline)?;
                1
            }
            // The deadline has already passed: delete the field at once.
            Some(_) => {
                hash.remove(evaluation, name)?;
                2
            }
        };
        has_changed |= outcome > 0;
        done.push(Reply::Integer(outcome));
    }
    if has_changed {
        hash.store(evaluation)?;
    }
    Ok(Reply::Array(done))
}

/// `HPERSIST key FIELDS n field ...`
pub(crate) fn hpersist(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let fields = fields(&command.args[2..], 1)?;
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let (mut has_changed, mut done) = (false, Vec::with_capacity(fields.len()));
    for name in fields {
        let outcome = match hash.get(evaluation, name)? {
            None => -2,
            Some(field) if field.deadline_ms.is_none() => -1,
            Some(field) => {
                hash.put(evaluation, name, &field.value, None)?;
                has_changed = true;
                1
            }
        };
        done.push(Reply::Integer(outcome));
    }
    if has_changed {
        hash.store(evaluation)?;
    }
    Ok(Reply::Array(done))
}

/// `HTTL key FIELDS n field ...`
pub(crate) fn httl(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, TimeForm::EX)
}

/// `HPTTL key FIELDS n field ...`
pub(crate) fn hpttl(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, TimeForm::PX)
}

/// `HEXPIRETIME key FIELDS n field ...`
pub(crate) fn hexpiretime(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, TimeForm::EXAT)
}

/// `HPEXPIRETIME key FIELDS n field ...`
pub(crate) fn hpexpiretime(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, TimeForm::PXAT)
}

fn tell(evaluation: &mut Evaluation<'_>, command: Command<'_>, form: TimeForm) -> Result<Reply, Stop> {
    let fields = fields(&command.args[2..], 1).map_err(|stop| match stop {
        // In Valkey the reading commands report this error differently.
        Stop::Reply(Reply::Error(text)) if text == NUMFIELDS => Stop::error(errors::SYNTAX),
        stop => stop,
    })?;
    let hash = Hash::open(evaluation, &command.args[1])?;
    let mut done = Vec::with_capacity(fields.len());
    for name in fields {
        let field = hash.get(evaluation, name)?;
        done.push(Reply::Integer(field.map_or(-2, |field| told(evaluation, field.deadline_ms, form))));
    }
    Ok(Reply::Array(done))
}

/// `HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS n field ...`
pub(crate) fn hgetex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let at = fields_at(command.args, 2);
    let ttl = options::parse_getex(&command.args[2..at])?;
    let fields = fields(&command.args[at..], 1)?;
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let new_deadline_ms = expiry(evaluation, command, ttl)?;
    let mut room = ReplyRoom::new(evaluation);
    let (mut has_changed, mut found) = (false, Vec::with_capacity(fields.len()));
    for name in fields {
        let Some(field) = hash.get(evaluation, name)? else {
            found.push(Reply::Null);
            continue;
        };
        has_changed |= match (ttl, new_deadline_ms) {
            (TtlOption::Unsaid | TtlOption::Keep, _) => false,
            (TtlOption::Persist, _) if field.deadline_ms.is_none() => false,
            (TtlOption::Expire(..), Some(deadline_ms)) if deadline_ms <= evaluation.time_ms() => {
                hash.remove(evaluation, name)?
            }
            (_, deadline_ms) => {
                hash.put(evaluation, name, &field.value, deadline_ms)?;
                true
            }
        };
        room.take(field.value.len())?;
        found.push(Reply::Bulk(field.value));
    }
    if has_changed {
        hash.store(evaluation)?;
    }
    Ok(Reply::Array(found))
}

/// `HGETDEL key FIELDS n field ...`
pub(crate) fn hgetdel(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let fields = fields(&command.args[2..], 1)?;
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let mut room = ReplyRoom::new(evaluation);
    let (before, mut found) = (hash.len, Vec::with_capacity(fields.len()));
    for name in fields {
        let field = hash.get(evaluation, name)?;
        hash.remove(evaluation, name)?;
        room.take(field.as_ref().map_or(0, |field| field.value.len()))?;
        found.push(field.map_or(Reply::Null, |field| Reply::Bulk(field.value)));
    }
    if hash.len < before {
        hash.store(evaluation)?;
    }
    Ok(Reply::Array(found))
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS n field value ...`
pub(crate) fn hsetex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let at = fields_at(command.args, 2);
    let options = SetOptions::parse(&command.args[2..at])?;
    let pairs = fields(&command.args[at..], 2)?;
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    if options.key_present.is_some_and(|wanted| wanted != (hash.len > 0)) {
        return Ok(Reply::Integer(0));
    }
    let new_deadline_ms = expiry(evaluation, command, options.ttl)?;
    let mut may = true;
    for pair in pairs.chunks_exact(2) {
        may &= match options.field_present {
            Some(wanted) => hash.get(evaluation, &pair[0])?.is_some() == wanted,
            None => true,
        };
    }
    if !may {
        return Ok(Reply::Integer(0));
    }
    let has_passed = new_deadline_ms.is_some_and(|deadline_ms| deadline_ms <= evaluation.time_ms());
    let before = hash.len;
    for pair in pairs.chunks_exact(2) {
        let deadline_ms = match options.ttl {
            TtlOption::Keep => hash.get(evaluation, &pair[0])?.and_then(|field| field.deadline_ms),
            _ => new_deadline_ms,
        };
        if has_passed {
            hash.remove(evaluation, &pair[0])?;
        } else {
            hash.put(evaluation, &pair[0], &pair[1], deadline_ms)?;
        }
    }
    if !has_passed || hash.len < before {
        hash.store(evaluation)?;
    }
    Ok(Reply::Integer(1))
}

/// The deadline given by an option. It may already have passed.
fn expiry(evaluation: &Evaluation<'_>, command: Command<'_>, ttl: TtlOption<'_>) -> Result<Option<u64>, Stop> {
    let TtlOption::Expire(form, time) = ttl else { return Ok(None) };
    let time = parse_i64(time).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    let deadline_ms = deadline_ms(form, time, evaluation.time_ms()).filter(|_| time >= 0);
    let deadline_ms = deadline_ms.and_then(|deadline_ms| u64::try_from(deadline_ms).ok());
    deadline_ms.map(Some).ok_or_else(|| Stop::Reply(invalid_expire_time(command.spec)))
}

/// The options of HSETEX.
#[derive(Default)]
struct SetOptions<'a> {
    /// XX: the key must exist; NX: it must not.
    key_present: Option<bool>,
    /// FXX and FNX: the same for all fields.
    field_present: Option<bool>,
    ttl: TtlOption<'a>,
}

impl<'a> SetOptions<'a> {
    fn parse(args: &'a [Bytes]) -> Result<SetOptions<'a>, Stop> {
        let mut options = SetOptions::default();
        let mut rest = args.iter();
        while let Some(option) = rest.next() {
            let (place, value) = match option.to_ascii_uppercase().as_slice() {
                b"NX" => (&mut options.key_present, false),
                b"XX" => (&mut options.key_present, true),
                b"FNX" => (&mut options.field_present, false),
                b"FXX" => (&mut options.field_present, true),
                b"KEEPTTL" if matches!(options.ttl, TtlOption::Unsaid | TtlOption::Keep) => {
                    options.ttl = TtlOption::Keep;
                    continue;
                }
                _ => {
                    options.ttl = expire_option(options.ttl, option, rest.next())?;
                    continue;
                }
            };
            if place.is_some_and(|before| before != value) {
                return Err(Stop::error(errors::SYNTAX));
            }
            *place = Some(value);
        }
        Ok(options)
    }
}
