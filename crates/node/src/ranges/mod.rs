//! [`Ranges`]: the ranges of this node, which of them have work now, and when the others will.

pub(crate) mod archive_quota;
pub(crate) mod archive_retention;
mod in_doubt;
mod lifecycle;
mod local_replicas;
pub(crate) mod metadata_replicas;
mod quotas;
mod replica_gc;
pub(crate) mod reporting;
mod revival;
pub(crate) mod sizes;
pub(crate) mod snapshots;
mod stalls;
mod store;
#[cfg(test)]
pub(crate) mod testing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_cache::{Cached, WriteBack};
use dstore_kv::PerDatabase;
use dstore_raft::{NodeId, Time};
use dstore_range::{
    LeaseReader, Leases, METADATA_RANGE, NodeError, NodeResources, Output, Range, RangeCommand, RangeOpenArgs,
    SYSTEM_RANGE, UncommittedWriteCounts, WriteBacklog,
};
use dstore_rpc::Identity;
use dstore_storage::{Engine, EngineError, Log, LogIndex, RangeId};
use dstore_wire::{NodeLimits, Now, PerRange};

use self::archive_retention::ArchiveRetention;
use self::lifecycle::Lifecycle;
use self::metadata_replicas::MetadataReplicas;
use self::quotas::Quotas;
use self::replica_gc::ReplicaGc;

use self::revival::Revivals;
use self::sizes::RangeSizes;
use self::stalls::Leaderless;
use crate::cluster::store::Store;
use crate::descriptors::Descriptors;
use crate::group_commit::GroupCommit;
use crate::level_20::unsplit::KeySpace;
use crate::range_reports::RangeReports;

/// Delay before a write that a busy engine refused is retried.
const BUSY_RETRY: Duration = Duration::from_millis(5);

/// From so many replicas on, their timers may be late: by this time for each, up to a heartbeat interval.
const COALESCED_RANGES_MIN: usize = 16;
const SLACK_PER_RANGE: Duration = Duration::from_micros(100);

/// See the [module](self).
pub(crate) struct Ranges<E> {
    all: PerRange<Resident<E>>,
    /// Ranges that were given input since they were last visited.
    touched: Vec<RangeId>,
    /// Ranges that have work in the next turn even without new input.
    put_off: BTreeSet<RangeId>,
    summary: Summary,
    /// Ranges that are led here and may have uncommitted writes.
    writing: Vec<RangeId>,
    group_commit: GroupCommit,
    resources: Resources<E>,
    key_space: KeySpace,
    /// The descriptors, and the last entry of the system range when they were read.
    descriptors: Descriptors,
    descriptors_at: Option<LogIndex>,
    reports: RangeReports,
    /// The first error of a command. It stops the node at the end of the turn.
    failure: Option<NodeError>,
    lifecycle: Lifecycle,
    retention: ArchiveRetention,
    /// How many reads and checksums of each range run on other threads. A later replica must not get their results.
    jobs: BTreeMap<RangeId, usize>,
    sizes: RangeSizes,
    gc: ReplicaGc,
    quotas: Quotas,
    stalls: Leaderless,
    metadata_replicas: MetadataReplicas,
    revivals: Revivals,
    /// Replicas that were reshaped, created or removed in this turn.
    reshaped: Vec<RangeId>,
    /// Whether clients need to know which keys change, to invalidate their caches.
    reports_changes: bool,
    /// Set if the node has I/O threads.
    leases: Option<Arc<Leases>>,
    /// No write-back starts before this time: the engine was busy, or has asked for a lower rate.
    next_write_back: Time,
    /// The number of pauses for such a rate.
    write_back_pauses: usize,
    /// The bug of the ranges, and of the parts that act on them.
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

/// What all ranges of a node share.
pub(crate) struct Resources<E> {
    pub(crate) identity: Identity,
    pub(crate) engine: Cached<E>,
    pub(crate) log: Arc<dyn Log>,
    pub(crate) limits: NodeLimits,
    pub(crate) pool: NodeResources,
    pub(crate) seed: u64,
}

/// Figures over all ranges, kept current so that no turn visits an idle range.
#[derive(Default)]
struct Summary {
    deadlines: BTreeSet<(Time, RangeId)>,
    load: Load,
    /// Ranges with committed entries that wait because the engine is busy.
    behind: BTreeSet<RangeId>,
}

impl Summary {
    /// Takes in the state of a range after it was called.
    fn update<E: Engine>(&mut self, id: RangeId, resident: &mut Resident<E>) {
        let range = &resident.range;
        let WriteBacklog { inflight_bytes, unwritten_bytes, is_behind } = range.write_backlog();
        let load = Load {
            inflight_bytes,
            unwritten_bytes,
            led_unwritten_bytes: if range.is_leader() { unwritten_bytes } else { 0 },
        };
        if load != resident.load {
            self.load.replace(std::mem::replace(&mut resident.load, load), load);
        }
        if is_behind {
            self.behind.insert(id);
        } else if !self.behind.is_empty() {
            self.behind.remove(&id);
        }
        // A range with input is taken in again after its turn, before the loop waits.
        if resident.is_touched {
            return;
        }
        let deadline = range.deadline();
        if deadline != resident.deadline {
            self.deadlines.remove(&(resident.deadline, id));
            self.deadlines.insert((deadline, id));
            resident.deadline = deadline;
        }
    }
}

/// A range with its last known load and deadline.
struct Resident<E> {
    range: Range<E>,
    is_touched: bool,
    deadline: Time,
    load: Load,
    size: PerDatabase,
    /// The applied entry at which `size` was last compared with the replica's.
    sized_at: Option<(LogIndex, u64)>,
}

/// Data in flight to the log and the engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// Bytes of changes that are not applied yet.
    pub(crate) inflight_bytes: usize,
    /// Bytes that were submitted to the log and are not durable yet.
    pub(crate) unwritten_bytes: usize,
    /// The same for ranges that are led here.
    pub(crate) led_unwritten_bytes: usize,
}

impl Load {
    fn replace(&mut self, old: Load, new: Load) {
        self.inflight_bytes = self.inflight_bytes + new.inflight_bytes - old.inflight_bytes;
        self.unwritten_bytes = self.unwritten_bytes + new.unwritten_bytes - old.unwritten_bytes;
        self.led_unwritten_bytes = self.led_unwritten_bytes + new.led_unwritten_bytes - old.led_unwritten_bytes;
    }
}

impl<E: Engine> Ranges<E> {
    /// Opens the ranges that engine or log have. `founders` are the first voters of a new cluster.
    pub(crate) fn open(
        now: Now,
        resources: Resources<E>,
        founders: &[NodeId],
        split_keys: &[Bytes],
    ) -> Result<Ranges<E>, NodeError> {
        let limits = &resources.limits;
        let mut ranges = Ranges {
            all: PerRange::default(),
            touched: Vec::new(),
            put_off: BTreeSet::new(),
            summary: Summary::default(),
            writing: Vec::new(),
            group_commit: GroupCommit::new(limits.group_commit_max),
            resources,
            key_space: KeySpace::default(),
            descriptors: Descriptors::default(),
            descriptors_at: None,
            reports: RangeReports::default(),
            failure: None,
            lifecycle: Lifecycle::default(),
            retention: ArchiveRetention::default(),
            jobs: BTreeMap::new(),
            sizes: RangeSizes::default(),
            gc: ReplicaGc::default(),
            quotas: Quotas::default(),
            stalls: Leaderless::default(),
            metadata_replicas: MetadataReplicas::default(),
            revivals: Revivals::default(),
            reshaped: Vec::new(),
            reports_changes: false,
            leases: None,
            next_write_back: now.mono,
            write_back_pauses: 0,
            #[cfg(feature = "planted")]
            planted: None,
        };
        ranges.open_all(now, founders, split_keys)?;
        ranges.open_retention(now)?;
        ranges.replay_splits(now);
        Ok(ranges)
    }

    fn add(
        &mut self,
        now: Now,
        id: RangeId,
        founders: &[NodeId],
        span: Option<std::ops::Range<Bytes>>,
    ) -> Result<(), NodeError> {
        let Resources { identity, engine, log, limits, pool, seed } = &self.resources;
        let (engine, log, limits, pool) = (engine.clone(), log.clone(), limits.clone(), pool.clone());
        // Ranges of one node need different random numbers.
        let seed = seed.wrapping_add(id.0.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let parts = RangeOpenArgs { range: id, me: identity.node, founders, span, engine, log, limits, pool, seed };
        let mut range = Range::open(parts, now)?;
        self.key_space.note_shape(range.descriptor());
        range.handle_command(now, RangeCommand::ReportChanges(self.reports_changes))?;
        range.handle_command(now, RangeCommand::KeepLogAfter(self.archived_index(id)))?;
        if let Some(leases) = &self.leases {
            range.handle_command(now, RangeCommand::PublishLease(leases.clone()))?;
        }
        #[cfg(feature = "planted")]
        self.planted.into_iter().for_each(|bug| range.inject_bug(bug));
        self.all.insert(
            id,
            Resident {
                range,
                is_touched: true,
                deadline: Time::default(),
                load: Load::default(),
                size: PerDatabase::default(),
                sized_at: None,
            },
        );
        self.summary.deadlines.insert((Time::default(), id));
        self.touched.push(id);
        Ok(())
    }

    /// Takes a replica out of all tables.
    fn remove(&mut self, id: RangeId) -> Option<Range<E>> {
        let Resident { range, deadline, load, .. } = self.all.remove(id)?;
        self.summary.deadlines.remove(&(deadline, id));
        self.summary.load.replace(load, Load::default());
        self.summary.behind.remove(&id);
        self.touched.retain(|touched| *touched != id);
        self.reshaped.push(id);
        Some(range)
    }

    /// Gives a command to a replica. True if the replica gets a turn for it.
    fn command(&mut self, now: Now, id: RangeId, command: RangeCommand) -> bool {
        let Some(resident) = self.all.get_mut(id) else { return false };
        let needs_turn = resident.range.handle_command(now, command).unwrap_or_else(|error| {
            self.failure.get_or_insert(error);
            true
        });
        if needs_turn {
            self.get_mut(id);
        }
        needs_turn
    }

    /// Calls a range, and visits it at the end of the turn if the call says that it has work.
    pub(crate) fn touch_if(
        &mut self,
        id: RangeId,
        call: impl FnOnce(&mut Range<E>) -> Result<bool, NodeError>,
    ) -> Result<(), NodeError> {
        if self.all.get_mut(id).map_or(Ok(false), |resident| call(&mut resident.range))? {
            self.get_mut(id);
        }
        Ok(())
    }

    pub(crate) fn resources(&self) -> &Resources<E> {
        &self.resources
    }

    pub(crate) fn engine(&self) -> &Cached<E> {
        &self.resources.engine
    }

    pub(crate) fn get(&self, id: RangeId) -> Option<&Range<E>> {
        self.all.get(id).map(|resident| &resident.range)
    }

    /// A range to give input to: it is visited at the end of the turn.
    pub(crate) fn get_mut(&mut self, id: RangeId) -> Option<&mut Range<E>> {
        let resident = self.all.get_mut(id)?;
        if !std::mem::replace(&mut resident.is_touched, true) {
            self.touched.push(id);
        }
        Some(&mut resident.range)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Range<E>> + Clone {
        self.all.values().map(|resident| &resident.range)
    }

    /// The range with scripts, functions, users and settings.
    pub(crate) fn metadata_range(&self) -> Option<&Range<E>> {
        self.key_space.metadata_range(|id| self.get(id))
    }

    /// The ranges with the data of clients, the metadata range included.
    pub(crate) fn user_ranges(&self) -> impl Iterator<Item = &Range<E>> + Clone {
        self.iter().filter(|range| range.id() != SYSTEM_RANGE)
    }

    /// Creates the reader for an I/O thread.
    pub(crate) fn lease_reader(&mut self, now: Now) -> LeaseReader<E> {
        let leases = self.leases.get_or_insert_default().clone();
        self.send_all(now, &RangeCommand::PublishLease(leases.clone()));
        LeaseReader::new(self.resources.engine.clone(), self.resources.pool.clone(), leases)
    }

    /// Turns reports of changed keys on or off, as clients need them.
    pub(crate) fn report_changes(&mut self, now: Now, wanted: bool) {
        if std::mem::replace(&mut self.reports_changes, wanted) != wanted {
            self.send_all(now, &RangeCommand::ReportChanges(wanted));
        }
    }

    pub(crate) fn set_command_limits(&mut self, now: Now, limits: &dstore_kv::Limits) {
        self.resources.limits.commands = limits.clone();
        self.send_all(now, &RangeCommand::SetLimits(Box::new(limits.clone())));
    }

    #[cfg(feature = "planted")]
    pub(crate) fn plant(&mut self, bug: dstore_wire::Planted) {
        self.planted = Some(bug);
        self.resources.engine.plant(bug);
        self.all.values_mut().for_each(|resident| resident.range.inject_bug(bug));
    }

    /// A range's next output. After its last one, the range's load and deadline are taken in.
    pub(crate) fn poll_output(&mut self, id: RangeId) -> Option<Output> {
        // A recovery replaces a replica by another of the same range.
        if !self.lifecycle.outputs.is_empty()
            && let Some(output) = self.poll_last_output(id)
        {
            return Some(output);
        }
        let resident = self.all.get_mut(id)?;
        let output = resident.range.poll_output();
        if output.is_none() {
            self.summary.update(id, resident);
            let state = (resident.range.applied_state().position.index, resident.range.size_revision());
            if resident.sized_at.replace(state) != Some(state)
                && let Some(size) =
                    resident.range.applied_database_sizes().filter(|size| **size != resident.size).cloned()
            {
                resident.size = size;
                self.follow_size(id);
            }
            if id == METADATA_RANGE {
                // The limits may have changed.
                self.update_size(|_| {});
            }
        }
        output
    }

    /// The same for a replica that is removed.
    #[cold]
    fn poll_last_output(&mut self, id: RangeId) -> Option<Output> {
        let at = self.lifecycle.outputs.iter().position(|(range, _)| *range == id)?;
        self.lifecycle.outputs.remove(at).map(|(_, output)| output)
    }

    /// The ranges to visit at the beginning of a turn: those with new input, and those with work left from the last turn.
    pub(crate) fn begin_turn(&mut self) -> Vec<RangeId> {
        self.resources.pool.reset_turn_budget();
        for id in std::mem::take(&mut self.put_off) {
            self.get_mut(id);
        }
        self.touched.clone()
    }

    /// Whether this node has a replica of a range, and that has had no input since its last turn.
    pub(crate) fn is_untouched(&self, id: RangeId) -> bool {
        self.all.get(id).is_some_and(|resident| !resident.is_touched)
    }

    /// Whether a range has work in this turn.
    pub(crate) fn is_any_touched(&self) -> bool {
        !self.touched.is_empty() || self.reports().has_changed() || !self.reshaped.is_empty()
    }

    /// Ends the turn of each range with new input since the last call. Returns these ranges in order, then those that were reshaped
    /// or have a new report.
    pub(crate) fn end_turn(&mut self, now: Now) -> Result<Vec<RangeId>, NodeError> {
        if self.failure.is_some()
            && let Some(error) = self.failure.take()
        {
            return Err(error);
        }
        let seals = self.decide_to_seal(now.mono);
        let mut visited = std::mem::take(&mut self.touched);
        visited.sort_unstable();
        for id in &visited {
            let Some(resident) = self.all.get_mut(*id) else { continue };
            let has_more = resident.range.end_turn(now, seals)?;
            // An entry that was opened after the decision needs another one.
            let is_undecided =
                self.group_commit.deadline().is_none() && resident.range.uncommitted_counts().open_entries > 0;
            resident.is_touched = has_more || is_undecided;
            if resident.is_touched {
                self.touched.push(*id);
            }
            if resident.range.has_deferred_work() {
                self.put_off.insert(*id);
            }
            if resident.range.pending_boundary_change().is_some() {
                self.lifecycle.at_boundary.insert(*id);
            }
        }
        self.writing.extend(&visited);
        if self.has_pending_change() {
            self.reshape(now)?;
        }
        if self.reports().has_changed() || !self.reshaped.is_empty() {
            self.take_changed(now.mono, &mut visited);
        }
        Ok(visited)
    }

    /// Tells group commit how long this node's syncs take at least. With several ranges, that is of no use: other leaders' entries
    /// keep the disk busy anyway, and one client's votes would count as several writers.
    pub(crate) fn set_sync_time(&mut self, time: Duration) {
        self.group_commit.set_sync_time(if self.has_cuts() { Duration::ZERO } else { time });
    }

    /// Whether all open entries are sealed in this turn. If so, their ranges are visited.
    fn decide_to_seal(&mut self, now: Time) -> bool {
        self.writing.extend(&self.touched);
        self.writing.sort_unstable();
        self.writing.dedup();
        let mut sum = UncommittedWriteCounts::default();
        self.writing.retain(|id| {
            let load = self.all.get(*id).map(|resident| resident.range.uncommitted_counts()).unwrap_or_default();
            sum += load;
            load != UncommittedWriteCounts::default()
        });
        if sum.open_entries > 0 {
            // The least, so that a range with a slow follower delays no other. The only range of keys queues behind no other leader.
            let delays = self.writing.iter().filter_map(|id| self.get(*id)).map(Range::commit_queueing_delay);
            let queueing = if self.has_cuts() { delays.min() } else { None };
            self.group_commit.set_queueing(queueing.unwrap_or_default());
        }
        let seals = self.group_commit.should_seal(now, sum);
        if seals {
            for at in 0..self.writing.len() {
                self.get_mut(self.writing[at]);
            }
        }
        seals
    }

    /// Time until a range, the group commit or the write-back has work.
    pub(crate) fn poll_timeout(&self, now: Time) -> Duration {
        if !self.put_off.is_empty() {
            return Duration::ZERO;
        }
        let first = self.summary.deadlines.first().map(|(deadline, _)| self.coalesced(*deadline));
        let write_back = Some(self.next_write_back).filter(|at| *at > now);
        let apply = (self.is_behind() || self.has_pending_change()).then(|| now + BUSY_RETRY);
        let deadlines = first.into_iter().chain(self.group_commit.deadline()).chain(write_back).chain(apply);
        let deadlines = deadlines.chain(self.quotas.deadline());
        deadlines.min().map_or(Duration::MAX, |deadline| deadline.since(now))
    }

    /// With many ranges, rounds a deadline up, so that their heartbeats share turns and packets.
    #[inline]
    fn coalesced(&self, deadline: Time) -> Time {
        if self.all.keys().len() < COALESCED_RANGES_MIN {
            return deadline;
        }
        let slack = (SLACK_PER_RANGE * self.all.keys().len() as u32).min(self.resources.limits.heartbeat_interval);
        deadline.as_nanos().checked_next_multiple_of(slack.as_nanos() as u64).map_or(deadline, Time::from_nanos)
    }

    /// The ranges whose deadline has passed.
    pub(crate) fn due(&self, now: Time) -> Vec<RangeId> {
        self.summary.deadlines.iter().take_while(|(deadline, _)| *deadline <= now).map(|(_, id)| *id).collect()
    }

    /// The next batch of the write buffer for the engine, if one is due.
    pub(crate) fn poll_write_back(&self, now: Time) -> Option<WriteBack> {
        if now < self.next_write_back { None } else { self.engine().poll_write_back() }
    }

    /// The batch for the engine is written, or has failed.
    pub(crate) fn handle_written_back(&mut self, now: Time, result: Result<(), EngineError>) -> Result<(), NodeError> {
        self.next_write_back = now + self.engine().handle_written_back();
        self.write_back_pauses += usize::from(self.next_write_back > now);
        if let Err(EngineError::Busy(_)) = result {
            self.next_write_back = now + BUSY_RETRY;
            return Ok(());
        }
        result?;
        self.catch_up()
    }

    /// Applies committed entries that a busy engine refused before.
    pub(crate) fn catch_up(&mut self) -> Result<(), NodeError> {
        // At a limited rate, one range may fill the write buffer each time. So the ranges take turns to be first.
        let mut behind = Vec::from_iter(self.summary.behind.iter().copied());
        let first = self.write_back_pauses % behind.len().max(1);
        behind.rotate_left(first);
        for id in behind {
            self.get_mut(id).map_or(Ok(()), Range::apply)?;
            if let Some(resident) = self.all.get_mut(id) {
                self.summary.update(id, resident);
            }
        }
        Ok(())
    }

    pub(crate) fn is_behind(&self) -> bool {
        !self.summary.behind.is_empty()
    }

    /// Whether the log or the engine lags too far behind the writes.
    pub(crate) fn is_congested(&self) -> bool {
        let load = self.load();
        load.inflight_bytes.max(load.led_unwritten_bytes) > self.resources.limits.inflight_bytes_max
    }

    /// Data in flight to the log and the engine, all ranges together.
    pub(crate) fn load(&self) -> Load {
        self.summary.load
    }
}

impl<E: Engine> dstore_dispatch::LocalRanges for Ranges<E> {
    type Engine = E;

    fn replica(&mut self, id: RangeId) -> Option<&mut Range<E>> {
        self.get_mut(id)
    }

    fn readable(&self) -> impl Iterator<Item = &Range<E>> + Clone {
        self.locals()
    }

    fn followed_term(&self, id: RangeId) -> Option<dstore_storage::Term> {
        self.get(id)?.followed_term()
    }

    fn is_merged(&self, id: RangeId) -> bool {
        self.is_gone(id)
    }

    fn is_member(&self) -> bool {
        self.has_member(SYSTEM_RANGE, self.me())
    }

    fn lags(&self) -> bool {
        self.is_congested()
    }
}
