//! Events from other nodes: each message, call and snapshot is admitted, decoded, and passed to its part.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_dispatch::ClientNotice;
use dstore_raft::Body;
use dstore_range::{RangeCommand, SYSTEM_RANGE};
use dstore_rpc::{Code, Execution, Identity, NodeId, RequestId, Status};
use dstore_storage::snapshot::Install;
use dstore_storage::{Engine, LogIndex, RangeId, Term};
use dstore_wire::channels::CLIENTS;
use dstore_wire::databases::DATABASE_REPORT;
use dstore_wire::eviction::USES;
use dstore_wire::history::{HISTORY, HistoryReport};
use dstore_wire::large_answer::{DISCARD, FETCH};
use dstore_wire::messages::{self, AWAITED, Awaited, WORKING};
use dstore_wire::operations::INSPECT;
use dstore_wire::overview::OVERVIEW;
use dstore_wire::placement::{INVALIDATION, NODE_REPORT, ORDER, RESERVE_REPLICA, SUBSCRIPTION};
use dstore_wire::rollback::{DiskPoint, TESTIFY};
use dstore_wire::traffic::TRAFFIC;
use dstore_wire::upgrade::FENCED;
use dstore_wire::{Execute, Executed, LaneId, Now, Origin, RaftBody, Refused, ReplyTo, Request, Routing};
use prost::Message as _;

use super::Node;
use super::rounds::Asker;
use crate::backup_pieces::messages::{INTEREST, PIECE};
use crate::cluster::membership::admits;
use crate::cluster::migration::{self, is_too_old};
use crate::cluster::store::Store;
use crate::output::{Caller, Output};
use crate::ranges::snapshots::IncomingSnapshot;
use crate::{NodeError, level_20};

impl<E: Engine> Node<E> {
    fn admits(&self, peer: NodeId) -> bool {
        admits(peer, self.cluster.registry(), &self.ranges)
    }

    /// Whether this node knows the key of another: from then on, nobody else can speak in that node's name.
    pub fn knows_key(&self, node: NodeId) -> bool {
        self.cluster.registry().knows_key(node)
    }

    /// Handles a one-way message. The connection has authenticated `peer`. Invalid messages and messages from non-members are ignored.
    pub fn handle_message(&mut self, now: Now, peer: Identity, method: u32, body: Bytes) -> Result<(), NodeError> {
        let from = peer.node;
        if !self.admits(from)
            || self.cluster.rollback.witness.has_refuted(peer)
            || is_too_old(peer, self.cluster.registry())
        {
            return Ok(());
        }
        match method {
            number if number == messages::RAFT.number => return self.handle_raft(now, peer, body),
            number if number == messages::RETAIN.number => {
                if let Ok(messages::Retain { range, term, index }) = messages::Retain::decode(body)
                    && self.ranges.get(RangeId(range)).is_some_and(|it| it.leader() == Some((from, Term(term))))
                {
                    self.ranges.send(now, RangeId(range), RangeCommand::ReleaseLog(LogIndex(index)));
                }
            }
            number if number == messages::ANNOUNCE.number => {
                if let Ok(record) = messages::NodeRecord::decode(body)
                    && record.is_own(peer)
                {
                    self.cluster.membership.record_node(now, &record, &mut self.ranges)?;
                }
            }
            number if number == messages::REPORT.number => {
                if let Ok(report) = messages::Report::decode(body)
                    && self.cluster.registry().get(from).is_some()
                {
                    self.outputs.extend(self.cluster.health.handle_report(now, from, &report, &mut self.ranges));
                }
            }
            number if number == messages::SUM.number => {
                if let Ok(sum) = messages::Sum::decode(body) {
                    self.ranges.send(now, RangeId(sum.range), RangeCommand::RecordChecksum(from, sum));
                }
            }
            number if number == messages::UNBLOCK.number => {
                if let Ok(unblock) = messages::Unblock::decode(body) {
                    let notice = ClientNotice::Unblock {
                        lane: LaneId::decode(unblock.connection),
                        with_error: unblock.with_error,
                    };
                    let range = RangeId(unblock.range);
                    self.gateway.dispatcher.handle_notice(now, from, range, &notice, &mut self.ranges)?;
                }
            }
            number if number == messages::FORGET.number => {
                if let Ok(forget) = messages::Forget::decode(body)
                    && forget.is_own(peer)
                {
                    let (range, notice) = (RangeId(forget.range), ClientNotice::Forget(forget));
                    self.gateway.dispatcher.handle_notice(now, from, range, &notice, &mut self.ranges)?;
                }
            }
            messages::TRANSACT => {
                let envelope = decode(body);
                self.gateway.dispatcher.handle_envelope(now, from, envelope, &mut self.ranges, &mut self.outputs)?;
            }
            number if number == FENCED.number => self.cluster.handle_fenced(now, from, decode(body)),
            number if number == AWAITED.number => self.handle_awaited(now, from, &decode(body)),
            number if number == INTEREST.number => self.backups.handle_interest(now.mono, from, &decode(body)),
            number if number == WORKING.number => {
                self.gateway.dispatcher.sender.extend_timeouts(now.mono, &decode(body))
            }
            number if number == DISCARD.number => self.answers.discard(from, decode(body)),
            _ if self.gateway.handle_message(now, peer, method, &body) => self.drain_gateway(now),
            _ => self.handle_placement(now, peer, method, body)?,
        }
        Ok(())
    }

    /// Handles the messages that exist because a node holds only some ranges.
    fn handle_placement(&mut self, now: Now, peer: Identity, method: u32, body: Bytes) -> Result<(), NodeError> {
        let (from, ranges, out) = (peer.node, &mut self.ranges, &mut self.outputs);
        match method {
            number if number == NODE_REPORT.number => {
                self.cluster.handle_node_report(now, from, decode(body), ranges, out)?
            }
            number if number == ORDER.number => self.cluster.handle_order(now, decode(body), ranges),
            number if number == RESERVE_REPLICA.number => {
                self.cluster.handle_reservation(now, from, decode(body), ranges)
            }
            number if number == SUBSCRIPTION.number => {
                self.subscribers.handle_subscription(now.mono, peer, decode(body), out);
                self.follow_changes(now, false);
            }
            number if number == USES.number => {
                if let Some(metadata) = ranges.metadata_range() {
                    ranges.send(now, metadata.id(), RangeCommand::MergeAccessStats(decode(body)));
                }
            }
            number if number == DATABASE_REPORT.number => {
                self.cluster.database_reports.hear(now.mono, from, decode(body))
            }
            number if number == TRAFFIC.number => self.cluster.traffic.hear(now.mono, from, decode(body)),
            // Decoded from a slice, so that the names of keys do not keep the connection's buffer.
            number if number == HISTORY.number => {
                self.history.hear(now, ranges.me(), from, HistoryReport::decode(&body[..]).unwrap_or_default(), out)
            }
            number if number == INVALIDATION.number => self.handle_invalidation(now, peer, decode(body)),
            _ => {
                mark!(UnknownMessage);
                tracing::debug!("node {from} sent message {method}, which this version does not know");
            }
        }
        Ok(())
    }

    fn handle_raft(&mut self, now: Now, peer: Identity, body: Bytes) -> Result<(), NodeError> {
        let Ok(body) = RaftBody::decode(body) else { return Ok(()) };
        let guard = &mut self.cluster.rollback;
        if !guard.witness.note_offset(peer, body.log_offset) || guard.is_on_probation() {
            return Ok(());
        }
        let range = RangeId(body.range);
        let sync = Duration::from_micros(body.sync_us);
        let Some(message) = body.message(peer.node, self.ranges.me()) else { return Ok(()) };
        if self.cluster.level.is_migrating() && migration::must_wait(range, &message.body) {
            return Ok(());
        }
        if let Body::Append { entries, .. } = &message.body {
            let is_backlogged = self.ranges.load().unwritten_bytes > self.ranges.resources().limits.inflight_bytes_max;
            if !self.cluster.health.disks().has_room_for(entries) || (is_backlogged && !entries.is_empty()) {
                // To consensus, the message looks lost. Heartbeats pace the leader's retries.
                return Ok(());
            }
        }
        let is_heartbeat = matches!(message.body, Body::Heartbeat { .. } | Body::HeartbeatReply { .. });
        if !is_heartbeat || self.ranges.is_everywhere(range) || !self.ranges.is_untouched(range) {
            return self.ranges.handle_message(now, range, message, sync);
        }
        // An idle range gets no turn for this. A follower still has one at the deadline that the heartbeat has postponed.
        self.ranges.touch_if(range, |replica| {
            replica.handle_message(now, message, sync);
            let Some(answers) = replica.take_raft_messages_if_idle() else { return Ok(true) };
            for answer in answers {
                let (to, body) = (answer.to, RaftBody::of(range, answer).encode_to_vec().into());
                self.outputs.push_back(Output::Send { to, method: messages::RAFT.number, body });
            }
            Ok(false)
        })
    }

    /// A gateway names the slow batches that it waits for. The answer names those that are in progress.
    fn handle_awaited(&mut self, now: Now, from: NodeId, awaited: &Awaited) {
        self.answers.renew(now.mono, from, awaited);
        let Some(replica) = self.ranges.get_mut(RangeId(awaited.range)) else { return };
        replica.extend_read_deadlines(now, from, awaited);
        let working = replica.batches_in_progress(now, from, awaited);
        if !working.connections.is_empty() {
            let body = working.encode_to_vec().into();
            self.outputs.push_back(Output::Send { to: from, method: WORKING.number, body });
        }
    }

    /// Handles a call. The connection has authenticated `from`. The answer follows as [`Output::Answer`], now or later.
    pub fn handle_call(
        &mut self,
        now: Now,
        from: Identity,
        request: RequestId,
        method: u32,
        body: Bytes,
    ) -> Result<(), NodeError> {
        let result = match method {
            // The answer to its greeting makes it stop. Until then it must get no testimony, which would let it vote.
            number if number != messages::GREET.number && self.cluster.registry().is_lost(from.node) => {
                Err(Status::new(Code::Unavailable, Execution::NotExecuted, "the caller was declared lost".to_owned()))
            }
            number if number == TESTIFY.number => TESTIFY.decode_request(body).map(|starts| {
                let (guard, registry) = (&mut self.cluster.rollback, self.cluster.membership.registry());
                if dstore_wire::planted!(self.ranges, TrustOldDisk) {
                    guard.witness.retain(|node| node != from.node);
                }
                guard.note_caller(now.mono, from.node);
                guard.testify(from, &starts, registry, &mut self.outputs).encode_to_vec().into()
            }),
            _ if self.cluster.rollback.witness.has_refuted(from) => Err(Status::new(
                Code::Unavailable,
                Execution::NotExecuted,
                "the caller's disk went back in time".to_owned(),
            )),
            number if number == messages::EXECUTE.number => match messages::EXECUTE.decode_request(body) {
                Ok(execute) => return self.execute_for(now, from, request, execute),
                Err(status) => Err(status),
            },
            number if number == FETCH.number => FETCH
                .decode_request(body)
                .map(|fetch| self.answers.fetch(now.mono, from.node, &fetch).encode_to_vec().into()),
            number if number == messages::ADMINISTER.number => match messages::ADMINISTER.decode_request(body) {
                Ok(administer) => Ok(self.administer(now, from.node, &administer)?.encode_to_vec().into()),
                Err(status) => Err(status),
            },
            number if number == messages::GREET.number => match messages::GREET.decode_request(body) {
                Ok(record) => Ok(self.handle_greeting(now, from, record)?),
                Err(status) => Err(status),
            },
            number if number == CLIENTS.number && self.admits(from.node) => {
                self.handle_clients_call(now, Asker::Peer(request), body);
                return Ok(());
            }
            number if number == PIECE.number && self.admits(from.node) => {
                self.backups.handle_call(request, decode(body), &self.ranges, &mut self.outputs);
                return Ok(());
            }
            number if number == INSPECT.number && self.admits(from.node) => Ok(self.inspect(now, &decode(body))?),
            number if number == OVERVIEW.number && self.admits(from.node) => self.overview_for(now, body),
            _ => {
                mark!(UnknownCall);
                let message = format!("there is no method {method} here");
                Err(Status::new(Code::UnknownMethod, Execution::NotExecuted, message))
            }
        };
        self.outputs.push_back(Output::Answer { request, result });
        Ok(())
    }

    fn handle_greeting(&mut self, now: Now, from: Identity, record: messages::NodeRecord) -> Result<Bytes, NodeError> {
        let (ranges, out) = (&mut self.ranges, &mut self.outputs);
        let (greeted, is_member) = self.cluster.membership.handle_greeting(now, from, record, ranges, out)?;
        if is_member {
            self.gateway.peer_started(from);
        }
        Ok(greeted.encode_to_vec().into())
    }

    /// Executes a batch for another node's gateway.
    fn execute_for(
        &mut self,
        now: Now,
        from: Identity,
        request: RequestId,
        mut execute: Execute,
    ) -> Result<(), NodeError> {
        execute.users_version = level_20::users_version(execute.users_version, self.cluster.registry().get(from.node));
        let range = RangeId(execute.range);
        let Execute { term, epoch, incarnation, connection, fetches, stamp, generation, is_for_home, .. } = execute;
        let replica_term = execute.replica_term.map(Term);
        let fetches_above = fetches.then(|| execute.fetches_above.unwrap_or(u32::MAX));
        let is_congested = self.ranges.is_congested();
        // Requests from a removed node are refused: its records are about to be deleted. It stops soon, and its clients reconnect elsewhere.
        let last_to_leave = self.ranges.key_space().last_range_to_leave();
        let has_left =
            self.cluster.registry().is_removed(from.node) && !self.ranges.has_member(last_to_leave, from.node);
        let refused = if has_left || !self.admits(from.node) || is_too_old(from, self.cluster.registry()) {
            Refused::NotLeader
        } else if range == SYSTEM_RANGE || !execute.is_own(from) {
            Refused::Unreadable
        } else if let Some(replica) = self.ranges.get_mut(range).filter(|replica| replica.generation() >= generation) {
            if let Some(batch) = execute.batch(now.mono, self.gateway.subscribers()) {
                if stamp > 0 && batch.writes() {
                    replica.advance_clock(now, stamp);
                    self.gateway.dispatcher.advance_clock(stamp);
                }
                let origin = Origin::from_numbers(from.node.0, incarnation, connection);
                let (reply_to, batch) = (ReplyTo::Peer { request, fetches_above }, Arc::new(batch));
                let routing = if is_for_home { Routing::ToHome } else { Routing::Direct };
                let asked = Request { reply_to, origin, is_remembered: true, routing, batch };
                replica.handle_remote_request(now, asked, (Term(term), epoch), replica_term, is_congested)?;
                self.drain_range(now, range);
                return self.process.take_failure();
            }
            Refused::Unreadable
        } else {
            Refused::NotLeader
        };
        let result = Ok(Executed::encode_refusal(refused));
        self.outputs.push_back(Output::Answer { request, result });
        Ok(())
    }

    /// Answers another node's request for the overview.
    fn overview_for(&self, now: Now, body: Bytes) -> Result<Bytes, Status> {
        let asked = OVERVIEW.decode_request(body)?;
        let failed = |error: NodeError| Status::new(Code::Unavailable, Execution::Executed, error.to_string());
        self.overview(now, asked.after_s).map(|overview| overview.encode_to_vec().into()).map_err(failed)
    }

    /// A call that this node made has ended.
    pub fn handle_reply(&mut self, now: Now, token: u64, result: Result<Bytes, Status>) -> Result<(), NodeError> {
        match Caller::of(token) {
            Caller::Gateway(call) => {
                self.gateway.handle_reply(at!(self, now), call, result);
                self.drain_gateway(now);
            }
            Caller::Dispatcher(call) => {
                self.gateway.handle_leader_reply(at!(self, now), call, result);
                self.drain_gateway(now);
            }
            Caller::Operator(call) => {
                self.handle_operator_reply(now, call, result);
                self.drain_gateway(now);
            }
            Caller::Backup(client) => {
                let replied = match result.map(decode) {
                    Ok(piece) => self.backups.handle_piece(client, piece, &self.ranges, &mut self.outputs),
                    Err(_) => self.backups.handle_silence(client, &self.ranges, &mut self.outputs),
                };
                if let Some((session, reply)) = replied {
                    self.gateway.backed_up(at!(self, now), session, reply);
                    self.drain_gateway(now);
                }
            }
            Caller::Rollback(call) => {
                let (guard, registry) = (&mut self.cluster.rollback, self.cluster.membership.registry());
                guard.handle_reply(call, result, registry, &self.ranges, &mut self.outputs);
                // Raft messages may follow in the same turn.
                self.maybe_end_probation(now);
            }
            Caller::Inspection(call) => self.cluster.inspections.handle_reply(call, result),
            Caller::Membership(call) => {
                self.cluster.membership.handle_reply(call, result, &self.ranges, &mut self.outputs);
            }
        }
        self.process.take_failure()
    }

    /// A connection that this node dialed to a peer is up or down.
    pub fn handle_link(&mut self, now: Now, peer: NodeId, is_up: bool) {
        if is_up {
            self.cluster.handle_link_up(now, peer, &mut self.ranges, &mut self.outputs);
        } else {
            self.cluster.handle_link_down(now, peer, &mut self.ranges);
            let all = self.streams.lose(now.mono, peer);
            self.drop_caches_if(all);
        }
        self.gateway.handle_link(now, peer, is_up);
        self.drain_gateway(now);
    }

    /// A peer has refused a connection, because it knows another process of this node. Comes before [`Node::handle_link`].
    pub fn handle_refusal(&mut self, now: Now, peer: NodeId) {
        self.cluster.rollback.handle_refusal(now.mono, peer);
    }

    /// [`Node::new`] has returned at this time. On a slow disk that is seconds later, and no peer could be asked meanwhile.
    pub fn note_opened(&mut self, now: Now) {
        self.cluster.rollback.note_opened(now.mono);
    }

    /// Whether this node still waits for its peers to vouch for its disk. Until then it takes no part in consensus.
    pub fn is_on_probation(&self) -> bool {
        self.cluster.rollback.is_on_probation()
    }

    /// The latest point at which this node has seen a peer's disk.
    pub fn witnessed(&self, peer: NodeId) -> Option<DiskPoint> {
        self.cluster.rollback.seen(peer)
    }

    /// A peer wants to send a snapshot; its stream begins with `body`. The chunks go into the returned `Install`, off the loop.
    ///
    /// # Errors
    ///
    /// The snapshot is not wanted now, is invalid, or there is no disk space for it.
    pub fn offer_snapshot(&mut self, from: NodeId, body: &Bytes) -> Result<(RangeId, Install), Status> {
        let invalid = |why: &str| Status::new(Code::InvalidRequest, Execution::NotExecuted, why.to_owned());
        if !self.admits(from) {
            return Err(invalid("only members send snapshots"));
        }
        if self.is_on_probation() {
            return Err(Status::new(Code::Unavailable, Execution::NotExecuted, "it has only just started".to_owned()));
        }
        let snapshot = IncomingSnapshot::decode(from, self.ranges.me(), body);
        let snapshot = snapshot.ok_or_else(|| invalid("a snapshot's opening cannot be read"))?;
        snapshot.accept(self.cluster.health.disks().space(), &mut self.ranges)
    }

    /// Whether the snapshot with this opening fits the replicas of this node now. If not, [`Node::handle_snapshot`] would drop it.
    pub fn can_take_snapshot(&self, from: NodeId, body: &Bytes) -> bool {
        IncomingSnapshot::decode(from, self.ranges.me(), body).is_some_and(|snapshot| snapshot.fits(&self.ranges))
    }

    /// The range of an outgoing snapshot; none once its receiver has no use for it.
    pub fn range_of_transfer(&self, transfer: u64) -> Option<RangeId> {
        self.cluster.snapshots.range_of(transfer)
    }

    /// What the cluster's policy allows all outgoing snapshots together, if it has one; 0 for no limit.
    pub fn move_bytes_per_second(&self) -> Option<u64> {
        self.ranges.descriptors().policy.as_ref().map(|policy| policy.move_bytes_per_second)
    }

    /// A snapshot has arrived completely. `body` is the opening of its stream; `install` holds its data.
    pub fn handle_snapshot(&mut self, now: Now, from: NodeId, body: &Bytes, install: Install) {
        if let Some(snapshot) = IncomingSnapshot::decode(from, self.ranges.me(), body) {
            snapshot.deliver(now.mono, install, &mut self.ranges);
        }
    }

    /// The receiver has stored the whole snapshot, or the transfer failed.
    pub fn handle_snapshot_sent(
        &mut self,
        now: Now,
        transfer: u64,
        result: Result<(), String>,
    ) -> Result<(), NodeError> {
        self.cluster.handle_snapshot_sent(now, transfer, result, &mut self.ranges)
    }
}

/// Decodes a message about batches, transactions or ranges. An invalid one names none.
fn decode<M: prost::Message + Default>(body: Bytes) -> M {
    M::decode(body).unwrap_or_default()
}
