//! Walks over the members of a [`MemberTable`].
//!
//! The cursor of HSCAN is the hash at which to continue. So any node can continue a scan, and no member that stays is missed, however
//! pages split or merge meanwhile.

use std::ops::{Bound, ControlFlow, Range};

use dstore_storage::Direction;

use super::page::{Entry, HASHES, entries};
use super::{MemberTable, split_place, trie};
use crate::eval::error::ViewError;
use crate::eval::meter::RECORD_BYTES;
use crate::eval::view::Visitor;
use crate::types::collection::records::Table;

/// What the meter charges for a member of a page, besides its bytes.
pub(super) const MEMBER_COST: usize = 64;

/// A step of a scan ends at this many bytes of names, whatever its COUNT. They may be in memory before the reply counts them.
const STEP_BYTES_MAX: usize = 4 << 20;

/// Decides where a step of a scan ends. Members with the same hash belong to the same step.
struct Step {
    members_left: u64,
    bytes: usize,
    last_hash: Option<u32>,
    end: u64,
}

impl Step {
    fn new(count: u64, end: u64) -> Step {
        Step { members_left: count.max(1), bytes: 0, last_hash: None, end }
    }

    fn take(&mut self, entry: Entry<'_>) -> ControlFlow<()> {
        if (self.members_left == 0 || self.bytes >= STEP_BYTES_MAX) && self.last_hash != Some(entry.hash) {
            self.end = entry.hash.into();
            return ControlFlow::Break(());
        }
        self.last_hash = Some(entry.hash);
        self.members_left = self.members_left.saturating_sub(1);
        self.bytes += entry.name.len();
        ControlFlow::Continue(())
    }
}

/// The size of some members.
#[derive(Default)]
struct Sample {
    members: usize,
    bytes: usize,
}

impl Sample {
    fn add(&mut self, bytes: usize, members_max: usize) -> ControlFlow<()> {
        self.members += 1;
        self.bytes += bytes;
        if self.members < members_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn scaled_to(&self, members: u64) -> u64 {
        (self.bytes as u64).saturating_mul(members) / self.members.max(1) as u64
    }
}

impl MemberTable<'_> {
    /// Visits the names and the data of all members, until `visit` breaks.
    pub(crate) fn walk(&self, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.walk_within(0..HASHES, |entry| visit(entry.name, entry.data))
    }

    /// Fails at once if the meter would stop a walk over all members, so that its first part is not done twice.
    pub(crate) fn expect_walk(&self) -> Result<(), ViewError> {
        if !self.has_pages() {
            return Ok(());
        }
        self.records.expect(self.layout.paged * MEMBER_COST as u64 + self.layout.single * RECORD_BYTES)
    }

    /// Visits about `count` members from a cursor on, and returns the next cursor; 0 at the end.
    pub(crate) fn scan(&self, cursor: u64, count: u64, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<u64, ViewError> {
        let mut show = |step: &mut Step, entry: Entry<'_>| {
            step.take(entry)?;
            visit(entry.name, entry.data);
            ControlFlow::Continue(())
        };
        // The step ends where either kind of members reaches the count. Hidden entries count too, so that its work is bounded.
        let mut end = HASHES;
        if !self.layout.has_only_pages() {
            let mut paged = Step::new(count, end);
            _ = self.walk_entries(cursor..end, |entry| Ok(paged.take(entry)))?;
            let mut single = Step::new(count, paged.end);
            self.walk_single(cursor..paged.end, |entry| show(&mut single, entry))?;
            end = single.end;
        }
        let mut paged = Step::new(count, end);
        _ = self.walk_pages(cursor..end, |entry| show(&mut paged, entry))?;
        Ok(paged.end % HASHES)
    }

    /// The estimated size of the records of `len` members, from up to `samples` of each kind. A record has `overhead` besides its members.
    pub(crate) fn estimate_bytes(&self, len: u64, samples: usize, overhead: usize) -> Result<u64, ViewError> {
        /// A page has about so many members.
        const PAGE_MEMBERS: usize = 16;
        let (mut paged, mut single) = (Sample::default(), Sample::default());
        _ = self.walk_pages(0..HASHES, |entry| paged.add(entry.encoded_len() + overhead / PAGE_MEMBERS, samples))?;
        self.walk_single(0..HASHES, |entry| single.add(entry.name.len() + entry.data.len() + overhead, samples))?;
        let single_len = if single.members == 0 { 0 } else { self.layout.single.min(len) };
        Ok(paged.scaled_to(len - single_len) + single.scaled_to(single_len))
    }

    /// Visits the members with these hashes: those in pages, then the single ones.
    pub(super) fn walk_within(
        &self,
        hashes: Range<u64>,
        mut visit: impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result<(), ViewError> {
        match self.walk_pages(hashes.clone(), &mut visit)? {
            ControlFlow::Continue(()) => self.walk_single(hashes, visit),
            ControlFlow::Break(()) => Ok(()),
        }
    }

    fn walk_pages(
        &self,
        hashes: Range<u64>,
        mut visit: impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ViewError> {
        self.walk_entries(hashes, |entry| {
            Ok(if self.has_tombstone(entry.hash, entry.name)? { ControlFlow::Continue(()) } else { visit(entry) })
        })
    }

    /// Visits the entries of pages, also those with a tombstone.
    fn walk_entries(
        &self,
        hashes: Range<u64>,
        mut visit: impl FnMut(Entry<'_>) -> Result<ControlFlow<()>, ViewError>,
    ) -> Result<ControlFlow<()>, ViewError> {
        if self.layout.paged == 0 || hashes.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }
        trie::walk(&self.records, hashes.clone(), self.layout.depth, &mut |body| {
            let (mut cost, mut flow) = (0, ControlFlow::Continue(()));
            for entry in entries(body).filter(|entry| hashes.contains(&entry.hash.into())) {
                cost += MEMBER_COST;
                if visit(entry)?.is_break() {
                    flow = ControlFlow::Break(());
                    break;
                }
            }
            self.records.spend(cost).map(|()| flow)
        })
    }

    fn walk_single(
        &self,
        hashes: Range<u64>,
        visit: impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result<(), ViewError> {
        if self.layout.single == 0 { Ok(()) } else { self.walk_records(Table::Members, hashes, visit) }
    }

    /// Visits the single members or the tombstones with these hashes.
    pub(super) fn walk_records(
        &self,
        table: Table,
        hashes: Range<u64>,
        mut visit: impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result<(), ViewError> {
        if hashes.is_empty() {
            return Ok(());
        }
        let (start, end) = ((hashes.start as u32).to_be_bytes(), u32::try_from(hashes.end).map(u32::to_be_bytes));
        let end = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        self.records.scan(table, (Bound::Included(&start), end), Direction::Forward, &mut |place, data| {
            let (hash, name) = split_place(place);
            visit(Entry { hash, name, data })
        })
    }
}
