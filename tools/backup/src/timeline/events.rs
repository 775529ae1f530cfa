//! [`Store::find_timeline_events`] searches the archive for mass deletions and removed definitions, so that an operator can find the time of a mistake.
//!
//! Gaps in the archive are listed too, since they may hide such a deletion.

use std::collections::BTreeMap;

use dstore_resp::glob_matches;
use dstore_storage::RangeId;
use dstore_storage::layout::{Stamp, key};

use super::bursts::{BurstDetector, DeletionBurst};
use super::definitions::{DefinitionRemoval, DefinitionRemovals, is_of_search};
use super::effects::{KeyEffect, KeyEffectDecoder, RemovalCause};
use super::key_counts::KeyCounts;
use super::swaps::SwapFinder;
use super::walk::{ArchiveItem, Period, walk_archive};
use crate::stamps::StampedEntry;
use crate::store::Store;

/// The maximum number of listed events, applied separately to flushes and to deletion bursts. Beyond this limit, the oldest events are
/// omitted.
const LISTED_EVENTS_MAX: usize = 10_000;

/// Selects which mass deletions to list from the log archive.
#[derive(Clone, Debug)]
pub struct EventFilter {
    /// The id of the cluster whose archive is searched.
    pub cluster_id: String,
    /// The period to search.
    pub period: Period,
    /// The database to search; none for all.
    pub db: Option<u8>,
    /// A glob pattern that restricts which deleted keys are counted. FLUSHDB and FLUSHALL are listed regardless, and removed definitions
    /// are not.
    pub pattern: Option<Vec<u8>>,
    /// A burst of deletions is listed only if it has at least this many deletions.
    pub keys_min: usize,
}

/// A mass deletion that may have been a mistake, or a gap in the archive that may hide one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// FLUSHDB or FLUSHALL.
    Flush {
        /// The timestamp of the flush.
        stamp: Stamp,
        /// The effective timestamp of the last log entry in which it has removed keys.
        end: Stamp,
        /// The flushed database; none for FLUSHALL.
        db: Option<u8>,
        /// Number of keys removed from the databases that the filter selects.
        keys: u64,
    },
    /// An unusually high rate of deletions under one key prefix.
    Burst(DeletionBurst),
    /// The removal of indexes, aliases, dictionaries, function libraries or users.
    Removal(DefinitionRemoval),
    /// The writes of this period are not archived.
    Gap(Period),
}

/// The mass deletions and archive gaps that were found in a period of time.
#[derive(Debug)]
pub struct EventsInPeriod {
    /// The events, oldest first.
    pub listed: Vec<Event>,
    /// The number of older events that were omitted to keep `listed` within its size limit.
    pub omitted: u64,
    /// The total number of key deletions that match the search filter, including those outside any listed burst.
    pub deletions: u64,
    /// The part of the requested period that the backups and their archives cover.
    pub searched: Period,
}

/// The state of a search of the log archive for mass deletions and gaps.
#[derive(Default)]
struct EventSearch {
    effects: KeyEffectDecoder,
    key_counts: KeyCounts,
    /// The number of keys that each flush has removed, and its end, by timestamp and database. A flush has the same timestamp in
    /// all ranges.
    flushes: BTreeMap<(Stamp, Option<u8>), (u64, Stamp)>,
    bursts: Vec<DeletionBurst>,
    swaps: SwapFinder,
    definitions: DefinitionRemovals,
    gaps: Vec<Period>,
    omitted: u64,
    deletions: u64,
}

impl Store {
    /// Searches the archive for the events that match `filter`. Reports progress by calling `show` with the time of each log entry that it
    /// reads.
    ///
    /// # Errors
    ///
    /// The archive cannot be read, or covers no part of the period.
    pub fn find_timeline_events(
        &self,
        filter: &EventFilter,
        show: &mut dyn FnMut(u64),
    ) -> anyhow::Result<EventsInPeriod> {
        let (mut search, mut detector) = (EventSearch::default(), BurstDetector::new(filter.keys_min, 0));
        let searched = walk_archive(self, &filter.cluster_id, filter.period, &mut |step| {
            match step {
                ArchiveItem::Backup(backup) => {
                    let ended = std::mem::replace(
                        &mut detector,
                        BurstDetector::new(filter.keys_min, backup.snapshot_time_ms()),
                    );
                    search.add_bursts(ended.finish(), filter.period);
                    search.effects = KeyEffectDecoder::default();
                    search.key_counts = KeyCounts::new(backup);
                }
                ArchiveItem::Entry(range, entry) => {
                    show(entry.effective.ms());
                    search.scan_log_entry(self, (range, &entry), filter, &mut detector)?;
                }
                ArchiveItem::Gap(gap) => match search.gaps.last_mut().filter(|last| last.to_ms == gap.from_ms) {
                    Some(last) => last.to_ms = gap.to_ms,
                    None => search.gaps.push(gap),
                },
            }
            Ok(())
        })?;
        search.add_bursts(detector.finish(), filter.period);
        let EventSearch { flushes, mut bursts, swaps, definitions, gaps, omitted, deletions, .. } = search;
        let swaps = swaps.finish(filter.keys_min);
        for burst in &mut bursts {
            burst.swapped_with = swaps.get(&(burst.stamp, burst.db)).copied();
        }
        let omitted = omitted + definitions.omitted;
        let mut listed =
            Vec::from_iter(flushes.iter().map(|(&(stamp, db), &(keys, end))| Event::Flush { stamp, end, db, keys }));
        let flushes_of_indexes = flushes.into_keys().filter(|(_, db)| db.unwrap_or(0) == 0).map(|(stamp, _)| stamp);
        listed.extend(definitions.finish(flushes_of_indexes).map(Event::Removal));
        listed.extend(bursts.into_iter().map(Event::Burst).chain(gaps.into_iter().map(Event::Gap)));
        listed.sort_by_key(|event| match event {
            Event::Flush { stamp, .. }
            | Event::Burst(DeletionBurst { stamp, .. })
            | Event::Removal(DefinitionRemoval { stamp, .. }) => (stamp.ms(), stamp.as_u64()),
            Event::Gap(gap) => (gap.from_ms, u64::MAX),
        });
        Ok(EventsInPeriod { listed, omitted, deletions, searched })
    }
}

impl EventSearch {
    fn scan_log_entry(
        &mut self,
        store: &Store,
        (range, stamped): (RangeId, &StampedEntry),
        filter: &EventFilter,
        detector: &mut BurstDetector,
    ) -> anyhow::Result<()> {
        let is_wanted = |db: u8| filter.db.is_none_or(|wanted| wanted == db);
        let (mut flushed, end) = (Vec::new(), stamped.effective);
        for (stamp, effect) in self.effects.decode_stamped_effects(range, stamped)? {
            match effect {
                KeyEffect::Removed { key, cause: RemovalCause::Deleted } => {
                    let name = key::decode(key)?;
                    self.swaps.add_key(stamp, name.db, true, filter.keys_min);
                    if is_wanted(name.db) && filter.pattern.as_ref().is_none_or(|it| glob_matches(it, &name.key)) {
                        self.deletions += u64::from(filter.period.contains(stamp.ms()));
                        self.add_bursts(detector.add_deletion(stamp, end, name.db, &name.key), filter.period);
                        if name.db == 0 {
                            self.definitions.add_deleted_key(stamp, end, &name.key);
                        }
                    }
                }
                KeyEffect::Written { key, .. } => {
                    self.swaps.add_key(stamp, key::decode(key)?.db, false, filter.keys_min)
                }
                KeyEffect::Metadata { key, is_removed }
                    if filter.pattern.is_none()
                        && filter.db.is_none_or(|db| db == 0 && is_of_search(key))
                        && filter.period.contains(stamp.ms()) =>
                {
                    self.definitions.add_change(stamp, end, key, is_removed)
                }
                // Count only a database's first flush in this log entry: a second one would count the same keys again.
                KeyEffect::Flushed { db, .. }
                    if db.is_none_or(is_wanted) && filter.period.contains(stamp.ms()) && !flushed.contains(&db) =>
                {
                    flushed.push(db);
                    let keys =
                        self.key_counts.count_flushed_keys(store, (range, &stamped.entry), db, db.or(filter.db))?;
                    self.add_flush(stamp, end, db, keys);
                }
                KeyEffect::Removed { .. }
                | KeyEffect::Flushed { .. }
                | KeyEffect::Metadata { .. }
                | KeyEffect::SubRecord { .. } => {}
            }
        }
        self.key_counts.apply_entry(range, &stamped.entry);
        Ok(())
    }

    fn add_flush(&mut self, stamp: Stamp, end: Stamp, db: Option<u8>, keys: u64) {
        // The part in a range without keys also belongs to the flush. An undo would otherwise keep it as a later one.
        if keys > 0 || self.flushes.contains_key(&(stamp, db)) {
            let (sum, latest) = self.flushes.entry((stamp, db)).or_default();
            *latest = end.max(*latest);
            *sum = sum.saturating_add(keys);
        }
        if self.flushes.len() > LISTED_EVENTS_MAX {
            self.flushes.pop_first();
            self.omitted += 1;
        }
    }

    fn add_bursts(&mut self, found: Vec<DeletionBurst>, period: Period) {
        self.bursts
            .extend(found.into_iter().filter(|it| it.stamp.ms() <= period.to_ms && period.from_ms <= it.last_ms));
        self.omitted += self.bursts.drain(..self.bursts.len().saturating_sub(LISTED_EVENTS_MAX)).count() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_flushes_are_kept_and_the_others_counted() {
        let mut search = EventSearch::default();
        for ms in 0..LISTED_EVENTS_MAX as u64 + 3 {
            search.add_flush(Stamp::from_ms(ms), Stamp::from_ms(ms + 1), None, 2);
            search.add_flush(Stamp::from_ms(ms), Stamp::from_ms(ms), None, 5);
        }
        assert_eq!(
            (search.omitted, search.flushes.pop_first()),
            (3, Some(((Stamp::from_ms(3), None), (7, Stamp::from_ms(4)))))
        );
    }
}
