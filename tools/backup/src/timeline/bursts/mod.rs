//! [`BurstDetector`]: finds bursts of unusually many deletions, even if the application also deletes keys continuously in normal operation.
//!
//! One overall rate would miss the deletion of a tenant's keys among many routine deletions of sessions. So the deleted keys are grouped
//! into a tree by name prefix, and `peaks` compares each prefix with its own normal rate.
//!
//! Working from the longest prefixes to the shortest, related bursts are combined. For example, bursts under `tenant:42:user:` and
//! `tenant:42:order:` are reported as one under `tenant:42:`, but that is not widened to `tenant:`.
//!
//! The detection is heuristic. Deletions are examined in overlapping windows, which bounds the memory.

mod peaks;

use std::cell::Cell;

use dstore_storage::layout::Stamp;

use self::peaks::{DELETION_GAP_MS_MAX, SECOND_MS, find_rate_peaks, steady_load_end_ms};

/// The number of deletions that the detector keeps in its sliding window and searches for bursts together.
const DELETIONS_PER_WINDOW: usize = 400_000;
/// Key names are truncated to this length, which also bounds the depth of the prefix tree.
const KEY_NAME_BYTES_MAX: usize = 128;
/// Maximum number of times that one window of deletions is searched for bursts. One burst can hide another, so the search is repeated
/// without the bursts already found.
const DETECTION_PASSES_MAX: usize = 4;
/// If more than this many key prefixes with the same parent prefix have similar bursts of deletions at the same time, they are reported as
/// one burst under the parent prefix.
const SIBLING_PREFIX_BURSTS_MAX: usize = 8;
/// How far before a burst of deletions the detector looks to measure the normal deletion rate.
const BASELINE_PERIOD_MS: u64 = 60_000;

/// Unusually many deletions of keys with one prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletionBurst {
    /// The timestamp of the first deletion.
    pub stamp: Stamp,
    /// The time of the last deletion, in milliseconds since the Unix epoch.
    pub last_ms: u64,
    /// The effective timestamp of the last log entry with one of the deletions, also of those that `may_go_on` stands for.
    pub end: Stamp,
    /// The number of the Redis database.
    pub db: u8,
    /// The common prefix of the deleted keys' names. If the prefix contains a separator, it is cut after the last one.
    pub prefix: Vec<u8>,
    /// The number of deletions.
    pub keys: u64,
    /// Whether the burst of deletions may continue after `last_ms`, because the detector had not yet read any further.
    pub may_go_on: bool,
    /// Another database that got at least as many keys at the same timestamp, as by SWAPDB.
    pub swapped_with: Option<u8>,
}

struct Deletion {
    stamp: Stamp,
    /// The effective timestamp of the deletion's log entry. For a cross-range transaction, it is later than `stamp`.
    end: Stamp,
    db: u8,
    name: Box<[u8]>,
    /// The deletion's position in the order in which the archive was read. With several ranges, this order can differ from timestamp order.
    number: usize,
    /// Whether this deletion belongs to a burst that the current search has already found.
    is_taken: Cell<bool>,
}

/// Deletions in the order of their timestamps; never empty.
type DeletionSeries<'a> = Vec<&'a Deletion>;

/// Finds bursts of unusually many key deletions. Keeps only a sliding window of the most recent deletions in memory.
pub(super) struct BurstDetector {
    keys_min: usize,
    window: Vec<Deletion>,
    window_max: usize,
    /// The time from which `window` holds the deletions, in milliseconds since the Unix epoch.
    start_ms: u64,
    /// Prevents duplicate reports: a burst was already reported if its first deletion has a sequence number below this one.
    reported: usize,
    /// The bursts that reach beyond the window in which they were found. They are held back until their end is known.
    unfinished: Vec<DeletionBurst>,
}

impl BurstDetector {
    /// Creates a detector for bursts of at least `keys_min` keys, in an archive that begins at `start_ms`.
    pub(super) fn new(keys_min: usize, start_ms: u64) -> BurstDetector {
        BurstDetector {
            keys_min: keys_min.max(1),
            window: Vec::new(),
            window_max: DELETIONS_PER_WINDOW,
            start_ms,
            reported: 0,
            unfinished: Vec::new(),
        }
    }

    /// Adds a key deletion to the sliding window of recent deletions. Once the window is full, searches it, drops its older half, and
    /// returns the newly found bursts. `end` is the effective timestamp of the deletion's log entry.
    pub(super) fn add_deletion(&mut self, stamp: Stamp, end: Stamp, db: u8, name: &[u8]) -> Vec<DeletionBurst> {
        let may_continue = |burst: &DeletionBurst| stamp.ms() <= burst.end.ms() + DELETION_GAP_MS_MAX;
        for burst in &mut self.unfinished {
            if burst.db == db && name.starts_with(&burst.prefix) && may_continue(burst) {
                burst.end = burst.end.max(end);
            }
        }
        let number = self.window.last().map_or(0, |last| last.number + 1);
        let name = name[..name.len().min(KEY_NAME_BYTES_MAX)].into();
        self.window.push(Deletion { stamp, end, db, name, number, is_taken: Cell::new(false) });
        if self.window.len() < self.window_max {
            return Vec::new();
        }
        // Judging a burst needs the deletions before and after its start, so leave bursts that start in the window's last quarter for
        // later.
        let found = self.find_unreported_bursts(number - self.window_max / 4, stamp.ms());
        self.start_ms = self.window.drain(..self.window_max / 2).next_back().map_or(0, |last| last.stamp.ms());
        self.unfinished.extend(found);
        self.unfinished.extract_if(.., |burst| !burst.may_go_on || !may_continue(burst)).collect()
    }

    /// Looks for bursts among the deletions still in the sliding window, and returns those not reported yet.
    pub(super) fn finish(mut self) -> Vec<DeletionBurst> {
        let found = self.find_unreported_bursts(usize::MAX, u64::MAX);
        [self.unfinished, found].concat()
    }

    /// Returns the bursts among the buffered deletions that start before deletion number `below` and have not been reported yet. `end_ms`
    /// is the time at which the buffer ends.
    fn find_unreported_bursts(&mut self, below: usize, end_ms: u64) -> Vec<DeletionBurst> {
        let mut left = Vec::from_iter(self.window.iter().inspect(|deletion| deletion.is_taken.set(false)));
        left.sort_by(|one, other| (one.db, &one.name).cmp(&(other.db, &other.name)));
        let mut tree = PrefixBurstSearch { keys_min: self.keys_min, start_ms: self.start_ms, found: Vec::new() };
        let by_name = left.clone();
        for pass in 0..DETECTION_PASSES_MAX {
            let known = tree.found.len();
            for database in left.chunk_by(|one, other| one.db == other.db) {
                for series in tree.find_bursts_under_prefix(database) {
                    tree.record_burst(series);
                }
            }
            if pass > 0 {
                // Removing the bursts found so far leaves fragments of the application's routine deletions. Do not report those as bursts.
                let new = tree.found.split_off(known);
                tree.found.extend(new.into_iter().filter(|series| !is_steady_load(series, &by_name, self.start_ms)));
            }
            if tree.found.len() == known {
                break;
            }
            left.retain(|deletion| !deletion.is_taken.get());
        }
        let numbers = std::mem::replace(&mut self.reported, below)..below;
        tree.found.retain(|series| numbers.contains(&series[0].number));
        tree.found.sort_by_key(|series| series[0].stamp);
        let burst = |series: &DeletionSeries<'_>| {
            let (common, (_, last_ms)) = (common_prefix(series), time_span(series));
            let prefix =
                Some(trim_to_last_separator(common)).filter(|prefix| !prefix.is_empty()).unwrap_or(common).to_vec();
            let (Deletion { stamp, db, .. }, keys) = (series[0], series.len() as u64);
            let may_go_on = last_ms + SECOND_MS >= end_ms;
            let end = series.iter().map(|deletion| deletion.end).fold(*stamp, Stamp::max);
            DeletionBurst { stamp: *stamp, last_ms, end, db: *db, prefix, keys, may_go_on, swapped_with: None }
        };
        tree.found.iter().map(burst).collect()
    }
}

/// The state of a search for bursts of deletions, which works from the longest key prefixes up to the shortest.
struct PrefixBurstSearch<'a> {
    keys_min: usize,
    start_ms: u64,
    found: Vec<DeletionSeries<'a>>,
}

impl<'a> PrefixBurstSearch<'a> {
    fn record_burst(&mut self, series: DeletionSeries<'a>) {
        for deletion in &series {
            deletion.is_taken.set(true);
        }
        self.found.push(series);
    }

    /// Finds bursts among the deletions `by_name`, which share a key prefix and are sorted by key name. Adds to `found` the bursts that
    /// should be reported on their own. Returns the others, which may be part of a larger burst under a shorter prefix.
    fn find_bursts_under_prefix(&mut self, by_name: &[&'a Deletion]) -> Vec<DeletionSeries<'a>> {
        if by_name.len() < self.keys_min {
            return Vec::new();
        }
        let prefix = trim_to_last_separator(common_prefix(by_name));
        let mut inner = Vec::new();
        for child in by_name
            .chunk_by(|one, other| key_segment_after_prefix(one, prefix) == key_segment_after_prefix(other, prefix))
        {
            if !key_segment_after_prefix(child[0], prefix).is_empty() {
                inner.extend(self.find_bursts_under_prefix(child));
            }
        }
        inner.sort_by_key(|series| series[0].stamp);
        let mut all = Vec::from_iter(by_name.iter().copied().filter(|deletion| !deletion.is_taken.get()));
        all.sort_by_key(|deletion| deletion.stamp);
        let mut alone =
            Vec::from_iter((0..inner.len()).map(|at| is_independent_burst(&inner, at, &all, prefix))).into_iter();
        for series in inner.extract_if(.., |_| alone.next() == Some(true)) {
            self.record_burst(series);
        }
        all.retain(|deletion| !deletion.is_taken.get());
        let peaks = find_rate_peaks(&Vec::from_iter(all.iter().map(|it| it.stamp.ms())), self.keys_min, self.start_ms);
        let mut spans = Vec::from_iter(
            peaks.into_iter().map(|peak| time_span(trim_leading_baseline_deletions(&all[peak], &all, prefix))),
        );
        for series in inner {
            let (first_ms, last_ms) = time_span(&series);
            let at = spans.partition_point(|span| span.1 < first_ms);
            match spans.get_mut(at).filter(|span| span.0 <= last_ms) {
                None => self.record_burst(series),
                Some(span) if span.0 <= first_ms + SECOND_MS && last_ms <= span.1 + SECOND_MS => {
                    *span = (span.0.min(first_ms), span.1.max(last_ms));
                }
                // The burst under the longer prefix extends well beyond this peak. Its other deletions are found when the search repeats.
                Some(_) => {}
            }
        }
        spans.dedup_by(|next, span| {
            let overlaps = next.0 <= span.1;
            if overlaps {
                span.1 = span.1.max(next.1);
            }
            overlaps
        });
        all.retain(|deletion| !deletion.is_taken.get());
        spans
            .into_iter()
            .map(|span| deletions_during(&all, span).to_vec())
            .filter(|series| !series.is_empty())
            .collect()
    }
}

/// Whether the deletions in `series` are routine for the application. They are if keys with the same prefix were deleted continuously from
/// `start_ms` until the end of `series`.
fn is_steady_load(series: &[&Deletion], by_name: &[&Deletion], start_ms: u64) -> bool {
    let (db, prefix) = (series[0].db, trim_to_last_separator(common_prefix(series)));
    let later = &by_name[by_name.partition_point(|it| (it.db, &it.name[..]) < (db, prefix))..];
    let alike = later.iter().take_while(|it| it.db == db && it.name.starts_with(prefix));
    let mut times_ms = Vec::from_iter(alike.map(|it| it.stamp.ms()));
    times_ms.sort_unstable();
    steady_load_end_ms(&times_ms, start_ms) >= Some(time_span(series).1)
}

/// Whether the burst of deletions `inner[at]` should be reported on its own, because it seems unrelated to the other deletions under
/// `prefix`. `all` holds the deletions under `prefix`.
fn is_independent_burst(inner: &[DeletionSeries<'_>], at: usize, all: &[&Deletion], prefix: &[u8]) -> bool {
    let (own, (first_ms, last_ms)) = (key_segment_after_prefix(inner[at][0], prefix), time_span(&inner[at]));
    let has_digit = |text: &[u8]| text.iter().any(u8::is_ascii_digit);
    let is_similar = |other: &&DeletionSeries<'_>| {
        let (from_ms, to_ms) = time_span(other);
        key_segment_after_prefix(other[0], prefix) != own
            && from_ms.abs_diff(first_ms) <= DELETION_GAP_MS_MAX
            && to_ms - from_ms <= 2 * (last_ms - first_ms) + SECOND_MS
    };
    let neighbours =
        inner[at.saturating_sub(2 * SIBLING_PREFIX_BURSTS_MAX)..].iter().take(4 * SIBLING_PREFIX_BURSTS_MAX);
    // A prefix that ends in an id, such as `tenant:42:`, names one owner, so report its deletions as one burst.
    let is_below_id =
        prefix.rsplit(is_key_name_separator).nth(1).and_then(<[u8]>::first).is_some_and(u8::is_ascii_digit);
    if is_below_id || neighbours.filter(is_similar).count() >= SIBLING_PREFIX_BURSTS_MAX {
        return false;
    }
    if prefix.is_empty() || has_digit(own) && !has_digit(prefix) {
        return true;
    }
    // Report the burst on its own only if other keys are still deleted at about their earlier rate.
    let before =
        deletions_during(all, (first_ms.saturating_sub(BASELINE_PERIOD_MS), first_ms.saturating_sub(SECOND_MS)));
    let Some(earliest) = before.first() else { return false };
    let usual = |ms: u64| before.len() as u64 * ms / (first_ms - earliest.stamp.ms()).max(1);
    let others = |margin_ms: u64| {
        deletions_during(all, (first_ms.saturating_sub(margin_ms), last_ms + margin_ms))
            .len()
            .saturating_sub(inner[at].len()) as u64
    };
    let is_near = |count: u64, bound: u64| count <= 4 * bound + 8;
    is_near(usual(last_ms - first_ms), others(0))
        && is_near(others(SECOND_MS), usual(last_ms - first_ms + 2 * SECOND_MS))
}

/// Finds the true start of a peak in the deletion rate, by dropping routine deletions from its front. The first deletion counts as routine
/// if an unusually long pause follows it, and keys with the same prefix were already being deleted before the peak.
fn trim_leading_baseline_deletions<'s, 'a>(
    mut peak: &'s [&'a Deletion],
    all: &[&Deletion],
    prefix: &[u8],
) -> &'s [&'a Deletion] {
    const BASELINE_SAMPLES_MAX: usize = 100;
    let (first_ms, last_ms) = time_span(peak);
    let before = deletions_during(all, (first_ms.saturating_sub(BASELINE_PERIOD_MS), first_ms.saturating_sub(1)));
    let gap_ms_max = 10 * (last_ms - first_ms) / peak.len() as u64;
    while let [first, next, ..] = peak
        && next.stamp.ms() - first.stamp.ms() > gap_ms_max
        && before
            .iter()
            .rev()
            .take(BASELINE_SAMPLES_MAX)
            .any(|usual| key_segment_after_prefix(usual, prefix) == key_segment_after_prefix(first, prefix))
    {
        peak = &peak[1..];
    }
    peak
}

/// The times of the first and the last deletion.
fn time_span(series: &[&Deletion]) -> (u64, u64) {
    (series[0].stamp.ms(), series[series.len() - 1].stamp.ms())
}

fn deletions_during<'s, 'a>(series: &'s [&'a Deletion], (from_ms, to_ms): (u64, u64)) -> &'s [&'a Deletion] {
    let later = &series[series.partition_point(|deletion| deletion.stamp.ms() < from_ms)..];
    &later[..later.partition_point(|deletion| deletion.stamp.ms() <= to_ms)]
}

fn is_key_name_separator(byte: &u8) -> bool {
    byte.is_ascii_punctuation() || *byte == b' '
}

/// The segment of a key's name after `prefix`, up to and including the next separator; empty if no separator follows.
fn key_segment_after_prefix<'a>(deletion: &'a Deletion, prefix: &[u8]) -> &'a [u8] {
    let rest = &deletion.name[prefix.len()..];
    &rest[..rest.iter().position(is_key_name_separator).map_or(0, |at| at + 1)]
}

fn trim_to_last_separator(name: &[u8]) -> &[u8] {
    &name[..name.iter().rposition(is_key_name_separator).map_or(0, |at| at + 1)]
}

fn common_prefix<'a>(deletions: &[&'a Deletion]) -> &'a [u8] {
    deletions.iter().fold(&deletions[0].name[..], |common, deletion| {
        &common[..common.iter().zip(&deletion.name).take_while(|(one, other)| one == other).count()]
    })
}

#[cfg(test)]
mod tests;
