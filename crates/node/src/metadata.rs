//! Reads the cluster's records about itself from data and log, for a running node and for offline tools.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use dstore_raft::{Configuration, EntryId, EntryKind};
use dstore_range::{
    AppliedState, Entry, LocalDescriptor, METADATA_RANGE, NodeError, SYSTEM_RANGE, Tombstone, metadata_span,
};
use dstore_storage::layout::{local, system, tag};
use dstore_storage::{Direction, EngineError, Log, LogIndex, RangeId, Reader, WriteOp};
use dstore_wire::archive::ArchiveRecord;
use dstore_wire::kind_of;
use dstore_wire::messages::NodeRecord;
use prost::Message;

/// Bytes of entries per read.
const READ_BYTES: usize = 1 << 20;

/// The range that holds all user keys in a new cluster.
pub const USER_RANGE: RangeId = RangeId(1);

/// The ranges that every node opens, also before it has any data.
pub(crate) const BOOTSTRAP_RANGES: [RangeId; 2] = [SYSTEM_RANGE, USER_RANGE];

/// The ranges of a cluster that is founded with these [split keys](crate::NodeParts::cuts), by id, each with its stored span.
pub fn first_ranges(split_keys: &[Bytes]) -> Vec<(RangeId, Option<Range<Bytes>>)> {
    let bounds = [&[Bytes::from_static(&[tag::USER])], split_keys, &[Bytes::from_static(&[tag::USER + 1])]].concat();
    let mut spans: Vec<_> = bounds.windows(2).map(|pair| Some(pair[0].clone()..pair[1].clone())).collect();
    spans.insert(SYSTEM_RANGE.0 as usize, None);
    spans.insert(METADATA_RANGE.0 as usize, Some(metadata_span()));
    (0..).map(RangeId).zip(spans).collect()
}

/// The ranges of a node: those with data in its engine, and those that every cluster starts with.
///
/// # Errors
///
/// The data cannot be read.
pub fn ranges_in(data: &dyn Reader) -> Result<BTreeSet<RangeId>, EngineError> {
    let mut ranges = BTreeSet::from(BOOTSTRAP_RANGES);
    for range in ranges_with_records(data)? {
        ranges.extend(data.get(&AppliedState::key(range))?.map(|_| range));
    }
    Ok(ranges)
}

/// The ranges with any local record: also those that are only an annex, or have left a tombstone.
pub(crate) fn ranges_with_records(data: &dyn Reader) -> Result<BTreeSet<RangeId>, EngineError> {
    let mut ranges = BTreeSet::new();
    let mut next = vec![tag::RANGE_LOCAL];
    let end = [tag::RANGE_LOCAL + 1];
    loop {
        let cursor = data.scan(&next..&end, Direction::Forward)?;
        let Some(range) = cursor.entry().and_then(|(key, _)| local::range_of(key)) else { return Ok(ranges) };
        ranges.insert(range);
        next = local::span(range).end;
    }
}

/// The ranges of [`ranges_in`], and those that only the log has yet.
///
/// # Errors
///
/// The data cannot be read.
pub fn all_ranges(data: &dyn Reader, log: &dyn Log) -> Result<BTreeSet<RangeId>, EngineError> {
    Ok(ranges_in(data)?.into_iter().chain(log.ranges()).collect())
}

/// Decodes up to `records_max` records of a span. Skips those that `decode` does not know, such as a newer version's.
pub(crate) fn scan<T>(
    data: &dyn Reader,
    span: Range<impl AsRef<[u8]>>,
    records_max: usize,
    mut decode: impl FnMut(&[u8], &[u8]) -> Option<T>,
) -> Result<Vec<T>, EngineError> {
    let mut cursor = data.scan(span.start.as_ref()..span.end.as_ref(), Direction::Forward)?;
    let mut found = Vec::new();
    for _ in 0..records_max {
        let Some((key, value)) = cursor.entry() else { break };
        found.extend(decode(key, value));
        cursor.advance()?;
    }
    Ok(found)
}

/// Decodes a record, if there is one and this version can.
pub(crate) fn decode<M: Message + Default>(stored: Option<Bytes>) -> Option<M> {
    M::decode(stored?).ok()
}

/// The operation that stores a record.
pub(crate) fn put(key: Bytes, record: &impl Message) -> WriteOp {
    WriteOp::Put { key, value: record.encode_to_vec().into() }
}

/// How far a range is applied.
///
/// # Errors
///
/// The data cannot be read.
pub fn applied(data: &dyn Reader, range: RangeId) -> Result<AppliedState, NodeError> {
    AppliedState::decode(data.get(&AppliedState::key(range))?.as_deref())
}

/// The members of a range at its applied position; none before anything was applied.
pub(crate) fn members(data: &dyn Reader, range: RangeId) -> Result<Option<Configuration>, NodeError> {
    let stored = data.get(&local::members_key(range))?;
    stored.map(|stored| Configuration::decode(&stored).map_err(|_| NodeError::Members { range })).transpose()
}

/// The children that have a log but no data, since a crash has undone their split. Each with its parent and the entry of that split, which is
/// committed: a child gets its log after that.
pub(crate) fn unborn(data: &dyn Reader, log: &dyn Log) -> Result<BTreeMap<RangeId, (RangeId, EntryId)>, NodeError> {
    let (mut missing, mut unborn) = (BTreeSet::new(), BTreeMap::new());
    for range in log.ranges().into_iter().filter(|range| !BOOTSTRAP_RANGES.contains(range)) {
        let has_begun = log.status(range).is_some_and(|status| status.begin.index > LogIndex(0));
        if has_begun && data.get(&AppliedState::key(range))?.is_none() && Tombstone::read(data, range)?.is_none() {
            missing.insert(range);
        }
    }
    for parent in log.ranges().into_iter().filter(|_| !missing.is_empty()) {
        visit_logged(log, parent, applied(data, parent)?.position.index, |at, entry| {
            let child = entry.ops.last().and_then(LocalDescriptor::from_write_op).and_then(|shape| shape.split_child());
            unborn.extend(child.filter(|(child, _)| missing.contains(child)).map(|(child, _)| (child, (parent, at))));
        })?;
    }
    Ok(unborn)
}

/// Visits the entries with effects behind `applied`. Skips those that this version cannot decode: applying them will report the error.
pub(crate) fn visit_logged(
    log: &dyn Log,
    range: RangeId,
    applied: LogIndex,
    mut visit: impl FnMut(EntryId, Entry),
) -> Result<(), NodeError> {
    let Some(status) = log.status(range) else { return Ok(()) };
    let mut next = applied.next().max(status.begin.index.next());
    while next <= status.last.index {
        let entries = log.entries(range, next, status.last.index.next(), READ_BYTES).map_err(NodeError::Log)?;
        let Some(last) = entries.last() else { break };
        next = last.index.next();
        for stored in entries.iter().filter(|entry| kind_of(entry.kind.into()) == Some(EntryKind::Normal)) {
            Entry::decode(&stored.payload)
                .into_iter()
                .for_each(|entry| visit(EntryId::new(stored.term, stored.index), entry));
        }
    }
    Ok(())
}

/// The records of all nodes, including removed ones.
pub(crate) fn nodes(data: &dyn Reader) -> Result<Vec<NodeRecord>, EngineError> {
    scan(data, system::nodes_span(), usize::MAX, |_, value| NodeRecord::decode(value).ok())
}

/// The node records in the entries of the system range after `applied`, oldest first, without removed nodes.
///
/// After a crash the data may predate a node's move to another address. The new address is in a log entry, which counts only
/// once a leader reports it as committed; but finding or becoming the leader may need that very node. So these addresses are
/// used to connect, and for nothing else. That is safe even if the entry is lost: the node reported the address itself.
pub(crate) fn logged_nodes(log: &dyn Log, applied: LogIndex) -> Result<Vec<NodeRecord>, NodeError> {
    let mut records = Vec::new();
    visit_logged(log, SYSTEM_RANGE, applied, |_, entry| {
        records.extend(entry.ops.iter().filter_map(node_written_by).filter(|record| !record.is_removed()));
    })?;
    Ok(records)
}

/// The node record that an operation writes, if any.
pub(crate) fn node_written_by(op: &WriteOp) -> Option<NodeRecord> {
    let WriteOp::Put { key, value } = op else { return None };
    system::decode_node(key).and_then(|_| NodeRecord::decode(value.clone()).ok())
}

/// The records of archives, by slot.
pub(crate) fn archives(data: &dyn Reader) -> Result<BTreeMap<u64, ArchiveRecord>, EngineError> {
    scan(data, system::archives_span(), usize::MAX, decode_archive).map(BTreeMap::from_iter)
}

/// The first record with a position of each archive in the entries of the system range after `applied`, with its entry.
pub(crate) fn logged_archives(log: &dyn Log, applied: LogIndex) -> Result<Vec<(LogIndex, ArchiveRecord)>, NodeError> {
    let mut first = BTreeMap::new();
    visit_logged(log, SYSTEM_RANGE, applied, |at, entry| {
        for op in &entry.ops {
            if let WriteOp::Put { key, value } = op
                && let Some((_, record)) = decode_archive(key, value).filter(|(_, record)| record.position.is_some())
            {
                first.entry(record.target.clone()).or_insert((at.index, record));
            }
        }
    })?;
    Ok(first.into_values().collect())
}

fn decode_archive(key: &[u8], value: &[u8]) -> Option<(u64, ArchiveRecord)> {
    Some((system::decode_archive(key)?, ArchiveRecord::decode(value).ok()?))
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::Stamp;
    use dstore_storage::{self as storage, LogOp, MemoryLog, Term};
    use dstore_wire::kind_number;

    use super::*;

    fn entry(index: u64, kind: EntryKind, ops: Vec<WriteOp>) -> storage::Entry {
        let stamp = Stamp::from_u64(index);
        let payload = if ops.is_empty() { Bytes::new() } else { Entry { stamp, last_stamp: stamp, ops }.encode() };
        storage::Entry { index: LogIndex(index), term: Term(1), kind: kind_number(kind), payload }
    }

    fn put(node: u64, address: &str, removed_at_ms: u64) -> WriteOp {
        let record = NodeRecord { node, peer_address: address.to_owned(), removed_at_ms, ..NodeRecord::default() };
        WriteOp::Put { key: system::node_key(node), value: record.encode_to_vec().into() }
    }

    #[test]
    fn an_address_counts_before_it_is_applied_and_a_removal_does_not() {
        let log = MemoryLog::new();
        assert!(logged_nodes(&log, LogIndex::default()).unwrap().is_empty());
        let other = WriteOp::Put { key: "other".into(), value: "x".into() };
        let entries = vec![
            entry(1, EntryKind::Normal, vec![put(1, "applied:1", 0)]),
            entry(2, EntryKind::Blank, Vec::new()),
            entry(3, EntryKind::Normal, vec![other, put(2, "b:1", 0), put(3, "c:1", 7)]),
            entry(4, EntryKind::Normal, vec![put(2, "moved:1", 0)]),
        ];
        log.submit(vec![LogOp::Append { range: SYSTEM_RANGE, entries }], Box::new(|result| result.unwrap())).unwrap();
        let records = logged_nodes(&log, LogIndex(1)).unwrap();
        let places: Vec<_> = records.iter().map(|record| (record.node, record.peer_address.as_str())).collect();
        assert_eq!(places, [(2, "b:1"), (2, "moved:1")]);
    }
}
