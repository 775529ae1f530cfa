//! JSON documents, which Redis writes as values of the module type `ReJSON-RL`.
//!
//! ```text
//! 7 | module id with the encoding's version | 5 | text | 0
//! ```
//!
//! Versions 2 and 3 have text. Version 4 has CBOR in its place. Version 0, of RedisJSON 1, is not read.

use crate::codec::{Input, Stop, write_length, write_string};
use crate::error::RdbError;
use crate::module::ModuleParts;
use crate::payload::seal_payload;

const MODULE_TYPE: u8 = 7;
const STRING_PART: u8 = 5;
/// Spells `ReJSON-RL`, above ten bits for the version.
const MODULE_ID: u64 = 0x45E2_5238_DF91_2C00;
const VERSION_MASK: u64 = 0x3FF;

/// The type and the module id.
const PREFIX_BYTES: usize = 10;

/// The payload of a document with this text.
pub fn dump_json(text: &[u8]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(text.len() + 32);
    payload.push(MODULE_TYPE);
    write_length(&mut payload, MODULE_ID | 3);
    payload.push(STRING_PART);
    write_string(&mut payload, text.into());
    payload.push(0);
    seal_payload(&mut payload, 10);
    payload
}

/// Whether a payload, or a value that begins with its type, is a document in any encoding.
pub fn is_json(value: &[u8]) -> bool {
    version(value).is_some()
}

/// Whether a value that begins with these bytes can be a document.
pub fn may_be_json(start: &[u8]) -> bool {
    is_json(start) || (start.len() < PREFIX_BYTES && start.first() == Some(&MODULE_TYPE))
}

fn version(value: &[u8]) -> Option<u64> {
    let id = u64::from_be_bytes(*value.strip_prefix(&[MODULE_TYPE, 0x81])?.first_chunk()?);
    (id & !VERSION_MASK == MODULE_ID).then_some(id & VERSION_MASK)
}

/// The unchecked text of a document. None for another encoding, or another type.
///
/// # Errors
/// If the value is damaged, or its text is longer than `string_bytes_max`.
pub fn json_text(value: &[u8], string_bytes_max: usize) -> Result<Option<Vec<u8>>, RdbError> {
    if !matches!(version(value), Some(2 | 3)) {
        return Ok(None);
    }
    let bytes = value[PREFIX_BYTES..].strip_prefix(&[STRING_PART]);
    let mut input =
        Input { bytes: bytes.ok_or(RdbError::Malformed("a JSON document without text"))?, string_bytes_max };
    match input.string() {
        Ok(text) => Ok(Some(text.unpack(&mut Vec::new())?.text().to_vec())),
        Err(Stop::More) => Err(RdbError::Cut),
        Err(Stop::Bad(error)) => Err(error),
    }
}

/// The unchecked CBOR of a document. None unless the value has version 4 and exactly one string.
///
/// # Errors
/// If the string is longer than `string_bytes_max`.
pub fn json_cbor(value: &[u8], string_bytes_max: usize) -> Result<Option<Vec<u8>>, RdbError> {
    if version(value) != Some(4) {
        return Ok(None);
    }
    let mut parts = ModuleParts::new(&value[1..], string_bytes_max)?;
    match parts.string() {
        Err(error @ RdbError::TooLong(_)) => Err(error),
        cbor => Ok(cbor.ok().filter(|_| parts.end().is_ok())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_has_the_bytes_that_redis_dumps() {
        let text = br#"{"d":4,"b":2,"c":3}"#;
        let mut value = [b"\x07\x81E\xe2R8\xdf\x91,\x03\x05\x13", &text[..], b"\0"].concat();
        assert!(dump_json(text).starts_with(&value));
        assert_eq!(json_text(&value, 19), Ok(Some(text.to_vec())));
        assert_eq!(json_text(&value, 18), Err(RdbError::TooLong(19)));
        assert_eq!(json_text(&dump_json(b"12"), 2), Ok(Some(b"12".to_vec())));
        assert!((0..value.len() - 1).all(|len| !matches!(json_text(&value[..len], 19), Ok(Some(_)))));
        value[9] = 4;
        assert_eq!((is_json(&value), json_text(&value, 19)), (true, Ok(None)));
    }
}
