//! [`FileReader`]: bytes in, events out.

use super::{Omission, part};
use crate::codec::{Input, Stop, write_length, write_string};
use crate::crc64;
use crate::error::{ModuleName, RdbError};
use crate::listpack::Entry;
use crate::value::{
    Element, KEYDB_VERSION, Kind, ModuleReader, StreamExtras, Templates, VALKEY_VERSION_MIN, ValueReader, is_version,
    pass_module_part,
};

/// A cluster has so many slots.
const SLOT_RANGES_MAX: u64 = 16384;
/// What follows a value in a file of KeyDB if a field or member has a deadline. So short a string is never compressed.
const KEYDB_DEADLINE: &[u8] = b"\xFA\x13keydb-subexpire-key";

/// What a file tells. A key is followed by the elements of its value, and those by [`Event::ValueEnd`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Event<'a> {
    /// The version in the file's first bytes: up to 79 of Redis, from 80 on of Valkey.
    Version(u16),
    /// Something about the file: `redis-ver`, `ctime`, and in what a replica gets `repl-id`, `repl-offset`, `repl-stream-db`.
    /// `slot-import` names a job that was moving slots to this node of a Valkey cluster.
    About {
        /// What it is.
        name: Entry<'a>,
        /// What is told.
        value: Entry<'a>,
    },
    /// The keys that follow are in this database.
    Database(u64),
    /// How many keys the database has. It may have changed while the file was written.
    Sizes {
        /// All of them.
        keys: u64,
        /// Those that expire.
        expiring: u64,
    },
    /// A library of functions, as FUNCTION LOAD takes it.
    Functions(Entry<'a>),
    /// A module keeps something beside the keys, which was passed over.
    ModuleData(ModuleName),
    /// A key. Its value follows; a collection without elements is none, and Redis leaves it out.
    Key {
        /// The key.
        key: Entry<'a>,
        /// What its value is.
        kind: Kind,
        /// When it expires, in milliseconds since the Unix epoch. That may be long ago.
        deadline_ms: Option<i64>,
    },
    /// A part of the value.
    Element(Element<'a>),
    /// The value is over.
    ValueEnd,
    /// The file is over, and its checksum is right or was not reckoned. What was fed beyond it is in [`FileReader::rest`].
    End,
}

/// Reads a file from pieces of any size.
///
/// ```
/// use dstore_rdb::{Event, FileReader};
///
/// let mut reader = FileReader::new(1 << 20);
/// for piece in b"REDIS0011\xFE\0\0\x01k\x02ab\xFF\0\0\0\0\0\0\0\0".chunks(4) {
///     reader.feed(piece);
///     while let Some(event) = reader.next().unwrap() {
///         println!("{event:?}");
///         if event == Event::End {
///             return;
///         }
///     }
/// }
/// panic!("the file is cut");
/// ```
///
/// It keeps what was fed and not read: at most one piece, one string, and the string that is unpacked from that. It also keeps the file's
/// hash templates.
#[derive(Debug)]
pub struct FileReader {
    buffer: Vec<u8>,
    /// What of the buffer is read.
    read: usize,
    string_bytes_max: usize,
    /// None before the first bytes.
    version: u16,
    /// The checksum of the bytes that have left the buffer. It is reckoned in large pieces, which is several times faster.
    checksum: u64,
    deadline_ms: Option<i64>,
    state: State,
    /// The value, or the module's data, was read to its end.
    is_value_over: bool,
    scratch: [Vec<u8>; 2],
    /// The current value's bytes so far, type first, if they are kept.
    value_bytes: Option<Vec<u8>>,
    keeps_module_data: bool,
    /// The bytes of a module's data so far, unless they are not kept or too many.
    module_data: Option<Vec<u8>>,
    templates: Templates,
    /// Whether [`KEYDB_DEADLINE`] can follow a value.
    may_be_keydb: bool,
    /// Those of the current key, or of the next one between two keys.
    omissions: Vec<Omission>,
}

#[derive(Debug)]
enum State {
    Parts,
    Value(ValueReader),
    /// Data that a module keeps beside the keys.
    Module(ModuleReader),
    Checksum,
    End,
}

impl FileReader {
    /// A reader that takes strings, and packed parts of collections, of so many bytes.
    pub fn new(string_bytes_max: usize) -> FileReader {
        FileReader {
            buffer: Vec::new(),
            read: 0,
            string_bytes_max,
            version: 0,
            checksum: 0,
            deadline_ms: None,
            state: State::Parts,
            is_value_over: false,
            scratch: Default::default(),
            value_bytes: None,
            keeps_module_data: false,
            module_data: None,
            templates: Templates::default(),
            may_be_keydb: false,
            omissions: Vec::new(),
        }
    }

    /// Creates a reader for one value, without a file around it. It reads the bytes that another reader has kept
    /// ([`FileReader::keep_values`]): the type first, in the `version` of that reader's file. The events are elements and a [`Event::ValueEnd`].
    pub fn of_value(version: u16, kept: &[u8], string_bytes_max: usize) -> Result<FileReader, RdbError> {
        let (number, value) = kept.split_first().ok_or(RdbError::Cut)?;
        let mut reader = FileReader::new(string_bytes_max);
        reader.version = version;
        reader.state = State::Value(ValueReader::new(*number, version, false)?);
        reader.feed(value);
        Ok(reader)
    }

    /// From now on keeps the bytes of the current value, for [`FileReader::value_bytes`].
    pub fn keep_values(&mut self) {
        self.value_bytes = Some(Vec::new());
    }

    /// The kept bytes of the current value, up to the last event: its type, then its encoding, as in a DUMP payload. The caller may take
    /// them; then only what follows is kept. A hash with a template, and a set whose members may expire, are kept as plain ones.
    pub fn value_bytes(&mut self) -> &mut Vec<u8> {
        self.value_bytes.get_or_insert_default()
    }

    /// From now on keeps what modules store beside the keys, for [`FileReader::take_module_data`].
    pub fn keep_module_data(&mut self) {
        self.keeps_module_data = true;
    }

    /// The bytes for [`ModuleParts`](crate::ModuleParts), right after [`Event::ModuleData`]. None if they are longer than a string may be.
    pub fn take_module_data(&mut self) -> Option<Vec<u8>> {
        self.module_data.take()
    }

    /// Collects the [`StreamExtras`] of the current value instead of passing over them. Together they may be as large as one string.
    pub fn keep_stream_extras(&mut self) {
        if let State::Value(value) = &mut self.state {
            value.stream().into_iter().for_each(|stream| stream.keep_extras());
        }
    }

    /// What was collected, right after [`Event::ValueEnd`]. None if the type has no extras.
    pub fn take_stream_extras(&mut self) -> Option<StreamExtras> {
        if let State::Value(value) = &mut self.state { value.stream()?.take_extras() } else { None }
    }

    /// What the file holds about the current key and the events lack, right after [`Event::ValueEnd`].
    pub fn omissions(&self) -> impl Iterator<Item = Omission> {
        let has_deadlines = matches!(&self.state, State::Value(value) if value.has_member_deadlines());
        self.omissions.iter().copied().chain(has_deadlines.then_some(Omission::MemberDeadlines))
    }

    /// Gives it the next bytes of the file. Nothing is looked at before [`FileReader::next`].
    pub fn feed(&mut self, bytes: &[u8]) {
        // Moving what is left costs less than what was read since the last time.
        if self.read * 2 >= self.buffer.len() {
            self.checksum = crc64::checksum(self.checksum, &self.buffer[..self.read]);
            self.buffer.drain(..self.read);
            self.read = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// What was fed and not read: behind [`Event::End`], what follows the file.
    pub fn rest(&self) -> &[u8] {
        &self.buffer[self.read..]
    }

    /// The next event; none if that takes more bytes, and behind the end.
    #[allow(clippy::should_implement_trait)] // an event borrows from the reader
    pub fn next(&mut self) -> Result<Option<Event<'_>>, RdbError> {
        match self.step() {
            Ok(event) => Ok(event),
            Err(Stop::More) => Ok(None),
            Err(Stop::Bad(error)) => Err(error),
        }
    }

    fn step(&mut self) -> Result<Option<Event<'_>>, Stop> {
        if self.version == 0 {
            return self.read_version().map(Some);
        }
        while self.pass_over()? {}
        match self.state {
            State::Parts => self.read_part().map(Some),
            State::Value(_) | State::Module(_) => self.read_value().map(Some),
            State::Checksum => self.read_checksum().map(Some),
            State::End => Ok(None),
        }
    }

    fn input(&self) -> Input<'_> {
        Input { bytes: &self.buffer[self.read..], string_bytes_max: self.string_bytes_max }
    }

    /// `REDIS0011`, `VALKEY080`
    fn read_version(&mut self) -> Result<Event<'static>, Stop> {
        let mut input = self.input();
        let magic = input.array::<9>()?;
        let left = input.bytes.len();
        let (digits, versions) = match magic.strip_prefix(b"REDIS") {
            Some(digits) => (Some(digits), 1..VALKEY_VERSION_MIN),
            None => (magic.strip_prefix(b"VALKEY"), VALKEY_VERSION_MIN..u16::MAX),
        };
        let version = digits.filter(|digits| digits.iter().all(u8::is_ascii_digit));
        let version = version.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        let version = version.filter(|version| versions.contains(version) && is_version(*version));
        self.version = version.ok_or(RdbError::Version)?;
        self.may_be_keydb = self.version == KEYDB_VERSION;
        self.read = self.buffer.len() - left;
        Ok(Event::Version(self.version))
    }

    /// Reads the next part if it is no event by itself. Whether there was one.
    fn pass_over(&mut self) -> Result<bool, Stop> {
        if self.is_value_over {
            (self.state, self.is_value_over) = (State::Parts, false);
            self.omissions.clear();
        }
        if !matches!(self.state, State::Parts) {
            return Ok(false);
        }
        let mut input = Input { bytes: &self.buffer[self.read..], string_bytes_max: self.string_bytes_max };
        let (mut deadline_ms, mut state, mut omission) = (self.deadline_ms, State::Parts, None);
        let version = self.version;
        let is_redis_from = |first| (first..VALKEY_VERSION_MIN).contains(&version);
        match input.byte()? {
            part::DEADLINE_MS => deadline_ms = Some(i64::from_le_bytes(input.array()?)),
            part::DEADLINE_S => deadline_ms = Some(i64::from(i32::from_le_bytes(input.array()?)) * 1000),
            part::IDLE => drop(input.length()?),
            part::FREQUENCY => drop(input.byte()?),
            part::SLOT => drop((input.length()?, input.length()?, input.length()?)),
            part::MODULE => state = State::Module(ModuleReader::default()),
            part::END => state = State::Checksum,
            part::NO_EVICTION if is_redis_from(17) => omission = Some(Omission::NoEviction),
            part::HASH_TEMPLATE if is_redis_from(15) => self.templates.define(&mut input)?,
            part::KEY_METADATA if is_redis_from(13) => omission = pass_key_metadata(&mut input)?,
            _ => return Ok(false),
        }
        omission.take_if(|omission| self.omissions.contains(omission));
        self.omissions.extend(omission);
        let left = input.bytes.len();
        self.module_data = (self.keeps_module_data && matches!(state, State::Module(_))).then(Vec::new);
        (self.deadline_ms, self.state) = (deadline_ms, state);
        self.read = self.buffer.len() - left;
        Ok(true)
    }

    fn read_part(&mut self) -> Result<Event<'_>, Stop> {
        let mut input = Input { bytes: &self.buffer[self.read..], string_bytes_max: self.string_bytes_max };
        let [first_scratch, second_scratch] = &mut self.scratch;
        let event = match input.byte()? {
            part::ABOUT => {
                let (name, value) = (input.string()?, input.string()?);
                Event::About { name: name.unpack(first_scratch)?, value: value.unpack(second_scratch)? }
            }
            part::DATABASE => Event::Database(input.length()?),
            part::SIZES => Event::Sizes { keys: input.length()?, expiring: input.length()? },
            part::FUNCTIONS => Event::Functions(input.string()?.unpack(first_scratch)?),
            part::SLOT_IMPORT if self.version >= VALKEY_VERSION_MIN => {
                let (job, ranges) = (input.string()?, input.length()?);
                if ranges > SLOT_RANGES_MAX {
                    return Err(RdbError::Malformed("more ranges of slots than there are slots").into());
                }
                (0..2 * ranges).try_for_each(|_| input.length().map(drop))?;
                Event::About { name: Entry::Bytes(b"slot-import"), value: job.unpack(first_scratch)? }
            }
            number if number < part::TYPES_END => {
                let value = ValueReader::new(number, self.version, false)?;
                let (key, kind) = (input.string()?.unpack(first_scratch)?, value.kind());
                if let Some(kept) = &mut self.value_bytes {
                    kept.clear();
                    kept.push(number);
                }
                self.state = State::Value(value);
                Event::Key { key, kind, deadline_ms: self.deadline_ms.take() }
            }
            number => return Err(RdbError::UnknownPart { number, version: self.version }.into()),
        };
        self.read = self.buffer.len() - input.bytes.len();
        Ok(event)
    }

    /// An element of the value, or its end.
    fn read_value(&mut self) -> Result<Event<'_>, Stop> {
        let mut input = Input { bytes: &self.buffer[self.read..], string_bytes_max: self.string_bytes_max };
        let kept = if matches!(self.state, State::Value(_)) { &mut self.value_bytes } else { &mut self.module_data };
        let (mut is_rewritten, mut may_have_keydb_deadlines) = (false, false);
        let event = match &mut self.state {
            State::Value(value) => {
                is_rewritten = value.plain_type().is_some();
                may_have_keydb_deadlines =
                    self.may_be_keydb && matches!(value.kind(), Kind::Hash | Kind::Set | Kind::SortedSet);
                let element = match is_rewritten {
                    true => poll_as_plain(value, &mut input, &self.templates, kept.as_mut()),
                    false => value.poll(&mut input),
                };
                element.map(|element| element.map(Event::Element))
            }
            State::Module(data) => data.poll(&mut input).map(|name| name.map(Event::ModuleData)),
            _ => Ok(None),
        };
        // What was passed over is read, whether it came to an event or not.
        if let Some(kept) = kept.as_mut().filter(|_| !is_rewritten) {
            kept.extend_from_slice(&self.buffer[self.read..self.buffer.len() - input.bytes.len()]);
        }
        self.module_data.take_if(|kept| kept.len() > self.string_bytes_max);
        self.read = self.buffer.len() - input.bytes.len();
        let event = event?;
        if event.is_none() && may_have_keydb_deadlines {
            if input.bytes.starts_with(KEYDB_DEADLINE) {
                self.omissions.push(Omission::KeyDbDeadlines);
            } else if KEYDB_DEADLINE.starts_with(input.bytes) {
                return Err(Stop::More);
            }
        }
        self.is_value_over = matches!(event, None | Some(Event::ModuleData(_)));
        Ok(event.unwrap_or(Event::ValueEnd))
    }

    fn read_checksum(&mut self) -> Result<Event<'static>, Stop> {
        if self.version >= 5 {
            let mut input = self.input();
            let checksum = u64::from_le_bytes(input.array()?);
            if checksum != 0 && checksum != crc64::checksum(self.checksum, &self.buffer[..self.read]) {
                return Err(RdbError::Checksum.into());
            }
            self.read += 8;
        }
        self.state = State::End;
        Ok(Event::End)
    }
}

/// Reads the next element, and appends it to `kept` in the encoding of [`ValueReader::plain_type`].
fn poll_as_plain<'a, 'i: 'a>(
    value: &'a mut ValueReader,
    input: &mut Input<'i>,
    templates: &Templates,
    kept: Option<&mut Vec<u8>>,
) -> Result<Option<Element<'a>>, Stop> {
    let len = value.begin(input, templates)?;
    let Some(kept) = kept else { return value.poll(input) };
    if let Some(len) = len {
        // So far only the type was kept.
        kept.clear();
        kept.extend(value.plain_type());
        write_length(kept, len);
    }
    let element = value.poll(input)?;
    if let Some(Element::Member(first) | Element::Field { name: first, .. }) = element {
        write_string(kept, first);
    }
    if let Some(Element::Field { value, .. }) = element {
        write_string(kept, value);
    }
    Ok(element)
}

/// Passes over what modules have attached to a key. Together that may be as long as one string.
fn pass_key_metadata(input: &mut Input<'_>) -> Result<Option<Omission>, Stop> {
    let (bytes_before, classes) = (input.bytes.len(), input.length()?);
    for _ in 0..classes {
        input.array::<4>()?;
        let mut has_more = true;
        while has_more {
            has_more = pass_module_part(input)?;
            let bytes = bytes_before - input.bytes.len();
            if bytes > input.string_bytes_max {
                return Err(RdbError::TooLong(bytes as u64).into());
            }
        }
    }
    Ok((classes > 0).then_some(Omission::ModuleMetadata))
}
