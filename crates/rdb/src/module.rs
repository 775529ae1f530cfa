//! What modules store, as a value or beside the keys: [`ModuleParts`] reads it, and [`ModuleWriter`] writes it.
//!
//! ```text
//! id | (2 | integer, 4 | f64 LE, 5 | string) ... | 0            the id and integers are lengths
//! ```
//!
//! Only the module gives the parts a meaning. Beside the keys, the first part is 1 if the data stands before them, and 2 if behind them.

use crate::codec::{Input, Stop, write_length, write_string};
use crate::error::{ModuleEncoding, ModuleName, RdbError};
use crate::payload::seal_payload;

/// The RDB type of a module's value.
const MODULE_TYPE: u8 = 7;
/// The RDB version that a payload claims: that of Redis 7.0.
const RDB_VERSION: u16 = 10;

const END: u8 = 0;
const INTEGER: u8 = 2;
const DOUBLE: u8 = 4;
const STRING: u8 = 5;
const VERSION_MASK: u16 = 0x3FF;

/// Reads the parts of a module's data in order. Each method fails if the next part has another type.
#[derive(Clone, Debug)]
pub struct ModuleParts<'a> {
    id: u64,
    input: Input<'a>,
}

impl<'a> ModuleParts<'a> {
    /// Reads bytes that begin with the id. All strings together may have `string_bytes_max` bytes.
    pub fn new(bytes: &'a [u8], string_bytes_max: usize) -> Result<ModuleParts<'a>, RdbError> {
        let mut input = Input { bytes, string_bytes_max };
        Ok(ModuleParts { id: input.length().map_err(at_end)?, input })
    }

    /// The same for a value, from its RDB type on.
    pub fn of_value(value: &'a [u8], string_bytes_max: usize) -> Result<ModuleParts<'a>, RdbError> {
        let bytes = value.strip_prefix(&[MODULE_TYPE]).ok_or(RdbError::Malformed("not the value of a module"))?;
        ModuleParts::new(bytes, string_bytes_max)
    }

    /// Continues with the [`ModuleParts::rest`] of another reader. It knows no name or version.
    pub(crate) fn resume(bytes: &'a [u8], string_bytes_max: usize) -> ModuleParts<'a> {
        ModuleParts { id: 0, input: Input { bytes, string_bytes_max } }
    }

    /// The bytes that were not read yet.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.input.bytes
    }

    /// The name of the data's type.
    pub fn name(&self) -> ModuleName {
        ModuleName::from_id(self.id)
    }

    /// The version of its encoding.
    pub fn version(&self) -> u16 {
        self.id as u16 & VERSION_MASK
    }

    /// The name and the version.
    pub fn encoding(&self) -> ModuleEncoding {
        ModuleEncoding { name: self.name(), version: self.version() }
    }

    /// The next part as an integer. A negative one is in two's complement.
    pub fn integer(&mut self) -> Result<u64, RdbError> {
        self.begin(INTEGER)?;
        self.input.length().map_err(at_end)
    }

    /// The next parts as integers.
    pub(crate) fn integers<const N: usize>(&mut self) -> Result<[u64; N], RdbError> {
        let mut integers = [0; N];
        for integer in &mut integers {
            *integer = self.integer()?;
        }
        Ok(integers)
    }

    /// The next part as a float.
    pub fn double(&mut self) -> Result<f64, RdbError> {
        self.begin(DOUBLE)?;
        self.input.array().map(f64::from_le_bytes).map_err(at_end)
    }

    /// The next part as a string.
    pub fn string(&mut self) -> Result<Vec<u8>, RdbError> {
        self.begin(STRING)?;
        let string = self.input.string().map_err(at_end)?.unpack(&mut Vec::new())?.text().to_vec();
        self.input.string_bytes_max = self.input.string_bytes_max.saturating_sub(string.len());
        Ok(string)
    }

    /// Checks that no part is left.
    pub fn end(mut self) -> Result<(), RdbError> {
        self.begin(END)
    }

    fn begin(&mut self, expected: u8) -> Result<(), RdbError> {
        let is_expected = self.input.byte().map_err(at_end)? == expected;
        if is_expected { Ok(()) } else { Err(RdbError::Malformed("a module's data has an unexpected part")) }
    }
}

/// The error when no more bytes will come.
fn at_end(stop: Stop) -> RdbError {
    match stop {
        Stop::More => RdbError::Cut,
        Stop::Bad(error) => error,
    }
}

/// Writes the parts of a module's data.
#[derive(Clone, Debug)]
pub struct ModuleWriter(Vec<u8>);

impl ModuleWriter {
    /// Begins data of this type and version.
    pub fn new(name: ModuleName, version: u16) -> ModuleWriter {
        let mut out = Vec::new();
        write_length(&mut out, name.id() | u64::from(version & VERSION_MASK));
        ModuleWriter(out)
    }

    /// Adds an integer.
    pub fn integer(&mut self, value: u64) {
        self.0.push(INTEGER);
        write_length(&mut self.0, value);
    }

    /// Adds several integers.
    pub(crate) fn integers<const N: usize>(&mut self, integers: [u64; N]) {
        for integer in integers {
            self.integer(integer);
        }
    }

    /// Adds a float.
    pub fn double(&mut self, value: f64) {
        self.0.push(DOUBLE);
        self.0.extend(value.to_le_bytes());
    }

    /// Adds a string.
    pub fn string(&mut self, value: &[u8]) {
        self.0.push(STRING);
        write_string(&mut self.0, value.into());
    }

    /// All bytes, from the id to the end.
    pub fn finish(mut self) -> Vec<u8> {
        self.0.push(END);
        self.0
    }

    /// The same as a payload for RESTORE.
    pub fn into_payload(self) -> Vec<u8> {
        let mut payload = self.finish();
        payload.insert(0, MODULE_TYPE);
        seal_payload(&mut payload, RDB_VERSION);
        payload
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_read_by_type_and_within_one_limit() {
        let mut writer = ModuleWriter::new(ModuleName::JSON, 3);
        writer.integer(u64::MAX);
        writer.double(0.5);
        writer.string(b"12");
        writer.string(b"abc");
        let bytes = writer.finish();
        assert!(bytes.starts_with(b"\x81E\xe2R8\xdf\x91,\x03"));
        let read = |bytes: &[u8], limit| {
            let mut parts = ModuleParts::new(bytes, limit)?;
            assert_eq!((parts.name(), parts.version()), (ModuleName::JSON, 3));
            assert!(parts.clone().string().is_err() && parts.clone().end().is_err());
            assert_eq!((parts.integer()?, parts.double()?), (u64::MAX, 0.5));
            assert_eq!([parts.string()?, parts.string()?].concat(), b"12abc");
            parts.end()
        };
        assert_eq!((read(&bytes, 5), read(&bytes, 4)), (Ok(()), Err(RdbError::TooLong(3))));
        assert!((0..bytes.len()).all(|length| read(&bytes[..length], 5) == Err(RdbError::Cut)));
    }
}
