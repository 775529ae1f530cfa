//! The figures of each database in the whole cluster, for INFO, the metrics and the web console.

use dstore_gateway::Lookups;
use dstore_kv::Quota;
use dstore_raft::Time;
use dstore_storage::Engine;
use dstore_wire::databases::{DatabaseCounts, DatabaseOverview, QuotaOverview};

use super::totals::Totals;
use super::view::NodeView;
use crate::cluster::database_reports::own_counts;
use crate::cluster::store::Store;

/// The databases of a cluster, as one node knows them.
#[derive(Clone, Debug, Default)]
pub struct Databases {
    /// The databases that have keys, counts or a quota of their own, by number.
    pub used: Vec<DatabaseOverview>,
    /// `maxmemory`, which the databases without a quota of their own share.
    pub shared: QuotaOverview,
}

impl Databases {
    pub(super) fn of(node: &NodeView<'_, impl Engine>, now: Time, totals: &Totals, lookups: &Lookups) -> Databases {
        let (settings, reports) = (dstore_gateway::LocalNode::shared(node), &node.cluster.database_reports);
        let sizes = totals.database_bytes.clone().or_else(|| reports.bytes().filter(|_| settings.has_limit()));
        let sizes = sizes.as_ref();
        let describe = |quota: Quota| {
            let has_candidates = !quota.policy.is_volatile() || quota.databases.sum(&totals.expiring_keys) > 0;
            QuotaOverview {
                bytes: sizes.map(|sizes| quota.databases.sum(sizes)),
                bytes_max: quota.bytes_max,
                policy: quota.policy.name().to_owned(),
                is_full: !(quota.evicts() && has_candidates) && sizes.is_some_and(|sizes| quota.excess(sizes, 0) > 0),
            }
        };
        let (own, shared) =
            (own_counts(lookups, &node.ranges.resources().pool.removed_key_counts()), settings.common_quota());
        let mut used = Vec::new();
        for db in settings.databases.max(totals.keys.count()).all() {
            let is_shared = settings.quota_of(db) == shared;
            let counts: DatabaseCounts = [own.get(db), reports.counts_without(node.ranges.me(), db)].into_iter().sum();
            if totals.keys[db] == 0 && counts == DatabaseCounts::default() && is_shared {
                continue;
            }
            used.push(DatabaseOverview {
                db: db.into(),
                keys: totals.keys[db],
                expiring_keys: totals.expiring_keys[db].min(totals.keys[db]),
                bytes: sizes.map(|sizes| sizes[db]),
                quota: describe(settings.quota_of(db)),
                is_shared,
                counts,
                own_counts: own.get(db),
                evicts_keys_in_use: reports.evicts_keys_in_use(now, db),
            });
        }
        Databases { used, shared: describe(shared) }
    }

    /// The section `Databases` of INFO. No name begins with `db` or `cluster_`: redis_exporter takes all those for Redis's own.
    pub(super) fn lines(&self) -> Vec<String> {
        let counts = |DatabaseCounts { hits, misses, evicted, evicted_in_use, expired }| {
            format!("hits={hits},misses={misses},evicted={evicted},evicted_in_use={evicted_in_use},expired={expired}")
        };
        let mut lines = Vec::new();
        for database in &self.used {
            let (db, bytes, shared) = (database.db, database.bytes.unwrap_or(0), u8::from(database.is_shared));
            let (QuotaOverview { bytes_max, policy, .. }, counts) = (&database.quota, counts(database.counts));
            lines.push(format!(
                "dstore_db{db}:bytes={bytes},maxmemory={bytes_max},policy={policy},shared={shared},{counts}"
            ));
        }
        let bytes = self.used.iter().filter_map(|database| database.bytes).fold(0, u64::saturating_add);
        let sums = counts(self.used.iter().map(|database| database.counts).sum());
        lines.push(format!("dstore_all_databases:bytes={bytes},{sums}"));
        lines
    }
}
