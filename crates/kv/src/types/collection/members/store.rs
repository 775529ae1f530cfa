//! Ends a write to a [`MemberTable`].
//!
//! An older collection gains its pages without a stall: each write moves a few more members there, in hash order. The same
//! conversion merges the single members and tombstones that a very large write at feature level 20 has left.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_storage::layout::head::Head;

use super::MemberTable;
use super::page::HASHES;
use crate::eval::error::ViewError;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::meter::RECORD_BYTES;
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;

/// A write converts members until it has read so much, in the meter's units: about thirty short ones.
const CONVERSION_COST: u64 = 16 << 10;

impl<'a> MemberTable<'a> {
    /// Moves the next short members into pages, if any are left. A table without pages must have exactly `len` members.
    pub(crate) fn convert_some(&mut self, evaluation: &Evaluation<'_>, len: u64) -> Result<(), ViewError> {
        if self.layout.merged == HASHES
            || self.records.may_be_remote()
            || !evaluation.context.meter.page_writes.try_convert()
        {
            return Ok(());
        }
        self.convert(len)
    }

    pub(super) fn convert(&mut self, len: u64) -> Result<(), ViewError> {
        // `merged` may only pass members that have really moved.
        self.rewritten_bytes_max = None;
        if !self.has_pages() {
            self.layout.single = len;
        }
        let (from, mut end) = (self.layout.merged, HASHES);
        let tombstones =
            if self.layout.has_tombstones { self.next_short(Table::Tombstones, from, &mut end)? } else { Vec::new() };
        for [name, _] in &tombstones {
            self.remove_entry(&self.find(name)?)?;
        }
        let single = self.next_short(Table::Members, from, &mut end)?;
        self.layout.converted = self.layout.converted.max(end);
        for [name, data] in &single {
            self.set(name, Some(data))?;
        }
        self.layout.merged = end;
        Ok(())
    }

    /// The names and data of the next short members in a table. Lowers `end` to the hash at which it has stopped.
    fn next_short(&self, table: Table, from: u64, end: &mut u64) -> Result<Vec<[Bytes; 2]>, ViewError> {
        let (mut short, mut cost) = (Vec::new(), 0);
        self.walk_records(table, from..*end, |entry| {
            // The step ends between two hashes, so that no member is passed over.
            if u64::from(entry.hash) >= *end {
                return ControlFlow::Break(());
            }
            if entry.is_short() {
                short.push([entry.name, entry.data].map(Bytes::copy_from_slice));
            }
            cost += RECORD_BYTES + (self.records.prefix_len() + entry.encoded_len()) as u64;
            if cost >= CONVERSION_COST {
                *end = u64::from(entry.hash) + 1;
            }
            ControlFlow::Continue(())
        })?;
        Ok(short)
    }

    /// Says that the table has exactly `len` members. That bounds the counts, which a sweep has not lowered.
    pub(crate) fn correct_counts(&mut self, len: u64) {
        if self.layout.merged == HASHES {
            self.layout.paged = self.layout.paged.min(len);
            self.layout.single = self.layout.single.min(len);
        }
    }

    /// Stores the head and the changed records. The type's own fields come in two parts.
    #[inline]
    pub(crate) fn store(
        self,
        evaluation: &mut Evaluation<'a>,
        slot: Slot,
        head: Head,
        flags: u8,
        [fields, more_fields]: [&[u8]; 2],
    ) -> Result<(), Stop> {
        let head = Head { generation: Some(self.records.generation()), ..head };
        evaluation.put_whole(slot, head, [&self.layout.encode(flags, fields), more_fields])?;
        self.records.store(&mut evaluation.changes);
        Ok(())
    }
}
