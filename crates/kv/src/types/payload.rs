//! The payloads of DUMP and RESTORE: the encoder and the errors that all types share.

use dstore_call::Limits;
use dstore_rdb::{Dialect, Element, Packing, PayloadReader, RdbError, Shape, ValueWriter, seal_payload};

use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, ReplyRoom};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

const BAD_PAYLOAD: &str = "ERR DUMP payload version or checksum are wrong";

/// Three bytes of LZF give up to 264.
const LZF_GROWTH_MAX: usize = 88;

/// A payload given to RESTORE, with a valid version and checksum.
pub(crate) struct Dumped<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) reader: PayloadReader<'a>,
}

impl<'a> Dumped<'a> {
    pub(crate) fn new(bytes: &'a [u8], string_bytes_max: usize) -> Result<Dumped<'a>, Stop> {
        Ok(Dumped { bytes, reader: PayloadReader::new(bytes, string_bytes_max).map_err(refuse)? })
    }

    /// The type and the value, without version and checksum.
    pub(super) fn value(&self) -> &'a [u8] {
        self.bytes.split_last_chunk::<10>().map_or(&[], |(value, _)| value)
    }

    /// The most bytes that its strings can have when they are unpacked, within a limit.
    pub(super) fn unpacked_bytes_max(&self, limit: usize) -> usize {
        limit.min(self.bytes.len() * LZF_GROWTH_MAX)
    }
}

/// The payload of a collection being dumped.
pub(super) struct Payload<'a> {
    writer: ValueWriter,
    bytes: Vec<u8>,
    pub(super) room: ReplyRoom<'a>,
}

impl<'a> Payload<'a> {
    pub(super) fn new(evaluation: &Evaluation<'a>, shape: Shape) -> Result<Payload<'a>, Stop> {
        Payload::in_dialect(evaluation, shape, Dialect::Redis)
    }

    pub(super) fn in_dialect(evaluation: &Evaluation<'a>, shape: Shape, dialect: Dialect) -> Result<Payload<'a>, Stop> {
        let limits = evaluation.context.limits;
        let mut bytes = Vec::new();
        let writer = ValueWriter::new(shape, dialect, packing(limits), &mut bytes);
        let writer = writer.expect("there are no values of modules here");
        Ok(Payload { writer, bytes, room: ReplyRoom::new(evaluation) })
    }

    pub(super) fn push(&mut self, element: Element<'_>) -> Result<(), Stop> {
        let before = self.bytes.len();
        self.writer.push(element, &mut self.bytes);
        self.room.take_bytes(self.bytes.len() - before)
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        let version = self.writer.finish(&mut self.bytes);
        seal_payload(&mut self.bytes, version);
        self.bytes
    }
}

fn packing(limits: &Limits) -> Packing {
    Packing {
        hash_max_listpack_entries: limits.hash_max_listpack_entries,
        hash_max_listpack_value: limits.hash_max_listpack_value,
        set_max_intset_entries: limits.set_max_intset_entries,
        set_max_listpack_entries: limits.set_max_listpack_entries,
        set_max_listpack_value: limits.set_max_listpack_value,
        zset_max_listpack_entries: limits.zset_max_listpack_entries,
        zset_max_listpack_value: limits.zset_max_listpack_value,
    }
}

/// The error reply for a payload that cannot be decoded.
pub(super) fn refuse(error: RdbError) -> Stop {
    match error {
        RdbError::Version | RdbError::Checksum => Stop::error(BAD_PAYLOAD),
        RdbError::TooLong(_) => Stop::from(OwnError::ValueSize),
        // In the versions that Redis 8.8 reads, an unknown type is damage, and gets Redis's error.
        RdbError::ForeignType(_)
        | RdbError::UnknownEncoding(_)
        | RdbError::Unsupported(_)
        | RdbError::UnknownType { version: 15.., .. } => {
            Stop::own(OwnError::Unsupported, format!("{}: {error}", errors::BAD_FORMAT))
        }
        _ => Stop::error(errors::BAD_FORMAT),
    }
}

/// An empty collection is not a valid value.
pub(super) fn refuse_empty(len: u64) -> Result<(), Stop> {
    if len == 0 { Err(Stop::error(errors::BAD_FORMAT)) } else { Ok(()) }
}
