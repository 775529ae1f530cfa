//! The part of the backups in the verdict. They degrade it, but hide no problem of a node, and hold up no start or rolling restart.

use std::time::Duration;

use super::{ClusterStatus, HealthVerdict};

/// How long a wait for the cluster also waits for its backups. It covers the lease passing to another node, and that node's first report.
pub(super) const BACKUPS_TIMEOUT: Duration = Duration::from_secs(30);

impl ClusterStatus {
    /// Whether all nodes and replicas are well, so that one node may be stopped.
    pub fn is_healthy_apart_from_backups(&self) -> bool {
        self.verdict == HealthVerdict::Healthy || self.lacks_only_backups
    }

    /// Whether a wait for the cluster is over after the time `waited`.
    pub fn is_ready_after(&self, waited: Duration) -> bool {
        self.verdict == HealthVerdict::Healthy || (self.lacks_only_backups && waited >= BACKUPS_TIMEOUT)
    }

    /// Why the backups to `backup_to` offer no whole way back. None if they do, or if the nodes keep none.
    pub fn backup_problem(&self) -> Option<String> {
        self.backups.as_ref()?.problem()
    }

    /// Lowers a healthy verdict if the backups have a problem.
    pub(super) fn judge_backups(&mut self) {
        if self.verdict == HealthVerdict::Healthy {
            self.degrade_if(self.backup_problem());
            self.lacks_only_backups = self.verdict != HealthVerdict::Healthy;
        }
    }
}
