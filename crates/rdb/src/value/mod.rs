//! A value as a sequence of elements: `ValueReader` gives them one by one, [`ValueWriter`] takes them.
//!
//! So a sorted set of ten million members passes through without being anywhere as a whole. What is in memory at a time is one string, or
//! one packed part of the value, as Redis's nodes of lists are.
//!
//! ```text
//! type  value                                                                   written by
//!  0    string                                                                  all
//!  1    n | string ...                                            list           Redis up to 3.0
//!  2    n | string ...                                            set            all, where it is large
//!  3    n | (string | score in text) ...                          sorted set     Redis up to 3.2
//!  4    n | (string | string) ...                                 hash           all, where it is large
//!  5    n | (string | score f64 LE) ...                           sorted set     Redis from 4.0, where it is large
//!  9    zipmap                                                    hash           Redis up to 2.4
//! 10    ziplist                                                   list           Redis up to 3.0
//! 11    intset                                                    set            all
//! 12    ziplist                                                   sorted set     Redis up to 6.2
//! 13    ziplist                                                   hash           Redis up to 6.2
//! 14    n | ziplist ...                                           list           Redis 3.2 to 6.2
//! 16    listpack                                                  hash           Redis from 7.0
//! 17    listpack                                                  sorted set     Redis from 7.0
//! 18    n | (1 | string, or 2 | listpack) ...                     list           Redis from 7.0
//! 20    listpack                                                  set            Redis from 7.2
//! 15, 19, 21, 26, 27: streams, see `stream.rs`
//!
//! 22    n | (string | string | deadline i64 LE, -1: none) ...     hash           Valkey from 9.0
//! 24    earliest deadline i64 LE | n | (0, or 1 + deadline - earliest | string | string) ...      hash    Redis from 7.4
//! 25    earliest deadline i64 LE | listpack of field, value, deadline or 0                        hash    Redis from 7.4
//! 22, 23: as 24 and 25, without the earliest deadline             hash           release candidates of Redis 7.4
//! 28    see `array.rs`                                            array, passed over like a module's value
//! 29 to 32: see `template.rs`                                     hash           Redis from 8.10
//! 33    see `bitmap.rs`                                           string         Redis from 8.12
//! 34, 35: see `expiring_set.rs`                                   set            Redis from 8.12
//! 36, 64, and Valkey's 23: see `foreign.rs`                       passed over like a module's value
//!  7    module id | parts                                         of a module, passed over
//! ```
//!
//! `n` is a length. Packed parts stand as strings do, so they may be compressed. Deadlines are milliseconds since the Unix epoch.

pub(crate) mod array;
mod bitmap;
mod collection;
mod expiring_set;
mod foreign;
mod node;
mod stream;
mod stream_extras;
mod stream_node;
mod template;
mod write;

use self::array::ArraySkipper;
pub use self::array::{ArrayHeader, ArrayPart, ArrayReader, array_float, array_float_text};
use self::bitmap::BitmapReader;
use self::collection::CollectionReader;
use self::expiring_set::ExpiringSetReader;
use self::foreign::ForeignSkipper;
pub(crate) use self::stream::StreamReader;
pub use self::stream::{StreamId, StreamPart};
pub use self::stream_extras::{StreamExtras, StreamProducer};
pub use self::stream_node::{Fields, StreamEntry, StreamNode, StreamNodeBuf};
use self::template::TemplateReader;
pub(crate) use self::template::Templates;
pub(crate) use self::write::write_stream_part;
pub use self::write::{Dialect, Packing, Shape, ValueWriter};
use crate::codec::{Input, Stop};
use crate::error::{ModuleName, RdbError};
use crate::listpack::Entry;

/// From this version on the numbers of types from 22 on are Valkey's.
pub(crate) const VALKEY_VERSION_MIN: u16 = 80;
/// The version that KeyDB writes, as Redis 5 and 6 do.
pub(crate) const KEYDB_VERSION: u16 = 9;
/// The latest RDB version of Redis whose types are all known: that of Redis 8.12.
pub const REDIS_VERSION_MAX: u16 = 17;

/// What a value is to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A string.
    String,
    /// A list.
    List,
    /// A set.
    Set,
    /// A sorted set.
    SortedSet,
    /// A hash.
    Hash,
    /// A stream.
    Stream,
    /// A type that a module brings: nobody else can read it.
    Module,
}

/// A part of a value.
///
/// What readers promise: no element without its parts, no score that is not a number, no name twice in a packed part. What they do not:
/// that a name is there once among all elements of a large set, sorted set or hash (nobody keeps them), and that there is an element at all
/// (Redis refuses to restore an empty collection, and leaves one out of a file that it loads).
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Element<'a> {
    /// All of a string.
    String(Entry<'a>),
    /// The next item of a list.
    Item(Entry<'a>),
    /// A member of a set.
    Member(Entry<'a>),
    /// A member of a sorted set.
    Scored {
        /// The member.
        member: Entry<'a>,
        /// Its score, which is a number.
        score: f64,
    },
    /// A field of a hash.
    Field {
        /// Its name.
        name: Entry<'a>,
        /// Its value.
        value: Entry<'a>,
        /// When it expires, in milliseconds since the Unix epoch.
        deadline_ms: Option<u64>,
    },
    /// A part of a stream.
    Stream(StreamPart<'a>),
    /// All that is known of a module's value.
    Module(ModuleName),
}

impl Element<'_> {
    /// The kind of value that has such elements.
    pub fn kind(&self) -> Kind {
        match self {
            Element::String(_) => Kind::String,
            Element::Item(_) => Kind::List,
            Element::Member(_) => Kind::Set,
            Element::Scored { .. } => Kind::SortedSet,
            Element::Field { .. } => Kind::Hash,
            Element::Stream(_) => Kind::Stream,
            Element::Module(_) => Kind::Module,
        }
    }
}

/// Whether Redis or Valkey can have this RDB version, now or later. A new encoding gets a new type number, so the known types of a later
/// version can be read.
pub(crate) fn is_version(version: u16) -> bool {
    matches!(version, 1..=999)
}

/// Reads one value.
#[derive(Debug)]
pub(crate) struct ValueReader {
    kind: Kind,
    state: State,
}

#[derive(Debug)]
enum State {
    /// A string, which may have been read already.
    String {
        is_read: bool,
        scratch: Vec<u8>,
    },
    Collection(CollectionReader),
    Stream(StreamReader),
    Module(ModuleReader),
    Array(ArraySkipper),
    Template(TemplateReader),
    Bitmap(BitmapReader),
    ExpiringSet(ExpiringSetReader),
    Foreign(ForeignSkipper),
}

impl ValueReader {
    /// Reads a value of the type with this number, from a payload or file of this version. If `is_exact`, what DSTORE cannot hold of a
    /// server's own types is an error. Otherwise it is passed over, so that a file can be read on.
    pub(crate) fn new(number: u8, version: u16, is_exact: bool) -> Result<ValueReader, RdbError> {
        let is_redis_from = |first| (first..VALKEY_VERSION_MIN).contains(&version);
        let (kind, state) = match number {
            0 => (Kind::String, State::String { is_read: false, scratch: Vec::new() }),
            7 => (Kind::Module, State::Module(ModuleReader::default())),
            array::TYPE if is_redis_from(array::VERSION) => (Kind::Module, State::Array(ArraySkipper::default())),
            15 | 19 | 21 => (Kind::Stream, State::Stream(StreamReader::new(number))),
            26 | 27 if version < VALKEY_VERSION_MIN => (Kind::Stream, State::Stream(StreamReader::new(number))),
            29..=32 if is_redis_from(15) => (Kind::Hash, State::Template(TemplateReader::new(number))),
            33 if is_redis_from(16) => (Kind::String, State::Bitmap(BitmapReader::new(is_exact))),
            34 | 35 if is_redis_from(17) => (Kind::Set, State::ExpiringSet(ExpiringSetReader::new(number, is_exact))),
            _ => match (CollectionReader::new(number, version), ForeignSkipper::new(number, version)) {
                (Some(reader), _) => (reader.kind(), State::Collection(reader)),
                (None, Some((name, _))) if is_exact => return Err(RdbError::ForeignType(name)),
                (None, Some((_, skipper))) => (Kind::Module, State::Foreign(skipper)),
                (None, None) => return Err(RdbError::UnknownType { number, version }),
            },
        };
        Ok(ValueReader { kind, state })
    }

    /// What the value is.
    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn is_bitmap(&self) -> bool {
        matches!(self.state, State::Bitmap(_))
    }

    /// Its reader, if it is a stream.
    pub(crate) fn stream(&mut self) -> Option<&mut StreamReader> {
        if let State::Stream(reader) = &mut self.state { Some(reader) } else { None }
    }

    /// The type of a plain hash or set, if the value's own bytes cannot be restored: they may need a file's templates, or have deadlines
    /// of members.
    pub(crate) fn plain_type(&self) -> Option<u8> {
        match self.state {
            State::Template(_) => Some(4),
            State::ExpiringSet(_) => Some(2),
            _ => None,
        }
    }

    /// Reads the start of a value with a [`ValueReader::plain_type`], and returns the number of its elements. None if that is read already.
    pub(crate) fn begin(&mut self, input: &mut Input<'_>, templates: &Templates) -> Result<Option<u64>, Stop> {
        match &mut self.state {
            State::Template(reader) => reader.begin(input, templates),
            State::ExpiringSet(reader) => reader.begin(input),
            _ => Ok(None),
        }
    }

    /// Whether a member of a set was read without its deadline.
    pub(crate) fn has_member_deadlines(&self) -> bool {
        matches!(&self.state, State::ExpiringSet(reader) if reader.has_deadlines())
    }

    /// The next element from the front of `input`, which then begins behind it; none behind the last one.
    pub(crate) fn poll<'a, 'i: 'a>(&'a mut self, input: &mut Input<'i>) -> Result<Option<Element<'a>>, Stop> {
        match &mut self.state {
            State::String { is_read: true, .. } => Ok(None),
            State::String { is_read, scratch } => {
                let text = input.string()?;
                *is_read = true;
                Ok(Some(Element::String(text.unpack(scratch)?)))
            }
            State::Collection(reader) => reader.poll(input),
            State::Stream(reader) => Ok(reader.poll(input)?.map(Element::Stream)),
            State::Array(reader) => Ok(reader.poll(input)?.map(Element::Module)),
            State::Module(reader) => Ok(reader.poll(input)?.map(Element::Module)),
            State::Template(reader) => reader.poll(input),
            State::Bitmap(reader) => reader.poll(input),
            State::ExpiringSet(reader) => reader.poll(input),
            State::Foreign(skipper) => Ok(skipper.poll(input)?.map(Element::Module)),
        }
    }
}

/// The largest Bloom or cuckoo filter.
pub(crate) const FILTER_BYTES_MAX: u64 = 16 << 30;

/// Passes over the parts of a module's value, or of what it keeps beside the values.
///
/// ```text
/// id | (1 | i64, 2 | u64, 3 | f32, 4 | f64, 5 | string) ... | 0            integers are lengths
/// ```
#[derive(Debug, Default)]
pub(crate) struct ModuleReader {
    name: Option<ModuleName>,
    is_over: bool,
}

/// Passes over one part of a module's data. False if that was the mark of its end.
pub(crate) fn pass_module_part(input: &mut Input<'_>) -> Result<bool, Stop> {
    match input.length()? {
        0 => return Ok(false),
        1 | 2 => drop(input.length()?),
        3 => drop(input.array::<4>()?),
        4 => drop(input.array::<8>()?),
        5 => drop(input.string()?),
        _ => return Err(RdbError::Malformed("a part of a module's value in no known form").into()),
    }
    Ok(true)
}

impl ModuleReader {
    /// The module's name, when all is passed over; then none.
    pub(crate) fn poll(&mut self, input: &mut Input<'_>) -> Result<Option<ModuleName>, Stop> {
        if self.is_over {
            return Ok(None);
        }
        let name = match self.name {
            Some(name) => name,
            None => *self.name.insert(ModuleName::from_id(input.length()?)),
        };
        // Each sub-filter is one string, but a filter need not fit into one value.
        let string_bytes_max = if name.is_filter() { FILTER_BYTES_MAX as usize } else { input.string_bytes_max };
        loop {
            let mut ahead = Input { string_bytes_max, ..*input };
            self.is_over = !pass_module_part(&mut ahead)?;
            input.bytes = ahead.bytes;
            if self.is_over {
                return Ok(Some(name));
            }
        }
    }
}
