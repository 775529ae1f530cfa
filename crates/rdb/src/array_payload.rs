//! [`ArrayWriter`]: the DUMP payload of an array. [`array`](crate::value::array) draws the format.

use crate::codec::{write_length, write_string};
use crate::integer::parse_i64;
use crate::payload::seal_payload;
use crate::value::array::{ArrayHeader, SHORT_STRING_BYTES_MAX, TAG_BITS, TYPE, VERSION, array_float};

/// Writes the DUMP payload of an array.
#[derive(Debug)]
pub struct ArrayWriter {
    payload: Vec<u8>,
}

impl ArrayWriter {
    /// Begins an array. As many elements as the header counts must follow.
    pub fn new(header: ArrayHeader) -> ArrayWriter {
        let mut payload = vec![TYPE];
        write_length(&mut payload, header.count);
        payload.push(u8::from(header.cursor > 0));
        if let Some(last) = header.cursor.checked_sub(1) {
            write_length(&mut payload, last);
        }
        ArrayWriter { payload }
    }

    /// Adds an element, in the form that Redis chooses.
    pub fn push(&mut self, index: u64, value: &[u8]) {
        let out = &mut self.payload;
        write_length(out, index);
        if let Some(integer) = parse_i64(value).filter(|integer| integer << TAG_BITS >> TAG_BITS == *integer) {
            out.push(1);
            out.extend_from_slice(&integer.to_le_bytes());
        } else if let Some(float) = array_float(value) {
            out.push(2);
            out.extend_from_slice(&float.to_le_bytes());
        } else {
            out.push(if value.len() <= SHORT_STRING_BYTES_MAX { 3 } else { 0 });
            write_string(out, value.into());
        }
    }

    /// The payload, with its version and checksum.
    pub fn finish(mut self) -> Vec<u8> {
        seal_payload(&mut self.payload, VERSION);
        self.payload
    }
}
