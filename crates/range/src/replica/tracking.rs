//! [`ChangeTracker`]: collects the keys that applied entries change, to invalidate client-side caches. Also records each key's writer,
//! because clients with `CLIENT TRACKING ... NOLOOP` get no invalidations for their own writes.
//!
//! Log entries do not say which client wrote a key, so the leader sends that separately to the client's node. If this message is lost or
//! late, the client merely gets an invalidation for its own write.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_storage::layout::key;
use dstore_storage::{LogIndex, Position, Term, WriteOp};
use dstore_transaction::KeySet;
use dstore_wire::placement::FinishedPart;
use dstore_wire::{AppliedChanges, AppliedEntry, Origin, Touched};
use prost::Message as _;

use crate::eval::ownership::Ownership;
use crate::format::spans::METADATA_RANGE;
use crate::format::transaction_record;

/// Who has changed a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeAuthor {
    Client(Origin),
    /// A batch of client commands that spans several ranges changed the key. This is a placeholder until the range learns which client
    /// wrote the key.
    Batch(dstore_transaction::messages::Id),
}

impl ChangeAuthor {
    fn client(self) -> Option<Origin> {
        if let ChangeAuthor::Client(origin) = self { Some(origin) } else { None }
    }
}

/// The maximum number of log entries for which a follower remembers which client wrote each key.
const REMEMBERED_ENTRIES_MAX: usize = 64;

/// Collects a range's changed keys and their writers, for CLIENT TRACKING.
#[derive(Debug, Default)]
pub(crate) struct ChangeTracker {
    /// The changes applied since the last call of [`ChangeTracker::take_applied_changes`]; none while tracking is off.
    changes: Option<AppliedChanges>,
    /// Whether this node was the leader at the last `take_applied_changes`, and the last entry that it had committed as leader but not yet
    /// applied. The node must tell the other nodes which keys such entries change, even after it steps down.
    led: (bool, Option<LogIndex>),
    /// The writer of each key that an unapplied entry changes, by log index and key. The value is `None` if the key has several writers in
    /// that entry, or an unknown one.
    writers: BTreeMap<(LogIndex, Bytes), Option<ChangeAuthor>>,
    /// The last log entry for which `poll_writers` has reported which client wrote each key.
    told: LogIndex,
    /// Which client wrote each key of each log entry, as leaders have reported it to this node.
    heard: BTreeMap<(LogIndex, Term), BTreeMap<Bytes, Origin>>,
}

impl ChangeTracker {
    /// Starts or stops collecting changed keys for CLIENT TRACKING.
    pub(crate) fn set_change_reporting(&mut self, wanted: bool) {
        *self = ChangeTracker {
            changes: wanted.then(|| self.changes.take().unwrap_or_default()),
            ..ChangeTracker::default()
        };
    }

    /// Forgets which clients wrote the keys of the unapplied log entries. Called when this node loses leadership, because the next leader
    /// may put different entries at the uncommitted indexes.
    pub(crate) fn forget_change_authors(&mut self) {
        self.writers.clear();
        self.told = LogIndex::ZERO;
    }

    /// Whether the replica is collecting changed keys for CLIENT TRACKING.
    pub(crate) fn is_collecting_changed_keys(&self) -> bool {
        self.changes.is_some()
    }

    /// Records who writes the key of `op` in entry `index`. `writer` is `None` if the range itself makes the write, and not a client.
    pub(crate) fn record_key_writer(&mut self, op: &WriteOp, index: LogIndex, writer: &Option<ChangeAuthor>) {
        if self.changes.is_some()
            && let Some(key) = op.key().filter(|key| key::is_head(key) == Ok(true))
        {
            let writer = *writer;
            let known = self.writers.entry((index, key.clone())).or_insert(writer);
            *known = known.filter(|_| *known == writer);
        }
    }

    /// Changes the recorded author of a write from `known` to the client `writer`. Does nothing if the author is not `known`. `change` is
    /// the write's log index and key.
    pub(crate) fn replace_change_author(
        &mut self,
        change: (LogIndex, Bytes),
        known: Option<ChangeAuthor>,
        writer: Origin,
    ) {
        self.writers
            .get_mut(&change)
            .filter(|it| **it == known)
            .into_iter()
            .for_each(|it| *it = Some(ChangeAuthor::Client(writer)));
    }

    /// Returns the index of the next log entry, up to `last`, and which client wrote each of its keys. Each entry is returned once, so that
    /// the leader can tell those clients' nodes.
    pub(crate) fn poll_writers(&mut self, last: LogIndex) -> Option<(LogIndex, Vec<(Bytes, Origin)>)> {
        let untold = self.writers.range((self.told.next(), Bytes::new())..);
        self.told = untold.clone().next().map(|((index, _), _)| *index).filter(|index| *index <= last)?;
        let of_entry = untold.take_while(|((index, _), _)| *index == self.told);
        Some((self.told, of_entry.filter_map(|((_, key), writer)| Some((key.clone(), (*writer)?.client()?))).collect()))
    }

    /// Stores the leader's report of which client wrote each key of a log entry.
    pub(crate) fn record_reported_change_authors(&mut self, entry: Position, writers: BTreeMap<Bytes, Origin>) {
        self.heard.insert((entry.index, entry.term), writers);
        if self.heard.len() > REMEMBERED_ENTRIES_MAX {
            self.heard.pop_last();
        }
    }

    /// Returns the user keys that a log entry changes, each with the client that wrote it, if known. `ownership` holds the range's
    /// boundaries and transaction locks before the entry is applied.
    pub(crate) fn changes_of_entry(
        &self,
        Position { index, term }: Position,
        ops: &[WriteOp],
        ownership: Option<&Ownership>,
    ) -> AppliedEntry {
        let mut entry = AppliedEntry { index, touched: Touched::default(), finished: Vec::new() };
        // The changed keys not yet attributed to a transaction.
        let mut touched = Touched::default();
        for op in ops {
            match op {
                WriteOp::Put { key, .. } | WriteOp::Delete { key } if key::is_head(key) == Ok(true) => {
                    let writer = self.writers.get(&(index, key.clone())).and_then(|author| (*author)?.client());
                    touched
                        .keys
                        .push((key.clone(), writer.or_else(|| self.heard.get(&(index, term))?.get(key).copied())));
                }
                WriteOp::Put { key, value } => {
                    if let Some((part, changes)) =
                        ownership.and_then(|it| take_committed_changes(key, value, it, &mut touched))
                    {
                        entry.finished.push(part);
                        entry.touched.append(changes);
                    }
                }
                WriteOp::Delete { .. } => {}
                WriteOp::DeleteRange { start, .. } => touched.all |= key::is_users(start),
            }
        }
        entry.touched.append(touched);
        entry
    }

    /// Forgets which clients wrote the keys of the log entries up to `index`, once those entries are applied.
    pub(crate) fn forget_writers_up_to(&mut self, index: LogIndex) {
        self.heard.retain(|(entry, _), _| *entry > index);
        if !self.writers.is_empty() {
            self.writers = self.writers.split_off(&(index.next(), Bytes::new()));
        }
    }

    /// Marks the list of changed keys as incomplete. Call this when the replica skips log entries.
    pub(crate) fn mark_changes_incomplete(&mut self) {
        self.changes.iter_mut().for_each(|changes| changes.has_gap = true);
    }

    /// Notes which keys an applied log entry has changed, for `CLIENT TRACKING`.
    pub(crate) fn record_applied_entry(&mut self, entry: AppliedEntry) {
        let is_news = entry.touched != Touched::default() || !entry.finished.is_empty();
        if let Some(changes) = self.changes.as_mut().filter(|_| is_news) {
            changes.entries.push(entry);
        }
    }

    /// Returns the keys that applied log entries have changed since the previous call, if any. `unapplied` must be the commit index if some
    /// committed entries are not applied yet, and `None` otherwise.
    pub(crate) fn take_applied_changes(
        &mut self,
        leads: bool,
        unapplied: Option<LogIndex>,
        applied: LogIndex,
    ) -> Option<AppliedChanges> {
        let (changes, (has_led, owed)) = (self.changes.as_mut()?, self.led);
        self.led = (leads, if leads || has_led { unapplied } else { owed.filter(|owed| applied < *owed) });
        let are_led = leads || has_led || owed.is_some();
        (changes.has_gap || !changes.entries.is_empty()).then(|| AppliedChanges { are_led, ..std::mem::take(changes) })
    }

    /// Ends change tracking for this replica. If the replica has committed entries as leader but not applied them, no node would report
    /// their keys, so the collected changes are marked as incomplete.
    pub(crate) fn close(&mut self, has_unapplied: bool) {
        if has_unapplied && self.led != (false, None) {
            self.mark_changes_incomplete();
        }
    }
}

/// If `record` marks a transaction as committed, removes that transaction's changes from `before` and returns them. `before` holds the
/// changes collected so far from the current log entry.
fn take_committed_changes(
    key: &[u8],
    record: &Bytes,
    ownership: &Ownership,
    before: &mut Touched,
) -> Option<(FinishedPart, Touched)> {
    let id = transaction_record::id_of(key).filter(|_| key::is_users(&ownership.span().start))?;
    let record = transaction_record::decode(record.clone()).filter(|record| record.is_committed)?;
    let parts =
        record.part.participants.iter().filter(|participant| participant.range != METADATA_RANGE).count() as u32;
    // The keys are unknown if Prepare and commit are applied together. Client caches are then invalidated without waiting for the other
    // ranges.
    let unknown = KeySet::default();
    let writes = ownership.prepared_write_keys(id).unwrap_or(&unknown);
    let keys = Vec::from_iter(before.keys.extract_if(.., |(key, _)| writes.has(key)));
    let all = std::mem::take(&mut before.all);
    let part = FinishedPart { transaction: id.encode_to_vec().into(), parts, keys: keys.len() as u32, is_flush: all };
    Some((part, Touched { keys, all }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_a_writer_if_its_changes_in_an_entry_are_by_one() {
        let origin = |connection| Origin::from_numbers(1, 1, connection);
        let (mut tracking, key) = (ChangeTracker::default(), key::encode(0, b"k"));
        let op = WriteOp::Delete { key };
        tracking.set_change_reporting(true);
        let mut note = |connection, index| {
            tracking.record_key_writer(&op, LogIndex(index), &Some(ChangeAuthor::Client(origin(connection))))
        };
        [(1, 1), (1, 1), (2, 2), (1, 3), (2, 3)].into_iter().for_each(|(connection, index)| note(connection, index));
        let writer = |tracking: &ChangeTracker, index| {
            tracking
                .changes_of_entry(Position { index: LogIndex(index), term: Term(1) }, std::slice::from_ref(&op), None)
                .touched
                .keys[0]
                .1
        };
        assert_eq!([1, 2, 3, 4].map(|index| writer(&tracking, index)), [Some(origin(1)), Some(origin(2)), None, None]);
        tracking.forget_writers_up_to(LogIndex(1));
        assert_eq!([1, 2].map(|index| writer(&tracking, index)), [None, Some(origin(2))]);

        let heard = BTreeMap::from([(key::encode(0, b"k"), origin(3))]);
        tracking.record_reported_change_authors(Position { index: LogIndex(5), term: Term(1) }, heard.clone());
        tracking.record_reported_change_authors(Position { index: LogIndex(6), term: Term(2) }, heard);
        assert_eq!([5, 6].map(|index| writer(&tracking, index)), [Some(origin(3)), None], "another leader's entry");
    }
}
