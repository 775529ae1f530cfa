//! The *journal* of a section lists the keys that were written, in the order of the log. A key is added in the entry that changes it.
//!
//! ```text
//!  entry  = [FF if only the deadline or the version has changed] | data key of a head
//!  record = entry ...
//!  tail   = number of the next record (u64) | keys so far in all records (u64) | entry ...
//! ```
//!
//! Records are numbered, so that a reader needs no scan, which would have to pass the tombstones of all earlier ones.

use std::ops::ControlFlow;

use bytes::{Buf, Bytes};
use dstore_storage::WriteOp;
use dstore_storage::layout::index::SectionId;
use dstore_storage::layout::key;

use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::view::View;

/// A longer tail becomes a record. Each entry that writes to the section logs the whole tail.
const TAIL_BYTES_MAX: usize = 256;

/// No data key begins with this byte.
const HEAD_MARKER: u8 = 0xFF;

/// The part of an index that a write has outdated for its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outdated {
    /// The row and the deadline.
    Document,
    /// The deadline or the version. Only in a section that has head segments.
    Head,
}

/// A place between two keys of a journal.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Position {
    #[prost(uint64, tag = 1)]
    pub(super) record: u64,
    #[prost(uint32, tag = 2)]
    offset: u32,
    /// The number of keys before it.
    #[prost(uint64, tag = 3)]
    pub(super) keys: u64,
}

/// The end of a journal.
#[derive(Clone, Debug, Default)]
pub(super) struct Tail {
    /// The number that it will have as a record.
    pub(super) record: u64,
    pub(super) keys: u64,
    heads: Vec<u8>,
}

impl Tail {
    pub(super) fn get(view: &dyn View, section: &SectionId) -> Result<Tail, ViewError> {
        let key = section.tail_key();
        let decode = |mut stored: Bytes| {
            Some(Tail { record: stored.try_get_u64().ok()?, keys: stored.try_get_u64().ok()?, heads: stored.to_vec() })
        };
        view.get(&key)?
            .map_or(Some(Tail::default()), decode)
            .ok_or_else(|| ViewError::corrupt(&key, CorruptReason::Section))
    }

    pub(super) fn put(&self, section: &SectionId) -> WriteOp {
        let value = [&self.record.to_be_bytes()[..], &self.keys.to_be_bytes(), &self.heads].concat().into();
        WriteOp::Put { key: section.tail_key(), value }
    }

    /// Adds a key. Returns the record that this completes, if any.
    pub(super) fn push(&mut self, head: &[u8], outdated: Outdated, section: &SectionId) -> Option<WriteOp> {
        self.heads.extend((outdated == Outdated::Head).then_some(HEAD_MARKER));
        self.heads.extend_from_slice(head);
        self.keys += 1;
        (self.heads.len() > TAIL_BYTES_MAX).then(|| {
            self.record += 1;
            WriteOp::Put { key: section.journal_key(self.record - 1), value: std::mem::take(&mut self.heads).into() }
        })
    }

    /// The number of keys from a position on.
    pub(super) fn keys_from(&self, position: Position) -> u64 {
        self.keys.saturating_sub(position.keys)
    }

    /// Shows the user keys from a position on whose data keys are below `end`, until `each` breaks. Returns the position behind the last one.
    pub(super) fn read<E: From<ViewError>>(
        &self,
        view: &dyn View,
        section: &SectionId,
        mut at: Position,
        end: &[u8],
        mut each: impl FnMut(Vec<u8>, Outdated) -> Result<ControlFlow<()>, E>,
    ) -> Result<Position, E> {
        let corrupt = |record| ViewError::corrupt(&section.journal_key(record), CorruptReason::Section);
        loop {
            let heads: &[u8] = match at.record == self.record {
                true => &self.heads,
                false => &view.get(&section.journal_key(at.record))?.ok_or_else(|| corrupt(at.record))?,
            };
            while let Some(rest @ [_, ..]) = heads.get(at.offset as usize..) {
                let (outdated, rest) = match rest {
                    [HEAD_MARKER, rest @ ..] => (Outdated::Head, rest),
                    _ => (Outdated::Document, rest),
                };
                let decoded = key::decode(rest).map_err(|_| corrupt(at.record))?;
                (at.offset, at.keys) = ((heads.len() - decoded.sub.len()) as u32, at.keys + 1);
                if rest < end && each(decoded.key, outdated)?.is_break() {
                    return Ok(at);
                }
            }
            if at.record == self.record {
                return Ok(at);
            }
            (at.record, at.offset) = (at.record + 1, 0);
        }
    }
}
