//! The arguments that several JSON commands take.

use bytes::Bytes;
use dstore_json::{Error, PATH_BYTES_MAX, Path};
use dstore_resp::ProtocolVersion;

use super::replies::Style;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::json::work::Work;

pub(super) const WRONG_FORMAT: &str = "ERR wrong reply format";

/// The work of parsing one byte of a path.
const PATH_BYTE_WORK: usize = 30;

/// The text of an optional path.
pub(super) fn or_root(text: Option<&Bytes>) -> &[u8] {
    text.map_or(b".", |text| text)
}

pub(super) fn is_root(text: &[u8]) -> bool {
    matches!(text, b"." | b"$")
}

pub(super) fn path(text: &[u8], work: &Work<'_>) -> Result<Path, Stop> {
    work.spend(text.len().min(PATH_BYTES_MAX) * PATH_BYTE_WORK)?;
    Path::parse(text).map_err(|error| work.stop(error))
}

/// For the commands to which an invalid path selects nothing. A path beyond a limit is still an error.
pub(super) fn path_if_valid(text: &[u8], work: &Work<'_>) -> Result<Option<Path>, Stop> {
    work.spend(text.len().min(PATH_BYTES_MAX) * PATH_BYTE_WORK)?;
    match Path::parse(text) {
        Err(Error::Invalid(_)) => Ok(None),
        parsed => parsed.map(Some).map_err(|error| work.stop(error)),
    }
}

pub(super) fn integer(text: &Bytes) -> Result<i64, Stop> {
    parse_i64(text).ok_or_else(|| Stop::error("Couldn't parse as integer"))
}

pub(super) fn wrong_count(command: Command<'_>) -> Stop {
    Stop::Reply(command.spec.arity_error())
}

pub(super) fn is_resp3(evaluation: &Evaluation<'_>) -> bool {
    evaluation.context.meter.protocol() == ProtocolVersion::Resp3
}

/// The value of the option FORMAT of a reply. `default` is the command's name for replying with text, which gives no style.
pub(super) fn style(
    evaluation: &Evaluation<'_>,
    command: Command<'_>,
    name: Option<&Bytes>,
    default: &[u8],
) -> Result<Option<Style>, Stop> {
    if !is_resp3(evaluation) {
        return Err(Stop::error("ERR FORMAT argument is not supported on RESP2"));
    }
    match &name.ok_or_else(|| wrong_count(command))?.to_ascii_uppercase()[..] {
        b"EXPAND" => Ok(Some(Style::Expanded)),
        b"EXPAND1" => Ok(Some(Style::Scalars)),
        name if name == default => Ok(None),
        _ => Err(Stop::error(WRONG_FORMAT)),
    }
}
