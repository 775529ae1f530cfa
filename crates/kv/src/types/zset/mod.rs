//! [`SortedSet`]: members ordered by score; members with equal scores are ordered by their bytes.
//!
//! ```text
//! small    flags | listpack: member, score, member, score ... in order
//! large    flags | layout of its `MemberTable` | members (u64) | levels (u8) | nodes (u32);   records: see `page` and `detached`
//! ```
//!
//! A *place* is the sort key of a member: the score as eight order-preserving bytes, then the member. All range
//! operations use places, whether the client gives positions, scores or names.

pub(crate) mod algebra;
pub(crate) mod bounds;
pub(crate) mod commands;
pub(super) mod descriptor;
pub(crate) mod detached;
pub(crate) mod handlers;
mod page;
pub(crate) mod place;
pub(crate) mod ranges;
pub(crate) mod take;

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_rdb::{Entry, Listpack, ListpackBuf, ScoreText};
use dstore_storage::layout::head::{Head, Kind};

use self::page::{Large, Visit};
use self::place::{END, ordered, place};
use crate::eval::change::Changes;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::sweep_room::SweepRoom;
use crate::eval::value::Record;
use crate::eval::view::View;
use crate::types::collection::members::{Builder, Lookups};
use crate::types::collection::{FLAG_OUTGROWN, SMALL_BYTES_MAX};

/// Maximum overhead of a member and its score in a listpack.
const ENTRY_OVERHEAD_BYTES: usize = 6;

/// Maximum length of a score's text.
const SCORE_BYTES_MAX: usize = 24;

/// A sorted set that a command reads or changes.
pub(crate) struct SortedSet<'a> {
    slot: Slot,
    members: Members<'a>,
    len: u64,
    /// See [`FLAG_OUTGROWN`].
    outgrown: bool,
    pub(crate) expires_at_ms: Option<u64>,
    /// The version that it will get, if it was needed already.
    version: Option<u64>,
}

#[allow(clippy::large_enum_variant)] // a box would cost each command an allocation
enum Members<'a> {
    /// Ordered by place.
    Small(Vec<(Bytes, f64)>),
    Large(Large<'a>),
}

impl<'a> SortedSet<'a> {
    /// The sorted set at a key, as clients see it.
    pub(crate) fn read(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Option<SortedSet<'a>>, Stop> {
        let set = SortedSet::open(evaluation, key)?;
        Ok(set.slot.live().is_some().then_some(set))
    }

    /// The sorted set at a key, for changes; an empty one if there is none.
    pub(crate) fn open(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<SortedSet<'a>, Stop> {
        SortedSet::of(evaluation, evaluation.open_as(Kind::SortedSet, key)?)
    }

    /// The sorted set in a slot.
    pub(crate) fn of(evaluation: &Evaluation<'a>, slot: Slot) -> Result<SortedSet<'a>, Stop> {
        let Some(record) = slot.live() else { return Ok(SortedSet::new(slot)) };
        let flags = *record.behind_head().first().ok_or_else(|| Record::corrupt(slot.data_key()))?;
        let (members, len) = match record.head.generation {
            None => {
                let members = decode_small(&record.value(evaluation.view)?.slice(1..));
                let len = members.len() as u64;
                (Members::Small(members), len)
            }
            Some(generation) => {
                let (mut large, len) = Large::open(evaluation.view, record, generation)?;
                large.table.limit_rewrites(evaluation);
                (Members::Large(large), len)
            }
        };
        let (outgrown, expires_at_ms) = (flags & FLAG_OUTGROWN != 0, slot.expires_at_ms());
        Ok(SortedSet { slot, members, len, outgrown, expires_at_ms, version: None })
    }

    /// An empty sorted set that replaces the value in a slot.
    pub(crate) fn new(slot: Slot) -> SortedSet<'a> {
        let members = Members::Small(Vec::new());
        SortedSet { slot, members, len: 0, outgrown: false, expires_at_ms: None, version: None }
    }

    /// Number of members.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The name of its encoding in Redis.
    pub(crate) fn encoding(&self) -> &'static str {
        if self.outgrown { "skiplist" } else { "listpack" }
    }

    /// The score of a member.
    pub(crate) fn score(&self, member: &[u8]) -> Result<Option<f64>, Stop> {
        match &self.members {
            Members::Small(members) => Ok(members.iter().find(|(name, _)| name == member).map(|(_, score)| *score)),
            Members::Large(large) => large.score(member),
        }
    }

    /// Says that these members are about to be looked up.
    #[inline]
    fn preload<'n>(&self, names: impl ExactSizeIterator<Item = &'n Bytes>) {
        if let Members::Large(large) = &self.members {
            large.table.preload(names);
        }
    }

    /// Gets ready for many calls of [`SortedSet::score`]. The set must not be changed afterwards.
    fn prepare(&mut self, lookups: &mut Lookups) -> Result<(), Stop> {
        if let Members::Large(large) = &mut self.members {
            large.table.prepare(lookups)?;
        }
        Ok(())
    }

    /// Whether a member's record with this score is left from a bulk removal.
    fn is_stale(&self, member: &[u8], score: f64) -> Result<bool, Stop> {
        match &self.members {
            Members::Small(_) => Ok(false),
            Members::Large(large) => large.is_stale(member, score),
        }
    }

    /// Adds a member or changes its score. `before` is its current score.
    pub(crate) fn put(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        member: &[u8],
        before: Option<f64>,
        score: f64,
    ) -> Result<(), Stop> {
        if let Some(before) = before {
            if let Members::Large(large) = &mut self.members {
                return large.rescore(member, before, score);
            }
            self.take_out(member, before)?;
        }
        self.len += 1;
        match &mut self.members {
            Members::Small(members) => {
                let place = place(score, member);
                let at = members.partition_point(|(name, score)| is_before(name, *score, &place));
                members.insert(at, (Bytes::copy_from_slice(member), score));
            }
            Members::Large(large) => large.insert(member, score)?,
        }
        let limits = evaluation.context.limits;
        self.outgrown |= self.len > limits.zset_max_listpack_entries || member.len() > limits.zset_max_listpack_value;
        self.enlarge(evaluation)
    }

    /// Adds distinct members to an empty set, in any order. Writes each record once, unlike a [`SortedSet::put`] for each.
    pub(crate) fn fill(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        members: impl IntoIterator<Item = (Bytes, f64)>,
    ) -> Result<(), Stop> {
        let mut members: Vec<(Bytes, f64)> = members.into_iter().collect();
        sort_by_place(&mut members);
        let limits = evaluation.context.limits;
        self.len = members.len() as u64;
        self.outgrown = self.len > limits.zset_max_listpack_entries
            || members.iter().any(|(member, _)| member.len() > limits.zset_max_listpack_value);
        self.members = Members::Small(members);
        self.enlarge(evaluation)
    }

    /// As [`SortedSet::fill`], for many members that come in the order of their places.
    fn fill_in_order(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        each_member: impl FnOnce(&mut Visit<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let (builder, limits) = (Builder::spilling(evaluation), evaluation.context.limits);
        let mut large = Large::create(evaluation, &self.slot)?;
        let counted = |visit: &mut Visit<'_>| {
            each_member(&mut |member, score| {
                self.len += 1;
                self.outgrown |=
                    self.len > limits.zset_max_listpack_entries || member.len() > limits.zset_max_listpack_value;
                visit(member, score)
            })
        };
        large.fill(builder, counted)?;
        self.version = Some(large.table.records.generation());
        self.members = Members::Large(large);
        Ok(())
    }

    /// Converts a small set that has become too large into records.
    fn enlarge(&mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        let Members::Small(members) = &self.members else { return Ok(()) };
        let names: usize = members.iter().map(|(name, _)| name.len() + ENTRY_OVERHEAD_BYTES).sum();
        let scores = || members.iter().map(|(_, score)| ScoreText::new(*score).len()).sum::<usize>();
        if names + members.len() * SCORE_BYTES_MAX <= SMALL_BYTES_MAX
            || (names <= SMALL_BYTES_MAX && names + scores() <= SMALL_BYTES_MAX)
        {
            return Ok(());
        }
        let builder = Builder::spilling(evaluation);
        let mut large = Large::create(evaluation, &self.slot)?;
        self.version = Some(large.table.records.generation());
        large.fill(builder, |visit| members.iter().try_for_each(|(member, score)| visit(member, *score)))?;
        self.members = Members::Large(large);
        Ok(())
    }

    /// Removes a member with this score.
    pub(crate) fn take_out(&mut self, member: &[u8], score: f64) -> Result<(), Stop> {
        match &mut self.members {
            Members::Small(members) => members.retain(|(name, _)| name != member),
            Members::Large(large) => large.remove(member, score)?,
        }
        self.len -= 1;
        Ok(())
    }

    /// Removes the members at these positions, which exist, and stores the set.
    fn remove_span(mut self, evaluation: &mut Evaluation<'a>, span: Range<u64>) -> Result<(), Stop> {
        self.len -= span.end - span.start;
        match &mut self.members {
            _ if self.len == 0 => {}
            Members::Small(members) => drop(members.drain(span.start as usize..span.end as usize)),
            Members::Large(large) => large.remove_span(span)?,
        }
        self.store(evaluation)
    }

    /// Removes existing members that are neighbours, given in ascending order, and stores the set.
    fn remove_run(mut self, evaluation: &mut Evaluation<'a>, run: &[(Bytes, f64)]) -> Result<(), Stop> {
        let Some((first, _)) = run.first() else { return Ok(()) };
        self.len -= run.len() as u64;
        match &mut self.members {
            _ if self.len == 0 => {}
            Members::Small(members) => {
                let at = members.iter().position(|(name, _)| name == first).expect("the members exist");
                members.drain(at..at + run.len());
            }
            Members::Large(large) => large.remove_run(run)?,
        }
        self.store(evaluation)
    }

    /// The score of all members, if they have the same.
    fn common_score(&self) -> Result<Option<f64>, Stop> {
        match &self.members {
            Members::Small(members) => {
                let [first, last] = [members.first(), members.last()].map(|end| end.map(|(_, score)| *score));
                Ok(first.filter(|_| first == last))
            }
            Members::Large(large) => large.common_score(),
        }
    }

    /// Number of members before this place.
    pub(crate) fn position(&self, place: &[u8]) -> Result<u64, Stop> {
        match &self.members {
            Members::Small(members) => {
                Ok(members.partition_point(|(name, score)| is_before(name, *score, place)) as u64)
            }
            _ if place.is_empty() => Ok(0),
            _ if place == END => Ok(self.len),
            Members::Large(large) => large.position(place),
        }
    }

    /// Visits up to `take` members with places in `from..to`, after skipping `skip`; in descending order if `reverse`.
    pub(crate) fn each(
        &self,
        (from, to): (&[u8], &[u8]),
        reverse: bool,
        (mut skip, mut take): (u64, u64),
        visit: &mut Visit<'_>,
    ) -> Result<(), Stop> {
        if from >= to || take == 0 || skip >= self.len {
            return Ok(());
        }
        let large = match &self.members {
            Members::Small(members) => {
                let within = |place| members.partition_point(|(name, score)| is_before(name, *score, place));
                let found = members[within(from)..within(to)].iter();
                let (skip, take) = (skip as usize, usize::try_from(take).unwrap_or(usize::MAX));
                let mut visit = |(name, score): &(Bytes, f64)| visit(name, *score);
                return if reverse {
                    found.rev().skip(skip).take(take).try_for_each(&mut visit)
                } else {
                    found.skip(skip).take(take).try_for_each(&mut visit)
                };
            }
            Members::Large(large) => large,
        };
        let is_unbounded = from.is_empty() && to == END;
        // The first members of a range are found without the counts. For the whole set, that saves nothing.
        let begins_near = skip == 0 && !(is_unbounded && take >= self.len);
        if begins_near && !reverse {
            let ControlFlow::Continue(visited) = large.each_near((from, to), take, visit)? else { return Ok(()) };
            skip = visited;
            take -= visited;
        } else if begins_near && is_unbounded {
            skip = large.each_last(take, visit)?;
            take -= skip;
        }
        let (from, to) = (self.position(from)?, self.position(to)?);
        let left = to.saturating_sub(from).saturating_sub(skip);
        let wanted = left.min(take);
        if reverse {
            large.each_reversed(from + left - wanted, from + left, visit)
        } else {
            large.each(from + skip, from + skip + wanted, visit)
        }
    }

    /// Stores the changes. A sorted set without members is removed.
    pub(crate) fn store(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        if self.len == 0 {
            // The sweep removes the remaining records of the generation.
            evaluation.remove(&self.slot);
            return Ok(());
        }
        let version = self.version.unwrap_or_else(|| evaluation.next_version());
        let head = Head::of(Kind::SortedSet, version, self.expires_at_ms);
        let flags = if self.outgrown { FLAG_OUTGROWN } else { 0 };
        match self.members {
            Members::Small(members) => {
                let mut listpack = ListpackBuf::with_capacity(SMALL_BYTES_MAX);
                for (member, score) in &members {
                    listpack.push(&member[..]);
                    listpack.push(&*ScoreText::new(*score));
                }
                evaluation.put_collection(self.slot, head, flags, &listpack.into_bytes())
            }
            Members::Large(large) => large.store(evaluation, self.slot, head, flags, self.len),
        }
    }
}

/// Deletes [detached] pages of the set with this head, while there is room. Returns whether none is left.
pub(crate) fn sweep(
    view: &dyn View,
    head: &Record,
    generation: u64,
    room: &mut SweepRoom,
    changes: &mut Changes,
) -> Result<bool, Stop> {
    let (mut large, _) = Large::open(view, head, generation)?;
    let is_done = large.sweep(head.data_key().len(), room)?;
    large.table.records.store(changes);
    Ok(is_done)
}

/// The estimated size of the [detached] pages and their members. Stops early once `is_wanted` returns false.
pub(crate) fn detached_bytes(
    view: &dyn View,
    head: &Record,
    generation: u64,
    is_wanted: &dyn Fn() -> bool,
) -> Result<u64, Stop> {
    Large::open(view, head, generation)?.0.detached_bytes(is_wanted)
}

fn sort_by_place(members: &mut [(Bytes, f64)]) {
    // Adding 0 makes both zeros equal.
    members.sort_unstable_by(|(one, low), (other, high)| {
        (low + 0.0).total_cmp(&(high + 0.0)).then_with(|| one.cmp(other))
    });
}

/// Whether a member is ordered before a place.
fn is_before(member: &[u8], score: f64, place: &[u8]) -> bool {
    let score = ordered(score);
    score.iter().chain(member).lt(place)
}

fn decode_small(stored: &Bytes) -> Vec<(Bytes, f64)> {
    let text = |entry: Entry<'_>| match entry {
        Entry::Bytes(bytes) => stored.slice_ref(bytes),
        Entry::Integer(_) => Bytes::copy_from_slice(&entry.text()),
    };
    let score = |entry: Entry<'_>| match entry {
        Entry::Integer(score) => score as f64,
        Entry::Bytes(text) => std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN),
    };
    Listpack::trusted(stored).pairs().map(|(member, value)| (text(member), score(value))).collect()
}
