//! The arguments of the commands for expiring fields. `FIELDS n field ...` may stand anywhere among the options.

use bytes::Bytes;
use dstore_resp::{CommandId, Reply};

use crate::eval::deadline::{Condition, TimeForm, invalid_expire_time};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::{parse_i64, parse_int};
use crate::eval::stop::Stop;
use crate::eval::{deadline, errors};

const FIELDS_TWICE: &str = "ERR FIELDS keyword specified multiple times";
const NO_FIELDS: &str = "ERR missing FIELDS argument";

/// The fields of `COMMAND key FIELDS n field ...`.
pub(super) fn only_fields(args: &[Bytes]) -> Result<&[Bytes], Stop> {
    if !args[2].eq_ignore_ascii_case(b"FIELDS") {
        return Err(Stop::error("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    match parse_i64(&args[3]) {
        None | Some(..1) => Err(Stop::error("ERR Number of fields must be a positive integer")),
        Some(count) if usize::try_from(count) == Ok(args.len() - 4) => Ok(&args[4..]),
        Some(_) => Err(Stop::error("ERR The `numfields` parameter must match the number of arguments")),
    }
}

/// Takes `n field ...` from the front of `rest`, with `each` arguments for a field.
fn take_fields<'a>(rest: &mut &'a [Bytes], each: usize, invalid: &'static str) -> Result<&'a [Bytes], Stop> {
    let count = rest.split_off_first().and_then(|count| parse_int(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or_else(|| Stop::error(invalid))? as usize;
    rest.split_off(..count * each).ok_or_else(|| Stop::error("ERR wrong number of arguments"))
}

fn unknown(option: &[u8]) -> Stop {
    Stop::Reply(errors::quoting("ERR unknown argument: ", option))
}

/// A deadline, which may have passed. It may be later than Redis allows: an import postpones deadlines that far.
pub(super) fn deadline_ms(
    evaluation: &Evaluation<'_>,
    command: Command<'_>,
    form: TimeForm,
    time: &[u8],
) -> Result<u64, Stop> {
    match parse_i64(time) {
        None => Err(Stop::error(errors::NOT_AN_INTEGER)),
        Some(..0) => Err(Stop::error("ERR invalid expire time, must be >= 0")),
        Some(time) => deadline::deadline_ms(evaluation, form, time)?
            .map(i64::cast_unsigned)
            .ok_or_else(|| Stop::Reply(invalid_expire_time(command.spec))),
    }
}

/// Parses everything after `HEXPIRE key time`. As in Valkey, XX may be combined with GT or LT.
pub(super) fn condition_and_fields(mut rest: &[Bytes]) -> Result<(Condition, &[Bytes]), Stop> {
    let (mut conditions, mut fields) = (Vec::new(), None);
    while let Some(option) = rest.split_off_first() {
        match option.to_ascii_uppercase().as_slice() {
            b"FIELDS" if fields.is_some() => return Err(Stop::error(FIELDS_TWICE)),
            b"FIELDS" if rest.len() < 2 => {
                return Err(Stop::error("ERR FIELDS requires at least numfields and one field argument"));
            }
            b"FIELDS" => {
                fields = Some(take_fields(&mut rest, 1, "ERR Parameter `numFields` should be greater than 0")?)
            }
            b"NX" | b"XX" | b"GT" | b"LT" => conditions.push(option.clone()),
            _ => return Err(unknown(option)),
        }
    }
    let fields = fields.ok_or_else(|| Stop::error(NO_FIELDS))?;
    Ok((Condition::parse(&conditions).map_err(|_| Stop::error("ERR Multiple condition flags specified"))?, fields))
}

/// What HGETEX or HSETEX does to the deadlines of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    Keep,
    Persist,
    At(u64),
    /// The given deadline has passed: the fields are deleted.
    Passed,
}

/// The arguments of HGETEX or HSETEX.
#[derive(Default)]
pub(super) struct Options<'a> {
    /// For HSETEX, each is followed by its value.
    pub(super) fields: &'a [Bytes],
    pub(super) expiry: Option<Expiry>,
    /// Valkey's XX: the key must exist; NX: it must not.
    pub(super) key_present: Option<bool>,
    /// FXX and FNX: the same for all fields.
    pub(super) field_present: Option<bool>,
}

impl<'a> Options<'a> {
    pub(super) fn parse(evaluation: &Evaluation<'_>, command: Command<'a>) -> Result<Options<'a>, Stop> {
        let sets = command.spec.id == CommandId::HSetEx;
        let (each, own_word, own_expiry) =
            if sets { (2, "KEEPTTL", Expiry::Keep) } else { (1, "PERSIST", Expiry::Persist) };
        let only_one = |of: &str| Stop::Reply(Reply::error(format!("ERR Only one of {of} arguments can be specified")));
        let (mut options, mut rest) = (Options::default(), &command.args[2..]);
        while let Some(option) = rest.split_off_first() {
            match (option.to_ascii_uppercase().as_slice(), TimeForm::named(option)) {
                (b"FIELDS", _) if !options.fields.is_empty() => return Err(Stop::error(FIELDS_TWICE)),
                (b"FIELDS", _) if rest.is_empty() => return Err(Stop::Reply(command.spec.arity_error())),
                (b"FIELDS", _) => options.fields = take_fields(&mut rest, each, "ERR invalid number of fields")?,
                (b"NX" | b"XX", _) if options.key_present.is_some() => return Err(only_one("XX or NX")),
                (word @ (b"NX" | b"XX"), _) if sets => options.key_present = Some(word == b"XX"),
                (b"FNX" | b"FXX", _) if options.field_present.is_some() => return Err(only_one("FXX or FNX")),
                (word @ (b"FNX" | b"FXX"), _) if sets => options.field_present = Some(word == b"FXX"),
                (word, None) if word != own_word.as_bytes() => return Err(unknown(option)),
                _ if options.expiry.is_some() => return Err(only_one(&format!("EX, PX, EXAT, PXAT or {own_word}"))),
                (_, None) => options.expiry = Some(own_expiry),
                (_, Some(form)) => {
                    let time = rest.split_off_first().ok_or_else(|| Stop::error("ERR missing expire time"))?;
                    let at_ms = deadline_ms(evaluation, command, form, time)?;
                    options.expiry =
                        Some(if at_ms > evaluation.time_ms() { Expiry::At(at_ms) } else { Expiry::Passed });
                }
            }
        }
        if options.fields.is_empty() { Err(Stop::error(NO_FIELDS)) } else { Ok(options) }
    }
}
