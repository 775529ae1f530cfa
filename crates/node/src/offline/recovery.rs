//! [`Recovery`]: one node continues without the others, as the first node of a new cluster.
//!
//! Raft has no safe answer to the loss of a majority, and neither has this: **acknowledged writes that only the lost nodes
//! have are gone.** Everything that this node has is kept. First the data is brought to the end of the log, including
//! entries that may not be committed: they may have been acknowledged. Then one batch removes the old cluster from it:
//!
//! ```text
//!  members of each range        the new node alone
//!  applied state of each range  the end of its log
//!  remembered requests          none: they came through gateways of the old cluster
//!  records of nodes             none, not even of removed ones; the new node writes its own when it serves
//!  descriptors of ranges        the ranges at the ends of the logs; the new node is the only replica
//!  a split or a merge           one that has moved its boundary is tidied up by the new cluster; any other is given up
//!  records of transactions      only those that the new cluster has to commit
//! ```
//!
//! The log restarts after that data. The caller gives the node a new id and its cluster a new id too, so the nodes of
//! the old cluster and this node refuse each other. Every step can be repeated after a crash.
//!
//! If a majority of the old nodes runs again, the old cluster continues. The two clusters do not interfere, but each
//! has its own writes.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_raft::{Configuration, NodeId};
use dstore_range::{GLOBAL_CHANGE_FEEDS_RANGE, LocalDescriptor, SplitMergePhase, boundary_ops, tombstone_ops};
use dstore_storage::layout::{Stamp, local, system};
use dstore_storage::log::HardState;
use dstore_storage::{EngineError, Log, LogError, LogIndex, LogOp, Position, RangeId, Reader, Term, WriteOp};
use dstore_wire::messages::{Descriptor, NodeRecord};
use prost::Message as _;

use super::records::{NewRange, delete, describe};
use super::state::{Content, NodeInfo};
use super::survey::{Coverage, Survey, follow};
use super::transactions::Ledger;
use crate::metadata::{self, BOOTSTRAP_RANGES, USER_RANGE};
use crate::{AppliedState, NodeError};

/// Why a node cannot continue alone.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The node's data or log cannot be read, or they do not match.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The log failed to return its entries.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The node was removed from the cluster.
    #[error("this node was removed from the cluster: choose another")]
    Removed,
    /// The node has no data for this range.
    #[error("range {0} has no data here: this node never caught up, choose another")]
    NoData(RangeId),
    /// The node's ranges do not cover all keys.
    #[error(
        "the ranges in this node's data do not cover all keys: other nodes have the rest, or it never caught up. \
         Recover several survivors together, with --inventory and --with"
    )]
    MissingRange,
    /// No survivor has the metadata.
    #[error("no survivor has the library: if the cluster has one range, recover one survivor alone, without --with")]
    NoMetadata,
    /// The node's replicas are not those of its inventory.
    #[error(
        "this node has run since its inventory was written: write that again, and give the new one to all survivors"
    )]
    Changed,
    /// The node's logs disagree about a merge.
    #[error(
        "range {left} has absorbed range {right}, but this node's log of that one does not end sealed: choose another"
    )]
    Merge {
        /// The range that absorbs.
        left: RangeId,
        /// The other.
        right: RangeId,
    },
    /// An entry of the log cannot be decoded.
    #[error("entry {position} of range {range}: {what}")]
    Entry {
        /// The range.
        range: RangeId,
        /// The entry.
        position: Position,
        /// The error.
        what: String,
    },
}

impl From<EngineError> for RecoveryError {
    fn from(error: EngineError) -> RecoveryError {
        RecoveryError::Node(error.into())
    }
}

/// The state that a node can continue with, and the nodes it leaves behind.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// The state of each range that exists at the ends of the logs.
    pub ranges: Vec<RangeRecovery>,
    /// The nodes of the cluster, including this one, except removed ones. Addresses are the last that this node knows.
    pub nodes: Vec<NodeInfo>,
    ledger: Ledger,
    /// See [`Survey`].
    replaced: Vec<RangeId>,
    steps: Vec<(RangeId, LogIndex)>,
}

/// The state of one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRecovery {
    /// The range.
    pub range: RangeId,
    /// The newest term that this node has seen.
    pub term: Term,
    /// The last position that is known to be committed and applied.
    pub applied: Position,
    /// The last entry of the log.
    pub last: Position,
    /// The members of the range, by its log.
    pub members: Configuration,
    /// The members of the range at `applied`.
    pub(super) members_applied: Configuration,
    /// Its shape at `last`.
    pub(super) shape: Option<LocalDescriptor>,
    /// Its last stamp then.
    pub stamp: Stamp,
}

/// Writes one batch to the data. Batches must be written in the order of the calls.
pub type WriteBatch<'a> = dyn FnMut(&[WriteOp]) -> Result<(), EngineError> + 'a;

impl Recovery {
    /// Reads the state of node `me` from its data and log. `founders` are the founders of the cluster, or empty if the
    /// node joined later: a founder knows the first state of every range, which may not be flushed yet.
    ///
    /// # Errors
    ///
    /// This node has no data to continue with, or it cannot be read.
    pub fn plan(reader: &dyn Reader, log: &dyn Log, me: u64, founders: &[u64]) -> Result<Recovery, RecoveryError> {
        Recovery::survey(reader, log, (me, founders), Coverage::All)
    }

    pub(super) fn survey(
        reader: &dyn Reader,
        log: &dyn Log,
        (me, founders): (u64, &[u64]),
        coverage: Coverage,
    ) -> Result<Recovery, RecoveryError> {
        let Survey { ranges, replaced, steps, nodes: records, ledger, .. } =
            Survey::of(reader, log, founders, coverage)?;
        // A node that is being drained may have the only copy of a range.
        if coverage == Coverage::All && records.get(&me).is_some_and(NodeRecord::is_removed) {
            return Err(RecoveryError::Removed);
        }
        let ranges: Vec<RangeRecovery> = ranges.into_values().collect();
        let members = ranges.iter().flat_map(|found| found.members.members()).map(|node| node.0);
        let all: BTreeSet<u64> =
            members.chain(records.keys().copied()).chain(founders.iter().copied()).chain([me]).collect();
        let known = all.into_iter().map(|node| {
            let unknown = || NodeRecord { node, ..NodeRecord::default() };
            records.get(&node).cloned().unwrap_or_else(unknown)
        });
        let nodes = known.filter(|record| !record.is_removed()).map(NodeInfo::from).collect();
        Ok(Recovery { ranges, nodes, ledger, replaced, steps })
    }

    pub(super) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Whether a transaction would stay written in only some of its ranges. [`Recovery::carry_out`] does not ask.
    pub fn tears_transactions(&self) -> bool {
        self.ledger.imbalance() != 0
    }

    /// Turns the data into that of a new cluster whose only node is `node`. `data` must see what `write` wrote.
    ///
    /// Returns the operations to submit to the log afterwards, all at once, **after a flush has made the data durable**.
    ///
    /// # Errors
    ///
    /// The log cannot be read, or the data cannot be written.
    pub fn carry_out(
        &self,
        node: u64,
        data: &dyn Reader,
        log: &dyn Log,
        write: &mut WriteBatch<'_>,
    ) -> Result<Vec<LogOp>, RecoveryError> {
        self.replay(data, log, write)?;
        let kept = |found: &RangeRecovery| Kept {
            range: found.range,
            last: found.last,
            shape: found.shape.as_ref().map(settled),
        };
        let kept = Vec::from_iter(self.ranges.iter().map(kept));
        let (mut ops, log_ops) = leave_cluster(node, &kept, data, log)?;
        let id_max =
            metadata::ranges_with_records(data)?.into_iter().chain(log.ranges()).max().map_or(0, |range| range.0);
        ops.extend(self.ledger.close().into_iter().chain(describe_anew(data, node, kept, id_max)?));
        write(&ops)?;
        Ok(log_ops)
    }

    /// Applies the entries that the data lacks, as a node does.
    pub(super) fn replay(
        &self,
        data: &dyn Reader,
        log: &dyn Log,
        write: &mut WriteBatch<'_>,
    ) -> Result<(), RecoveryError> {
        let put_members =
            |range, members: &Configuration| WriteOp::Put { key: local::members_key(range), value: members.encode() };
        let put =
            |range, applied: AppliedState| WriteOp::Put { key: AppliedState::key(range), value: applied.encode() };
        for range in &self.replaced {
            write(&tombstone_ops(*range, None, data)?)?;
        }
        // A founder may have no data yet: write the bootstrap state.
        for found in self.ranges.iter().filter(|found| BOOTSTRAP_RANGES.contains(&found.range)) {
            let applied = AppliedState { position: found.applied, ..metadata::applied(data, found.range)? };
            write(&[put_members(found.range, &found.members_applied), put(found.range, applied)])?;
        }
        for &(range, last) in &self.steps {
            let mut applied = metadata::applied(data, range)?;
            follow(log, range, applied.position.index..last, |position, content| {
                let mut ops = match content {
                    Content::Blank | Content::Unreadable(_) => Vec::new(),
                    Content::Configuration(changed) => vec![put_members(range, &changed)],
                    Content::Effects(mut effects) => {
                        applied.stamp = effects.last_stamp;
                        if let Some(shape) = effects.ops.last().and_then(LocalDescriptor::from_write_op) {
                            effects.ops.extend(boundary_ops(range, &shape, applied.stamp, data)?);
                        }
                        effects.ops
                    }
                };
                applied.position = position;
                ops.push(put(range, applied));
                Ok(write(&ops)?)
            })?;
        }
        Ok(())
    }
}

/// A replica that a node takes into the new cluster.
pub(super) struct Kept {
    pub(super) range: RangeId,
    /// The end of its log. The data is applied up to there.
    pub(super) last: Position,
    pub(super) shape: Option<LocalDescriptor>,
}

/// Makes `node` the only member of the kept ranges, and removes the records and logs of all others, and those of the old cluster's nodes.
pub(super) fn leave_cluster(
    node: u64,
    kept: &[Kept],
    data: &dyn Reader,
    log: &dyn Log,
) -> Result<(Vec<WriteOp>, Vec<LogOp>), EngineError> {
    // The members of the old cluster know the pass.
    let mut ops =
        vec![delete(system::nodes_span()), delete(system::drains_span()), WriteOp::Delete { key: system::pass_key() }];
    let mut gone = BTreeSet::from_iter(metadata::ranges_with_records(data)?.into_iter().chain(log.ranges()));
    let (alone, mut log_ops) = (Configuration::new([NodeId(node)], []), Vec::new());
    for &Kept { range, last, ref shape } in kept {
        ops.push(delete(local::request_span(range)));
        ops.push(WriteOp::Put { key: local::members_key(range), value: alone.encode() });
        ops.extend(shape.iter().map(|shape| WriteOp::Put { key: local::span_key(range), value: shape.encode() }));
        let term = log.status(range).map_or(last.term, |status| status.hard_state.term.max(last.term));
        let state = HardState { term, vote: 0, commit: last.index };
        log_ops.extend([LogOp::Reset { range, begin: last }, LogOp::SetHardState { range, state }]);
        gone.remove(&range);
    }
    let annexes = BTreeSet::from_iter(kept.iter().filter_map(|kept| kept.shape.as_ref()?.split_merge_partner()));
    for range in gone {
        if annexes.contains(&range) && range != GLOBAL_CHANGE_FEEDS_RANGE {
            ops.extend([delete(local::request_span(range)), WriteOp::Delete { key: local::retired_key(range) }]);
        } else {
            ops.push(delete(local::span(range)));
        }
        log_ops.extend(log.status(range).map(|_| LogOp::RemoveRange { range }));
    }
    Ok((ops, log_ops))
}

/// Describes the ranges with `node` as their only replica, and ends the plan. The system range may be ahead of the others, or behind.
fn describe_anew(data: &dyn Reader, node: u64, kept: Vec<Kept>, id_max: u64) -> Result<Vec<WriteOp>, EngineError> {
    let ranges = Vec::from_iter(
        kept.into_iter().filter_map(|kept| Some(NewRange { range: kept.range, shape: kept.shape?, node })),
    );
    let (key, mut ops) = (system::descriptor_key(USER_RANGE), describe(data, &ranges, id_max)?);
    if let Some(Ok(known)) = data.get(&key)?.map(Descriptor::decode).filter(|_| ranges.is_empty()) {
        let only = Descriptor { replicas: vec![node], end: Bytes::new(), generation: 1, assignment: None, ..known };
        ops.push(metadata::put(key, &only));
    }
    Ok(ops)
}

/// A range's shape in the new cluster. A sealed range opens as if the merge were declined.
pub(super) fn settled(shape: &LocalDescriptor) -> LocalDescriptor {
    match &shape.phase {
        Some(SplitMergePhase::Sealed(sealed)) => {
            LocalDescriptor { generation: sealed.plan, phase: None, ..shape.clone() }
        }
        Some(SplitMergePhase::Dividing(_)) => LocalDescriptor { phase: None, ..shape.clone() },
        Some(SplitMergePhase::Divided(_) | SplitMergePhase::Sharded(()) | SplitMergePhase::Absorbed(_)) | None => {
            shape.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use dstore_raft::EntryKind;
    use dstore_storage::{Engine, Entry as LogEntry, MemoryEngine, MemoryLog};
    use dstore_wire::kind_number;

    use super::*;
    use crate::SYSTEM_RANGE;
    use crate::offline::RangeState;

    const ME: u64 = 2;
    const FOUNDERS: [u64; 3] = [1, 2, 3];
    /// The node's id in the new cluster.
    const NEW: u64 = 77;

    fn ids(nodes: &[u64]) -> Vec<NodeId> {
        nodes.iter().map(|node| NodeId(*node)).collect()
    }

    fn three() -> Configuration {
        Configuration::new(ids(&FOUNDERS), [])
    }

    fn submit(log: &MemoryLog, ops: Vec<LogOp>) {
        log.submit(ops, Box::new(|result| result.unwrap())).unwrap();
        log.sync();
    }

    fn append(log: &MemoryLog, range: RangeId, index: u64, term: u64, kind: EntryKind, payload: Bytes) {
        let entry = LogEntry { index: LogIndex(index), term: Term(term), kind: kind_number(kind), payload };
        submit(log, vec![LogOp::Append { range, entries: vec![entry] }]);
    }

    fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> WriteOp {
        WriteOp::Put { key: key.into(), value: value.into() }
    }

    fn effects(stamp: u64, ops: Vec<WriteOp>) -> Bytes {
        let stamp = Stamp::from_u64(stamp);
        crate::Entry { stamp, last_stamp: stamp, ops }.encode()
    }

    fn record(node: u64, removed_at_ms: u64) -> WriteOp {
        let peer_address = format!("10.0.0.{node}:1");
        let record = NodeRecord { node, peer_address, removed_at_ms, ..NodeRecord::default() };
        put(system::node_key(node), record.encode_to_vec())
    }

    /// Both ranges start at (1, 1) with the three founders, and have one entry in term 2.
    fn bootstrapped() -> (MemoryEngine, MemoryLog) {
        let (engine, log) = (MemoryEngine::new(), MemoryLog::new());
        for range in BOOTSTRAP_RANGES {
            apply(&engine, range, Position::new(1, 1), &three());
            submit(&log, vec![LogOp::Reset { range, begin: Position::new(1, 1) }]);
            append(&log, range, 2, 2, EntryKind::Blank, Bytes::new());
        }
        (engine, log)
    }

    /// The same, plus everything that recovery removes: nodes, removed nodes, request records, a descriptor. Some of it is in the log only.
    fn lived() -> (MemoryEngine, MemoryLog) {
        let (engine, log) = bootstrapped();
        let descriptor = Descriptor { range: 1, replicas: FOUNDERS.to_vec(), generation: 4, ..Descriptor::default() };
        let descriptor = put(system::descriptor_key(USER_RANGE), descriptor.encode_to_vec());
        engine.write(&[record(1, 0), record(2, 0), record(8, 77), descriptor, put("applied", "1")]).unwrap();
        engine.write(&[put(system::pass_key(), "pass")]).unwrap();
        engine.write(&[put(local::request_key(USER_RANGE, 1, 5, 6), "x")]).unwrap();
        append(&log, SYSTEM_RANGE, 3, 2, EntryKind::Normal, effects(50, vec![record(9, 0)]));
        let ops = vec![put("logged", "2"), put(local::request_key(USER_RANGE, 3, 1, 1), "y")];
        append(&log, USER_RANGE, 3, 2, EntryKind::Normal, effects(60, ops));
        append(&log, USER_RANGE, 4, 3, EntryKind::Config, Configuration::new(ids(&[1, 2]), []).encode());
        (engine, log)
    }

    fn apply(engine: &MemoryEngine, range: RangeId, position: Position, members: &Configuration) {
        let applied = AppliedState { position, ..AppliedState::default() };
        engine
            .write(&[put(AppliedState::key(range), applied.encode()), put(local::members_key(range), members.encode())])
            .unwrap();
    }

    fn plan(engine: &MemoryEngine, log: &MemoryLog) -> Result<Recovery, RecoveryError> {
        Recovery::plan(engine, log, ME, &FOUNDERS)
    }

    /// Runs the recovery, but only the first `batches` batches and the first `ops` log operations.
    fn carry_out(engine: &MemoryEngine, log: &MemoryLog, batches: usize, ops: usize) {
        let mut left = batches;
        let mut write = |batch: &[WriteOp]| {
            left = left.checked_sub(1).ok_or(EngineError::Busy("the power is gone".to_owned()))?;
            engine.write(batch)
        };
        if let Ok(mut log_ops) = plan(engine, log).unwrap().carry_out(NEW, engine, log, &mut write) {
            log_ops.truncate(ops);
            submit(log, log_ops);
        }
    }

    fn is_empty(engine: &MemoryEngine, start: &[u8], end: &[u8]) -> bool {
        engine.scan(start..end, dstore_storage::Direction::Forward).unwrap().entry().is_none()
    }

    /// Checks that the new node is the only member everywhere, the log starts after the data, and no record of the old cluster is left.
    fn assert_recovered(engine: &MemoryEngine, log: &MemoryLog, ends: [Position; 2]) {
        for (range, end) in BOOTSTRAP_RANGES.into_iter().zip(ends) {
            let state = RangeState::read(engine, range).unwrap();
            assert_eq!((state.applied.position, state.members), (end, Some(Configuration::new(ids(&[NEW]), []))));
            let status = log.status(range).unwrap();
            assert_eq!((status.begin, status.last), (end, end), "range {range}");
            assert_eq!((status.hard_state.vote, status.hard_state.commit), (0, end.index), "range {range}");
            let requests = local::request_span(range);
            assert!(is_empty(engine, &requests.start, &requests.end));
        }
        let nodes = system::nodes_span();
        assert!(is_empty(engine, &nodes.start, &nodes.end));
        assert_eq!(engine.get(&system::pass_key()).unwrap(), None);
    }

    #[test]
    fn the_data_gets_what_the_log_has_and_loses_all_that_names_the_old_cluster() {
        let (engine, log) = lived();
        let state = HardState { term: Term(7), vote: 3, commit: LogIndex(0) };
        submit(&log, vec![LogOp::SetHardState { range: USER_RANGE, state }]);
        let recovery = plan(&engine, &log).unwrap();
        let found = &recovery.ranges[1];
        assert_eq!((found.term, found.applied, found.last), (Term(7), Position::new(1, 1), Position::new(4, 3)));
        assert_eq!(found.members, Configuration::new(ids(&[1, 2]), []));
        carry_out(&engine, &log, usize::MAX, usize::MAX);
        assert_recovered(&engine, &log, [Position::new(3, 2), Position::new(4, 3)]);
        assert_eq!(log.status(USER_RANGE).unwrap().hard_state.term, Term(7), "terms go on");
        let state = RangeState::read(&engine, USER_RANGE).unwrap();
        assert_eq!(state.applied.stamp, Stamp::from_u64(60), "so do stamps");
        assert_eq!(engine.get(b"applied").unwrap(), Some(Bytes::from("1")));
        assert_eq!(engine.get(b"logged").unwrap(), Some(Bytes::from("2")));
        let descriptor = engine.get(&system::descriptor_key(USER_RANGE)).unwrap().unwrap();
        let descriptor = Descriptor::decode(descriptor).unwrap();
        assert_eq!(
            (descriptor.replicas, descriptor.generation),
            (vec![NEW], 1),
            "that of a range which was never split"
        );
    }

    #[test]
    fn a_crash_between_any_two_steps_leaves_what_can_be_done_again() {
        // Seven batches: one that begins each range, one for each entry, one that ends it; then four operations of the log.
        for (batches, ops) in (0..=8).map(|batches| (batches, 0)).chain((0..=4).map(|ops| (8, ops))) {
            let (engine, log) = lived();
            carry_out(&engine, &log, batches, ops);
            carry_out(&engine, &log, usize::MAX, usize::MAX);
            assert_recovered(&engine, &log, [Position::new(3, 2), Position::new(4, 3)]);
            assert_eq!(
                engine.get(b"logged").unwrap(),
                Some(Bytes::from("2")),
                "after {batches} batches, {ops} operations"
            );
        }
    }

    #[test]
    fn every_node_that_was_not_removed_is_named_with_its_last_address() {
        let (engine, log) = lived();
        append(&log, SYSTEM_RANGE, 4, 2, EntryKind::Normal, effects(51, vec![record(1, 5)]));
        let nodes = plan(&engine, &log).unwrap().nodes;
        let known: Vec<(u64, &str)> = nodes.iter().map(|info| (info.node, info.peer_address.as_str())).collect();
        assert_eq!(known, [(2, "10.0.0.2:1"), (3, ""), (9, "10.0.0.9:1")], "1 and 8 were removed");
        engine.write(&[record(ME, 5)]).unwrap();
        assert!(matches!(plan(&engine, &log), Err(RecoveryError::Removed)));
    }

    #[test]
    fn a_change_of_members_that_was_under_way_counts() {
        let (engine, log) = bootstrapped();
        let joint = three().change(&[dstore_raft::Change::AddVoter(NodeId(4))]).unwrap();
        append(&log, USER_RANGE, 3, 2, EntryKind::Config, joint.encode());
        let recovery = plan(&engine, &log).unwrap();
        let nodes: Vec<u64> = recovery.nodes.iter().map(|info| info.node).collect();
        assert_eq!((&recovery.ranges[1].members, &nodes[..]), (&joint, &[1, 2, 3, 4][..]));
    }

    #[test]
    fn a_founder_that_never_flushed_goes_on_from_its_log() {
        let (_, log) = bootstrapped();
        let engine = MemoryEngine::new();
        carry_out(&engine, &log, usize::MAX, usize::MAX);
        assert_recovered(&engine, &log, [Position::new(2, 2); 2]);
        let (engine, log) = (MemoryEngine::new(), MemoryLog::new());
        carry_out(&engine, &log, usize::MAX, usize::MAX);
        assert_recovered(&engine, &log, [Position::new(1, 1); 2]);
    }

    #[test]
    fn data_ahead_of_the_log_is_what_counts() {
        let (engine, log) = bootstrapped();
        BOOTSTRAP_RANGES.iter().for_each(|range| apply(&engine, *range, Position::new(9, 4), &three()));
        assert_eq!(plan(&engine, &log).unwrap().ranges[0].last, Position::new(9, 4));
        carry_out(&engine, &log, usize::MAX, usize::MAX);
        assert_recovered(&engine, &log, [Position::new(9, 4); 2]);
    }

    #[test]
    fn nothing_to_go_on_with_is_refused() {
        let (engine, log) = (MemoryEngine::new(), MemoryLog::new());
        let joined = Recovery::plan(&engine, &log, ME, &[]);
        assert!(matches!(joined, Err(RecoveryError::NoData(RangeId(0)))), "{joined:?}");
        apply(&engine, RangeId(0), Position::new(9, 4), &three());
        let lost_log = plan(&engine, &log);
        assert!(matches!(lost_log, Err(RecoveryError::Node(NodeError::LogMissing { .. }))), "{lost_log:?}");
        submit(&log, vec![LogOp::Reset { range: RangeId(0), begin: Position::new(20, 5) }]);
        let gap = plan(&engine, &log);
        assert!(matches!(gap, Err(RecoveryError::Node(NodeError::LogGap { .. }))), "{gap:?}");
        let (engine, log) = bootstrapped();
        append(&log, USER_RANGE, 3, 2, EntryKind::Config, Bytes::from_static(b"garbage"));
        let damaged = plan(&engine, &log);
        assert!(matches!(damaged, Err(RecoveryError::Entry { .. })), "{damaged:?}");
    }
}
