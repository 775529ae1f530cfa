//! The forms in which commands give and return the deadlines of keys and fields, and the conditions for changing one.

use bytes::Bytes;
use dstore_resp::{CommandSpec, Reply};

use crate::eval::errors;
use crate::eval::evaluation::Evaluation;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// The form of an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeForm {
    /// In seconds instead of milliseconds.
    pub(crate) seconds: bool,
    /// Since the Unix epoch instead of from now.
    pub(crate) absolute: bool,
}

impl TimeForm {
    pub(crate) const EX: TimeForm = TimeForm { seconds: true, absolute: false };
    pub(crate) const PX: TimeForm = TimeForm { seconds: false, absolute: false };
    pub(crate) const EXAT: TimeForm = TimeForm { seconds: true, absolute: true };
    pub(crate) const PXAT: TimeForm = TimeForm { seconds: false, absolute: true };

    /// The form that belongs to an option of SET.
    pub(crate) fn named(option: &[u8]) -> Option<TimeForm> {
        [(&b"EX"[..], Self::EX), (b"PX", Self::PX), (b"EXAT", Self::EXAT), (b"PXAT", Self::PXAT)]
            .into_iter()
            .find(|(name, _)| option.eq_ignore_ascii_case(name))
            .map(|(_, form)| form)
    }
}

/// The error for a time out of range.
pub(crate) fn invalid_expire_time(spec: &CommandSpec) -> Reply {
    Reply::error(format!("ERR invalid expire time in '{}' command", spec.full_name))
}

/// The deadline for an expiry given in or at `time`. Negative is before the epoch; none if out of range.
pub(crate) fn deadline_ms(evaluation: &Evaluation<'_>, form: TimeForm, time: i64) -> Result<Option<i64>, Stop> {
    let Some(ms) = (if form.seconds { time.checked_mul(1000) } else { Some(time) }) else { return Ok(None) };
    if form.absolute {
        check_absolute(evaluation, ms.try_into().unwrap_or(0))?;
        return Ok(Some(ms));
    }
    // An expiry that is not in the future deletes the key, whatever the date.
    let now_ms = if ms > 0 { trusted_time_ms(evaluation)? } else { evaluation.time_ms() };
    Ok(ms.checked_add_unsigned(now_ms))
}

/// The present time, for a value that is stored. Refused while the log's time is far ahead of the date: either of them may be the wrong one.
pub(crate) fn trusted_time_ms(evaluation: &Evaluation<'_>) -> Result<u64, Stop> {
    let (time_ms, context) = (evaluation.time_ms(), &evaluation.context);
    if context.limits.is_far_ahead(time_ms, context.now_ms) {
        Err(Stop::from(OwnError::TimeAhead))
    } else {
        Ok(time_ms)
    }
}

/// Refuses a deadline that has passed by the log's time, but not by a date that is far behind it.
pub(crate) fn check_absolute(evaluation: &Evaluation<'_>, deadline_ms: u64) -> Result<(), Stop> {
    if evaluation.context.now_ms < deadline_ms && deadline_ms <= evaluation.time_ms() {
        trusted_time_ms(evaluation)?;
    }
    Ok(())
}

/// NX, XX, GT, LT: the condition on the current expiry. XX can be combined with GT or LT.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Condition {
    if_none: bool,
    if_any: bool,
    if_later: bool,
    if_sooner: bool,
}

impl Condition {
    pub(crate) fn parse(args: &[Bytes]) -> Result<Condition, Stop> {
        let mut condition = Condition::default();
        for option in args {
            match option.to_ascii_uppercase().as_slice() {
                b"NX" => condition.if_none = true,
                b"XX" => condition.if_any = true,
                b"GT" => condition.if_later = true,
                b"LT" => condition.if_sooner = true,
                _ => return Err(Stop::Reply(errors::quoting("ERR Unsupported option ", option))),
            }
        }
        let Condition { if_none, if_any, if_later, if_sooner } = condition;
        if if_none && (if_any || if_later || if_sooner) {
            return Err(Stop::error("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if if_later && if_sooner {
            return Err(Stop::error("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(condition)
    }

    /// A key without expiry counts as expiring later than any time.
    pub(crate) fn holds(self, current_ms: Option<u64>, new_ms: i64) -> bool {
        let current = current_ms.map_or(i128::MAX, i128::from);
        let new = i128::from(new_ms);
        !(self.if_none && current_ms.is_some()
            || self.if_any && current_ms.is_none()
            || self.if_later && new <= current
            || self.if_sooner && new >= current)
    }
}

/// A deadline in this form; -1 if there is none. Seconds are rounded to the nearest.
pub(crate) fn told(evaluation: &Evaluation<'_>, deadline_ms: Option<u64>, form: TimeForm) -> i64 {
    let Some(deadline_ms) = deadline_ms else { return -1 };
    let ms = if form.absolute { deadline_ms } else { deadline_ms.saturating_sub(evaluation.time_ms()) };
    let time = if form.seconds { ms.saturating_add(500) / 1000 } else { ms };
    i64::try_from(time).unwrap_or(i64::MAX)
}
