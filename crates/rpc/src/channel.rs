//! A channel to one peer for one purpose: holds the connection and decides when to connect and reconnect.
//!
//! ```text
//!             first call                established
//!   [Idle] ---------------> [Connecting] ----------> [Up]
//!     ^                        |     ^                 |
//!     | retry time,       lost |     | retry time,     | lost
//!     | streams                v     | calls           |
//!     +--------------------- [Down] -+ <---------------+
//! ```
//!
//! * The first call connects, and waits for the connection. While the channel is down or retrying, calls fail at once
//!   with `Unavailable` (not executed), so callers do not wait for a node that is known to be unreachable.
//! * A message channel that was used once keeps reconnecting, with exponential backoff and jitter, so that broken links
//!   are noticed early. A bulk channel reconnects only when it is used again.
//! * When a connection dies, its calls end in the same turn.
//!
//! Pure, like the [`Connection`] in it: the owner carries out what [`Channel::poll_action`] returns on real or simulated
//! transports, and reports the outcome. Each transport has a [`LinkId`]; events of an earlier transport are ignored.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_net::Backoff;

use crate::close::CloseReason;
use crate::config::{Admission, Config};
use crate::connection::{
    CallId, CallOptions, Connection, Dial, Event, LinkId, RequestId, SendError, StreamId, TraceId,
};
use crate::entropy::Entropy;
use crate::identity::{Lane, NodeId};
use crate::metrics::Metrics;
use crate::peer::Peer;
use crate::status::{Code, Execution, Status};

/// What the owner has to do with transports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to the peer's address. The new transport gets this id.
    Dial(LinkId),
    /// Close this transport, after sending these last bytes if it still accepts them.
    Hangup {
        /// The transport.
        link: LinkId,
        /// The last bytes of the connection: the reason for closing.
        last: Bytes,
    },
}

/// State of a channel, for its owner and for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelState {
    /// Not connected; no call has asked for a connection.
    Idle,
    /// Connecting, or in the handshake.
    Connecting {
        /// Consecutive failures before this attempt. Above 0, calls fail at once.
        failures: u32,
    },
    /// Connected.
    Up(Peer),
    /// Not connected; calls fail at once.
    Down {
        /// Consecutive failures.
        failures: u32,
        /// Time of the next attempt.
        retry_at: Instant,
        /// Reason of the latest failure.
        why: CloseReason,
    },
}

#[derive(Debug)]
enum State {
    Idle,
    /// Connecting or established, as the connection says.
    Linked {
        link: LinkId,
        connection: Box<Connection>,
    },
    Down {
        retry_at: Instant,
        why: CloseReason,
    },
}

/// The peer and purpose of a channel.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// The purpose of the channel.
    pub lane: Lane,
    /// The node that must answer, if known. Any other node is refused.
    pub expected: Option<NodeId>,
    /// The channel's transports are numbered from this id plus one. An owner of several channels gives each its own
    /// range, so that their ids never collide.
    pub links_above: LinkId,
}

/// A channel to one peer. See the [module](self).
#[derive(Debug)]
pub struct Channel {
    config: Arc<Config>,
    admission: Admission,
    entropy: Entropy,
    backoff: Backoff,
    route: Route,
    state: State,
    /// Consecutive connections lost or refused; 0 once one is established.
    failures: u32,
    /// Value of `failures` when the connection became established. It is restored if the two ends turn out to be
    /// incompatible, so that a pair that connects and fails at once still backs off.
    failures_before: u32,
    last_link: u64,
    /// Which of the cluster's secrets is used for dialing.
    secret: usize,
    /// How many of them the peer has refused in succession.
    secrets_refused: usize,
    /// Id of the next call or stream made without a connection. Greater than any id used so far.
    next_id: u64,
    events: VecDeque<Event>,
    actions: VecDeque<Action>,
    /// Counters of closed connections, and of calls made without a connection.
    metrics: Metrics,
}

impl Channel {
    /// Creates a channel that connects when it is first used.
    pub fn new(config: Arc<Config>, admission: Admission, mut entropy: Entropy, route: Route) -> Channel {
        let backoff = Backoff::new(config.timeouts.backoff_min, config.timeouts.backoff_max, entropy.next_u64());
        Channel {
            config,
            admission,
            entropy,
            backoff,
            route,
            state: State::Idle,
            failures: 0,
            failures_before: 0,
            last_link: route.links_above.0,
            secret: 0,
            secrets_refused: 0,
            next_id: 1,
            events: VecDeque::new(),
            actions: VecDeque::new(),
            metrics: Metrics::default(),
        }
    }

    /// Connects if idle, without sending a call.
    pub fn connect(&mut self, now: Instant) {
        if matches!(self.state, State::Idle) {
            self.dial(now);
        }
    }

    /// As [`Connection::call`]; fails at once while the channel is down.
    pub fn call(&mut self, now: Instant, method: u32, body: Bytes, options: CallOptions) -> CallId {
        if let Some(connection) = self.usable(now) {
            let id = connection.call(now, method, body, options);
            self.drain(now);
            return id;
        }
        let call = CallId(self.take_id());
        let metrics = self.metrics.called.of(method);
        metrics.start_call(body.len());
        metrics.end_call(Err(Code::Unavailable), Duration::ZERO);
        self.events.push_back(Event::Completed { call, result: Err(self.down_status()) });
        call
    }

    /// As [`Connection::cancel`].
    pub fn cancel(&mut self, now: Instant, call: CallId) {
        self.with_connection(now, |connection| connection.cancel(now, call));
    }

    /// As [`Connection::send`]. The message is dropped while the channel is down.
    pub fn send(&mut self, now: Instant, method: u32, body: Bytes, trace: TraceId) -> bool {
        match self.usable(now) {
            Some(connection) => connection.send(method, body, trace),
            None => {
                self.metrics.oneway_dropped += 1;
                false
            }
        }
    }

    /// As [`Connection::answer`]: the peer may call over this connection too.
    pub fn answer(&mut self, now: Instant, request: RequestId, result: Result<Bytes, Status>) -> bool {
        self.with_connection(now, |connection| connection.answer(now, request, result)).unwrap_or(false)
    }

    /// As [`Connection::open_stream`]; fails at once while the channel is down.
    pub fn open_stream(&mut self, now: Instant, method: u32, body: Bytes, trace: TraceId) -> StreamId {
        if let Some(connection) = self.usable(now) {
            let stream = connection.open_stream(method, body, trace);
            self.drain(now);
            return stream;
        }
        let stream = StreamId { link: LinkId(self.last_link), id: self.take_id() * 2 };
        self.events.push_back(Event::StreamClosed { stream, result: Err(self.down_status()) });
        stream
    }

    /// As [`Connection::stream_credit`].
    pub fn stream_credit(&self, stream: StreamId) -> usize {
        self.connection().map_or(0, |connection| connection.stream_credit(stream))
    }

    /// As [`Connection::stream_send`].
    pub fn stream_send(&mut self, now: Instant, stream: StreamId, body: Bytes) -> Result<(), SendError> {
        self.with_connection(now, |connection| connection.stream_send(stream, body)).unwrap_or(Err(SendError::Closed))
    }

    /// As [`Connection::stream_end`].
    pub fn stream_end(&mut self, now: Instant, stream: StreamId) -> Result<(), SendError> {
        self.with_connection(now, |connection| connection.stream_end(stream)).unwrap_or(Err(SendError::Closed))
    }

    /// As [`Connection::stream_consumed`].
    pub fn stream_consumed(&mut self, now: Instant, stream: StreamId, bytes: usize) {
        self.with_connection(now, |connection| connection.stream_consumed(stream, bytes));
    }

    /// As [`Connection::stream_reset`].
    pub fn stream_reset(&mut self, now: Instant, stream: StreamId, status: Status) {
        self.with_connection(now, |connection| connection.stream_reset(stream, status));
    }

    /// Handles a change of the peer's address: closes the connection to the old address and, if the channel was in use,
    /// dials the new one at once, without backoff.
    pub fn readdress(&mut self, now: Instant) {
        let used = !matches!(self.state, State::Idle);
        self.shut(now, "the peer's address changed");
        self.failures = 0;
        if used && (self.route.lane == Lane::Messages) {
            self.dial(now);
        }
    }

    /// Handles a connection that the peer has dialed: it is back, so a channel that waits to dial again does so at once.
    pub fn peer_is_back(&mut self, now: Instant) {
        if matches!(self.state, State::Down { .. }) && self.route.lane == Lane::Messages {
            self.failures = 0;
            self.dial(now);
        }
    }

    /// Closes the connection, if any, and becomes idle.
    pub fn shut(&mut self, now: Instant, why: &str) {
        self.with_connection(now, |connection| connection.close(now, why));
        self.state = State::Idle;
    }

    /// Handles bytes from the peer.
    pub fn handle_input(&mut self, now: Instant, link: LinkId, bytes: &[u8]) {
        self.with_link(now, link, |connection| connection.handle_input(now, bytes));
    }

    /// Handles a transport that broke or could not be connected.
    pub fn handle_lost(&mut self, now: Instant, link: LinkId, why: &str) {
        self.with_link(now, link, |connection| connection.handle_lost(now, why));
    }

    /// Runs the work that is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.with_connection(now, |connection| connection.handle_timeout(now));
        if let State::Down { retry_at, .. } = self.state
            && now >= retry_at
        {
            match self.route.lane {
                Lane::Messages => self.dial(now),
                Lane::Bulk => self.state = State::Idle,
            }
        }
    }

    /// The next bytes for the transport. Call it only when the transport accepts more.
    pub fn poll_output(&mut self, now: Instant, link: LinkId) -> Option<Bytes> {
        match &mut self.state {
            State::Linked { link: current, connection } if *current == link => connection.poll_output(now),
            _ => None,
        }
    }

    /// The next action for the owner, in order.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The next event, in order. Events of one connection come before those of the next.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// When [`Channel::handle_timeout`] must be called.
    pub fn poll_timeout(&mut self) -> Option<Instant> {
        match &mut self.state {
            State::Idle => None,
            State::Linked { connection, .. } => connection.poll_timeout(),
            State::Down { retry_at, .. } => Some(*retry_at),
        }
    }

    /// The state of the channel.
    pub fn state(&self) -> ChannelState {
        match &self.state {
            State::Idle => ChannelState::Idle,
            State::Linked { connection, .. } => match connection.peer() {
                Some(peer) => ChannelState::Up(*peer),
                None => ChannelState::Connecting { failures: self.failures },
            },
            State::Down { retry_at, why } => {
                ChannelState::Down { failures: self.failures, retry_at: *retry_at, why: why.clone() }
            }
        }
    }

    /// The current connection.
    pub fn connection(&self) -> Option<&Connection> {
        match &self.state {
            State::Linked { connection, .. } => Some(connection),
            State::Idle | State::Down { .. } => None,
        }
    }

    /// The current connection, for tests that misuse it.
    #[cfg(test)]
    pub(crate) fn connection_mut(&mut self) -> Option<&mut Connection> {
        match &mut self.state {
            State::Linked { connection, .. } => Some(connection),
            State::Idle | State::Down { .. } => None,
        }
    }

    /// Counters of all connections of this channel.
    pub fn metrics(&self) -> Metrics {
        let mut metrics = self.metrics.clone();
        if let Some(connection) = self.connection() {
            metrics.merge(connection.metrics());
        }
        metrics
    }

    fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    fn down_status(&self) -> Status {
        let why = match &self.state {
            State::Down { why, .. } => format!("the peer is down: {why}"),
            _ => "the peer is down, trying again".to_owned(),
        };
        Status::new(Code::Unavailable, Execution::NotExecuted, why)
    }

    /// The connection, dialed first if the channel is idle. `None` if calls must fail at once.
    fn usable(&mut self, now: Instant) -> Option<&mut Connection> {
        if matches!(self.state, State::Idle) {
            self.dial(now);
        }
        // A bulk channel redials only when it is used, so this call waits for the outcome.
        let waits = self.failures == 0 || self.route.lane == Lane::Bulk;
        match &mut self.state {
            State::Linked { connection, .. } if waits || connection.is_established() => Some(connection),
            _ => None,
        }
    }

    fn dial(&mut self, now: Instant) {
        self.last_link += 1;
        let link = LinkId(self.last_link);
        let (Route { lane, expected, .. }, first_id) = (self.route, self.next_id);
        let dial = Dial { link, nonce: self.entropy.nonce(), secret: self.secret, lane, expected, first_id };
        let connection = Connection::dial(self.config.clone(), self.admission.clone(), now, dial);
        self.state = State::Linked { link, connection: Box::new(connection) };
        self.actions.push_back(Action::Dial(link));
    }

    fn with_link(&mut self, now: Instant, link: LinkId, does: impl FnOnce(&mut Connection)) {
        if matches!(self.state, State::Linked { link: current, .. } if current == link) {
            self.with_connection(now, does);
        }
    }

    fn with_connection<R>(&mut self, now: Instant, does: impl FnOnce(&mut Connection) -> R) -> Option<R> {
        let State::Linked { connection, .. } = &mut self.state else { return None };
        let result = does(connection);
        self.drain(now);
        Some(result)
    }

    /// Takes the connection's events, and handles its end.
    fn drain(&mut self, now: Instant) {
        let State::Linked { link, connection } = &mut self.state else { return };
        let mut ended = None;
        while let Some(event) = connection.poll_event() {
            match &event {
                Event::Established(_) => {
                    self.failures_before = self.failures;
                    self.failures = 0;
                    self.secrets_refused = 0;
                }
                Event::Closed { reason } => ended = Some(reason.clone()),
                _ => {}
            }
            self.events.push_back(event);
        }
        let Some(why) = ended else { return };
        let mut last = Vec::new();
        while let Some(piece) = connection.poll_output(now) {
            last.extend_from_slice(&piece);
        }
        self.actions.push_back(Action::Hangup { link: *link, last: last.into() });
        self.next_id = connection.next_id();
        self.metrics.merge(connection.metrics());
        if why.is_incompatible() {
            self.failures = self.failures.saturating_add(self.failures_before);
        }
        self.failures_before = 0;
        self.failures = self.failures.saturating_add(1);
        let mut delay = self.backoff.delay_after(self.failures);
        if why.is_about_secret() {
            self.secret += 1;
            self.secrets_refused += 1;
            // While the secret is being changed, the next one may fit.
            if !self.secrets_refused.is_multiple_of(self.config.secrets.get().len()) {
                delay = Duration::ZERO;
            }
        }
        self.state = State::Down { retry_at: now + delay, why };
    }
}
