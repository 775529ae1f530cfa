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
//!  7    module id | parts                                         of a module, passed over
//! ```
//!
//! `n` is a length. Packed parts stand as strings do, so they may be compressed. Deadlines are milliseconds since the Unix epoch.

pub(crate) mod array;
mod collection;
mod node;
mod stream;
mod stream_extras;
mod stream_node;
mod write;

use self::array::ArraySkipper;
pub use self::array::{ArrayHeader, ArrayPart, ArrayReader, array_float, array_float_text};
use self::collection::CollectionReader;
pub(crate) use self::stream::StreamReader;
pub use self::stream::{StreamId, StreamPart};
pub use self::stream_extras::{StreamExtras, StreamProducer};
pub use self::stream_node::{Fields, StreamEntry, StreamNode, StreamNodeBuf};
pub(crate) use self::write::write_stream_part;
pub use self::write::{Dialect, Packing, Shape, ValueWriter};
use crate::codec::{Input, Stop};
use crate::error::{ModuleName, RdbError};
use crate::listpack::Entry;

/// From this version on the numbers of types from 22 on are Valkey's.
pub(crate) const VALKEY_VERSION_MIN: u16 = 80;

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

/// Whether all that values may be in this RDB version is known: Redis up to 8.8, Valkey up to 9.2.
pub(crate) fn is_known(version: u16) -> bool {
    matches!(version, 1..=14 | VALKEY_VERSION_MIN..=81)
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
}

impl ValueReader {
    /// Reads a value of the type with this number, from a payload or file of this version.
    pub(crate) fn new(number: u8, version: u16) -> Result<ValueReader, RdbError> {
        let (kind, state) = match number {
            0 => (Kind::String, State::String { is_read: false, scratch: Vec::new() }),
            7 => (Kind::Module, State::Module(ModuleReader::default())),
            array::TYPE if (array::VERSION..VALKEY_VERSION_MIN).contains(&version) => {
                (Kind::Module, State::Array(ArraySkipper::default()))
            }
            15 | 19 | 21 => (Kind::Stream, State::Stream(StreamReader::new(number))),
            26 | 27 if version < VALKEY_VERSION_MIN => (Kind::Stream, State::Stream(StreamReader::new(number))),
            _ => match CollectionReader::new(number, version) {
                Some(reader) => (reader.kind(), State::Collection(reader)),
                None => return Err(RdbError::UnknownType { number, version }),
            },
        };
        Ok(ValueReader { kind, state })
    }

    /// What the value is.
    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// Its reader, if it is a stream.
    pub(crate) fn stream(&mut self) -> Option<&mut StreamReader> {
        if let State::Stream(reader) = &mut self.state { Some(reader) } else { None }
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
            match ahead.length()? {
                0 => self.is_over = true,
                1 | 2 => drop(ahead.length()?),
                3 => drop(ahead.array::<4>()?),
                4 => drop(ahead.array::<8>()?),
                5 => drop(ahead.string()?),
                _ => return Err(RdbError::Malformed("a part of a module's value in no known form").into()),
            }
            input.bytes = ahead.bytes;
            if self.is_over {
                return Ok(Some(name));
            }
        }
    }
}
