//! The transports of an [`Rpc`]: listening, dialing, handing output to sockets, and hanging up; and the timer for what has no socket.

use std::time::Duration;

use bytes::Bytes;
use dstore_net::{Address, ConnectionConfig, ConnectionId, ConnectionState, ListenerConfig, ListenerId, Net};

use super::host::{Host, RpcTimer};
use super::rpc::Rpc;
use super::slot::{Slot, Socket};
use crate::connection::{Connection, LinkId};

/// Maximum bytes handed to a socket ahead of what it has sent: enough to keep every write full, and little enough that
/// urgent frames do not wait behind megabytes.
pub const OUTPUT_AHEAD_BYTES: usize = 256 << 10;

/// Listens for peers on `address`, for at most `connections_max` connections. When the limit is reached, connections
/// that have not finished their handshake are closed to make room for new ones.
pub fn listen<A: Host>(net: &mut Net<A>, address: &Address, connections_max: usize) -> std::io::Result<ListenerId> {
    let config = ListenerConfig { connection: connection_config(), connections_max, ..ListenerConfig::default() };
    net.listen(address, config, |_, _| Some(Socket::accepted()))
}

/// Connection settings that the [driver](super) relies on, for a loop that adopts sockets itself.
pub fn connection_config() -> ConnectionConfig {
    ConnectionConfig {
        // The protocol limits its own output, so the framework's limits are off: see the documentation of `driver`.
        output_high_bytes: usize::MAX,
        output_low_bytes: usize::MAX,
        output_bytes_max: usize::MAX,
        // Time to send the last bytes of a closed connection, to a peer that may be gone.
        close_timeout: Duration::from_secs(1),
        is_urgent: true,
        ..ConnectionConfig::default()
    }
}

impl<A: Host> Rpc<A> {
    /// Hands output to the socket as far as it can send it, and arms the socket's deadline.
    pub(super) fn pump(&mut self, net: &mut Net<A>, key: u64) {
        let Some(slot) = self.slots.get_mut(&key) else { return };
        let Some((link, socket)) = slot.socket else {
            self.blocked.remove(&key);
            return;
        };
        let now = net.now();
        let mut pulled = false;
        while net.output_len(socket) < OUTPUT_AHEAD_BYTES
            && let Some(piece) = slot.poll_output(now, link)
        {
            net.write_bytes(socket, piece);
            pulled = true;
        }
        let more = slot.connection().is_some_and(Connection::has_output);
        if more {
            self.blocked.insert(key);
        } else {
            self.blocked.remove(&key);
        }
        // The output taken in this turn is offered to the socket at the end of the turn at the latest. If the socket
        // accepts all of it, no event reports that, so look again in the next turn, at once. If the socket has refused
        // some by then, it becomes writable later, which runs a turn, and the end of that turn pumps the blocked slots.
        if pulled {
            slot.pulled_in = self.turn;
        }
        let wanted = if more && slot.pulled_in == self.turn { Some(now) } else { slot.poll_timeout() };
        if let Some(wanted) = wanted.filter(|wanted| slot.armed.is_none_or(|armed| armed > *wanted)) {
            slot.armed = Some(wanted);
            net.set_deadline(socket, Some(wanted));
        }
    }

    /// Whether something waits for the end of a turn.
    fn is_pending(&self) -> bool {
        !self.touched.is_empty() || !self.failed.is_empty() || !self.tasks.is_idle() || !self.commands.is_empty()
    }

    /// Arms the single timer for whatever has no socket: channels that wait to reconnect, and sleeping futures. When
    /// called after this turn's end has already run, the timer also covers the work that waits for the end of a turn.
    pub(super) fn arm_timer(&mut self, net: &mut Net<A>) {
        let pending = self.is_pending();
        if !std::mem::take(&mut self.timer_stale) && !pending {
            return;
        }
        let waiting = self.slots.values_mut().filter(|slot| slot.socket.is_none()).filter_map(Slot::poll_timeout).min();
        let sleeping = self.sleeps.keys().next().map(|(until, _)| *until);
        let next = [waiting, sleeping, pending.then(|| net.now())].into_iter().flatten().min();
        match (self.timer, next) {
            (Some((_, armed)), Some(next)) if armed == next => {}
            (Some((timer, _)), Some(next)) if net.update_timer(timer, next) => self.timer = Some((timer, next)),
            (_, Some(next)) => self.timer = Some((net.insert_timer(next, RpcTimer.into()), next)),
            (Some((timer, _)), None) => {
                net.remove_timer(timer);
                self.timer = None;
            }
            (None, None) => {}
        }
    }

    pub(super) fn dial(&mut self, net: &mut Net<A>, key: u64, link: LinkId) {
        let Some(slot) = self.slots.get_mut(&key) else { return };
        let target = slot.node.and_then(|node| self.peers.get(&node)).map(|named| named.target.clone());
        let Some(target) = target.filter(|_| !net.is_stopping()) else {
            let now = net.now();
            return self.handle_lost(now, link, "there is no way to the peer any more");
        };
        let config = ConnectionConfig { connect_timeout: self.config.timeouts.handshake, ..connection_config() };
        slot.socket = Some((link, net.connect(target, config, Socket::dialed(link))));
        slot.armed = None;
    }

    pub(super) fn hang_up(&mut self, net: &mut Net<A>, key: u64, link: LinkId, last: Bytes) {
        self.timer_stale = true;
        let Some(slot) = self.slots.get_mut(&key) else { return };
        let Some((_, socket)) = slot.socket.take_if(|(current, _)| *current == link) else { return };
        slot.armed = None;
        hang_up(net, socket, last);
    }

    /// Removes an accepted connection that has ended: sends its last bytes and keeps its counters.
    pub(super) fn bury(&mut self, net: &mut Net<A>, key: u64) {
        let Some(mut slot) = self.slots.remove(&key) else { return };
        self.blocked.remove(&key);
        self.ended.merge(&slot.metrics());
        if let Some((link, socket)) = slot.socket {
            let mut last = Vec::new();
            while let Some(piece) = slot.poll_output(net.now(), link) {
                last.extend_from_slice(&piece);
            }
            hang_up(net, socket, last.into());
        }
    }
}

/// Closes a socket after sending some last bytes. A socket that is not yet connected is closed at once.
fn hang_up<A: Host>(net: &mut Net<A>, socket: ConnectionId, last: Bytes) {
    if net.state(socket) == ConnectionState::Connecting {
        net.abort(socket);
    } else {
        net.set_deadline(socket, None);
        net.write_bytes(socket, last);
        net.close(socket);
    }
}
