//! What the probabilistic types share. Each *sketch* is a short header and one [`PagedArray`] of bytes.
//!
//! ```text
//! head with a generation   length of the array (u64) | header
//! ... and pending bits      2^63 + length (u64) | bytes of positions (u16) | positions | header
//! head without one         length of the array (u64) | the array | header
//! table SketchPages        number (u32)  =  256 bytes of the array, without the zeros at their end
//! ```
//!
//! A missing page holds zeros. So a large sketch is created at once, and a write logs only the head and the pages that it changes.
//! A Bloom filter collects its new bits first: see [`pending`].

mod array;
pub(super) mod chunks;
pub(super) mod descriptor;
mod pending;
pub(super) mod rows;

use bytes::{Buf, Bytes};
use dstore_resp::Reply;
use dstore_storage::layout::head::{Head, Kind};

pub(super) use self::array::{BATCH_PAGES_MAX, Batch, PagedArray, REWRITTEN_BYTES_MAX};
use self::pending::PendingBits;
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::number::parse_i64;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::Records;

/// The bytes of a DUMP payload besides the arrays of its sketch, at most.
const PAYLOAD_OVERHEAD_BYTES: u64 = 128;

/// The flag in the stored length of an array that may have pending bits.
const HAS_PENDING: u64 = 1 << 63;

/// The sketch at a key, with the changes of a command.
pub(super) struct StoredSketch<'a> {
    slot: Slot,
    kind: Kind,
    pub(super) expires_at_ms: Option<u64>,
    /// The header before the command. It is empty for a new sketch.
    pub(super) header: Bytes,
    pub(super) array: PagedArray<'a>,
    /// The version of a new sketch that already has a generation.
    version: Option<u64>,
}

/// What a key holds for a command that may create it.
#[expect(
    clippy::large_enum_variant,
    reason = "it is taken apart at once, and a box would cost each command an allocation"
)]
pub(super) enum Opened<'a> {
    Found(StoredSketch<'a>),
    Missing(Slot),
}

impl<'a> StoredSketch<'a> {
    /// Looks up a key. It fails if the key has another type.
    pub(super) fn open(evaluation: &Evaluation<'a>, kind: Kind, key: &[u8]) -> Result<Opened<'a>, Stop> {
        StoredSketch::in_slot(evaluation, kind, evaluation.open_as(kind, key)?)
    }

    /// The same for a command that fails with the error `missing` if the key does not exist.
    pub(super) fn existing(
        evaluation: &Evaluation<'a>,
        kind: Kind,
        key: &[u8],
        missing: &'static str,
    ) -> Result<StoredSketch<'a>, Stop> {
        match StoredSketch::open(evaluation, kind, key)? {
            Opened::Found(sketch) => Ok(sketch),
            Opened::Missing(_) => Err(Stop::error(missing)),
        }
    }

    /// The same for a command that takes a key of another type for a missing one, as BF.EXISTS does.
    pub(super) fn find(evaluation: &Evaluation<'a>, kind: Kind, key: &[u8]) -> Result<Option<StoredSketch<'a>>, Stop> {
        Ok(match StoredSketch::in_slot(evaluation, kind, evaluation.open(key)?)? {
            Opened::Found(sketch) => Some(sketch),
            Opened::Missing(_) => None,
        })
    }

    fn in_slot(evaluation: &Evaluation<'a>, kind: Kind, slot: Slot) -> Result<Opened<'a>, Stop> {
        let Some(record) = slot.live().filter(|record| record.head.kind == kind) else {
            return Ok(Opened::Missing(slot));
        };
        let mut header = record.value(evaluation.view)?;
        let (meter, len) = (evaluation.context.meter, header.try_get_u64());
        let array = match (record.head.generation, len) {
            (Some(generation), Ok(len)) => {
                let records = Records::new(evaluation.view, slot.data_key(), generation);
                let mut array = PagedArray::in_records(meter, records, len & !HAS_PENDING);
                if len & HAS_PENDING != 0 {
                    let bytes = header.try_get_u16().ok().map(usize::from).filter(|bytes| *bytes <= header.len());
                    let bytes = bytes.ok_or_else(|| Record::corrupt(slot.data_key()))?;
                    array.pending = Some(PendingBits::new(header.split_to(bytes)));
                }
                array
            }
            (None, Ok(len)) if len <= header.len() as u64 => PagedArray::in_head(meter, header.split_to(len as usize)),
            _ => return Err(Record::corrupt(slot.data_key())),
        };
        let expires_at_ms = slot.expires_at_ms();
        Ok(Opened::Found(StoredSketch { slot, kind, expires_at_ms, header, array, version: None }))
    }

    /// A sketch with `len` zeros, which replaces whatever the slot holds.
    pub(super) fn new(evaluation: &Evaluation<'a>, kind: Kind, slot: Slot, len: u64) -> Result<StoredSketch<'a>, Stop> {
        evaluation.check_key(&slot)?;
        let mut array = PagedArray::in_head(evaluation.context.meter, Bytes::new());
        array.resize(len);
        Ok(StoredSketch { slot, kind, expires_at_ms: None, header: Bytes::new(), array, version: None })
    }

    /// A sketch with an empty array in place of this one. The key keeps its expiry.
    pub(super) fn emptied(self, evaluation: &Evaluation<'a>) -> Result<StoredSketch<'a>, Stop> {
        Ok(StoredSketch {
            expires_at_ms: self.expires_at_ms,
            ..StoredSketch::new(evaluation, self.kind, self.slot, 0)?
        })
    }

    /// Moves the array out of the head, into a new generation.
    pub(super) fn begin_generation(&mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        let version = *self.version.insert(evaluation.next_version());
        self.array.move_to(Records::new(evaluation.view, self.slot.data_key(), version))
    }

    /// The error for a header or record that is invalid.
    pub(super) fn corrupt(&self) -> Stop {
        Record::corrupt(self.slot.data_key())
    }

    /// Stores the array and this header, unless neither has changed.
    pub(super) fn store(mut self, evaluation: &mut Evaluation<'a>, header: &[u8]) -> Result<(), Stop> {
        if self.header == header && !self.array.has_changed() {
            return Ok(());
        }
        if self.array.has_outgrown_head() {
            self.begin_generation(evaluation)?;
        }
        let version = self.version.unwrap_or_else(|| evaluation.next_version());
        let head = Head::of(self.kind, version, self.expires_at_ms);
        let len = self.array.len().to_be_bytes();
        if self.array.records().is_none() {
            let bytes = self.array.to_vec(0..self.array.len())?;
            return evaluation.put_whole(self.slot, head, [&[&len[..], &bytes].concat(), header]);
        }
        let with_pending = self.array.pending.as_ref().map(PendingBits::encoded).map(|positions| {
            let bytes = u16::try_from(positions.len()).expect("a full head is flushed").to_be_bytes();
            [&(self.array.len() | HAS_PENDING).to_be_bytes()[..], &bytes, positions].concat()
        });
        let (start, records) = (with_pending.as_deref().unwrap_or(&len), self.array.into_records());
        evaluation.put_whole(self.slot, Head { generation: Some(records.generation()), ..head }, [start, header])?;
        records.store(&mut evaluation.changes);
        Ok(())
    }
}

/// Fails unless RESTORE could take a sketch with arrays of this size. Only filters have another way to be copied.
pub(super) fn check_restorable(evaluation: &Evaluation<'_>, bytes: u64) -> Result<(), Stop> {
    if bytes.saturating_add(PAYLOAD_OVERHEAD_BYTES) > evaluation.context.limits.value_bytes_max as u64 {
        return Err(Stop::from(OwnError::SketchSize));
    }
    Ok(())
}

/// The error for arguments that the command's arity allows, but its syntax does not.
pub(super) fn arity_error(command: Command<'_>) -> Stop {
    Stop::Reply(command.spec.arity_error())
}

/// Parses an integer, or fails with this error.
pub(super) fn integer(text: &[u8], error: &'static str) -> Result<i64, Stop> {
    parse_i64(text).ok_or_else(|| Stop::error(error))
}

/// Parses a double that is not NaN, or fails with this error.
pub(super) fn double(text: &[u8], error: &'static str) -> Result<f64, Stop> {
    crate::types::zset::bounds::parse_score(text).ok_or_else(|| Stop::error(error))
}

/// The number if it is within `allowed`, or else this error.
pub(super) fn within(number: i64, allowed: std::ops::RangeInclusive<u64>, error: &'static str) -> Result<u64, Stop> {
    u64::try_from(number).ok().filter(|number| allowed.contains(number)).ok_or_else(|| Stop::error(error))
}

/// A count in a reply. Those beyond 63 bits wrap around, as in Redis.
pub(super) fn count(number: impl Into<u64>) -> Reply {
    Reply::Integer(number.into().cast_signed())
}

/// The reply of an INFO command.
pub(super) fn info<const N: usize>(fields: [(&'static str, Reply); N]) -> Reply {
    Reply::Map(fields.map(|(name, value)| (Reply::Simple(name), value)).into())
}

/// The reply of a command that has a form for one item and another for several.
pub(super) fn one_or_all(mut replies: Vec<Reply>, is_for_one: bool) -> Reply {
    replies.pop_if(|_| is_for_one).unwrap_or(Reply::Array(replies))
}
