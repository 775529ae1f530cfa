//! Suggestions in the format of DUMP and RESTORE, as Redis writes them.
//!
//! The parts of the module's value are a count, and for each suggestion its text, score and payload. Each string ends with a byte that means nothing.

use std::ops::ControlFlow;

use dstore_rdb::{ModuleName, ModuleParts, ModuleWriter, RdbError};

use super::{Entry, Suggestions, Text, checked};
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, ReplyRoom, Slot};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;

const ENCODING_VERSION: u16 = 1;
/// The RDB version and the checksum.
const FOOTER_BYTES: usize = 10;

/// The parts of a DUMP payload, if it has suggestions.
pub(crate) fn parts(dumped: &[u8], string_bytes_max: usize) -> Option<ModuleParts<'_>> {
    let (value, _) = dumped.split_last_chunk::<FOOTER_BYTES>()?;
    let parts = ModuleParts::of_value(value, string_bytes_max).ok()?;
    (parts.name() == ModuleName::SUGGESTIONS && parts.version() == ENCODING_VERSION).then_some(parts)
}

/// The DUMP payload of a key that exists.
pub(crate) fn dump(evaluation: &Evaluation<'_>, key: &[u8]) -> Result<Vec<u8>, Stop> {
    let suggestions = Suggestions::read(evaluation, key)?.expect("the caller has found the key");
    let (mut writer, mut room) =
        (ModuleWriter::new(ModuleName::SUGGESTIONS, ENCODING_VERSION), ReplyRoom::new(evaluation));
    writer.integer(suggestions.len);
    suggestions.scan::<()>(Table::Suggestions, b"", b"", &mut |key, record| {
        let Entry { text, score, payload, .. } = Entry::decode(key, record).ok_or_else(|| suggestions.corrupt())?;
        writer.string(&[text.as_bytes(), b"\0"].concat());
        writer.double(score.into());
        writer.string(&[payload, b"\0"].concat());
        room.take(text.len() + payload.len()).map(ControlFlow::Continue)
    })?;
    Ok(writer.into_payload())
}

/// Stores the suggestions of a DUMP payload in a slot, whatever that holds.
pub(crate) fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut parts: ModuleParts<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let version = evaluation.next_version();
    let mut suggestions = Suggestions { expires_at_ms, ..Suggestions::new(evaluation, slot, version)? };
    let mut room = ReplyRoom::new(evaluation);
    for _ in 0..parts.integer().map_err(refuse)? {
        let text = string(&mut parts)?;
        let score = parts.double().map_err(refuse)? as f32;
        let payload = string(&mut parts)?;
        let text = checked(&text)?;
        let entry = Text::new(text);
        if text.is_empty() || suggestions.get(&entry)?.is_some() {
            return Err(Stop::error(errors::BAD_FORMAT));
        }
        evaluation.spend(text.len() + payload.len())?;
        room.take(text.len() + payload.len())?;
        suggestions.insert(&entry, score, &payload)?;
        suggestions.records.maybe_spill(&[Table::Suggestions]);
    }
    parts.end().map_err(refuse)?;
    suggestions.records.maybe_spill_rest();
    suggestions.store(evaluation, version)
}

fn string(parts: &mut ModuleParts<'_>) -> Result<Vec<u8>, Stop> {
    let mut string = parts.string().map_err(refuse)?;
    string.pop();
    Ok(string)
}

fn refuse(error: RdbError) -> Stop {
    if matches!(error, RdbError::TooLong(_)) {
        Stop::from(OwnError::ValueSize)
    } else {
        Stop::error(errors::BAD_FORMAT)
    }
}
