//! Code shared by hashes, lists, sets and sorted sets.
//!
//! A small collection is stored behind its head, in a listpack as in Redis. A large one has further records below its head, under
//! a *generation*. When the collection is replaced or removed, the sweep deletes these records later, so this takes constant time.
//!
//! ```text
//! small    head | flags (u8) | listpack
//! large    head with a generation | flags (u8) | the type's own fields;   records: see `records`
//! ```
//!
//! A command loads the collection into an object of its type, changes that, and stores it at the end.
//!
//! - [`records`]: the records of one generation, with the command's own changes on top;
//! - [`dead_spans`]: those among them that a bulk removal has left to the sweep;
//! - [`members`]: members by hash: lookup, scan, random choice;
//! - [`counts`]: positions in an ordered table; [`late`]: changes that they do not contain yet;
//! - [`scan`]: HSCAN and related commands;
//! - [`sample`]: random members;
//! - [`strings`]: the memory of members in a reply.

mod boundaries;
mod changed;
pub(crate) mod counts;
pub(crate) mod dead_spans;
pub(crate) mod late;
pub(crate) mod members;
mod recent_reads;
pub(crate) mod records;
pub(crate) mod sample;
pub(crate) mod scan;
pub(crate) mod strings;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use dstore_rdb::{Listpack, ListpackBuf};
use dstore_storage::layout::head::Head;

use self::records::Records;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;

/// Maximum size of a listpack behind the head. Each change writes all of it to the log, so it must be short. On the
/// other hand, a separate record costs two lookups and two writes instead of one.
pub(crate) const SMALL_BYTES_MAX: usize = 1 << 10;

/// Redis would use its encoding for large collections: the collection once had a long member or many members. The flag is never cleared.
pub(crate) const FLAG_OUTGROWN: u8 = 0x80;

/// The listpack of a small collection; copied at the first change.
pub(crate) enum Small {
    /// Unchanged, as stored.
    Stored(Bytes),
    /// Changed.
    Changed(ListpackBuf),
}

impl Small {
    /// Creates an empty one.
    pub(crate) fn new() -> Small {
        Small::Changed(ListpackBuf::new())
    }

    pub(crate) fn read(&self) -> Listpack<'_> {
        match self {
            Small::Stored(bytes) => Listpack::trusted(bytes),
            Small::Changed(listpack) => listpack.as_listpack(),
        }
    }

    pub(crate) fn edit(&mut self) -> &mut ListpackBuf {
        if let Small::Stored(bytes) = self {
            *self = Small::Changed(ListpackBuf::from(Listpack::trusted(bytes)));
        }
        match self {
            Small::Changed(listpack) => listpack,
            Small::Stored(_) => unreachable!("it has just been copied"),
        }
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Small::Stored(bytes) => bytes,
            Small::Changed(listpack) => listpack.into_bytes().into(),
        }
    }

    pub(crate) fn is_too_large(&self) -> bool {
        self.read().as_bytes().len() > SMALL_BYTES_MAX
    }
}

/// The data behind a collection's head, or in its chunk: its flags and the rest.
pub(crate) fn parts(slot: &Slot, record: &Record, evaluation: &Evaluation<'_>) -> Result<(u8, Bytes), Stop> {
    let value = record.packed(evaluation.view)?;
    match value.first() {
        Some(flags) => Ok((*flags, value.slice(1..))),
        None => Err(Record::corrupt(slot.data_key())),
    }
}

/// Copies the records of the collection with a given head into a new generation of the key at a data key.
pub(crate) type CopyRecords = for<'a> fn(&Record, Records<'a>, &[u8], u64) -> Result<Records<'a>, Stop>;

/// The [`CopyRecords`] for any type. It scans them.
pub(crate) fn copy_scanned<'a>(
    head: &Record,
    records: Records<'a>,
    data_key: &[u8],
    generation: u64,
) -> Result<Records<'a>, Stop> {
    if members::has_layout(head.head.kind, head.behind_head()) {
        return Ok(records.copy_to(data_key, generation)?);
    }
    members::copy_rehashed(&records, records.empty_at(data_key, generation))
}

impl<'a> Evaluation<'a> {
    /// Copies the collection in `record` into a slot, with its records in a new generation.
    pub(crate) fn copy_collection(
        &mut self,
        slot: Slot,
        record: &Record,
        copy_records: CopyRecords,
        expires_at_ms: Option<u64>,
    ) -> Result<(), Stop> {
        if let Some((chunks, chunked)) = record.chunks().zip(record.head.chunked) {
            return self.copy_chunks(&slot, record.head.kind, chunks, chunked, expires_at_ms);
        }
        self.check_key(&slot)?;
        let version = self.next_version();
        if let Some(generation) = record.head.generation {
            let records = Records::new(self.view, record.data_key(), generation);
            copy_records(record, records, slot.data_key(), version)?.store(&mut self.changes);
        }
        let value = record.value(self.view)?;
        let generation = record.head.generation.map(|_| version);
        let head = Head { version, expires_at_ms, generation, ..record.head };
        self.put_whole(slot, head, [&value, b""])
    }

    /// Writes a collection to a slot.
    pub(crate) fn put_collection(&mut self, slot: Slot, head: Head, flags: u8, rest: &[u8]) -> Result<(), Stop> {
        self.put_whole(slot, head, [&[flags], rest])
    }
}
