//! [`EntryValidator`]: validates entries from a leader, and the data of a snapshot, before Raft accepts them. So the code
//! that applies them may assert that they are valid.

use bytes::Bytes;
use dstore_raft::{Body, Configuration, EntryId, EntryKind, Message, SnapshotMeta};
use dstore_storage::RangeId;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::snapshot::{Install, Spans};
use dstore_transaction::{DeferredPortion, Progress};
use prost::Message as _;

use super::applied::AppliedState;
use super::log::to_storage_position;
use crate::format::entry::{EntryError, OpRef};
use crate::format::shape::LocalDescriptor;
use crate::format::spans::{METADATA_RANGE, SYSTEM_RANGE, spans_of};
use crate::format::{entry, transaction_record};

/// The highest valid timestamp, in the year 2248. No sane clock reaches it, and it leaves room for further timestamps.
pub const TIMESTAMP_MAX: u64 = u64::MAX / 2;

/// Checks the Raft log entries that a replica receives before it accepts them. For example, an entry must not write keys that the range can
/// never own.
#[derive(Debug)]
pub(crate) struct EntryValidator {
    range: RangeId,
    /// The spans of all keys that the range may ever own. The current span would be too strict, because an entry can arrive before earlier
    /// splits and merges are applied.
    spans: Spans,
    /// The storage keys of the range's applied state, membership and descriptor. A log entry must not write these keys, except that its
    /// last operation may write the descriptor.
    reserved: [Bytes; 3],
    /// The last log entry that passed validation, and the highest timestamp in the log up to that entry.
    known: Option<(EntryId, Stamp)>,
    /// The last rejected entry.
    refused: Option<EntryId>,
}

/// Why an entry is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EntryRejection {
    /// The payload cannot be decoded, or has a later format version.
    #[error(transparent)]
    Entry(#[from] EntryError),
    /// An operation changes a key outside the range, or a reserved key.
    #[error("operation {0} of the entry changes a key that it may not")]
    Key(u32),
    /// The log entry writes a record that this binary cannot decode. The value is the number of the offending operation.
    #[error("operation {0} of the entry stores a record that this binary cannot read")]
    Record(u32),
    /// The entry's timestamp is not above that of the previous entry.
    #[error("the entry's stamp is not above its predecessor's")]
    StampOrder,
    /// The entry's last timestamp exceeds `TIMESTAMP_MAX`.
    #[error("the entry's time is too far in the future")]
    StampTooHigh,
}

impl EntryValidator {
    pub(crate) fn new(range: RangeId) -> EntryValidator {
        let reserved = [local::applied_key(range), local::members_key(range), local::span_key(range)];
        EntryValidator { range, spans: spans_of(range, None), reserved, known: None, refused: None }
    }

    /// Checks that the entries in `message` can be applied once they are committed; `applied` is the current applied state. Raft never sees
    /// a rejected message, and so treats it as lost. The reason for a rejection is logged once per entry.
    pub(crate) fn accepts(&mut self, applied: AppliedState, message: &Message) -> bool {
        let Body::Append { prev, entries, .. } = &message.body else { return true };
        let mut stamp = match self.known {
            Some((known, stamp)) if known == *prev => Some(stamp),
            _ => (to_storage_position(*prev) == applied.position).then_some(applied.stamp),
        };
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Normal) {
            match self.validate_entry(stamp, &entry.data) {
                Ok(last) => stamp = Some(last),
                Err(refusal) => {
                    if self.refused.replace(entry.id()) != Some(entry.id()) {
                        let (range, from) = (self.range, message.from.0);
                        tracing::error!(
                            "range {range}: entry {} of node {from:016x} is refused: {refusal}",
                            entry.id()
                        );
                    }
                    return false;
                }
            }
        }
        if let (Some(stamp), Some(last)) = (stamp, entries.last()) {
            self.known = Some((last.id(), stamp));
        }
        true
    }

    /// Validates a log entry, and returns the highest timestamp that the entry uses. The entry's timestamps must exceed `before`, the
    /// previous entry's highest timestamp, if that is known.
    fn validate_entry(&self, before: Option<Stamp>, payload: &Bytes) -> Result<Stamp, EntryRejection> {
        let (mut wrong, mut has_shape) = (None, false);
        let (stamp, last) = entry::visit_ops(payload, |number, look| {
            let status = match look {
                _ if has_shape => Err(EntryRejection::Key as fn(u32) -> EntryRejection),
                OpRef::Put { key, value } if self.reserved[2] == key && self.range != SYSTEM_RANGE => {
                    has_shape = true;
                    LocalDescriptor::decode(value).map(drop).ok_or(EntryRejection::Record as _)
                }
                look => self.validate_op(look),
            };
            wrong = wrong.take().or_else(|| status.err().map(|refusal| refusal(number)));
        })?;
        match wrong {
            Some(refusal) => Err(refusal),
            None if before.is_some_and(|before| stamp <= before) => Err(EntryRejection::StampOrder),
            None if last.as_u64() > TIMESTAMP_MAX => Err(EntryRejection::StampTooHigh),
            None => Ok(last),
        }
    }

    fn validate_op(&self, look: OpRef<'_>) -> Result<(), fn(u32) -> EntryRejection> {
        let changed = match look {
            OpRef::Put { key, .. } | OpRef::Delete { key } => {
                let is_of_annex = || self.range != SYSTEM_RANGE && local::annex_of(key) > Some(METADATA_RANGE);
                (self.spans.contain(key) || is_of_annex()) && !self.reserved.iter().any(|reserved| reserved == key)
            }
            OpRef::DeleteRange { start, end } => {
                start <= end
                    && self.spans.iter().any(|span| span.start <= start && end <= &span.end[..])
                    && !self.reserved.iter().any(|reserved| start <= &reserved[..] && &reserved[..] < end)
            }
        };
        if !changed {
            return Err(EntryRejection::Key);
        }
        let readable = match look {
            OpRef::Put { key, value } if key::is_users(key) => {
                key::is_head(key).is_ok_and(|is_head| !is_head || Head::decode(value).is_ok())
            }
            OpRef::Put { key, value } if transaction_record::id_of(key).is_some() => {
                transaction_record::decode(Bytes::copy_from_slice(value)).is_some()
            }
            OpRef::Put { key, value } if local::decode_deferred(key).is_some() => {
                DeferredPortion::read(Bytes::copy_from_slice(value)).is_some()
            }
            OpRef::Put { key, value } if local::decode_progress(key).is_some() => Progress::decode(value).is_ok(),
            _ => true,
        };
        if readable { Ok(()) } else { Err(EntryRejection::Record) }
    }
}

/// Makes `install` capture the snapshot's applied state, membership and descriptor, so that `snapshot_is_as_announced` can verify them.
pub(crate) fn capture_snapshot_metadata(install: &mut Install, range: RangeId) {
    install.watch(vec![local::applied_key(range), local::members_key(range), local::span_key(range)]);
}

/// Whether a snapshot's data has the position, members and descriptor that its sender announced.
pub(crate) fn snapshot_is_as_announced(
    install: &Install,
    range: RangeId,
    announced: &SnapshotMeta,
    shape: Option<&LocalDescriptor>,
) -> bool {
    let applied = AppliedState::decode(install.watched(&local::applied_key(range)).map(|stored| &stored[..])).ok();
    let members = install.watched(&local::members_key(range)).and_then(|stored| Configuration::decode(stored).ok());
    applied.is_some_and(|applied| applied.position == to_storage_position(announced.last))
        && members.as_ref() == Some(&announced.configuration)
        && install.watched(&local::span_key(range)) == shape.map(LocalDescriptor::encode).as_ref()
}

#[cfg(test)]
mod tests {
    use dstore_raft::{Entry, LogIndex, Term};
    use dstore_storage::layout::system;
    use dstore_storage::layout::tag;
    use dstore_storage::{Position, WriteOp};

    use super::*;
    use crate::format::spans::SYSTEM_RANGE;

    const USER_RANGE: RangeId = RangeId(1);

    fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> WriteOp {
        WriteOp::Put { key: key.into(), value: value.into() }
    }

    /// An append of entries after index `prev`, each with the given operations and timestamp.
    fn append(prev: u64, entries: &[(&[WriteOp], u64)]) -> Message {
        let entry = |(at, (ops, stamp)): (u64, &(&[WriteOp], u64))| {
            let stamp = Stamp::from_u64(*stamp);
            let data = crate::Entry { stamp, last_stamp: stamp, ops: ops.to_vec() }.encode();
            Entry { term: Term(2), index: LogIndex(prev + at), kind: EntryKind::Normal, data }
        };
        let entries = (1..).zip(entries).map(entry).collect();
        let prev = EntryId::new(Term(2), LogIndex(prev));
        let body = Body::Append { prev, entries, commit: LogIndex(0) };
        Message { from: dstore_raft::NodeId(1), to: dstore_raft::NodeId(2), term: Term(2), body }
    }

    #[test]
    fn entries_are_let_in_that_can_be_applied_and_no_others() {
        let range = USER_RANGE;
        let head = Head::string(7, None);
        let value = head.encode(b"value");
        let user = key::encode(0, b"key");
        let db = key::db_span(3);
        let delete = |start: &[u8], end: &[u8]| WriteOp::DeleteRange {
            start: Bytes::copy_from_slice(start),
            end: Bytes::copy_from_slice(end),
        };
        let own = local::span(range);
        let good = [
            put(user.clone(), value.clone()),
            put(local::check_key(range), "x"),
            WriteOp::Delete { key: user.clone() },
            delete(&db.start, &db.end),
        ];
        let accepts = |op: &WriteOp| {
            EntryValidator::new(range).accepts(AppliedState::default(), &append(5, &[(std::slice::from_ref(op), 9)]))
        };
        good.iter().for_each(|op| assert!(accepts(op), "{op:?}"));
        let bad = [
            put(user, "no head"),
            put(vec![tag::USER, 0, b'k'], value),
            put("", "x"),
            put(system::node_key(1), "x"),
            put(local::check_key(SYSTEM_RANGE), "x"),
            put(local::applied_key(range), "x"),
            WriteOp::Delete { key: local::members_key(range) },
            delete(&db.end, &db.start),
            delete(&own.start, &own.end),
            delete(&own.start, &db.end),
        ];
        bad.iter().for_each(|op| assert!(!accepts(op), "{op:?}"));
    }

    #[test]
    fn stamps_grow_along_the_log_and_stay_below_the_year_2248() {
        let mut validator = EntryValidator::new(USER_RANGE);
        let applied = AppliedState { position: Position::new(5, 2), stamp: Stamp::from_u64(100) };
        assert!(!validator.accepts(applied, &append(5, &[(&[], 100)])), "behind what is applied");
        assert!(!validator.accepts(applied, &append(5, &[(&[], 101), (&[], 101)])));
        assert!(!validator.accepts(applied, &append(5, &[(&[], TIMESTAMP_MAX + 1)])));
        assert!(validator.accepts(applied, &append(5, &[(&[], 101), (&[], 102)])));
        assert!(!validator.accepts(applied, &append(7, &[(&[], 102)])), "behind what came before");
        assert!(validator.accepts(applied, &append(7, &[(&[], 103)])));
        assert!(validator.accepts(applied, &append(5, &[(&[], 101), (&[], 102)])), "again");
        assert!(validator.accepts(applied, &append(20, &[(&[], 1)])), "of what is before it nothing is known");
    }
}
