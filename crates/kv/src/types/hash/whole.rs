//! Hashes that are written whole, such as a document with an embedding. Their listpack is in one chunk beside the head.
//!
//! So the hash takes two records to write, read or delete, and EXPIRE writes only its head. A command that sets less than half of its
//! bytes moves the fields to members, where further small changes log little.
//!
//! That move, and a rewrite of the chunk, log more than the changed fields. At feature level 20 they count as [rewritten pages](crate::eval::page_writes).
//! Work that has reached that limit [spills](crate::eval::overflow) the records in a new generation, so they need no room in its log entry.

use dstore_storage::join;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Chunked, chunk};

use super::Hash;
use crate::eval::change::Change;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;

/// The limits of a listpack in a chunk. Each read of a field loads all of it, and searches it from the start.
const LISTPACK_BYTES_MAX: usize = 4 << 10;
const FIELDS_MAX: u64 = 32;

/// The chunk covers 8 KiB, which holds the flags and the longest listpack.
const CHUNK_BITS: u8 = 13;

impl Hash<'_> {
    /// The size up to which its listpack may be in a chunk; 0 if it may have none.
    pub(super) fn chunk_bytes_max(&self) -> usize {
        // The sweep removes expired fields one by one, and cannot begin a generation.
        let is_suitable = self.len <= FIELDS_MAX && self.expire_from_ms.is_none();
        if is_suitable { LISTPACK_BYTES_MAX } else { 0 }
    }
}

/// Stores the flags and the listpack of a hash in a chunk. `head` has the generation of its present chunk, if there is one.
pub(super) fn store(evaluation: &mut Evaluation<'_>, slot: Slot, head: Head, value: [&[u8]; 2]) -> Result<(), Stop> {
    let record = join(&value);
    let overflow = match head.generation.zip(evaluation.context.rewritten_bytes_max()) {
        Some((generation, bytes_max)) => {
            evaluation.context.meter.overflow_for_rewrite(generation, record.len(), bytes_max)?
        }
        None => None,
    };
    let generation = head.generation.filter(|_| overflow.is_none()).unwrap_or(head.version);
    let key = chunk::chunk_key(slot.data_key(), generation, 0);
    let chunked = Some(Chunked { len: record.len() as u64, bits: CHUNK_BITS });
    evaluation.put_whole(slot, Head { generation: Some(generation), chunked, ..head }, [b"", b""])?;
    match overflow {
        Some(overflow) => overflow.spill(&mut std::iter::once((key, record))),
        None => evaluation.changes.push(Change::Sub { key, record: Some(record) }),
    }
    Ok(())
}
