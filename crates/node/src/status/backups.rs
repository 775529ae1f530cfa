//! [`BackupStatus`]: how far back the cluster can go, and what this node keeps for archives.

use dstore_storage::Engine;
use dstore_wire::archive::{ArchiveRecord, ArchiveState};
use dstore_wire::dates::BackupTimes;

use crate::cluster::store::Store;
use crate::ranges::Ranges;
use crate::ranges::archive_quota::ArchiveLogUse;
use crate::ranges::archive_retention::GivenUp;

/// An archive counts as silent after this time. Its record is renewed every ten minutes.
const SILENT_AFTER_MS: u64 = 15 * 60_000;

/// The state of the backups. Times are in milliseconds since the Unix epoch, and 0 stands for none.
#[derive(Clone, Debug, Default)]
pub struct BackupStatus {
    /// Where the nodes store backups by themselves.
    pub backup_to: Option<String>,
    /// The state of the newest complete backup.
    pub backup_ms: u64,
    /// The time until which all writes are archived.
    pub archive_ms: u64,
    /// The archives that the cluster knows.
    pub archives: Vec<ArchiveStatus>,
    /// This node's use of its quota; none if no archive has a position.
    pub log: Option<ArchiveLogUse>,
    /// How often this node has given a position up since its start.
    pub given_up_total: u64,
    /// How often since its start it has deleted a kept log, because the range needed a copy here.
    pub urgent_returns_total: u64,
}

/// One archive.
#[derive(Clone, Debug, Default)]
pub struct ArchiveStatus {
    /// Its place.
    pub target: String,
    /// The node that runs it; none for `dstore backup --follow`, or while no node holds the lease.
    pub node: Option<u64>,
    /// The archiver's last report.
    pub state: ArchiveState,
    /// Roughly when its archiver was last heard.
    pub renewed_ms: u64,
    /// The time of the latest BGSAVE.
    pub save_ms: u64,
    /// Whether it has a position, after which the nodes keep their logs.
    pub has_position: bool,
    /// Set while this node does not do so.
    pub given_up: Option<GivenUp>,
}

/// This node's `backup_to`, or else that of another node.
pub(crate) fn backup_to(ranges: &impl Store) -> Option<&str> {
    let leased = ranges.descriptors().archives.values().filter(|record| record.lease.is_some());
    let newest = leased.max_by_key(|record| (record.holder().is_some(), record.renewed_ms));
    ranges.limits().backup_to.as_deref().or(newest.map(|record| &*record.target))
}

impl BackupStatus {
    pub(super) fn of(ranges: &Ranges<impl Engine>, times: &BackupTimes) -> BackupStatus {
        let retention = ranges.archive_retention();
        let archive = |record: &ArchiveRecord| ArchiveStatus {
            target: record.target.clone(),
            node: record.holder(),
            state: record.state.clone().unwrap_or_default(),
            save_ms: record.lease.map_or(0, |lease| lease.save_ms),
            renewed_ms: record.renewed_ms,
            has_position: record.position.is_some(),
            given_up: retention.given_up(&record.target),
        };
        BackupStatus {
            backup_to: backup_to(ranges).map(str::to_owned),
            backup_ms: times.backup_ms,
            archive_ms: times.archive_ms,
            archives: ranges.descriptors().archives.values().map(archive).collect(),
            log: retention.log_use(),
            given_up_total: retention.given_up_total(),
            urgent_returns_total: retention.urgent_returns_total(),
        }
    }

    /// The archive in `backup_to`.
    pub fn own_archive(&self) -> Option<&ArchiveStatus> {
        self.archives.iter().find(|archive| Some(&archive.target) == self.backup_to.as_ref())
    }

    /// The earliest restorable time of any archive.
    pub fn earliest_ms(&self) -> Option<u64> {
        self.archives.iter().map(|archive| archive.state.earliest_ms).filter(|ms| *ms > 0).min()
    }

    /// The lines of `INFO persistence`.
    pub(super) fn lines(&self, now_ms: u64) -> Vec<String> {
        let own = self.own_archive();
        let is_saving = own.is_some_and(|own| own.save_ms > self.backup_ms);
        let has_failed = own.is_some_and(|own| !own.state.failure.is_empty());
        // Without backups, the last save is now: an acknowledged write is on disk.
        let saved_ms = if self.backup_to.is_some() { self.backup_ms } else { now_ms };
        let mut lines = vec![
            format!("rdb_bgsave_in_progress:{}", u8::from(is_saving)),
            format!("rdb_last_bgsave_status:{}", if has_failed { "err" } else { "ok" }),
            format!("rdb_last_save_time:{}", saved_ms / 1000),
            format!("dstore_backup_to:{}", self.backup_to.as_deref().unwrap_or("").replace(char::is_control, " ")),
            format!("dstore_backup_last_ms:{}", self.backup_ms),
            format!("dstore_archive_until_ms:{}", self.archive_ms),
            format!("dstore_archive_log_given_up_total:{}", self.given_up_total),
        ];
        if let Some(log) = self.log {
            lines.push(format!("dstore_archive_log_limit_bytes:{}", log.bytes_max));
            lines.push(format!("dstore_archive_log_entries:{}", log.entries));
            lines.push(format!("dstore_archive_log_limit_entries:{}", log.entries_max));
            lines.extend(log.left_s.map(|seconds| format!("dstore_archive_log_left_seconds:{seconds}")));
        }
        for (number, archive) in self.archives.iter().enumerate() {
            lines.extend(archive.fields(now_ms).into_iter().map(|field| format!("dstore_archive{number}_{field}")));
        }
        lines
    }
}

impl ArchiveStatus {
    /// Each has its own line of INFO, since the texts may contain commas.
    fn fields(&self, now_ms: u64) -> Vec<String> {
        let log = match (self.has_position, self.given_up) {
            (false, _) => "none",
            (true, None) => "kept",
            (true, Some(_)) => "given-up",
        };
        let mut fields = vec![
            format!("target:{}", self.target),
            format!("node:{}", self.node.map(|node| format!("{node:016x}")).unwrap_or_default()),
            format!("earliest_ms:{}", self.state.earliest_ms),
            format!("failure:{}", self.state.failure),
            format!("log:{log}"),
        ];
        if self.has_position && now_ms.saturating_sub(self.renewed_ms) > SILENT_AFTER_MS {
            fields.push(format!("silent_since_ms:{}", self.renewed_ms));
        }
        if let Some(GivenUp { since_ms, why, .. }) = self.given_up {
            fields.extend([format!("given_up_since_ms:{since_ms}"), format!("given_up_reason:{why}")]);
        }
        fields
    }
}
