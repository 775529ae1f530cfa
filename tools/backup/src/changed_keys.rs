//! [`ChangedKeysReader`]: reads from the Raft logs which keys have changed, for a live export.
//!
//! The reader follows the logs as the archiver does, through splits and merges, but keeps only the names of keys. A transaction across
//! ranges shows when it finishes, and a restore point includes no transaction that is still prepared.

mod level_20;
mod receipts;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use dstore_range::{Entry, TERMS_SKIPPED_ON_RECOVERY};
use dstore_resp_client::{Client, Target, has_error_code};
use dstore_storage::layout::library::{self, Table, catalog};
use dstore_storage::layout::{key, local};
use dstore_storage::snapshot::Records;
use dstore_storage::{RangeId, WriteOp};
use dstore_transfer::changes::{Cause, ChangeLog, ChangeSink, LoggedChange, StoredReceipts};

use self::receipts::as_receipt;
use crate::connection::{dial, error_with_code};
use crate::log_source::{
    ArchivedLogEnd, LOG_DIVERGED_ERROR_CODE, LOG_GONE_ERROR_CODE, fetch_commit_position, fetch_log_entries,
};
use crate::point::{LastLogIndexByRange, advance_log_indexes, range_absorbed_by};
use crate::take::request_restore_point;

/// How long to wait for a node to apply the wanted entries, before another node is asked.
const NODE_LAG_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads a cluster's logs through one node, and takes the next node after an error.
pub struct ChangedKeysReader {
    nodes: Nodes,
    client: Option<Client>,
    /// How often in a row a node lacked the wanted entries.
    misses: usize,
    /// How far the logs are read. None before the first read, and after the logs were lost.
    logs: Option<LogPositions>,
    /// Why the logs were lost, until that is reported.
    loss: Option<&'static str>,
    /// Whether the receipts of KV.ONCE in the logs are passed on.
    includes_receipts: bool,
}

/// The nodes of a cluster, which are used in turn.
#[derive(Clone)]
struct Nodes {
    target: Target,
    cluster_id: String,
    /// The number of failed reads. It chooses the node.
    failures: usize,
}

impl Nodes {
    fn connect(&self) -> anyhow::Result<Client> {
        let addresses = &self.target.addresses;
        let address =
            &addresses[self.failures.checked_rem(addresses.len()).context("no address of a node is given")?];
        let mut client = dial(&self.target, address).with_context(|| format!("the node {address}"))?;
        let info = client.call_text(&["INFO", "raft"])?;
        let id = info.lines().find_map(|line| line.trim_end().strip_prefix("raft_cluster:"));
        ensure!(id == Some(self.cluster_id.as_str()), "the node {address} belongs to another cluster");
        Ok(client)
    }
}

/// The last entry that was read of each range.
#[derive(Default)]
struct LogPositions {
    indexes: LastLogIndexByRange,
    /// The terms of these entries, as far as they are known.
    terms: BTreeMap<u64, u64>,
    /// The last timestamp that was read, as long as the cluster is unsplit.
    single_range_stamp: Option<u64>,
    /// Whether the reading has begun below feature level 21, where no entry marks the sweep's operations.
    may_lack_marks: bool,
}

impl ChangedKeysReader {
    /// A reader that begins at its first read. It uses only nodes whose `INFO` has this id of a cluster.
    pub fn new(target: Target, cluster_id: String) -> ChangedKeysReader {
        ChangedKeysReader {
            nodes: Nodes { target, cluster_id, failures: 0 },
            client: None,
            misses: 0,
            logs: None,
            loss: None,
            includes_receipts: false,
        }
    }

    fn read_through_one_node(&mut self, sink: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        let is_new = self.client.is_none();
        let mut client = self.client.take().map_or_else(|| self.nodes.connect(), Ok)?;
        let mut pass_on = |change: LoggedChange| {
            if self.includes_receipts || !matches!(change, LoggedChange::Receipt(_)) {
                sink(change);
            }
        };
        match &mut self.logs {
            Some(logs) => logs.read_to_end(&mut client, is_new, &mut pass_on)?,
            None => self.logs = Some(LogPositions::at_end(&mut client)?),
        }
        // The loss is reported only now, so that the copy which it causes begins after the new position.
        if let Some(why) = self.loss.take() {
            sink(LoggedChange::Unknown { why });
        }
        self.client = Some(client);
        Ok(())
    }
}

impl ChangeLog for ChangedKeysReader {
    fn name(&self) -> &'static str {
        "the cluster's log"
    }

    fn include_receipts(&mut self) -> Option<Box<dyn StoredReceipts>> {
        self.includes_receipts = true;
        Some(Box::new(self.nodes.clone()))
    }

    fn read_changes(&mut self, sink: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        let Err(error) = self.read_through_one_node(sink) else {
            self.misses = 0;
            return Ok(());
        };
        self.nodes.failures += 1;
        // A node that has installed a snapshot lacks entries that the others may have.
        self.misses += usize::from(has_error_code(&error, LOG_GONE_ERROR_CODE));
        if has_error_code(&error, LOG_DIVERGED_ERROR_CODE) {
            self.loss = Some("the cluster was recovered, and may have lost writes");
        } else if self.misses >= self.nodes.target.addresses.len() {
            self.loss = Some("the nodes no longer have the log that names the changed keys");
        }
        if self.loss.is_some() {
            self.logs = None;
        }
        Err(error)
    }
}

impl LogPositions {
    /// The positions behind all writes that were acknowledged so far.
    fn at_end(client: &mut Client) -> anyhow::Result<LogPositions> {
        let may_lack_marks = level_20::lacks_sweep_marks(client)?;
        let positions = match LogPositions::at_end_of_only_log(client)? {
            Some(positions) => positions,
            None => LogPositions { indexes: request_restore_point(client)?.0.indexes, ..LogPositions::default() },
        };
        Ok(LogPositions { may_lack_marks, ..positions })
    }

    fn end_of(&self, range: u64) -> Option<ArchivedLogEnd> {
        let term = self.terms.get(&range).copied().unwrap_or(0);
        Some(ArchivedLogEnd { range, index: *self.indexes.get(&range)?, term })
    }

    /// Reads all entries that were committed before the call. `after_failure` also checks that no recovery has shortened an idle log.
    fn read_to_end(
        &mut self,
        client: &mut Client,
        after_failure: bool,
        sink: &mut ChangeSink<'_>,
    ) -> anyhow::Result<()> {
        if self.read_only_log(client, sink)? {
            return Ok(());
        }
        let goals = request_restore_point(client)?.0.indexes;
        for (&range, &goal) in &goals {
            if let Some(end) = self.end_of(range).filter(|end| goal < end.index || (after_failure && goal == end.index))
            {
                fetch_commit_position(client, end)?;
            }
        }
        let next = |reached: &LastLogIndexByRange| {
            goals.iter().find(|(range, goal)| reached.get(range).is_some_and(|last| last < goal))
        };
        while let Some((&range, &goal)) = next(&self.indexes) {
            self.read_range(client, (range, goal), &mut BTreeSet::new(), sink)?;
        }
        let has_same_ranges = self.indexes.keys().eq(goals.keys());
        ensure!(
            has_same_ranges,
            error_with_code(LOG_GONE_ERROR_CODE, "its logs do not lead to the ranges that it has")
        );
        Ok(())
    }

    /// Reads a range's log up to the index `goal`, and the rest of the log of each range that it absorbs. `waiting` holds the ranges whose
    /// reading waits for this one.
    fn read_range(
        &mut self,
        client: &mut Client,
        (range, goal): (u64, u64),
        waiting: &mut BTreeSet<u64>,
        sink: &mut ChangeSink<'_>,
    ) -> anyhow::Result<()> {
        ensure!(waiting.insert(range), "its logs say that range {range} absorbs itself");
        while let Some(end) = self.end_of(range).filter(|end| end.index < goal) {
            let (term, entries) = fetch_log_entries(client, "ENTRIES", end, NODE_LAG_TIMEOUT)?;
            ensure!(!entries.is_empty(), "it sent no entry of range {range}");
            ensure!(
                end.term == 0 || term.saturating_sub(end.term) < TERMS_SKIPPED_ON_RECOVERY / 2,
                error_with_code(LOG_DIVERGED_ERROR_CODE, format!("range {range} was recovered"))
            );
            for record in decode_entries(&entries)?.take(usize::try_from(goal - end.index).unwrap_or(usize::MAX)) {
                let (index, entry) = record?;
                if let Some(right) = entry.as_ref().and_then(range_absorbed_by) {
                    self.read_range(client, right, waiting, sink)?;
                    self.terms.remove(&right.0);
                }
                self.advance((range, index), entry.as_ref(), sink)?;
                self.terms.insert(range, term);
            }
        }
        waiting.remove(&range);
        Ok(())
    }

    fn advance(&mut self, at: (u64, u64), entry: Option<&Entry>, sink: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        advance_log_indexes(&mut self.indexes, at, entry).map_err(|why| anyhow!("in its logs, {why}"))?;
        let Some(Entry { ops, stamp, .. }) = entry else { return Ok(()) };
        let range = RangeId(at.0);
        match sweep_mark(range, ops) {
            [] if self.may_lack_marks => report_changes(ops, level_20::infer_causes(range, stamp.as_u64(), ops), sink),
            mark => report_changes(ops, marked_causes(mark, ops), sink),
        }
        Ok(())
    }
}

/// The index and the content of each entry in a reply. An election leaves an entry without content.
fn decode_entries(entries: &Bytes) -> anyhow::Result<impl Iterator<Item = anyhow::Result<(u64, Option<Entry>)>>> {
    Ok(Records::parse(entries).map_err(anyhow::Error::msg)?.map(move |(index, payload)| {
        let entry = (!payload.is_empty()).then(|| Entry::decode(&entries.slice_ref(payload))).transpose()?;
        Ok((u64::from_be_bytes(index.try_into()?), entry))
    }))
}

/// Passes on what an entry's operations change. A change of any record of a key counts, because consumer groups and the expiry times of
/// fields change without the key's version.
///
/// `causes` has the cause of each operation, or none if it only removes garbage.
fn report_changes(ops: &[WriteOp], causes: impl IntoIterator<Item = Option<Cause>>, sink: &mut ChangeSink<'_>) {
    let (libraries, mut previous) = (library::key(Table::Libraries, b""), None);
    for (op, cause) in ops.iter().zip(causes) {
        match op {
            WriteOp::DeleteRange { start, end } if key::is_users(start) => {
                let flushed = key::databases_in(start, end).into_iter().flatten();
                flushed.for_each(|database| sink(LoggedChange::Flush { database: database.into() }));
            }
            WriteOp::DeleteRange { .. } => {}
            WriteOp::Put { key, value } if let Some(receipt) = as_receipt(key, value) => sink(receipt),
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => {
                if key.starts_with(&libraries) || catalog::name(key).or(catalog::dictionary_name(key)).is_some() {
                    sink(LoggedChange::Definitions);
                } else if let Ok(head) = key::head(key)
                    && let Some(cause) = cause
                    && previous.replace((head, cause)) != Some((head, cause))
                    && let Ok(user) = key::decode(head)
                {
                    sink(LoggedChange::Key { database: user.db.into(), name: user.key.into(), cause });
                }
            }
        }
    }
}

/// The cause of each operation, by the entry's mark. The sweep's operations on a head are an expiry, and its others only remove garbage.
fn marked_causes(mark: &[u8], ops: &[WriteOp]) -> impl Iterator<Item = Option<Cause>> {
    ops.iter().enumerate().map(move |(position, op)| {
        if !local::is_swept(mark, position) {
            return Some(Cause::Write);
        }
        op.key().is_some_and(|key| key::is_head(key).unwrap_or(false)).then_some(Cause::Expiry)
    })
}

/// The mark of the sweep's operations in an entry; empty if it has none.
fn sweep_mark(range: RangeId, ops: &[WriteOp]) -> &[u8] {
    let mark_key = local::swept_key(range);
    let mark = ops.iter().rev().find_map(|op| match op {
        WriteOp::Put { key, value } if *key == mark_key => Some(&value[..]),
        _ => None,
    });
    mark.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::collection;

    use super::*;

    /// The changes of an entry that deletes these records, the first `swept` of them in a sweep.
    fn changes_of(deleted: impl IntoIterator<Item = Bytes>, swept: usize) -> Vec<LoggedChange> {
        let mut ops = Vec::from_iter(deleted.into_iter().map(|key| WriteOp::Delete { key }));
        let mark = WriteOp::Put { key: local::swept_key(RangeId(1)), value: local::encode_swept(swept).into() };
        if swept > 0 {
            ops.insert(swept, mark);
        }
        let mut changes = Vec::new();
        report_changes(&ops, marked_causes(sweep_mark(RangeId(1), &ops), &ops), &mut |change| changes.push(change));
        changes
    }

    #[test]
    fn the_records_of_a_key_are_one_change() {
        let head = key::encode(2, b"a\0b");
        let keys = [[&head[..], b"\x02member"].concat().into(), head, library::key(Table::Scripts, b"s")];
        assert_eq!(changes_of(keys, 0), [LoggedChange::Key { database: 2, name: "a\0b".into(), cause: Cause::Write }]);
    }

    #[test]
    fn the_sweep_is_no_write_and_hides_none() {
        let head = key::encode(0, b"k");
        let member = |number: u8| collection::record_key(&head, 5, 1, &[number]);
        let change = |cause| LoggedChange::Key { database: 0, name: "k".into(), cause };
        assert_eq!(changes_of((0..9).map(member), 9), []);
        assert_eq!(changes_of((0..10).map(member), 9), [change(Cause::Write)]);
        assert_eq!(changes_of([member(0), head.clone()], 2), [change(Cause::Expiry)]);
        assert_eq!(changes_of([head.clone(), member(0)], 1), [Cause::Expiry, Cause::Write].map(change));
    }
}
