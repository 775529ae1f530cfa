//! The ages of the last backup and of the archive, its gaps, and the expiry of certificates: their rows and their warnings.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_client::gaps::ArchiveGaps;
use dstore_node::{BackupAges, Overview};
use dstore_storage::date::time;
use indicatif::HumanDuration;
use serde::Serialize;

use super::warnings::{Warning, mild, urgent};

const DAY_S: u64 = 24 * 3600;
/// As for the alerts `DstoreArchiveBehind` and `DstoreBackupOld`.
const ARCHIVE_MINUTES_MAX: u64 = 5;
const BACKUP_HOURS_MAX: u64 = 36;
/// So long before a certificate expires there is a warning, and an urgent one.
const WARN_BEFORE_S: u64 = 30 * DAY_S;
const URGE_BEFORE_S: u64 = 7 * DAY_S;

/// A row of the table.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) what: String,
    pub(super) state: String,
}

/// What the nodes have told.
pub(super) struct Ages {
    /// The lowest ages: a node that is behind knows only older times.
    backups: BackupAges,
    gaps: Option<ArchiveGaps>,
    /// Of each kind of certificate, the one that expires first: its description and its time.
    certificates: Vec<(String, u64)>,
    now_s: u64,
}

impl Ages {
    pub(super) fn of(nodes: &[(String, &Overview)], now_s: u64) -> Ages {
        let lowest = |age: fn(&BackupAges) -> Option<u64>| {
            nodes.iter().filter_map(|(_, it)| age(it.backup_ages.as_ref()?)).min()
        };
        let backups = BackupAges {
            backup_s: lowest(|it| it.backup_s),
            archive_s: lowest(|it| it.archive_s),
            gap_s: lowest(|it| it.gap_s),
            gaps: None,
        };
        let gaps = nodes.iter().filter_map(|(_, overview)| ArchiveGaps::from_overview(overview)).max();
        let mut owners: BTreeMap<&str, BTreeMap<u64, Vec<&str>>> = BTreeMap::new();
        for (name, overview) in nodes {
            for (label, at_s) in overview.certificates.unwrap_or_default().labelled() {
                owners.entry(label).or_default().entry(at_s).or_default().push(name);
            }
        }
        let mut certificates = Vec::new();
        for (label, kind) in [("node", "TLS"), ("chain", "Intermediate"), ("ca", "CA")] {
            if let Some((at_s, names)) = owners.get(label).and_then(BTreeMap::first_key_value) {
                certificates.push((format!("{kind} certificate at {}", names.join(", ")), *at_s));
            }
        }
        Ages { backups, gaps, certificates, now_s }
    }

    pub(super) fn rows(&self) -> Vec<Row> {
        let ages = [("Last backup", self.backups.backup_s), ("End of the archive", self.backups.archive_s)];
        let ago = |age_s: u64| format!("{} ago", HumanDuration(Duration::from_secs(age_s.min(self.now_s))));
        let ages =
            ages.map(|(what, age_s)| Row { what: what.to_owned(), state: age_s.map_or("none known".to_owned(), ago) });
        let certificates =
            self.certificates.iter().map(|(what, at_s)| Row { what: what.clone(), state: self.expiry(*at_s) });
        let gaps = self.gaps.iter().flat_map(ArchiveGaps::format_lines);
        let gaps = gaps.map(|state| Row { what: "Gap in the archive".to_owned(), state });
        ages.into_iter().chain(gaps).chain(certificates).collect()
    }

    /// A cluster without any backup gets none, since it may be a cache.
    pub(super) fn warnings(&self) -> Vec<Warning> {
        let mut all = Vec::new();
        if self.backups.archive_s > Some(ARCHIVE_MINUTES_MAX * 60) {
            let advice = "Later writes can be neither restored nor undone. Look at the log of the node that archives, or at the output of `dstore backup --follow`.";
            all.push(urgent(format!("The archive is more than {ARCHIVE_MINUTES_MAX} minutes behind."), advice));
        }
        if self.backups.gap_s.is_some_and(|age_s| age_s < DAY_S) {
            let advice = "A restore or an undo cannot go back to a moment within the gap; \"Backups and certificates\" has its times. The log of the node that archives, or the output of `dstore backup --follow`, has the cause.";
            all.push(mild("The archive has a gap within the last day.".to_owned(), advice));
        }
        if self.backups.backup_s > Some(BACKUP_HOURS_MAX * 3600) {
            let advice = "Set `backup_to`, or run `dstore backup` every day. A restore must replay all writes since the last one.";
            all.push(mild(format!("The last backup is more than {BACKUP_HOURS_MAX} hours old."), advice));
        }
        for (what, at_s) in self.certificates.iter().filter(|(_, at_s)| *at_s <= self.now_s + WARN_BEFORE_S) {
            let warn = if *at_s <= self.now_s + URGE_BEFORE_S { urgent } else { mild };
            let advice = "Clients cannot connect after that date. Replace the file: the node reads it by itself.";
            all.push(warn(format!("{what} {}.", self.expiry(*at_s)), advice));
        }
        all.into_iter().map(Warning::at_once).collect()
    }

    fn expiry(&self, at_s: u64) -> String {
        let (verb, time) = (if at_s <= self.now_s { "expired" } else { "expires" }, time(at_s.saturating_mul(1000)));
        format!("{verb} on {}", time.split(' ').next().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use dstore_node::CertificateExpiry;

    use super::*;

    fn node(backup_s: u64, archive_s: u64, expiry_day: u64) -> Overview {
        Overview {
            backup_ages: Some(BackupAges {
                backup_s: Some(backup_s),
                archive_s: Some(archive_s),
                ..BackupAges::default()
            }),
            certificates: Some(CertificateExpiry {
                node_s: Some(expiry_day * DAY_S),
                chain_s: None,
                ca_s: Some(365 * DAY_S),
            }),
            ..Overview::default()
        }
    }

    #[test]
    fn the_newest_backup_and_the_first_expiry_count() {
        let (well, stale, old_release) = (node(7200, 20, 100), node(2 * DAY_S, 301, 9), Overview::default());
        let nodes = [("a", &well), ("b", &stale), ("c", &old_release)].map(|(name, it)| (name.to_owned(), it));
        let rows = Ages::of(&nodes, 10 * DAY_S).rows();
        let expected = [
            "Last backup: 2 hours ago",
            "End of the archive: 20 seconds ago",
            "TLS certificate at b: expired on 1970-01-10",
            "CA certificate at a, b: expires on 1971-01-01",
        ];
        assert_eq!(Vec::from_iter(rows.iter().map(|row| format!("{}: {}", row.what, row.state))), expected);
        assert_eq!(
            [0..1, 0..3, 1..3, 2..3].map(|some| Ages::of(&nodes[some], 10 * DAY_S).warnings().len()),
            [0, 1, 3, 0]
        );
    }
}
