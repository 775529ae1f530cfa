//! [`TargetCapabilities`]: finds out whether the target can take an export, and what it can hold.

use anyhow::ensure;
use dstore_resp_client::{Connection, info_field};
use dstore_transfer::target::ValueSupport;

use super::writes::try_write;

/// What a target can hold.
#[derive(Clone)]
pub(super) struct TargetCapabilities {
    pub(super) is_dstore: bool,
    /// How many databases the target has, up to the number that the export may need.
    pub(super) databases: u64,
    pub(super) has_search: bool,
    pub(super) values: ValueSupport,
}

impl TargetCapabilities {
    /// Tests the target without changing it. Fails if it can take no data.
    pub(super) fn probe(target: &mut Connection, databases_max: u64) -> anyhow::Result<TargetCapabilities> {
        let info = target.info("default")?;
        ensure!(
            info_field(&info, "cluster_enabled") != Some("1"),
            "the target is a node of a Redis Cluster, which holds only some of the keys. Export into a single server, and move its \
             keys on with redis-cli --cluster import"
        );
        let is_dstore = info_field(&info, "dstore_version").is_some();
        ensure!(is_dstore || info_field(&info, "role") != Some("slave"), "the target is a replica: name its primary");
        if is_dstore {
            check_no_eviction(target)?;
        }
        Ok(TargetCapabilities {
            is_dstore,
            values: ValueSupport::probe(target, is_dstore, try_write)?,
            databases: target.count_databases(1)?.min(databases_max),
            has_search: target.call_if_supported(&["FT._LIST"])?.is_some(),
        })
    }
}

/// Fails if a DSTORE may evict keys. It evicts in the background and its counters lag, so a key could vanish unnoticed after its comparison.
pub(super) fn check_no_eviction(dstore: &mut Connection) -> anyhow::Result<()> {
    ensure!(
        !dstore.has_eviction_enabled()?,
        "the target may evict keys: set its maxmemory-policy, and those in maxmemory-db, to noeviction until the export has ended"
    );
    Ok(())
}
