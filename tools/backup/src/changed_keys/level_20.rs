//! Reads the changed keys from the log of an unsplit cluster, and recognizes the sweep in entries without marks. This file goes with level 20.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use dstore_resp_client::{Client, has_error_code, info_field};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Generation, collection, key, local};
use dstore_storage::{RangeId, WriteOp};
use dstore_transfer::changes::{Cause, ChangeSink};

use super::{LogPositions, NODE_LAG_TIMEOUT, decode_entries};
use crate::level_20::{SHARDED_ERROR_CODE, begin_snapshot, check_no_recovery_since_term, fetch_range_start_keys};
use crate::log_source::fetch_log_entries;

/// The first feature level whose entries mark the sweep's operations.
const SWEEP_MARK_LEVEL: u32 = 21;

/// Makes the node hand out the records of its only range. Returns false once the cluster has split.
pub(super) fn freeze_only_range(client: &mut Client) -> anyhow::Result<bool> {
    let ranges = match fetch_range_start_keys(client) {
        Err(error) if has_error_code(&error, SHARDED_ERROR_CODE) => return Ok(false),
        ranges => ranges?,
    };
    let [(range, _)] = ranges[..] else { bail!("it does not name one range") };
    begin_snapshot(client, range).map(|_| true)
}

impl LogPositions {
    /// The position at the end of the only log. None once the cluster has split.
    pub(super) fn at_end_of_only_log(client: &mut Client) -> anyhow::Result<Option<LogPositions>> {
        match LogPositions::at_end_of_single_range(client) {
            Err(error) if has_error_code(&error, SHARDED_ERROR_CODE) => Ok(None),
            positions => positions.map(Some),
        }
    }

    /// Reads the only log to its end. Returns false once the cluster has split.
    pub(super) fn read_only_log(&mut self, client: &mut Client, sink: &mut ChangeSink<'_>) -> anyhow::Result<bool> {
        if self.single_range_stamp.is_none() {
            return Ok(false);
        }
        match self.read_single_range(client, sink) {
            Err(error) if has_error_code(&error, SHARDED_ERROR_CODE) => {
                // The term that is known is that of the first position, not of the last entry.
                self.terms.clear();
                self.single_range_stamp = None;
                Ok(false)
            }
            read => read.map(|()| true),
        }
    }

    fn at_end_of_single_range(client: &mut Client) -> anyhow::Result<LogPositions> {
        let [(range, _)] = fetch_range_start_keys(client)?[..] else { bail!("it does not name one range") };
        // Only the start of a backup tells the position of a single range.
        let [index, term, stamp] = begin_snapshot(client, range)?;
        client.call(&["KV.BACKUP", "END"])?;
        let (indexes, terms) = ([(range.0, index)].into(), [(range.0, term)].into());
        Ok(LogPositions { indexes, terms, single_range_stamp: Some(stamp), may_lack_marks: true })
    }

    fn read_single_range(&mut self, client: &mut Client, sink: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        let range = *self.indexes.keys().next().context("there is no range")?;
        let newest: u64 = client.call_text(&["KV.STAMP"])?.parse()?;
        let mut end = self.end_of(range).context("there is no range")?;
        // This also fails after the first split, from which on the timestamp is not that of this log.
        check_no_recovery_since_term(client, range, end.term)?;
        while self.single_range_stamp < Some(newest) {
            let (_, entries) = fetch_log_entries(client, "LOG", end, NODE_LAG_TIMEOUT)?;
            ensure!(!entries.is_empty(), "it sent no entry");
            for record in decode_entries(&entries)? {
                let (index, entry) = record?;
                self.advance((range, index), entry.as_ref(), sink)?;
                self.single_range_stamp = self.single_range_stamp.max(entry.map(|entry| entry.last_stamp.as_u64()));
                end.index = index;
            }
        }
        Ok(())
    }
}

/// Whether the cluster's next entries may lack the marks of the sweep.
pub(super) fn lacks_sweep_marks(client: &mut Client) -> anyhow::Result<bool> {
    let info = client.call_text(&["INFO", "raft"])?;
    let level = info_field(&info, "raft_feature_level").and_then(|level| level.parse::<u32>().ok());
    Ok(level.is_none_or(|level| level < SWEEP_MARK_LEVEL))
}

/// The cause of each operation in an entry without a mark; none if it only removes garbage. `stamp` is that of the entry's first command.
pub(super) fn infer_causes(range: RangeId, stamp: u64, ops: &[WriteOp]) -> Vec<Option<Cause>> {
    let (with_garbage, swept) = (collections_with_garbage(ops), heads_that_may_be_swept(stamp, ops));
    let cause = |(op, deletes_orphan): (&WriteOp, bool)| {
        let key = op.key().filter(|_| !deletes_orphan)?;
        let head = key::head(key).ok()?;
        let is_garbage = generation_of(key).is_some_and(|generation| with_garbage.contains(&generation))
            && !collection::changes_without_head(&key[head.len()..]);
        (!is_garbage).then(|| if swept.contains(head) { Cause::Unclear } else { Cause::Write })
    };
    ops.iter().zip(orphan_deletions(range, ops)).map(cause).collect()
}

/// The heads that an entry changes only as an expiry does: it deletes them, or rewrites them with an older version than its own.
fn heads_that_may_be_swept(stamp: u64, ops: &[WriteOp]) -> BTreeSet<&[u8]> {
    let (mut swept, mut written) = (BTreeSet::new(), BTreeSet::new());
    let keeps_version = |record: &[u8]| Head::decode(record).is_ok_and(|head| head.version < stamp);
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
    use bytes::Bytes;
    use dstore_storage::layout::head::Kind;

    use super::*;

    #[test]
    fn a_new_version_is_no_expiry() {
        let head = key::encode(0, b"k");
        let put = |kind, version| WriteOp::Put { key: head.clone(), value: Head::of(kind, version, None).encode(b"") };
        let may_be_swept = |ops: &[WriteOp]| infer_causes(RangeId(1), 9, ops).contains(&Some(Cause::Unclear));
        assert!(may_be_swept(&[WriteOp::Delete { key: head.clone() }]));
        assert!(may_be_swept(&[put(Kind::Hash, 8)]));
        assert!(!may_be_swept(&[put(Kind::Hash, 9)]));
        assert!(!may_be_swept(&[put(Kind::String, 9), WriteOp::Delete { key: head.clone() }]));
    }

    fn is_reported(deleted: impl IntoIterator<Item = Bytes>) -> bool {
        let ops = Vec::from_iter(deleted.into_iter().map(|key| WriteOp::Delete { key }));
        infer_causes(RangeId(1), 9, &ops)
            .iter()
            .zip(&ops)
            .any(|(cause, op)| cause.is_some() && op.key().is_some_and(|key| key::is_users(key)))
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
