//! [`Recovery`]: one or more survivors continue without the other nodes, as a new cluster. No data moves between them.
//!
//! Raft has no safe answer to the loss of a majority, and neither has this: **acknowledged writes that only the lost nodes have are gone.**
//!
//! Each survivor computes the same choice of replicas from the [inventories](Inventory) of all. It brings its data to the ends of its logs,
//! including entries that may not be committed: they may have been acknowledged. Then one batch removes the old cluster from the data:
//!
//! ```text
//!  replicas                     only the chosen ones
//!  members of each range        the new node alone
//!  applied state of each range  the end of its log
//!  remembered requests          none: they came through gateways of the old cluster
//!  records of nodes             none, not even of removed ones; a new node writes its own when it serves
//!  descriptors of ranges        the chosen ranges, on the survivor with the chosen metadata: the first node
//!  a split or a merge           one that has moved its boundary is tidied up by the new cluster; any other is given up
//!  records of transactions      only those that the new cluster has to commit
//! ```
//!
//! The log restarts after that data. The caller gives the node a new id and its cluster a new id too, so the nodes of
//! the old cluster and this node refuse each other. Every step can be repeated after a crash.
//!
//! If a majority of the old nodes runs again, the old cluster continues. The two clusters do not interfere, but each
//! has its own writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use dstore_raft::{Configuration, EntryId, NodeId};
use dstore_range::{
    GLOBAL_CHANGE_FEEDS_RANGE, LocalDescriptor, METADATA_RANGE, SplitMergePhase, Tombstone, spans_of, to_raft_entry_id,
};
use dstore_storage::layout::{Stamp, local, system, tag};
use dstore_storage::log::HardState;
use dstore_storage::{EngineError, Log, LogError, LogOp, Position, RangeId, Reader, WriteOp};

use super::inventory::{Inventory, Replica};
use super::level_20;
use super::records::{NewRange, delete, describe};
use super::survey::Survey;
use super::transactions::Ledger;
use crate::NodeError;
use crate::level_20::unsplit::has_metadata;
use crate::metadata::{self, USER_RANGE};
use crate::replica_choice::{Candidate, choose};

/// Why survivors cannot continue.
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
    #[error("no survivor has the range with users, scripts and settings: add another survivor, or restore a backup")]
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

/// Writes one batch to the data. Batches must be written in the order of the calls.
pub type WriteBatch<'a> = dyn FnMut(&[WriteOp]) -> Result<(), EngineError> + 'a;

/// The ranges of the new cluster, and their nodes.
#[derive(Clone, Debug)]
pub struct Recovery {
    chosen: Vec<Chosen>,
    lost: Vec<NewRange>,
    first: u64,
    ledger: Ledger,
    /// No survivor has a range with a higher id or generation.
    id_max: u64,
}

/// A replica that the new cluster keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    /// Its range.
    pub range: RangeId,
    /// Its shape in the new cluster. None for the system range, and if the cluster has never split.
    pub shape: Option<LocalDescriptor>,
    /// The old id of its node.
    pub survivor: u64,
    /// The new id of its node.
    successor: u64,
    /// The end of its log.
    pub last: Position,
    /// Its last stamp.
    pub stamp: Stamp,
}

impl Chosen {
    fn new(survivor: &Inventory, replica: &Replica) -> Chosen {
        Chosen {
            range: RangeId(replica.range),
            shape: LocalDescriptor::decode(&replica.shape).as_ref().map(settled),
            survivor: survivor.node,
            successor: survivor.successor,
            last: replica.last(),
            stamp: Stamp::from_u64(replica.stamp),
        }
    }
}

impl Recovery {
    /// Chooses the replicas. The order of the inventories does not matter.
    ///
    /// # Errors
    ///
    /// No survivor has the metadata.
    pub fn plan(inventories: &[Inventory]) -> Result<Recovery, RecoveryError> {
        let candidates = candidates(inventories);
        let numbers = candidates.iter().filter_map(|it| Some(it.range.0.max(settled(it.shape.as_ref()?).generation)));
        let id_max = numbers.max().unwrap_or(0);
        let (mut chosen, mut ledger) = (Vec::new(), Ledger::default());
        for Candidate { range, source: (survivor, replica), .. } in choose(candidates, &BTreeMap::new()) {
            ledger.add(range, &replica.account);
            chosen.push(Chosen::new(survivor, replica));
        }
        let with_metadata = chosen.iter().find(|it| has_metadata(it.range, it.shape.as_ref()));
        let first = with_metadata.ok_or(RecoveryError::NoMetadata)?.successor;
        let spans = Vec::from_iter(chosen.iter().map(|it| spans_of(it.range, it.shape.as_ref())));
        let mut lost = Vec::new();
        for span in gaps(tag::USER..tag::USER + 1, spans.iter().flat_map(|spans| spans.iter().cloned())) {
            let generation = id_max.saturating_add(1 + lost.len() as u64);
            let range = if span.start == [tag::USER][..] { USER_RANGE } else { RangeId(generation) };
            ledger.split(METADATA_RANGE, range);
            lost.push(NewRange { range, shape: LocalDescriptor { span, generation, phase: None }, node: first });
        }
        Ok(Recovery { chosen, lost, first, ledger, id_max })
    }

    /// The replicas that are kept, by their first keys.
    pub fn chosen(&self) -> &[Chosen] {
        &self.chosen
    }

    /// The keys that no survivor has. They become empty ranges: [`Recovery::carry_out`] does not ask.
    pub fn lost(&self) -> &[NewRange] {
        &self.lost
    }

    /// The new id of the node that the others join.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// Whether a transaction would stay written in only some of its ranges. [`Recovery::carry_out`] does not ask.
    pub fn tears_transactions(&self) -> bool {
        self.ledger.imbalance() != 0
    }

    /// Turns the data of the survivor with the inventory `own` into that of its successor. `founders` are as for [`Survey::of`].
    /// `data` must see what `write` wrote. After a crash it can be repeated with the same inventories.
    ///
    /// Returns the operations to submit to the log afterwards, all at once, **after a flush has made the data durable**.
    ///
    /// # Errors
    ///
    /// The log cannot be read, the data cannot be written, or they do not lead to the inventory.
    pub fn carry_out(
        &self,
        (own, founders): (&Inventory, &[u64]),
        data: &dyn Reader,
        log: &dyn Log,
        write: &mut WriteBatch<'_>,
    ) -> Result<Vec<LogOp>, RecoveryError> {
        let is_first = own.successor == self.first;
        let mut kept = Vec::from_iter(self.chosen.iter().filter(|it| it.survivor == own.node).cloned());
        kept.extend(is_first.then(|| Chosen::new(own, &own.system)));
        // After the last batch, the old logs may belong to replicas that are deleted.
        let alone = Configuration::new([NodeId(own.successor)], []);
        let has_left =
            |it: &Chosen| metadata::members(data, it.range).is_ok_and(|found| found.as_ref() == Some(&alone));
        if !kept.iter().all(has_left) {
            Survey::of(data, log, own.node, founders)?.replay(data, log, write)?;
        }
        for it in &kept {
            if metadata::applied(data, it.range)?.position != it.last {
                return Err(RecoveryError::Changed);
            }
        }
        let (mut ops, log_ops) = leave_cluster(&alone, &kept, data, log)?;
        let is_own = |range| {
            kept.iter().any(|it| it.range == range) || (is_first && self.lost.iter().any(|it| it.range == range))
        };
        if is_first {
            let last = self.chosen.iter().map(|it| it.stamp).max().unwrap_or(Stamp::ZERO);
            ops.extend(self.lost.iter().flat_map(|new| new.begin(last, self.ledger.metadata_version(new.range))));
            ops.extend(self.describe_ranges(data, log)?);
            // A founder would begin it anew.
            ops.extend((!is_own(USER_RANGE)).then(|| Tombstone::Departed(EntryId::default()).to_write_op(USER_RANGE)));
        }
        let is_of_own = |op: &WriteOp| op.key().and_then(|key| local::range_of(key)).is_some_and(is_own);
        ops.extend(self.ledger.close().into_iter().filter(is_of_own));
        write(&ops)?;
        Ok(log_ops)
    }

    /// Describes the ranges of the new cluster, and ends the plan. The system range may be ahead of the others, or behind.
    fn describe_ranges(&self, data: &dyn Reader, log: &dyn Log) -> Result<Vec<WriteOp>, EngineError> {
        let new = |it: &Chosen| Some(NewRange { range: it.range, shape: it.shape.clone()?, node: it.successor });
        let ranges = Vec::from_iter(self.chosen.iter().filter_map(new).chain(self.lost.iter().cloned()));
        let ids = metadata::ranges_with_records(data)?.into_iter().chain(log.ranges()).map(|range| range.0);
        let mut ops = describe(data, &ranges, ids.fold(self.id_max, u64::max))?;
        ops.extend(level_20::describe_only_range(data, &ranges, self.first)?);
        Ok(ops)
    }
}

/// The replicas of all survivors, by their nodes.
fn candidates(inventories: &[Inventory]) -> Vec<Candidate<(&Inventory, &Replica)>> {
    let mut candidates = Vec::new();
    for survivor in inventories {
        for replica in &survivor.replicas {
            let (range, last) = (RangeId(replica.range), to_raft_entry_id(replica.last()));
            let shape = LocalDescriptor::decode(&replica.shape);
            candidates.push(Candidate { range, last, shape, source: (survivor, replica) });
        }
    }
    level_20::drop_outdated(&mut candidates);
    candidates.sort_by_key(|it| it.source.0.node);
    candidates
}

/// Gives the kept replicas the members `alone`. Removes all other replicas with their logs, and the records of the old cluster's nodes.
fn leave_cluster(
    alone: &Configuration,
    kept: &[Chosen],
    data: &dyn Reader,
    log: &dyn Log,
) -> Result<(Vec<WriteOp>, Vec<LogOp>), EngineError> {
    // The members of the old cluster know the pass.
    let mut ops =
        vec![delete(system::nodes_span()), delete(system::drains_span()), WriteOp::Delete { key: system::pass_key() }];
    let mut gone = BTreeSet::from_iter(metadata::ranges_with_records(data)?.into_iter().chain(log.ranges()));
    let mut log_ops = Vec::new();
    for &Chosen { range, last, ref shape, .. } in kept {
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
    let spans = Vec::from_iter(kept.iter().map(|kept| spans_of(kept.range, kept.shape.as_ref())));
    let unowned = gaps(tag::SYSTEM..tag::INDEX + 1, spans.iter().flat_map(|spans| spans.iter().cloned()));
    ops.extend(unowned.into_iter().map(delete));
    Ok((ops, log_ops))
}

/// A range's shape in the new cluster. A sealed range opens as if the merge were declined.
fn settled(shape: &LocalDescriptor) -> LocalDescriptor {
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

/// The keys with these tags that no span has.
fn gaps(tags: Range<u8>, spans: impl Iterator<Item = Range<Bytes>>) -> Vec<Range<Bytes>> {
    let [mut start, end] = [tags.start, tags.end].map(|tag| Bytes::from(vec![tag]));
    let (mut spans, mut gaps) = (Vec::from_iter(spans.filter(|span| span.start < end)), Vec::new());
    spans.sort_by(|a, b| a.start.cmp(&b.start));
    for span in spans.into_iter().chain([end.clone()..end]) {
        gaps.extend((start < span.start).then(|| start.clone()..span.start));
        start = start.max(span.end);
    }
    gaps
}

#[cfg(test)]
mod tests {
    use dstore_raft::EntryKind;
    use dstore_range::{SYSTEM_RANGE, metadata_span};
    use dstore_storage::{Engine, Entry as LogEntry, LogIndex, MemoryEngine, MemoryLog, Term};
    use dstore_wire::kind_number;
    use dstore_wire::messages::{Descriptor, NodeRecord};
    use prost::Message as _;

    use super::*;
    use crate::AppliedState;
    use crate::metadata::BOOTSTRAP_RANGES;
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

    fn survey(engine: &MemoryEngine, log: &MemoryLog) -> Result<Survey, RecoveryError> {
        let survey = Survey::of(engine, log, ME, &FOUNDERS)?;
        survey.check_alone().map(|()| survey)
    }

    /// Runs the recovery, but only the first `batches` batches and the first `ops` log operations.
    fn carry_out(engine: &MemoryEngine, log: &MemoryLog, batches: usize, ops: usize) {
        let mut left = batches;
        let mut write = |batch: &[WriteOp]| {
            left = left.checked_sub(1).ok_or(EngineError::Busy("the power is gone".to_owned()))?;
            engine.write(batch)
        };
        let all = [Inventory::of(&survey(engine, log).unwrap(), NEW)];
        if let Ok(mut log_ops) = Recovery::plan(&all).unwrap().carry_out((&all[0], &FOUNDERS), engine, log, &mut write)
        {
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
        let own = survey(&engine, &log).unwrap();
        let found = &own.ranges[&USER_RANGE];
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
        let nodes = survey(&engine, &log).unwrap().nodes();
        let known: Vec<(u64, &str)> = nodes.iter().map(|info| (info.node, info.peer_address.as_str())).collect();
        assert_eq!(known, [(2, "10.0.0.2:1"), (3, ""), (9, "10.0.0.9:1")], "1 and 8 were removed");
        engine.write(&[record(ME, 5)]).unwrap();
        assert!(matches!(survey(&engine, &log), Err(RecoveryError::Removed)));
    }

    #[test]
    fn a_change_of_members_that_was_under_way_counts() {
        let (engine, log) = bootstrapped();
        let joint = three().change(&[dstore_raft::Change::AddVoter(NodeId(4))]).unwrap();
        append(&log, USER_RANGE, 3, 2, EntryKind::Config, joint.encode());
        let own = survey(&engine, &log).unwrap();
        let nodes: Vec<u64> = own.nodes().iter().map(|info| info.node).collect();
        assert_eq!((&own.ranges[&USER_RANGE].members, &nodes[..]), (&joint, &[1, 2, 3, 4][..]));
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
    fn a_founder_with_a_metadata_range_that_never_flushed_keeps_its_shapes() {
        // The power fails after each number of batches.
        for batches in 0..=8 {
            let (engine, log) = (MemoryEngine::new(), MemoryLog::new());
            for range in [SYSTEM_RANGE, USER_RANGE, METADATA_RANGE] {
                submit(&log, vec![LogOp::Reset { range, begin: Position::new(1, 1) }]);
                append(&log, range, 2, 2, EntryKind::Blank, Bytes::new());
            }
            carry_out(&engine, &log, batches, 0);
            carry_out(&engine, &log, usize::MAX, usize::MAX);
            assert_recovered(&engine, &log, [Position::new(2, 2); 2]);
            for (range, span) in metadata::first_ranges(&[]) {
                assert_eq!(dstore_range::stored_descriptor(&engine, range).unwrap().map(|shape| shape.span), span);
            }
            assert_eq!(metadata::applied(&engine, METADATA_RANGE).unwrap().position, Position::new(2, 2));
            assert!(engine.get(&system::descriptor_key(METADATA_RANGE)).unwrap().is_some());
        }
    }

    #[test]
    fn data_ahead_of_the_log_is_what_counts() {
        let (engine, log) = bootstrapped();
        BOOTSTRAP_RANGES.iter().for_each(|range| apply(&engine, *range, Position::new(9, 4), &three()));
        assert_eq!(survey(&engine, &log).unwrap().ranges[&SYSTEM_RANGE].last, Position::new(9, 4));
        carry_out(&engine, &log, usize::MAX, usize::MAX);
        assert_recovered(&engine, &log, [Position::new(9, 4); 2]);
    }

    #[test]
    fn nothing_to_go_on_with_is_refused() {
        let (engine, log) = (MemoryEngine::new(), MemoryLog::new());
        let joined = Survey::of(&engine, &log, ME, &[]);
        assert!(matches!(joined, Err(RecoveryError::NoData(RangeId(0)))), "{joined:?}");
        apply(&engine, RangeId(0), Position::new(9, 4), &three());
        let lost_log = survey(&engine, &log);
        assert!(matches!(lost_log, Err(RecoveryError::Node(NodeError::LogMissing { .. }))), "{lost_log:?}");
        submit(&log, vec![LogOp::Reset { range: RangeId(0), begin: Position::new(20, 5) }]);
        let gap = survey(&engine, &log);
        assert!(matches!(gap, Err(RecoveryError::Node(NodeError::LogGap { .. }))), "{gap:?}");
        let (engine, log) = bootstrapped();
        append(&log, USER_RANGE, 3, 2, EntryKind::Config, Bytes::from_static(b"garbage"));
        let damaged = survey(&engine, &log);
        assert!(matches!(damaged, Err(RecoveryError::Entry { .. })), "{damaged:?}");
    }

    #[test]
    fn a_cluster_that_has_never_split_continues_from_the_best_of_several_survivors() {
        let disks = [bootstrapped(), lived()];
        let all = [0, 1].map(|at: usize| {
            let own = Survey::of(&disks[at].0, &disks[at].1, FOUNDERS[at], &FOUNDERS).unwrap();
            Inventory::of(&own, [NEW + 1, NEW][at])
        });
        let recovery = Recovery::plan(&all).unwrap();
        assert_eq!((recovery.first(), recovery.lost().len()), (NEW, 0));
        for (own, (engine, log)) in all.iter().zip(&disks) {
            submit(log, recovery.carry_out((own, &FOUNDERS), engine, log, &mut |batch| engine.write(batch)).unwrap());
        }
        let [(other_engine, other_log), (engine, log)] = &disks;
        assert_recovered(engine, log, [Position::new(3, 2), Position::new(4, 3)]);
        assert!(other_log.ranges().is_empty() && metadata::ranges_with_records(other_engine).unwrap().is_empty());
    }

    /// Id, first and last cut (`<` and `>` are the ends), generation, term and index.
    type Row = (u64, &'static [u8; 2], u64, u64, u64);

    /// The chosen ranges with their survivors, and the lost ones.
    fn plan(survivors: &[&[Row]]) -> String {
        let split_key = |letter| match letter {
            b'<' => Bytes::from(vec![tag::USER]),
            b'>' => Bytes::from(vec![tag::USER + 1]),
            _ => Bytes::from(vec![tag::USER, 0, letter]),
        };
        let replica = |&(range, &[start, end], generation, term, index): &Row| {
            let span = if range == METADATA_RANGE.0 { metadata_span() } else { split_key(start)..split_key(end) };
            Replica {
                range,
                shape: LocalDescriptor { span, generation, phase: None }.encode(),
                term,
                index,
                ..Replica::default()
            }
        };
        let mut inventories = Vec::from_iter((0xa..).zip(survivors).map(|(node, rows)| {
            let replicas = rows.iter().chain(&[(2, b"<>", 2, 2, 2)]).map(replica).collect();
            Inventory { node, successor: node, replicas, ..Inventory::default() }
        }));
        let Recovery { mut chosen, lost, .. } = Recovery::plan(&inventories).unwrap();
        inventories.reverse();
        assert_eq!(Recovery::plan(&inventories).unwrap().chosen, chosen);
        chosen.pop();
        let chosen = chosen.iter().map(|it| format!("{}{:x}", it.range, it.survivor));
        Vec::from_iter(chosen.chain(lost.iter().map(|new| format!("-{}", new.range)))).join(" ")
    }

    #[test]
    fn the_highest_term_wins_and_then_the_longest_log() {
        assert_eq!(
            plan(&[&[(1, b"<m", 3, 2, 90), (3, b"m>", 3, 2, 8)], &[(1, b"<m", 3, 3, 9), (3, b"m>", 3, 2, 7)]]),
            "1b 3a"
        );
    }

    #[test]
    fn a_split_or_a_merge_counts_unless_another_log_refutes_it() {
        let split: &[Row] = &[(1, b"<m", 3, 2, 9), (3, b"m>", 3, 1, 1)];
        assert_eq!(plan(&[split, &[(1, b"<>", 2, 2, 8)]]), "1a 3a");
        assert_eq!(plan(&[split, &[(1, b"<>", 2, 3, 9)]]), "1b");
        let merged: &[Row] = &[(1, b"<>", 4, 2, 20)];
        assert_eq!(plan(&[merged, &[(1, b"<m", 3, 2, 19), (3, b"m>", 3, 2, 5)]]), "1a");
        assert_eq!(plan(&[merged, &[(1, b"<m", 3, 2, 19), (3, b"m>", 4, 2, 6)]]), "1b 3b");
    }

    #[test]
    fn keys_are_lost_if_no_replica_has_them_or_only_an_outdated_one() {
        assert_eq!(plan(&[&[(1, b"<g", 4, 2, 9)], &[(3, b"m>", 3, 2, 5)]]), "1a 3b -5");
        assert_eq!(plan(&[&[(1, b"<>", 2, 2, 9)], &[(3, b"m>", 3, 2, 5)]]), "3b -1");
    }
}
