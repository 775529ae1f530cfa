//! Payloads of FUNCTION DUMP: the texts of libraries.
//!
//! ```text
//! 0xf5 | text as a string | 0xf5 | ... | RDB version (u16 LE) | CRC64 of all before (u64 LE)
//! ```

use crate::codec::{Input, Stop, write_string};
use crate::crc64;
use crate::error::RdbError;
use crate::listpack::Entry;
use crate::payload::seal_payload;
use crate::value::is_version;

/// What stands before each library.
const FUNCTION: u8 = 0xf5;

/// The payload that holds these libraries.
pub fn dump_functions<'a>(texts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for text in texts {
        payload.push(FUNCTION);
        write_string(&mut payload, Entry::Bytes(text));
    }
    seal_payload(&mut payload, 10);
    payload
}

/// The libraries in a payload, of which none may be longer than `string_bytes_max`.
///
/// # Errors
/// The payload is damaged, has no RDB version, or holds something else.
pub fn functions_in(payload: &[u8], string_bytes_max: usize) -> Result<Vec<Vec<u8>>, RdbError> {
    let (signed, checksum) = payload.split_last_chunk::<8>().ok_or(RdbError::Checksum)?;
    let (body, version) = signed.split_last_chunk::<2>().ok_or(RdbError::Checksum)?;
    if !is_version(u16::from_le_bytes(*version)) {
        return Err(RdbError::Version);
    }
    if crc64::checksum(0, signed).to_le_bytes() != *checksum {
        return Err(RdbError::Checksum);
    }
    let mut input = Input { bytes: body, string_bytes_max };
    let (mut texts, mut scratch) = (Vec::new(), Vec::new());
    let cut = |stop| match stop {
        Stop::More => RdbError::Cut,
        Stop::Bad(error) => error,
    };
    while !input.bytes.is_empty() {
        if input.byte().map_err(cut)? != FUNCTION {
            return Err(RdbError::Malformed("something that is no function"));
        }
        match input.string().map_err(cut)?.unpack(&mut scratch)? {
            Entry::Bytes(text) => texts.push(text.to_vec()),
            Entry::Integer(value) => texts.push(value.to_string().into_bytes()),
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::{dump_functions, functions_in};

    #[test]
    fn libraries_come_back_from_their_payload() {
        let texts = [&b"#!lua name=a\n"[..], b"12"];
        let payload = dump_functions(texts.into_iter());
        assert_eq!(functions_in(&payload, 100), Ok(texts.map(<[u8]>::to_vec).to_vec()));
        let mut damaged = payload.clone();
        damaged[3] ^= 1;
        assert!(functions_in(&damaged, 100).is_err());
    }
}
