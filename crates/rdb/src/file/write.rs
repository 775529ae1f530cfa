//! [`FileWriter`]: a file from its parts.

use super::part;
use crate::codec::{write_length, write_string};
use crate::crc64;
use crate::error::RdbError;
use crate::listpack::Entry;
use crate::module::ModuleWriter;
use crate::payload::{FOOTER_BYTES, PayloadReader};
use crate::stream_payload::{WITH_EXTRAS, without_stream_extras};
use crate::value::{Dialect, Element, Packing, Shape, ValueWriter};

/// Writes a file, part by part. Its caller takes the bytes that have gathered whenever it likes.
///
/// ```
/// use dstore_rdb::{Dialect, Element, FileWriter, Kind, Packing, Shape};
///
/// let mut writer = FileWriter::new(Dialect::Common, Packing::default());
/// writer.about("redis-ver", "7.2.4");
/// writer.database(0);
/// writer.key("greeting", None, Shape::new(Kind::String, 1)).unwrap();
/// writer.push(Element::String("hello".into()));
/// writer.end_value();
/// writer.end();
/// assert!(writer.take().starts_with(b"REDIS0011"));
/// ```
#[derive(Debug)]
pub struct FileWriter {
    dialect: Dialect,
    packing: Packing,
    /// What was not taken yet.
    out: Vec<u8>,
    /// Of what was taken.
    checksum: u64,
    value: Option<ValueWriter>,
    has_stream_extras: bool,
}

impl FileWriter {
    /// Begins a file.
    pub fn new(dialect: Dialect, packing: Packing) -> FileWriter {
        let version = match dialect {
            Dialect::Common => b"REDIS0011",
            Dialect::Redis => b"REDIS0012",
            Dialect::Valkey => b"VALKEY080",
        };
        FileWriter { dialect, packing, out: version.to_vec(), checksum: 0, value: None, has_stream_extras: false }
    }

    /// Begins a file that needs Redis 8.8. In others, dumped streams stand [`without_stream_extras`].
    pub fn for_redis_8_8(packing: Packing) -> FileWriter {
        FileWriter { out: b"REDIS0014".to_vec(), has_stream_extras: true, ..FileWriter::new(Dialect::Redis, packing) }
    }

    /// Says something about the file. Redis reads `redis-ver`, `ctime` and some more, and passes over what it does not know.
    pub fn about<'a>(&mut self, name: impl Into<Entry<'a>>, value: impl Into<Entry<'a>>) {
        self.begin(part::ABOUT);
        write_string(&mut self.out, name.into());
        write_string(&mut self.out, value.into());
    }

    /// Puts the keys that follow into this database. Redis refuses numbers beyond its own `databases`.
    pub fn database(&mut self, number: u64) {
        self.begin(part::DATABASE);
        write_length(&mut self.out, number);
    }

    /// Adds a library of functions.
    pub fn functions<'a>(&mut self, code: impl Into<Entry<'a>>) {
        self.begin(part::FUNCTIONS);
        write_string(&mut self.out, code.into());
    }

    /// Adds what a module keeps beside the keys. A server without that module refuses the file.
    pub fn module_data(&mut self, data: ModuleWriter) {
        self.begin(part::MODULE);
        self.out.extend(data.finish());
    }

    /// Begins a key: its value's elements follow, and [`FileWriter::end_value`].
    ///
    /// # Errors
    ///
    /// The dialect has no such value.
    pub fn key<'a>(
        &mut self,
        key: impl Into<Entry<'a>>,
        deadline_ms: Option<i64>,
        shape: Shape,
    ) -> Result<(), RdbError> {
        assert!(self.value.is_none(), "the value before is not over");
        let begin = self.out.len();
        if let Some(deadline_ms) = deadline_ms {
            self.begin(part::DEADLINE_MS);
            self.out.extend_from_slice(&deadline_ms.to_le_bytes());
        }
        let mut behind_type = Vec::new();
        write_string(&mut behind_type, key.into());
        let value = ValueWriter::with_key(behind_type, shape, self.dialect, self.packing, &mut self.out);
        self.value = Some(value.inspect_err(|_| self.out.truncate(begin))?);
        Ok(())
    }

    /// Adds the next element of the value; see [`ValueWriter::push`].
    ///
    /// # Panics
    ///
    /// When there is no value, and as that does.
    pub fn push(&mut self, element: Element<'_>) {
        self.value.as_mut().expect("a key was begun").push(element, &mut self.out);
    }

    /// Ends the value.
    ///
    /// # Panics
    ///
    /// When there is none, or elements of it are missing.
    pub fn end_value(&mut self) {
        self.value.take().expect("a key was begun").finish(&mut self.out);
    }

    /// Adds a key with the value of a DUMP payload.
    ///
    /// # Errors
    ///
    /// The dialect has no such value, or the payload is damaged.
    pub fn dumped<'a>(
        &mut self,
        key: impl Into<Entry<'a>>,
        deadline_ms: Option<i64>,
        payload: &[u8],
    ) -> Result<(), RdbError> {
        assert!(self.value.is_none(), "the value before is not over");
        PayloadReader::new(payload, usize::MAX)?;
        let is_too_new = payload[0] == WITH_EXTRAS.0 && !self.has_stream_extras;
        let plain = is_too_new.then(|| without_stream_extras(payload)).transpose()?;
        let payload = plain.as_deref().unwrap_or(payload);
        let (value, footer) = payload.split_at(payload.len() - FOOTER_BYTES);
        let version = u16::from_le_bytes([footer[0], footer[1]]);
        let is_known = match self.dialect {
            Dialect::Common => version <= 11,
            Dialect::Redis if self.has_stream_extras => version <= WITH_EXTRAS.1,
            Dialect::Redis => version <= 12,
            Dialect::Valkey => version <= 11 || version == 80,
        };
        if !is_known {
            return Err(RdbError::Unwritable("hash fields that expire have another form there"));
        }
        if let Some(deadline_ms) = deadline_ms {
            self.begin(part::DEADLINE_MS);
            self.out.extend_from_slice(&deadline_ms.to_le_bytes());
        }
        self.out.push(value[0]);
        write_string(&mut self.out, key.into());
        self.out.extend_from_slice(&value[1..]);
        Ok(())
    }

    /// Number of bytes that [`FileWriter::take`] will give.
    pub fn pending(&self) -> usize {
        self.out.len()
    }

    /// Ends the file.
    pub fn end(&mut self) {
        self.begin(part::END);
        self.checksum = crc64::checksum(self.checksum, &self.out);
        self.out.extend_from_slice(&self.checksum.to_le_bytes());
    }

    /// The bytes that were written since this was last called.
    pub fn take(&mut self) -> Vec<u8> {
        self.checksum = crc64::checksum(self.checksum, &self.out);
        std::mem::take(&mut self.out)
    }

    fn begin(&mut self, part: u8) {
        assert!(self.value.is_none(), "the value before is not over");
        self.out.push(part);
    }
}
