//! [`Driver`]: passes events between the core and the other parts of a node's event loop.
//!
//! Input is passed to the core as it is read: from sockets in [`sockets`], from I/O threads in [`delegated`], other mail and timers here. At the end of the turn the core
//! processes all of it, and its outputs are carried out until there are none.

mod console;
mod delegated;
mod sockets;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dstore_net::{Application, Net, TimerId};
use dstore_node::{Announced, Node, NodeError, Now, Output, RdbRequest, RdbStep, ReplyRun, SessionId};
use dstore_resp::{ProtocolVersion, Reply};
use dstore_rpc::driver::{Rpc, RpcTimer, end_of_turn, on_timer};
use dstore_rpc::service::Answer;
use dstore_rpc::{CallOptions, TraceId};
use dstore_storage::Log;

use self::console::{ConsoleRequest, HeldRequest};
pub use self::delegated::start_io_threads;
pub use self::sockets::{PLACES_BESIDE_CLIENTS, listen_for_clients, listen_for_peers, loop_config};
use crate::clients::{Census, ClientLimits, Clients, Request};
use crate::internal::{InternalClients, InternalMail};
use crate::io::IoThreads;
use crate::log::{NodeLog, Replay};
use crate::peers::{PeerAdmission, Peers};
use crate::platform::{Job, Mail, Platform};
use crate::shutdown::{Fatal, Shutdown, ShutdownStep};
use crate::snapshots::{Action, SnapshotLimits, Snapshots};
use crate::status::{DriverStatus, OverviewCollector};
use crate::visits::{Visit, Visited, Visits};

/// Maximum rounds of follow-up work in one turn. The rest is done in the next turn, without delay.
const ROUNDS_MAX: usize = 16;

/// The application of a node's event loop: the core with its inputs and outputs.
pub struct Driver<P: Platform> {
    platform: P,
    node: Node<P::Engine>,
    log: NodeLog,
    clients: Clients,
    io: IoThreads,
    peers: Peers<Self>,
    snapshots: Snapshots,
    console_requests: Vec<HeldRequest>,
    overviews: OverviewCollector,
    visits: Visits,
    internal: InternalClients,
    shutdown: Shutdown,
    turn: Turn,
    started: Instant,
}

/// The state of the current turn.
struct Turn {
    /// Whether the core has input that [`Node::end_turn`] has not processed.
    has_input: bool,
    /// Client requests so far.
    requests: usize,
    /// The time of the last read, by the loop's clock and by the core's.
    read_time: Option<(Instant, Now)>,
    /// Begins the next turn if no input does.
    timer: Option<TimerId>,
}

/// Timers of the loop.
pub enum Timer {
    /// The core has work.
    Node,
    /// The connections to peers have work.
    Rpc(RpcTimer),
    /// The snapshot transfers have work.
    Snapshots,
}

impl From<RpcTimer> for Timer {
    fn from(timer: RpcTimer) -> Timer {
        Timer::Rpc(timer)
    }
}

/// The parts that [`Driver::new`] needs.
pub struct Parts<P: Platform> {
    /// The platform.
    pub platform: P,
    /// The core.
    pub node: Node<P::Engine>,
    /// The log to write to.
    pub log: Arc<dyn Log>,
    /// The connections to peers.
    pub rpc: Rpc<Driver<P>>,
    /// The limits for requests from peers.
    pub admission: PeerAdmission,
    /// The port for peers, if any.
    pub peer_port: Option<u16>,
    /// Limits for snapshots.
    pub snapshot_limits: SnapshotLimits,
    /// The node's identity.
    pub identity: dstore_rpc::Identity,
    /// Limits for clients.
    pub client_limits: ClientLimits,
    /// The log entries missing in the data at the start, if they are worth logging.
    pub replay: Option<Replay>,
    /// Log bytes after which the engine is flushed.
    pub unflushed_bytes_max: usize,
    /// The time of the start.
    pub now: Instant,
}

impl<P: Platform> Driver<P> {
    /// Creates the application; its loop is not running yet.
    pub fn new(parts: Parts<P>) -> Driver<P> {
        Driver {
            clients: Clients::new(parts.client_limits, parts.peer_port, parts.node.replies().clone()),
            io: IoThreads::default(),
            platform: parts.platform,
            node: parts.node,
            log: NodeLog::new(parts.log, parts.unflushed_bytes_max, parts.replay),
            peers: Peers::new(parts.identity, parts.rpc, parts.admission),
            snapshots: Snapshots::new(parts.snapshot_limits),
            console_requests: Vec::new(),
            overviews: OverviewCollector::default(),
            visits: Visits::default(),
            internal: InternalClients::default(),
            shutdown: Shutdown::default(),
            turn: Turn { has_input: true, requests: 0, read_time: None, timer: None },
            started: parts.now,
        }
    }

    /// Sets the names and ports that clients are told for this node.
    pub fn announce(&mut self, announced: Announced) {
        self.node.announce(announced);
    }

    /// The core, read-only.
    pub fn node(&self) -> &Node<P::Engine> {
        &self.node
    }

    /// The platform, read-only.
    pub fn platform(&self) -> &P {
        &self.platform
    }

    /// The platform.
    pub fn platform_mut(&mut self) -> &mut P {
        &mut self.platform
    }

    /// Takes the fatal error, if any: for callers that do not wait for the loop to end.
    pub fn take_fatal(&mut self) -> Option<Fatal> {
        self.shutdown.take_fatal()
    }

    /// Consumes the driver after its loop has ended. Returns the reason if it stopped by itself, and the platform.
    pub fn into_end(self) -> (Option<Fatal>, P) {
        let fatal = self.shutdown.into_reason();
        // After a failure, do not wait for the engine; the log has everything.
        let unwritten = if fatal.is_none() { self.node.write_back_all().err() } else { None };
        (fatal.or(unwritten.map(Fatal::Node)), self.platform)
    }

    /// Calls the core and carries out its immediate outputs. The rest follows at the end of the turn.
    fn try_drive(&mut self, net: &mut Net<Self>, call: impl FnOnce(&mut Node<P::Engine>) -> Result<(), NodeError>) {
        if self.shutdown.fatal().is_some() {
            return;
        }
        self.turn.has_input = true;
        match call(&mut self.node) {
            Ok(()) => self.carry_out(net),
            Err(error) => self.fail(net, error),
        }
    }

    /// The same for a call that cannot fail.
    fn drive(&mut self, net: &mut Net<Self>, call: impl FnOnce(&mut Node<P::Engine>)) {
        self.try_drive(net, |node| {
            call(node);
            Ok(())
        });
    }

    #[inline]
    fn handle_request(&mut self, net: &mut Net<Self>, now: Now, session: SessionId, request: Request) {
        self.turn.requests += 1;
        match request {
            Ok(args) => self.try_drive(net, |node| node.handle_request(now, session, args)),
            Err(bad) => {
                let error = self.clients.error_for(bad);
                self.drive(net, |node| node.refuse(session, error));
            }
        }
    }

    /// Counts the traffic of a turn with so many requests, and the memory of clients if that is due.
    fn end_turn_of_clients(&mut self, net: &mut Net<Self>, requests: usize) {
        self.node.count_traffic(std::mem::take(&mut self.clients.traffic));
        let gathered_bytes = net.gathered_bytes() + self.io.gathered_bytes();
        if !self.clients.is_census_due(net.now(), gathered_bytes, requests) {
            return;
        }
        if self.io.are_used() {
            return self.io.begin_census(gathered_bytes);
        }
        let census =
            self.clients.census(net, |session| (self.node.client_bytes(session), self.node.goes_last(session)));
        self.enforce_budget(net, census);
    }

    fn enforce_budget(&mut self, net: &mut Net<Self>, census: Census) {
        if let Some(cache_bytes) = self.clients.enforce_budget(net, census) {
            self.node.set_cache_bytes(cache_bytes);
        }
    }

    /// Makes sure that a turn follows: for input that may reach the core after the end of this turn.
    fn wake(&self, net: &mut Net<Self>) {
        if let Some(timer) = self.turn.timer {
            net.update_timer(timer, net.now());
        }
    }

    /// Carries out the core's outputs.
    #[inline(never)]
    fn carry_out(&mut self, net: &mut Net<Self>) {
        let has_threads = self.io.are_used();
        if has_threads {
            self.node.review_permits();
        }
        while let Some(mut output) = self.node.poll_output() {
            self.platform.see(&mut output);
            match output {
                Output::Reply { session, reply, version } => self.route_reply(net, session, reply, version),
                Output::Replies { session, run } => self.reply_run(net, session, run),
                Output::Close { session } if self.internal.has(session) => self.close_internal(session),
                Output::Close { session } if self.visits.has(session) => self.answer_visit(session, None),
                Output::Close { session } if has_threads => self.io.close(session),
                Output::Pause { session } if has_threads => self.io.set_paused(session, true),
                Output::Resume { session } if has_threads => self.io.set_paused(session, false),
                Output::Close { session } => self.clients.connection(session).into_iter().for_each(|id| net.close(id)),
                Output::Pause { session } => self.clients.connection(session).into_iter().for_each(|id| net.pause(id)),
                Output::Resume { session } => self.clients.resume(net, session, self.node.is_authenticated(session)),
                Output::RoundEnded { range, ticket, is_confirmed } => self.io.end_round(range, ticket, is_confirmed),
                Output::BufferInput { session, is_on } => self.buffer_input(net, session, is_on),
                Output::Write { range, ticket, ops } => self.log.push(range, ticket, ops),
                Output::Send { to, method, body } => {
                    // Dropped if the peer is away or slow; consensus resends what is still needed.
                    if !self.peers.rpc().send_raw(net.now(), to, method, body, TraceId(0)) {
                        self.node.handle_unsent(to, method);
                    }
                }
                Output::Call { to, token, method, body, timeout } => {
                    let options = CallOptions::deadline(net.now() + timeout);
                    self.peers.rpc().call_raw(net.now(), to, method, body, options, move |driver, net, result| {
                        let now = driver.platform.now();
                        driver.try_drive(net, |node| node.handle_reply(now, token, result));
                        driver.wake(net);
                    });
                }
                Output::Answer { request, result } => {
                    self.peers.rpc().answer(net.now(), Answer { request, result });
                }
                Output::SendSnapshot { to, transfer, body, export } => {
                    self.snapshots.send(net.now(), &self.node, to, transfer, body, export);
                    self.advance_snapshots(net);
                }
                Output::Install { range, install } => {
                    self.snapshots.install(net.now(), range, *install);
                    self.advance_snapshots(net);
                }
                Output::BackUp(read) => self.start(net, Job::BackUp(read)),
                Output::Rdb(request) => self.start_rdb_transfer(net, request),
                Output::Checksum { range, checksum } => self.start(net, Job::Checksum(range, checksum)),
                Output::WriteBack(write_back) => self.start(net, Job::WriteBack(write_back)),
                Output::Read(reading) => self.start(net, Job::Read(reading)),
                Output::Peer { node, address } => {
                    let address = address.as_deref().map(|address| (address, self.platform.target(address)));
                    self.peers.set_address(net.now(), node, address);
                }
                Output::Key { node, key } => self.peers.rpc().set_key(net.now(), node, key),
                Output::Invitations(secrets) => self.peers.rpc().set_invitations(secrets),
                Output::Shutdown => self.shut_down_for_client(net),
                Output::PasswordStored(digest) => self.platform.note_password(&digest),
                Output::Witnessed(witnessed) => self.platform.store_witnessed(witnessed, net.mailbox()),
                Output::Refuted { node, incarnation } => self.peers.rpc().disown(node, incarnation),
                Output::RolledBack(finding) => return self.fail(net, Fatal::RolledBack(finding)),
                Output::Removed => {
                    self.shutdown.set_removed(self.peers.identity().cluster, self.node.is_lost());
                    self.begin_shutdown(net);
                }
            }
        }
        self.submit_writes(net);
    }

    /// Passes a reply to the web console, to a thread of this node, or to a client's socket.
    #[inline]
    fn route_reply(&mut self, net: &mut Net<Self>, session: SessionId, reply: Reply, version: ProtocolVersion) {
        if self.visits.has(session) {
            self.answer_visit(session, Some(reply));
        } else if self.internal.has(session) {
            self.internal.reply(session, reply);
        } else {
            self.reply(net, session, reply, version);
        }
    }

    #[inline]
    fn reply(&mut self, net: &mut Net<Self>, session: SessionId, reply: Reply, version: ProtocolVersion) {
        let is_slow = match self.io.are_used() {
            true => self.io.reply(session, reply, version),
            false => self.clients.reply(net, session, &reply, version),
        };
        if is_slow {
            // Until the client has caught up: see `Node::go_on`.
            self.node.stall(session);
        }
    }

    /// Only clients with a socket get runs.
    #[inline]
    fn reply_run(&mut self, net: &mut Net<Self>, session: SessionId, run: ReplyRun) {
        if !self.io.are_used() {
            for reply in run.replies {
                self.reply(net, session, reply, run.version);
            }
        } else if self.io.reply_run(session, run) {
            self.node.stall(session);
        }
    }

    fn begin_visit(&mut self, net: &mut Net<Self>, now: Now, Visit { visitor, key, commands, done }: Visit) {
        let location = self.node.locate(visitor.db, &key);
        let (session, viewer) = match self.node.connect_console(now, visitor) {
            Ok(opened) => opened,
            Err(why) => {
                done(Err(why));
                return self.drive(net, |_| ());
            }
        };
        let visited = Visited { viewer, location, replies: Vec::new() };
        if commands.is_empty() {
            done(Ok(visited));
            return self.drive(net, |node| node.disconnect(session));
        }
        self.visits.begin(session, visited, commands.len(), done);
        self.try_drive(net, |node| commands.into_iter().try_for_each(|args| node.handle_request(now, session, args)));
    }

    #[cold]
    fn answer_visit(&mut self, session: SessionId, reply: Option<Reply>) {
        if self.visits.handle_reply(session, reply) {
            self.node.disconnect(session);
        }
    }

    fn handle_internal(&mut self, net: &mut Net<Self>, now: Now, mail: InternalMail) {
        match mail {
            InternalMail::Open(connection, callback) => {
                self.internal.open(connection, self.node.connect_internal(now), callback);
            }
            InternalMail::Request(connection, args) => {
                if let Some(session) = self.internal.session(connection) {
                    self.try_drive(net, |node| node.handle_request(now, session, args));
                }
            }
            InternalMail::Close(connection) => {
                if let Some(session) = self.internal.session(connection) {
                    self.close_internal(session);
                    self.drive(net, |_| ());
                }
            }
            InternalMail::BeforeStop(callback) => self.internal.call_before_stop(callback),
            InternalMail::Finished => self.internal.note_finished(),
        }
    }

    #[cold]
    fn close_internal(&mut self, session: SessionId) {
        self.internal.close(session);
        self.node.disconnect(session);
    }

    #[cold]
    fn start_rdb_transfer(&mut self, net: &mut Net<Self>, request: RdbRequest) {
        if let Err(why) = self.platform.start_rdb_transfer(request, net.mailbox()) {
            self.node.advance_rdb(request.session, RdbStep::Fail(why));
        }
    }

    fn advance_snapshots(&mut self, net: &mut Net<Self>) {
        self.snapshots.advance(self.peers.rpc(), net.now(), &self.node);
        while let Some(action) = self.snapshots.poll_action() {
            self.carry_out_snapshot(net, action);
        }
    }

    fn carry_out_snapshot(&mut self, net: &mut Net<Self>, action: Action) {
        self.submit_writes(net);
        let now = self.platform.now();
        match action {
            Action::Start(job) => return self.start(net, Job::Snapshot(job)),
            Action::SetTimer(at) => {
                net.insert_timer(at, Timer::Snapshots);
                return;
            }
            Action::Fail(error) => return self.fail(net, NodeError::from(error)),
            Action::Sent(transfer, end) => self.try_drive(net, |node| node.handle_snapshot_sent(now, transfer, end)),
            Action::Received(offer, install) => {
                self.drive(net, |node| node.handle_snapshot(now, offer.from, &offer.body, install));
            }
            Action::Installed(range, result) => self.try_drive(net, |node| node.handle_installed(range, result)),
        }
        self.wake(net);
    }

    /// Must come before the core is called again, and before a job starts: both may read the log.
    #[inline]
    fn submit_writes(&mut self, net: &mut Net<Self>) {
        if !self.log.has_writes() {
            return;
        }
        let mailbox = net.mailbox();
        // Fails only if the loop has ended, and then nothing is acknowledged any more.
        let done = move |tickets, result| drop(mailbox.post(Mail::Durable(tickets, result)));
        if let Err(error) = self.log.submit(done) {
            self.fail(net, error);
        }
    }

    /// Starts a job off the loop.
    fn start(&mut self, net: &mut Net<Self>, job: Job<P::Engine>) {
        self.submit_writes(net);
        if let Err(error) = self.platform.start(job, &net.mailbox()) {
            self.fail(net, Fatal::Thread(error));
        }
    }

    /// Records a failure after which nothing may be acknowledged, and ends the loop.
    fn fail(&mut self, net: &mut Net<Self>, fatal: impl Into<Fatal>) {
        self.shutdown.fail(fatal.into());
        net.stop(Duration::ZERO);
    }

    fn shut_down_for_client(&mut self, net: &mut Net<Self>) {
        tracing::info!("stopping on request of a client (SHUTDOWN)");
        self.begin_shutdown(net);
    }

    fn begin_shutdown(&mut self, net: &mut Net<Self>) {
        if !self.shutdown.has_begun() {
            self.submit_writes(net);
            self.node.hand_over_clients(self.platform.now());
            self.shutdown.begin(net.now(), self.node.hand_over(self.platform.now()));
            self.snapshots.cancel_all(self.peers.rpc(), net.now());
            self.advance_snapshots(net);
        }
    }

    fn arm_timer(&mut self, net: &mut Net<Self>) {
        let has_more = (self.turn.has_input || self.io.has_input()) && self.shutdown.fatal().is_none();
        let deadline = net.now() + if has_more { Duration::ZERO } else { self.node.poll_timeout(self.platform.now()) };
        if !self.turn.timer.is_some_and(|timer| net.update_timer(timer, deadline)) {
            self.turn.timer = Some(net.insert_timer(deadline, Timer::Node));
        }
    }

    fn status(&self, now: Instant) -> DriverStatus {
        let (clients_closed, handshakes_failed) = self.clients.failures();
        DriverStatus {
            identity: self.peers.identity(),
            uptime: now - self.started,
            fatal: self.shutdown.fatal().map(ToString::to_string),
            clients_closed,
            handshakes_failed,
            connected: self.peers.connected(),
            core: self.node.status(),
            // If the engine fails, `core` says so.
            placement: self.node.placement(self.platform.now()).unwrap_or_default(),
        }
    }
}

impl<P: Platform> Application for Driver<P> {
    type Mail = Mail;
    type Timer = Timer;

    fn on_start(&mut self, net: &mut Net<Self>) {
        end_of_turn(self, net);
        self.arm_timer(net);
    }

    #[inline(never)]
    fn on_mail(&mut self, net: &mut Net<Self>, mail: Mail) {
        let now = self.platform.now();
        let durable = |node: &mut Node<_>, tickets: Vec<_>| {
            tickets.into_iter().for_each(|(range, ticket)| node.handle_durable(now, range, ticket));
        };
        match mail {
            Mail::Durable(tickets, Ok(())) => self.drive(net, |node| durable(node, tickets)),
            Mail::Durable(_, Err(error)) => self.fail(net, error),
            Mail::Io(Ok(events)) => self.handle_events(net, now, events),
            Mail::Io(Err(error)) => self.fail(net, *error),
            Mail::Stop => {
                self.begin_shutdown(net);
                self.drive(net, |_| ());
            }
            Mail::Flushed(Ok(persisted)) => {
                self.log.handle_flushed(net.now(), &persisted);
                let persisted = if self.log.was_flush_regular() { &persisted[..] } else { &[] };
                self.drive(net, |node| node.handle_flushed(now, persisted));
            }
            Mail::Flushed(Err(error)) => self.fail(net, error),
            Mail::Snapshot(done) => {
                self.snapshots.handle_done(self.peers.rpc(), net.now(), *done);
                self.advance_snapshots(net);
            }
            Mail::BackedUp(done) => self.try_drive(net, |node| node.handle_backed_up(now, *done)),
            Mail::Rdb(session, step, done) => {
                self.drive(net, |node| node.advance_rdb(session, *step));
                done(self.node.rdb_client_state(session));
            }
            Mail::Status(done) => done(self.status(net.now())),
            Mail::Overview(request) => self.hold_console_request(net, ConsoleRequest::Overview(request)),
            Mail::LogIn(attempt, done) => self.hold_console_request(net, ConsoleRequest::LogIn(attempt, done)),
            Mail::Visit(visit) => self.begin_visit(net, now, *visit),
            Mail::Internal(mail) => self.handle_internal(net, now, *mail),
            Mail::Password(password) => self.drive(net, |node| node.set_password(&password)),
            Mail::Read(done) => self.try_drive(net, |node| node.handle_read(now, done)),
            Mail::WrittenBack(result) => self.try_drive(net, |node| node.handle_written_back(now, result)),
            Mail::Checksum(range, result) => self.try_drive(net, |node| node.handle_checksum(range, result)),
            Mail::SpaceHeld => tracing::warn!("the space of removed data is held by {}", self.node.frozen_for()),
            Mail::Space(level, free_bytes) => {
                self.snapshots.set_free_bytes(free_bytes);
                self.drive(net, |node| node.set_space(now, level, free_bytes));
            }
        }
    }

    fn on_timer(&mut self, net: &mut Net<Self>, _: TimerId, timer: Timer) {
        match timer {
            Timer::Node => {
                self.turn.timer = None;
                let now = self.platform.now();
                self.try_drive(net, |node| node.handle_timeout(now));
            }
            Timer::Rpc(_) => on_timer(self, net),
            Timer::Snapshots => {
                self.snapshots.handle_timeout();
                self.advance_snapshots(net);
            }
        }
    }

    fn turn_is_full(&self) -> bool {
        self.node.is_turn_full(self.turn.requests)
    }

    fn end_of_turn(&mut self, net: &mut Net<Self>) {
        if self.io.are_used() {
            self.node.set_threads_lag(self.io.lags());
            self.take_inputs(net);
        }
        let requests = std::mem::take(&mut self.turn.requests);
        for _ in 0..ROUNDS_MAX {
            if self.turn.has_input && self.shutdown.fatal().is_none() {
                self.turn.has_input = false;
                match self.node.end_turn(self.platform.now()) {
                    Ok(()) => self.carry_out(net),
                    Err(error) => self.fail(net, error),
                }
            }
            if !self.console_requests.is_empty() {
                self.release_console_requests(net.now());
            }
            end_of_turn(self, net);
            if !self.turn.has_input {
                break;
            }
        }
        if self.io.are_used() {
            self.end_turn_of_threads(net);
        }
        if self.clients.has_throttled() {
            self.clients.unthrottle(net, &self.node);
        }
        self.end_turn_of_clients(net, requests);
        if self.node.poll_flush() {
            self.log.request_flush();
        }
        if self.log.poll_flush(net.now()) {
            self.start(net, Job::Flush(self.node.engine().clone()));
        }
        self.log.report_replay(net.now(), |range| self.node.reach(range));
        self.arm_timer(net);
        if self.shutdown.has_begun() && !self.node.is_handing_over_clients() {
            match self.shutdown.advance(net.now(), self.node.leads(), !self.clients.is_empty()) {
                Some(ShutdownStep::DrainClients) => {
                    self.node.hang_up_all();
                    self.carry_out(net);
                }
                Some(ShutdownStep::StopLoop(linger)) if self.internal.poll_finished(net.now()) => {
                    if self.node.finish_messages() {
                        self.carry_out(net);
                        end_of_turn(self, net);
                    }
                    net.stop(linger);
                }
                Some(ShutdownStep::StopLoop(_)) | None => {}
            }
        }
        if self.io.are_used() && self.shutdown.fatal().is_none() {
            self.io.post(net, &self.node);
        }
        self.platform.note_turn();
    }
}
