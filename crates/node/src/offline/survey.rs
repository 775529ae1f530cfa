//! [`Survey`]: follows a surviving node's logs to their ends, through splits and merges, and replays them in the right order.
//!
//! A child's entries follow the entry that splits its parent. The entries of an absorbed range precede the entry that absorbs it.

use std::collections::{BTreeMap, BTreeSet};

use dstore_raft::{Configuration, NodeId, Restored};
use dstore_range::{
    LocalDescriptor, SplitMergePhase, boundary_ops, metadata_span, read_moved_away_entry, stored_descriptor,
    to_storage_position, tombstone_ops,
};
use dstore_storage::layout::{Stamp, local, tag};
use dstore_storage::{Log, LogIndex, Position, RangeId, Reader, Term, WriteOp};
use dstore_wire::messages::NodeRecord;

use super::level_20;
use super::recovery::{RecoveryError, WriteBatch};
use super::state::{Content, NodeInfo, RangeState};
use super::transactions::Ledger;
use crate::metadata::{self, BOOTSTRAP_RANGES, USER_RANGE, first_ranges, node_written_by, ranges_in};
use crate::{AppliedState, Entry, NodeError};

/// Bytes of entries per read from the log.
const READ_BYTES: usize = 4 << 20;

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
    members_applied: Configuration,
    /// Its shape at `last`.
    pub(super) shape: Option<LocalDescriptor>,
    /// Its last stamp then.
    pub stamp: Stamp,
}

/// The replicas of one survivor at the ends of its logs.
#[derive(Debug, Default)]
pub struct Survey {
    pub(super) node: u64,
    founders: Vec<u64>,
    /// The ranges whose logs are still to be followed.
    waiting: BTreeMap<RangeId, RangeRecovery>,
    /// The ranges that exist at the ends of the logs.
    pub(super) ranges: BTreeMap<RangeId, RangeRecovery>,
    /// Replicas whose keys a snapshot has taken. The crash came before their removal.
    replaced: Vec<RangeId>,
    /// The first shapes of a founder whose data has none yet.
    unflushed: Vec<(RangeId, LocalDescriptor)>,
    /// Each step replays a range up to an entry.
    steps: Vec<(RangeId, LogIndex)>,
    /// The left and the right range of the first merge that may be committed, but that this node cannot carry out. The left range's log
    /// counts only up to there.
    blocked_merge: Option<(RangeId, RangeId)>,
    pub(super) has_all_keys: bool,
    records: BTreeMap<u64, NodeRecord>,
    pub(super) ledger: Ledger,
}

/// The position at which every range begins. It was never in a log.
pub(super) fn founding() -> Position {
    to_storage_position(Restored::bootstrap(Configuration::default()).applied)
}

impl Survey {
    /// Reads the data and the log of `node`. `founders` are the founders of the cluster, or empty if the node joined later: a founder knows
    /// the first state of the first ranges, which may not be flushed yet.
    ///
    /// # Errors
    ///
    /// The node never caught up, or its data or log cannot be read.
    pub fn of(data: &dyn Reader, log: &dyn Log, node: u64, founders: &[u64]) -> Result<Survey, RecoveryError> {
        let mut shapes = BTreeMap::new();
        for range in ranges_in(data)? {
            shapes.insert(range, stored_descriptor(data, range)?);
        }
        // Range 1 is like any other: it may be dropped, or may never have come. Only a node without data may be its founder.
        let has_had_ranges = shapes.values().any(Option::is_some) || read_moved_away_entry(data, USER_RANGE)?.is_some();
        let is_empty = metadata::applied(data, USER_RANGE)?.position == Position::default();
        if has_had_ranges && is_empty {
            shapes.remove(&USER_RANGE);
        }
        let stored = Survey::from_shapes(data, log, (node, founders), &shapes)?;
        let is_unflushed_founder = is_empty && !has_had_ranges && !founders.is_empty();
        if !is_unflushed_founder || level_20::began_without_shapes(&stored, log) {
            return Ok(stored);
        }

        // No split has created the metadata range, so the cluster was founded with it.
        let first = Vec::from_iter(
            first_ranges(&[])
                .into_iter()
                .filter_map(|(range, span)| Some((range, LocalDescriptor::at_bootstrap(span?)))),
        );
        shapes.extend(first.iter().map(|(range, shape)| (*range, Some(shape.clone()))));
        let founded = Survey { unflushed: first, ..Survey::from_shapes(data, log, (node, founders), &shapes)? };
        // Any other log belongs to a range that the cluster was founded with too. Its cut is unknown here.
        let is_followed = |range| founded.steps.iter().any(|(followed, _)| *followed == range);
        let has_all_logs = log.ranges().into_iter().all(is_followed);
        Ok(if has_all_logs { founded } else { stored })
    }

    /// Follows the logs of the ranges that begin with these shapes.
    fn from_shapes(
        data: &dyn Reader,
        log: &dyn Log,
        (node, founders): (u64, &[u64]),
        shapes: &BTreeMap<RangeId, Option<LocalDescriptor>>,
    ) -> Result<Survey, RecoveryError> {
        let records = metadata::nodes(data)?.into_iter().map(|record| (record.node, record)).collect();
        let mut survey = Survey { node, founders: founders.to_vec(), records, ..Survey::default() };
        let replaces =
            |new: &LocalDescriptor, old: &LocalDescriptor| new.overlaps(old) && new.generation > old.generation;
        for (&range, shape) in shapes {
            if shape.as_ref().is_some_and(|old| shapes.values().flatten().any(|new| replaces(new, old))) {
                survey.replaced.push(range);
                continue;
            }
            let RangeState { applied, members } = RangeState::read(data, range)?;
            let stamp = applied.stamp;
            let (applied, members) = if applied.position == Position::default() {
                let founders = Configuration::new(founders.iter().map(|node| NodeId(*node)), []);
                (founding(), Some(founders).filter(|members| !members.is_empty()))
            } else {
                (applied.position, members)
            };
            survey.ledger.read(range, data)?;
            survey.add(log, (range, applied, stamp), members.ok_or(RecoveryError::NoData(range))?, shape.clone())?;
        }
        while let Some(&range) = survey.waiting.keys().next() {
            survey.follow_range(log, range)?;
        }
        survey.has_all_keys = survey.covers_all_keys(log);
        Ok(survey)
    }

    /// Checks that this node can be the only survivor, and keep all that it has.
    ///
    /// # Errors
    ///
    /// It lacks keys or entries that other nodes may have, or was removed.
    pub fn check_alone(&self) -> Result<(), RecoveryError> {
        if let Some((left, right)) = self.blocked_merge {
            Err(RecoveryError::Merge { left, right })
        } else if !self.has_all_keys {
            Err(RecoveryError::MissingRange)
        } else if self.records.get(&self.node).is_some_and(NodeRecord::is_removed) {
            Err(RecoveryError::Removed)
        } else {
            Ok(())
        }
    }

    /// The state of each range that exists at the ends of the logs.
    pub fn ranges(&self) -> impl Iterator<Item = &RangeRecovery> {
        self.ranges.values()
    }

    /// The nodes of the cluster, including this one, except removed ones. Addresses are the last that this node knows.
    pub fn nodes(&self) -> Vec<NodeInfo> {
        let mut all = BTreeSet::from_iter(self.ranges().flat_map(|found| found.members.members()).map(|node| node.0));
        all.extend(self.records.keys().chain(&self.founders).chain([&self.node]).copied());
        let known = all.into_iter().map(|node| {
            let unknown = || NodeRecord { node, ..NodeRecord::default() };
            self.records.get(&node).cloned().unwrap_or_else(unknown)
        });
        known.filter(|record| !record.is_removed()).map(NodeInfo::from).collect()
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
        // A founder may have no data yet: write the bootstrap state. The shapes come in one batch, because a repetition goes by them.
        let founders = Configuration::new(self.founders.iter().map(|node| NodeId(*node)), []);
        let first = Vec::from_iter(self.unflushed.iter().flat_map(|(range, shape)| {
            let span = WriteOp::Put { key: local::span_key(*range), value: shape.encode() };
            let applied = AppliedState { position: founding(), ..AppliedState::default() };
            [span, put_members(*range, &founders), put(*range, applied)]
        }));
        if !first.is_empty() {
            write(&first)?;
        }
        for found in self.ranges.values().filter(|found| BOOTSTRAP_RANGES.contains(&found.range)) {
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

    fn add(
        &mut self,
        log: &dyn Log,
        (range, applied, stamp): (RangeId, Position, Stamp),
        members: Configuration,
        shape: Option<LocalDescriptor>,
    ) -> Result<(), RecoveryError> {
        let (last, seen) = end_of(log, range, applied)?;
        let (term, members_applied) = (seen.max(last.term).max(applied.term), members.clone());
        let found = RangeRecovery { range, term, applied, last, members, members_applied, shape, stamp };
        let is_new = !self.ranges.contains_key(&range) && self.waiting.insert(range, found).is_none();
        if is_new { Ok(()) } else { Err(RecoveryError::MissingRange) }
    }

    /// Follows a range to the end of its log, unless that has happened.
    fn follow_range(&mut self, log: &dyn Log, range: RangeId) -> Result<(), RecoveryError> {
        let Some(mut found) = self.waiting.remove(&range) else { return Ok(()) };
        let (mut last, mut declined) = (found.applied, None);
        follow(log, range, found.applied.index..found.last.index, |position, content| {
            match (content, declined) {
                // A leader logs effects behind a merge only once that is committed.
                (Content::Effects(_), Some(right)) => self.blocked_merge = self.blocked_merge.or(Some((range, right))),
                (_, Some(_)) | (Content::Blank | Content::Unreadable(_), None) => {}
                (Content::Configuration(changed), None) => found.members = changed,
                (Content::Effects(entry), None) => declined = self.take_entry(log, (&mut found, last.index), &entry)?,
            }
            last = if declined.is_none() { position } else { last };
            Ok(())
        })?;
        self.steps.push((range, last.index));
        self.ranges.insert(range, RangeRecovery { last, ..found });
        Ok(())
    }

    /// Takes in the entry behind `previous`. If it is a merge that this node cannot carry out, returns the right range. If that range has
    /// gone on by itself, the merge was never committed.
    fn take_entry(
        &mut self,
        log: &dyn Log,
        (found, previous): (&mut RangeRecovery, LogIndex),
        entry: &Entry,
    ) -> Result<Option<RangeId>, RecoveryError> {
        if let Some(shape) = entry.ops.last().and_then(LocalDescriptor::from_write_op) {
            if let Some((child, first)) = shape.split_child() {
                self.add(log, (child, founding(), entry.last_stamp), found.members.clone(), Some(first))?;
                self.ledger.split(found.range, child);
            } else if let Some(SplitMergePhase::Absorbed(absorbed)) = shape.phase {
                let right = RangeId(absorbed.range);
                self.steps.push((found.range, previous));
                self.follow_range(log, right)?;
                match self.ranges.get(&right).and_then(|right| right.shape.as_ref()) {
                    Some(LocalDescriptor { phase: Some(SplitMergePhase::Sealed(sealed)), .. })
                        if sealed.plan == shape.generation => {}
                    Some(own) if own.generation >= shape.generation => return Ok(Some(right)),
                    _ => {
                        self.blocked_merge = self.blocked_merge.or(Some((found.range, right)));
                        return Ok(Some(right));
                    }
                }
                self.ranges.remove(&right);
                self.ledger.remove(right);
            }
            found.shape = Some(shape);
        }
        found.stamp = entry.last_stamp;
        entry.ops.iter().for_each(|op| self.ledger.note(found.range, op));
        self.records.extend(entry.ops.iter().filter_map(node_written_by).map(|record| (record.node, record)));
        Ok(None)
    }

    /// Whether each key has exactly one range.
    fn covers_all_keys(&self, log: &dyn Log) -> bool {
        let shapes = self.ranges.values().filter_map(|found| found.shape.as_ref());
        let mut ends: BTreeMap<&[u8], &[u8]> =
            shapes.map(|shape| (&shape.span.start[..], &shape.span.end[..])).collect();
        if level_20::has_only_range(self, log) {
            return true;
        }
        // Only the system range has no span.
        let is_each_counted = ends.len() + 1 == self.ranges.len() && ends.remove(&metadata_span().start[..]).is_some();
        let bounds: Vec<_> = std::iter::successors(Some(&[tag::USER][..]), |end| ends.get(end).copied()).collect();
        is_each_counted && bounds.len() == ends.len() + 1 && bounds.last() == Some(&&[tag::USER + 1][..])
    }
}

/// Passes the entries behind the first index, up to the last one, to `visit`. An unreadable entry is an error.
pub(super) fn follow(
    log: &dyn Log,
    range: RangeId,
    entries: std::ops::Range<LogIndex>,
    mut visit: impl FnMut(Position, Content) -> Result<(), RecoveryError>,
) -> Result<(), RecoveryError> {
    let (mut next, end) = (entries.start.next(), entries.end.next());
    while next < end {
        for entry in log.entries(range, next, end, READ_BYTES)? {
            next = entry.index.next();
            let position = entry.position();
            match Content::of(entry.kind, &entry.payload) {
                Content::Unreadable(what) => return Err(RecoveryError::Entry { range, position, what }),
                content => visit(position, content)?,
            }
        }
    }
    Ok(())
}

/// The last entry of a range's log and the newest term in it. If the log does not connect to the data, as after some
/// crashes, the data counts.
fn end_of(log: &dyn Log, range: RangeId, applied: Position) -> Result<(Position, Term), RecoveryError> {
    let Some(status) = log.status(range) else {
        if applied != founding() {
            return Err(NodeError::LogMissing { range, applied }.into());
        }
        return Ok((applied, Term::default()));
    };
    if status.begin.index > applied.index {
        return Err(NodeError::LogGap { range, begin: status.begin, applied }.into());
    }
    let is_ahead = dstore_storage::log::begin_at_applied(log, range, applied).is_some();
    Ok((if is_ahead { applied } else { status.last }, status.hard_state.term))
}
