//! [`ChangedKeysReader`]: reads from the Raft logs which keys have changed, for a live export.
//!
//! The reader follows the logs as the archiver does, through splits and merges, but keeps only the names of keys. A transaction across
//! ranges shows when it finishes, and a restore point includes no transaction that is still prepared.

mod level_20;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use dstore_range::{Entry, TERMS_SKIPPED_ON_RECOVERY};
use dstore_resp_client::{Client, Target, has_error_code};
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::library::{self, Table, catalog};
use dstore_storage::layout::{Generation, collection, key, local};
use dstore_storage::snapshot::Records;
use dstore_storage::{RangeId, WriteOp};
use dstore_transfer::changes::{ChangeLog, ChangeSink, LoggedChange};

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
    target: Target,
    cluster_id: String,
    client: Option<Client>,
    /// The number of failed reads. It chooses the node.
    failures: usize,
    /// How often in a row a node lacked the wanted entries.
    misses: usize,
    /// How far the logs are read. None before the first read, and after the logs were lost.
    logs: Option<LogPositions>,
    /// Why the logs were lost, until that is reported.
    loss: Option<&'static str>,
}

/// The last entry that was read of each range.
#[derive(Default)]
struct LogPositions {
    indexes: LastLogIndexByRange,
    /// The terms of these entries, as far as they are known.
    terms: BTreeMap<u64, u64>,
    /// The last timestamp that was read, as long as the cluster is unsplit.
    single_range_stamp: Option<u64>,
}

impl ChangedKeysReader {
    /// A reader that begins at its first read. It uses only nodes whose `INFO` has this id of a cluster.
    pub fn new(target: Target, cluster_id: String) -> ChangedKeysReader {
        ChangedKeysReader { target, cluster_id, client: None, failures: 0, misses: 0, logs: None, loss: None }
    }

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

    fn read_through_one_node(&mut self, sink: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        let is_new = self.client.is_none();
        let mut client = self.client.take().map_or_else(|| self.connect(), Ok)?;
        match &mut self.logs {
            Some(logs) => logs.read_to_end(&mut client, is_new, sink)?,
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

    fn read_changes(&mut self, sink: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        let Err(error) = self.read_through_one_node(sink) else {
            self.misses = 0;
            return Ok(());
        };
        self.failures += 1;
        // A node that has installed a snapshot lacks entries that the others may have.
        self.misses += usize::from(has_error_code(&error, LOG_GONE_ERROR_CODE));
        if has_error_code(&error, LOG_DIVERGED_ERROR_CODE) {
            self.loss = Some("the cluster was recovered, and may have lost writes");
        } else if self.misses >= self.target.addresses.len() {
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
        if let Some(positions) = LogPositions::at_end_of_only_log(client)? {
            return Ok(positions);
        }
        Ok(LogPositions { indexes: request_restore_point(client)?.0.indexes, ..LogPositions::default() })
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
        if let Some(entry) = entry {
            report_changes(RangeId(at.0), entry.stamp.as_u64(), &entry.ops, sink);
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
/// fields change without the key's version. Only the removal of garbage does not. `stamp` is that of the entry's first command.
fn report_changes(range: RangeId, stamp: u64, ops: &[WriteOp], sink: &mut ChangeSink<'_>) {
    let (libraries, mut previous) = (library::key(Table::Libraries, b""), None);
    let (with_garbage, swept) = (collections_with_garbage(ops), heads_that_may_be_swept(stamp, ops));
    for (op, _) in ops.iter().zip(orphan_deletions(range, ops)).filter(|(_, deletes_orphan)| !deletes_orphan) {
        match op {
            WriteOp::DeleteRange { start, end } if key::is_users(start) => {
                let flushed = key::databases_in(start, end).into_iter().flatten();
                flushed.for_each(|database| sink(LoggedChange::Flush { database: database.into() }));
            }
            WriteOp::DeleteRange { .. } => {}
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => {
                if key.starts_with(&libraries) || catalog::name(key).or(catalog::dictionary_name(key)).is_some() {
                    sink(LoggedChange::Definitions);
                } else if let Ok(head) = key::head(key)
                    && (generation_of(key).is_none_or(|generation| !with_garbage.contains(&generation))
                        || collection::changes_without_head(&key[head.len()..]))
                    && previous.replace(head) != Some(head)
                    && let Ok(user) = key::decode(head)
                {
                    sink(LoggedChange::Key {
                        database: user.db.into(),
                        name: user.key.into(),
                        may_be_expiry: swept.contains(head),
                    });
                }
            }
        }
    }
}

/// The heads that an entry changes only as an expiry does: it deletes them, or rewrites that of a hash with an older version than its own.
fn heads_that_may_be_swept(stamp: u64, ops: &[WriteOp]) -> BTreeSet<&[u8]> {
    let (mut swept, mut written) = (BTreeSet::new(), BTreeSet::new());
    let keeps_version =
        |record: &[u8]| Head::decode(record).is_ok_and(|head| head.kind == Kind::Hash && head.version < stamp);
    for op in ops.iter().filter(|op| op.key().is_some_and(|key| key::is_head(key).unwrap_or(false))) {
        match op {
            WriteOp::Put { key, value } if !keeps_version(value) => _ = written.insert(&key[..]),
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => _ = swept.insert(&key[..]),
            WriteOp::DeleteRange { .. } => {}
        }
    }
    &swept - &written
}

/// The head's key and the generation of a sub-record.
fn generation_of(record_key: &[u8]) -> Option<(&[u8], Generation)> {
    let (head, sub) = record_key.split_at(key::head(record_key).ok()?.len());
    Some((head, Generation::decode(sub)?.0))
}

/// Tells for each operation whether it is the sweep's deletion of an orphan. The sweep changes the range's index record of the generation
/// directly after such deletions.
///
/// The place and the range matter: a large write also deletes an index record of its generation, which is in use. That may begin the entry
/// after its head, and a split repeats it in the index of the new range.
fn orphan_deletions(range: RangeId, ops: &[WriteOp]) -> Vec<bool> {
    let (index, mut orphans) = (local::expiry_span(range), None);
    let mut is_orphan = vec![false; ops.len()];
    for (op, is_orphan) in ops.iter().zip(&mut is_orphan).rev() {
        *is_orphan = matches!(op, WriteOp::Delete { key } if orphans.is_some_and(|prefix| key.starts_with(prefix)));
        if !*is_orphan {
            let index_key = op.key().filter(|key| (&index.start[..]..&index.end[..]).contains(&&key[..]));
            orphans = index_key.and_then(|key| local::decode_expiry(key)).map(|(_, named)| named).filter(|named| {
                key::head(named).is_ok_and(|head| Generation::decode_whole(&named[head.len()..]).is_some())
            });
        }
    }
    is_orphan
}

/// The collections whose list of garbage changes. The sweep then changes their sub-records. A client's write is still reported, because it
/// always changes the head, or a record that [stands in for it](collection::changes_without_head).
fn collections_with_garbage(ops: &[WriteOp]) -> BTreeSet<(&[u8], Generation)> {
    let is_queue =
        |key: &[u8]| key::head(key).is_ok_and(|head| collection::decode_detached(&key[head.len()..]).is_some());
    ops.iter().filter_map(WriteOp::key).filter(|key| is_queue(key)).filter_map(|key| generation_of(key)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_of_a_key_are_one_change() {
        let head = key::encode(2, b"a\0b");
        let keys = [[&head[..], b"\x02member"].concat().into(), head, library::key(Table::Scripts, b"s")];
        let mut changes = Vec::new();
        report_changes(RangeId(1), 9, &keys.map(|key| WriteOp::Delete { key }), &mut |change| changes.push(change));
        assert_eq!(changes, [LoggedChange::Key { database: 2, name: "a\0b".into(), may_be_expiry: true }]);
    }

    #[test]
    fn a_new_version_is_no_expiry() {
        let head = key::encode(0, b"k");
        let put = |kind, version| WriteOp::Put { key: head.clone(), value: Head::of(kind, version, None).encode(b"") };
        let may_be_swept = |ops: &[WriteOp]| !heads_that_may_be_swept(9, ops).is_empty();
        assert!(may_be_swept(&[put(Kind::Hash, 8)]));
        assert!(!may_be_swept(&[put(Kind::Hash, 9)]));
        assert!(!may_be_swept(&[put(Kind::String, 9), WriteOp::Delete { key: head.clone() }]));
    }

    fn is_reported(deleted: impl IntoIterator<Item = Bytes>) -> bool {
        let mut is_reported = false;
        let ops = Vec::from_iter(deleted.into_iter().map(|key| WriteOp::Delete { key }));
        report_changes(RangeId(1), 9, &ops, &mut |_| is_reported = true);
        is_reported
    }

    #[test]
    fn the_sweep_is_no_change_and_hides_none() {
        let head = key::encode(0, b"k");
        let member = |generation| collection::record_key(&head, generation, 1, b"member");
        let orphans = |range| local::expiry_key(RangeId(range), 7, &collection::generation(5).prefix(&head));
        let queue = collection::record_key(&head, 5, collection::DETACHED_TABLE, b"");
        assert!(is_reported([member(5)]));
        for sign in [orphans(1), queue] {
            assert!(!is_reported([member(5), sign.clone()]));
            assert!(is_reported([member(5), sign.clone(), member(6)]));
            assert!(is_reported([member(5), sign, head.clone()]));
        }
        let [group, queue] = [6, collection::DETACHED_TABLE].map(|table| collection::record_key(&head, 5, table, b""));
        assert!(is_reported([member(5), queue, group]), "an acknowledgement in the entry of a sweep");
        assert!(is_reported([orphans(1), member(5)]), "a write after the end of a large one");
        assert!(is_reported([member(5), orphans(2)]), "a write during a split");
        assert!(is_reported([member(5), local::expiry_key(RangeId(1), 7, &head)]), "the deadline of a field");
    }
}
