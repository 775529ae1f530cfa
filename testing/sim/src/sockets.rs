//! [`Sockets`]: the part of a machine's kernel: connects the sockets of a process's event loop (`dstore_net::sys::sim`)
//! with streams of the simulated [`Network`].
//!
//! Received data waits in the sockets until the loop's next turn. Written data waits in a socket's small buffer until
//! the network accepts it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::Bytes;
use dstore_net::Address;
use dstore_net::sys::sim::{Peer, SimWorld};

use crate::network::{Arrival, End, Machine, Network, StreamId};
use crate::time::Moment;
use crate::trace::{Digest, Text, Trace};

/// `ECONNREFUSED`
const REFUSED: i32 = 111;
/// `ECONNRESET`
const RESET: i32 = 104;

const NO_QUORUM: &[u8] = b"-NOQUORUM";

/// Size of the buffer of a socket between nodes.
const PEER_ROOM_BYTES: usize = 256 << 10;

/// The local address for clients.
pub fn clients() -> Address {
    Address::Unix(PathBuf::from("clients"))
}

/// The local address for peers.
pub fn peers() -> Address {
    Address::Unix(PathBuf::from("peers"))
}

/// The stream that belongs to a socket.
#[derive(Clone, Copy, Debug)]
struct Joined {
    stream: StreamId,
    end: End,
    is_peer: bool,
    is_finished: bool,
}

/// See the [module](self).
pub struct Sockets {
    world: SimWorld,
    machine: Machine,
    /// Size of the buffer of a client's socket.
    client_room: usize,
    joined: BTreeMap<Peer, Joined>,
    by_stream: BTreeMap<(StreamId, End), Peer>,
    /// Sockets with data that the network could not accept yet.
    waiting: BTreeSet<Peer>,
}

/// The context for passing a machine's output to the network.
pub struct Wire<'a> {
    /// The current time.
    pub now: Moment,
    /// The network.
    pub network: &'a mut Network,
    /// The trace.
    pub trace: &'a mut Trace,
    /// The machine's name in the trace.
    pub name: &'a str,
}

impl Sockets {
    /// Creates it without sockets.
    pub fn new(world: SimWorld, machine: Machine, client_room: usize) -> Sockets {
        let (joined, by_stream) = (BTreeMap::new(), BTreeMap::new());
        world.set_room(PEER_ROOM_BYTES);
        Sockets { world, machine, client_room, joined, by_stream, waiting: BTreeSet::new() }
    }

    /// The other side of the sockets.
    pub fn world(&self) -> &SimWorld {
        &self.world
    }

    /// Handles an event of a stream. False if it is a connection and the process does not listen.
    pub fn arrive(&mut self, (stream, end): (StreamId, End), is_peer: bool, arrival: Arrival) -> bool {
        if arrival == Arrival::Accepted {
            return self.accept(stream, is_peer);
        }
        let Some(peer) = self.by_stream.get(&(stream, end)).copied() else { return true };
        if self.world.closed(peer).is_some() {
            return true;
        }
        match arrival {
            Arrival::Connected => self.world.settle_connect(peer, Ok(())),
            Arrival::Bytes(bytes) => self.world.send(peer, &bytes),
            Arrival::Closed("closed by the peer") => self.world.end(peer),
            Arrival::Closed(_) => {
                if self.world.is_connecting(peer) {
                    self.world.settle_connect(peer, Err(REFUSED));
                } else {
                    self.world.break_off(peer, RESET);
                }
                self.part(peer);
            }
            Arrival::Room | Arrival::Accepted => {}
        }
        true
    }

    fn accept(&mut self, stream: StreamId, is_peer: bool) -> bool {
        let address = if is_peer { peers() } else { clients() };
        if !self.world.listens_at(&address) {
            return false;
        }
        self.world.set_room(if is_peer { PEER_ROOM_BYTES } else { self.client_room });
        let peer = self.world.dial(&address);
        // What the process itself connects to are peers.
        self.world.set_room(PEER_ROOM_BYTES);
        self.join(peer, Joined { stream, end: End::Acceptor, is_peer, is_finished: false });
        true
    }

    fn join(&mut self, peer: Peer, joined: Joined) {
        self.joined.insert(peer, joined);
        self.by_stream.insert((joined.stream, joined.end), peer);
    }

    fn part(&mut self, peer: Peer) {
        if let Some(joined) = self.joined.remove(&peer) {
            self.by_stream.remove(&(joined.stream, joined.end));
        }
    }

    /// Passes the process's socket operations to the network.
    pub fn carry(&mut self, wire: &mut Wire<'_>) {
        let mut peers = self.world.take_used();
        // Space may have become available while the process was stopped.
        peers.append(&mut self.waiting);
        for peer in peers {
            if self.joined.contains_key(&peer) {
                self.carry_one(peer, wire);
            } else if self.world.closed(peer).is_none() && self.world.is_connecting(peer) {
                self.dial(peer, wire);
            }
        }
    }

    /// The network has space again for one end of a stream.
    pub fn carry_on(&mut self, at: (StreamId, End), wire: &mut Wire<'_>) {
        if let Some(peer) = self.by_stream.get(&at).copied() {
            self.carry_one(peer, wire);
        }
    }

    fn dial(&mut self, peer: Peer, wire: &mut Wire<'_>) {
        let address = self.world.address(peer).to_string();
        let address = address.strip_prefix("unix:").unwrap_or(&address);
        let stream = wire.network.dial_address(wire.now, self.machine, address);
        wire.trace.note(wire.now, format_args!("{} connects to {address}, stream {}", wire.name, stream.0));
        self.join(peer, Joined { stream, end: End::Dialer, is_peer: true, is_finished: false });
    }

    fn carry_one(&mut self, peer: Peer, wire: &mut Wire<'_>) {
        let Some(joined) = self.joined.get_mut(&peer) else { return };
        let Joined { stream, end, is_peer, .. } = *joined;
        let closed = self.world.closed(peer);
        // A kernel sends a reset if a process closes a socket with unread data.
        if closed == Some(true) || closed == Some(false) && self.world.unread(peer) > 0 {
            wire.trace.note(wire.now, format_args!("{} resets stream {}", wire.name, stream.0));
            wire.network.abort(wire.now, stream, end);
            return self.part(peer);
        }
        while self.world.unsent(peer) > 0 {
            let is_paused = wire.network.paused_until.get(&stream).is_some_and(|until| wire.now < *until);
            if is_paused || !wire.network.has_room(stream, end) {
                self.waiting.insert(peer);
                return;
            }
            let bytes = Bytes::from(self.world.take_sent(peer));
            if is_peer {
                wire.trace
                    .note(wire.now, format_args!("{} sends on stream {}: {}", wire.name, stream.0, Digest(&bytes)));
            } else {
                wire.trace.note(wire.now, format_args!("{} replies: {}", wire.name, Text(&bytes)));
                if bytes.contains(&b'Q') && bytes.windows(NO_QUORUM.len()).any(|word| word == NO_QUORUM) {
                    wire.network.refusing.insert(stream);
                }
            }
            wire.network.send(wire.now, stream, end, bytes);
        }
        if closed.is_some() {
            wire.network.close(wire.now, stream, end);
            self.part(peer);
        } else if self.world.sees_end(peer) && !std::mem::replace(&mut joined.is_finished, true) {
            wire.network.finish(wire.now, stream, end);
        }
    }
}
