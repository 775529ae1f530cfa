//! The listeners of a node, and the way from its sockets to the core: requests of clients, and messages of peers.

use std::convert::Infallible;
use std::net::SocketAddr;

use dstore_net::{Address, CloseReason, Context, Decoded, EventLoop, LoopConfig, Net, Protocol, TlsServer};
use dstore_node::{SNAPSHOT, SNAPSHOT_REST, SessionId};
use dstore_rpc::Code;
use dstore_rpc::driver::{Host, LinkEvent, Rpc, StreamEvent};
use dstore_rpc::service::{Incoming, Origin};

use super::Driver;
use super::delegated::Stub;
use crate::clients::{RedisConnection, Request, address_of, lift_limits};
use crate::peers::takes_us_for_a_copy;
use crate::platform::Platform;
use crate::ports;
use crate::snapshots::{Offer, refusal};

/// Maximum connections per peer: one per lane and direction, and a replacement for each. The peer opens half of them,
/// this node the other half.
const CONNECTIONS_PER_PEER: usize = 8;

/// Connections accepted per listener and turn.
pub(super) const ACCEPTS_PER_TURN: usize = 32;

/// Connections that are being closed: clients rejected for lack of a place, and clients evicted in this turn.
const LEAVING: usize = 16 + ACCEPTS_PER_TURN;

/// Peers with reserved connections: twice the number that can found a cluster, since it may grow while nodes run.
const PEERS: usize = 18;

/// Connections of the loop that are not for clients, or are being closed.
pub const PLACES_BESIDE_CLIENTS: usize = PEERS * CONNECTIONS_PER_PEER + LEAVING;

/// The configuration of a loop with capacity for all clients and peers.
pub fn loop_config(clients_max: usize) -> LoopConfig {
    let connections_max = clients_max + PLACES_BESIDE_CLIENTS;
    LoopConfig { connections_max, accepts_per_turn_max: ACCEPTS_PER_TURN, ..LoopConfig::default() }
}

/// Listens for peers.
///
/// # Errors
///
/// The address cannot be listened on.
pub fn listen_for_peers<P: Platform>(event_loop: &mut EventLoop<Driver<P>>, address: &Address) -> std::io::Result<()> {
    dstore_rpc::driver::listen(event_loop.net(), address, PEERS * CONNECTIONS_PER_PEER / 2).map(drop)
}

/// Listens for clients, with TLS if `tls` is given. Returns the local address if it is a TCP port.
///
/// A node can have several such listeners, which share the places for clients, and at most one of them is a Unix socket. The first one is the node's address for clients.
///
/// # Errors
///
/// The address cannot be listened on.
pub fn listen_for_clients<P: Platform>(
    event_loop: &mut EventLoop<Driver<P>>,
    address: &Address,
    tls: Option<TlsServer>,
) -> std::io::Result<Option<SocketAddr>> {
    let config = event_loop.app().clients.listener_config(tls);
    let id = if event_loop.app().io.are_used() {
        let tls = config.tls.clone();
        event_loop.net().listen_to_delegate(address, config, move |driver, _| {
            driver.accepts_clients().then(|| Stub::new(tls.clone()))
        })?
    } else {
        event_loop.net().listen(address, config, |driver, peer| {
            driver.accepts_clients().then(|| RedisConnection::new(&driver.clients, peer.to_string()))
        })?
    };
    let local = event_loop.net().listener_address(id).and_then(Address::tcp);
    let driver = event_loop.app();
    let is_first = driver.clients.add_listener(id, address);
    match (local, address) {
        (Some(local), _) if is_first => {
            driver.peers.rpc().set_answer_to_others(ports::clients_belong_to(local.port()));
            driver.node.set_client_address(local);
        }
        (None, Address::Unix(path)) if is_first => driver.node.set_client_socket(&path.to_string_lossy()),
        _ => {}
    }
    Ok(local)
}

impl<P: Platform> Driver<P> {
    /// Carries out [`Output::BufferInput`](dstore_node::Output::BufferInput).
    pub(super) fn buffer_input(&mut self, net: &mut Net<Self>, session: SessionId, is_on: bool) {
        if self.io.are_used() {
            self.io.watch_for_end(session, is_on);
        } else if let Some(id) = self.clients.connection(session) {
            net.watch_for_end(id, is_on);
        }
    }

    /// A node that stops accepts clients for as long as other nodes may name it as the primary.
    fn accepts_clients(&self) -> bool {
        !self.shutdown.has_begun() || self.node.is_handing_over_clients()
    }
}

impl<P: Platform> Protocol<Driver<P>> for RedisConnection {
    type Message<'a> = Request;
    type Error = Infallible;

    fn on_open(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let session = driver.node.connect(driver.platform.now(), address_of(&driver.clients, cx));
        if let Some(name) = cx.net.peer_name(cx.id()) {
            driver.node.present_certificate(driver.platform.now(), session, name);
        }
        self.open(&mut driver.clients, cx, session, driver.node.is_authenticated(session));
    }

    fn decode(&mut self, input: &[u8]) -> Result<Decoded<Request>, Infallible> {
        Ok(self.requests.decode(input))
    }

    fn process(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>, request: Request) {
        let Some(session) = self.session() else { return };
        driver.clients.traffic.input_bytes += self.requests.take_decoded_bytes();
        // All requests from one read share one sample of the clock.
        let now = match driver.turn.read_time {
            Some((read_at, now)) if read_at == cx.now() => now,
            _ => driver.turn.read_time.insert((cx.now(), driver.platform.now())).1,
        };
        driver.handle_request(cx.net, now, session, request);
        if self.is_restricted()
            && driver.node.is_authenticated(session)
            && let Some(limits) = self.admit()
        {
            lift_limits(cx.net, cx.id(), limits);
        }
        if driver.node.throttles(session) {
            driver.clients.throttle(cx.net, cx.id(), session);
        }
    }

    fn on_output_high(&mut self, _: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        self.handle_output_high(cx);
    }

    /// The client has caught up with its replies.
    fn on_output_low(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let Some(session) = self.session() else { return };
        let now = driver.platform.now();
        driver.drive(cx.net, |node| node.go_on(now, session));
        driver.wake(cx.net);
    }

    fn on_deadline(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let is_authenticated = self.session().is_some_and(|session| driver.node.is_authenticated(session));
        if let Some((error, session)) = self.handle_deadline(cx, is_authenticated).zip(self.session()) {
            driver.drive(cx.net, |node| node.refuse(session, error));
            driver.wake(cx.net);
        }
    }

    fn on_end_announced(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let Some(session) = self.session() else { return };
        driver.drive(cx.net, |node| node.announce_end_of_input(session));
    }

    /// A client may close its sending side and still wait for replies.
    fn on_input_closed(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let Some(session) = self.session() else { return cx.close() };
        driver.drive(cx.net, |node| node.end_of_input(session));
    }

    /// Closes the connection after the last reply that is owed.
    fn on_drain(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let Some(session) = self.session() else { return cx.close() };
        driver.drive(cx.net, |node| node.hang_up(session));
    }

    fn on_close(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>, reason: &CloseReason) {
        self.close(&mut driver.clients, cx, reason);
        let Some(session) = self.session() else { return };
        driver.node.disconnect(session);
    }
}

impl<P: Platform> Host for Driver<P> {
    fn rpc(&mut self) -> &mut Rpc<Self> {
        self.peers.rpc()
    }

    fn on_incoming(&mut self, net: &mut Net<Self>, origin: &Origin, incoming: Incoming) {
        let Some(from) = self.peers.admit(origin, &incoming) else {
            return self.rpc().finish(net.now(), incoming.unknown());
        };
        let incoming = match self.platform.answer(origin, incoming) {
            Ok(outcome) => return self.rpc().finish(net.now(), outcome),
            Err(incoming) => incoming,
        };
        let now = self.platform.now();
        match incoming {
            Incoming::Message { method, body } => {
                self.try_drive(net, |node| node.handle_message(now, from, method, body));
            }
            Incoming::Request { request, method, body } => {
                self.try_drive(net, |node| node.handle_call(now, from, request, method, body));
            }
            Incoming::Stream { stream, method, body } if method == SNAPSHOT.number => {
                let rpc = self.peers.rpc();
                if self.shutdown.has_begun() {
                    return rpc.stream_reset(net.now(), stream, refusal(Code::Unavailable, "the node stops"));
                }
                match self.node.offer_snapshot(from.node, &body) {
                    Ok((range, install)) => {
                        self.snapshots.receive(rpc, net.now(), stream, Offer { from: from.node, range, body }, install);
                        self.advance_snapshots(net);
                    }
                    Err(status) => rpc.stream_reset(net.now(), stream, status),
                }
            }
            Incoming::Stream { stream, method, body } if method == SNAPSHOT_REST.number => {
                self.snapshots.resume(self.peers.rpc(), net.now(), from.node, stream, &body);
            }
            stream @ Incoming::Stream { .. } => self.rpc().finish(net.now(), stream.unknown()),
        }
    }

    /// Only snapshots use streams.
    fn on_stream(&mut self, net: &mut Net<Self>, event: StreamEvent) {
        self.snapshots.handle_stream(self.peers.rpc(), net.now(), event);
        self.advance_snapshots(net);
    }

    fn on_link(&mut self, net: &mut Net<Self>, event: &LinkEvent) {
        if let Some(peer) = takes_us_for_a_copy(event) {
            self.node.handle_refusal(self.platform.now(), peer);
        }
        match self.peers.handle_link(net.now(), event) {
            Ok(None) => return,
            Ok(Some((peer, is_up))) => {
                let now = self.platform.now();
                self.drive(net, |node| node.handle_link(now, peer, is_up));
            }
            Err(fatal) => self.fail(net, fatal),
        }
        self.wake(net);
    }
}
