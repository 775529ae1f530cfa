//! Draws random members of a hash or set, by rejection sampling.
//!
//! A try picks a random span of hashes, and one of its *slots*. A span has more slots than members, in proportion to its width. If the slot
//! is empty, the next try follows. So all members are equally likely, unless a span has far more members than its width suggests.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use super::MemberTable;
use super::page::{HASHES, Page, entries};
use crate::eval::cursors::CursorTable;
use crate::eval::error::ViewError;

/// A page has so many slots for each member that its width suggests. A draw takes as many tries on average.
const PAGE_SLOTS_PER_MEMBER: u64 = 3;

/// A page is *drained* if its width suggests at least so many members, and it has fewer than a quarter of them.
const DRAINED_EXPECTED_MIN: u64 = 32;

/// Single members are drawn from windows with so many members on average. Each takes a scan, so few tries matter more than few members.
const WINDOW_MEMBERS: u64 = 100;
const WINDOW_SLOTS: u64 = 180;

/// After so many misses, the members are crowded into few hashes. A walk then finds one.
const TRIES_MAX: usize = 200;

impl MemberTable<'_> {
    /// Whether a draw takes a few lookups, and no scan. In a remote range, a scan takes fewer round trips.
    pub(crate) fn draws_from_pages(&self) -> bool {
        self.layout.has_only_pages() && !self.records.may_be_remote()
    }

    /// Draws the name of one of the table's `len` members.
    pub(crate) fn draw(&self, len: u64, random: &mut dyn CursorTable) -> Result<Option<Bytes>, ViewError> {
        let drawn = match len {
            0 => return Ok(None),
            _ if self.draws_from_pages() => self.draw_from_pages(len, random)?,
            1..=WINDOW_SLOTS => None,
            _ => self.draw_from_windows(len, random)?,
        };
        if drawn.is_some() { Ok(drawn) } else { self.nth(0..HASHES, &mut (random.draw() % len)) }
    }

    fn draw_from_pages(&self, mut len: u64, random: &mut dyn CursorTable) -> Result<Option<Bytes>, ViewError> {
        let scaled = |number: u64, by: u64, of: u64| (u128::from(number) * u128::from(by) / u128::from(of)) as u64;
        // Applications often delete members as a scan returns them, which drains the first pages. Their members get their exact chance here.
        let mut from = 0;
        loop {
            let page = self.page_for(from as u32)?;
            let expected = scaled(len, page.prefix.width(), HASHES - from);
            if expected < DRAINED_EXPECTED_MIN || page.prefix.end() == HASHES {
                break;
            }
            let members = entries(&page.body).count() as u64;
            if members >= expected / 4 {
                break;
            }
            from = page.prefix.end();
            if let Some(name) = self.in_slot(page, random.draw() % len) {
                return Ok(Some(name));
            }
            len -= members;
        }
        for _ in 0..TRIES_MAX {
            let page = self.page_for((from + random.draw() % (HASHES - from)) as u32)?;
            // In units of 2^-16, since rounding to whole slots would favour some pages.
            let slots = scaled((len * PAGE_SLOTS_PER_MEMBER) << 16, page.prefix.width(), HASHES - from);
            let slots = slots.max((entries(&page.body).count() as u64) << 16).max(1);
            if let Some(name) = self.in_slot(page, (random.draw() % slots) >> 16) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    fn in_slot(&self, page: Page, slot: u64) -> Option<Bytes> {
        let name = Bytes::copy_from_slice(entries(&page.body).nth(slot as usize)?.name);
        self.last_page.set(Some(page));
        Some(name)
    }

    fn draw_from_windows(&self, len: u64, random: &mut dyn CursorTable) -> Result<Option<Bytes>, ViewError> {
        let width = (HASHES * WINDOW_MEMBERS).div_ceil(len);
        for _ in 0..TRIES_MAX {
            let start = random.draw() % HASHES;
            let mut skip = random.draw() % WINDOW_SLOTS;
            for part in [start..HASHES.min(start + width), 0..(start + width).saturating_sub(HASHES)] {
                if let Some(name) = self.nth(part, &mut skip)? {
                    return Ok(Some(name));
                }
            }
        }
        Ok(None)
    }

    /// The member after `skip` others with these hashes. `skip` is reduced by the members passed.
    fn nth(&self, hashes: Range<u64>, skip: &mut u64) -> Result<Option<Bytes>, ViewError> {
        let mut found = None;
        self.walk_within(hashes, |entry| {
            if *skip > 0 {
                *skip -= 1;
                return ControlFlow::Continue(());
            }
            found = Some(Bytes::copy_from_slice(entry.name));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }
}
