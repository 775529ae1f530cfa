//! A node's share of a recovery: it reports its replicas, and reopens the chosen ones as the only voters of their ranges.
//!
//! A revival only appends to the replica's log. So it is atomic, and Raft commits and applies the rest of that log as after any election.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_raft::{Configuration, EntryId, EntryKind, NodeId};
use dstore_range::{
    AppliedState, Entry, LocalDescriptor, METADATA_RANGE, NodeError, Range, RangeCommand, SYSTEM_RANGE,
    read_moved_away_entry, spans_of,
};
use dstore_storage::layout::library::{self, Table};
use dstore_storage::layout::{Stamp, local, system};
use dstore_storage::{Engine, EngineError, LogIndex, LogOp, RangeId, Reader, Term, WriteOp};
use dstore_wire::operations::{Inspected, RangeShape, ReplicaReport, Revival};
use dstore_wire::plan::Plan;
use dstore_wire::{Now, kind_number};

use super::Ranges;
use crate::cluster::store::Store;
use crate::level_20::unsplit::has_metadata;
use crate::metadata;
use crate::offline::NewRange;

/// Raft refuses terms near the end of their type. A peer that orders one above this is faulty.
const TERM_MAX: u64 = 1 << 60;

/// The count of changes of users skips so many. A gateway that has heard of a lost change would otherwise wait for it for ever.
const USER_CHANGES_LEAP: u64 = 1 << 20;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Revivals {
    /// The ranges that were given up, and whose first records are not durable yet. A log must not begin before its data.
    unflushed: BTreeMap<RangeId, Revival>,
    /// The last report of each replica, with its applied index then. It saves reading a long log again.
    reports: BTreeMap<RangeId, (LogIndex, ReplicaReport)>,
}

impl Revivals {
    pub(super) fn is_unflushed(&self, id: RangeId) -> bool {
        self.unflushed.contains_key(&id)
    }
}

impl<E: Engine> Ranges<E> {
    /// Reports this node's replicas, and what it has heard of all ranges.
    pub(super) fn report_replicas(&mut self) -> Result<Inspected, NodeError> {
        let mut reports = BTreeMap::new();
        for replica in self.iter() {
            if read_moved_away_entry(self.engine(), replica.id())?.is_none() {
                reports.insert(replica.id(), (replica.applied_state().position.index, self.report(replica)?));
            }
        }
        let replicas = reports.values().map(|(_, report)| report.clone()).collect();
        self.revivals.reports = reports;
        let report = self.reports().iter().map(|reported| &reported.report);
        Ok(Inspected {
            replicas,
            heard: report.map(|it| RangeShape { range: it.range, shape: it.shape.clone(), term: it.term }).collect(),
            given_up: self.revivals.unflushed.keys().map(|id| id.0).collect(),
            ..Inspected::default()
        })
    }

    fn report(&self, replica: &Range<E>) -> Result<ReplicaReport, NodeError> {
        let (id, status, applied) = (replica.id(), replica.raft_status(), replica.applied_state());
        let leads = replica.is_leader() && applied.position.term == status.term;
        let (last_term, last_index) = (status.last.term.0, status.last.index.0);
        if let Some((index, known)) = self.revivals.reports.get(&id)
            && *index == applied.position.index
            && (known.last_term, known.last_index, known.of.term) == (last_term, last_index, status.term.0)
        {
            return Ok(ReplicaReport { leads, ..known.clone() });
        }
        let mut report = ReplicaReport {
            of: RangeShape {
                range: id.0,
                shape: replica.descriptor().map(LocalDescriptor::encode),
                term: status.term.0,
            },
            last_term,
            last_index,
            members: replica.status().members.encode(),
            leads,
            stamp: applied.stamp.as_u64(),
            children: Vec::new(),
            metadata_version: self.metadata_version_of(id)?,
            plan: self.descriptors().plan.as_ref().map_or(0, |plan| plan.number),
        };
        metadata::visit_logged(&*self.resources.log, id, applied.position.index, |_, entry| add(&mut report, &entry))?;
        Ok(report)
    }

    fn metadata_version_of(&self, id: RangeId) -> Result<u64, EngineError> {
        Ok(self.engine().get(&local::library_version_key(id))?.as_deref().and_then(local::decode_count).unwrap_or(0))
    }

    /// Carries out an order, unless it is outdated or this is a bad moment. The order is repeated then.
    pub(super) fn revive(&mut self, now: Now, order: &Revival) -> Result<(), NodeError> {
        let id = RangeId(order.range);
        let last = self.status(id).map(|replica| replica.last).unwrap_or_default();
        let is_current = last == EntryId::new(Term(order.last_term), LogIndex(order.last_index));
        if !is_current || !(last.term.0 + 2..TERM_MAX).contains(&order.term) {
            return Ok(());
        }
        if order.is_given_up { self.give_up(now, order) } else { self.reopen_alone(now, order) }
    }

    fn reopen_alone(&mut self, now: Now, order: &Revival) -> Result<(), NodeError> {
        let (id, log) = (RangeId(order.range), self.resources.log.clone());
        let Some(replica) = self.get(id).filter(|replica| replica.has_data()) else { return Ok(()) };
        let (last, verdict) = (replica.status().last, replica.status().verdict.clone());
        let is_busy = replica.status().is_writing || replica.is_receiving_snapshot() || self.has_jobs(id);
        let is_logged = log.status(id).is_some_and(|status| dstore_range::to_raft_entry_id(status.last) == last);
        if is_busy || !is_logged || replica.is_leader() || replica.leader_contact(now.mono).is_some() {
            return Ok(());
        }
        let (mut payloads, mut ops) = (Vec::new(), Vec::new());
        let report = self.report(replica)?;
        let stamp = Stamp::next(report.stamp, 0);
        if has_metadata(id, report.of.shape.as_ref()) {
            ops.push(self.skip_user_changes(replica)?);
        }
        let shape = order.shape.as_deref().and_then(LocalDescriptor::decode);
        ops.extend(shape.map(|shape| WriteOp::Put { key: local::span_key(id), value: shape.encode() }));
        if !ops.is_empty() {
            payloads.push((EntryKind::Normal, Entry { stamp, last_stamp: stamp, ops }.encode()));
        }
        let learners = order.learners.iter().copied().map(NodeId).filter(|node| *node != self.me());
        payloads.push((EntryKind::Config, Configuration::new([self.me()], learners).encode()));
        let entries = (1..).zip(payloads).map(|(count, (kind, payload)): (u64, _)| dstore_storage::Entry {
            index: last.index + count,
            term: Term(order.term),
            kind: kind_number(kind),
            payload,
        });
        tracing::warn!("range {id}: this replica continues as the only voter, after entry {last}");
        self.close(id);
        // No need to wait: the replica's vote for itself becomes durable after these entries, or not at all.
        let append = LogOp::Append { range: id, entries: entries.collect() };
        log.submit(vec![append], Box::new(|_| {})).map_err(NodeError::Log)?;
        self.add(now, id, &[], None)?;
        self.send(now, id, RangeCommand::SetClockEstimate(verdict));
        Ok(())
    }

    /// The operation that raises the count of changes of users, from its value at the end of the replica's log.
    fn skip_user_changes(&self, replica: &Range<E>) -> Result<WriteOp, NodeError> {
        let key = library::key(Table::UserChanges, b"");
        let mut stored = self.engine().get(&key)?;
        metadata::visit_logged(
            &*self.resources.log,
            replica.id(),
            replica.applied_state().position.index,
            |_, entry| {
                for op in entry.ops {
                    if let WriteOp::Put { key: written, value } = op
                        && written == key
                    {
                        stored = Some(value);
                    }
                }
            },
        )?;
        let count = stored.and_then(|stored| stored[..].try_into().ok()).map_or(0, u64::from_be_bytes);
        Ok(WriteOp::Put { key, value: Bytes::copy_from_slice(&count.saturating_add(USER_CHANGES_LEAP).to_be_bytes()) })
    }

    /// Drops what this node has of a range. Once that is gone, writes the records of an empty range with the same keys.
    fn give_up(&mut self, now: Now, order: &Revival) -> Result<(), NodeError> {
        let id = RangeId(order.range);
        let shape = order.shape.as_deref().and_then(LocalDescriptor::decode).filter(|_| !self.is_everywhere(id));
        let Some(shape) = shape else { return Ok(()) };
        if self.get(id).is_some() {
            return self.drop_replica(id, EntryId::default());
        }
        self.discard_retired_log(id);
        let is_taken = self.has_log(id) || self.has_jobs(id) || !self.overlapped_by(id, Some(&shape)).is_empty();
        if is_taken || !self.may_drop(id) {
            return Ok(());
        }
        let spans = spans_of(id, Some(&shape));
        let deletions =
            spans.iter().map(|span| WriteOp::DeleteRange { start: span.start.clone(), end: span.end.clone() });
        let mut ops = Vec::from_iter(deletions);
        // Its only voter is no node. So after a crash it waits for the next recovery, and does not lead in an old term.
        let empty = NewRange { range: id, shape, node: u64::MAX };
        let stamp =
            self.iter().map(|replica| replica.applied_state().stamp).fold(Stamp::from_ms(now.wall_ms()), Stamp::max);
        ops.extend(empty.begin(stamp, self.metadata_version_of(METADATA_RANGE)?));
        match self.engine().write(&ops) {
            Err(EngineError::Busy(_)) => return Ok(()),
            written => written?,
        }
        tracing::warn!("range {id}: it is given up, and begins again on this node without keys");
        self.revivals.unflushed.insert(id, Revival { shape: None, ..order.clone() });
        self.request_flush();
        Ok(())
    }

    /// Opens the ranges that were given up, once their records are durable. Runs once a second.
    pub(crate) fn open_given_up(&mut self, now: Now) -> Result<(), NodeError> {
        for (id, order) in std::mem::take(&mut self.revivals.unflushed) {
            if self.engine().get_persisted(&AppliedState::key(id))?.is_some() {
                self.add(now, id, &[], None)?;
                self.reopen_alone(now, &order)?;
            } else {
                self.revivals.unflushed.insert(id, order);
                self.request_flush();
            }
        }
        Ok(())
    }

    /// Raises the metadata to a committed version whose entry it has lost, if it is served here. The other ranges follow by themselves.
    pub(super) fn raise_metadata_version(&mut self, now: Now, version: u64) -> Result<(), NodeError> {
        let Some(leader) = self.get(METADATA_RANGE).filter(|it| it.serving_term().is_some()) else { return Ok(()) };
        let key = local::library_version_key(METADATA_RANGE);
        let logged = leader.get(&key)?.as_deref().and_then(local::decode_count).unwrap_or(0);
        if logged < version
            && !leader.prepared_transactions().any(|prepared| prepared.part.assumptions.changes_metadata)
        {
            self.send(
                now,
                METADATA_RANGE,
                RangeCommand::Put(WriteOp::Put { key, value: local::encode_count(version) }),
            );
        }
        Ok(())
    }
}

/// Adds an unapplied entry to the report of its replica.
fn add(report: &mut ReplicaReport, entry: &Entry) {
    report.stamp = entry.last_stamp.as_u64();
    if let Some(shape) = entry.ops.last().and_then(LocalDescriptor::from_write_op) {
        let child =
            shape.split_child().map(|(id, first)| RangeShape { range: id.0, shape: Some(first.encode()), term: 0 });
        report.children.extend(child);
        report.of.shape = Some(shape.encode());
    }
    for op in &entry.ops {
        let WriteOp::Put { key, value } = op else { continue };
        if local::is_library_version(key) {
            report.metadata_version = local::decode_count(value).unwrap_or(report.metadata_version);
        } else if report.of.range == SYSTEM_RANGE.0 && *key == system::plan_key() {
            report.plan = metadata::decode(Some(value.clone())).map_or(report.plan, |plan: Plan| plan.number);
        }
    }
}
