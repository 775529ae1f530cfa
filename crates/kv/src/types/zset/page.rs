//! [`Large`]: a sorted set with too many members for one record. Neighbouring members share *pages*, one record each.
//!
//! ```text
//! data of a member, in the `MemberTable`                     =  score (f64)
//! table 2:  place, the first that belongs to the page        =  score (8) | length (varint) | member ...   in the order of their places
//! ```
//!
//! [`Counts`] finds the page for a place or position, so an access takes a few lookups of single records, however large
//! the set is. Scores in a page are in their order-preserving form: see [`ordered`](super::place::ordered).

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_numbers::{encode_varint, take_varint};
use dstore_storage::layout::head::Head;
use smallvec::SmallVec;

use super::detached::Detached;
use super::place::{END, ordered, score_of, short_place};
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::sweep_room::SweepRoom;
use crate::eval::value::Record;
use crate::eval::view::View;
use crate::types::collection::counts::{Counts, Found};
use crate::types::collection::late::Late;
use crate::types::collection::members::{Builder, MemberTable};
use crate::types::collection::records::{Table, spliced};

/// Called with each member and its score.
pub(super) type Visit<'v> = dyn FnMut(&[u8], f64) -> Result<(), Stop> + 'v;

/// Maximum size of a page with more than one member. Each change writes a page to the log.
const PAGE_BYTES_MAX: usize = 512;

/// The same for pages of a new sorted set, so that there is room for others.
const NEW_PAGE_BYTES_MAX: usize = 384;

const SCORE_BYTES: usize = 8;

/// There may be [detached](super::detached) pages.
const FLAG_DETACHED: u8 = 0x01;

/// Fewer neighbours are removed by name, without a cut of the counts: they hardly fill a page.
pub(super) const CUT_MEMBERS_MIN: u64 = 32;

/// The records of fewer members are deleted at once. That takes about as long as one sweep.
const DETACHED_MEMBERS_MIN: u64 = 256;

/// See the [module](self).
pub(super) struct Large<'a> {
    pub(super) table: MemberTable<'a>,
    counts: Counts,
    detached: Detached,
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
        let (score, mut rest) = self.page[start..].split_first_chunk()?;
        let len = usize::try_from(take_varint(&mut rest)?).ok()?;
        let (member, rest) = rest.split_at_checked(len)?;
        self.at = self.page.len() - rest.len();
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
    encode_varint(member.len() as u64, |byte| entry.push(byte));
    entry.extend_from_slice(member);
    entry
}

/// The parts of a page with another member: its place, and its encoded entry.
fn with<'p>(page: &'p [u8], place: &[u8], new: &'p [u8]) -> [&'p [u8]; 3] {
    let at = entries(page).find(|entry| entry.compare(place).is_gt()).map_or(page.len(), |entry| entry.start);
    spliced(page, (at, at), new)
}

/// The bytes of the member at `place` and of those after it in its page, up to `count_max` members; and their number.
fn run_at(page: &[u8], place: &[u8], count_max: usize) -> Result<(Range<usize>, usize), Stop> {
    let mut rest = entries(page);
    let first = rest.find(|entry| entry.compare(place).is_eq()).ok_or_else(|| Record::corrupt(place))?;
    let (end, count) = rest.take(count_max - 1).fold((first.end, 1), |(_, count), entry| (entry.end, count + 1));
    Ok((first.start..end, count))
}

/// The parts of a page without these bytes; none if nothing is left.
fn without(page: &[u8], bytes: Range<usize>) -> Option<[&[u8]; 3]> {
    (bytes.len() < page.len()).then(|| spliced(page, (bytes.start, bytes.end), &[]))
}

/// The shortest place after one and not after the other.
fn boundary(before: &[u8], behind: &[u8]) -> Vec<u8> {
    let alike = before.iter().zip(behind).take_while(|(one, other)| one == other).count();
    behind[..(alike + 1).min(behind.len())].to_vec()
}

impl<'a> Large<'a> {
    /// Creates an empty one, in a new generation.
    pub(super) fn create(evaluation: &mut Evaluation<'a>, slot: &Slot) -> Result<Large<'a>, Stop> {
        let counts = Counts { late: Late::new(true), ..Counts::default() };
        Ok(Large { table: MemberTable::create(evaluation, slot)?, counts, detached: Detached::default() })
    }

    /// Stores the head and the changed records.
    pub(super) fn store(
        mut self,
        evaluation: &mut Evaluation<'a>,
        slot: Slot,
        head: Head,
        flags: u8,
        len: u64,
    ) -> Result<(), Stop> {
        if self.detached.is_empty() {
            self.table.correct_counts(len);
        }
        // A conversion cannot begin while there are stale members: their number is unknown.
        if self.detached.is_empty() || self.table.has_pages() {
            self.table.convert_some(evaluation, len)?;
        }
        let Counts { levels, nodes, late } = &self.counts;
        let mut fields = [0; 13];
        fields[..8].copy_from_slice(&len.to_be_bytes());
        fields[8] = *levels;
        fields[9..].copy_from_slice(&nodes.to_be_bytes());
        let flags = if self.detached.is_empty() { flags } else { flags | FLAG_DETACHED };
        self.table.store(evaluation, slot, head, flags, [&fields, late.as_bytes()])
    }

    /// The set of this generation with this head record, and the number of its members.
    #[inline]
    pub(super) fn open(view: &'a dyn View, head: &Record, generation: u64) -> Result<(Large<'a>, u64), Stop> {
        let decode = |fields: &[u8]| {
            let (len, rest) = fields.split_first_chunk::<8>()?;
            let (levels, rest) = rest.split_first()?;
            let (nodes, late) = rest.split_first_chunk::<4>()?;
            let late = Late::decode(late, *levels)?;
            Some((u64::from_be_bytes(*len), Counts { levels: *levels, nodes: u32::from_be_bytes(*nodes), late }))
        };
        let (table, flags, fields) = MemberTable::open(view, head, generation)?;
        let (len, counts) = decode(fields).ok_or_else(|| Record::corrupt(head.data_key()))?;
        let detached = if flags & FLAG_DETACHED == 0 { Detached::default() } else { Detached::read(&table.records)? };
        Ok((Large { table, counts, detached }, len))
    }

    /// The score of a member.
    pub(super) fn score(&self, member: &[u8]) -> Result<Option<f64>, Stop> {
        let Some(score) = self.recorded_score(member)? else { return Ok(None) };
        Ok((!self.is_stale(member, score)?).then_some(score))
    }

    fn recorded_score(&self, member: &[u8]) -> Result<Option<f64>, Stop> {
        let decode = |data: &[u8]| data.try_into().map(f64::from_be_bytes).map_err(|_| Record::corrupt(member));
        self.table.read(member, decode)?.transpose()
    }

    /// Whether a member's record with this score is left from a bulk removal.
    pub(super) fn is_stale(&self, member: &[u8], score: f64) -> Result<bool, Stop> {
        if self.detached.is_empty() {
            return Ok(false);
        }
        let place = short_place(score, member);
        let Some(path) = self.counts.path(&self.table.records, &place)? else { return Ok(true) };
        Ok(!entries(&self.page(&path.place)?).any(|entry| entry.compare(&place).is_eq()))
    }

    fn page(&self, place: &[u8]) -> Result<Bytes, Stop> {
        self.find_page(place)?.ok_or_else(|| Record::corrupt(place))
    }

    /// Reads a page, and checks that no malformed entry ends its iteration early.
    fn find_page(&self, place: &[u8]) -> Result<Option<Bytes>, Stop> {
        match self.table.records.get(Table::Order, place)? {
            Some(page) if entries(&page).last().map_or(0, |entry| entry.end) != page.len() => {
                Err(Record::corrupt(place))
            }
            page => Ok(page),
        }
    }

    fn put_page(&mut self, at: &[u8], parts: &[&[u8]]) {
        self.table.records.put_parts(Table::Order, at, parts);
    }

    /// Adds members to an empty one, in the order of their places.
    pub(super) fn fill(
        &mut self,
        mut builder: Builder<'_>,
        each_member: impl FnOnce(&mut Visit<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let (mut at, mut page, mut len, mut last) = (Vec::new(), Vec::new(), 0, SmallVec::new());
        each_member(&mut |member, score| {
            self.table.records.count_unread(member.len())?;
            builder.push(&self.table, member, &[&score.to_be_bytes()]);
            let place = short_place(score, member);
            let entry = encode(&place);
            if len > 0 && page.len() + entry.len() > NEW_PAGE_BYTES_MAX {
                self.put_page(&at, &[&page]);
                page.clear();
                self.counts.added(&mut self.table.records, &at, len)?;
                (at, len) = (boundary(&last, &place), 0);
            }
            page.extend_from_slice(&entry);
            (last, len) = (place, len + 1);
            self.table.records.maybe_spill(&[Table::Counts, Table::Boundaries]);
            Ok(())
        })?;
        self.put_page(&at, &[&page]);
        self.counts.added(&mut self.table.records, &at, len)?;
        builder.finish(&mut self.table)?;
        self.table.records.maybe_spill_rest();
        Ok(())
    }

    /// Adds a member that does not exist yet.
    pub(super) fn insert(&mut self, member: &[u8], score: f64) -> Result<(), Stop> {
        // In this order: until a page has the member, its record would count as stale.
        self.add(&short_place(score, member))?;
        self.table.set(member, Some(&score.to_be_bytes()))?;
        Ok(())
    }

    /// Changes the score of a member.
    pub(super) fn rescore(&mut self, member: &[u8], before: f64, score: f64) -> Result<(), Stop> {
        let (before, after) = (short_place(before, member), short_place(score, member));
        if self.shift(&before, &after)? {
            self.table.set(member, Some(&score.to_be_bytes()))?;
            return Ok(());
        }
        self.take(&before, 1)?;
        self.insert(member, score)
    }

    /// Moves a member from one place to another, if each page stays where it is and neither becomes empty or too large.
    fn shift(&mut self, before: &[u8], after: &[u8]) -> Result<bool, Stop> {
        let [from, to] = self.counts.paths(&self.table.records, [before, after])?;
        let (Some(from), Some(to)) = (from, to) else { return Err(Record::corrupt(before)) };
        if after < &to.place[..] {
            return Ok(false);
        }
        self.table.records.preload(Table::Order, [&from.place, &to.place]);
        let (old, entry) = (self.page(&from.place)?, encode(after));
        let Some(left) = without(&old, run_at(&old, before, 1)?.0) else { return Ok(false) };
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
        self.counts.changed_along(&mut self.table.records, &from, -1)?;
        self.counts.changed_along(&mut self.table.records, &to, 1)?;
        Ok(true)
    }

    /// Adds a member to the pages.
    fn add(&mut self, place: &[u8]) -> Result<(), Stop> {
        let Some(mut path) = self.counts.path(&self.table.records, place)? else {
            self.vacate(&[])?;
            self.put_page(&[], &[&encode(place)]);
            return Ok(self.counts.added(&mut self.table.records, &[], 1)?);
        };
        let old = self.page(&path.place)?;
        if place < &path.place[..] {
            // No earlier page covers this place, so this page must start earlier from now on.
            // The first page then takes all lower places, so that falling scores do not move it again and again.
            let (start, members) = (if path.is_first() { &[] } else { place }, entries(&old).count() as u64);
            self.vacate(start)?;
            self.table.records.remove(Table::Order, &path.place);
            self.put_page(start, &[&old]);
            self.counts.removed(&mut self.table.records, &path.place, members)?;
            self.counts.added(&mut self.table.records, start, members)?;
            path = self.counts.path(&self.table.records, place)?.ok_or_else(|| Record::corrupt(place))?;
        }
        let at = path.place.clone();
        let new = encode(place);
        let parts = with(&old, place, &new);
        if old.len() + new.len() <= PAGE_BYTES_MAX || old.is_empty() {
            self.put_page(&at, &parts);
            return Ok(self.counts.changed_along(&mut self.table.records, &path, 1)?);
        }
        let page = parts.concat();
        // Split in the middle; or at the new entry if it is the last, so that ordered insertion fills pages.
        let is_last = page.starts_with(&old);
        let middle = if is_last { old.len() } else { page.len() / 2 };
        let mut before: Option<Entry<'_>> = None;
        for entry in entries(&page) {
            if let Some(before) = before.filter(|_| entry.end > middle) {
                let second = boundary(&before.place(), &entry.place());
                let moved = entries(&page[entry.start..]).count() as u64;
                self.vacate(&second)?;
                self.put_page(&at, &[&page[..entry.start]]);
                self.put_page(&second, &[&page[entry.start..]]);
                self.counts.changed_along(&mut self.table.records, &path, 1 - moved as i64)?;
                return Ok(self.counts.added(&mut self.table.records, &second, moved)?);
            }
            before = Some(entry);
        }
        Err(Record::corrupt(&at))
    }

    /// Removes an existing member with this score.
    pub(super) fn remove(&mut self, member: &[u8], score: f64) -> Result<(), Stop> {
        self.table.set(member, None)?;
        self.take(&short_place(score, member), 1).map(drop)
    }

    /// Removes existing members that are neighbours, given in ascending order. Each of their pages is rewritten once.
    pub(super) fn remove_run(&mut self, mut run: &[(Bytes, f64)]) -> Result<(), Stop> {
        self.table.preload(run.iter().map(|(member, _)| member));
        for (member, _) in run {
            self.table.set(member, None)?;
        }
        while let [(member, score), ..] = run {
            run = &run[self.take(&short_place(*score, member), run.len())?..];
        }
        Ok(())
    }

    /// Removes the members at these positions. Whole pages may be left to the sweep.
    pub(super) fn remove_span(&mut self, mut span: Range<u64>) -> Result<(), Stop> {
        if span.end - span.start >= CUT_MEMBERS_MIN {
            let cut = self.counts.cut(&mut self.table.records, span.clone())?;
            span.end -= cut.elements;
            if cut.elements >= DETACHED_MEMBERS_MIN {
                self.detached.extend(&mut self.table.records, &cut.places);
            } else {
                cut.places.iter().try_for_each(|at| self.delete_page(at))?;
            }
        }
        let mut left = Vec::new();
        self.each(span.start, span.end, &mut |member, score| {
            left.push((member.to_vec(), score));
            Ok(())
        })?;
        left.iter().try_for_each(|(member, score)| self.remove(member, *score))
    }

    /// Deletes a page that this command has cut, with its members.
    fn delete_page(&mut self, at: &[u8]) -> Result<(), Stop> {
        for entry in entries(&self.page(at)?) {
            self.table.records.count_unread(entry.member.len())?;
            self.table.set(entry.member, None)?;
        }
        self.table.records.remove(Table::Order, at);
        Ok(())
    }

    /// Deletes the detached page, if there is one, at a place that no counted page has.
    fn vacate(&mut self, at: &[u8]) -> Result<(), Stop> {
        if self.detached.is_empty() {
            return Ok(());
        }
        self.find_page(at)?.map_or(Ok(()), |page| self.delete_detached(at, &page))
    }

    /// Deletes a detached page, and the records of its members that were not added again.
    fn delete_detached(&mut self, at: &[u8], page: &[u8]) -> Result<(), Stop> {
        // Mostly one counted page covers the places of all its members, so that page is looked up once.
        let ends =
            [entries(page).next(), entries(page).last()].map(|entry| entry.map_or_else(Vec::new, |it| it.place()));
        let counted = match self.counts.paths(&self.table.records, [&ends[0], &ends[1]])? {
            [Some(first), Some(last)] if first.place == last.place => Some(self.page(&first.place)?),
            _ => None,
        };
        for entry in entries(page) {
            let lacks =
                |page: &Bytes| Ok(!entries(page).any(|it| it.score == entry.score && it.member == entry.member));
            if let Some(score) = self.recorded_score(entry.member)?
                && ordered(score) == *entry.score
                && counted.as_ref().map_or_else(|| self.is_stale(entry.member, score), lacks)?
            {
                self.table.set(entry.member, None)?;
            }
        }
        self.table.records.remove(Table::Order, at);
        Ok(())
    }

    /// Deletes detached pages while there is room. The set's key has `key_bytes`. Returns whether none is left.
    pub(super) fn sweep(&mut self, key_bytes: usize, room: &mut SweepRoom) -> Result<bool, Stop> {
        while let Some(at) = self.detached.front(&self.table.records)? {
            let page = self.detached_page(&at)?;
            let (members, bytes) = page.as_ref().map_or((0, 0), |page| (entries(page).count(), page.len()));
            if !room.take((members + 1) * (key_bytes + self.table.removal_bytes()) + at.len() + bytes) {
                return Ok(false);
            }
            room.records = room.records.saturating_sub(members);
            page.map_or(Ok(()), |page| self.delete_detached(&at, &page))?;
            self.detached.pop_front(&mut self.table.records)?;
        }
        Ok(true)
    }

    /// The page at a place of the queue, unless it is gone or a counted page has taken the place.
    fn detached_page(&self, at: &[u8]) -> Result<Option<Bytes>, Stop> {
        let is_counted = self.counts.path(&self.table.records, at)?.is_some_and(|path| path.place == at);
        if is_counted { Ok(None) } else { self.find_page(at) }
    }

    /// See [`detached_bytes`](super::detached_bytes).
    pub(super) fn detached_bytes(mut self, is_wanted: &dyn Fn() -> bool) -> Result<u64, Stop> {
        let (overhead, mut bytes) = (self.table.records.prefix_len() + 1 + RECORD_OVERHEAD_BYTES, 0);
        // A place is queued again if a new page has taken it, and was removed too.
        let mut counted = BTreeSet::new();
        while let Some(at) = self.detached.front(&self.table.records)?.filter(|_| is_wanted()) {
            if counted.insert(at.to_vec())
                && let Some(page) = self.detached_page(&at)?
            {
                let members = entries(&page).map(|it| self.table.member_bytes(it.member.len() + SCORE_BYTES, overhead));
                bytes += (overhead + 2 * at.len() + page.len() + members.sum::<usize>()) as u64;
            }
            self.detached.pop_front(&mut self.table.records)?;
        }
        Ok(bytes)
    }

    /// Removes the member at `place` from its page, with those after it there, up to `count_max` members. Returns their number.
    fn take(&mut self, place: &[u8], count_max: usize) -> Result<usize, Stop> {
        let path = self.counts.path(&self.table.records, place)?.ok_or_else(|| Record::corrupt(place))?;
        let at = &path.place[..];
        let page = self.page(at)?;
        let (bytes, count) = run_at(&page, place, count_max)?;
        if let Some(left) = without(&page, bytes) {
            self.put_page(at, &left);
            // Only changes by one can be counted late.
            (0..count).try_for_each(|_| self.counts.changed_along(&mut self.table.records, &path, -1))?;
        } else {
            self.table.records.remove(Table::Order, at);
            self.counts.removed(&mut self.table.records, at, count as u64)?;
        }
        Ok(count)
    }

    /// The page that a place belongs to, in a set with members. Unlike a position, this needs no counts.
    fn page_of(&self, place: &[u8]) -> Result<Bytes, Stop> {
        self.page(&self.counts.path(&self.table.records, place)?.ok_or_else(|| Record::corrupt(place))?.place)
    }

    /// The score of all members, if they have the same.
    pub(super) fn common_score(&self) -> Result<Option<f64>, Stop> {
        let (first, last) = (self.page_of(&[])?, self.page_of(END)?);
        let ends = entries(&first).next().zip(entries(&last).last());
        Ok(ends.filter(|(first, last)| first.score == last.score).and_then(|(first, _)| score_of(first.score)))
    }

    /// The members with places in `from..to`, if they are few and can be found more cheaply than by their positions.
    pub(super) fn few_within(&self, places: (&[u8], &[u8])) -> Result<Option<Vec<(Bytes, f64)>>, Stop> {
        if self.counts.levels <= 1 {
            return Ok(None);
        }
        let mut found = Vec::new();
        let flow = self.each_near(places, CUT_MEMBERS_MIN, &mut |member, score| {
            found.push((Bytes::copy_from_slice(member), score));
            Ok(())
        })?;
        Ok((flow.is_break() && (found.len() as u64) < CUT_MEMBERS_MIN).then_some(found))
    }

    /// Visits up to `take` members of the last page, in descending order. Returns their number.
    pub(super) fn each_last(&self, take: u64, visit: &mut Visit<'_>) -> Result<u64, Stop> {
        let page = self.page_of(END)?;
        let all: SmallVec<[Entry<'_>; 32]> = entries(&page).collect();
        let count = take.min(all.len() as u64);
        all.iter().rev().take(count as usize).try_for_each(|entry| entry.show(visit))?;
        Ok(count)
    }

    /// Number of members before this place.
    pub(super) fn position(&self, place: &[u8]) -> Result<u64, Stop> {
        let Some(Found { place: at, before }) = self.counts.find(&self.table.records, place)? else { return Ok(0) };
        let page = self.page(&at)?;
        Ok(before + entries(&page).take_while(|entry| entry.compare(place).is_lt()).count() as u64)
    }

    /// Visits up to `take` members with places in `from..to`, without finding their positions. It ends with the pages of one node of
    /// the counts, and then returns how many members it has visited. It breaks if no others are wanted.
    pub(super) fn each_near(
        &self,
        (from, to): (&[u8], &[u8]),
        take: u64,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<(), u64>, Stop> {
        let Some(path) = self.counts.path(&self.table.records, from)? else { return Ok(ControlFlow::Break(())) };
        let mut visited = 0;
        let flow = path.walk::<Stop>(&self.table.records, |at| {
            for entry in entries(&self.page(at)?).skip_while(|entry| entry.compare(from).is_lt()) {
                if visited == take || entry.compare(to).is_ge() {
                    return Ok(ControlFlow::Break(()));
                }
                entry.show(visit)?;
                visited += 1;
            }
            Ok(if visited == take { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(flow.map_continue(|()| visited))
    }

    /// Visits the members at these positions, in ascending order.
    pub(super) fn each(&self, mut from: u64, to: u64, visit: &mut Visit<'_>) -> Result<(), Stop> {
        while from < to {
            let row =
                self.counts.row_at(&self.table.records, from)?.ok_or_else(|| Record::corrupt(&from.to_be_bytes()))?;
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
            let found = self.counts.at(&self.table.records, to - 1)?;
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
    use super::super::place::place;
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
