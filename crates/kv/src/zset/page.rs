//! [`Large`]: a sorted set with too many members for one record. Neighbouring members share *pages*, one record each.
//!
//! ```text
//! table 1:  hash of the member, member                       =  score (f64)
//! table 2:  place, the first that belongs to the page        =  score (8) | length (varint) | member ...   in the order of their places
//! ```
//!
//! [`Counts`] finds the page for a place or position, so an access takes a few lookups of single records, however large
//! the set is. Scores in a page are in their order-preserving form: see [`ordered`](super::place::ordered).

use std::cmp::Ordering;

use bytes::Bytes;
use smallvec::SmallVec;

use super::place::{place, score_of};
use crate::collection::counts::{Counts, Found};
use crate::collection::late::Late;
use crate::collection::members;
use crate::collection::records::{Records, Table, spliced};
use crate::error::ViewError;
use crate::stop::Stop;
use crate::value::Record;

/// Called with each member and its score.
pub(super) type Visit<'v> = dyn FnMut(&[u8], f64) -> Result<(), Stop> + 'v;

/// Maximum size of a page with more than one member. Each change writes a page to the log.
const PAGE_BYTES_MAX: usize = 512;

/// The same for pages of a new sorted set, so that there is room for others.
const NEW_PAGE_BYTES_MAX: usize = 384;

const SCORE_BYTES: usize = 8;

/// See the [module](self).
pub(super) struct Large<'a> {
    pub(super) records: Records<'a>,
    counts: Counts,
}

/// A member in a page.
#[derive(Clone, Copy)]
struct Entry<'p> {
    /// The offsets of this entry and of the next.
    start: usize,
    end: usize,
    score: &'p [u8; SCORE_BYTES],
    member: &'p [u8],
}

impl Entry<'_> {
    fn place(&self) -> Vec<u8> {
        [self.score, self.member].concat()
    }

    fn show(&self, visit: &mut Visit<'_>) -> Result<(), Stop> {
        visit(self.member, score_of(self.score).unwrap_or(f64::NAN))
    }

    /// Compares it with a place.
    fn compare(&self, place: &[u8]) -> Ordering {
        let Some((score, member)) = place.split_first_chunk() else { return self.score[..].cmp(place) };
        let (own, other) = (u64::from_be_bytes(*self.score), u64::from_be_bytes(*score));
        own.cmp(&other).then_with(|| self.member.cmp(member))
    }
}

/// Iterates over the members of a page.
struct Entries<'p> {
    page: &'p [u8],
    at: usize,
}

impl<'p> Iterator for Entries<'p> {
    type Item = Entry<'p>;

    fn next(&mut self) -> Option<Entry<'p>> {
        let start = self.at;
        let (score, rest) = self.page[start..].split_first_chunk()?;
        let (mut len, mut shift, mut digits) = (0usize, 0, 0usize);
        for byte in rest {
            len |= usize::from(byte & 0x7F).checked_shl(shift)?;
            (shift, digits) = (shift + 7, digits + 1);
            if *byte < 0x80 {
                break;
            }
        }
        let member = rest.get(digits..digits.checked_add(len)?)?;
        self.at = start + SCORE_BYTES + digits + len;
        Some(Entry { start, end: self.at, score, member })
    }
}

fn entries(page: &[u8]) -> Entries<'_> {
    Entries { page, at: 0 }
}

/// Encodes an entry of a page.
fn encode(place: &[u8]) -> SmallVec<[u8; 64]> {
    let (score, member) = place.split_at(SCORE_BYTES);
    let mut entry = SmallVec::with_capacity(place.len() + 3);
    entry.extend_from_slice(score);
    let mut len = member.len();
    while len >= 0x80 {
        entry.push(len as u8 | 0x80);
        len >>= 7;
    }
    entry.push(len as u8);
    entry.extend_from_slice(member);
    entry
}

/// The parts of a page with another member: its place, and its encoded entry.
fn with<'p>(page: &'p [u8], place: &[u8], new: &'p [u8]) -> [&'p [u8]; 3] {
    let at = entries(page).find(|entry| entry.compare(place).is_gt()).map_or(page.len(), |entry| entry.start);
    spliced(page, (at, at), new)
}

/// The parts of a page without one of its members; none if that is its last.
fn without<'p>(page: &'p [u8], place: &[u8]) -> Result<Option<[&'p [u8]; 3]>, Stop> {
    let entry = entries(page).find(|entry| entry.compare(place).is_eq());
    let entry = entry.ok_or_else(|| Record::corrupt(place))?;
    Ok((entry.end - entry.start < page.len()).then(|| spliced(page, (entry.start, entry.end), &[])))
}

/// The shortest place after one and not after the other.
fn boundary(before: &[u8], behind: &[u8]) -> Vec<u8> {
    let alike = before.iter().zip(behind).take_while(|(one, other)| one == other).count();
    behind[..(alike + 1).min(behind.len())].to_vec()
}

impl<'a> Large<'a> {
    /// Creates an empty one. With `counts_late`, changed members may wait in the head before they are counted.
    pub(super) fn new(records: Records<'a>, counts_late: bool) -> Large<'a> {
        Large { records, counts: Counts { late: Late::new(counts_late), ..Counts::default() } }
    }

    pub(super) fn encode(&self, len: u64) -> Vec<u8> {
        let Counts { levels, nodes, late } = &self.counts;
        [&len.to_be_bytes()[..], &[*levels], &nodes.to_be_bytes(), late.as_bytes()].concat()
    }

    pub(super) fn decode(records: Records<'a>, stored: &[u8], counts_late: bool) -> Option<(Large<'a>, u64)> {
        let (len, rest) = stored.split_first_chunk::<8>()?;
        let (levels, rest) = rest.split_first()?;
        let (nodes, late) = rest.split_first_chunk::<4>()?;
        let late = Late::decode(late, *levels, counts_late)?;
        let counts = Counts { levels: *levels, nodes: u32::from_be_bytes(*nodes), late };
        Some((Large { records, counts }, u64::from_be_bytes(*len)))
    }

    fn page(&self, place: &[u8]) -> Result<Bytes, Stop> {
        self.records.get(Table::Order, place)?.ok_or_else(|| Record::corrupt(place))
    }

    fn put_page(&mut self, at: &[u8], parts: &[&[u8]]) {
        self.records.put_parts(Table::Order, at, parts);
    }

    /// Adds members to an empty one, in the order of their places. `count` is told of each.
    pub(super) fn fill(
        &mut self,
        members: &[(Bytes, f64)],
        count: &dyn Fn(usize) -> Result<(), ViewError>,
    ) -> Result<(), Stop> {
        let (mut at, mut page, mut len, mut last) = (Vec::new(), Vec::new(), 0, Vec::new());
        for (member, score) in members {
            count(member.len())?;
            members::put(&mut self.records, member, &[&score.to_be_bytes()]);
            let place = place(*score, member);
            let entry = encode(&place);
            if len > 0 && page.len() + entry.len() > NEW_PAGE_BYTES_MAX {
                self.put_page(&at, &[&page]);
                page.clear();
                self.counts.added(&mut self.records, &at, len)?;
                (at, len) = (boundary(&last, &place), 0);
            }
            page.extend_from_slice(&entry);
            (last, len) = (place, len + 1);
        }
        self.put_page(&at, &[&page]);
        Ok(self.counts.added(&mut self.records, &at, len)?)
    }

    /// Adds a member that does not exist yet.
    pub(super) fn insert(&mut self, member: &[u8], score: f64) -> Result<(), Stop> {
        members::put(&mut self.records, member, &[&score.to_be_bytes()]);
        self.add(place(score, member))
    }

    /// Changes the score of a member.
    pub(super) fn rescore(&mut self, member: &[u8], before: f64, score: f64) -> Result<(), Stop> {
        let (before, after) = (place(before, member), place(score, member));
        if self.shift(&before, &after)? {
            members::put(&mut self.records, member, &[&score.to_be_bytes()]);
            return Ok(());
        }
        self.take(&before)?;
        self.insert(member, score)
    }

    /// Moves a member from one place to another, if each page stays where it is and neither becomes empty or too large.
    fn shift(&mut self, before: &[u8], after: &[u8]) -> Result<bool, Stop> {
        let [from, to] = self.counts.paths(&self.records, [before, after])?;
        let (Some(from), Some(to)) = (from, to) else { return Err(Record::corrupt(before)) };
        if after < &to.place[..] {
            return Ok(false);
        }
        self.records.preload(Table::Order, [&from.place, &to.place]);
        let (old, entry) = (self.page(&from.place)?, encode(after));
        let Some(left) = without(&old, before)? else { return Ok(false) };
        if from.place == to.place {
            self.put_page(&to.place, &with(&left.concat(), after, &entry));
            return Ok(true);
        }
        let into = self.page(&to.place)?;
        if into.len() + entry.len() > PAGE_BYTES_MAX {
            return Ok(false);
        }
        self.put_page(&from.place, &left);
        self.put_page(&to.place, &with(&into, after, &entry));
        self.counts.changed_along(&mut self.records, &from, -1)?;
        self.counts.changed_along(&mut self.records, &to, 1)?;
        Ok(true)
    }

    /// Adds a member to the pages.
    fn add(&mut self, place: Vec<u8>) -> Result<(), Stop> {
        let Some(mut path) = self.counts.path(&self.records, &place)? else {
            self.put_page(&[], &[&encode(&place)]);
            return Ok(self.counts.added(&mut self.records, &[], 1)?);
        };
        let old = self.page(&path.place)?;
        if place < path.place {
            // No earlier page covers this place, so this page must start earlier from now on.
            let members = entries(&old).count() as u64;
            self.records.remove(Table::Order, &path.place);
            self.counts.removed(&mut self.records, &path.place, members)?;
            self.counts.added(&mut self.records, &place, members)?;
            path = self.counts.path(&self.records, &place)?.ok_or_else(|| Record::corrupt(&place))?;
        }
        let at = path.place.clone();
        let page = with(&old, &place, &encode(&place)).concat();
        if page.len() <= PAGE_BYTES_MAX || old.is_empty() {
            self.put_page(&at, &[&page]);
            return Ok(self.counts.changed_along(&mut self.records, &path, 1)?);
        }
        // Split in the middle; or at the new entry if it is the last, so that ordered insertion fills pages.
        let is_last = page.starts_with(&old);
        let middle = if is_last { old.len() } else { page.len() / 2 };
        let mut before: Option<Entry<'_>> = None;
        for entry in entries(&page) {
            if let Some(before) = before.filter(|_| entry.end > middle) {
                let second = boundary(&before.place(), &entry.place());
                let moved = entries(&page[entry.start..]).count() as u64;
                self.put_page(&at, &[&page[..entry.start]]);
                self.put_page(&second, &[&page[entry.start..]]);
                self.counts.changed_along(&mut self.records, &path, 1 - moved as i64)?;
                return Ok(self.counts.added(&mut self.records, &second, moved)?);
            }
            before = Some(entry);
        }
        Err(Record::corrupt(&at))
    }

    /// Removes an existing member with this score.
    pub(super) fn remove(&mut self, member: &[u8], score: f64) -> Result<(), Stop> {
        members::remove(&mut self.records, member);
        self.take(&place(score, member))
    }

    /// Removes a member from the pages.
    fn take(&mut self, place: &[u8]) -> Result<(), Stop> {
        let path = self.counts.path(&self.records, place)?.ok_or_else(|| Record::corrupt(place))?;
        let at = &path.place[..];
        let page = self.page(at)?;
        let Some(left) = without(&page, place)? else {
            self.records.remove(Table::Order, at);
            return Ok(self.counts.removed(&mut self.records, at, 1)?);
        };
        self.put_page(at, &left);
        Ok(self.counts.changed_along(&mut self.records, &path, -1)?)
    }

    /// Number of members before this place.
    pub(super) fn position(&self, place: &[u8]) -> Result<u64, Stop> {
        let Some(Found { place: at, before }) = self.counts.find(&self.records, place)? else { return Ok(0) };
        let page = self.page(&at)?;
        Ok(before + entries(&page).take_while(|entry| entry.compare(place).is_lt()).count() as u64)
    }

    /// Visits the members at these positions, in ascending order.
    pub(super) fn each(&self, mut from: u64, to: u64, visit: &mut Visit<'_>) -> Result<(), Stop> {
        while from < to {
            let row = self.counts.row_at(&self.records, from)?.ok_or_else(|| Record::corrupt(&from.to_be_bytes()))?;
            let mut skipped = (from - row.before) as usize;
            for place in row.places() {
                let (page, first) = (self.page(place)?, from);
                for entry in entries(&page).skip(std::mem::take(&mut skipped)) {
                    entry.show(visit)?;
                    from += 1;
                    if from == to {
                        return Ok(());
                    }
                }
                if from == first {
                    return Err(Record::corrupt(place));
                }
            }
        }
        Ok(())
    }

    /// The same in descending order.
    pub(super) fn each_reversed(&self, from: u64, mut to: u64, visit: &mut Visit<'_>) -> Result<(), Stop> {
        while from < to {
            let found = self.counts.at(&self.records, to - 1)?;
            let Found { place, before } = found.ok_or_else(|| Record::corrupt(&to.to_be_bytes()))?;
            let page = self.page(&place)?;
            let skipped = from.saturating_sub(before) as usize;
            let wanted: Vec<Entry<'_>> = entries(&page).take((to - before) as usize).skip(skipped).collect();
            if wanted.is_empty() {
                return Err(Record::corrupt(&place));
            }
            wanted.iter().rev().try_for_each(|entry| entry.show(visit))?;
            to -= wanted.len() as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_gives_back_what_was_put_into_it() {
        let members = [&b""[..], b"a", &[7; 200], &[8; 40_000]];
        let page: Vec<u8> = members.iter().flat_map(|member| encode(&place(1.5, member))).collect();
        let found: Vec<&[u8]> = entries(&page).map(|entry| entry.member).collect();
        assert_eq!(found, members);
        assert!(entries(&page).all(|entry| score_of(entry.score) == Some(1.5)));
    }

    #[test]
    fn a_boundary_is_short_and_between_its_neighbours() {
        let page = [place(1.0, b"abcdef"), place(1.0, b"abd"), place(2.0, b"a")].map(|place| encode(&place)).concat();
        let all: Vec<Entry<'_>> = entries(&page).collect();
        for (pair, len) in all.windows(2).zip([11, 1]) {
            let between = boundary(&pair[0].place(), &pair[1].place());
            assert!(between.len() <= len + 1, "{between:?}");
            assert!(pair[0].compare(&between).is_lt() && pair[1].compare(&between).is_ge(), "{between:?}");
        }
    }
}
