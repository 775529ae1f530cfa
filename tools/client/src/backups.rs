//! [`BackupSummary`]: how far back a cluster can go, from the nodes' `INFO persistence`.

use std::collections::BTreeMap;

use dstore_storage::date::time;
use serde::Serialize;

/// A running archiver reports the archive's end twice in this time.
const UNWATCHED_AFTER_MS: u64 = 60_000;
/// A reported time is in the future if it is this far ahead of a node's date. The clocks of nodes and tools differ a little.
const FUTURE_AFTER_MS: u64 = 60_000;

/// An archiver's report begins with this if old files could not be removed, and nothing is missing.
pub const LEFTOVERS_PREFIX: &str = "only the removal of old files: ";

/// What one node knows of backups, or what all know together. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct BackupSummary {
    /// Where the nodes store backups by themselves.
    pub backup_to: Option<String>,
    /// The state of the newest complete backup.
    pub last_backup_ms: Option<u64>,
    /// The time until which all writes are archived.
    pub archived_until_ms: Option<u64>,
    /// The archives that the cluster knows.
    pub archives: Vec<ArchiveSummary>,
    /// For how long the nodes can keep their logs if no archive advances, at the present rate of writes. The first node to run out counts.
    pub log_left_s: Option<u64>,
    /// Whether a node keeps log entries only because an archive lacks them.
    pub is_log_kept: bool,
}

/// One place with backups and an archive.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ArchiveSummary {
    /// The place.
    pub target: String,
    /// The id of the node that archives; none for `dstore backup --follow`, or while no node does.
    pub node: Option<String>,
    /// The earliest restorable time, if an archiver has lately read it from the place.
    pub earliest_ms: Option<u64>,
    /// The archiver's current failure.
    pub failure: Option<String>,
    /// Set if the nodes keep their logs for it, but no archiver has been heard since about this time.
    pub silent_since_ms: Option<u64>,
    /// The nodes that no longer keep their logs for it.
    pub given_up: Vec<GivenUp>,
}

/// A node that no longer keeps its log for an archive.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct GivenUp {
    /// The node's id.
    pub node: String,
    /// The archive may lack the writes from this time on.
    pub since_ms: u64,
    /// The node's reason.
    pub reason: String,
}

impl BackupSummary {
    /// Reads the fields of a node's INFO. None for an older release, which does not tell.
    pub fn parse(fields: &BTreeMap<&str, &str>) -> Option<BackupSummary> {
        fields.get("dstore_backup_to")?;
        let text = |name: &str| fields.get(name).filter(|text| !text.is_empty()).map(|text| (*text).to_owned());
        let number = |name: &str| fields.get(name)?.parse::<u64>().ok();
        let positive = |name: &str| number(name).filter(|number| *number > 0);
        let archive = |at: usize| {
            let name = |field: &str| format!("dstore_archive{at}_{field}");
            let given_up = number(&name("given_up_since_ms")).map(|since_ms| GivenUp {
                node: text("dstore_node_id").unwrap_or_default(),
                since_ms,
                reason: text(&name("given_up_reason")).unwrap_or_default(),
            });
            Some(ArchiveSummary {
                target: text(&name("target"))?,
                node: text(&name("node")),
                earliest_ms: positive(&name("earliest_ms")),
                failure: text(&name("failure")),
                silent_since_ms: positive(&name("silent_since_ms")),
                given_up: Vec::from_iter(given_up),
            })
        };
        let mut summary = BackupSummary {
            backup_to: text("dstore_backup_to"),
            last_backup_ms: positive("dstore_backup_last_ms"),
            archived_until_ms: positive("dstore_archive_until_ms"),
            archives: (0..).map_while(archive).collect(),
            log_left_s: number("dstore_archive_log_left_seconds"),
            is_log_kept: positive("dstore_archive_log_entries").is_some(),
        };
        if let Some(now_us) = number("server_time_usec") {
            summary.forget_unwatched(now_us / 1000);
        }
        Some(summary)
    }

    /// Clears the earliest time of each archive that no archiver reads any more. The cluster keeps the last report, but the files may be
    /// gone. Also clears a time in the future, which a wrong date has left, and to which no undo goes back.
    pub fn forget_unwatched(&mut self, now_ms: u64) {
        let is_idle = now_ms.saturating_sub(self.archived_until_ms.unwrap_or(0)) > UNWATCHED_AFTER_MS;
        for archive in &mut self.archives {
            let is_unwatched = archive.node.is_none() && (is_idle || archive.silent_since_ms.is_some());
            let is_future = archive.earliest_ms.is_some_and(|ms| ms > now_ms.saturating_add(FUTURE_AFTER_MS));
            if is_future && archive.failure.is_none() {
                archive.failure =
                    Some("the backups there have a date in the future: give the backups a new place".to_owned());
            }
            if is_unwatched || is_future {
                archive.earliest_ms = None;
            }
        }
    }

    /// Why the backups that the nodes are set up to keep offer no whole way back. None if they do, or if the nodes keep none.
    pub fn problem(&self) -> Option<String> {
        let target = self.backup_to.as_ref()?;
        let own = self.archives.iter().find(|archive| archive.target == *target);
        if own.and_then(|own| own.failure.as_ref()).is_some_and(|failure| !failure.starts_with(LEFTOVERS_PREFIX)) {
            return Some(format!("the backups to {target} fail"));
        }
        own.and_then(|own| own.earliest_ms).is_none().then(|| format!("no backup has lately been seen in {target}"))
    }

    /// Combines what the nodes know. The one with the latest times describes the archives: another may be cut off.
    pub fn combine<'a>(nodes: impl Iterator<Item = &'a BackupSummary> + Clone) -> Option<BackupSummary> {
        let newest =
            nodes.clone().max_by_key(|node| (node.archived_until_ms, node.last_backup_ms, node.archives.len()));
        let mut all = newest?.clone();
        for archive in &mut all.archives {
            let same = nodes.clone().flat_map(|node| &node.archives).filter(|other| other.target == archive.target);
            archive.given_up = same.flat_map(|other| other.given_up.clone()).collect();
        }
        all.backup_to = all.backup_to.or_else(|| nodes.clone().find_map(|node| node.backup_to.clone()));
        all.log_left_s = nodes.clone().filter_map(|node| node.log_left_s).min();
        all.is_log_kept = nodes.clone().any(|node| node.is_log_kept);
        Some(all)
    }

    /// A paragraph for `dstore cluster status`.
    pub fn format_report(&self) -> String {
        let mut lines = Vec::new();
        let is_own = |archive: &ArchiveSummary| Some(&archive.target) == self.backup_to.as_ref();
        if let Some(target) = self.backup_to.as_ref().filter(|_| !self.archives.iter().any(is_own)) {
            lines.push(format!("backups to {target}: no node runs them yet"));
        }
        for archive in &self.archives {
            archive.describe(is_own(archive), &mut lines);
        }
        match (self.last_backup_ms, self.archived_until_ms) {
            (None, _) if lines.is_empty() => lines.push(
                "no backup: a mistake cannot be undone. Start the nodes with --backup-to and a directory or a bucket"
                    .to_owned(),
            ),
            (None, _) => lines.push("no backup is complete yet".to_owned()),
            (Some(backup_ms), None) => {
                lines.push(format!("last backup: {} UTC; later writes are not archived", time(backup_ms)))
            }
            (Some(backup_ms), Some(until_ms)) => {
                lines.push(format!("last backup: {} UTC; archived until {} UTC", time(backup_ms), time(until_ms)));
            }
        }
        let is_behind = self.is_log_kept || self.archives.iter().any(|archive| archive.failure.is_some());
        if let Some(left_s) = self.log_left_s.filter(|_| is_behind) {
            let left = if left_s < 120 { format!("{left_s} s") } else { format!("{} min", left_s / 60) };
            lines.push(format!(
                "the nodes can keep their logs for the archive for another {left}, at this rate of writes"
            ));
        }
        format!("\n{}\n", lines.join("\n"))
    }
}

impl ArchiveSummary {
    fn describe(&self, is_own: bool, lines: &mut Vec<String>) {
        let runner = match &self.node {
            Some(node) => format!("node {node} runs them"),
            None if is_own => "no node runs them".to_owned(),
            None => "not the nodes' backup_to".to_owned(),
        };
        let reach = self.earliest_ms.map(|ms| format!("; the cluster can go back to {} UTC", time(ms)));
        let reach = reach.as_deref().unwrap_or("; no backup has lately been seen there");
        lines.push(format!("backups to {}: {runner}{reach}", self.target));
        lines.extend(self.silent_since_ms.map(|ms| {
            format!(
                "  nothing has archived there since about {} UTC; KV.BACKUP KEEP with this place releases the logs",
                time(ms)
            )
        }));
        lines.extend(self.failure.as_ref().map(|failure| format!("  they fail: {failure}")));
        lines.extend(self.given_up.iter().map(|GivenUp { node, since_ms, reason }| {
            format!(
                "  the writes since {} UTC may be missing: node {node} no longer keeps its log, since {reason}",
                time(*since_ms)
            )
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(nodes: &[&str]) -> Option<String> {
        let parse = |text: &&str| BackupSummary::parse(&text.lines().filter_map(|line| line.split_once(':')).collect());
        BackupSummary::combine(Vec::from_iter(nodes.iter().filter_map(parse)).iter()).map(|all| all.format_report())
    }

    #[test]
    fn a_cluster_without_backups_is_told_how_to_get_them() {
        assert_eq!(report(&["dstore_node_id:1"]), None, "an older release does not tell");
        assert!(report(&["dstore_backup_to:\ndstore_backup_last_ms:0"]).unwrap().contains("--backup-to"));
        let waiting = "\nbackups to /b: no node runs them yet\nno backup is complete yet\n";
        assert_eq!(report(&["dstore_backup_to:/b", "dstore_backup_to:"]).unwrap(), waiting);
    }

    #[test]
    fn a_way_back_is_promised_only_while_an_archiver_reads_the_place() {
        let promises = |node: &str, now_s: u64| {
            let info = format!(
                "dstore_backup_to:\ndstore_archive0_target:/b\ndstore_archive0_earliest_ms:1\ndstore_archive_until_ms:1000\n\
                 dstore_archive0_node:{node}\nserver_time_usec:{now_s}000000"
            );
            report(&[&info]).unwrap().contains("can go back")
        };
        assert_eq!([promises("", 30), promises("", 62), promises("1", 62)], [true, false, true]);
    }

    #[test]
    fn backups_that_fail_or_are_not_seen_or_lie_in_the_future_are_a_problem() {
        let problem = |fields: &str| {
            let info = format!(
                "dstore_backup_to:/b\ndstore_archive0_target:/b\ndstore_archive0_node:1\ndstore_archive0_earliest_ms:1\n\
                 server_time_usec:5000000\n{fields}"
            );
            let summary =
                BackupSummary::parse(&info.lines().filter_map(|line| line.split_once(':')).collect()).unwrap();
            (summary.problem().is_some(), summary.format_report().contains("can go back"))
        };
        assert_eq!(problem(""), (false, true));
        assert_eq!(problem("dstore_archive0_failure:the place has lost files"), (true, true));
        assert_eq!(problem(&format!("dstore_archive0_failure:{LEFTOVERS_PREFIX}3 stay")), (false, true));
        assert_eq!(problem("dstore_archive0_earliest_ms:0"), (true, false));
        assert_eq!(problem("dstore_archive0_earliest_ms:99000000"), (true, false));
        assert_eq!(problem("dstore_archive0_node:\ndstore_archive0_silent_since_ms:1"), (true, false));
        assert_eq!(problem("dstore_backup_to:/new"), (true, true));
        assert_eq!(problem("dstore_backup_to:\ndstore_archive0_earliest_ms:0"), (false, false));
    }

    #[test]
    fn the_newest_node_describes_the_archive_and_each_node_its_log() {
        let common = "dstore_backup_to:s3://b/x\ndstore_backup_last_ms:2000\ndstore_archive0_target:s3://b/x\n";
        let newest = format!(
            "{common}dstore_archive_until_ms:4000\ndstore_archive0_node:1\ndstore_archive0_earliest_ms:1000\n\
             dstore_archive0_failure:503: away\ndstore_archive_log_left_seconds:600"
        );
        let older = format!(
            "{common}dstore_node_id:2\ndstore_archive_until_ms:3000\ndstore_archive0_given_up_since_ms:3000\n\
             dstore_archive0_given_up_reason:it is full\ndstore_archive_log_left_seconds:300"
        );
        let [first, second, third, fourth] = [1000, 2000, 3000, 4000].map(time);
        let expected = format!(
            "\nbackups to s3://b/x: node 1 runs them; the cluster can go back to {first} UTC\n  they fail: 503: away\n  \
             the writes since {third} UTC may be missing: node 2 no longer keeps its log, since it is full\n\
             last backup: {second} UTC; archived until {fourth} UTC\n\
             the nodes can keep their logs for the archive for another 5 min, at this rate of writes\n"
        );
        assert_eq!(report(&[&newest, &older]).unwrap(), expected);
    }
}
