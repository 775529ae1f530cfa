//! Finds, splits and merges pages. They are the leaves of a binary trie over the hashes of members.
//!
//! This is extendible hashing without the directory. Invariant: the prefixes of the stored pages cover each hash exactly once, so an
//! empty page is stored too. Inner nodes are not stored. A lookup guesses the depth, and a page that is missing or too narrow tells it
//! where to look next. Hashes are uniform, so the first guess is mostly right.

use std::ops::{Bound, ControlFlow, Range};

use bytes::Buf;
use dstore_storage::Direction;
use smallvec::SmallVec;

use super::page::{Entry, HASHES, PAGE_BYTES_MAX, Page, Prefix, entries, fits, header};
use crate::eval::error::ViewError;
use crate::eval::remote::RemoteRanges;
use crate::types::collection::records::{Records, Table};

/// A page that shrinks to this size tries to merge with its sibling.
const SPARSE_BYTES_MAX: usize = PAGE_BYTES_MAX / 4;

/// Maximum size of a merged page. The rest is room for new members, so that a page is not split again at once.
const MERGED_BYTES_MAX: usize = PAGE_BYTES_MAX * 3 / 4;

/// A walk looks up so many pages, which the record cache serves. It scans the others, which is cheaper if they are on disk.
const LOOKED_UP_PAGES_MAX: usize = 256;

/// Called with the body of each page; returns whether to continue.
type Visit<'v> = dyn FnMut(&[u8]) -> Result<ControlFlow<()>, ViewError> + 'v;

fn read(records: &Records<'_>, start: u32) -> Result<Option<Page>, ViewError> {
    let Some(mut body) = records.get_searched(Table::MemberPages, &start.to_be_bytes())? else { return Ok(None) };
    let prefix = Prefix::decode(start, &body).ok_or_else(|| records.corruption())?;
    body.advance(1);
    Ok(Some(Page { prefix, body }))
}

fn write(records: &mut Records<'_>, prefix: Prefix, body: &[&[u8]]) {
    let mut parts = SmallVec::<[&[u8]; 12]>::from_slice(&[std::slice::from_ref(&prefix.depth)]);
    parts.extend_from_slice(body);
    records.put_parts(Table::MemberPages, &prefix.start.to_be_bytes(), &parts);
}

/// Handles a page that must exist, but was not found. A view of a remote range hides the records that it has yet to fetch, and
/// discards this evaluation. It then goes on with an empty page, so that one round trip fetches the pages of all its members.
fn missing(records: &Records<'_>, prefix: Prefix) -> Result<Page, ViewError> {
    if records.remote().is_some_and(RemoteRanges::has_misses) {
        Ok(Page::empty(prefix))
    } else {
        Err(records.corruption())
    }
}

/// The page for a hash.
pub(super) fn find(records: &Records<'_>, hash: u32, guessed_depth: u8) -> Result<Page, ViewError> {
    let guess = Prefix::of(hash, guessed_depth);
    let (mut start, missed_before) = (guess.start, records.remote().map(RemoteRanges::missed_bytes));
    let mut page = loop {
        match read(records, start)? {
            Some(page) => break page,
            None if records.remote().map(RemoteRanges::missed_bytes) != missed_before => {
                // The same round trip fetches the two other likely pages.
                for depth in [guessed_depth.saturating_sub(1), Prefix::DEPTH_MAX.min(guessed_depth + 1)] {
                    read(records, Prefix::of(hash, depth).start)?;
                }
                return missing(records, guess);
            }
            None if start == 0 => return missing(records, guess),
            // The nearest ancestor that starts elsewhere.
            None => start &= start - 1,
        }
    };
    while !page.prefix.has(hash) {
        let deeper = Prefix::of(hash, (hash ^ page.prefix.start).leading_zeros() as u8 + 1);
        let Some(next) = read(records, deeper.start)? else { return missing(records, guess) };
        page = next;
    }
    Ok(page)
}

/// Stores a page with a new body, given in parts, and splits or merges it if necessary.
pub(super) fn replace(records: &mut Records<'_>, page: &Page, body: &[&[u8]]) -> Result<(), ViewError> {
    let bytes: usize = body.iter().map(|part| part.len()).sum();
    if bytes > PAGE_BYTES_MAX && bytes > page.body.len() {
        PageWriter { pending: body.concat(), ..PageWriter::new(page.prefix) }.finish(records);
    } else if bytes <= SPARSE_BYTES_MAX && bytes < page.body.len() {
        merge(records, page.prefix, body.concat())?;
    } else {
        write(records, page.prefix, body);
    }
    Ok(())
}

/// Stores a page, merged with as many siblings as fit.
fn merge(records: &mut Records<'_>, mut prefix: Prefix, mut body: Vec<u8>) -> Result<(), ViewError> {
    while let Some(wanted) = prefix.sibling() {
        let Some(sibling) = read(records, wanted.start)? else {
            missing(records, wanted)?;
            break;
        };
        if sibling.prefix != wanted || body.len() + sibling.body.len() > MERGED_BYTES_MAX {
            break;
        }
        let at = if wanted.start < prefix.start { 0 } else { body.len() };
        body.splice(at..at, sibling.body.iter().copied());
        records.remove(Table::MemberPages, &prefix.start.max(wanted.start).to_be_bytes());
        prefix = Prefix::of(prefix.start, prefix.depth - 1);
    }
    write(records, prefix, &[&body]);
    Ok(())
}

/// Visits the bodies of the pages that have any of these hashes, in order, until `visit` breaks or fails.
pub(super) fn walk(
    records: &Records<'_>,
    hashes: Range<u64>,
    guessed_depth: u8,
    visit: &mut Visit<'_>,
) -> Result<ControlFlow<()>, ViewError> {
    let (mut next, mut depth) = (hashes.start, guessed_depth);
    // In a remote range, each lookup would take a round trip. Only a first page whose start is unknown needs one.
    let lookups = if records.may_be_remote() { usize::from(next > 0) } else { LOOKED_UP_PAGES_MAX };
    for _ in 0..lookups {
        let page = find(records, next as u32, depth)?;
        let flow = visit(&page.body)?;
        next = page.prefix.end();
        if flow.is_break() || next >= hashes.end {
            return Ok(flow);
        }
        depth = Prefix::DEPTH_MAX;
    }
    let (from, mut ended) = ((next as u32).to_be_bytes(), None);
    let bounds = (Bound::Included(&from[..]), Bound::Unbounded);
    records.scan(Table::MemberPages, bounds, Direction::Forward, &mut |key, record| {
        let start = next as u32;
        let Some(prefix) = Prefix::decode(start, record).filter(|_| key == start.to_be_bytes()) else {
            return ControlFlow::Break(());
        };
        next = prefix.end();
        match visit(&record[1..]) {
            Ok(ControlFlow::Continue(())) if next < hashes.end => ControlFlow::Continue(()),
            flow => {
                ended = Some(flow);
                ControlFlow::Break(())
            }
        }
    })?;
    ended.unwrap_or_else(|| Err(records.corruption()))
}

/// Covers a prefix with as few pages as possible. It takes the entries in hash order, and holds about one page of them.
pub(super) struct PageWriter {
    whole: Prefix,
    /// The first hash that no written page covers.
    next: u64,
    pending: Vec<u8>,
    pages: u64,
}

impl PageWriter {
    pub(super) fn new(whole: Prefix) -> PageWriter {
        PageWriter { whole, next: whole.start.into(), pending: Vec::new(), pages: 0 }
    }

    pub(super) fn push(&mut self, records: &mut Records<'_>, entry: Entry<'_>) {
        for part in [&header(entry.hash, entry.name.len(), entry.data.len()), entry.name, entry.data] {
            self.pending.extend_from_slice(part);
        }
        // Members with equal hashes stay together, however many they are.
        while !fits(&self.pending) && self.next < u64::from(entry.hash) {
            self.write_next(records);
        }
    }

    /// Writes the remaining pages. Returns the typical depth of all.
    pub(super) fn finish(mut self, records: &mut Records<'_>) -> u8 {
        while self.next < self.whole.end() {
            self.write_next(records);
        }
        self.whole.depth + (self.pages * 4 / 3).ilog2() as u8
    }

    /// Writes the widest page that can start at `next`.
    fn write_next(&mut self, records: &mut Records<'_>) {
        let aligned_depth = Prefix::DEPTH_MAX - (self.next | HASHES).trailing_zeros() as u8;
        let mut prefix = Prefix { start: self.next as u32, depth: aligned_depth.max(self.whole.depth) };
        loop {
            let within = entries(&self.pending).take_while(|entry| prefix.has(entry.hash));
            let bytes = within.map(|entry| entry.encoded_len()).sum();
            if fits(&self.pending[..bytes]) || prefix.depth == Prefix::DEPTH_MAX {
                write(records, prefix, &[self.pending.drain(..bytes).as_slice()]);
                self.next = prefix.end();
                self.pages += 1;
                return;
            }
            prefix.depth += 1;
        }
    }
}
