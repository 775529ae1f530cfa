//! [`Node`]: the core of a node. The driver passes in events and the time.

mod gateways;
mod load;
mod overview;
mod views;

use std::time::Duration;

use bytes::Bytes;
use dstore_gateway::{At, ClientAddress, Gateway, GatewayParts, Notice, Route};
use dstore_range::{Applied, Event, ReadDone, SYSTEM_RANGE};
use dstore_resp::Reply;
use dstore_rpc::{Code, Execution, Identity, NodeId, RequestId, Status};
use dstore_storage::snapshot::{Install, SpanSum};
use dstore_storage::{Engine, EngineError, LogIndex, RangeId};
use dstore_wire::channels::CLIENTS;
use dstore_wire::large_answer::FETCH;
use dstore_wire::messages;
use dstore_wire::overview::OVERVIEW;
use dstore_wire::{Now, Outcome, RaftBody, Refused, ReplyTo, Request, SessionId};
use prost::Message as _;

use crate::NodeError;
use crate::answers::Answers;
use crate::disk::Space;
use crate::founding::first_spans;
use crate::governor::{Governor, GovernorParts};
use crate::output::{Output, token_of};
use crate::parts::NodeParts;

/// The core of a node. See the [crate](crate).
pub struct Node<E> {
    pub(crate) gateway: Gateway,
    pub(crate) governor: Governor<E>,
    answers: Answers,
    /// Above this many bytes of writes and requests in flight, no further requests are read.
    inflight_bytes_max: usize,
    /// Time of the last event.
    now: Now,
    /// Events from ranges. They are handled after every range has ended its turn.
    events: Vec<(RangeId, Event)>,
    /// Whether the driver was told that this node was removed from the cluster.
    told_of_removal: bool,
}

impl<E: Engine> Node<E> {
    /// Creates a node from the state of engine and log. Later log entries are applied once they are known to be committed.
    ///
    /// # Errors
    ///
    /// The engine or the log cannot be read, or they do not match.
    pub fn new(parts: NodeParts<E>, now: Now) -> Result<Self, NodeError> {
        let NodeParts {
            engine, log, identity, key, founders, contacts, peer_address, pass, limits, facts, host, ..
        } = parts;
        let inflight_bytes_max = limits.inflight_bytes_max;
        let (client_address, version) = (facts.client_address.clone(), facts.version);
        let parts = GovernorParts {
            engine,
            log,
            identity,
            key,
            founders,
            contacts,
            peer_address,
            client_address,
            version,
            pass,
            limits: limits.clone(),
            host,
            seed: parts.seed,
            cache_seed: parts.cache_seed,
        };
        let governor = Governor::new(parts, now)?;
        let replies = governor.ranges.replies.clone();
        Ok(Node {
            answers: Answers::new(identity, &limits, replies.clone()),
            gateway: Gateway::new(GatewayParts { identity, facts, limits, replies, spans: first_spans() }, now),
            governor,
            inflight_bytes_max,
            now,
            events: Vec::new(),
            told_of_removal: false,
        })
    }

    /// A client connected.
    pub fn connect(&mut self, now: Now, address: ClientAddress) -> SessionId {
        let session = self.gateway.connect(now, address);
        self.carry_out(now);
        session
    }

    /// A client disconnected. Its requests in flight are still executed.
    pub fn disconnect(&mut self, session: SessionId) {
        self.gateway.disconnect(session);
        self.governor.backups.end(session);
        self.carry_out(self.now);
    }

    /// Handles a request of a session. Replies come from [`Node::poll_output`] in request order: now, or after [`Node::end_turn`].
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_request(&mut self, now: Now, id: SessionId, args: Vec<Bytes>) -> Result<(), NodeError> {
        self.gateway.handle_request(At { now, node: &self.governor }, id, args);
        self.carry_out(now);
        self.governor.take_failure()
    }

    /// Answers input that is not a valid request, after the replies still owed, then closes the session.
    pub fn refuse(&mut self, id: SessionId, reply: Reply) {
        self.gateway.refuse(id, reply);
        self.carry_out(self.now);
    }

    /// Closes every session after its last reply and takes no further requests: this node is about to stop.
    pub fn hang_up_all(&mut self) {
        self.gateway.hang_up_all();
        self.carry_out(self.now);
    }

    /// Closes the session after its last reply and takes no further requests from it.
    pub fn hang_up(&mut self, id: SessionId) {
        self.gateway.hang_up(id);
        self.carry_out(self.now);
    }

    /// The client has closed its sending side, behind requests that are not read yet.
    pub fn announce_end_of_input(&mut self, id: SessionId) {
        self.gateway.announce_end_of_input(id);
        self.carry_out(self.now);
    }

    /// The client has closed its sending side, and all its requests were read.
    pub fn end_of_input(&mut self, id: SessionId) {
        self.gateway.end_of_input(id);
        self.carry_out(self.now);
    }

    /// The client reads too slowly: its requests wait until [`Node::go_on`].
    pub fn stall(&mut self, id: SessionId) {
        self.gateway.stall(id);
    }

    /// The client has caught up with its replies.
    pub fn go_on(&mut self, id: SessionId) {
        self.gateway.go_on(id);
    }

    /// Whether the client may send commands: it has authenticated, or no password is required.
    pub fn is_authenticated(&self, id: SessionId) -> bool {
        self.gateway.is_authenticated(id)
    }

    /// Whether the gateway reads nothing more from a client for now: too many of its requests wait.
    pub fn is_paused(&self, id: SessionId) -> bool {
        self.gateway.is_paused(id)
    }

    /// Approximate memory held for a client: waiting and queued requests, unsent replies, watched keys.
    pub fn client_bytes(&self, id: SessionId) -> usize {
        self.gateway.client_bytes(id)
    }

    /// Whether the client asked to be evicted last when clients use too much memory.
    pub fn goes_last(&self, id: SessionId) -> bool {
        self.gateway.goes_last(id)
    }

    /// Changes the size of the cache of records.
    pub fn set_cache_bytes(&self, bytes_max: usize) {
        self.governor.set_cache_bytes(bytes_max);
    }

    /// Handles a one-way message. The connection has authenticated `peer`. Invalid messages and messages from non-members are ignored.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_message(&mut self, now: Now, peer: Identity, method: u32, body: Bytes) -> Result<(), NodeError> {
        let from = peer.node;
        if !self.governor.hears(from) {
            return Ok(());
        }
        match method {
            number if number == messages::RAFT.number => return self.handle_raft(now, from, body),
            number if number == messages::RETAIN.number => {
                if let Ok(retain) = messages::Retain::decode(body)
                    && let Some(here) = self.governor.ranges.get_mut(RangeId(retain.range))
                    && here.leader().is_some_and(|(leader, term)| leader.0 == from.0 && term.0 == retain.term)
                {
                    here.note_unneeded(now.mono, LogIndex(retain.index));
                }
            }
            number if number == messages::ANNOUNCE.number => {
                if let Ok(record) = messages::NodeRecord::decode(body)
                    && record.is_own(peer)
                {
                    self.governor.note_node(now, &record)?;
                }
            }
            number if number == messages::REPORT.number => {
                if let Ok(report) = messages::Report::decode(body) {
                    self.governor.note_report(now, from, &report);
                }
            }
            number if number == messages::SUM.number => {
                if let Ok(sum) = messages::Sum::decode(body)
                    && let Some(here) = self.governor.ranges.get_mut(RangeId(sum.range))
                {
                    here.note_sum(from.0, &sum);
                }
            }
            number if number == messages::UNBLOCK.number => {
                if let Ok(unblock) = messages::Unblock::decode(body) {
                    self.tell_range(now, from.0, RangeId(unblock.range), Notice::Unblock(unblock))?;
                }
            }
            number if number == messages::FORGET.number => {
                if let Ok(forget) = messages::Forget::decode(body)
                    && forget.is_own(peer)
                {
                    self.tell_range(now, from.0, RangeId(forget.range), Notice::Forget(forget))?;
                }
            }
            _ if self.handle_batch_message(now, from, method, &body) => {}
            _ if self.gateway.handle_message(now, peer, method, &body) => self.carry_out(now),
            _ => {
                mark!(UnknownMessage);
                tracing::debug!("node {from} sent message {method}, which this version does not know");
            }
        }
        Ok(())
    }

    fn handle_raft(&mut self, now: Now, from: NodeId, body: Bytes) -> Result<(), NodeError> {
        let me = self.governor.identity.node;
        let Ok(body) = RaftBody::decode(body) else { return Ok(()) };
        let range = RangeId(body.range);
        if let Some(message) = body.message(from, me)
            && self.governor.takes_in(&message)
            && let Some(here) = self.governor.range_for(now, range)?
        {
            here.handle_message(now, message);
        }
        Ok(())
    }

    /// Handles a call. The connection has authenticated `from`. The answer follows as [`Output::Answer`], now or later.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_call(
        &mut self,
        now: Now,
        from: Identity,
        request: RequestId,
        method: u32,
        body: Bytes,
    ) -> Result<(), NodeError> {
        let result = match method {
            number if number == messages::EXECUTE.number => match messages::EXECUTE.decode_request(body) {
                Ok(execute) => return self.execute_for(now, from, request, execute),
                Err(status) => Err(status),
            },
            number if number == FETCH.number => FETCH
                .decode_request(body)
                .map(|fetch| self.answers.fetch(now.mono, from.node.0, &fetch).encode_to_vec().into()),
            number if number == messages::ADMINISTER.number => match messages::ADMINISTER.decode_request(body) {
                Ok(administer) => Ok(self.governor.administer(now, from.node, &administer)?.encode_to_vec().into()),
                Err(status) => Err(status),
            },
            number if number == messages::GREET.number => match messages::GREET.decode_request(body) {
                Ok(record) => {
                    let (greeted, is_heard) = self.governor.greeted_by(now, from, record)?;
                    if is_heard {
                        self.gateway.peer_started(from);
                    }
                    Ok(greeted.encode_to_vec().into())
                }
                Err(status) => Err(status),
            },
            number if number == CLIENTS.number && self.governor.hears(from.node) => {
                let told = self.gateway.clients_asked(At { now, node: &self.governor }, body);
                self.carry_out(now);
                told
            }
            number if number == OVERVIEW.number && self.governor.hears(from.node) => self.overview_for(now, body),
            _ => {
                mark!(UnknownCall);
                let message = format!("there is no method {method} here");
                Err(Status::new(Code::UnknownMethod, Execution::NotExecuted, message))
            }
        };
        self.governor.outputs.push_back(Output::Answer { request, result });
        Ok(())
    }

    /// A call that this node made has ended.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_reply(&mut self, now: Now, token: u64, result: Result<Bytes, Status>) -> Result<(), NodeError> {
        if token % 2 == 1 {
            self.governor.handle_greeted(token / 2, result);
            return Ok(());
        }
        self.gateway.handle_reply(At { now, node: &self.governor }, token / 2, result);
        self.carry_out(now);
        self.governor.take_failure()
    }

    /// A connection that this node dialed to a peer is up or down.
    pub fn handle_link(&mut self, now: Now, peer: NodeId, is_up: bool) {
        self.governor.handle_link(now, peer, is_up);
        self.gateway.handle_link(now, peer.0, is_up);
        self.carry_out(now);
    }

    /// The writes of a range up to `ticket` are durable.
    pub fn handle_durable(&mut self, now: Now, range: RangeId, ticket: u64) {
        if let Some(here) = self.governor.ranges.get_mut(range) {
            here.handle_durable(now.mono, ticket);
        }
    }

    /// The engine was flushed: after a power loss each range has at least these entries. Cuts the log up to where no member needs it.
    pub fn handle_flushed(&mut self, now: Now, persisted: &[(RangeId, LogIndex)]) {
        for (range, index) in persisted {
            if let Some(here) = self.governor.ranges.get_mut(*range) {
                here.handle_flushed(now.mono, *index);
            }
        }
    }

    /// The read that [`Output::Read`] asked for has finished or failed.
    ///
    /// # Errors
    ///
    /// The engine or the log failed: the node must stop.
    pub fn handle_read(&mut self, now: Now, done: ReadDone) -> Result<(), NodeError> {
        let range = done.range();
        if let Some(here) = self.governor.ranges.get_mut(range) {
            here.handle_read(now, done)?;
        }
        self.hear_range(now, range);
        self.governor.take_failure()
    }

    /// The checksum that [`Output::Checksum`] asked for has finished.
    ///
    /// # Errors
    ///
    /// The data cannot be read: the node must stop.
    pub fn handle_checksum(
        &mut self,
        _now: Now,
        range: RangeId,
        result: Result<SpanSum, EngineError>,
    ) -> Result<(), NodeError> {
        self.governor.ranges.get_mut(range).map_or(Ok(()), |here| here.handle_checksum(result))
    }

    /// A staged snapshot has replaced the data of a range.
    ///
    /// # Errors
    ///
    /// The replacement failed, or the data cannot be read: the node must stop.
    pub fn handle_installed(
        &mut self,
        _now: Now,
        range: RangeId,
        result: Result<(), EngineError>,
    ) -> Result<(), NodeError> {
        self.governor.ranges.get_mut(range).map_or(Ok(()), |here| here.handle_installed(result))
    }

    /// A peer wants to send a snapshot; its stream begins with `body`. The chunks go into the returned `Install`, off the loop.
    ///
    /// # Errors
    ///
    /// The snapshot is not wanted now, is invalid, or there is no disk space for it.
    pub fn offer_snapshot(&mut self, from: NodeId, body: &Bytes) -> Result<(RangeId, Install), Status> {
        self.governor.offer_snapshot(from, body)
    }

    /// A snapshot has arrived completely. `body` is the opening of its stream; `install` holds its data.
    pub fn handle_snapshot(&mut self, now: Now, from: NodeId, body: &Bytes, install: Install) {
        self.governor.handle_snapshot(now, from, body, install);
    }

    /// The receiver has stored the whole snapshot, or the transfer failed.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_snapshot_sent(
        &mut self,
        now: Now,
        transfer: u64,
        result: Result<(), String>,
    ) -> Result<(), NodeError> {
        self.governor.handle_snapshot_sent(now, transfer, result)
    }

    /// The batch that [`Output::WriteBack`] handed to the engine is written, or has failed.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_written_back(&mut self, now: Now, result: Result<(), EngineError>) -> Result<(), NodeError> {
        self.governor.handle_written_back(now, result)
    }

    /// Writes the applied entries that the engine lacks, unless the engine is busy. Blocks on the engine: only for a node that no longer serves.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn write_back_all(&self) -> Result<(), NodeError> {
        match self.governor.engine.write_back_all() {
            Ok(()) | Err(EngineError::Busy(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Ends a turn of the loop: runs or forwards the new commands, proposes their effects as one entry, applies and answers commits.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn end_turn(&mut self, now: Now) -> Result<(), NodeError> {
        self.now = now;
        self.gateway.begin_turn(At { now, node: &self.governor });
        self.carry_out(now);
        for range in self.governor.ranges.begin_turn() {
            if let Some(here) = self.governor.ranges.get_mut(range) {
                here.begin_turn(now)?;
            }
            self.hear_range(now, range);
        }
        loop {
            dstore_range::preload_for(&self.governor.engine, self.gateway.single_commands());
            while let Some((range, request)) = self.gateway.poll_request(now) {
                self.ask(now, range, request)?;
            }
            for range in self.governor.ranges.end_turn(now)? {
                self.hear_range(now, range);
                self.tell_route(now, range);
            }
            let has_more = self.gateway.end_turn(At { now, node: &self.governor });
            self.carry_out(now);
            for (range, event) in std::mem::take(&mut self.events) {
                self.governor.handle_event(now, range, event)?;
            }
            if !has_more && !self.governor.ranges.is_any_touched() {
                break;
            }
        }
        self.governor.end_turn(now)?;
        self.governor.take_spans().into_iter().for_each(|spans| self.gateway.set_ranges(spans));
        if self.governor.is_leaving {
            self.gateway.send_away();
            self.carry_out(now);
        }
        if self.governor.was_removed && !std::mem::replace(&mut self.told_of_removal, true) {
            mark!(ToldOfOwnRemoval);
            self.governor.outputs.push_back(Output::Removed);
        }
        self.governor.take_failure()
    }

    /// Passes a request to a range of this node.
    fn ask(&mut self, now: Now, range: RangeId, request: Request) -> Result<(), NodeError> {
        match self.governor.ranges.get_mut(range) {
            Some(here) => here.handle_request(now, request)?,
            None => self.tell_outcome(now, request.reply_to, request.batch.first, Err(Refused::NotLeader)),
        }
        self.hear_range(now, range);
        Ok(())
    }

    /// Carries out a range's outputs and passes its outcomes to the gateways.
    fn hear_range(&mut self, now: Now, range: RangeId) {
        use dstore_range::Output as FromRange;
        while let Some(output) = self.governor.ranges.poll_output(range) {
            let output = match output {
                FromRange::Outcome(outcome @ Outcome { reply_to: ReplyTo::Peer { request, fetches }, .. }) => {
                    Output::Answer { request, result: Ok(self.answers.encode(now.mono, outcome, fetches)) }
                }
                FromRange::Outcome(Outcome { reply_to, batch, result, .. }) => {
                    self.tell_outcome(now, reply_to, batch.first, result);
                    continue;
                }
                FromRange::Event(event) => {
                    self.events.push((range, event));
                    continue;
                }
                FromRange::Tell(told) => {
                    self.gateway.hear_range(At { now, node: &self.governor }, told);
                    continue;
                }
                FromRange::Write { ticket, ops } => Output::Write { range, ticket, ops },
                FromRange::Send { to, method, body } => Output::Send { to, method, body },
                FromRange::Install { install, ops } => Output::Install { range, install, ops },
                FromRange::Checksum(checksum) => Output::Checksum { range, checksum },
                FromRange::Read(reading) => Output::Read(reading),
            };
            self.governor.outputs.push_back(output);
        }
        self.governor.ranges.note(range);
    }

    fn tell_outcome(
        &mut self,
        now: Now,
        reply_to: ReplyTo,
        first: u64,
        result: Result<Vec<dstore_wire::Done>, Refused>,
    ) {
        if let ReplyTo::Session(session) = reply_to {
            self.gateway.handle_outcome(At { now, node: &self.governor }, session, first, result);
        }
    }

    /// Tells the gateway which node leads a range.
    fn tell_route(&mut self, now: Now, range: RangeId) {
        if let Some(here) = self.governor.ranges.get(range).filter(|_| range != SYSTEM_RANGE) {
            let leader = here.leader().map(|(leader, term)| (leader.0, term));
            let is_served_here = here.serving().is_some();
            self.gateway.set_route(now, range, Route { leader, is_served_here });
        }
    }

    /// Carries out the gateway's outputs.
    pub(crate) fn carry_out(&mut self, now: Now) {
        use dstore_gateway::Output as FromGateway;
        while let Some(output) = self.gateway.poll_output() {
            let output = match output {
                FromGateway::Reply { session, reply, version } => Output::Reply { session, reply, version },
                FromGateway::Close { session } => Output::Close { session },
                FromGateway::Pause { session } => Output::Pause { session },
                FromGateway::Resume { session } => Output::Resume { session },
                FromGateway::Shutdown => Output::Shutdown,
                FromGateway::Send { to, method, body } => Output::Send { to, method, body },
                FromGateway::Call { to, token, method, body, timeout } => {
                    Output::Call { to, token: token_of(token, false), method, body, timeout }
                }
                FromGateway::BackUp { session, step } => {
                    self.back_up(now, session, step);
                    continue;
                }
                FromGateway::Notice(range, notice) => {
                    if let Err(error) = self.tell_range(now, self.governor.identity.node.0, range, notice) {
                        self.governor.fail(error);
                    }
                    continue;
                }
                FromGateway::Limits(limits) => {
                    self.governor.set_command_limits(&limits);
                    continue;
                }
                FromGateway::TellChanges(wanted) => {
                    self.governor.tell_changes(wanted);
                    continue;
                }
                FromGateway::CountAnew => {
                    self.governor.ranges.iter_mut().for_each(dstore_range::Range::count_anew);
                    continue;
                }
            };
            self.governor.outputs.push_back(output);
        }
    }

    /// Passes a gateway's notice about its clients to a range.
    fn tell_range(&mut self, now: Now, node: u64, range: RangeId, notice: Notice) -> Result<(), NodeError> {
        let here = self.governor.ranges.get_mut(range).filter(|_| range != SYSTEM_RANGE);
        match (here, notice) {
            (Some(here), Notice::Leave(origin)) => here.leave(origin),
            (Some(here), Notice::Unblock(unblock)) => here.unblock(now, node, &unblock),
            (Some(here), Notice::Forget(forget)) => return here.forget(now, node, &forget),
            (None, _) => {}
        }
        Ok(())
    }

    /// Runs everything that is due. The caller then calls [`Node::end_turn`].
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_timeout(&mut self, now: Now) -> Result<(), NodeError> {
        self.now = now;
        let is_congested = self.is_congested();
        self.governor.catch_up()?;
        for range in self.governor.ranges.due(now.mono) {
            if let Some(here) = self.governor.ranges.get_mut(range) {
                here.handle_timeout(now, is_congested)?;
            }
            self.hear_range(now, range);
        }
        self.gateway.handle_timeout(At { now, node: &self.governor });
        if self.governor.handle_timeout(now)? {
            self.gateway.keep_house(now);
            self.answers.expire(now.mono);
        }
        self.carry_out(now);
        self.governor.take_failure()
    }

    /// Time until [`Node::handle_timeout`] has work.
    pub fn poll_timeout(&self, now: Now) -> Duration {
        if self.governor.ranges.is_any_put_off() {
            return Duration::ZERO;
        }
        self.gateway.poll_timeout(now).min(self.governor.poll_timeout(now))
    }

    /// The next output for the driver to carry out.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.governor.outputs.pop_front()
    }

    /// Sets the address that clients connect to, once it is known.
    pub fn set_client_address(&mut self, address: std::net::SocketAddr) {
        self.governor.client_address = address.to_string();
        self.gateway.set_client_address(address);
    }

    /// Sets the free space on the filesystem of log and data.
    pub fn set_space(&mut self, now: Now, space: Space, free_bytes: u64) {
        self.governor.set_space(now, space, free_bytes);
    }

    /// Starts to transfer the leadership of every range that this node leads to the best candidate. It completes in later turns, or is given up
    /// after an election timeout. False if there is nothing to wait for.
    pub fn hand_over(&mut self, now: Now) -> bool {
        self.governor.hand_over(now)
    }

    /// Whether this node leads any range or is still handing one over.
    pub fn leads(&self) -> bool {
        !self.governor.led().is_empty()
    }

    /// How far a range is applied.
    pub fn applied(&self, range: RangeId) -> Option<Applied> {
        self.governor.ranges.get(range).map(|here| here.applied())
    }

    /// The last applied entry of a range, and the last entry of its log.
    pub fn reach(&self, range: RangeId) -> Option<(LogIndex, LogIndex)> {
        let here = self.governor.ranges.get(range)?;
        Some((here.applied().position.index, here.last_index()))
    }

    /// The storage engine.
    pub fn engine(&self) -> &E {
        self.governor.engine.inner()
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&mut self, bug: dstore_wire::Planted) {
        self.governor.plant(bug);
        self.gateway.plant(bug);
    }
}
