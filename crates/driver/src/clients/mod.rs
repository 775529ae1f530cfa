//! [`Clients`]: all client connections, with their limits, backpressure and memory budget.
//!
//! This module knows sockets and session ids. It never calls the core, and works on the loop of any application.

mod budget;
mod codec;
mod connection;

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_net::{
    Address, Application, ConnectionConfig, ConnectionId, ListenOptions, ListenerConfig, ListenerId, Net, Protocol,
    TlsServer,
};
use dstore_node::{Node, ReplyBudget, SessionId, Traffic};
use dstore_resp::{LINE_BYTES_MAX, ProtocolVersion, Reply};
use dstore_storage::Engine;

use self::budget::Budget;
pub(crate) use self::budget::{Census, STEP, STUCK_AFTER, Share};
use self::codec::BadRequest;
pub(crate) use self::codec::{Request, Requests, write_reply};
pub(crate) use self::connection::{
    AUTHENTICATE_WITHIN, RedisConnection, address_of, lift_limits, log_close, too_late, watch_reader,
};
use crate::ports;

/// A client is disconnected at this many maximum-size replies of unsent output. Replies already in progress when the
/// high-water mark is passed must still fit, with the overhead of their encoding.
const OUTPUT_REPLIES: usize = 2;

/// The kernel probes a client after this long without a byte from it: as Redis's `tcp-keepalive`.
pub const KEEPALIVE: Duration = Duration::from_secs(300);

/// Minimum time between log lines about failed handshakes, and about closed clients. Anyone who can connect can cause them.
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// Limits for clients.
#[derive(Clone, Copy, Debug)]
pub struct ClientLimits {
    /// Maximum number of clients.
    pub clients_max: usize,
    /// Maximum size of a request.
    pub request_bytes_max: usize,
    /// Maximum size of a value.
    pub value_bytes_max: usize,
    /// Maximum size of a reply.
    pub reply_bytes_max: usize,
    /// A client's requests wait while it has more unsent output than this.
    pub output_high_bytes: usize,
    /// Maximum memory of all clients together.
    pub clients_bytes_max: usize,
    /// Size of the cache of records while clients use little: clients' memory is taken from it.
    pub cache_bytes: usize,
}

impl ClientLimits {
    /// Those of an authenticated connection.
    pub(crate) fn connection(&self) -> ConnectionConfig {
        ConnectionConfig {
            input_bytes_max: self.request_bytes_max,
            output_high_bytes: self.output_high_bytes,
            output_low_bytes: self.output_high_bytes / 2,
            output_bytes_max: self.output_high_bytes + OUTPUT_REPLIES * self.reply_bytes_max,
            ..ConnectionConfig::default()
        }
    }

    pub(crate) fn requests(&self) -> Requests {
        Requests::new(dstore_resp::Limits {
            bulk_bytes_max: self.value_bytes_max,
            request_bytes_max: self.request_bytes_max,
        })
    }
}

/// Limits of a connection before authentication: a few kilobytes, since anyone can open one. The decoder also has smaller limits then.
pub(crate) fn unauthenticated_limits() -> ConnectionConfig {
    ConnectionConfig {
        // The longest line, and the data that arrives with its end.
        input_bytes_max: LINE_BYTES_MAX + (32 << 10),
        output_high_bytes: 16 << 10,
        output_low_bytes: 4 << 10,
        output_bytes_max: 1 << 20,
        close_timeout: Duration::from_secs(2),
        ..ConnectionConfig::default()
    }
}

/// The clients of a node.
pub(crate) struct Clients {
    limits: ClientLimits,
    unauthenticated: Rc<ConnectionConfig>,
    /// Further listeners share the places of this one.
    first_listener: Option<ListenerId>,
    /// The Unix socket, if the node listens on one. Its clients have no names of their own.
    socket_path: Option<String>,
    /// The port for other nodes.
    peer_port: Option<u16>,
    /// The connection of each session, by session slot. With I/O threads, its stub.
    connections: Vec<Option<ConnectionId>>,
    /// Connections paused because too many writes are in flight.
    throttled: Vec<(ConnectionId, SessionId)>,
    budget: Budget,
    failed_handshakes: LoggedCount,
    /// What the core has not counted yet.
    pub(crate) traffic: Traffic,
}

impl Clients {
    pub(crate) fn new(limits: ClientLimits, peer_port: Option<u16>, replies: ReplyBudget) -> Clients {
        Clients {
            limits,
            unauthenticated: Rc::new(unauthenticated_limits()),
            first_listener: None,
            socket_path: None,
            peer_port,
            connections: Vec::new(),
            throttled: Vec::new(),
            budget: Budget::new(limits.clients_bytes_max, limits.cache_bytes, replies),
            failed_handshakes: LoggedCount::default(),
            traffic: Traffic::default(),
        }
    }

    pub(crate) fn listener_config(&self, tls: Option<TlsServer>) -> ListenerConfig {
        ListenerConfig {
            connection: self.limits.connection(),
            options: ListenOptions { keepalive: Some(KEEPALIVE), ..ListenOptions::default() },
            connections_max: self.limits.clients_max,
            shares_places_with: self.first_listener,
            refusal: Some(Bytes::from_static(b"-ERR max number of clients reached\r\n")),
            tls: tls.map(|tls| tls.with_answer_to_plaintext(ports::SPEAK_TLS)),
        }
    }

    /// Returns whether this is the first listener.
    pub(crate) fn add_listener(&mut self, id: ListenerId, address: &Address) -> bool {
        if let Address::Unix(path) = address {
            self.socket_path = Some(path.display().to_string());
        }
        *self.first_listener.get_or_insert(id) == id
    }

    pub(crate) fn connection(&self, session: SessionId) -> Option<ConnectionId> {
        self.connections.get(session.slot()).copied().flatten()
    }

    pub(crate) fn set_connection(&mut self, session: SessionId, id: Option<ConnectionId>) {
        self.connections.resize(self.connections.len().max(session.slot() + 1), None);
        self.connections[session.slot()] = id;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.connections.iter().all(Option::is_none)
    }

    /// Clients closed for their memory, and failed TLS handshakes, since the start.
    pub(crate) fn failures(&self) -> (u64, u64) {
        (self.budget.closed(), self.failed_handshakes.total)
    }

    pub(crate) fn note_failed_handshake(&mut self, now: Instant, peer: &str, error: &dyn std::fmt::Display) {
        if let Some(failed) = self.failed_handshakes.add(now) {
            tracing::warn!("refused client {peer}: TLS: {error}; {failed} handshakes have failed since the start");
        }
    }

    pub(crate) fn limits(&self) -> ClientLimits {
        self.limits
    }

    pub(crate) fn error_for(&self, request: BadRequest) -> Reply {
        match request {
            BadRequest::Malformed(error) => error.reply(),
            BadRequest::WrongPort => Reply::error(ports::nodes_belong_to(self.peer_port)),
        }
    }

    /// Encodes a reply. True if the client has so much unsent output that its requests must wait.
    #[inline]
    pub(crate) fn reply(
        &mut self,
        net: &mut Net<impl Application>,
        to: SessionId,
        reply: &Reply,
        version: ProtocolVersion,
    ) -> bool {
        let Some(id) = self.connection(to) else { return false };
        write_reply(net, id, (reply, version), &mut self.traffic.output_bytes) > self.limits.output_high_bytes
    }

    /// Reads a client's requests again. One that was waiting may have authenticated it.
    pub(crate) fn resume<A: Application>(&self, net: &mut Net<A>, session: SessionId, is_authenticated: bool)
    where
        RedisConnection: Protocol<A>,
    {
        let Some(id) = self.connection(session) else { return };
        if is_authenticated && let Some(limits) = net.protocol_mut(id).and_then(RedisConnection::admit) {
            lift_limits(net, id, limits);
        }
        net.resume(id);
    }

    /// Pauses a client because too many writes are in flight.
    pub(crate) fn throttle(&mut self, net: &mut Net<impl Application>, id: ConnectionId, session: SessionId) {
        net.pause(id);
        self.throttled.push((id, session));
    }

    pub(crate) fn has_throttled(&self) -> bool {
        !self.throttled.is_empty()
    }

    /// Resumes the clients that `node` no longer throttles, except those that it has paused too.
    pub(crate) fn unthrottle(&mut self, net: &mut Net<impl Application>, node: &Node<impl Engine>) {
        let released = self.throttled.extract_if(.., |(_, session)| !node.throttles(*session));
        released.filter(|(_, session)| !node.is_paused(*session)).for_each(|(id, _)| net.resume(id));
    }

    /// Whether the memory of clients must be counted. Called after each turn with the number of its requests.
    pub(crate) fn is_census_due(&mut self, now: Instant, gathered_bytes: u64, requests: usize) -> bool {
        self.budget.is_due(now, gathered_bytes, requests)
    }

    /// Counts the clients that the loop serves itself. `in_core` gives a session's bytes in the core, and whether it is evicted last.
    pub(crate) fn census<A: Application>(
        &self,
        net: &mut Net<A>,
        in_core: impl Fn(SessionId) -> (usize, bool),
    ) -> Census
    where
        RedisConnection: Protocol<A>,
    {
        let share = |&id| {
            let connection = net.protocol_mut::<RedisConnection>(id)?;
            let (session, held_bytes) = (connection.session()?, connection.requests.held_bytes());
            Some(Share::of_socket((), net, id, held_bytes).with_session(id, in_core(session)))
        };
        Census {
            shares: self.connections.iter().flatten().filter_map(share).collect(),
            gathered_bytes: net.gathered_bytes(),
        }
    }

    /// Closes clients if all together exceed the [`Budget`]. Returns the new size of the record cache if it changes.
    pub(crate) fn enforce_budget(&mut self, net: &mut Net<impl Application>, census: Census) -> Option<usize> {
        let Census { shares, gathered_bytes } = census;
        let mut used = shares.iter().map(|share| share.bytes).sum();
        for share in self.budget.surplus(net.now(), shares, used) {
            let peer = net.peer(share.id).map(ToString::to_string).unwrap_or_default();
            self.budget.note_closed(net.now(), &share, &peer, used);
            net.abort(share.id);
            used -= share.bytes;
        }
        self.budget.counted(gathered_bytes, used)
    }
}

/// Counts events of which at most one in [`LINE_INTERVAL`] is logged.
#[derive(Debug, Default)]
struct LoggedCount {
    total: u64,
    last_line: Option<Instant>,
}

impl LoggedCount {
    /// Counts an event. Returns the total if this one is to be logged.
    fn add(&mut self, now: Instant) -> Option<u64> {
        self.total += 1;
        self.last_line.is_none_or(|last| now - last >= LINE_INTERVAL).then(|| {
            self.last_line = Some(now);
            self.total
        })
    }
}
