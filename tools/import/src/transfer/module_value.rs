//! [`ModuleValue`]: the values of modules that the cluster has types for. These are read as a whole.

use dstore_json::{Unlimited, text_of_cbor};
use dstore_rdb::{ModuleName, ModuleParts, RdbError, json_cbor, json_text, may_be_json};

use crate::command::{Command, Key};

const MODULE_TYPE: u8 = 7;
/// An upper bound on the encoding overhead around a JSON document's string.
const FRAME_BYTES: usize = 64;

pub(crate) enum ModuleValue {
    /// The text of a JSON document.
    Document(Vec<u8>),
    Suggestions(Vec<Suggestion>),
}

#[derive(Hash)]
pub(crate) struct Suggestion {
    text: Vec<u8>,
    score_bits: u32,
    payload: Vec<u8>,
}

impl Suggestion {
    /// The commands that add this suggestion to a key.
    pub(crate) fn commands(&self, key: &Key) -> Vec<Command> {
        let text = self.text.strip_suffix(b"\0").unwrap_or(&self.text);
        let add = |score: f32| {
            key.command(
                "FT.SUGADD",
                &[text, format!("{:e}", f64::from(score)).as_bytes(), b"INCR", b"PAYLOAD", &self.payload],
            )
        };
        // FT.SUGADD ignores the score 0, but increments can add up to it.
        let score = f32::from_bits(self.score_bits);
        if score == 0.0 { vec![add(1.0), add(-1.0)] } else { vec![add(score)] }
    }
}

impl ModuleValue {
    /// Whether a value that begins with these bytes has to be kept for [`ModuleValue::read`].
    pub(crate) fn may_begin(start: &[u8], string_bytes_max: usize) -> bool {
        start.len() <= string_bytes_max + FRAME_BYTES && (may_be_json(start) || suggestion_parts(start, 0).is_some())
    }

    /// Decodes a JSON document or a suggestion dictionary. None for another type, or an unknown encoding.
    pub(crate) fn read(value: &[u8], string_bytes_max: usize) -> Result<Option<ModuleValue>, RdbError> {
        if let Some(parts) = suggestion_parts(value, string_bytes_max) {
            return Ok(suggestions(parts).ok().map(ModuleValue::Suggestions));
        }
        let text = match json_cbor(value, string_bytes_max)? {
            Some(cbor) => text_of_cbor(&cbor, &Unlimited).ok(),
            None => json_text(value, string_bytes_max)?,
        };
        Ok(text.map(ModuleValue::Document))
    }
}

fn suggestion_parts(value: &[u8], string_bytes_max: usize) -> Option<ModuleParts<'_>> {
    let parts = ModuleParts::new(value.strip_prefix(&[MODULE_TYPE])?, string_bytes_max).ok()?;
    (parts.name() == ModuleName::SUGGESTIONS && parts.version() == 1).then_some(parts)
}

fn suggestions(mut parts: ModuleParts<'_>) -> Result<Vec<Suggestion>, RdbError> {
    let mut all = Vec::new();
    for _ in 0..parts.integer()? {
        let mut suggestion = Suggestion {
            text: parts.string()?,
            score_bits: (parts.double()? as f32).to_bits(),
            payload: parts.string()?,
        };
        // Redis saves an arbitrary byte after a payload.
        suggestion.payload.pop();
        all.push(suggestion);
    }
    parts.end().map(|()| all)
}
