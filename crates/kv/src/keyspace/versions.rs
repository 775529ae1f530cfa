//! Commands that expose versions: KV.VERSION, KV.CAS, KV.STAMP.

use bytes::Bytes;
use dstore_resp::Reply;

use crate::eval::context::Mode;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::string::options::{SetOptions, TtlOption, deadline_ms};

/// `KV.VERSION key`: the version as a string of digits; `0` if the key is missing.
pub(crate) fn version(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let version = evaluation.read(&command.args[1])?.map_or(0, |record| record.head.version);
    evaluation.context.meter.note_shown(version);
    Ok(version_reply(version))
}

/// `KV.STAMP`: the last version that the state of this read can contain, as a string of digits. A replica that has applied this stamp
/// has everything that was acknowledged before the request.
pub(crate) fn stamp(evaluation: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    let stamp = match evaluation.context.mode {
        Mode::Read { applied } => applied,
        Mode::Write { stamp, .. } => stamp,
    };
    Ok(version_reply(stamp.as_u64()))
}

/// `KV.CAS key version value [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`: sets the value if the key has the given
/// version (`0`: if it is missing). Returns the new version, or null if the version differs.
pub(crate) fn cas(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let expected = parse_version(&command.args[2]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    let options = SetOptions::parse(&command.args[4..])?;
    if options.if_absent || options.if_present || options.comparison.is_some() || options.get {
        return Err(Stop::error(errors::SYNTAX));
    }
    let new_deadline_ms = match options.ttl {
        TtlOption::Expire(form, time) => Some(deadline_ms(evaluation, command.spec, form, time)?),
        _ => None,
    };
    let slot = evaluation.open(&command.args[1])?;
    if slot.version() != expected {
        return Ok(Reply::Null);
    }
    let expires_at_ms = if options.ttl == TtlOption::Keep { slot.expires_at_ms() } else { new_deadline_ms };
    if expires_at_ms.is_some_and(|deadline_ms| deadline_ms <= evaluation.time_ms()) {
        evaluation.remove(&slot);
        return Ok(version_reply(0));
    }
    let version = evaluation.put(&slot, &command.args[3], expires_at_ms)?;
    evaluation.context.meter.note_shown(version);
    Ok(version_reply(version))
}

/// A string instead of an integer: versions may exceed the integer range of JavaScript and Lua clients.
pub(crate) fn version_reply(version: u64) -> Reply {
    Reply::Bulk(Bytes::from(version.to_string()))
}

/// Accepts digits only, as versions are returned.
fn parse_version(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?;
    text.parse().ok()
}
