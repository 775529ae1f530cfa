//! [`Gateway`]: holds the parts, and passes events between them.
//!
//! Here are the events of connections, turns, timers and peers. `request` takes a request to the dispatcher, `local` to
//! the function that answers it here, and `outcome` takes outcomes back to their session. `runs` does both for many commands at once.

mod admission;
mod atomic;
mod backups;
mod certificate;
mod console;
mod cursor_reads;
mod discovery;
mod exec_limits;
mod internal;
mod key_pause;
mod local;
mod lookahead;
mod migration;
mod once;
mod outcome;
pub(crate) mod rdb;
mod request;
mod runs;
mod scripts;
mod stale_series;
mod threads;
mod users;
mod wrappers;

use std::time::Duration;

use bytes::Bytes;
use dstore_dispatch::Dispatcher;
use dstore_raft::{NodeId, Time};
use dstore_resp::{Kind, Reply};
use dstore_rpc::Identity;
use dstore_storage::PowerHistogram;
use dstore_wire::channels::{
    APPOINTMENT, Appointment, FENCE, FENCE_OPEN, Fence, HEARD, Heard, PUBLISHED, Published, WANTS, Wants,
};
use dstore_wire::overview::{Overview, Sample};
use dstore_wire::spool::{SPOOL_BLOCK, SPOOL_REQUEST, SpoolBlock, SpoolRequest};
use dstore_wire::{NodeLimits, Now, ReplyBudget, ReplyTo, SessionId, Told, Touched};
use prost::Message as _;

use self::users::{EarlyMessages, PasswordWriter};
use crate::auth::{Attempt, Auth, DENIED, LogIn, Viewer};
use crate::commands::client::Clients;
use crate::commands::client_query::ClientQueries;
use crate::commands::contact::Contact;
use crate::commands::cursors::Cursors;
use crate::commands::handover::Handover;
use crate::commands::hosts::Hosts;
use crate::commands::inquiries::Inquiries;
use crate::commands::leaders::Leaders;
use crate::commands::maintenance::Maintenance;
use crate::commands::monitor::Monitors;
use crate::commands::primary::{CHECK_INTERVAL, Primary};
use crate::commands::sentinel::Sentinel;
use crate::commands::topology::Topology;
use crate::env::{ClientCounts, Env, ServerInfo};
use crate::erasures::Erasures;
use crate::fences::{Fences, fence_opened};
use crate::hot_keys::HotKeys;
use crate::output::{Outbox, Output};
use crate::permits::Permits;
use crate::pubsub::{PubSub, Topic};
use crate::quota::Quota;
use crate::session::{Blocked, ClientAddress, Session, Sessions};
use crate::settings::Settings;
use crate::stats::Stats;
use crate::tracking::Tracking;

/// What a gateway is created from.
pub struct GatewayParts {
    /// The ids of the cluster, the node and this start.
    pub identity: Identity,
    /// Facts about the node.
    pub facts: ServerInfo,
    /// Limits.
    pub limits: NodeLimits,
    /// The node's memory for replies.
    pub replies: ReplyBudget,
    /// The way to the ranges.
    pub dispatcher: Dispatcher,
}

/// The clients of a node, and the routes to the ranges.
pub struct Gateway {
    settings: Settings,
    sessions: Sessions,
    quota: Quota,
    /// The node connects it with the ranges and with its peers.
    pub dispatcher: Dispatcher,
    fences: Fences,
    pubsub: PubSub,
    tracking: Tracking,
    auth: Auth,
    password_writer: PasswordWriter,
    /// The internal session of the last KV.TSUNLIST.
    unlister: Option<SessionId>,
    early_messages: EarlyMessages,
    erasures: Erasures,
    permits: Permits,
    stats: Stats,
    monitors: Monitors,
    hot_keys: HotKeys,
    cursors: Cursors,
    queries: ClientQueries,
    inquiries: Inquiries,
    sentinel: Sentinel,
    primary: Primary,
    /// Set once the node stops or is removed.
    handover: Option<Handover>,
    /// Since when this node has waited for the migration of its cluster.
    migrating_since: Option<Time>,
    contact: Contact,
    hosts: Hosts,
    leaders: Leaders,
    maintenance: Maintenance,
    out: Outbox,
    next_check: Time,
}

impl Gateway {
    /// Creates a gateway without clients.
    pub fn new(parts: GatewayParts, now: Now) -> Gateway {
        let GatewayParts { identity, facts, limits, replies, dispatcher } = parts;
        Gateway {
            sessions: Sessions::of_node(identity.node),
            quota: Quota::new(limits.inflight_bytes_max),
            dispatcher,
            fences: Fences::default(),
            pubsub: PubSub::new(identity, limits.fanout_bytes_max),
            tracking: Tracking::of_node(identity.node),
            auth: Auth::new(&facts, now.mono),
            password_writer: PasswordWriter::default(),
            unlister: None,
            early_messages: EarlyMessages::default(),
            erasures: Erasures::default(),
            permits: Permits::default(),
            stats: Stats::new(identity.node),
            monitors: Monitors::default(),
            hot_keys: HotKeys::default(),
            cursors: Cursors::new(identity.node.0.wrapping_add(now.wall_us)),
            queries: ClientQueries::default(),
            inquiries: Inquiries::default(),
            sentinel: Sentinel::default(),
            primary: Primary::new(identity.node, limits.election_timeout),
            handover: None,
            migrating_since: None,
            contact: Contact::default(),
            hosts: Hosts::default(),
            leaders: Leaders::default(),
            maintenance: Maintenance::default(),
            settings: Settings::new(identity, facts, limits),
            out: Outbox::new(replies),
            next_check: now.mono + CHECK_INTERVAL,
        }
    }

    /// A client connected.
    pub fn connect(&mut self, now: Now, address: ClientAddress) -> SessionId {
        self.stats.count_connection();
        let is_denied = self.auth.denies(&address, &self.settings) && !self.auth.is_in_doubt(now.mono);
        let id = self.sessions.open(now, address, self.auth.default_user(), &mut self.out);
        if is_denied {
            self.refuse(id, Reply::error(DENIED));
        } else if let Some(session) = self.sessions.get_mut(id) {
            self.auth.begin_session(now.mono, session);
        }
        id
    }

    /// A client disconnected. Its requests in flight are still executed, but a large deletion sends no further chunk.
    pub fn disconnect(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get(id) {
            self.erasures.note_unanswered(session, self.dispatcher.sender.unanswered_items(id));
        }
        self.sessions.remove(id);
        self.dispatcher.sender.remove_session(id);
        self.auth.remove(id);
        self.queries.finish(id);
        self.inquiries.take(id);
        self.tracking.remove_listener(id);
        self.stop_messages(id);
    }

    /// Ends a session's subscriptions, tracking and MONITOR mode.
    fn stop_messages(&mut self, id: SessionId) {
        self.pubsub.remove(id);
        self.maintenance.remove(id);
        self.tracking.remove(id, &mut self.out);
        self.monitors.set(id, false);
    }

    /// Closes sessions without sending the replies still owed. A command in progress may still take effect.
    fn abort(&mut self, ids: impl IntoIterator<Item = SessionId>) {
        for id in ids {
            let Some(session) = self.sessions.get_mut(id) else { continue };
            self.erasures.note_unanswered(session, self.dispatcher.sender.unanswered_items(id));
            self.dispatcher.sender.cancel_session_work(id);
            self.monitors.set(id, false);
            session.abort(&mut self.out);
            self.permits.void_all();
            self.sessions.unblock(id);
            self.auth.remove(id);
            self.queries.finish(id);
        }
    }

    /// Closes the session after its last reply and takes no further requests from it.
    pub fn hang_up(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        session.hang_up(&mut self.out);
    }

    /// This node is about to stop: closes every session after its last reply. Clients that can move get time for that first.
    pub fn hang_up_all(&mut self, env: Env<'_>) {
        self.erasures.tick(Time::FAR_FUTURE);
        self.publish_topology(env);
        if self.sessions.is_draining() { self.maintenance.set_left() } else { self.move_clients(env) }
    }

    /// The node is being removed: the same, and clients that connect later are disconnected.
    pub fn send_away(&mut self, env: Env<'_>) {
        if !self.sessions.is_draining() {
            self.begin_handover(env, true);
            self.move_clients(env);
            self.sessions.drain();
        }
    }

    /// Tells the clients that can move where to go, and hangs up on the others. A handover closes its own clients later.
    fn move_clients(&mut self, env: Env<'_>) {
        let topology = Topology::new(env, &self.settings, &self.pubsub, &self.primary, self.cut_off());
        let messages = self.maintenance.messages(env.now, self.client_view(), &topology);
        let is_spared =
            |session: &Session| self.handover.as_ref().is_some_and(|it| it.concerns(session, &self.maintenance));
        let spared = self.sessions.select(is_spared).into_iter().collect();
        self.maintenance.begin(env.now.mono, messages, &spared, &mut self.sessions, &mut self.out);
    }

    /// The client has closed its sending side, and all its requests are here. It may still read the replies.
    pub fn end_of_input(&mut self, id: SessionId) {
        self.announce_end_of_input(id);
        if self.sessions.get(id).is_some_and(|session| !session.is_closing()) {
            self.hang_up(id);
        }
    }

    /// The client has closed its sending side, perhaps behind requests that are not read yet. A client that is blocked is
    /// probably gone: its wait ends, so that it takes no data from others. So it does when it would begin to wait later.
    pub fn announce_end_of_input(&mut self, id: SessionId) {
        self.dispatcher.handle_client_half_close(id);
        let Some(session) = self.sessions.get_mut(id) else { return };
        session.client.is_half_closed = true;
        if self.dispatcher.sender.blocking_command(id).is_some() {
            // At once: a push in the same turn must not hand it an element.
            self.abort([id]);
        }
    }

    /// The client reads too slowly: its requests wait until [`Gateway::go_on`].
    pub fn stall(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.client.is_slow = true;
        }
    }

    /// The client has caught up with its replies.
    pub fn go_on(&mut self, now: Now, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id).filter(|session| session.client.is_slow) {
            session.client.is_slow = false;
            // As in Redis, a client that reads is not idle.
            session.client.caught_up_us = now.wall_us;
            self.dispatcher.sender.restart_timeouts(now.mono, id);
        }
        self.schedule(id);
    }

    /// Begins the end of a turn of the loop: collects the work of its sessions.
    pub fn begin_turn(&mut self, env: Env<'_>) {
        self.out.begin_turn();
        self.sessions.begin_turn();
        while let Some(evicted) = self.tracking.evict(&self.settings) {
            self.invalidate(evicted);
        }
        self.pubsub.begin_turn(&self.sessions, &mut self.out);
        self.abort_dropped_subscribers();
        self.dispatcher.sender.set_keyspace_events(self.fences.listened_events(env, &self.pubsub));
        self.dispatcher.sender.report_closed_blocked_clients();
        self.finish_failed(env);
    }

    /// Finishes one round of a turn. True if there is more work in this turn.
    pub fn end_turn(&mut self, env: Env<'_>) -> bool {
        let now = env.now.mono;
        self.load_users(env);
        self.store_password(env);
        self.release_monitor_lines();
        for id in self.auth.take_waiting(now).into_iter().chain(self.auth.take_confirmed()) {
            if self.sessions.is_blocked_by(id, &Blocked::UsersUnknown) {
                self.wake(env, id);
            }
        }
        for finished in self.dispatcher.sender.resume_large_answer_fetches(now) {
            self.finish(env, Some(finished));
        }
        while let Some(block) = self.dispatcher.spools.poll_block() {
            self.handle_spool_block(env, &block);
        }
        self.pubsub.end_turn(now, &mut self.out).into_iter().for_each(|id| self.wake(env, id));
        self.fences.open(now, &self.pubsub, &mut self.dispatcher.sender, &mut self.sessions, &mut self.out);
        self.auth.confirmed().into_iter().for_each(|id| self.wake(env, id));
        self.finish_failed(env);
        !self.sessions.ready().is_empty() || self.dispatcher.sender.has_retries()
    }

    /// Runs everything that is due.
    pub fn handle_timeout(&mut self, env: Env<'_>) {
        self.dispatcher.handle_timeout(env.now.mono);
        if env.now.mono >= self.next_check {
            self.next_check = env.now.mono + CHECK_INTERVAL;
            self.collect_from_threads();
            self.dispatcher.sender.set_slow_request_threshold(self.settings.config().slow_after());
            self.quota.review(&self.sessions);
            self.check_contact(env);
            self.check_primary(env);
            self.unlist_stale_series(env);
            self.hot_keys.handle_timeout(env);
            self.unblock_moves_into_paused_keys(env.now.mono);
            for (id, keys) in self.tracking.moves.take_overdue() {
                self.tracking.send(id, keys, &self.sessions, &self.pubsub, &mut self.out);
            }
            for id in
                self.dispatcher.sender.check_deadlines(env.now.mono, |awaited| env.node.working_on(env.now, awaited))
            {
                let finished = self.dispatcher.sender.time_out_sub_batch(env.now.mono, id);
                self.finish(env, finished);
            }
            self.publish_topology(env);
            if self.pubsub.review_outages(self.dispatcher.ranges()) {
                self.abort_exposed_subscribers(env);
            }
            let stuck = self.maintenance.check(env.now.mono, &mut self.sessions, &mut self.out);
            self.abort(stuck);
        }
        while let Some(id) = self.sessions.pop_due(env.now.mono) {
            self.wake(env, id);
        }
    }

    /// Housekeeping, once per second. Returns the current sample of the clients' commands.
    pub fn tick(&mut self, env: Env<'_>) -> Sample {
        let now = env.now;
        self.dispatcher.sender.set_per_key_ordering_users(&env.node.shared().order_by_key);
        self.collect_from_threads();
        let sample = self.stats.sample(now);
        self.cursors.tick(now.mono, |id| cursor_reads::awaits_rows(&self.sessions, id), &mut self.dispatcher.spools);
        self.erasures.tick(now.mono);
        self.abort(self.client_view().idle(now, self.settings.config()));
        let strangers = self.auth.take_strangers(now.mono, &self.sessions);
        self.abort(strangers);
        self.auth.end_readmissions(&self.sessions);
        self.pubsub.tick(now.mono, &mut self.out);
        self.abort_exposed_subscribers(env);
        self.dispatcher.sender.report_closed_connections();
        Sample { incarnation: self.settings.identity().incarnation.0, ..sample }
    }

    /// Time until [`Gateway::handle_timeout`] has work.
    pub fn poll_timeout(&self, now: Now) -> Duration {
        if self.pubsub.has_work() {
            return Duration::ZERO;
        }
        // The times themselves, not the intervals: these would begin again with every event, and never end on a busy node.
        self.next_check
            .min(self.sessions.next_due(now.mono))
            .since(now.mono)
            .min(self.dispatcher.poll_timeout(now.mono))
    }

    /// The next output to carry out.
    #[inline]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.out.pop()
    }

    /// Tells the clients that cache these keys that they have changed.
    pub fn hear_changes(&mut self, mut touched: Touched) {
        let writers = touched.keys.iter_mut().filter_map(|(_, writer)| writer.as_mut());
        writers.for_each(|writer| writer.lane = writer.lane.first());
        let changed =
            self.tracking.keys_changed(&touched, &self.sessions, |id| self.dispatcher.sender.origin(id.first_lane()));
        self.invalidate(changed);
    }

    /// The connection to a peer is up or down.
    pub fn handle_link(&mut self, now: Now, peer: NodeId, is_up: bool) {
        if is_up {
            self.dispatcher.sender.advance_connection_epoch();
        } else {
            let redirecting = self.tracking.lose_node(peer, &self.sessions, &self.pubsub, &mut self.out);
            self.abort(redirecting);
        }
        self.dispatcher.sender.set_linked(peer, is_up);
        self.primary.handle_link(peer, is_up, &mut self.out);
        self.auth.handle_link(now.mono, peer, is_up, &mut self.out);
        self.pubsub.handle_link(now.mono, peer, is_up, &mut self.out);
    }

    /// A message for a peer was dropped, because the peer is away or slow.
    pub fn handle_unsent(&mut self, peer: NodeId, method: u32) {
        if method == PUBLISHED.number {
            self.pubsub.handle_unsent(peer);
        }
    }

    /// This node stops, and leads no range: tells the other nodes that their subscribers have missed nothing, if that is so.
    pub fn finish_messages(&mut self) {
        if !self.dispatcher.holds_messages() {
            self.pubsub.finish(&mut self.out);
        }
    }

    /// A node has restarted: removes the subscriptions of its previous start.
    pub fn peer_started(&mut self, from: Identity) {
        self.pubsub.peer_started(from);
    }

    /// Handles a message from another node's gateway. False if the message is about something else.
    pub fn handle_message(&mut self, now: Now, from: Identity, method: u32, body: &Bytes) -> bool {
        let (now, node, body, out) = (now.mono, from.node, body.clone(), &mut self.out);
        // A message that cannot be decoded counts as lost.
        let _ = if method == WANTS.number {
            Wants::decode(body).map(|wants| self.pubsub.handle_wants(from, wants, out))
        } else if method == HEARD.number {
            Heard::decode(body).map(|heard| {
                self.pubsub.handle_heard(now, node, &heard);
                self.auth.handle_heard(now, node, &heard);
            })
        } else if method == PUBLISHED.number {
            Published::decode(body).map(|messages| self.receive_messages(node, messages))
        } else if method == APPOINTMENT.number {
            Appointment::decode(body).map(|told| self.primary.handle_appointment(node, told, out))
        } else if method == SPOOL_REQUEST.number {
            SpoolRequest::decode(body).map(|request| self.dispatcher.spools.handle_request(node, request))
        } else if method == SPOOL_BLOCK.number {
            SpoolBlock::decode(body).map(|block| self.dispatcher.spools.handle_block(block))
        } else if method == FENCE.number {
            Fence::decode(body).map(|fence| self.fences.add(now, Some(from.node), fence))
        } else if method == FENCE_OPEN.number {
            Fence::decode(body).map(|fence| fence_opened(now, &fence, &mut self.dispatcher.sender, &mut self.sessions))
        } else {
            return false;
        };
        self.abort_dropped_subscribers();
        true
    }

    /// Handles what a range of this node tells.
    pub fn hear_range(&mut self, env: Env<'_>, told: Told) {
        match told {
            Told::Message(message) => {
                self.pubsub.defer(*message, &self.settings.limits().commands);
                self.pubsub.send_queued(&self.sessions, &mut self.out);
                self.abort_dropped_subscribers();
            }
            Told::Lost(message) => {
                self.pubsub.lose(&Topic::channel_of(&message));
                self.abort_dropped_subscribers();
            }
            Told::FlushedNothing => self.hear_changes(Touched { all: true, ..Touched::default() }),
            Told::Hint(ReplyTo::Session(id), hint) => {
                self.dispatcher.sender.apply_routing_hint(env.now.mono, id, &hint)
            }
            Told::ScriptCalls(ReplyTo::Session(id), called) => self.hear_calls(env.now, id.session(), called),
            // The node passes these on to other nodes.
            Told::ScriptCalls(ReplyTo::Peer { .. }, _)
            | Told::Hint(ReplyTo::Peer { .. }, _)
            | Told::Proposed(..)
            | Told::Applied(_) => {}
        }
    }

    /// Disconnects the subscribers that may have missed messages of a node that has failed.
    fn abort_exposed_subscribers(&mut self, env: Env<'_>) {
        if self.pubsub.has_exposed() {
            self.pubsub.drop_exposed(env.node.shared().events.is_any(), env.node.may_have_scripts());
            self.abort_dropped_subscribers();
        }
    }

    fn abort_dropped_subscribers(&mut self) {
        while let Some(id) = self.pubsub.pop_dropped() {
            self.abort([id]);
        }
    }

    fn publish_topology(&mut self, env: Env<'_>) {
        let topology = Topology::new(env, &self.settings, &self.pubsub, &self.primary, self.cut_off());
        let subscribing = topology.publish_changes(&mut self.sentinel, &self.sessions, &mut self.out);
        self.abort(subscribing);
    }

    fn tell_monitors(&mut self, line: Bytes) {
        if !self.monitors.is_empty() {
            self.monitors.hold(self.auth.want_confirmation(), line);
            self.release_monitor_lines();
        }
    }

    fn release_monitor_lines(&mut self) {
        let behind = self.monitors.release(&self.auth, &self.sessions, &mut self.out);
        self.abort(behind);
    }

    fn client_view(&self) -> Clients<'_> {
        let Gateway { sessions, dispatcher, pubsub, tracking, monitors, .. } = self;
        Clients { sessions, dispatcher, pubsub, tracking, monitors }
    }

    /// Whether the client may send commands: it has authenticated, or no password is required.
    pub fn is_authenticated(&self, id: SessionId) -> bool {
        self.sessions.get(id).is_some_and(Session::is_authenticated)
    }

    /// Whether nothing more is read from the client for now: too many of its requests wait.
    pub fn is_paused(&self, id: SessionId) -> bool {
        self.sessions.get(id).is_some_and(|session| !session.is_reading())
    }

    /// Whether a request of the client is unanswered.
    pub fn owes_replies(&self, id: SessionId) -> bool {
        self.sessions.get(id).is_some_and(|session| session.replies_owed() > 0 || session.has_backlog())
    }

    /// How many more commands the client may send before it must wait for replies; none if there is no such limit now. The requests of a
    /// blocked client have their own limit, and are read on so that the end of its connection is noticed.
    #[inline]
    pub fn quota_left(&self, id: SessionId) -> Option<usize> {
        let quota = self.quota.per_client()?;
        let session = self.sessions.get(id).filter(|session| session.blocked().is_none())?;
        Some(quota.saturating_sub(session.replies_owed()))
    }

    /// Whether CLIENT PAUSE is in force, which promises that the data does not change.
    pub fn are_writes_paused(&self, now: Now) -> bool {
        self.sessions.pauses.hold_all_writes(now.mono)
    }

    /// Whether the client asked to be evicted last when clients use too much memory.
    pub fn goes_last(&self, id: SessionId) -> bool {
        self.sessions.get(id).is_some_and(|session| session.client.no_evict)
    }

    /// Approximate memory held for a client: waiting and queued requests, unsent replies, watched keys.
    pub fn client_bytes(&self, id: SessionId) -> usize {
        let own = self
            .sessions
            .get(id)
            .map_or(0, |session| session.memory_bytes(self.dispatcher.sender.unsent_item_count(id)));
        own + self.dispatcher.sender.buffered_reply_bytes(id)
            + self.pubsub.memory_bytes(id)
            + self.tracking.memory_bytes(id)
    }

    /// Bytes of unanswered requests.
    pub fn waiting_bytes(&self) -> usize {
        self.dispatcher.sender.unanswered_bytes()
    }

    /// Requests that wait for a leader.
    pub fn requests_held(&self) -> usize {
        self.dispatcher.sender.leaderless_sub_batch_count() + self.auth.waiting_len()
    }

    /// Number of connected clients.
    pub fn clients(&self) -> usize {
        self.sessions.len()
    }

    /// Counters.
    pub fn counts(&self) -> ClientCounts {
        self.stats.counts()
    }

    /// Microseconds from arrival to reply, by the number of the command's [`Kind`]. Never reset.
    pub fn command_times(&self) -> &[PowerHistogram; Kind::ALL.len()] {
        self.stats.command_times()
    }

    /// Sets the address that clients connect to, once it is known.
    pub fn set_client_address(&mut self, address: std::net::SocketAddr) {
        self.settings.set_client_address(address);
    }

    /// Sets the address of the listener with TLS beside a plain one, once it is known.
    pub fn set_tls_listener(&mut self, address: Option<std::net::SocketAddr>) {
        self.settings.set_tls_listener(address);
    }

    /// Whether new clients are kept out, because no leader has confirmed the users.
    pub fn are_users_unconfirmed(&self, now: Now) -> bool {
        self.auth.is_unconfirmed(now.mono)
    }

    /// Checks a password for the web console. Wrong ones count as those of clients do.
    pub fn log_in(&mut self, now: Now, attempt: &Attempt) -> LogIn {
        self.auth.log_in_to_console(now.mono, attempt)
    }

    /// A user as it is now; none if there is no such user, or if this node's users are unconfirmed or known to be outdated.
    pub fn viewer(&self, name: &[u8]) -> Option<Viewer> {
        self.auth.usable_version().and(self.auth.user(name)).cloned().map(Viewer::from)
    }

    /// Fills in what a gateway knows of a node's overview.
    pub fn describe_clients(&self, now: Now, overview: &mut Overview) {
        self.stats.describe(overview);
        let awaiting_leader_since = self.dispatcher.sender.awaiting_leader_since(now.mono);
        overview.held_ms = awaiting_leader_since.map(|since| now.mono.since(since).as_millis() as u64);
        let dir = self.settings.info().settings.iter().find(|(name, _)| *name == "dir");
        overview.data_dir = dir.map(|(_, path)| path.clone()).unwrap_or_default();
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&mut self, bug: dstore_wire::Planted) {
        self.dispatcher.inject_bug(bug);
        (self.fences.planted, self.tracking.planted) = (Some(bug), Some(bug));
        self.permits.planted = Some(bug);
        self.cursors.planted = Some(bug);
        self.auth.plant(bug);
    }
}
