//! DUMP payloads: one value in the form in which Redis moves it between servers.
//!
//! ```text
//! type (u8) | value | RDB version (u16 LE) | CRC64 of all before (u64 LE)
//! ```

use crate::codec::{Input, Stop, write_string};
use crate::crc64;
use crate::error::RdbError;
use crate::value::{Element, Kind, StreamExtras, ValueReader, is_version};

/// Version and checksum.
pub(crate) const FOOTER_BYTES: usize = 10;

/// A payload whose checksum is right, and how far its value was read.
#[derive(Debug)]
pub struct PayloadReader<'a> {
    input: Input<'a>,
    value: ValueReader,
}

impl<'a> PayloadReader<'a> {
    /// Looks at version, checksum and type. Strings, and packed parts of collections, may have `string_bytes_max` bytes.
    pub fn new(payload: &'a [u8], string_bytes_max: usize) -> Result<PayloadReader<'a>, RdbError> {
        let (signed, checksum) = payload.split_last_chunk::<8>().ok_or(RdbError::Checksum)?;
        let (body, version) = signed.split_last_chunk::<2>().ok_or(RdbError::Checksum)?;
        let version = u16::from_le_bytes(*version);
        if !is_version(version) {
            return Err(RdbError::Version);
        }
        if crc64::checksum(0, signed).to_le_bytes() != *checksum {
            return Err(RdbError::Checksum);
        }
        let (number, bytes) = body.split_first().ok_or(RdbError::Cut)?;
        let value = ValueReader::new(*number, version, true)?;
        Ok(PayloadReader { input: Input { bytes, string_bytes_max }, value })
    }

    /// What the value is.
    pub fn kind(&self) -> Kind {
        self.value.kind()
    }

    /// The length that a bitmap claims, if that is allowed; otherwise 0. A few bytes can stand for a long string, so a caller may want to
    /// know this before the first element.
    pub fn bitmap_bytes(&self) -> usize {
        let claimed = self.value.is_bitmap().then(|| { self.input }.length().ok()).flatten();
        claimed.filter(|len| *len <= self.input.string_bytes_max as u64).unwrap_or(0) as usize
    }

    /// Collects the [`StreamExtras`] instead of passing over them. Together they may be as large as one string.
    pub fn keep_stream_extras(&mut self) {
        self.value.stream().into_iter().for_each(|stream| stream.keep_extras());
    }

    /// What was collected, after the last element. None if the type has no extras.
    pub fn take_stream_extras(&mut self) -> Option<StreamExtras> {
        self.value.stream()?.take_extras()
    }

    /// The next element; none behind the last one. As in Redis, what stands behind the value is not looked at.
    #[allow(clippy::should_implement_trait)] // an element borrows from the reader
    pub fn next(&mut self) -> Result<Option<Element<'_>>, RdbError> {
        self.value.poll(&mut self.input).map_err(|stop| match stop {
            Stop::More => RdbError::Cut,
            Stop::Bad(error) => error,
        })
    }
}

/// The payload of a string.
pub fn dump_string(string: &[u8]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(string.len() + FOOTER_BYTES + 10);
    payload.push(0);
    write_string(&mut payload, string.into());
    seal_payload(&mut payload, 10);
    payload
}

/// Ends a payload whose value stands in `out`, alone; `version` is what [`ValueWriter::finish`](crate::ValueWriter::finish) gave.
pub fn seal_payload(out: &mut Vec<u8>, version: u16) {
    out.reserve_exact(FOOTER_BYTES);
    out.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64::checksum(0, out);
    out.extend_from_slice(&checksum.to_le_bytes());
}
