//! [`Logs`]: archives the logs of several ranges from one [`Point`] to the next, through splits and merges.
//!
//! A point names only the ranges that exist at its time. The logs name the others: an entry that splits names the child, and one that merges names
//! the absorbed range and the index at which it was sealed.
//!
//! While the cluster confirms no point, each log is archived up to its tip, the last entry known to be committed. Then the [`Ledger`] tells which
//! logs must be read further, so that they have their parts of all finished transactions. The result is a partial point.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, ensure};
use dstore_range::{Entry, RECOVERY_TERM_LEAP};
use dstore_storage::snapshot::Records;

use crate::archive::{Archive, Sequence};
use crate::dialogue::has_code;
use crate::ledger::Ledger;
use crate::log_source::{DIVERGED, GONE, LogEnd, LogSource, NotYet};
use crate::manifest::Manifest;
use crate::point::{Indexes, LastTerm, Point, absorbed_by, advance};
use crate::store::Store;

/// Copies the logs of all ranges into the archive, and tracks the position in each. After a failure it can continue to any later point.
#[derive(Debug)]
pub(crate) struct Logs {
    pub(crate) sequence: Sequence,
    /// The ranges that exist at the end of the sequence, and their last entries in it.
    reached: Indexes,
    terms: BTreeMap<u64, LastTerm>,
    /// The time of the latest stamp in the sequence.
    written_ms: u64,
    /// The last point of the sequence.
    pointed: Point,
    /// The transactions since the last complete point.
    ledger: Ledger,
}

/// The ranges that could not be archived up to the tip of a leader.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    leaderless: BTreeSet<u64>,
    /// Ranges that serve, but whose logs do not continue the archive. Only a new backup helps, and that needs all ranges.
    broken: BTreeSet<u64>,
}

impl Lag {
    /// Whether every range has a leader, so that a complete point can succeed.
    pub(crate) fn has_all_leaders(&self) -> bool {
        self.leaderless.is_empty()
    }

    /// Whether a range serves, but its log does not continue the archive.
    pub(crate) fn is_broken(&self) -> bool {
        !self.broken.is_empty()
    }

    fn has(&self, range: u64) -> bool {
        self.leaderless.contains(&range) || self.broken.contains(&range)
    }
}

/// How far to read a log, at most up to a given index.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    All,
    /// Only while the ledger awaits the range. Later entries would finish further transactions, without end.
    Awaited,
}

impl Logs {
    pub(crate) fn new(sequence: Sequence, backup: Point) -> Logs {
        let (reached, terms) = (backup.indexes.clone(), backup.terms.clone());
        Logs { sequence, reached, terms, written_ms: 0, pointed: backup, ledger: Ledger::default() }
    }

    /// Resumes at the end of a backup's archive. A restore changes writers only at complete points, so the new writer begins at the last complete
    /// point. It copies the later entries from the archive, since the cluster may no longer have them.
    pub(crate) fn resume(store: &Store, backup: &Manifest, make_room: impl Fn(&Archive)) -> anyhow::Result<Logs> {
        let route = store.route_until_gap(backup, u64::MAX)?;
        let complete = route.last_complete().cloned().unwrap_or_else(|| backup.point());
        let sequence = Sequence::begin_at(store.place().open(false)?, &backup.cluster, &complete)?;
        let mut logs = Logs::new(sequence, complete.clone());
        let Some(end) = route.end().filter(|end| !end.is_complete()) else { return Ok(logs) };
        logs.reached = store.replay_last_leg(&complete, &route, |at, payload, entry| {
            make_room(&logs.sequence.archive);
            logs.sequence.add_entry(at, payload)?;
            entry.map_or(Ok(()), |entry| logs.ledger.note(at.0, &entry).map_err(anyhow::Error::msg))
        })?;
        // In some ranges, the backup may be ahead of the archive.
        logs.terms.extend(end.terms.iter().filter(|(range, _)| end.indexes.get(range) == logs.reached.get(range)));
        (logs.written_ms, logs.pointed) = (end.at_ms, end.clone());
        Ok(logs)
    }

    /// The last point of the sequence.
    pub(crate) fn last_point(&self) -> &Point {
        &self.pointed
    }

    fn end_of(&self, range: u64) -> Option<LogEnd> {
        Some(LogEnd {
            range,
            index: *self.reached.get(&range)?,
            term: self.terms.get(&range).map_or(0, |last| last.term),
        })
    }

    /// Archives all entries up to a complete point.
    ///
    /// Asking for entries checks that a log continues the archive. A log that a recovery has shortened may have none to ask for, and may even end at
    /// the archived index. So idle logs are checked too if `after_pause` is set.
    pub(crate) fn reach(&mut self, point: &Point, after_pause: bool, source: &mut dyn LogSource) -> anyhow::Result<()> {
        for (&range, &index) in &point.indexes {
            if let Some(end) = self.end_of(range).filter(|end| index < end.index || (after_pause && index == end.index))
            {
                source.tip(end)?;
            }
        }
        let next = |reached: &Indexes| {
            point.indexes.iter().find(|(range, index)| reached.get(range).is_some_and(|last| last < index))
        };
        while let Some((&range, &index)) = next(&self.reached) {
            self.reach_in((range, index), Extent::All, &mut BTreeSet::new(), source)?;
        }
        ensure!(self.reached.keys().eq(point.indexes.keys()), "its logs do not lead to the ranges that it has");
        Ok(())
    }

    /// Archives each log up to its tip, as far as it is readable. Returns the lagging ranges; none if no range has a leader.
    pub(crate) fn reach_tips(&mut self, source: &mut dyn LogSource) -> anyhow::Result<Option<Lag>> {
        let mut lag = self.sweep(source)?;
        // A range was split after it was read, and the child has a part of a finished transaction.
        if self.ledger.awaited().any(|range| !self.reached.contains_key(&range)) {
            lag = self.sweep(source)?;
        }
        for range in &lag.broken {
            self.ledger.give_up(*range);
        }
        lag.leaderless.retain(|range| self.reached.contains_key(range));
        Ok((lag.leaderless.len() < self.reached.len()).then_some(lag))
    }

    fn sweep(&mut self, source: &mut dyn LogSource) -> anyhow::Result<Lag> {
        let (mut lag, mut visited) = (Lag::default(), 0);
        // A child has a higher id than its parent.
        while let Some((&range, _)) = self.reached.range(visited + 1..).next() {
            self.reach_tip(range, Extent::All, &mut lag, source)?;
            visited = range;
        }
        let mut exhausted = BTreeSet::new();
        loop {
            let is_readable = |range: &u64| self.reached.contains_key(range) && !exhausted.contains(range);
            let Some(range) = self.ledger.awaited().find(is_readable) else { return Ok(lag) };
            self.reach_tip(range, Extent::Awaited, &mut lag, source)?;
            exhausted.extend(self.ledger.awaits(range).then_some(range));
        }
    }

    fn reach_tip(
        &mut self,
        range: u64,
        extent: Extent,
        lag: &mut Lag,
        source: &mut dyn LogSource,
    ) -> anyhow::Result<()> {
        let Some(end) = self.end_of(range) else { return Ok(()) };
        let read = source.tip(end).and_then(|tip| {
            lag.leaderless.extend((!tip.is_led).then_some(range));
            self.reach_in((range, tip.index), extent, &mut BTreeSet::new(), source)
        });
        match read {
            Err(error) if has_code(&error, DIVERGED) || has_code(&error, GONE) || error.is::<NotYet>() => {
                lag.broken.extend((!lag.has(range)).then_some(range));
                Ok(())
            }
            read => read,
        }
    }

    /// Archives a range up to the index `goal`, and recursively each range that it absorbs. `waiting` holds the ranges on the recursion stack, to
    /// detect cycles.
    fn reach_in(
        &mut self,
        (range, goal): (u64, u64),
        extent: Extent,
        waiting: &mut BTreeSet<u64>,
        source: &mut dyn LogSource,
    ) -> anyhow::Result<()> {
        ensure!(waiting.insert(range), "its logs say that range {range} absorbs itself");
        'log: while let Some(end) = self.end_of(range).filter(|end| end.index < goal) {
            let (term, entries) = source.entries(&self.sequence.archive, end)?;
            ensure!(!entries.is_empty(), "it sent no entry of range {range}");
            // The log of a recovered range may continue the archive, and still lack keys.
            ensure!(term.saturating_sub(end.term) < RECOVERY_TERM_LEAP / 2, "{DIVERGED} range {range} was recovered");
            let wanted = usize::try_from(goal - end.index).unwrap_or(usize::MAX);
            for (index, payload) in Records::parse(&entries).map_err(anyhow::Error::msg)?.take(wanted) {
                let at = (range, u64::from_be_bytes(index.try_into()?));
                let entry = (!payload.is_empty()).then(|| Entry::decode(&entries.slice_ref(payload))).transpose()?;
                if let Some(right) = entry.as_ref().and_then(absorbed_by) {
                    self.reach_in(right, Extent::All, waiting, source)?;
                    self.terms.remove(&right.0);
                }
                advance(&mut self.reached, at, entry.as_ref()).map_err(|why| anyhow!("in its logs, {why}"))?;
                self.sequence.add_entry(at, payload)?;
                if term != end.term {
                    self.terms.insert(range, LastTerm { term, since: end.index + 1 });
                }
                if let Some(entry) = entry {
                    self.written_ms = self.written_ms.max(entry.last_stamp.ms());
                    self.ledger.note(range, &entry).map_err(|why| anyhow!("in its logs, {why}"))?;
                }
                if extent == Extent::Awaited && !self.ledger.awaits(range) {
                    break 'log;
                }
            }
        }
        waiting.remove(&range);
        Ok(())
    }

    /// Whether entries were added since the last point.
    pub(crate) fn has_grown(&self) -> bool {
        self.reached != self.pointed.indexes
    }

    /// The lagging ranges of the last point, each with the time until which it is archived; none if the point is complete.
    pub(crate) fn behind(&self) -> Option<&BTreeMap<u64, u64>> {
        self.pointed.behind.as_ref()
    }

    /// Whether the set of lagging ranges has changed since the last point, or that point was complete.
    pub(crate) fn is_news(&self, lag: &Lag) -> bool {
        self.behind().is_none_or(|behind| behind.keys().ne(self.reached.keys().filter(|range| lag.has(**range))))
    }

    /// Archives the complete point that was reached. It may include entries that the answering node has not applied; those entries change no data.
    pub(crate) fn add_point(&mut self, at_ms: u64) -> anyhow::Result<()> {
        self.ledger = Ledger::default();
        self.add(at_ms, None)
    }

    /// Archives the tips that were reached, as a partial point.
    pub(crate) fn add_partial_point(&mut self, at_ms: u64, lag: &Lag) -> anyhow::Result<()> {
        let end_ms = |range: &u64| match self.behind().and_then(|behind| behind.get(range)) {
            Some(end_ms) => *end_ms,
            None if self.pointed.indexes.contains_key(range) => self.pointed.at_ms,
            // The parent of a new range may have been behind.
            None => self.sequence.archive.complete_ms(),
        };
        let behind = self.reached.keys().filter(|range| lag.has(**range)).map(|range| (*range, end_ms(range)));
        self.add(at_ms.max(self.written_ms), Some(behind.collect()))
    }

    fn add(&mut self, at_ms: u64, behind: Option<BTreeMap<u64, u64>>) -> anyhow::Result<()> {
        // The clocks of nodes differ.
        let at_ms = at_ms.max(self.sequence.archive.covered_ms() + 1);
        self.pointed = Point { at_ms, indexes: self.reached.clone(), behind, terms: self.terms.clone() };
        Ok(self.sequence.add_point(&self.pointed)?)
    }
}
