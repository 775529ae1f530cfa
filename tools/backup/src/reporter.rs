//! [`BackupStatusReporter`] tells the cluster which backup and how much of the log archive are durably stored. The cluster shows this in
//! its metrics and console.
//!
//! Each report has its own thread and connection, so an unresponsive cluster never delays the archiver.

use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use dstore_resp::Reply;
use dstore_resp_client::{RETRY_INTERVAL, Target, has_error_code};

use crate::connection::{dial, is_permanent_error};
use crate::gaps::Gaps;
use crate::log_source::call_backup_subcommand;
use crate::manifest::Manifest;
use crate::take::SourceCluster;

/// The interval at which the archiver reports its progress to the cluster. Each report adds one small entry to the Raft log.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// How long to retry sending the backup status to the cluster. The time is long enough for a leader election.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// A status report to the cluster lists at most this many of the log archive's newest gaps, and only counts the others. Nodes do not accept
/// a longer list.
const REPORTED_GAPS_MAX: usize = 100;

/// Tells the cluster which backup and how much of the archive are durably stored.
pub struct BackupStatusReporter<'a> {
    cluster: &'a SourceCluster<'a>,
    backup: &'a Manifest,
    /// The periods missing from the log archive, or `None` if they are unknown. With `None`, the cluster keeps the list that it was last
    /// sent.
    gaps: Option<&'a Gaps>,
    /// When the last status report to the cluster began, and the channel that receives its result.
    last: Option<(Instant, Receiver<anyhow::Result<()>>)>,
}

impl<'a> BackupStatusReporter<'a> {
    /// Creates a reporter that tells the cluster about `backup`. The backup's manifest must already be stored.
    pub fn new(
        cluster: &'a SourceCluster<'a>,
        backup: &'a Manifest,
        gaps: Option<&'a Gaps>,
    ) -> BackupStatusReporter<'a> {
        BackupStatusReporter { cluster, backup, gaps, last: None }
    }

    /// Reports a finished backup to the cluster, without any progress of the log archive. Waits for a few seconds at
    /// most.
    ///
    /// # Errors
    ///
    /// The cluster has not confirmed the report. It is no error if the cluster's release is too old to accept reports.
    pub fn report_backup(&self) -> anyhow::Result<()> {
        self.spawn_report(None).recv_timeout(2 * REPORT_TIMEOUT).unwrap_or_else(|_| Err(anyhow!("no node answers")))
    }

    /// Starts reporting the archive's progress to the cluster in the background, if a report is due. A failed report is ignored; the
    /// cluster then shows the archive as older than it is.
    pub(crate) fn report_archive_if_due(&mut self, archive_ms: u64) {
        let is_due = self.last.as_ref().is_none_or(|(began, result)| {
            began.elapsed() >= REPORT_INTERVAL && !matches!(result.try_recv(), Err(TryRecvError::Empty))
        });
        if is_due {
            self.last = Some((Instant::now(), self.spawn_report(Some(archive_ms))));
        }
    }

    fn spawn_report(&self, archive_ms: Option<u64>) -> Receiver<anyhow::Result<()>> {
        let (mut target, id) = (self.cluster.target.clone(), self.backup.cluster_id().to_owned());
        target.addresses.extend(self.cluster.seen.borrow().iter().cloned());
        let backup_ms = self.backup.snapshot_time_ms();
        let mut numbers = vec![backup_ms, archive_ms.map_or(0, |ms| ms.max(backup_ms))];
        if let Some(Gaps { checked_ms, permanent, .. }) = self.gaps {
            numbers.extend([*checked_ms, permanent.len() as u64]);
            let named = &permanent[permanent.len().saturating_sub(REPORTED_GAPS_MAX)..];
            numbers.extend(named.iter().flat_map(|gap| [gap.period.from_ms, gap.period.to_ms]));
        }
        let (sender, result) = channel();
        std::thread::spawn(move || sender.send(send_report(&target, &id, &numbers)));
        result
    }
}

/// Sends the backup status to one node after another, until a node confirms it or an error is permanent. Gives up after `REPORT_TIMEOUT`,
/// but not before trying every node.
fn send_report(target: &Target, cluster_id: &str, numbers: &[u64]) -> anyhow::Result<()> {
    let (began, mut result) = (Instant::now(), Ok(()));
    while began.elapsed() < REPORT_TIMEOUT {
        for address in &target.addresses {
            result = send_report_to_node(target, address, cluster_id, numbers);
            if result.as_ref().err().is_none_or(is_permanent_error) {
                return result;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
    result
}

fn send_report_to_node(target: &Target, address: &str, cluster_id: &str, numbers: &[u64]) -> anyhow::Result<()> {
    let mut client = dial(target, address)?;
    ensure!(client.call_text(&["INFO", "all"])?.contains(cluster_id), "{address} belongs to another cluster");
    // An array reply means that Raft has not committed the backup status yet, so ask again.
    for _ in 0..3 {
        match call_backup_subcommand(&mut client, "STORED", numbers) {
            Ok(Reply::Array(_)) => std::thread::sleep(RETRY_INTERVAL / 5),
            Err(error) if has_error_code(&error, "ERR") => return Ok(()),
            reply => return reply.map(drop),
        }
    }
    Err(anyhow!("the system range has not committed the report"))
}
