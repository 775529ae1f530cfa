//! [`Archives`]: keeps the records of archives and their leases, on the leader of the system range.
//!
//! A record stores only who holds a lease. Renewals are in the leader's memory, by its monotonic clock. A node counts only the time in
//! which it leads, over its recent terms. So a renewal costs no write, and no date decides who runs the backups. Two nodes may both believe that they do, which
//! archives tolerate.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_range::SYSTEM_RANGE;
use dstore_storage::layout::system;
use dstore_storage::{RangeId, Term, WriteOp};
use dstore_wire::Now;
use dstore_wire::archive::{ARCHIVES_MAX, ArchiveAction, ArchivePosition, ArchiveRecord, ArchiveRequest};
use dstore_wire::messages::Administered;

use super::admin::{Answer, Failure, done, pending, refuse, require_served};
use super::store::Store;
use crate::{NodeError, metadata};

/// A lease ends so long after its last renewal.
const LEASE: Duration = Duration::from_secs(10);
/// A node that has not led for so long counts every lease as just renewed: its holder has likely renewed it elsewhere.
const SILENCE_REMEMBERED: Duration = Duration::from_secs(60);
/// The record of an archive is deleted, with its position, when no archiver was heard for so long.
const FORGOTTEN_AFTER_MS: u64 = 24 * 3600 * 1000;
/// The same for a former `backup_to`, while a node runs the backups of another.
const REPLACED_AFTER_MS: u64 = 3600 * 1000;
/// A position may name so many more ranges than the cluster has, since merges may have followed it.
const MERGED_RANGES_MAX: usize = 1000;
/// A record's time of renewal is this coarse, so that an idle archive causes few writes. A new leader waits as long before it deletes a
/// record: the whole cluster may have been down.
const RENEWAL: Duration = Duration::from_secs(600);
/// A request for a backup that lies further in the future came from a wrong clock, and a later request replaces it.
const SAVE_AHEAD_MS_MAX: u64 = 60_000;
/// How long a drained node stays for the archive. An archive that runs needs a few seconds.
const DRAIN_WAIT_MAX: Duration = Duration::from_secs(60);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Archives {
    /// The term in which this node serves the system range, and since when.
    serving: Option<(Term, Time)>,
    /// When this node was last seen to serve that range.
    served_at: Time,
    /// The holder of each slot's lease and its last renewal, postponed by the time in which this node has not served since.
    renewals: BTreeMap<u64, (u64, Time)>,
    drains: BTreeMap<NodeId, DrainWait>,
}

/// A node that holds no range any more, but may have the only logs of what an archive lacks.
#[derive(Debug)]
struct DrainWait {
    since: Time,
    /// How far each range was applied then.
    ends: Vec<(RangeId, u64)>,
}

impl Archives {
    /// Carries out a request that the node `from` has passed on.
    pub(super) fn administer(
        &mut self,
        now: Now,
        from: NodeId,
        request: &ArchiveRequest,
        ranges: &mut impl Store,
    ) -> Answer {
        require_served(SYSTEM_RANGE, ranges)?;
        let Some(action) = request.action.as_ref().filter(|_| request.is_sound()) else {
            return refuse("the request about an archive is malformed");
        };
        let ranges_max = ranges.descriptors().ranges.len() + MERGED_RANGES_MAX;
        if matches!(action, ArchiveAction::Keep(position) if position.ends.len() > ranges_max) {
            return refuse("the position names far more ranges than the cluster has");
        }
        self.follow_term(now.mono, ranges);
        let mut records = logged_records(ranges)?;
        let known = records.iter().find(|(_, record)| record.target == request.target).map(|(slot, _)| *slot);
        let logged = known.and_then(|slot| records.remove(&slot));
        let mut record =
            logged.clone().unwrap_or_else(|| ArchiveRecord { target: request.target.clone(), ..Default::default() });
        change(now, &mut record, from, (action, request.is_configured))?;
        let lease = Some(record.lease.unwrap_or_default());
        let is_empty = record.lease.is_none() && record.position.is_none() && record.state.is_none();
        let wanted = (!is_empty).then_some(record);
        if wanted.is_some() || known.is_some() {
            let slot = known.map_or_else(|| free_slot(&records, request.is_configured), Ok)?;
            let is_holder = request.is_configured && lease.is_some_and(|lease| lease.holder == from.0);
            if is_holder && matches!(action, ArchiveAction::Lease(())) {
                self.renewals.insert(slot, (from.0, now.mono));
            }
            if wanted != logged {
                store(now, slot, wanted.as_ref(), ranges);
            }
        }
        let applied = metadata::archives(ranges.data())?.into_values().find(|record| record.target == request.target);
        Ok(if applied == wanted { Administered { lease, ..done("stored") } } else { pending("") })
    }

    /// Once a second: ends the leases that were not renewed, and deletes the records of archives that nobody runs.
    pub(super) fn tick(&mut self, now: Now, ranges: &mut impl Store) -> Result<(), NodeError> {
        let Some(since) = self.follow_term(now.mono, ranges) else { return Ok(()) };
        if ranges.descriptors().archives.is_empty() {
            return Ok(());
        }
        let records = logged_records(ranges)?;
        let is_any_held = records.values().any(|record| record.holder().is_some());
        for (slot, mut record) in records {
            let is_replaced = is_any_held && record.lease.is_some() && record.holder().is_none();
            let silence_ms_max = if is_replaced { REPLACED_AFTER_MS } else { FORGOTTEN_AFTER_MS };
            let (target, holder) = (&record.target, record.lease.unwrap_or_default().holder);
            let renewal = self.renewals.get(&slot).filter(|(known, _)| *known == holder);
            let renewed = renewal.map_or(now.mono, |(_, at)| *at);
            self.renewals.insert(slot, (holder, renewed));
            let is_abandoned = now.wall_ms().saturating_sub(record.renewed_ms) > silence_ms_max;
            if is_abandoned && now.mono.since(since) > RENEWAL {
                tracing::warn!("nothing archives into {target} any more: the nodes no longer keep their logs for it");
                store(now, slot, None, ranges);
            } else if let Some(lease) = record.lease.as_mut().filter(|lease| lease.holder != 0)
                && now.mono.since(renewed) > LEASE
            {
                tracing::warn!("node {:016x} has not renewed its lease on the backups into {target}", lease.holder);
                lease.holder = 0;
                store(now, slot, Some(&record), ranges);
            }
        }
        Ok(())
    }

    /// Notes the beginning or the end of a term. Returns since when this node serves the system range, if it does.
    fn follow_term(&mut self, now: Time, ranges: &impl Store) -> Option<Time> {
        let term = ranges.status(SYSTEM_RANGE).and_then(|system| system.serving);
        if term != self.serving.map(|(term, _)| term) {
            self.serving = term.map(|term| (term, now));
            self.drains.clear();
            if term.is_some() {
                let absence = now.since(self.served_at);
                self.renewals.retain(|_, _| absence < SILENCE_REMEMBERED);
                self.renewals.values_mut().for_each(|(_, at)| *at = *at + absence);
            }
        }
        if term.is_some() {
            self.served_at = now;
        }
        self.serving.map(|(_, since)| since)
    }

    /// Of the nodes that hold no range any more, returns those whose logs no archive needs, or that have waited long enough.
    pub(super) fn release_drained(&mut self, now: Time, mut drained: Vec<NodeId>, ranges: &impl Store) -> Vec<NodeId> {
        self.drains.retain(|node, _| drained.contains(node));
        let positions = || ranges.descriptors().archives.values().filter_map(|record| record.position.as_ref());
        drained.retain(|node| {
            let wait = self.drains.entry(*node).or_insert_with(|| DrainWait::begin(now, ranges));
            if positions().all(|position| wait.is_archived(position, ranges)) {
                return true;
            }
            let is_over = now.since(wait.since) >= DRAIN_WAIT_MAX;
            if is_over {
                tracing::warn!("node {:016x} is removed, although the archive may still need its log", node.0);
            }
            is_over
        });
        drained
    }
}

impl DrainWait {
    fn begin(now: Time, ranges: &impl Store) -> DrainWait {
        let ends = ranges.reports().iter().map(|reported| (RangeId(reported.report.range), reported.report.index));
        DrainWait { since: now, ends: ends.collect() }
    }

    fn is_archived(&self, position: &ArchivePosition, ranges: &impl Store) -> bool {
        let has = |&(range, index): &(RangeId, u64)| {
            position.index_of(range.0).map_or_else(|| ranges.is_gone(range), |archived| archived >= index)
        };
        self.ends.iter().all(has)
    }
}

/// Applies an action to a record. A repetition changes nothing more.
fn change(
    now: Now,
    record: &mut ArchiveRecord,
    from: NodeId,
    (action, is_configured): (&ArchiveAction, bool),
) -> Result<(), Failure> {
    let now_ms = now.wall_ms();
    match action {
        ArchiveAction::Lease(()) if !is_configured => return Ok(()),
        ArchiveAction::Lease(()) if record.holder().is_none() => {
            tracing::info!("node {:016x} runs the backups into {}", from.0, record.target);
            record.lease.get_or_insert_default().holder = from.0;
        }
        ArchiveAction::Lease(()) => {}
        ArchiveAction::Release(()) => {
            if let Some(lease) = record.lease.as_mut().filter(|lease| lease.holder == from.0) {
                lease.holder = 0;
            }
        }
        ArchiveAction::Keep(position) if position.ends.is_empty() => record.position = None,
        ArchiveAction::Keep(position) if record.position.as_ref() == Some(position) => {}
        ArchiveAction::Keep(position) => {
            record.position = Some(position.clone());
            record.position_ms = now_ms + u64::from(record.position_ms == now_ms);
        }
        ArchiveAction::State(state) => record.state = Some(state.clone()),
        ArchiveAction::Save(_) if !is_configured && record.holder().is_none() => {
            return refuse(format!("no node runs the backups into {}: see `dstore cluster status`", record.target));
        }
        ArchiveAction::Save(at_ms) => {
            let lease = record.lease.get_or_insert_default();
            if lease.save_ms < *at_ms || lease.save_ms > now_ms + SAVE_AHEAD_MS_MAX {
                lease.save_ms = *at_ms;
            }
        }
    }
    if u128::from(now_ms.abs_diff(record.renewed_ms)) > RENEWAL.as_millis() {
        record.renewed_ms = now_ms;
    }
    Ok(())
}

/// The slot for a new archive. It replaces a record that is only a report. The nodes' own archive also replaces that of a program.
fn free_slot(records: &BTreeMap<u64, ArchiveRecord>, is_configured: bool) -> Result<u64, Failure> {
    let may_yield = |record: &ArchiveRecord| record.holder().is_none() && (is_configured || record.position.is_none());
    let yielding = records.iter().filter(|(_, record)| may_yield(record));
    let oldest = yielding.min_by_key(|(_, record)| (record.position.is_some(), record.renewed_ms));
    match (0..ARCHIVES_MAX).find(|slot| !records.contains_key(slot)).or(oldest.map(|(slot, _)| *slot)) {
        Some(slot) => Ok(slot),
        None => refuse(format!(
            "the nodes keep their logs for {ARCHIVES_MAX} archives already: end one with KV.BACKUP KEEP and its target"
        )),
    }
}

/// The records by slot according to the system range's log, applied or not.
fn logged_records(ranges: &impl Store) -> Result<BTreeMap<u64, ArchiveRecord>, NodeError> {
    let mut records = BTreeMap::<u64, ArchiveRecord>::new();
    for slot in 0..ARCHIVES_MAX {
        records.extend(metadata::decode(ranges.read_system(&system::archive_key(slot))?).map(|record| (slot, record)));
    }
    Ok(records)
}

fn store(now: Now, slot: u64, record: Option<&ArchiveRecord>, ranges: &mut impl Store) {
    let key = system::archive_key(slot);
    let op = match record {
        Some(record) => metadata::put(key, record),
        None => WriteOp::Delete { key },
    };
    ranges.write_system(now, op);
}
