//! The operations of [`Net`] on connections.
//!
//! They only change the loop's state; no callback runs inside them. The driver ([`crate::driver`]) carries out the consequences.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::config::ConnectionConfig;
use crate::connection::{Connection, ConnectionState, WriteHalf};
use crate::error::CloseReason;
use crate::ids::ConnectionId;
use crate::net::{Application, Handler, Net, TimerEvent};
use crate::output::Output;
use crate::sys::Address;

impl<A: Application> Net<A> {
    pub(crate) fn insert_connection(
        &mut self,
        peer: Address,
        handler: Box<dyn Handler<A>>,
        config: Rc<ConnectionConfig>,
    ) -> ConnectionId {
        let generation = self.next_generation();
        let index = self.connections.insert(Connection::new(generation, peer, handler, config, self.now));
        ConnectionId { index: u32::try_from(index).expect("fewer than 2^32 connections"), generation }
    }

    /// State of a connection; [`ConnectionState::Closed`] for an invalid id.
    pub fn state(&self, id: ConnectionId) -> ConnectionState {
        self.connection(id).map_or(ConnectionState::Closed, Connection::state)
    }

    /// Address of the peer.
    pub fn peer(&self, id: ConnectionId) -> Option<&Address> {
        self.connection(id).map(|connection| &connection.peer)
    }

    /// The name in the peer's TLS certificate, if the listener [reads names](crate::TlsServer::with_peer_names).
    pub fn peer_name(&self, id: ConnectionId) -> Option<bytes::Bytes> {
        self.connection(id)?.tls.as_ref()?.peer_name()
    }

    /// This machine's address of the connection. `None` if it is not open or not over TCP.
    pub fn local_address(&self, id: ConnectionId) -> Option<SocketAddr> {
        self.poller.local_address(self.connection(id)?.socket?)
    }

    /// Writes a copy of `bytes`, sent at the end of the turn. Returns `false` and does nothing if the connection
    /// accepts no more output (it is closing or closed, or its outgoing half was ended).
    pub fn write(&mut self, id: ConnectionId, bytes: &[u8]) -> bool {
        self.output(id).map(|output| output.put_slice(bytes)).is_some()
    }

    /// As [`Net::write`], but large `bytes` are queued without a copy.
    pub fn write_bytes(&mut self, id: ConnectionId, bytes: Bytes) -> bool {
        self.output(id).map(|output| output.put_bytes(bytes)).is_some()
    }

    /// The output queue of a connection, for encoding into it; `None` when [`Net::write`] would return `false`.
    pub fn output(&mut self, id: ConnectionId) -> Option<&mut Output> {
        let connection = self.connections.get_mut(id.index as usize)?;
        if connection.generation != id.generation || !connection.takes_output() {
            return None;
        }
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(id);
        }
        if connection.output.lacks_buffer() {
            connection.output.lend(self.spare.take());
        }
        Some(&mut connection.output)
    }

    /// Bytes written to a connection that the socket has not accepted yet.
    pub fn output_len(&self, id: ConnectionId) -> usize {
        self.connection(id).map_or(0, |connection| connection.output.len())
    }

    /// For how long a connection's socket has been too full to accept any of its output.
    pub fn output_refused_for(&self, id: ConnectionId) -> Duration {
        let refused = self.connection(id).filter(|connection| !connection.writable && connection.unsent() > 0);
        refused.map_or(Duration::ZERO, |connection| self.now.saturating_duration_since(connection.last_sent))
    }

    /// Memory used by a connection's buffers: unprocessed input and unsent output; and by its TLS session.
    pub fn buffered_bytes(&self, id: ConnectionId) -> usize {
        let held = |connection: &Connection<Box<dyn Handler<A>>>| {
            let session = connection.tls.as_ref().map_or(0, |session| session.memory());
            connection.input.capacity() + connection.output.len() + session
        };
        self.connection(id).map_or(0, held)
    }

    /// Replaces a connection's limits and timeouts, and returns the previous ones.
    pub fn set_config(&mut self, id: ConnectionId, config: Rc<ConnectionConfig>) -> Option<Rc<ConnectionConfig>> {
        self.connection_mut(id).map(|connection| std::mem::replace(&mut connection.config, config))
    }

    /// Closes a connection once its output is sent (and, for an outbound one, once it is established). Nothing more is
    /// read or processed, and no more output is accepted.
    pub fn close(&mut self, id: ConnectionId) {
        let Some(connection) = self.connection_mut(id) else { return };
        let reason = if connection.input_ended_told { CloseReason::PeerClosed } else { CloseReason::Closed };
        self.close_with(id, reason);
    }

    pub(crate) fn close_with(&mut self, id: ConnectionId, reason: CloseReason) {
        let now = self.now;
        let Some(connection) = self.connections.get_mut(id.index as usize) else { return };
        if connection.generation == id.generation && connection.closing.is_none() && connection.doom.is_none() {
            connection.closing = Some(reason);
            let due = now + connection.config.close_timeout;
            self.arm_close(id, due);
            // The driver's flush sees that the connection is closing, and dooms it once its output is empty.
            self.make_dirty(id);
        }
    }

    pub(crate) fn arm_close(&mut self, id: ConnectionId, due: Instant) {
        self.connections[id.index as usize].close_timer = Some(self.timers.insert(due, TimerEvent::Close(id)));
    }

    /// Closes a connection at once. Unsent output is discarded; over TCP the peer sees a reset.
    pub fn abort(&mut self, id: ConnectionId) {
        self.doom(id, CloseReason::Aborted);
    }

    /// Closes the outgoing half of the stream once the output is sent. Reading continues; no more output is accepted.
    pub fn shutdown_write(&mut self, id: ConnectionId) {
        let Some(connection) = self.connection_mut(id) else { return };
        if connection.takes_output() {
            connection.write_half = WriteHalf::Ending;
            self.make_dirty(id);
        }
    }

    /// Stops processing a connection's input and reading more. Buffered input is kept.
    pub fn pause(&mut self, id: ConnectionId) {
        let Some(connection) = self.connection_mut(id) else { return };
        connection.paused = true;
        if connection.pause_hides_end() {
            self.schedule(id);
        }
    }

    /// Ends a [`Net::pause`]. Buffered input is processed in the next turn, which starts at once, without a new
    /// readiness event.
    pub fn resume(&mut self, id: ConnectionId) {
        let now = self.now;
        let Some(connection) = self.connection_mut(id) else { return };
        if std::mem::take(&mut connection.paused) {
            connection.last_heard = now;
            self.schedule(id);
        }
    }

    /// Reads a connection's input without processing it, although the connection is paused or above its high-water mark. This ends when
    /// the peer takes output. It is for a peer that reads only after it has written everything: otherwise both ends would wait for
    /// ever. The connection is closed at [`ConnectionConfig::input_bytes_max`].
    pub fn buffer_input(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connection_mut(id).filter(|connection| !connection.writable) {
            connection.buffers_input = true;
            self.schedule(id);
        }
    }

    /// Begins or ends to read a paused connection's input without processing it. So the end of the peer's stream is
    /// [announced](crate::Protocol::on_end_announced) even behind more input than the sockets hold. The connection is closed at
    /// [`ConnectionConfig::input_bytes_max`].
    pub fn watch_for_end(&mut self, id: ConnectionId, is_on: bool) {
        let Some(connection) = self.connection_mut(id) else { return };
        connection.watches_for_end = is_on;
        if is_on {
            self.schedule(id);
        }
    }

    /// Sets or removes the connection's deadline, for [`Protocol::on_deadline`](crate::Protocol::on_deadline). A connection has only one.
    pub fn set_deadline(&mut self, id: ConnectionId, deadline: Option<Instant>) {
        let Some(connection) = self.connections.get_mut(id.index as usize) else { return };
        if connection.generation != id.generation || connection.doom.is_some() {
            return;
        }
        match (connection.deadline_timer, deadline) {
            (Some(timer), Some(deadline)) => {
                let moved = self.timers.update(timer, deadline);
                assert!(moved, "the deadline timer of {id:?} is armed");
            }
            (Some(timer), None) => {
                self.timers.remove(timer);
                connection.deadline_timer = None;
            }
            (None, Some(deadline)) => {
                connection.deadline_timer = Some(self.timers.insert(deadline, TimerEvent::Deadline(id)));
            }
            (None, None) => {}
        }
    }

    pub(crate) fn may_process(&self, id: ConnectionId) -> bool {
        self.connection(id).is_some_and(Connection::may_process)
    }

    /// Marks a connection for closing; every close goes through here. The first reason counts. The driver buries it.
    pub(crate) fn doom(&mut self, id: ConnectionId, reason: CloseReason) {
        let Some(connection) = self.connection_mut(id) else { return };
        if connection.doom.is_none() {
            let orderly = matches!(
                reason,
                CloseReason::Closed
                    | CloseReason::PeerClosed
                    | CloseReason::Decode(_)
                    | CloseReason::Refused
                    | CloseReason::Tls(_)
            );
            connection.reset = !orderly;
            connection.doom = Some(reason);
            self.doomed.push(id);
        }
    }

    pub(crate) fn schedule(&mut self, id: ConnectionId) {
        let Some(connection) = self.connection_mut(id) else { return };
        if !std::mem::replace(&mut connection.scheduled, true) {
            self.scheduled.push(id);
        }
    }

    pub(crate) fn make_dirty(&mut self, id: ConnectionId) {
        let Some(connection) = self.connection_mut(id) else { return };
        if !std::mem::replace(&mut connection.dirty, true) {
            self.dirty.push(id);
        }
    }

    /// Arms the idle and heartbeat timers of an established connection.
    pub(crate) fn arm_watch(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id.index as usize) else { return };
        if let (None, Some(timeout)) = (connection.idle_timer, connection.config.idle_timeout) {
            let timer = self.timers.insert(connection.last_heard + timeout, TimerEvent::Idle(id));
            connection.idle_timer = Some(timer);
        }
        if let (None, Some(interval)) = (connection.quiet_timer, connection.config.heartbeat) {
            let timer = self.timers.insert(connection.last_sent + interval, TimerEvent::Quiet(id));
            connection.quiet_timer = Some(timer);
        }
    }
}
