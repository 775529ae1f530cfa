//! The listeners for clients and peers, and the limits of their connections.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dstore_net::{Address, ConnectionConfig, EventLoop, ListenOptions, ListenerConfig, LoopConfig, TlsServer};

use super::Driver;
use crate::door::Door;
use crate::platform::Platform;
use crate::ports;

/// A client is disconnected at this many maximum-size replies of unsent output. Replies already in progress when the
/// high-water mark is passed must still fit, with the overhead of their encoding.
const OUTPUT_REPLIES: usize = 2;

/// Maximum connections per peer: one per lane and direction, and a replacement for each. The peer opens half of them,
/// this node the other half.
const CONNECTIONS_PER_PEER: usize = 8;

/// Connections accepted per listener and turn.
const ACCEPTS_PER_TURN: usize = 32;

/// Connections that are being closed: clients rejected for lack of a place, and clients evicted in this turn.
const LEAVING: usize = 16 + ACCEPTS_PER_TURN;

/// The kernel probes a client after this long without a byte from it: as Redis's `tcp-keepalive`.
pub const KEEPALIVE: Duration = Duration::from_secs(300);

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
/// A node can have several such listeners, which share the places for clients. The first one is the node's address for clients.
///
/// # Errors
///
/// The address cannot be listened on.
pub fn listen_for_clients<P: Platform>(
    event_loop: &mut EventLoop<Driver<P>>,
    address: &Address,
    door: &Door,
    tls: Option<TlsServer>,
) -> std::io::Result<Option<SocketAddr>> {
    let reply_bytes_max = dstore_kv::Limits::default().reply_bytes_max;
    let first = event_loop.app().clients_listener;
    let listener = ListenerConfig {
        connection: ConnectionConfig {
            input_bytes_max: door.request_bytes_max,
            output_high_bytes: door.output_high_bytes,
            output_low_bytes: door.output_high_bytes / 2,
            output_bytes_max: door.output_high_bytes + OUTPUT_REPLIES * reply_bytes_max,
            ..ConnectionConfig::default()
        },
        options: ListenOptions { keepalive: Some(KEEPALIVE), ..ListenOptions::default() },
        connections_max: door.clients_max,
        shares_places_with: first,
        refusal: Some(Bytes::from_static(b"-ERR max number of clients reached\r\n")),
        tls: tls.map(|tls| tls.with_answer_to_plaintext(ports::SPEAK_TLS)),
    };
    let accept = move |driver: &mut Driver<P>, peer: &Address| driver.accept(peer.to_string());
    let id = event_loop.net().listen(address, listener, accept)?;
    let local = event_loop.net().listener_address(id).and_then(Address::tcp);
    let driver = event_loop.app();
    driver.clients_listener.get_or_insert(id);
    if let Some(local) = local.filter(|_| first.is_none()) {
        driver.set_local_address(local);
    }
    Ok(local)
}
