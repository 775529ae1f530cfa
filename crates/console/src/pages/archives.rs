//! How far back the cluster can go, and the state of its archives: their rows and their warnings.

use std::time::Duration;

use dstore_client::backups::{ArchiveSummary, BackupSummary};
use dstore_node::Overview;
use dstore_storage::date::time;
use indicatif::HumanDuration;

use super::ages::Row;
use super::warnings::{Warning, mild, urgent};

/// As for the alert `DstoreArchiveLogRunsOut`. Under heavy writes the log always lasts only minutes, which matters once the archive is behind.
const BEHIND_AFTER_MS: u64 = 90_000;
const LOG_LEFT_S_MIN: u64 = 15 * 60;

const NO_BACKUP: &str = "no backup, so a mistake cannot be undone. Start the nodes with `--backup-to`";

/// What a node has told, as `dstore cluster status` reads it from INFO.
pub(super) fn summary(node: &str, overview: &Overview) -> Option<BackupSummary> {
    let fields = overview.backup_fields.iter().filter_map(|line| line.split_once(':'));
    BackupSummary::parse(&fields.chain([("dstore_node_id", node)]).collect())
}

pub(super) fn rows(backups: &BackupSummary, now_ms: u64) -> Vec<Row> {
    let row = |what: &str, state: String| Row { what: what.to_owned(), state };
    let mut rows = vec![row("Can go back to", reach(backups, now_ms))];
    if let Some(target) = backups.backup_to.as_ref().filter(|_| !backups.archives.iter().any(|it| is_own(it, backups)))
    {
        rows.push(row(&format!("Backups to {target}"), "no node runs them yet".to_owned()));
    }
    for archive in &backups.archives {
        let runner = match &archive.node {
            Some(node) => format!("node {} runs them", short(node)),
            None if is_own(archive, backups) => "no node runs them".to_owned(),
            None => "`dstore backup` runs them".to_owned(),
        };
        let failure = if archive.failure.is_some() { ", and they fail" } else { "" };
        rows.push(row(&format!("Backups to {}", archive.target), runner + failure));
    }
    rows.extend(log_left_s(backups).map(|left_s| {
        row("Log kept for the archive", format!("has room for {} at this rate of writes", period(left_s)))
    }));
    rows
}

fn reach(backups: &BackupSummary, now_ms: u64) -> String {
    let at = |ms: u64| format!("{} UTC, {} ago", time(ms), period(now_ms.saturating_sub(ms) / 1000));
    let mut backups = backups.clone();
    backups.forget_unwatched(now_ms);
    match (backups.archives.iter().filter_map(|archive| archive.earliest_ms).min(), backups.last_backup_ms) {
        (Some(earliest_ms), _) => at(earliest_ms),
        (None, Some(backup_ms)) => {
            format!("unknown, since no backup has lately been seen. The last was of {}", at(backup_ms))
        }
        (None, None) if backups.backup_to.is_none() && backups.archives.is_empty() => NO_BACKUP.to_owned(),
        (None, None) => "no backup is complete yet".to_owned(),
    }
}

pub(super) fn warnings(backups: &BackupSummary, now_ms: u64) -> Vec<Warning> {
    let mut all = Vec::from_iter(backups.archives.iter().flat_map(of_archive));
    if backups.archived_until_ms.is_some_and(|until_ms| now_ms.saturating_sub(until_ms) <= BEHIND_AFTER_MS) {
        return all;
    }
    if let Some(left_s) = log_left_s(backups).filter(|left_s| *left_s < LOG_LEFT_S_MIN) {
        let what = format!("The nodes can keep their logs for the archive for only {}.", period(left_s));
        let advice = "After that the archive may have a gap. Make it work again, or raise `archive_log_bytes_max`.";
        all.push(urgent(what, advice).at_once());
    }
    let is_run = backups.archives.iter().any(|archive| is_own(archive, backups) && archive.node.is_some());
    if let Some(target) = backups.backup_to.as_ref().filter(|_| !is_run) {
        let advice = "Start a node that has this `backup_to`. After an upgrade, backups begin once that is final.";
        all.push(mild(format!("No node runs the backups to {target}."), advice));
    }
    all
}

fn of_archive(ArchiveSummary { target, failure, given_up, .. }: &ArchiveSummary) -> Vec<Warning> {
    let mut all = Vec::new();
    if let Some(failure) = failure {
        let what = format!("Backups to {target} fail: {}.", failure.trim_end_matches('.'));
        all.push(mild(what, "They go on by themselves once the cause is gone.").at_once());
    }
    if let Some(first) = given_up.iter().min_by_key(|it| it.since_ms) {
        let (since, node, reason) = (time(first.since_ms), short(&first.node), &first.reason);
        let what = format!(
            "The archive in {target} may lack the writes since {since} UTC: node {node} no longer keeps its log, since {reason}."
        );
        all.push(urgent(what, "Unless another node has those writes, the gap lasts until the next backup.").at_once());
    }
    all
}

/// The time that the kept log has left, while an archive needs that log.
fn log_left_s(backups: &BackupSummary) -> Option<u64> {
    let is_behind = backups.is_log_kept || backups.archives.iter().any(|archive| archive.failure.is_some());
    backups.log_left_s.filter(|_| is_behind)
}

/// Whether the nodes run an archive by themselves.
fn is_own(archive: &ArchiveSummary, backups: &BackupSummary) -> bool {
    Some(&archive.target) == backups.backup_to.as_ref()
}

fn short(node: &str) -> &str {
    node.get(..4).unwrap_or(node)
}

fn period(seconds: u64) -> HumanDuration {
    HumanDuration(Duration::from_secs(seconds.min(u32::MAX.into())))
}
