//! [`RangeReports`]: what the leaders of all ranges have last told about them.
//!
//! Each report was true once, and may be outdated now. Spans may overlap or leave gaps while reports are on their way.
//! The table is an input of the controller and a source of the range cache. It finds no range by key.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_kv::PerDatabase;
use dstore_raft::{EntryId, NodeId, Time};
use dstore_range::{LocalDescriptor, Range, SYSTEM_RANGE};
use dstore_storage::{Engine, LogIndex, RangeId, Term};
use dstore_wire::placement::RangeReport;

/// More ranges than any cluster has: a peer that tells of more is faulty.
const RANGES_MAX: usize = 100_000;

/// The same for a range's size, and its counts and rates. Their sums must not overflow.
const BYTES_MAX: u64 = 1 << 46;
const COUNT_MAX: u64 = 1 << 40;

/// The latest report of one range.
#[derive(Debug)]
pub(crate) struct ReportedRange {
    pub(crate) leader: NodeId,
    pub(crate) report: RangeReport,
    /// None if the key space is not cut.
    pub(crate) shape: Option<LocalDescriptor>,
    /// Whether that node still seems to lead it.
    pub(crate) is_current: bool,
    /// Since when this node knows of its term, and of its generation.
    pub(crate) led_since: Time,
    pub(crate) shaped_since: Time,
    pub(crate) heard_at: Time,
}

impl ReportedRange {
    /// The committed entry that the report describes.
    pub(crate) fn entry(&self) -> EntryId {
        EntryId::new(Term(self.report.term), LogIndex(self.report.index))
    }

    /// Whether a replica of the range has yet to apply the reported entry.
    pub(crate) fn is_ahead_of(&self, replica: &Range<impl Engine>) -> bool {
        let applied = replica.applied_state().position;
        EntryId::new(applied.term, applied.index) < self.entry()
    }

    pub(crate) fn generation(&self) -> u64 {
        self.shape.as_ref().map_or(0, |shape| shape.generation)
    }

    /// The stored size of each database. A range without a shape stores none.
    pub(crate) fn database_bytes(&self) -> Option<PerDatabase> {
        self.shape.as_ref()?;
        Some(self.report.database_bytes.iter().copied().collect())
    }

    /// What the range adds to the size of the cluster.
    pub(crate) fn size(&self) -> PerDatabase {
        self.database_bytes().unwrap_or_default()
    }

    /// Whether this range has absorbed the other.
    fn supersedes(&self, other: &ReportedRange) -> bool {
        let shapes = self.shape.as_ref().zip(other.shape.as_ref()).filter(|_| self.report.range != other.report.range);
        shapes.is_some_and(|(own, other)| own.generation > other.generation && own.span.contains(&other.span.start))
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct RangeReports {
    by_range: BTreeMap<RangeId, ReportedRange>,
    /// Ranges with another leader, shape, size or set of voters since [`RangeReports::take_changed`].
    changed: Vec<RangeId>,
}

impl RangeReports {
    pub(crate) fn get(&self, id: RangeId) -> Option<&ReportedRange> {
        self.by_range.get(&id)
    }

    /// By the ids of their ranges.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &ReportedRange> + Clone {
        self.by_range.values()
    }

    /// Takes in a report, unless it is invalid or a later one is known.
    pub(crate) fn learn(&mut self, now: Time, leader: NodeId, report: RangeReport) {
        let (id, shape) = (RangeId(report.range), report.shape.as_deref().and_then(LocalDescriptor::decode));
        let is_sound = id != SYSTEM_RANGE
            && shape.is_some() == report.shape.is_some()
            && report.database_bytes.iter().chain([&report.bytes, &report.index_bytes]).all(|bytes| *bytes < BYTES_MAX)
            && report.keys.len() <= dstore_resp::DatabaseCount::MAX.get()
            && report.keys.iter().chain([&report.reads, &report.writes]).all(|count| *count < COUNT_MAX);
        let mut new =
            ReportedRange { leader, report, shape, is_current: true, led_since: now, shaped_since: now, heard_at: now };
        let old = self.by_range.get(&id);
        let is_outdated = match old {
            Some(old) => old.entry() > new.entry(),
            None => self.by_range.len() >= RANGES_MAX || self.iter().any(|other| other.supersedes(&new)),
        };
        if !is_sound || is_outdated {
            return;
        }
        let same_term = old.filter(|old| old.report.term == new.report.term);
        let is_alike = |old: &ReportedRange| {
            (&old.shape, &old.report.voters, old.size()) == (&new.shape, &new.report.voters, new.size())
        };
        if !same_term.is_some_and(|old| old.is_current && is_alike(old)) {
            self.changed.push(id);
        }
        new.led_since = same_term.map_or(now, |old| old.led_since);
        match old.filter(|old| old.generation() == new.generation()) {
            Some(old) => new.shaped_since = old.shaped_since,
            None => self.forget(|other| new.supersedes(other)),
        }
        self.by_range.insert(id, new);
    }

    /// Forgets ranges that are gone.
    pub(crate) fn forget(&mut self, is_gone: impl Fn(&ReportedRange) -> bool) {
        self.by_range.retain(|id, reported| {
            let is_gone = is_gone(reported);
            self.changed.extend(is_gone.then_some(*id));
            !is_gone
        });
    }

    /// The leaders of these ranges are unknown again.
    pub(crate) fn doubt(&mut self, is_doubtful: impl Fn(&ReportedRange) -> bool) {
        for (id, reported) in self.by_range.iter_mut().filter(|(_, it)| it.is_current && is_doubtful(it)) {
            reported.is_current = false;
            self.changed.push(*id);
        }
    }

    /// The leaders of ranges without a report for so long are unknown again.
    pub(crate) fn expire(&mut self, now: Time, age_max: Duration) {
        self.doubt(|reported| now.since(reported.heard_at) > age_max);
    }

    #[inline]
    pub(crate) fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(crate) fn take_changed(&mut self) -> Vec<RangeId> {
        std::mem::take(&mut self.changed)
    }
}
