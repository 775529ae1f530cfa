//! Expiring fields: HEXPIRE, HTTL and related commands, HSETEX, HGETEX, HGETDEL.

use dstore_resp::Reply;

use super::Hash;
use super::options::{Expiry, Options, condition_and_fields, deadline_ms, only_fields};
use crate::eval::deadline::{TimeForm, told};
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::stop::Stop;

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
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let deadline_ms = deadline_ms(evaluation, command, form, &command.args[2])?;
    let (condition, fields) = condition_and_fields(&command.args[3..])?;
    let (mut has_changed, mut done) = (false, Vec::with_capacity(fields.len()));
    for name in fields {
        let outcome = match hash.get(evaluation, name)? {
            None => -2,
            Some(field) if !condition.holds(field.deadline_ms, deadline_ms.cast_signed()) => 0,
            Some(field) if deadline_ms > evaluation.time_ms() => {
                hash.put(evaluation, name, &field.value, Some(deadline_ms))?;
                hash.tell(evaluation, "hexpire", [name]);
                1
            }
            // The deadline has already passed: delete the field at once.
            Some(_) => {
                hash.remove(evaluation, name)?;
                hash.tell(evaluation, "hdel", [name]);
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
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let fields = only_fields(command.args)?;
    let (mut has_changed, mut done) = (false, Vec::with_capacity(fields.len()));
    for name in fields {
        let outcome = match hash.get(evaluation, name)? {
            None => -2,
            Some(field) if field.deadline_ms.is_none() => -1,
            Some(field) => {
                hash.put(evaluation, name, &field.value, None)?;
                hash.tell(evaluation, "hpersist", [name]);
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
    let hash = Hash::open(evaluation, &command.args[1])?;
    let fields = only_fields(command.args)?;
    let time = |deadline_ms| match told(evaluation, deadline_ms, TimeForm { seconds: false, ..form }) {
        // Unlike those of keys, the seconds of fields are rounded up.
        ms @ 0.. if form.seconds => ms.saturating_add(999) / 1000,
        other => other,
    };
    let mut done = Vec::with_capacity(fields.len());
    for name in fields {
        let field = hash.get(evaluation, name)?;
        done.push(Reply::Integer(field.map_or(-2, |field| time(field.deadline_ms))));
    }
    Ok(Reply::Array(done))
}

/// `HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS n field ...`
pub(crate) fn hgetex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let Options { fields, expiry, .. } = Options::parse(evaluation, command)?;
    let mut room = ReplyRoom::new(evaluation);
    let (mut has_changed, mut found) = (false, Vec::with_capacity(fields.len()));
    for name in fields {
        let Some(field) = hash.get(evaluation, name)? else {
            found.push(Reply::Null);
            continue;
        };
        let event = match expiry.unwrap_or(Expiry::Keep) {
            Expiry::Keep => None,
            Expiry::Persist if field.deadline_ms.is_none() => None,
            Expiry::Persist => hash.put(evaluation, name, &field.value, None)?.then_some("hpersist"),
            Expiry::At(at_ms) => hash.put(evaluation, name, &field.value, Some(at_ms))?.then_some("hexpire"),
            Expiry::Passed => hash.remove(evaluation, name)?.then_some("hdel"),
        };
        if let Some(event) = event {
            hash.tell(evaluation, event, [name]);
            has_changed = true;
        }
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
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let fields = only_fields(command.args)?;
    let mut room = ReplyRoom::new(evaluation);
    let (before, mut found) = (hash.len, Vec::with_capacity(fields.len()));
    for name in fields {
        let field = hash.get(evaluation, name)?;
        if hash.remove(evaluation, name)? {
            hash.tell(evaluation, "hdel", [name]);
        }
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
    let Options { fields: pairs, expiry, key_present, field_present } = Options::parse(evaluation, command)?;
    let mut hash = Hash::open(evaluation, &command.args[1])?;
    let (names, expiry) = (|| pairs.iter().step_by(2), expiry.unwrap_or(Expiry::Persist));
    if key_present.is_some_and(|wanted| wanted != (hash.len > 0)) {
        return Ok(Reply::Integer(0));
    }
    if let Some(wanted) = field_present {
        for name in names() {
            if hash.get(evaluation, name)?.is_some() != wanted {
                return Ok(Reply::Integer(0));
            }
        }
    }
    hash.tell(evaluation, "hset", names());
    for [name, value] in pairs.as_chunks::<2>().0 {
        match expiry {
            Expiry::Persist => hash.put(evaluation, name, value, None)?,
            Expiry::Keep => {
                let deadline_ms = hash.get(evaluation, name)?.and_then(|field| field.deadline_ms);
                hash.put(evaluation, name, value, deadline_ms)?
            }
            Expiry::At(at_ms) => {
                hash.tell(evaluation, "hexpire", [name]);
                hash.put(evaluation, name, value, Some(at_ms))?
            }
            Expiry::Passed => {
                hash.tell(evaluation, "hdel", [name]);
                hash.remove(evaluation, name)?
            }
        };
    }
    hash.store(evaluation)?;
    Ok(Reply::Integer(1))
}
