//! [`Replica`]: what every member of a range does, leader or not. It connects Raft with the log and the state machine.
//!
//! ```text
//!  propose ──> Raft ──persist──> Output::Write ... handle_log_durable ──> Raft::persisted
//!               │ └──messages──> Output::Send
//!               └──committed───> StateMachine::commit, apply ──> Raft::applied
//! ```
//!
//! Client requests are handled above this module. A replica only replicates and applies the writes that commands have produced.

pub(crate) mod applied;
pub(crate) mod boundary;
pub(crate) mod clock_skew;
pub(crate) mod commit_waits;
pub(crate) mod commits;
pub(crate) mod contact;
pub(crate) mod leases;
pub(crate) mod log;
mod log_writes;
mod members;
pub(crate) mod pause;
pub(crate) mod retention;
mod snapshot;
pub(crate) mod start;
mod state_machine;
pub(crate) mod tombstone;
pub(crate) mod tracking;
pub(crate) mod validator;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{Body, Configuration, EntryKind, Message, NodeId, Raft, ReadId, Restored, Role, Time};
use dstore_storage::layout::Stamp;
use dstore_storage::snapshot::SpanSum;
use dstore_storage::{Engine, LogIndex, LogOp, Position, RangeId, Term};
use dstore_wire::messages::Sum;
use dstore_wire::waits::micros;
use dstore_wire::{Now, RaftBody, messages, planted};
use prost::Message as _;

use self::clock_skew::ClockEstimate;
use self::commit_waits::REPORTED_WAIT_MIN;
use self::commits::CommitLatency;
use self::contact::LeaderContact;
use self::leases::{Lease, LeaseRegistration};
use self::log::{RangeLog, to_raft_entry_id, to_storage_position, write_ops};
use self::log_writes::{LogWrites, Write};
use self::members::MemberChanges;
use self::pause::PauseDetector;
use self::retention::LogRetention;
use self::snapshot::SnapshotInstallState;
use self::start::RangeOpenArgs;
use self::state_machine::StateMachine;
use self::validator::EntryValidator;
use crate::error::NodeError;
use crate::eval::Settings;
use crate::eval::overlay::Overlay;
use crate::format::entry::Entry;
use crate::format::spans::SYSTEM_RANGE;
use crate::job::{RangeJob, Token};
use crate::output::{Event, Output};

/// A range's activity counters, such as proposed entries and consistency checks, since startup or the last reset.
#[derive(Clone, Copy, Debug, Default)]
pub struct RangeCounts {
    /// Entries proposed.
    pub entries: u64,
    /// Payload bytes of the proposed entries.
    pub entry_bytes: u64,
    /// How often a command batch, an expiry sweep or an eviction had to wait for data to be read into memory.
    pub prefetches: u64,
    /// The number of consistency checks, which compare checksums of the replicas' data.
    pub checks: u64,
    /// Consistency checks that found a difference.
    pub checks_failed: u64,
    /// Parts of search indexes that were rebuilt because they were corrupt or wrong.
    pub sections_rebuilt: u64,
}

/// One member of a range's Raft group: its Raft state, its log writes and its state machine.
pub(crate) struct Replica<E> {
    raft: Raft<RangeLog>,
    state: StateMachine<E>,
    /// Validates entries from the leader before Raft accepts them.
    validator: EntryValidator,
    writes: LogWrites,
    retention: LogRetention,
    installation: SnapshotInstallState,
    /// If this node was once removed from the range, the log position that its [tombstone](tombstone) records for the removal. Installing a
    /// snapshot clears this field.
    departed: Option<dstore_raft::EntryId>,
    members: MemberChanges,
    commits: CommitLatency,
    lease_reads: bool,
    /// Whether [`Self::request_round`] was called since Raft's output was last processed.
    has_unsent_round: bool,
    pauses: PauseDetector,
    /// The latest period of unbroken contact with a leader. The period ends when the leader is silent for `election_timeout`.
    contact: Option<LeaderContact>,
    election_timeout: Duration,
    /// The handle through which this replica shares its leader lease with the I/O threads. `None` if the node has no I/O threads.
    registration: Option<LeaseRegistration>,
    /// The estimate of this node's clock skew against the other voters.
    verdict: ClockEstimate,
    /// The position of the last committed no-op, the entry with which a leader begins its term. A new leader has caught up once it has
    /// applied its own no-op.
    opening: Option<Position>,
    /// The id and the log position of the consistency check whose checksum is being computed.
    checksumming: Option<(u64, Position)>,
    counts: RangeCounts,
    outputs: VecDeque<Output>,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

impl<E: Engine> Replica<E> {
    /// Opens a replica from disk, or bootstraps a new one: see [`Range::open`](crate::Range::open).
    pub(crate) fn open(parts: &RangeOpenArgs<'_, E>, now: Now) -> Result<Replica<E>, NodeError> {
        let RangeOpenArgs { range, me, founders, ref engine, ref log, ref limits, seed, .. } = *parts;
        let (applied, configuration) = start::load_or_bootstrap_state(engine, range, founders, parts.span.as_ref())?;
        start::align_log_with_data(&**log, range, applied.position)?;
        let (storage, members) = (RangeLog::new(log.clone(), range), MemberChanges::new(configuration.clone()));
        let restored =
            Restored { hard_state: storage.hard_state(), applied: to_raft_entry_id(applied.position), configuration };
        let mut raft = Raft::new(me, start::raft_config(limits, &**log), restored, storage, now.mono, seed)
            .map_err(|error| NodeError::Start { range, error: error.to_string() })?;
        raft.storage_mut().enable_async_reads();
        if raft.configuration().voters() == [me] {
            raft.campaign(now.mono);
        }
        let state = StateMachine::new(range, engine.clone(), applied, raft.last_index())?;
        Ok(Replica {
            validator: EntryValidator::new(range),
            state,
            raft,
            writes: LogWrites::default(),
            retention: LogRetention::default(),
            installation: SnapshotInstallState::None,
            departed: tombstone::read_moved_away_entry(engine, range)?,
            members,
            commits: CommitLatency::default(),
            lease_reads: limits.lease_reads,
            has_unsent_round: false,
            pauses: PauseDetector::new(now),
            contact: None,
            election_timeout: limits.election_timeout,
            registration: None,
            verdict: ClockEstimate::default(),
            opening: None,
            checksumming: None,
            counts: RangeCounts::default(),
            outputs: VecDeque::new(),
            #[cfg(feature = "planted")]
            planted: None,
        })
    }

    pub(crate) fn id(&self) -> RangeId {
        self.state.range()
    }

    pub(crate) fn is_system(&self) -> bool {
        self.id() == SYSTEM_RANGE
    }

    pub(crate) fn raft(&self) -> &Raft<RangeLog> {
        &self.raft
    }

    pub(crate) fn raft_mut(&mut self) -> &mut Raft<RangeLog> {
        &mut self.raft
    }

    pub(crate) fn state(&self) -> &StateMachine<E> {
        &self.state
    }

    pub(crate) fn state_mut(&mut self) -> &mut StateMachine<E> {
        &mut self.state
    }

    pub(crate) fn log_writes(&self) -> &LogWrites {
        &self.writes
    }

    pub(crate) fn log_retention(&self) -> &LogRetention {
        &self.retention
    }

    pub(crate) fn commit_latency(&self) -> &CommitLatency {
        &self.commits
    }

    /// Forgets how long the applied log entries waited to be committed. The caller must have sent the results of their commands.
    pub(crate) fn drop_applied_commit_waits(&mut self) {
        self.commits.waits.drop_applied(self.state.applied().position.index);
    }

    pub(crate) fn counts(&self) -> RangeCounts {
        self.counts
    }

    pub(crate) fn counts_mut(&mut self) -> &mut RangeCounts {
        &mut self.counts
    }

    pub(crate) fn clock_estimate(&self) -> &ClockEstimate {
        &self.verdict
    }

    pub(crate) fn set_clock_estimate(&mut self, verdict: ClockEstimate) {
        if self.verdict != verdict {
            self.unpublish_lease();
        }
        self.verdict = verdict;
    }

    pub(crate) fn take_member_changes(&mut self) -> Option<(Configuration, Configuration)> {
        self.members.take()
    }

    /// The wall-clock time: by this node's clock, or by the other voters' clocks if this one is skewed.
    pub(crate) fn corrected_wall_clock_ms(&self, now: Now) -> u64 {
        self.verdict.corrected_wall_clock_ms(now, self.state.last_timestamp())
    }

    /// Returns the timestamp for a new log entry that the leader starts to build at `now`.
    pub(crate) fn next_timestamp(&self, now: Now) -> Stamp {
        Stamp::next(self.state.last_timestamp().as_u64(), self.corrected_wall_clock_ms(now))
    }

    /// Whether this node can propose entries in `term`: it is the leader in that term, and is not transferring its leadership.
    pub(crate) fn can_propose_in_term(&self, term: Term) -> bool {
        self.raft.role() == Role::Leader && !self.raft.is_transferring() && self.raft.term() == term
    }

    /// Returns the current term if this node is the leader and has applied the term's first entry. The applied state then contains every
    /// entry that earlier leaders committed.
    pub(crate) fn caught_up_leader_term(&self) -> Option<Term> {
        let Position { index, term } = self.opening.filter(|_| self.raft.role() == Role::Leader)?;
        (term == self.raft.term() && index <= self.state.applied().position.index).then_some(term)
    }

    /// Whether this node may serve reads without asking a quorum. The node must lead in `term`, and have applied every committed entry.
    /// With lease reads it must hold the lease at `now`. Without them it must be the only voter, whose lease relies on no clock.
    pub(crate) fn has_valid_lease(&mut self, now: Now, term: Term) -> bool {
        self.drop_lease_on_clock_step(now);
        self.can_propose_in_term(term)
            && self.has_applied_all_committed()
            && if self.lease_reads { self.raft.holds_lease(now.mono) } else { self.raft.is_sole_voter() }
    }

    fn has_applied_all_committed(&self) -> bool {
        self.state.applied().position.index == self.raft.commit()
    }

    /// Whether other voters exist, and no lease may stand for them.
    pub(crate) fn needs_rounds(&self) -> bool {
        !self.lease_reads && !self.raft.is_sole_voter()
    }

    /// Whether the applied state is the latest, provided that a quorum confirms this node as the leader of `term`.
    pub(crate) fn needs_only_confirmation(&self, term: Term) -> bool {
        !self.lease_reads && self.can_propose_in_term(term) && self.has_applied_all_committed()
    }

    /// Whether the applied state is recent enough for a read from the node `from`, whose replica was in `replica_term` after the read
    /// had arrived there.
    pub(crate) fn is_confirmed_by(&self, from: NodeId, replica_term: Option<Term>) -> bool {
        replica_term.is_some_and(|term| self.raft.is_confirmed_by(from, term)) && self.has_applied_all_committed()
    }

    /// On the leader: asks for a round of heartbeats that begins after this call. Raft later releases or drops a read with the id
    /// `token`. False if too many reads wait.
    pub(crate) fn request_round(&mut self, token: Token) -> bool {
        self.has_unsent_round = true;
        self.raft.read(ReadId(token.0)).is_ok()
    }

    /// Whether a round was requested that begins only when Raft's output is processed again.
    pub(crate) fn has_unsent_round(&self) -> bool {
        self.has_unsent_round
    }

    /// See [`Range::followed_term`](crate::Range::followed_term).
    pub(crate) fn followed_term(&self) -> Option<Term> {
        let follows = self.raft.role() == Role::Follower && self.raft.leader().is_some();
        (!self.lease_reads && follows).then(|| self.raft.term())
    }

    /// Gives up the lease, because the monotonic clock may have stood still in a pause. Reads need a quorum until the lease is renewed.
    pub(crate) fn invalidate_raft_lease(&mut self) {
        self.raft.drop_lease();
        self.unpublish_lease();
    }

    pub(crate) fn lease_registration_mut(&mut self) -> &mut Option<LeaseRegistration> {
        &mut self.registration
    }

    /// Shares the leader lease with the I/O threads, so that they can serve reads themselves. The caller must have checked with
    /// [`Self::has_valid_lease`] that the applied data is up to date, or with [`Self::needs_only_confirmation`] if it sets `needs_round`.
    pub(crate) fn publish_lease(&mut self, settings: Arc<Settings>, needs_round: bool) {
        let Some(registration) = &mut self.registration else { return };
        registration.publish(Lease {
            range: self.state.range(),
            until: if needs_round { Time::FAR_FUTURE } else { self.raft.lease_until().unwrap_or_default() },
            needs_round,
            pauses: self.pauses.clone(),
            verdict: self.verdict.clone(),
            applied: self.state.applied().stamp,
            last_stamp: self.state.last_timestamp(),
            ownership: self.state.ownership().cloned(),
            settings,
        });
    }

    pub(crate) fn unpublish_lease(&mut self) {
        self.registration.iter_mut().for_each(LeaseRegistration::withdraw);
    }

    /// Gives up the leader lease if the wall clock has jumped, because the machine may have been paused beyond the lease's end. Call this
    /// before each use of the lease.
    fn drop_lease_on_clock_step(&mut self, now: Now) {
        // Only lease reads depend on the clock. In ReadIndex mode, keep the lease despite jumps: the node needs it to confirm that its ACL
        // users are current.
        if self.pauses.detect_wall_clock_jump(now) && self.lease_reads {
            self.invalidate_raft_lease();
        }
    }

    /// Handles a Raft message from another replica. An invalid one is dropped: to Raft it looks lost.
    pub(crate) fn handle_message(&mut self, now: Now, message: Message, sync: Duration) {
        let is_of_leader = matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. });
        let (from, term) = (message.from, message.term);
        if !self.should_ignore_message(&message)
            && self.validator.accepts(self.state.applied(), &message)
            && let Err(error) = self.raft.step(now.mono, message)
        {
            tracing::warn!("range {}: {error}", self.id());
        }
        self.commits.waits.attribute_commit_to_sync(now.mono, self.raft.commit(), from, sync);
        if is_of_leader && self.raft.leader() == Some(from) && self.raft.term() == term {
            self.contact = Some(LeaderContact::renewed(self.contact, now.mono, term, self.election_timeout));
        }
    }

    /// Returns the period during which this follower has kept hearing from its leader. Returns `None` after an election timeout of silence,
    /// or a change of term.
    pub(crate) fn leader_contact(&self, now: Time) -> Option<LeaderContact> {
        self.contact.filter(|contact| contact.is_ongoing(now, self.raft.term()))
    }

    fn should_ignore_message(&self, message: &Message) -> bool {
        self.departed.is_some_and(|departed| tombstone::tombstone_ignores_message(departed, message))
    }

    /// Handles the report that the log writes up to sequence number `ticket` are durable.
    pub(crate) fn handle_log_durable(&mut self, now: Time, ticket: u64) {
        while let Some(Write { number, messages, since, .. }) = self.writes.pop_durable(ticket) {
            let Some(number) = number else { continue };
            let sync = now.since(since);
            self.send_after_sync(messages, if sync < REPORTED_WAIT_MIN { 0 } else { micros(sync) });
            self.raft.persisted(now, number);
            self.commits.waits.attribute_commit_to_sync(now, self.raft.commit(), self.raft.id(), sync);
        }
    }

    /// Proposes `entry` to Raft, and returns its log position. `bytes` is the size of the entry's operations. This node must be the leader,
    /// and ready to serve requests.
    pub(crate) fn propose(&mut self, entry: Entry, bytes: usize) -> Position {
        let payload = entry.encode();
        self.counts.entries += 1;
        self.counts.entry_bytes += payload.len() as u64;
        let position = match self.raft.propose([payload]) {
            Ok(proposed) => Position { index: proposed.first, term: proposed.term },
            Err(refused) => panic!("a range that serves takes what its bounds allow: {refused}"),
        };
        self.state.append(position, entry.ops, entry.last_stamp, bytes);
        position
    }

    /// Keeps the leader's state machine in step with the log when Raft itself appends a membership change. Queues the next such entry in
    /// the state machine and returns its index, or returns `None` if there is none.
    pub(crate) fn queue_next_membership_change(&mut self) -> Option<LogIndex> {
        let index = Some(self.state.last_index().next()).filter(|index| *index <= self.raft.last_index())?;
        let (term, members) = (self.raft.term_at(index)?, self.raft.configuration_at(index)?.encode());
        self.state.append_raft_entry(Position { index, term }, Some(members));
        Some(index)
    }

    /// Records when log entries are proposed and committed, to measure commit latency. Also gives up the leader lease if a jump of the wall
    /// clock suggests that the machine was paused. Call this before processing Raft's `Ready` output.
    pub(crate) fn before_raft_ready(&mut self, now: Now) {
        if self.raft.role() == Role::Leader {
            self.commits.record_committed(now.mono, self.raft.commit());
            self.commits.record_proposed(now.mono, self.raft.last_index());
        } else {
            self.commits.clear_pending();
        }
        self.drop_lease_on_clock_step(now);
    }

    /// Starts the log reads that Raft needs for lagging followers or for replay at startup, and any pending checksum. Also drops a snapshot
    /// that Raft did not accept. Call this after processing Raft's `Ready` output.
    pub(crate) fn after_raft_ready(&mut self, now: Time) {
        self.has_unsent_round = false;
        for wanted in self.raft.storage().take_read_requests() {
            let reading =
                RangeJob::read_log_entries(self.id(), wanted.from, self.raft.storage().blocking_read_closure(wanted));
            self.outputs.push_back(Output::Read(reading));
        }
        if planted!(self, DurableWhenSubmitted) {
            self.handle_log_durable(now, u64::MAX);
        }
        self.drop_unwanted_snapshot();
        self.begin_checksum();
    }

    pub(crate) fn send(&mut self, messages: Vec<Message>) {
        self.send_after_sync(messages, 0);
    }

    fn send_after_sync(&mut self, messages: Vec<Message>, sync_us: u64) {
        let mut last: Option<(RaftBody, Bytes)> = None;
        let mut messages = messages.into_iter();
        while let Some(message) = messages.next() {
            let is_snapshot = matches!(message.body, Body::Snapshot(_));
            let to = message.to;
            let mut body = RaftBody::of(self.id(), message);
            body.log_offset = self.raft.storage().durable_offset();
            body.sync_us = sync_us;
            // Followers that keep up all get the same message.
            let encoded = last.take().filter(|(known, _)| *known == body).map(|(_, encoded)| encoded);
            let encoded = encoded.unwrap_or_else(|| body.encode_to_vec().into());
            last = (messages.len() > 0).then(|| (body, encoded.clone()));
            let body = encoded;
            if is_snapshot {
                self.emit_event(Event::SnapshotReady(to, body));
            } else {
                self.outputs.push_back(Output::Send { to, method: messages::RAFT.number, body });
            }
        }
    }

    pub(crate) fn persist(&mut self, now: Time, mut persist: dstore_raft::Persist) {
        if planted!(self, ForgetTerm) {
            persist.hard_state = None;
        }
        let ops = write_ops(self.id(), &mut persist);
        let write = (Some(persist.number), persist.messages);
        match persist.snapshot {
            Some(snapshot) => self.install_snapshot(now, &snapshot, write, ops),
            None => self.writes.submit(now, write, ops, &mut self.outputs),
        }
    }

    /// Marks an entry as committed in the state machine. If the state machine does not hold the entry yet, as on a follower, the entry is
    /// appended first.
    pub(crate) fn commit(&mut self, entry: dstore_raft::Entry) -> Result<(), NodeError> {
        let at = to_storage_position(entry.id());
        if at.index > self.state.last_index() {
            match entry.kind {
                EntryKind::Normal => self.state.append_encoded(at, &entry.data)?,
                EntryKind::Blank => self.state.append_raft_entry(at, None),
                EntryKind::Config => self.state.append_raft_entry(at, Some(entry.data.clone())),
            }
        }
        self.state.commit(at);
        if entry.kind == EntryKind::Blank {
            self.opening = Some(at);
        } else if entry.kind == EntryKind::Config
            && let Some(members) = Configuration::decode(&entry.data).ok().filter(|members| !members.is_joint())
        {
            self.members.record_membership(members, self.state.is_replayed_entry(at.index));
            self.emit_event(Event::Members);
        }
        Ok(())
    }

    /// Applies committed log entries to the storage engine, and tells Raft the new applied index. If the engine is busy, some entries may
    /// remain for a later call.
    pub(crate) fn apply(&mut self, overlay: Option<&mut Overlay>) -> Result<(), NodeError> {
        if self.is_installing_snapshot() {
            // The snapshot includes the entries that wait. Applying them now would write older records over its data.
            return Ok(());
        }
        if self.state.has_apply_backlog() {
            self.unpublish_lease();
        }
        self.state.apply(overlay)?;
        let applied = self.state.applied().position.index;
        if applied > self.raft.applied_index() {
            self.raft.applied(applied);
        }
        Ok(())
    }

    /// Records that the storage engine has flushed its data up to log index `persisted`, and drops the Raft log entries that are no longer
    /// needed.
    pub(crate) fn handle_engine_flushed(&mut self, now: Time, persisted: LogIndex, is_archived: bool) {
        self.retention.set_log_archiving_active(is_archived);
        self.retention.record_engine_flush(persisted);
        self.trim_log(now);
    }

    /// Records the leader's report that no member needs the log up to `index`, and truncates the log as far as is safe. Returns true if
    /// there was anything to truncate.
    pub(crate) fn set_truncatable_index(&mut self, now: Time, index: LogIndex) -> bool {
        self.retention.set_truncatable_index(index);
        self.trim_log(now)
    }

    /// Keeps the log after `index` for archives, or no longer does. Returns true if there was anything to truncate.
    pub(crate) fn keep_log_after(&mut self, now: Time, index: Option<LogIndex>) -> bool {
        self.retention.set_archived_index(index);
        self.trim_log(now)
    }

    /// The index up to which the log would be truncated without the position of an archive.
    pub(crate) fn last_unneeded_log_index(&self) -> LogIndex {
        let durable = self.raft.durable_index();
        let persisted = if planted!(self, CutAheadOfData) { durable } else { self.retention.persisted_index() };
        persisted.min(durable).min(self.retention.last_unneeded_log_index())
    }

    /// Truncates the prefix of the log that is no longer needed. False if there is none.
    fn trim_log(&mut self, now: Time) -> bool {
        let index = self.retention.limit_to_archived(self.last_unneeded_log_index());
        let is_due = index > LogIndex::ZERO && index > self.raft.status().base.index;
        if is_due {
            mark!(LogCut);
            if self.raft.status().peers.iter().any(|peer| peer.matched.0 < index.0) {
                mark!(LogCutPastFollower);
            }
            let ops = vec![LogOp::TruncatePrefix { range: self.id(), index }];
            self.writes.submit(now, (None, Vec::new()), ops, &mut self.outputs);
        }
        is_due
    }

    /// Whether a checksum for a consistency check is being computed.
    pub(crate) fn is_checksumming(&self) -> bool {
        self.checksumming.is_some()
    }

    /// Starts to compute the checksum of this replica's data, if a consistency check is waiting for one. Does nothing if an earlier
    /// checksum is still being computed.
    fn begin_checksum(&mut self) {
        if self.checksumming.is_none()
            && let Some((check, position, checksum)) = self.state.take_pending_checksum()
        {
            self.checksumming = Some((check, position));
            self.outputs.push_back(Output::Checksum(checksum));
        }
    }

    /// Sends a finished checksum to the leader. If this node is the leader, returns the checksum with the node's id instead.
    pub(crate) fn report_checksum(&mut self, SpanSum { records, bytes, crc32c }: SpanSum) -> Option<(NodeId, Sum)> {
        let (check, Position { index, term }) = self.checksumming.take()?;
        self.begin_checksum();
        let sum = Sum { range: self.id().0, check, index: index.0, term: term.0, records, bytes, crc32c };
        let to = self.raft.leader()?;
        if self.raft.role() == Role::Leader {
            return Some((to, sum));
        }
        self.outputs.push_back(Output::Send { to, method: messages::SUM.number, body: sum.encode_to_vec().into() });
        None
    }

    pub(crate) fn emit_event(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    #[inline]
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }
}
