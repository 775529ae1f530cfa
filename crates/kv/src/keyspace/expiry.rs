//! Expiry: commands that set it (EXPIRE and others) and read it (TTL and others).

use dstore_resp::Reply;

use crate::eval::deadline::{Condition, TimeForm, deadline_ms, invalid_expire_time, told};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// `EXPIRE key seconds [NX | XX | GT | LT]`
pub(crate) fn expire(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    expire_in(evaluation, command, TimeForm::EX)
}

/// `PEXPIRE key ms [NX | XX | GT | LT]`
pub(crate) fn pexpire(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    expire_in(evaluation, command, TimeForm::PX)
}

/// `EXPIREAT key seconds [NX | XX | GT | LT]`
pub(crate) fn expireat(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    expire_in(evaluation, command, TimeForm::EXAT)
}

/// `PEXPIREAT key ms [NX | XX | GT | LT]`
pub(crate) fn pexpireat(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    expire_in(evaluation, command, TimeForm::PXAT)
}

fn expire_in(evaluation: &mut Evaluation<'_>, command: Command<'_>, form: TimeForm) -> Result<Reply, Stop> {
    let condition = Condition::parse(&command.args[3..])?;
    let time = parse_i64(&command.args[2]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    let deadline_ms =
        deadline_ms(evaluation, form, time)?.ok_or_else(|| Stop::Reply(invalid_expire_time(command.spec)))?;
    let slot = evaluation.open(&command.args[1])?;
    if slot.live().is_none() {
        return Ok(Reply::Integer(0));
    }
    if !condition.holds(slot.expires_at_ms(), deadline_ms) {
        return Ok(Reply::Integer(0));
    }
    match u64::try_from(deadline_ms) {
        Ok(deadline_ms) if deadline_ms > evaluation.time_ms() => evaluation.set_expiry(slot, Some(deadline_ms))?,
        // The deadline has already passed: delete the key at once.
        _ => evaluation.remove(&slot),
    }
    Ok(Reply::Integer(1))
}

/// `PERSIST key`
pub(crate) fn persist(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open(&command.args[1])?;
    if slot.expires_at_ms().is_none() {
        return Ok(Reply::Integer(0));
    }
    evaluation.set_expiry(slot, None)?;
    Ok(Reply::Integer(1))
}

/// `TTL key`
pub(crate) fn ttl(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, TimeForm::EX)
}

/// `PTTL key`
pub(crate) fn pttl(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, TimeForm::PX)
}

/// `EXPIRETIME key`
pub(crate) fn expiretime(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, TimeForm::EXAT)
}

/// `PEXPIRETIME key`
pub(crate) fn pexpiretime(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, TimeForm::PXAT)
}

/// Replies with the expiry in this form; -2 if the key is missing.
fn tell(evaluation: &mut Evaluation<'_>, command: Command<'_>, form: TimeForm) -> Result<Reply, Stop> {
    let Some(record) = evaluation.read(&command.args[1])? else {
        return Ok(Reply::Integer(-2));
    };
    Ok(Reply::Integer(told(evaluation, record.head.expires_at_ms, form)))
}
