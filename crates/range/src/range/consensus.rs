//! Connects consensus with the state machine.
//!
//! ```text
//!  Replica::seal ──propose──> Raft ──persist──> Output::Write ... handle_durable ──> Raft::persisted
//!                              │ └──messages──> Output::Send
//!                              └──committed───> Replica::take, apply ──> Raft::applied
//! ```
//!
//! A follower that needs entries the leader has cut gets the data instead: see `install.rs`.

use bytes::Bytes;
use dstore_kv::{Cursors, Shared};
use dstore_raft::{
    Change, Config, Configuration, EntryKind, Leadership, Message, NodeId, ProposalDropped, Raft, Ready, Restored,
    Role, SnapshotMeta, Time,
};
use dstore_storage::layout::local;
use dstore_storage::{Engine, Log, LogIndex, LogOp, Position, RangeId, Term, WriteOp};
use dstore_wire::{Now, RaftBody, messages, planted};
use prost::Message as _;

use super::sweep::SWEEP_INTERVAL;
use super::{Range, RangeCounts, RangeParts};
use crate::SYSTEM_RANGE;
use crate::applied::Applied;
use crate::commits::Uncommitted;
use crate::error::{HandOverError, NodeError};
use crate::eviction::Eviction;
use crate::installation::Installation;
use crate::level;
use crate::load::Load;
use crate::output::{Event, Output};
use crate::pause::PauseDetector;
use crate::range_log::{RangeLog, check_log_continues, entry_id, position, write_ops};
use crate::record::RECORD_BYTES_MAX;
use crate::replica::Replica;
use crate::validator::Validator;
use crate::writes::Write;

impl<E: Engine> Range<E> {
    /// Opens a range from disk; a new one starts with its founders. Log entries beyond the data are applied once they
    /// are known to be committed.
    ///
    /// # Errors
    ///
    /// The data or the log cannot be read, or they do not match.
    pub fn open(parts: RangeParts<'_, E>, now: Now) -> Result<Range<E>, NodeError> {
        let RangeParts { range, me, founders, engine, log, mut limits, replies, seed } = parts;
        let (applied, configuration) = restore(&engine, range, founders)?;
        join_log_to_data(&*log, range, applied.position)?;
        let config = config(&limits, &*log);
        // Leaves space for the request record, which is in the same entry as the batch's effects.
        limits.entry_bytes_max = limits.entry_bytes_max.saturating_sub(2 * RECORD_BYTES_MAX);
        let storage = RangeLog::new(log, range);
        let hard_state = storage.hard_state();
        let members_told = configuration.clone();
        let restored = Restored { hard_state, applied: entry_id(applied.position), configuration };
        let mut raft = Raft::new(me, config, restored, storage, now.mono, seed)
            .map_err(|error| NodeError::Start { range, error: error.to_string() })?;
        raft.storage_mut().stop_waiting();
        if raft.configuration().voters() == [me] {
            raft.campaign(now.mono);
        }
        let mut replica = Replica::new(range, applied);
        replica.replays_until = raft.last().index;
        if range != SYSTEM_RANGE
            && let Some(shared) = replica.take_settings(&Shared::default(), &engine)?
        {
            limits.commands.shared = shared;
            limits.commands.has_short_cursors = level::applied(range, &engine)? >= level::SHORT_CURSORS;
        }
        Ok(Range {
            me,
            engine,
            pauses: PauseDetector::new(now),
            limits,
            replica,
            raft,
            validator: Validator::new(range),
            writes: Default::default(),
            installation: Installation::default(),
            retention: Default::default(),
            serving: None,
            opening: None,
            members_told,
            members_news: None,
            outcomes: Default::default(),
            line: Default::default(),
            parking: Default::default(),
            long_reads: Default::default(),
            long_writes: Default::default(),
            load: Load::new(replies),
            cursors: Cursors::new(seed),
            gone: Default::default(),
            gateways: Default::default(),
            next_sweep: now.mono + SWEEP_INTERVAL,
            next_feed_sweep: now.mono,
            eviction: Eviction::default(),
            census: Default::default(),
            sweep_from_ms: 0,
            script_calls: None,
            opened_ms: now.wall_ms(),
            check: None,
            summing: None,
            counts: RangeCounts::default(),
            commits: Default::default(),
            outputs: Default::default(),
            has_news: false,
            #[cfg(feature = "planted")]
            planted: None,
        })
    }

    /// Transfers leadership to another voter: to `to`, or to the one with the most of the log. Until the transfer
    /// completes or is given up, this node executes nothing.
    ///
    /// # Errors
    ///
    /// See [`HandOverError`].
    pub fn hand_over(&mut self, now: Time, to: Option<NodeId>) -> Result<NodeId, HandOverError> {
        self.seal();
        if self.raft.role() != Role::Leader {
            return Err(HandOverError::NotLeader { leader: self.raft.leader().map(|leader| leader.0) });
        }
        if self.replica.has_open() {
            // The open entry belongs to a term that has ended; this node is about to notice.
            return Err(HandOverError::Unsettled);
        }
        let status = self.raft.status();
        let best = || status.peers.iter().filter(|peer| peer.is_voter).max_by_key(|peer| (peer.matched, peer.heard_at));
        let to = to.or_else(|| best().map(|peer| peer.id)).ok_or(HandOverError::NobodyElse)?;
        self.raft.transfer_leadership(now, to).map_err(HandOverError::Refused)?;
        Ok(to)
    }

    /// Starts an election, if this range has never had a leader.
    pub fn stand_first(&mut self, now: Time) {
        let founded = Restored::bootstrap(Configuration::default()).applied;
        if self.raft.last() == founded && self.raft.leader().is_none() {
            self.raft.campaign(now);
        }
    }

    /// The connection to another node is lost.
    pub fn peer_lost(&mut self, now: Time, peer: NodeId) {
        self.raft.peer_lost(now, peer);
        self.leave_line_of(peer.0);
    }

    /// Proposes a change of members as one configuration change.
    ///
    /// # Errors
    ///
    /// Consensus refuses the change.
    pub fn change_members(&mut self, changes: &[Change]) -> Result<(), ProposalDropped> {
        self.seal();
        self.raft.propose_change(changes).map(drop)
    }

    /// A snapshot for a follower was produced; `meta` describes it. False if it is no longer needed.
    pub fn snapshot_produced(&mut self, to: NodeId, meta: SnapshotMeta) -> bool {
        self.raft.snapshot_produced(to, meta)
    }

    /// A follower has received a snapshot, or the transfer failed.
    pub fn snapshot_sent(&mut self, to: NodeId, has_it: bool) {
        if has_it {
            self.raft.snapshot_sent(to);
        } else {
            self.raft.snapshot_failed(to);
        }
    }

    /// The writes up to `ticket` are durable.
    pub fn handle_durable(&mut self, now: Time, ticket: u64) {
        while let Some(Write { number, messages, .. }) = self.writes.pop(ticket) {
            let Some(number) = number else { continue };
            self.send(messages);
            self.raft.persisted(now, number);
        }
    }

    /// The term of an entry of the log, committed or not.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.raft.term_at(index)
    }

    /// The commit index and the term of the entry there.
    pub(super) fn committed(&self) -> Position {
        let index = self.raft.commit();
        let term = self.raft.term_at(index).expect("the log knows the term of what it has just committed");
        Position::new(index.0, term.0)
    }

    /// This node may have been paused with its clock: reads need a quorum until the lease is renewed.
    pub fn drop_lease(&mut self) {
        if !planted!(self, KeepLeaseAfterPause) {
            self.raft.drop_lease();
        }
    }

    /// Must come before each use of the lease.
    fn watch_clock(&mut self, now: Now) {
        if self.pauses.look(now) {
            self.drop_lease();
        }
    }

    /// Whether the lease proves at `now` that the applied state is the latest.
    pub(super) fn is_latest(&mut self, now: Now) -> bool {
        self.watch_clock(now);
        let applied = self.replica.applied().position.index;
        self.serving().is_some()
            && self.limits.lease_reads
            && applied.0 == self.raft.commit().0
            && self.raft.holds_lease(now.mono)
    }

    /// The writes that are not committed yet. None unless this node serves.
    pub fn uncommitted(&self) -> Uncommitted {
        self.serving().map_or_else(Uncommitted::default, |_| Uncommitted {
            open_entries: usize::from(self.replica.has_open()),
            open_bytes: self.replica.open_bytes(),
            open_writers: self.outcomes.unsealed.len(),
            sealed_entries: (self.raft.last().index.0 - self.raft.commit().0) as usize,
            sealed_writers: self.outcomes.waiters.len(),
        })
    }

    /// At the end of a turn: proposes the open entry, or keeps it open.
    pub(super) fn seal_or_keep(&mut self, seals: bool) {
        if self.serving().is_some() && self.replica.has_open() && !seals {
            // They may be committed before the open entry is sealed.
            self.note_own_entries();
            self.replica.keep_open();
        } else {
            self.seal();
        }
    }

    /// Ends the open entry and proposes it. Returns its position, if there was one.
    pub(super) fn seal(&mut self) -> Option<Position> {
        let term = self.serving()?;
        self.note_own_entries();
        let (position, payload) = self.replica.seal(term)?;
        self.counts.entries += 1;
        self.counts.entry_bytes += payload.len() as u64;
        match self.raft.propose([payload]) {
            Ok(proposed) => {
                let given = Position::new(proposed.first.0, proposed.term.0);
                assert_eq!(given, position, "consensus and state machine count alike");
                self.outcomes.sealed(position);
                Some(position)
            }
            Err(refused) => panic!("a range that serves takes what its bounds allow: {refused}"),
        }
    }

    /// Adds configuration entries that consensus appended by itself to the replica's list of logged entries.
    fn note_own_entries(&mut self) {
        while self.replica.last().0 < self.raft.last().index.0 {
            let index = dstore_raft::LogIndex(self.replica.last().0 + 1);
            let (Some(term), Some(configuration)) = (self.raft.term_at(index), self.raft.configuration_at(index))
            else {
                return;
            };
            let members = self.members_op(configuration.encode());
            self.replica.log_own(Position::new(index.0, term.0), vec![members]);
        }
    }

    fn members_op(&self, configuration: Bytes) -> WriteOp {
        WriteOp::Put { key: local::members_key(self.id()), value: configuration }
    }

    /// Carries out the requests of consensus until there are none. True if anything happened that other work may wait for.
    pub(super) fn pump(&mut self, now: Now) -> Result<bool, NodeError> {
        self.time_commits(now.mono);
        self.watch_clock(now);
        while let Some(ready) = self.raft.ready(now.mono) {
            let Ready { leadership, messages, persist, committed, reads, reads_dropped, snapshots_wanted } = ready;
            if let Some(leadership) = leadership {
                self.note_leadership(leadership);
            }
            self.send(messages);
            if let Some(persist) = persist {
                self.persist(now.mono, persist);
            }
            for entry in committed {
                self.take(entry)?;
            }
            self.apply()?;
            for read in reads {
                self.has_news = true;
                self.read_granted(now, read.id)?;
            }
            for id in reads_dropped {
                self.has_news = true;
                self.read_dropped(id);
            }
            snapshots_wanted.into_iter().for_each(|node| self.tell(Event::SnapshotWanted(node)));
        }
        self.read_log();
        if planted!(self, DurableWhenSubmitted) {
            self.handle_durable(now.mono, u64::MAX);
        }
        Ok(std::mem::take(&mut self.has_news))
    }

    fn time_commits(&mut self, now: Time) {
        if self.leads() {
            self.commits.note_committed(now, self.raft.commit());
            self.commits.note_proposed(now, self.raft.last().index);
        } else {
            self.commits.forget();
        }
    }

    fn persist(&mut self, now: Time, mut persist: dstore_raft::Persist) {
        if planted!(self, ForgetTerm) {
            persist.hard_state = None;
        }
        let ops = write_ops(self.id(), &mut persist);
        let write = (Some(persist.number), persist.messages);
        match persist.snapshot {
            Some(snapshot) => self.install(now, &snapshot, write, ops),
            None => self.writes.submit(now, write, ops, &mut self.outputs),
        }
    }

    fn take(&mut self, entry: dstore_raft::Entry) -> Result<(), NodeError> {
        let at = position(entry.id());
        match entry.kind {
            EntryKind::Normal => self.replica.take(at, &entry.data)?,
            EntryKind::Blank => {
                self.replica.take_own(at, Vec::new());
                self.opening = Some(at);
            }
            EntryKind::Config => {
                self.note_members(at, &entry.data);
                let members = self.members_op(entry.data);
                self.replica.take_own(at, vec![members]);
            }
        }
        Ok(())
    }

    /// Records a committed change of members, to be logged. Changes replayed at a start are old and not logged.
    fn note_members(&mut self, at: Position, encoded: &Bytes) {
        let Some(after) = Configuration::decode(encoded).ok().filter(|after| !after.is_joint()) else { return };
        let before = std::mem::replace(&mut self.members_told, after.clone());
        if at.index > self.replica.replays_until && !before.is_empty() {
            let before = self.members_news.take().map_or(before, |(before, _)| before);
            self.members_news = Some((before, after));
        }
    }

    /// Applies committed entries, as far as the engine accepts them.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn apply(&mut self) -> Result<(), NodeError> {
        self.replica.apply(&self.engine)?;
        let applied = self.replica.applied().position.index;
        if applied.0 > self.raft.applied_index().0 {
            self.raft.applied(applied);
        }
        let term = self.raft.term();
        let opened = self.opening.is_some_and(|opening| opening.term == term && opening.index <= applied);
        if opened && self.raft.role() == Role::Leader && self.serving.is_none() {
            self.serving = Some(term);
            // Another leader may have logged deadlines that this node's sweeps have not seen.
            self.sweep_from_ms = 0;
            if !planted!(self, ForgetFeeds) {
                self.replica.read_feeds(&self.engine)?;
            }
            self.tell(Event::Serving);
        }
        Ok(())
    }

    fn note_leadership(&mut self, now: Leadership) {
        let Leadership { term, role, leader } = now;
        let leader = leader.map_or_else(|| "nobody".to_owned(), |leader| format!("node {:016x}", leader.0));
        tracing::debug!("range {}: {role:?} in term {term}, {leader} leads", self.id());
        if self.serving.is_some_and(|serving| role != Role::Leader || serving.0 != term.0) {
            self.serving = None;
            self.check = None;
            // Must come before any entry of another leader is applied in the place of the unfinished ones.
            self.leadership_lost();
            self.replica.step_down();
            self.tell(Event::Lost);
        }
        self.tell(Event::Leadership);
    }

    fn tell(&mut self, event: Event) {
        self.has_news = true;
        self.outputs.push_back(Output::Event(event));
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let is_snapshot = matches!(message.body, dstore_raft::Body::Snapshot(_));
            let to = message.to;
            let body = Bytes::from(RaftBody::of(self.id(), message).encode_to_vec());
            if is_snapshot {
                self.tell(Event::SnapshotReady(to, body));
            } else {
                self.outputs.push_back(Output::Send { to, method: messages::RAFT.number, body });
            }
        }
    }
}

/// The applied state of the data and the members at that point.
fn restore<E: Engine>(engine: &E, range: RangeId, founders: &[NodeId]) -> Result<(Applied, Configuration), NodeError> {
    let mut applied = Applied::decode(engine.get(&Applied::key(range))?.as_deref())?;
    let mut members = engine.get(&local::members_key(range))?;
    if applied.position == Position::default() && !founders.is_empty() {
        let first = Restored::bootstrap(Configuration::new(founders.iter().copied(), []));
        applied.position = position(first.applied);
        let encoded = first.configuration.encode();
        engine.write(&[
            WriteOp::Put { key: local::members_key(range), value: encoded.clone() },
            WriteOp::Put { key: Applied::key(range), value: applied.encode() },
        ])?;
        members = Some(encoded);
    }
    let configuration = match members {
        Some(stored) => Configuration::decode(&stored).map_err(|_| NodeError::Members { range })?,
        None if applied.position == Position::default() => Configuration::default(),
        None => return Err(NodeError::Members { range }),
    };
    Ok((applied, configuration))
}

fn config(limits: &dstore_wire::NodeLimits, log: &dyn Log) -> Config {
    Config {
        election_timeout: limits.election_timeout,
        heartbeat_interval: limits.heartbeat_interval,
        lease: limits.lease,
        lease_reads: limits.lease_reads,
        entry_bytes_max: log.payload_bytes_max() as u64,
        log_cache_bytes_max: limits.log_cache_bytes_max as u64,
        // The node limits its data in flight itself.
        uncommitted_bytes_max: u64::MAX,
        ..Config::default()
    }
}

/// After a crash the data may be ahead of the log: a majority had committed entries that this disk had not synced. The
/// log then restarts behind the data.
fn join_log_to_data(log: &dyn Log, range: RangeId, applied: Position) -> Result<(), NodeError> {
    check_log_continues(log, range, applied)?;
    let begin = log.status(range).map(|status| status.begin);
    let reset = match begin {
        None => Some(LogOp::Reset { range, begin: applied }),
        Some(_) => dstore_storage::log::begin_at_applied(log, range, applied),
    };
    if let Some(reset) = reset {
        if begin.is_some() {
            mark!(LogJoinsData);
            tracing::warn!(
                "range {range}: the data is at entry {applied}, which the log does not have: the log restarts there"
            );
        }
        // No need to wait: later writes become durable after this one, or not at all.
        log.submit(vec![reset], Box::new(|_| {})).map_err(NodeError::Log)?;
    }
    Ok(())
}
