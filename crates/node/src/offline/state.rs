//! What the log and the data of a stopped node say.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_raft::{Configuration, EntryKind, Restored};
use dstore_range::{Tombstone, check_no_log_gap, read_moved_away_entry, to_storage_position};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{Log, Position, RangeId, Reader, WriteOp};
use dstore_wire::kind_of;
use dstore_wire::messages::NodeRecord;
use prost::Message as _;

use crate::{AppliedState, Entry, NodeError, SYSTEM_RANGE, all_ranges, metadata};

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The first entry of a leader's term.
    Blank,
    /// The members of the group from this entry on.
    Configuration(Configuration),
    /// The effects of commands.
    Effects(Entry),
    /// This version cannot decode the entry, for the given reason.
    Unreadable(String),
}

impl Content {
    /// Decodes the payload of an entry of `kind`.
    #[must_use]
    pub fn of(kind: u8, payload: &Bytes) -> Content {
        match kind_of(kind.into()) {
            Some(EntryKind::Blank) => Content::Blank,
            Some(EntryKind::Config) => match Configuration::decode(payload) {
                Ok(configuration) => Content::Configuration(configuration),
                Err(error) => Content::Unreadable(error.to_string()),
            },
            Some(EntryKind::Normal) => match Entry::decode(payload) {
                Ok(entry) => Content::Effects(entry),
                Err(error) => Content::Unreadable(error.to_string()),
            },
            None => Content::Unreadable(format!("unknown kind {kind}")),
        }
    }

    /// The name of the entry's kind.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Content::Blank => "blank",
            Content::Configuration(_) => "members",
            Content::Effects(_) => "effects",
            Content::Unreadable(_) => "unreadable",
        }
    }
}

/// A range's own records in the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeState {
    /// The last applied position.
    pub applied: AppliedState,
    /// The members at that position; none before anything was applied.
    pub members: Option<Configuration>,
}

impl RangeState {
    /// Reads a range's records.
    ///
    /// # Errors
    ///
    /// The data cannot be read, or has a format that this version does not know.
    pub fn read(reader: &dyn Reader, range: RangeId) -> Result<RangeState, NodeError> {
        Ok(RangeState { applied: metadata::applied(reader, range)?, members: metadata::members(reader, range)? })
    }
}

/// The ranges whose replicas a node has dropped.
///
/// # Errors
///
/// The data cannot be read.
pub fn dropped_ranges(data: &dyn Reader) -> Result<BTreeSet<RangeId>, NodeError> {
    let mut dropped = BTreeSet::new();
    for range in metadata::ranges_with_records(data)? {
        dropped.extend(read_moved_away_entry(data, range)?.map(|_| range));
    }
    Ok(dropped)
}

/// Checks that the log has every entry that the data lacks.
///
/// # Errors
///
/// Entries are missing, or the data cannot be read.
pub fn check_log(data: &dyn Reader, log: &dyn Log) -> Result<(), NodeError> {
    let founded = to_storage_position(Restored::bootstrap(Configuration::default()).applied);
    for range in all_ranges(data, log)? {
        // The log of a removed replica is not needed, however much of it is left.
        if Tombstone::read(data, range)?.is_some() {
            continue;
        }
        let applied = RangeState::read(data, range)?.applied.position;
        // A founder writes its first state again if that was never flushed.
        check_no_log_gap(log, range, if applied == Position::default() { founded } else { applied })?;
    }
    Ok(())
}

/// Whether `node` has peers, and they expect another public key of it.
///
/// # Errors
///
/// The data or the log cannot be read.
pub fn is_known_by_another_key(data: &dyn Reader, log: &dyn Log, node: u64, key: &[u8]) -> Result<bool, NodeError> {
    let system = RangeState::read(data, SYSTEM_RANGE)?;
    // A node that was killed before its first flush has the records only in its log.
    let logged = metadata::logged_nodes(log, system.applied.position.index)?;
    let has_peers = system.members.is_some_and(|members| members.members().len() > 1)
        || logged.iter().any(|record| record.node != node);
    let mut records = metadata::nodes(data)?.into_iter().chain(logged);
    Ok(has_peers && records.any(|record| record.node == node && !record.key.is_empty() && record.key != key))
}

/// The records with which a range of restored data begins in a new cluster whose only node is `node`. `last` is the last stamp in the data. A
/// new cluster begins in the same way, only without data.
#[must_use]
pub fn begin_restored(range: RangeId, node: u64, last: Stamp) -> Vec<WriteOp> {
    let first = Restored::bootstrap(Configuration::new([dstore_raft::NodeId(node)], []));
    let applied = AppliedState { position: to_storage_position(first.applied), stamp: last };
    vec![
        WriteOp::Put { key: local::members_key(range), value: first.configuration.encode() },
        WriteOp::Put { key: AppliedState::key(range), value: applied.encode() },
    ]
}

/// A node's record in the system range. Unknown texts are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node's id.
    pub node: u64,
    /// The latest start that the cluster knows of.
    pub incarnation: u64,
    /// The address for peers.
    pub peer_address: String,
    /// The address for clients.
    pub client_address: String,
    /// The node's version.
    pub version: String,
    /// When it was removed from the cluster, in milliseconds since the Unix epoch; none while it is a member.
    pub removed_at_ms: Option<u64>,
}

impl NodeInfo {
    /// Decodes the value of a node's record; none if it is not one.
    #[must_use]
    pub fn of(stored: &Bytes) -> Option<NodeInfo> {
        NodeRecord::decode(stored.clone()).ok().map(NodeInfo::from)
    }

    /// All nodes recorded in the data.
    ///
    /// # Errors
    ///
    /// The data cannot be read.
    pub fn all(reader: &dyn Reader) -> Result<Vec<NodeInfo>, NodeError> {
        Ok(metadata::nodes(reader)?.into_iter().map(NodeInfo::from).collect())
    }
}

impl From<NodeRecord> for NodeInfo {
    fn from(record: NodeRecord) -> NodeInfo {
        let NodeRecord { node, incarnation, peer_address, client_address, version, removed_at_ms, .. } = record;
        let removed_at_ms = (removed_at_ms != 0).then_some(removed_at_ms);
        NodeInfo { node, incarnation, peer_address, client_address, version, removed_at_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_entry_is_told_and_garbage_is_unreadable() {
        let members = Configuration::new([dstore_raft::NodeId(1)], []);
        assert_eq!(Content::of(2, &Bytes::new()), Content::Blank);
        assert_eq!(Content::of(3, &members.encode()), Content::Configuration(members));
        let garbage = Bytes::from_static(b"\x07garbage");
        for kind in [0, 1, 3, 4, 255] {
            assert_eq!(Content::of(kind, &garbage).name(), "unreadable", "{kind}");
        }
    }
}
