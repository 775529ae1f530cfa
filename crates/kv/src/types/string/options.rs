//! The options of SET and GETEX.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::CommandSpec;

use crate::eval::arguments::OptionValues;
use crate::eval::deadline::{self, TimeForm, invalid_expire_time};
use crate::eval::errors;
use crate::eval::evaluation::Evaluation;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::string::comparison::Comparison;

/// What happens to a key's expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TtlOption<'a> {
    /// Not given: SET removes the expiry, GETEX keeps it.
    #[default]
    Unsaid,
    /// KEEPTTL (SET).
    Keep,
    /// PERSIST (GETEX).
    Persist,
    /// A new expiry, not parsed yet.
    Expire(TimeForm, &'a Bytes),
}

/// The options of SET.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SetOptions<'a> {
    pub(crate) if_absent: bool,
    pub(crate) if_present: bool,
    /// A condition on the current value, with its argument.
    pub(crate) comparison: Option<(Comparison, &'a Bytes)>,
    pub(crate) get: bool,
    pub(crate) ttl: TtlOption<'a>,
}

impl<'a> SetOptions<'a> {
    /// Parses everything after `SET key value`.
    pub(crate) fn parse(args: &'a [Bytes]) -> Result<SetOptions<'a>, Stop> {
        let mut options = SetOptions::default();
        let mut rest = ArgumentReader::new(args);
        while let Some(option) = rest.next() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            if is(b"NX") && !options.if_present {
                options.if_absent = true;
            } else if is(b"XX") && !options.if_absent {
                options.if_present = true;
            } else if let Some(comparison) = Comparison::named(option)
                && !(options.if_absent || options.if_present)
                && options.comparison.is_none_or(|(earlier, _)| earlier == comparison)
            {
                options.comparison = Some((comparison, rest.value()?));
            } else if is(b"GET") {
                options.get = true;
            } else if is(b"KEEPTTL") && matches!(options.ttl, TtlOption::Unsaid | TtlOption::Keep) {
                options.ttl = TtlOption::Keep;
            } else {
                options.ttl = expire_option(options.ttl, option, rest.next())?;
            }
        }
        Ok(options)
    }
}

/// Parses everything after `GETEX key`.
pub(crate) fn parse_getex(args: &[Bytes]) -> Result<TtlOption<'_>, Stop> {
    let mut ttl = TtlOption::Unsaid;
    let mut rest = ArgumentReader::new(args);
    while let Some(option) = rest.next() {
        if option.eq_ignore_ascii_case(b"PERSIST") && matches!(ttl, TtlOption::Unsaid | TtlOption::Persist) {
            ttl = TtlOption::Persist;
        } else {
            ttl = expire_option(ttl, option, rest.next())?;
        }
    }
    Ok(ttl)
}

/// Parses EX, PX, EXAT or PXAT with its time. The same option may be repeated, and the last one counts; different ones are an error.
fn expire_option<'a>(before: TtlOption<'a>, option: &[u8], time: Option<&'a Bytes>) -> Result<TtlOption<'a>, Stop> {
    match (TimeForm::named(option), time, before) {
        (Some(form), Some(time), TtlOption::Unsaid) => Ok(TtlOption::Expire(form, time)),
        (Some(form), Some(time), TtlOption::Expire(same, _)) if same == form => Ok(TtlOption::Expire(form, time)),
        _ => Err(Stop::error(errors::SYNTAX)),
    }
}

/// The deadline for an option of SET or GETEX. The time must be positive and in range.
pub(crate) fn deadline_ms(
    evaluation: &Evaluation<'_>,
    spec: &CommandSpec,
    form: TimeForm,
    time: &[u8],
) -> Result<u64, Stop> {
    let time = parse_i64(time).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    let deadline_ms = if time > 0 { deadline::deadline_ms(evaluation, form, time)? } else { None };
    deadline_ms.and_then(|ms| u64::try_from(ms).ok()).ok_or_else(|| Stop::Reply(invalid_expire_time(spec)))
}
