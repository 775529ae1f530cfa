//! [`KeyEffectDecoder`] turns the storage operations in log entries into changes of Redis keys, each with its cause and
//! timestamp.
//!
//! The writes of a cross-range transaction get the transaction's timestamp, which is the same in all ranges.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use anyhow::Context;
use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::layout::{Stamp, key, local, tag};
use dstore_storage::{RangeId, WriteOp};
use dstore_transaction::messages::Record;
use prost::Message as _;

use crate::stamps::StampedEntry;

/// Why a key is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalCause {
    /// A command has deleted or renamed the key, or has removed its last member.
    Deleted,
    /// The key has expired, or its last remaining field has expired.
    Expired,
    /// The key was evicted from a full database. A log from before feature level 14 records evictions as ordinary
    /// deletions.
    Evicted,
    /// FLUSHDB or FLUSHALL.
    Flushed,
}

/// The effect of one log operation on user keys. Keys are in the engine's encoding.
pub(super) enum KeyEffect<'a> {
    Written {
        key: &'a [u8],
        record: &'a Bytes,
    },
    Removed {
        key: &'a [u8],
        cause: RemovalCause,
    },
    SubRecord {
        key: &'a [u8],
        sub: &'a [u8],
        is_removed: bool,
    },
    /// A FLUSHDB or FLUSHALL has deleted this span of one range. `db` is none for FLUSHALL.
    Flushed {
        span: Range<&'a [u8]>,
        db: Option<u8>,
    },
    /// A record that belongs to no key was written or deleted, such as that of an index or a user.
    Metadata {
        key: &'a [u8],
        is_removed: bool,
    },
}

/// The writes that a cross-range transaction has prepared in one range.
struct PreparedWrites {
    stamp: Stamp,
    /// The records that the transaction will write when it commits; a value of `None` deletes the record. A FLUSHDB or FLUSHALL appears as
    /// the start of the key span that it deletes.
    changes: HashMap<Bytes, Option<Bytes>>,
}

/// Decodes log entries into their effects on keys, and tracks prepared transactions. The caller must start at a log position at which no
/// transaction has prepared writes, such as the position of a backup.
#[derive(Default)]
pub(super) struct KeyEffectDecoder {
    prepared: BTreeMap<RangeId, BTreeMap<[u64; 3], PreparedWrites>>,
}

impl KeyEffectDecoder {
    /// Like [`KeyEffectDecoder::decode_entry_effects`], but with the timestamps by which an undo divides the history: a transaction's commit
    /// timestamp, and otherwise the entry's effective one.
    pub(super) fn decode_stamped_effects<'a>(
        &mut self,
        range: RangeId,
        stamped: &'a StampedEntry,
    ) -> anyhow::Result<Vec<(Stamp, KeyEffect<'a>)>> {
        let prepared = self.prepared.entry(range).or_default();
        for (id, commit) in &stamped.commits {
            if let Some(part) = prepared.get_mut(&[id.node.0, id.incarnation.0, id.number]) {
                part.stamp = *commit;
            }
        }
        self.decode_effects_at(range, &stamped.entry, stamped.effective)
    }

    /// Decodes a range's next log entry into its effects on keys, each with a timestamp. An effect of a cross-range transaction gets the
    /// transaction's timestamp; any other effect gets the entry's last timestamp.
    pub(super) fn decode_entry_effects<'a>(
        &mut self,
        range: RangeId,
        entry: &'a Entry,
    ) -> anyhow::Result<Vec<(Stamp, KeyEffect<'a>)>> {
        self.decode_effects_at(range, entry, entry.last_stamp)
    }

    fn decode_effects_at<'a>(
        &mut self,
        range: RangeId,
        entry: &'a Entry,
        entry_stamp: Stamp,
    ) -> anyhow::Result<Vec<(Stamp, KeyEffect<'a>)>> {
        let prepared = self.prepared.entry(range).or_default();
        let records = entry.ops.iter().filter_map(|op| Some((local::decode_transaction(op.key()?)?, op)));
        // Only an abort deletes a prepared transaction's record; a commit keeps it. Handle aborts first, since other commands in this entry
        // may write the same keys.
        for (id, _) in records.clone().filter(|(_, op)| matches!(op, WriteOp::Delete { .. })) {
            prepared.remove(&id);
        }
        let (causes, mut effects) = (RemovalCauses::from_entry(range, entry), Vec::new());
        for (at, op) in entry.ops.iter().enumerate() {
            let Some(effect) = causes.effect_of_op(at as u64, op) else { continue };
            let (key, record) = match op {
                WriteOp::Put { key, value } => (&key[..], Some(value)),
                WriteOp::Delete { key } => (&key[..], None),
                WriteOp::DeleteRange { start, .. } => {
                    (&start[..start.len().min(2 - usize::from(causes.flushes_all))], None)
                }
            };
            // Match the value as well as the key: a later command in this log entry may have overwritten the transaction's write.
            let part = prepared.values().find(|part| part.changes.get(key).map(Option::as_ref) == Some(record));
            effects.push((part.map_or(entry_stamp, |part| part.stamp), effect));
        }
        for (id, op) in records {
            let WriteOp::Put { value, .. } = op else { continue };
            let Record { part, is_committed, .. } =
                Record::decode(Bytes::copy_from_slice(value)).context("a transaction is malformed")?;
            if is_committed {
                prepared.remove(&id);
            } else {
                let changes = part.changes.into_iter().map(|change| (change.key, change.record)).collect();
                prepared.insert(id, PreparedWrites { stamp: Stamp::from_u64(part.assumptions.stamp), changes });
            }
        }
        Ok(effects)
    }
}

/// Tells which of a log entry's key removals were caused by expiry, eviction or FLUSHALL.
#[derive(Default)]
struct RemovalCauses<'a> {
    /// The keys that this log entry removes from the expiry index after their expiry time has passed.
    expired: HashSet<&'a [u8]>,
    /// The positions, within the log entry, of the operations that evict keys, as ascending ranges.
    evictions: Vec<Range<u64>>,
    flushes_all: bool,
}

impl<'a> RemovalCauses<'a> {
    fn from_entry(range: RangeId, entry: &'a Entry) -> RemovalCauses<'a> {
        let (mut causes, evictions_key) = (RemovalCauses::default(), local::evictions_key(range));
        for op in &entry.ops {
            match op {
                WriteOp::Delete { key } => {
                    let due =
                        local::decode_expiry(key).filter(|(deadline_ms, _)| *deadline_ms <= entry.last_stamp.ms());
                    causes.expired.extend(due.map(|(_, key)| key));
                }
                WriteOp::Put { key, value } if *key == evictions_key => {
                    causes.evictions = local::decode_evictions(value)
                }
                WriteOp::Put { .. } => {}
                WriteOp::DeleteRange { start, .. } => causes.flushes_all |= *start == local::count_span(range).start,
            }
        }
        causes
    }

    /// The effect of the entry's operation number `at`; none if it changes neither a user key nor metadata.
    fn effect_of_op(&self, at: u64, op: &'a WriteOp) -> Option<KeyEffect<'a>> {
        let (data_key, record) = match op {
            WriteOp::Put { key, value } => (key, Some(value)),
            WriteOp::Delete { key } => (key, None),
            WriteOp::DeleteRange { start, end } => {
                let db = start.get(1).copied().filter(|_| !self.flushes_all);
                return key::is_users(start).then_some(KeyEffect::Flushed { span: &start[..]..&end[..], db });
            }
        };
        if data_key.starts_with(&[tag::LIBRARY]) {
            return Some(KeyEffect::Metadata { key: data_key, is_removed: record.is_none() });
        }
        let (key, sub) = data_key.split_at(key::head(data_key).ok().filter(|head| key::is_users(head))?.len());
        let eviction = self.evictions.get(self.evictions.partition_point(|ops| ops.end <= at));
        Some(match record {
            _ if !sub.is_empty() => KeyEffect::SubRecord { key, sub, is_removed: record.is_none() },
            Some(record) => KeyEffect::Written { key, record },
            None if eviction.is_some_and(|ops| ops.contains(&at)) => {
                KeyEffect::Removed { key, cause: RemovalCause::Evicted }
            }
            None if self.expired.contains(key) => KeyEffect::Removed { key, cause: RemovalCause::Expired },
            None => KeyEffect::Removed { key, cause: RemovalCause::Deleted },
        })
    }
}

#[cfg(test)]
mod tests {
    use dstore_transaction::messages::WireChange;

    use super::*;

    #[test]
    fn a_deletion_that_replaces_the_write_of_a_finish_is_later_than_the_transaction() {
        let (range, names, mut record) = (RangeId(1), [b"a", b"b"].map(|name| key::encode(0, name)), Record::default());
        record.part.assumptions.stamp = 1;
        for (key, value) in names.iter().zip([None, Some(Bytes::new())]) {
            record.part.changes.push(WireChange { key: key.clone(), record: value, ..WireChange::default() });
        }
        let prepare = WriteOp::Put { key: local::transaction_key(range, [1; 3]), value: record.encode_to_vec().into() };
        let entry = |stamp, ops| Entry { stamp: Stamp::from_u64(stamp), last_stamp: Stamp::from_u64(stamp + 1), ops };
        let (mut reader, finish) =
            (KeyEffectDecoder::default(), entry(4, names.map(|key| WriteOp::Delete { key }).into()));
        reader.decode_entry_effects(range, &entry(2, vec![prepare])).unwrap();
        assert_eq!(
            Vec::from_iter(
                reader.decode_entry_effects(range, &finish).unwrap().iter().map(|(stamp, _)| stamp.as_u64())
            ),
            [1, 5]
        );
    }
}
