//! The requests that only an unsplit cluster answers, and its backup. This file goes with level 20.
//!
//! A node takes a snapshot of its only range. That must have every acknowledged write, so the leader is asked for its newest timestamp first.

use std::time::Instant;

use anyhow::bail;
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::{Client, RETRY_INTERVAL, has_error_code};
use dstore_storage::RangeId;

use crate::connection::{NODE_CATCH_UP_TIMEOUT, parse_u64_array_reply, parse_u64_reply};
use crate::download::BackupDownload;
use crate::log_source::{ArchivedLogEnd, call_backup_subcommand};
use crate::manifest::{FORMAT_SINGLE_RANGE, RangeBackup};
use crate::point::RestorePoint;
use crate::spool::LastSpooledPositions;
use crate::take::BackupSession;

/// The error code with which a cluster of several ranges rejects the `KV.BACKUP` subcommands meant for an unsplit cluster.
pub(crate) const SHARDED_ERROR_CODE: &str = "SHARDED";

impl BackupSession<'_> {
    /// Backs up an unsplit cluster, and returns the backup's format with the result. None for any other cluster.
    pub(crate) fn back_up_if_unsplit(
        &mut self,
        node: (&str, &mut Client),
        cluster_id: &str,
        download: &BackupDownload<'_>,
    ) -> Option<(u32, anyhow::Result<Vec<RangeBackup>>)> {
        match self.back_up_single_range(node, cluster_id, download) {
            Err(error) if has_error_code(&error, SHARDED_ERROR_CODE) => None,
            taken => Some((FORMAT_SINGLE_RANGE, taken.map(|range| vec![range]))),
        }
    }

    fn back_up_single_range(
        &mut self,
        (node, client): (&str, &mut Client),
        cluster_id: &str,
        download: &BackupDownload<'_>,
    ) -> anyhow::Result<RangeBackup> {
        let [(range, start)] = &fetch_range_start_keys(client)?[..] else { bail!("it does not name one range") };
        let position @ [index, term, _] = begin_snapshot(client, *range)?;
        self.retain_log_after(&RestorePoint::of_single_range(range.0, index, term));
        self.begin_spool(
            node,
            cluster_id,
            LastSpooledPositions::SingleRange(ArchivedLogEnd { range: range.0, index, term }),
        );
        download.download_range_snapshot(client, (*range, start), position, || {
            self.progressed = Instant::now();
            self.report_progress(node, download)
        })
    }
}

/// The ranges of a cluster, each with its first key.
pub(crate) fn fetch_range_start_keys(client: &mut Client) -> anyhow::Result<Vec<(RangeId, Bytes)>> {
    let Reply::Array(ranges) = client.call(&["KV.BACKUP", "RANGES"])? else { bail!("the ranges are no list") };
    let range = |range: Reply| match range {
        Reply::Array(parts) => match &parts[..] {
            [id, Reply::Bulk(start)] => Ok((RangeId(parse_u64_reply(id)?), start.clone())),
            other => bail!("a range is described by {other:?}"),
        },
        other => bail!("a range is described by {other:?}"),
    };
    ranges.into_iter().map(range).collect()
}

/// Asks the node to take a snapshot of `range` that includes every acknowledged write. Returns the snapshot's log index, term and
/// timestamp.
pub(crate) fn begin_snapshot(client: &mut Client, range: RangeId) -> anyhow::Result<[u64; 3]> {
    let newest = client.call_text(&["KV.STAMP"])?;
    let until = Instant::now() + NODE_CATCH_UP_TIMEOUT;
    loop {
        match client.call(&["KV.BACKUP", "BEGIN", &range.0.to_string(), &newest]) {
            Ok(reply) => return parse_u64_array_reply(reply),
            Err(error) if has_error_code(&error, "TRYAGAIN") && Instant::now() < until => {
                std::thread::sleep(RETRY_INTERVAL);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Fails with `DIVERGED` if the only range of a cluster has gone through disaster recovery since `term`. A node of an
/// older release rejects the check with `ERR`. That counts as success, because a cluster with such a node cannot have been recovered.
pub(crate) fn check_no_recovery_since_term(client: &mut Client, range: u64, term: u64) -> anyhow::Result<()> {
    match call_backup_subcommand(client, "LOG", &[range, u64::MAX, term]) {
        Err(error) if !has_error_code(&error, "ERR") => Err(error),
        _ => Ok(()),
    }
}
