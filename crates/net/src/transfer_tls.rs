//! Data transfer on connections with TLS: what [`crate::transfer`] does with plain ones.
//!
//! Time and memory are bounded as for plain input. Work that costs more than copying bytes is counted as the bytes that would take as
//! long, so a turn also ends after many handshakes or tiny records.

use std::io;

use crate::driver::Driver;
use crate::error::CloseReason;
use crate::ids::ConnectionId;
use crate::net::{Application, Net, TimerEvent};
use crate::sys::SocketKey;
use crate::tls::{Buffers, Phase, RECORD_BYTES_MAX, TlsError, TlsServer};
use crate::transfer::{Read, SEND_BYTES_MAX};

/// Maximum plaintext encrypted at a time: whole records that fit into a lent buffer.
const SEAL_BYTES_MAX: usize = 3 * RECORD_BYTES_MAX;
/// Maximum size of all incomplete handshake messages of a loop. Usually a handshake message arrives whole and takes none of it.
const UNOPENED_BYTES_MAX: usize = 16 << 20;
/// The cost of a record, in bytes of plain input.
const RECORD_COST: usize = 256;
/// The cost of answering a handshake message: up to a millisecond, for a signature with an RSA key.
const HANDSHAKE_COST: usize = 1 << 20;

impl<A: Application> Net<A> {
    /// Starts TLS on an accepted connection.
    pub(crate) fn begin_handshake(&mut self, id: ConnectionId, server: &TlsServer) {
        let connection = &mut self.connections[id.index as usize];
        match server.begin() {
            Ok(mut session) => {
                let deadline = self.now + connection.config.connect_timeout;
                session.timer = Some(self.timers.insert(deadline, TimerEvent::Handshake(id)));
                connection.tls = Some(Box::new(session));
            }
            Err(error) => self.doom(id, CloseReason::Tls(error.into())),
        }
    }

    /// Counts the incomplete message of an unfinished handshake. Returns `false` if there is no room for it.
    fn count_unopened(&mut self, id: ConnectionId) -> bool {
        let Some(session) = self.connections.get_mut(id.index as usize).and_then(|c| c.tls.as_mut()) else {
            return true;
        };
        let held = if session.phase() == Phase::Handshake { session.held_len() } else { 0 };
        self.unopened_bytes = self.unopened_bytes + held - std::mem::replace(&mut session.counted, held);
        held == 0 || self.unopened_bytes <= UNOPENED_BYTES_MAX
    }
}

impl<A: Application> Driver<A> {
    /// Ends a handshake that takes too long.
    pub(crate) fn handshake_due(&mut self, id: ConnectionId) {
        if let Some(session) = self.net.connection_mut(id).and_then(|connection| connection.tls.as_mut()) {
            session.timer = None;
            self.net.doom(id, CloseReason::Tls(TlsError::Late));
        }
    }

    /// Reads and decrypts, and processes the plaintext like plain input.
    pub(crate) fn read_sealed(&mut self, id: ConnectionId, socket: SocketKey, budget: &mut usize) -> Read {
        let mut buffers = std::mem::take(&mut self.net.tls_buffers);
        let read = self.read_into(&mut buffers, id, socket, budget);
        self.net.tls_buffers = buffers;
        read
    }

    fn read_into(&mut self, buffers: &mut Buffers, id: ConnectionId, socket: SocketKey, budget: &mut usize) -> Read {
        let Some(connection) = self.net.connection_mut(id) else { return Read::Drained };
        let limit = connection.config.input_bytes_max;
        let Some(session) = connection.tls.as_mut() else { return Read::Drained };
        if connection.input.len() >= limit {
            self.net.doom(id, CloseReason::InputTooLarge(limit));
            return Read::Drained;
        }
        let held = session.put_held(&mut buffers.received);
        let room = (buffers.received.len() - held).min(*budget);
        let result = self.net.poller.read(socket, &mut buffers.received[held..held + room]);
        let Some(count) = self.account_read(id, result, room, budget) else {
            self.end_handshake_early(id);
            return Read::Drained;
        };
        let Some(session) = self.net.connection_mut(id).and_then(|c| c.tls.as_mut()) else { return Read::Drained };
        let phase = session.phase();
        let result = session.open(&mut buffers.received[..held + count], &mut buffers.plain);
        let answers = !session.unsent().is_empty();
        let is_open = session.phase() == Phase::Open;
        let cost = if answers && phase == Phase::Handshake { HANDSHAKE_COST } else { 0 };
        if answers {
            self.net.make_dirty(id);
        }
        let has_room = self.net.count_unopened(id);
        let opened = match result {
            Ok(opened) if has_room => opened,
            Ok(_) => return self.fail(id, TlsError::TooLarge),
            Err(error) => return self.fail(id, error),
        };
        let cost = cost + opened.records * RECORD_COST;
        *budget = budget.saturating_sub(cost);
        self.net.turn_bytes += cost;
        if phase == Phase::Handshake && is_open {
            self.handshake_done(id);
        }
        if !buffers.plain.is_empty() {
            self.take_input(id, &buffers.plain);
        }
        if opened.ended
            && let Some(connection) = self.net.connection_mut(id)
        {
            (connection.readable, connection.input_ended) = (false, true);
        }
        Read::More
    }

    fn handshake_done(&mut self, id: ConnectionId) {
        let Some(session) = self.net.connection_mut(id).and_then(|connection| connection.tls.as_mut()) else { return };
        if let Some(timer) = session.timer.take() {
            self.net.timers.remove(timer);
        }
        self.established(id);
    }

    /// Closes the connection after the alert for the peer was sent.
    fn fail(&mut self, id: ConnectionId, error: TlsError) -> Read {
        if let Some(connection) = self.net.connection_mut(id) {
            connection.output.clear();
            if let Some(session) = &mut connection.tls {
                session.give_up();
            }
        }
        self.net.count_unopened(id);
        self.net.close_with(id, CloseReason::Tls(error));
        Read::Drained
    }

    /// Handles the end of the peer's stream during the handshake. A peer that has sent nothing only looked whether the port is open.
    fn end_handshake_early(&mut self, id: ConnectionId) {
        let Some(connection) = self.net.connection_mut(id).filter(|connection| connection.input_ended) else { return };
        let Some(session) = connection.tls.as_ref().filter(|session| session.phase() == Phase::Handshake) else {
            return;
        };
        let reason = if session.has_begun() { CloseReason::Tls(TlsError::Abandoned) } else { CloseReason::PeerClosed };
        self.net.doom(id, reason);
    }

    /// Encrypts and writes until the output is empty, the socket refuses more, or the limit per flush is reached.
    pub(crate) fn send_sealed(&mut self, id: ConnectionId, socket: SocketKey) -> io::Result<()> {
        let Net { connections, poller, spare, tls_buffers, now, .. } = &mut self.net;
        let connection = &mut connections[id.index as usize];
        let Some(session) = connection.tls.as_mut() else { return Ok(()) };
        if connection.closing.is_some() && session.phase() != Phase::Open {
            // Written before the handshake, which is given up.
            connection.output.clear();
        }
        let mut budget = SEND_BYTES_MAX;
        while connection.writable {
            if session.unsent().is_empty() {
                if session.phase() != Phase::Open || connection.output.is_empty() {
                    break;
                }
                if budget == 0 {
                    self.net.make_dirty(id);
                    return Ok(());
                }
                if session.lacks_buffer() {
                    session.lend(spare.take());
                }
                let plain = connection.output.front(&mut tls_buffers.plain, SEAL_BYTES_MAX);
                session.seal(plain).map_err(io::Error::other)?;
            }
            let offered = session.unsent().len();
            match poller.write(socket, session.unsent()) {
                Ok(count) => {
                    connection.output.advance(session.advance(count));
                    budget = budget.saturating_sub(count);
                    connection.last_sent = *now;
                    // By the poller's contract, a short write means that the buffer is full, and free space causes an event.
                    connection.writable = count == offered;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => connection.writable = false,
                Err(error) => return Err(error),
            }
        }
        if let Some(buffer) = session.reclaim() {
            spare.give(buffer);
        }
        if let Some(buffer) = connection.output.reclaim() {
            spare.give(buffer);
        }
        Ok(())
    }

    /// Tells the peer that this side's stream ends. Returns whether that is done; otherwise the socket will report free space.
    pub(crate) fn end_sealed(&mut self, id: ConnectionId) -> io::Result<bool> {
        let Some(connection) = self.net.connection_mut(id) else { return Ok(true) };
        let (Some(session), Some(socket)) = (connection.tls.as_mut(), connection.socket) else { return Ok(true) };
        if session.phase() == Phase::Open {
            session.end().map_err(io::Error::other)?;
            self.send_sealed(id, socket)?;
        }
        Ok(self.net.connection(id).is_none_or(|connection| connection.unsent() == 0))
    }
}
