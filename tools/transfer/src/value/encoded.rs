//! [`ValueConverter`]: turns a value of any size, as an RDB or a DUMP payload encodes it, into one payload or into the commands that create
//! it. It reads the value as it arrives.

use std::io::{Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;

use anyhow::{bail, ensure};
use dstore_rdb::{
    ArrayReader, Element, Event, FileReader, Kind, ModuleName, ModuleParts, REDIS_VERSION_MAX, RdbError, StreamPart,
    VectorSetReader, seal_payload,
};

use crate::command::Key;
use crate::module_value::{decode, starts_supported_module_value};
use crate::pieces::{CommandBuilder, CommandSink};
use crate::types::{array, vector_set};

/// The beginning of a payload that tells its type, with the id of a module. No payload is shorter.
pub const TYPE_BYTES: usize = 10;
/// An upper bound on the bytes that one element of a collection takes in a RESTORE payload, not counting the element's strings.
pub(crate) const ELEMENT_OVERHEAD_BYTES: usize = 20;
/// A payload in a file is read in parts of this size.
const READ_CHUNK_BYTES: u64 = 64 << 10;

/// A callback that feeds more input to an RDB reader.
pub type RdbFeeder<'a> = dyn FnMut(&mut FileReader) -> anyhow::Result<()> + 'a;

/// The next value of an RDB reader, before its content is read.
pub struct EncodedValue<'a, 'f> {
    /// The RDB version of its encoding.
    pub version: u16,
    /// Its type.
    pub kind: Kind,
    /// The reader, which must keep the bytes of values.
    pub reader: &'a mut FileReader,
    /// Gives the reader more input.
    pub feed: &'a mut RdbFeeder<'f>,
}

/// What has become of a value.
pub enum ValueForm {
    /// It fits into this payload for RESTORE.
    Payload(Vec<u8>),
    /// The sink has the commands that replace a key by it.
    Pieces,
    /// It has no elements. Redis also leaves out such a collection.
    Empty,
    /// It, or the rest of it, cannot be copied, for this reason.
    Refused(String),
}

/// Converts one value.
pub struct ValueConverter<'a> {
    /// The key that gets the value.
    pub key: &'a Key,
    /// A directory for temporary files.
    pub directory: &'a Path,
    /// The longest string that the destination stores.
    pub string_bytes_max: usize,
    /// The longest argument that it accepts.
    pub value_bytes_max: usize,
    /// A value whose encoded or decoded size reaches this becomes pieces, if its type has any.
    pub large_bytes: usize,
    /// Maps the deadlines of members in pieces. Those in a payload stay as they are.
    pub member_deadline: &'a dyn Fn(i64) -> i64,
}

/// A converted value, and what an import must know about it.
pub struct Conversion {
    /// What has become of it.
    pub form: ValueForm,
    /// Whether Redis may change it without replicating the change.
    pub changes_silently: bool,
    /// The key whose writes also change it.
    pub fed_by: Option<Vec<u8>>,
}

impl From<ValueForm> for Conversion {
    fn from(form: ValueForm) -> Conversion {
        Conversion { form, changes_silently: false, fed_by: None }
    }
}

impl ValueForm {
    /// Completes the commands that create the new key `to`, also if the value is a payload. Fails if it is refused.
    pub fn finish_as_pieces(self, to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        match self {
            ValueForm::Payload(payload) => sink(to.build_command("RESTORE", &[b"0", &payload])),
            ValueForm::Pieces | ValueForm::Empty => Ok(()),
            ValueForm::Refused(why) => bail!(why),
        }
    }
}

/// Chooses the RDB version with which to decode a DUMP payload, from the payload's type byte. A streaming decoder cannot use the real
/// version, which comes only at the end of the payload.
pub(crate) fn rdb_version_for_type(type_number: u8) -> u16 {
    match type_number {
        // Only Valkey (RDB version 80) writes type 22, a hash with field expiry.
        22 => 80,
        // Valkey's path hash. In Redis, only the release candidates of 7.4 wrote this type.
        23 => 81,
        // Nodes of the previous release restore no later version than that of Redis 8.8.
        ..=28 => 14,
        _ => REDIS_VERSION_MAX,
    }
}

/// Calls `read` with the value of the DUMP payload in a `span` of a file. None if the value is empty.
pub fn read_payload<T>(
    file: &mut (impl Read + Seek),
    span: &Range<u64>,
    string_bytes_max: usize,
    read: impl FnOnce(EncodedValue<'_, '_>) -> anyhow::Result<T>,
) -> anyhow::Result<Option<T>> {
    // Only the first element tells the type, so the beginning is read twice.
    let kind = open_payload(file, span, string_bytes_max, |_, reader, feed| {
        loop {
            match reader.next()? {
                None => feed(reader)?,
                Some(Event::Element(element)) => return Ok(Some(element.kind())),
                Some(_) => return Ok(None),
            }
            reader.value_bytes().clear();
        }
    })?;
    let Some(kind) = kind else { return Ok(None) };
    open_payload(file, span, string_bytes_max, |version, reader, feed| {
        read(EncodedValue { version, kind, reader, feed })
    })
    .map(Some)
}

/// Calls `read` with the payload's RDB version, a reader at its start, and the function that feeds the reader.
fn open_payload<T>(
    file: &mut (impl Read + Seek),
    span: &Range<u64>,
    string_bytes_max: usize,
    read: impl FnOnce(u16, &mut FileReader, &mut RdbFeeder<'_>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    file.seek(SeekFrom::Start(span.start))?;
    let mut bytes_left = span.end - span.start;
    let mut next = |bytes_max: u64| {
        ensure!(bytes_left > 0, "its value is cut off");
        let mut chunk = vec![0; bytes_left.min(bytes_max) as usize];
        file.read_exact(&mut chunk)?;
        bytes_left -= chunk.len() as u64;
        Ok(chunk)
    };
    let type_number = next(1)?;
    let version = rdb_version_for_type(type_number[0]);
    let mut reader = FileReader::of_value(version, &type_number, string_bytes_max)?;
    *reader.value_bytes() = type_number;
    read(version, &mut reader, &mut |reader| next(READ_CHUNK_BYTES).map(|chunk| reader.feed(&chunk)))
}

impl EncodedValue<'_, '_> {
    /// Lets the reader keep more bytes of the value. Returns false if it has them all.
    pub(crate) fn advance(&mut self) -> anyhow::Result<bool> {
        match next_rdb_event(self.reader)? {
            None => (self.feed)(self.reader).map(|()| true),
            Some(event) => Ok(matches!(event, Event::Element(_))),
        }
    }

    /// The bytes that the reader has kept, as a payload.
    pub(crate) fn take_payload(&mut self) -> ValueForm {
        let mut payload = std::mem::take(self.reader.value_bytes());
        seal_payload(&mut payload, self.version);
        ValueForm::Payload(payload)
    }

    /// Reads past a value that cannot be copied. Returns the reason `why`, or its own if the value turns out to belong to a module.
    pub fn skip(&mut self, mut why: String) -> anyhow::Result<String> {
        loop {
            match next_rdb_event(self.reader)? {
                None => (self.feed)(self.reader)?,
                Some(Event::Element(Element::Module(name))) if name != ModuleName::ARRAY => {
                    why = unsupported_module_message(name);
                }
                Some(Event::Element(_)) => {}
                Some(_) => return Ok(why),
            }
            self.reader.value_bytes().clear();
        }
    }
}

impl ValueConverter<'_> {
    /// Reads a value to its end. If it is large, `sink` gets its pieces. A long string is one SET.
    pub fn convert(&self, value: &mut EncodedValue<'_, '_>, sink: &mut CommandSink<'_>) -> anyhow::Result<Conversion> {
        let start = value.reader.value_bytes();
        if starts_supported_module_value(start, self.string_bytes_max) {
            self.convert_module_value(value, sink)
        } else if ArrayReader::recognizes(start) {
            array::convert(self, value, sink).map(Conversion::from)
        } else if value.kind == Kind::Module {
            Ok(ValueForm::Refused(value.skip("the cluster has no values of its type".to_owned())?).into())
        } else {
            self.convert_elements(value, sink).map(Conversion::from)
        }
    }

    /// Converts a string or a collection.
    fn convert_elements(
        &self,
        value: &mut EncodedValue<'_, '_>,
        sink: &mut CommandSink<'_>,
    ) -> anyhow::Result<ValueForm> {
        let (mut bytes, mut large, mut is_set) = (0, None, false);
        loop {
            match next_rdb_event(value.reader)? {
                None => (value.feed)(value.reader)?,
                Some(Event::Element(Element::String(text))) if text.text().len() >= self.large_bytes => {
                    let command = self.key.build_command("SET", &[&text.text()]);
                    *value.reader.value_bytes() = Vec::new();
                    sink(command)?;
                    is_set = true;
                }
                Some(Event::Element(Element::Module(name))) => {
                    return value.skip(unsupported_module_message(name)).map(ValueForm::Refused);
                }
                Some(Event::Element(element)) => bytes += size_of_element(element),
                Some(_) => break,
            }
            if value.kind != Kind::String && bytes.max(value.reader.value_bytes().len()) >= self.large_bytes {
                large = Some(self.emit_buffered_elements(large, value, sink)?);
                bytes = 0;
            }
        }
        if large.is_some() {
            let (mut elements, pieces) = self.emit_buffered_elements(large, value, sink)?;
            pieces.finish(elements.take_stream_extras(), sink)?;
        } else if !is_set {
            let payload = value.take_payload();
            return Ok(if bytes == 0 { ValueForm::Empty } else { payload });
        }
        Ok(ValueForm::Pieces)
    }

    /// Emits the commands for the elements whose bytes the reader has kept. Returns the state to pass as `begun` in the next call.
    fn emit_buffered_elements(
        &self,
        begun: Option<(FileReader, CommandBuilder)>,
        value: &mut EncodedValue<'_, '_>,
        sink: &mut CommandSink<'_>,
    ) -> anyhow::Result<(FileReader, CommandBuilder)> {
        let (mut elements, mut pieces) = match (begun, std::mem::take(value.reader.value_bytes())) {
            (Some((mut elements, pieces)), bytes) => {
                elements.feed(&bytes);
                (elements, pieces)
            }
            (None, bytes) => {
                let mut elements = FileReader::of_value(value.version, &bytes, self.string_bytes_max)?;
                elements.keep_stream_extras();
                (elements, CommandBuilder::new(self.key, self.directory, self.string_bytes_max))
            }
        };
        while let Some(Event::Element(mut element)) = next_rdb_event(&mut elements)? {
            if let Element::Field { deadline_ms: Some(ms), .. } = &mut element {
                *ms = (self.member_deadline)(ms.cast_signed()).cast_unsigned();
            }
            pieces.add(element, sink)?;
        }
        Ok((elements, pieces))
    }

    /// Converts the value of a module. That is buffered whole, unless it is a vector set.
    fn convert_module_value(
        &self,
        value: &mut EncodedValue<'_, '_>,
        sink: &mut CommandSink<'_>,
    ) -> anyhow::Result<Conversion> {
        let mut why = String::new();
        let is_vector_set = loop {
            match next_rdb_event(value.reader)? {
                None => {
                    let start = value.reader.value_bytes();
                    if VectorSetReader::recognizes(start) {
                        break true;
                    } else if !starts_supported_module_value(start, self.string_bytes_max) {
                        return Ok(ValueForm::Refused(value.skip(why)?).into());
                    }
                    (value.feed)(value.reader)?;
                }
                Some(Event::Element(Element::Module(ModuleName::VECTOR_SET))) => break true,
                Some(Event::Element(Element::Module(name))) => why = unsupported_module_message(name),
                Some(_) => break false,
            }
        };
        if is_vector_set {
            return Ok(Conversion { changes_silently: true, ..vector_set::convert(self, value, sink)?.into() });
        }
        let Some(decoded) = decode(value.reader.value_bytes(), self.string_bytes_max)? else {
            let encoded = std::mem::take(value.reader.value_bytes());
            if starts_supported_module_value(&encoded, self.string_bytes_max) {
                why = format!("{why}: it has {}", ModuleParts::of_value(&encoded, 0)?.encoding());
            }
            return Ok(ValueForm::Refused(why).into());
        };
        let form = if decoded.needs_pieces(self.large_bytes) {
            *value.reader.value_bytes() = Vec::new();
            sink(self.key.build_command("DEL", &[]))?;
            decoded.pieces(self.key, sink)?;
            ValueForm::Pieces
        } else {
            value.take_payload()
        };
        Ok(Conversion { fed_by: decoded.fed_by().map(<[u8]>::to_vec), ..form.into() })
    }
}

pub(crate) fn unsupported_module_message(name: ModuleName) -> String {
    match name {
        ModuleName::JSON => "it is JSON in an unknown binary encoding; copy it with JSON.GET and JSON.SET".to_owned(),
        ModuleName::SUGGESTIONS => "its suggestions are too many, or have an unknown encoding".to_owned(),
        ModuleName::VECTOR_SET => "it is a vector set in an unknown encoding".to_owned(),
        ModuleName::TIME_SERIES => "it is a time series that is too large, or has an unknown encoding".to_owned(),
        ModuleName::BITMAP => "it is a bitmap that is longer than a string may be".to_owned(),
        _ if name.is_sketch() => {
            format!("it is a sketch of the type {name} that is too large, or has an unknown encoding")
        }
        _ => format!("the cluster has no values of the type {name}"),
    }
}

fn next_rdb_event(reader: &mut FileReader) -> anyhow::Result<Option<Event<'_>>> {
    match reader.next() {
        Err(RdbError::TooLong(bytes)) => {
            bail!("it has a string of {bytes} bytes: start the cluster's nodes with a larger --value-bytes-max")
        }
        event => Ok(event?),
    }
}

/// Returns an upper estimate of the bytes that one element of a collection takes in an uncompressed RESTORE payload.
fn size_of_element(element: Element<'_>) -> usize {
    let strings = match element {
        Element::String(text) | Element::Item(text) | Element::Member(text) | Element::Scored { member: text, .. } => {
            text.text().len()
        }
        Element::Field { name, value, .. } => name.text().len() + value.text().len(),
        Element::Stream(StreamPart::Node(node)) => node.as_listpack().as_bytes().len(),
        Element::Stream(_) | Element::Module(_) => 0,
    };
    strings + ELEMENT_OVERHEAD_BYTES
}
