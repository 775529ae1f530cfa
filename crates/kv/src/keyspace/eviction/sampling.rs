//! [`Lap`]: one walk through all keys of a range that a quota may evict. It finds the keys with the lowest scores, and a [`Sample`]
//! of all.
//!
//! Each key is visited once, so its name cannot favour it. A lap is one *sampling scan* if the keys with the lowest scores fit into memory.
//! Otherwise it is several, each of which ends when it has enough keys below a ceiling that the last lap's sample has given.

use std::collections::{BTreeMap, BinaryHeap};
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_numbers::SplitMix64;
use dstore_resp::DatabaseCount;
use dstore_storage::Direction;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{key, local};

use super::ranking::{Ranked, Ranking};
use crate::eval::change::Owner;
use crate::eval::databases::DatabaseSet;
use crate::eval::error::ViewError;
use crate::eval::key_use::{KeyHash, Use, UseRecorder};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::eval::view::View;
use crate::eval::walk::walk_view;

/// Keys in a sample. Each stands for 0.4 % of the range.
const SAMPLE_KEYS_MAX: usize = 256;

/// Called with each head record and its data key.
type HeadVisitor<'v> = dyn FnMut(&[u8], &Head) -> ControlFlow<()> + 'v;

/// A key that may be evicted. Candidates are ordered by score, and at random among equal scores.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    /// Its score when it was found.
    pub score: u64,
    ticket: u64,
    /// The key of its head record.
    pub data_key: Bytes,
}

impl Candidate {
    fn bytes(&self) -> usize {
        size_of::<Candidate>() + self.data_key.len()
    }
}

/// Keys that a lap has chosen at random.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The lap's ranking.
    pub ranking: Ranking,
    /// The number of keys that the lap has visited and the policy may evict.
    pub visited: u64,
    /// By a random number that does not depend on the key's score.
    keys: BTreeMap<u64, Ranked>,
    /// It has all visited keys with a lower number, unless they were evicted.
    place_max: u64,
}

impl Sample {
    fn place(&self, key: KeyHash) -> u64 {
        SplitMix64::at(!self.ranking.seed, key.0)
    }

    fn offer(&mut self, key: Ranked) {
        self.visited += 1;
        let place = self.place(key.hash);
        if place < self.place_max {
            self.keys.insert(place, key);
            if self.keys.len() > SAMPLE_KEYS_MAX {
                self.place_max = self.keys.pop_last().map_or(0, |(last, _)| last);
            }
        }
    }

    /// How many keys each of its keys stands for.
    pub fn weight(&self) -> f64 {
        u64::MAX as f64 / self.place_max.max(1) as f64
    }

    /// Whether all its keys are evicted.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Removes an evicted key.
    pub fn remove(&mut self, key: KeyHash) {
        self.keys.remove(&self.place(key));
    }

    /// The scores of its keys with the uses up to now, ascending.
    pub fn scores(&self, uses: Option<&UseRecorder>, now_ms: u64) -> Vec<u64> {
        let mut scores = Vec::from_iter(self.keys.values().filter_map(|key| self.ranking.score(key, uses, now_ms)));
        scores.sort_unstable();
        scores
    }
}

/// How many candidates a sampling scan keeps.
#[derive(Clone, Copy, Debug)]
pub struct SamplingLimits {
    /// Their number.
    pub keys_max: usize,
    /// Their memory.
    pub bytes_max: usize,
    /// If set, it keeps only keys up to this score, and ends when it has enough. Otherwise it ends with the lap.
    pub ceiling: Option<u64>,
}

/// One walk through all keys of a range that a quota may evict.
#[derive(Clone, Debug)]
pub struct Lap {
    /// What it has seen so far.
    pub sample: Sample,
    databases: DatabaseSet,
    by_index: bool,
    /// The record at which it goes on; none once it is complete.
    next: Option<Bytes>,
}

impl Lap {
    /// A lap through these databases. `by_index` finds the keys through the expiry index, which pays if few have an expiry.
    pub fn new(databases: DatabaseSet, ranking: Ranking, by_index: bool) -> Lap {
        let sample = Sample { ranking, visited: 0, keys: BTreeMap::new(), place_max: u64::MAX };
        Lap { sample, databases, by_index, next: Some(Bytes::new()) }
    }

    /// Whether it has visited all keys.
    pub fn is_complete(&self) -> bool {
        self.next.is_none()
    }

    /// Goes on, and returns the candidates in order. It ends early once `is_wanted` returns false.
    ///
    /// # Errors
    /// If the view fails.
    pub fn sample_keys(
        &mut self,
        (view, owner): (&dyn View, &Owner),
        (uses, now_ms): (Option<&UseRecorder>, u64),
        limits: SamplingLimits,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Vec<Candidate>, ViewError> {
        let Some(from) = self.next.take() else { return Ok(Vec::new()) };
        let (mut lowest, mut bytes, sample) = (BinaryHeap::<Candidate>::new(), 0, &mut self.sample);
        let visit = &mut |data_key: &[u8], head: &Head| {
            let is_full = lowest.len() >= limits.keys_max || bytes >= limits.bytes_max;
            if (is_full && limits.ceiling.is_some()) || !is_wanted() {
                return ControlFlow::Break(());
            }
            let key = Ranked::of(data_key, head);
            let Some(score) = sample.ranking.score(&key, uses, now_ms).filter(|_| !head.expired_at(now_ms)) else {
                return ControlFlow::Continue(());
            };
            sample.offer(key);
            let ticket = sample.ranking.ticket(key.hash);
            let is_lower = || lowest.peek().is_some_and(|last| (score, ticket) < (last.score, last.ticket));
            if limits.ceiling.is_none_or(|ceiling| score <= ceiling) && (!is_full || is_lower()) {
                let candidate = Candidate { score, ticket, data_key: Bytes::copy_from_slice(data_key) };
                bytes += candidate.bytes();
                lowest.push(candidate);
                if is_full {
                    bytes -= lowest.pop().map_or(0, |last| last.bytes());
                }
                while bytes > 2 * limits.bytes_max && lowest.len() > 1 {
                    bytes -= lowest.pop().map_or(0, |last| last.bytes());
                }
            }
            ControlFlow::Continue(())
        };
        self.next = match self.by_index {
            true => visit_index(view, owner, self.databases, &from, visit)?,
            false => visit_heads(view, owner, self.databases, &from, visit)?,
        };
        Ok(lowest.into_sorted_vec())
    }
}

/// The recorded uses of a range's keys from `from` on, and the key at which to go on after `keys_max`.
///
/// # Errors
/// If the view fails.
pub fn known_uses(
    (view, owner): (&dyn View, &Owner),
    (uses, now_ms): (&UseRecorder, u64),
    from: &[u8],
    keys_max: usize,
) -> Result<(KnownUses, Option<Bytes>), ViewError> {
    let (mut known, mut visited) = (Vec::new(), 0);
    let next = visit_heads(view, owner, DatabaseSet::all(DatabaseCount::MAX), from, &mut |data_key, _| {
        visited += 1;
        if visited > keys_max {
            return ControlFlow::Break(());
        }
        let key = KeyHash::of(data_key);
        known.extend(uses.get(now_ms, key).map(|its| (key, its)));
        ControlFlow::Continue(())
    })?;
    Ok((known, next))
}

/// Keys with their uses.
pub type KnownUses = Vec<(KeyHash, Use)>;

/// Visits the range's keys in these databases, from a data key on. Returns the data key at which the visitor has stopped.
fn visit_heads(
    view: &dyn View,
    owner: &Owner,
    databases: DatabaseSet,
    from: &[u8],
    visit: &mut HeadVisitor<'_>,
) -> Result<Option<Bytes>, ViewError> {
    let mut stopped_at = None;
    // Adjacent databases take one scan.
    let is_first = |db: &u8| db.checked_sub(1).is_none_or(|before| !databases.has(before));
    let is_last = |db: &u8| db.checked_add(1).is_none_or(|after| !databases.has(after));
    for (first, last) in databases.iter().filter(is_first).zip(databases.iter().filter(is_last)) {
        let (start, end) = (key::db_span(first).start, key::db_span(last).end);
        let span = from.max(&start).max(&owner.span.start)..end.as_slice().min(&owner.span.end);
        let walked = walk_view(view, span, Direction::Forward, &mut |entry| {
            let flow = visit(entry.data_key, &entry.head);
            stopped_at = flow.is_break().then(|| Bytes::copy_from_slice(entry.data_key));
            Ok(flow)
        });
        if let Err(Stop::View(error)) = walked {
            return Err(error);
        }
        if stopped_at.is_some() {
            break;
        }
    }
    Ok(stopped_at)
}

/// The same for the keys that the expiry index names, from one of its records on.
fn visit_index(
    view: &dyn View,
    owner: &Owner,
    databases: DatabaseSet,
    from: &[u8],
    visit: &mut HeadVisitor<'_>,
) -> Result<Option<Bytes>, ViewError> {
    let (index, mut stopped_at) = (local::key_expiry_span(owner.range), Ok(None));
    view.scan(from.max(&index.start)..&index.end, Direction::Forward, &mut |index_key, _| {
        // Just after a split, the index still names keys of the child.
        let is_wanted =
            |data_key: &[u8]| owner.has(data_key) && key::is_head(data_key) == Ok(true) && databases.has(data_key[1]);
        let Some((deadline_ms, data_key)) = local::decode_expiry(index_key).filter(|(_, it)| is_wanted(it)) else {
            return ControlFlow::Continue(());
        };
        stopped_at = match Record::get(view, data_key) {
            // The index also names the deadlines of fields, and those of flushed keys.
            Ok(Some(Record { head, .. }))
                if head.expires_at_ms == Some(deadline_ms) && visit(data_key, &head).is_break() =>
            {
                Ok(Some(Bytes::copy_from_slice(index_key)))
            }
            Ok(_) => return ControlFlow::Continue(()),
            Err(error) => Err(error),
        };
        ControlFlow::Break(())
    })?;
    stopped_at
}
