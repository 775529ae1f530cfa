//! [`Node`]: its parts, and a turn of the loop. The other files take the events from clients, peers, storage and operators.

/// The time and the rest of the node, for a call of the gateway. A method would borrow the gateway too.
macro_rules! at {
    ($node:ident, $now:expr) => {
        dstore_gateway::Env {
            now: $now,
            node: &crate::status::view::NodeView {
                ranges: &$node.ranges,
                cluster: &$node.cluster,
                process: &$node.process,
            },
        }
    };
}

mod archives;
mod clients;
pub(crate) mod console;
mod level_20;
mod operator;
mod peers;
mod rounds;
mod routes;
mod storage;
pub(crate) mod threads;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_cache::{Cached, WriteBufferLimits};
use dstore_dispatch::{Dispatcher, Event as FromDispatcher};
use dstore_gateway::{BackupStep, Gateway, GatewayParts, ServerInfo};
use dstore_raft::Time;
use dstore_range::{Event, NodeResources, RangeCommand, SYSTEM_RANGE};
use dstore_rpc::{Identity, PublicKey, RequestId};
use dstore_storage::{Engine, Log, RangeId};
use dstore_transaction::messages::Answer;
use dstore_wire::channels::CLIENTS;
use dstore_wire::messages::NodeRecord;
use dstore_wire::{Done, NodeLimits, Now, Outcome, Refused, ReplyBudget, ReplyTo, Request, SessionId};

use self::rounds::{Asker, RoundWaiters};
use crate::NodeError;
use crate::answers::{Answers, Notes};
use crate::backups::{Backups, FrozenRange};
use crate::cache_budget::CacheBudget;
use crate::cluster::database_reports::own_counts;
use crate::cluster::event_log::log_members;
use crate::cluster::membership::{Member, Membership};
use crate::cluster::observer::Observer;
use crate::cluster::rollback::{self, History, RollbackGuard};
use crate::cluster::store::Store;
use crate::cluster::traffic::Totals;
use crate::cluster::{Controller, level};
use crate::console_history::ConsoleHistory;
use crate::host::{Host, Process};
use crate::invalidations::{Streams, Subscribers};
use crate::job::ReadDone;
use crate::metadata::USER_RANGE;
use crate::operator_calls::OperatorCalls;
use crate::output::{Caller, Outbox, Output};
use crate::processor_use::ProcessorUse;
use crate::ranges::{Ranges, Resources, metadata_replicas, reporting};
use crate::sync_times::SyncTimes;

/// Interval of the parts' periodic work.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// Everything a node is created from.
pub struct NodeParts<E> {
    /// The storage engine.
    pub engine: E,
    /// The log of all ranges, for reading. Writes leave the node as [`Output::Write`].
    pub log: Arc<dyn Log>,
    /// The ids of the cluster, the node and this start.
    pub identity: Identity,
    /// The starts on this disk, ending with this one, and what the node has seen of its peers' disks.
    pub history: History,
    /// The public key of this node.
    pub key: PublicKey,
    /// The founding members of the cluster, including this node; empty for a node that joined later.
    pub founders: Vec<Member>,
    /// For tests: the data keys at which a new cluster's key space is cut into ranges, ascending. Each is a
    /// [prefix](dstore_storage::layout::key::encode_prefix). All founders need the same ones at every start.
    pub cuts: Vec<Bytes>,
    /// For a node that joined: the members at that time. Later members come from the cluster's own records.
    pub contacts: Vec<Member>,
    /// The address that peers reach this node at; empty for a single-node cluster that no node can join.
    pub peer_address: String,
    /// At its first start as a member: the pass that the node was given when it joined
    /// ([`Administered::pass`](crate::Administered::pass)). Otherwise at least 16 new random bytes; a cluster without a
    /// pass takes these as its pass.
    pub pass: Bytes,
    /// Limits.
    pub limits: NodeLimits,
    /// Facts about the node for INFO and similar commands.
    pub facts: ServerInfo,
    /// The process that the node runs in.
    pub host: Box<dyn Host>,
    /// Random seed; must differ at every start.
    pub seed: u64,
    /// Another random number, which keys the hash of the cache. Clients must not learn it, and cursors of scans reveal `seed`.
    pub cache_seed: u64,
}

/// The core of a node. See the [crate](crate).
///
/// # Errors
///
/// A [`NodeError`] from any method means that the engine or the log has failed: the node must stop.
pub struct Node<E> {
    gateway: Gateway,
    ranges: Ranges<E>,

    cluster: Controller,

    subscribers: Subscribers,
    streams: Streams,
    backups: Backups,
    caches: CacheBudget,
    answers: Answers,
    round_waiters: RoundWaiters,
    operator_calls: OperatorCalls,
    pending_saves: Vec<archives::PendingSave>,
    history: ConsoleHistory,
    observer: Observer,
    sync_times: SyncTimes,
    processor_use: ProcessorUse,
    process: Process,
    outputs: Outbox,
    /// Events from ranges. They are handled after every range has ended its turn.
    events: Vec<(RangeId, Event)>,
    /// Time of the last turn or timeout.
    now: Now,
    next_tick: Time,
}

impl<E: Engine> Node<E> {
    /// Creates a node from the state of engine and log. Later log entries are applied once they are known to be committed.
    ///
    /// # Errors
    ///
    /// The engine or the log cannot be read, or they do not match.
    pub fn new(parts: NodeParts<E>, now: Now) -> Result<Self, NodeError> {
        let NodeParts { engine, log, identity, founders, contacts, limits, facts, seed, .. } = parts;
        let buffer_limits = WriteBufferLimits {
            records: limits.write_buffer_records_max,
            bytes: limits.write_buffer_bytes_max,
            written_bytes: limits.write_buffer_written_bytes_max,
        };
        let engine = Cached::new(engine, limits.cache_bytes_max, buffer_limits, parts.cache_seed);
        engine.keep_warm(limits.warm_up_records);
        let replies = ReplyBudget::new(&limits);
        let pool = NodeResources::new(&limits, replies.clone()).with_spill_files(identity, parts.host.scratch());
        let is_restart = rollback::has_taken_part(&*log);
        let resources = Resources { identity, engine, log, limits: limits.clone(), pool, seed };
        let voters: Vec<_> = founders.iter().map(|member| member.node).collect();
        let mut ranges = Ranges::open(now, resources, &voters, &parts.cuts)?;
        metadata_replicas::open(&mut ranges)?;
        let own = NodeRecord {
            node: identity.node.0,
            incarnation: identity.incarnation.0,
            peer_address: parts.peer_address,
            client_address: facts.client_address.clone(),
            version: facts.version.to_owned(),
            level: level::supported(&limits),
            place: limits.place.clone(),
            key: Bytes::copy_from_slice(&parts.key.0),
            ..NodeRecord::default()
        };
        let mut outputs = Outbox::new();
        let membership =
            Membership::open(own, &founders, &contacts, parts.pass, ranges.engine(), ranges.log(), &mut outputs)?;
        let mut guard = RollbackGuard::new(now.mono, parts.history, is_restart, membership.registry());
        if parts.host.copy_mark().is_some() {
            guard.distrust_copy(now.mono, membership.registry(), &ranges);
        }
        let dispatcher = Dispatcher::new(identity, USER_RANGE, &limits, &ranges.resources().pool, !seed);
        let mut cluster = Controller::open(membership, guard, voters, &*parts.host, &ranges, &mut outputs)?;
        cluster.health.update_verdicts(now, &mut ranges);
        let mut gateway = Gateway::new(
            GatewayParts { identity, facts, limits: limits.clone(), replies: replies.clone(), dispatcher },
            now,
        );
        gateway.set_migrating(now.mono, cluster.level.is_migrating());
        Ok(Node {
            cluster,

            caches: CacheBudget::new(limits.cache_bytes_max),
            answers: Answers::new(identity, &limits, replies),
            gateway,
            ranges,

            subscribers: Subscribers::default(),
            streams: Streams::default(),
            backups: Backups::default(),
            round_waiters: RoundWaiters::default(),
            operator_calls: OperatorCalls::default(),
            pending_saves: Vec::new(),
            history: ConsoleHistory::default(),
            observer: Observer::default(),
            sync_times: SyncTimes::default(),
            processor_use: ProcessorUse::default(),
            process: Process::new(parts.host, now),
            outputs,
            events: Vec::new(),
            now,
            next_tick: now.mono,
        })
    }

    /// Ends a turn of the loop: runs or forwards the new commands, proposes their effects as one entry, applies and answers commits.
    #[inline(never)]
    pub fn end_turn(&mut self, now: Now) -> Result<(), NodeError> {
        self.now = now;
        self.maybe_end_probation(now);
        self.gateway.dispatcher.sender.set_level(self.cluster.level());
        self.gateway.begin_turn(at!(self, now));
        self.drain_gateway(now);
        let begun = self.ranges.begin_turn();
        self.drain_transactions(now)?;
        for range in begun {
            if let Some(replica) = self.ranges.get_mut(range) {
                replica.begin_loop_iteration(now)?;
            }
            self.drain_range(now, range);
        }
        loop {
            dstore_range::warm_cpu_caches(self.ranges.engine(), self.gateway.single_commands());
            while let Some((range, request)) = self.gateway.poll_request(at!(self, now)) {
                self.submit(now, range, request)?;
            }
            self.drain_transactions(now)?;
            for range in self.ranges.end_turn(now)? {
                self.drain_range(now, range);
                self.update_route(now, range);
            }
            self.follow_ranges(now)?;
            self.gateway.dispatcher.deliver_buffered_answers(now.mono);
            self.drain_transactions(now)?;
            while self.gateway.dispatcher.begin_batches(now.mono) {
                self.drain_transactions(now)?;
            }
            let has_more = self.gateway.end_turn(at!(self, now));
            self.drain_gateway(now);
            for (range, event) in std::mem::take(&mut self.events) {
                self.handle_event(now, range, event)?;
            }
            for range in self.ranges.share_eviction(now) {
                self.cluster.gossip.hurry(range);
            }
            self.cluster.send_reports(now, &mut self.ranges, &mut self.outputs)?;
            let system_index = self.ranges.get(SYSTEM_RANGE).map(|system| system.applied_state().position.index);
            self.cluster.end_turn(now, system_index, self.process.host(), &mut self.ranges, &mut self.outputs)?;
            if !has_more && !self.ranges.is_any_touched() {
                break;
            }
        }
        self.gateway.set_migrating(now.mono, self.cluster.level.is_migrating());
        self.gateway.dispatcher.flush_peer_buffers(&mut self.outputs);
        if let Some(batch) = self.ranges.poll_write_back(now.mono) {
            self.outputs.push_back(Output::WriteBack(batch));
        }
        if let Some(witnessed) = self.cluster.rollback.witness.poll_store(now.mono) {
            self.outputs.push_back(Output::Witnessed(witnessed));
        }
        if self.cluster.membership.is_leaving() {
            self.gateway.send_away(at!(self, now));
            self.drain_gateway(now);
        }
        if self.cluster.membership.poll_removed() {
            mark!(ToldOfOwnRemoval);
            self.outputs.push_back(Output::Removed);
        }
        self.process.take_failure()
    }

    /// Passes an event of a range to the controller.
    fn handle_event(&mut self, now: Now, range: RangeId, event: Event) -> Result<(), NodeError> {
        if matches!(event, Event::Members)
            && let Some((before, after)) = self.ranges.get_mut(range).and_then(|replica| replica.take_member_changes())
        {
            log_members(range, &before, &after, self.cluster.registry());
        }
        self.cluster.handle_event(now, range, event, &mut self.ranges, &mut self.outputs)
    }

    /// Passes a request to a range of this node.
    fn submit(&mut self, now: Now, range: RangeId, request: Request) -> Result<(), NodeError> {
        let stamp = self.gateway.dispatcher.sender.highest_commit_timestamp();
        let Some(replica) = self.ranges.get_mut(range) else {
            self.deliver_outcome(now, request.reply_to, request.batch.first, Err(Refused::NotLeader));
            self.drain_range(now, range);
            return Ok(());
        };
        if stamp > 0 && request.batch.writes() {
            replica.advance_clock(now, stamp);
            self.gateway.dispatcher.advance_clock(stamp);
        }
        replica.handle_request(now, request)?;
        let applied = commit_timestamp(replica);
        self.drain_outputs(now, range, applied);
        Ok(())
    }

    /// Carries out a range's outputs and passes its outcomes to the gateways.
    fn drain_range(&mut self, now: Now, range: RangeId) {
        self.drain_outputs(now, range, self.ranges.get(range).map_or(0, commit_timestamp));
    }

    /// The same for a caller that knows the range's [`commit_timestamp`].
    #[inline(never)]
    fn drain_outputs(&mut self, now: Now, range: RangeId, applied: u64) {
        use dstore_range::Output as FromRange;
        self.gateway.dispatcher.sender.observe_commit_timestamp(applied);
        let mut notes = Notes::default();
        while let Some(output) = self.ranges.poll_output(range) {
            let output = match output {
                FromRange::Outcome(outcome) => {
                    self.pass_outcome(now, outcome, &mut notes);
                    continue;
                }
                FromRange::ForwardedRequest(forwarded) => {
                    self.gateway.dispatcher.handle_forwarded_request(now.mono, range, *forwarded);
                    continue;
                }
                FromRange::Event(event) => {
                    self.events.push((range, event));
                    continue;
                }
                FromRange::Tell(told) => {
                    notes.keep(told).into_iter().for_each(|told| self.tell(now, range, told));
                    continue;
                }
                FromRange::Answer(to, answer) => {
                    self.gateway.dispatcher.route_answer_to_coordinator(
                        to,
                        Answer { applied, ..*answer },
                        &mut self.outputs,
                    );
                    continue;
                }
                FromRange::Overdue(overdue) => {
                    let is_orphan = self
                        .cluster
                        .is_orphan(overdue.id, &overdue.participants, &self.ranges, &mut self.outputs)
                        .unwrap_or_else(|error| {
                            self.process.fail(error);
                            false
                        });
                    self.gateway.dispatcher.recover_transaction(now.mono, overdue, is_orphan);
                    continue;
                }
                FromRange::Write { ticket, ops } => Output::Write { range, ticket, ops },
                FromRange::Send { to, method, body } => Output::Send { to, method, body },
                FromRange::RoundEnded { ticket, is_confirmed } => {
                    self.end_round(now, range, ticket, is_confirmed);
                    continue;
                }
                FromRange::Install(install) => Output::Install { range, install },
                FromRange::Checksum(checksum) => {
                    self.ranges.begin_job(range);
                    Output::Checksum { range, checksum }
                }
                FromRange::Read(reading) => {
                    self.ranges.begin_job(range);
                    Output::Read(reading.map(ReadDone::Range))
                }
            };
            self.outputs.push_back(output);
        }
    }

    /// Carries out the work of this node's transactions, and passes their outcomes to the gateway.
    #[inline]
    fn drain_transactions(&mut self, now: Now) -> Result<(), NodeError> {
        if self.gateway.dispatcher.is_idle() { Ok(()) } else { self.poll_dispatcher(now) }
    }

    #[inline(never)]
    fn poll_dispatcher(&mut self, now: Now) -> Result<(), NodeError> {
        let mut notes = Notes::default();
        while let Some(event) = self.gateway.dispatcher.poll(now, &mut self.ranges, &mut self.outputs)? {
            match event {
                FromDispatcher::Outcome(outcome) => self.pass_outcome(now, outcome, &mut notes),
                FromDispatcher::Asked(range) => {
                    let count = self.gateway.dispatcher.buffered_answer_count();
                    self.drain_range(now, range);
                    self.gateway.dispatcher.deliver_answers_skipping(now.mono, count);
                }
                FromDispatcher::Point(origin) => self.backups.freeze(origin.lane.client(), &self.ranges),
                FromDispatcher::PointOf(origin, range) => {
                    self.backups.keep(origin.node, origin.lane.client(), FrozenRange::of(&self.ranges, range))
                }
                FromDispatcher::Told(told) => {
                    notes.keep(told).into_iter().for_each(|told| self.tell_clients(now, told))
                }
            }
        }
        Ok(())
    }

    /// Passes an outcome to this node's gateway or to another's.
    #[inline(always)]
    fn pass_outcome(&mut self, now: Now, outcome: Outcome, notes: &mut Notes) {
        match outcome.reply_to {
            ReplyTo::Peer { request, fetches_above } => self.answer_peer(now, (request, fetches_above), outcome, notes),
            reply_to => self.deliver_outcome(now, reply_to, outcome.batch.first, outcome.result),
        }
    }

    fn answer_peer(
        &mut self,
        now: Now,
        (request, fetches_above): (RequestId, Option<u32>),
        outcome: Outcome,
        notes: &mut Notes,
    ) {
        let stamp = self.gateway.dispatcher.sender.highest_commit_timestamp();
        let answer = self.answers.encode(now.mono, outcome, std::mem::take(notes), fetches_above, stamp);
        self.outputs.push_back(Output::Answer { request, result: Ok(answer) });
    }

    fn deliver_outcome(&mut self, now: Now, reply_to: ReplyTo, first: u64, result: Result<Vec<Done>, Refused>) {
        if let ReplyTo::Session(session) = reply_to {
            self.gateway.handle_outcome(at!(self, now), session, first, result);
        }
    }

    /// Carries out the gateway's outputs.
    fn drain_gateway(&mut self, now: Now) {
        use dstore_gateway::Output as FromGateway;
        while let Some(output) = self.gateway.poll_output() {
            let output = match output {
                FromGateway::Reply { session, reply, version } => Output::Reply { session, reply, version },
                FromGateway::Replies { session, run } => Output::Replies { session, run },
                FromGateway::Close { session } => Output::Close { session },
                FromGateway::Pause { session } => Output::Pause { session },
                FromGateway::Resume { session } => Output::Resume { session },
                FromGateway::BufferInput { session, is_on } => Output::BufferInput { session, is_on },
                FromGateway::PasswordStored(digest) => Output::PasswordStored(digest),
                FromGateway::Shutdown => Output::Shutdown,
                FromGateway::Rdb(request) => Output::Rdb(request),
                FromGateway::Send { to, method, body } => Output::Send { to, method, body },
                FromGateway::Call { to, token, method, body, .. }
                    if to == self.ranges.me() && method == CLIENTS.number =>
                {
                    self.handle_clients_call(now, Asker::Own(token), body);
                    continue;
                }
                FromGateway::Call { to, token, method, body, timeout } => {
                    Output::Call { to, token: Caller::Gateway(token).token(), method, body, timeout }
                }
                FromGateway::BackUp { session, step } => {
                    self.back_up(now, session, step);
                    continue;
                }
                FromGateway::Operator(session, request) => {
                    self.handle_operator_request(now, session, request);
                    continue;
                }
                FromGateway::Limits(limits) => {
                    self.ranges.set_command_limits(now, &limits);
                    continue;
                }
                FromGateway::ReportChanges(wanted) => {
                    self.streams.set_wanted(now.mono, wanted);
                    self.follow_changes(now, false);
                    continue;
                }
                FromGateway::ResetStats => {
                    self.ranges.send_all(now, &RangeCommand::ResetCounts);
                    *self.ranges.resources().pool.removed_key_counts() = dstore_range::RemovedKeyCounts::default();
                    continue;
                }
            };
            self.outputs.push_back(output);
        }
        if self.gateway.dispatcher.has_sender_output()
            && let Err(error) = self.gateway.dispatcher.flush_sender_output(now, &mut self.ranges, &mut self.outputs)
        {
            self.process.fail(error);
        }
    }

    /// Carries out a step of a client's backup.
    fn back_up(&mut self, now: Now, session: SessionId, step: BackupStep) {
        match self.backups.step(now.mono, (session, step), &self.gateway, &self.ranges, &mut self.outputs) {
            Ok(Some((session, reply))) => self.gateway.backed_up(at!(self, now), session, reply),
            Ok(None) => {}
            Err(error) => self.process.fail(error),
        }
    }

    /// Runs everything that is due. The caller then calls [`Node::end_turn`].
    #[inline(never)]
    pub fn handle_timeout(&mut self, now: Now) -> Result<(), NodeError> {
        self.now = now;
        let suspends_sweeps = self.ranges.is_congested() || self.gateway.are_writes_paused(now);
        self.ranges.catch_up()?;
        for range in self.ranges.due(now.mono) {
            if let Some(replica) = self.ranges.get_mut(range) {
                replica.handle_timeout(now, suspends_sweeps)?;
            }
            self.drain_range(now, range);
        }

        self.gateway.handle_timeout(at!(self, now));
        if let Some(changes) = self.streams.take_overdue(now.mono) {
            self.gateway.hear_changes(changes);
        }
        self.cluster.handle_timeout(now, &mut self.ranges, &mut self.outputs)?;
        if now.mono >= self.next_tick {
            self.next_tick = now.mono + TICK_INTERVAL;
            reporting::announce_log_retention(
                now,
                self.cluster.health.disks().space(),
                &mut self.ranges,
                &mut self.outputs,
            );
            self.ranges.count_stalls();
            self.ranges.open_given_up(now)?;
            self.cluster.tick(now, self.process.host(), &mut self.ranges, &mut self.outputs)?;
            self.ranges.age_dropped_logs(self.backups.is_archiving(now.mono));
            self.ranges.tick_retention(
                now,
                self.process.host().log().bytes,
                &self.cluster.health.disks().status(None),
            )?;
            if self.ranges.has_kept_logs() {
                self.ranges.release_kept_logs(&self.cluster.staying_nodes(now.mono, &self.ranges));
            }
            self.repeat_saves(now);
            self.ranges.collect_garbage()?;
            self.ranges.count_receipts();
            self.backups.end_forbidden(&self.gateway);
            self.backups.tick(now.mono, &self.ranges, &mut self.outputs);
            self.caches.tick(&self.ranges);
            self.ranges.engine().tick();
            self.ranges.grow_use_table()?;
            self.tick_console(now)?;
            self.gateway.dispatcher.renew_commit_permits(now, &mut self.ranges);
            let counts = own_counts(&self.gateway.counts().lookups, &self.ranges.resources().pool.removed_key_counts());
            let indexes = reporting::led_indexes(&self.ranges);
            self.cluster.report_databases(now.mono, counts.values(), indexes, &self.ranges, &mut self.outputs);
            let (commands, busy) = (self.gateway.counts().commands, self.process.host().busy_time());
            let crossings = self.gateway.dispatcher.take_cross_range_counts();
            self.cluster.report_traffic(Totals { at: now.mono, commands, busy }, crossings, &mut self.outputs);
            self.tick_invalidations(now);
            self.tick_outages(now);
            self.answers.expire(now.mono);
        }
        self.drain_gateway(now);
        self.process.take_failure()
    }

    /// Time until [`Node::handle_timeout`] has work.
    pub fn poll_timeout(&self, now: Now) -> Duration {
        self.gateway
            .poll_timeout(now)
            .min(self.ranges.poll_timeout(now.mono))
            .min(self.cluster.rollback.deadline().map_or(TICK_INTERVAL, |deadline| deadline.since(now.mono)))
            .min(TICK_INTERVAL)
    }

    /// The next output for the driver to carry out.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&mut self, bug: dstore_wire::Planted) {
        self.ranges.plant(bug);
        self.gateway.plant(bug);
    }
}

/// The timestamp of the last entry that a range has applied. It is 0 for the system range, whose timestamps are no versions of keys.
#[inline]
fn commit_timestamp(replica: &dstore_range::Range<impl Engine>) -> u64 {
    if replica.id() == SYSTEM_RANGE { 0 } else { replica.applied_state().stamp.as_u64() }
}
