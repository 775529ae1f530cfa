//! [`DatabaseReports`]: what the members have counted for each database, so that any node can show the figures of the cluster.
//!
//! Each node counts for itself, and tells all others once a second. Nothing is stored, so a sum falls when a node restarts, resets its
//! counters or is removed. The last report of a node that is down still counts.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_gateway::Lookups;
use dstore_kv::PerDatabase;
use dstore_raft::{NodeId, Time};
use dstore_range::RemovedKeyCounts;
use dstore_resp::DatabaseCount;
use dstore_wire::databases::{DATABASE_REPORT, DatabaseCounts, DatabaseReport};
use dstore_wire::indexes::IndexOverview;

use super::Controller;
use crate::cluster::store::Store;
use crate::output::{Outbox, Output};

/// For so long after it has lost a key in use, a database is shown as evicting such keys.
const IN_USE_SHOWN_FOR: Duration = Duration::from_secs(60);

/// The figures of indexes count for so long. Other nodes lead the ranges of a silent node by then.
const INDEXES_COUNT_FOR: Duration = Duration::from_millis(2500);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct DatabaseReports {
    /// The last counters of each member, this node included.
    counts: BTreeMap<NodeId, Vec<DatabaseCounts>>,
    /// The sizes that a leader of the only range has last told.
    bytes: Option<PerDatabase>,
    /// When a member's number of evicted keys in use last grew, by database.
    evicted_in_use_at: PerDatabase<Option<Time>>,
    /// The indexes in the ranges that each member leads, and when it has told them.
    indexes: BTreeMap<NodeId, (Time, Vec<IndexOverview>)>,
}

impl DatabaseReports {
    /// Takes in a node's report.
    pub(crate) fn hear(&mut self, now: Time, from: NodeId, mut report: DatabaseReport) {
        report.counts.truncate(DatabaseCount::MAX.get());
        // A node's first report does not tell when its keys were evicted.
        if let Some(before) = self.counts.get(&from) {
            for (db, counts) in report.counts.iter().enumerate() {
                if counts.evicted_in_use > before.get(db).map_or(0, |before| before.evicted_in_use) {
                    *self.evicted_in_use_at.get_mut(db as u8) = Some(now);
                }
            }
        }
        self.counts.insert(from, report.counts);
        self.indexes.insert(from, (now, IndexOverview::sums(report.indexes)));
        self.indexes.retain(|_, (told_at, _)| now.since(*told_at) < INDEXES_COUNT_FOR);
        if !report.bytes.is_empty() {
            self.bytes = Some(PerDatabase::from_iter(report.bytes));
        }
    }

    /// The sums of a database's counters over all members but one.
    pub(crate) fn counts_without(&self, node: NodeId, db: u8) -> DatabaseCounts {
        self.counts
            .iter()
            .filter(|(id, _)| **id != node)
            .filter_map(|(_, counts)| counts.get(usize::from(db)).copied())
            .sum()
    }

    /// The sizes that a leader of the only range has last told.
    pub(crate) fn bytes(&self) -> Option<PerDatabase> {
        self.bytes.clone()
    }

    /// The indexes of the cluster, with this node's current part.
    pub(crate) fn indexes(&self, me: NodeId, own: Vec<IndexOverview>) -> Vec<IndexOverview> {
        let others = self.indexes.iter().filter(|(node, _)| **node != me).flat_map(|(_, (_, told))| told);
        IndexOverview::sums(others.cloned().chain(own))
    }

    pub(crate) fn evicts_keys_in_use(&self, now: Time, db: u8) -> bool {
        self.evicted_in_use_at.get(db).is_some_and(|at| now.since(at) < IN_USE_SHOWN_FOR)
    }
}

/// This node's counters, by database.
pub(crate) fn own_counts(lookups: &Lookups, removals: &RemovedKeyCounts) -> PerDatabase<DatabaseCounts> {
    let counters = [&lookups.hits, &lookups.misses, &removals.evicted, &removals.expired];
    let used = counters.map(PerDatabase::count).into_iter().fold(DatabaseCount::default(), Ord::max);
    PerDatabase::from_iter(used.all().map(|db| DatabaseCounts {
        hits: lookups.hits[db],
        misses: lookups.misses[db],
        evicted: removals.evicted[db],
        evicted_in_use: removals.evicted_in_use[db],
        expired: removals.expired[db],
    }))
}

impl Controller {
    /// Tells this node's counters to all others, and forgets those of nodes that were removed. To be called once a second.
    pub(crate) fn report_databases(
        &mut self,
        now: Time,
        counts: &[DatabaseCounts],
        indexes: Vec<IndexOverview>,
        ranges: &impl Store,
        out: &mut Outbox,
    ) {
        let mut counts = Vec::from(counts);
        while counts.pop_if(|counts| *counts == DatabaseCounts::default()).is_some() {}
        let bytes = ranges.key_space().measured_range().and_then(|only| ranges.status(only)?.database_bytes);
        let report =
            DatabaseReport { counts, bytes: bytes.map(|bytes| bytes.values().into()).unwrap_or_default(), indexes };
        let (registry, reports) = (self.membership.registry(), &mut self.database_reports);
        let (method, body) = (DATABASE_REPORT.number, DATABASE_REPORT.encode(&report));
        out.extend(registry.peers().into_iter().map(|to| Output::Send { to, method, body: body.clone() }));
        reports.hear(now, ranges.me(), report);
        reports.counts.retain(|node, _| !registry.is_removed(*node));
        if !ranges.metadata_status().is_some_and(|metadata| metadata.shared.has_limit()) {
            reports.bytes = None;
        }
    }
}
