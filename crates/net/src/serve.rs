//! Serving a connection: all work that it has after an event, or because it was postponed.

use crate::driver::Driver;
use crate::ids::ConnectionId;
use crate::net::{Application, Notice};
use crate::sys::Readiness;
use crate::transfer::Read;

impl<A: Application> Driver<A> {
    /// Handles a poller event for a connection. Does nothing if the connection is gone.
    pub(crate) fn on_readiness(&mut self, id: ConnectionId, event: Readiness) {
        self.note_readiness(id, event);
        let mut budget = self.net.read_budget();
        self.take_ahead(id, &mut budget);
        self.serve_within(id, budget);
    }

    /// Serves an established connection as if its socket were ready. If it is not, that costs a system call or two.
    pub(crate) fn try_socket(&mut self, id: ConnectionId) {
        let Some(connection) = self.net.connection_mut(id) else { return };
        connection.readable |= !connection.input_ended;
        self.on_writable(id);
        self.serve(id);
    }

    fn note_readiness(&mut self, id: ConnectionId, event: Readiness) {
        let Some(connection) = self.net.connection_mut(id) else { return };
        if connection.connecting.is_some() {
            // An error or hang-up counts as writable: SO_ERROR tells which it is.
            if event.writable || event.error || event.read_closed {
                connection.readable |= event.readable;
                connection.end_announced |= event.read_closed;
                self.finish_connect(id);
            }
        } else {
            let hears = connection.may_read() && !connection.input_ended;
            connection.readable |= !connection.input_ended && (event.readable || event.read_closed || event.error);
            connection.end_announced |= event.read_closed || event.error;
            if event.error && !hears {
                // The connection is not read from, so the error would not be noticed otherwise.
                if let Some(error) = connection.socket.and_then(|socket| self.net.poller.take_error(socket)) {
                    self.net.doom(id, error.into());
                    return;
                }
            }
            if event.writable {
                self.on_writable(id);
            }
        }
    }

    /// Handles a writable socket. If the socket had refused bytes before, this shows that the peer is reading.
    fn on_writable(&mut self, id: ConnectionId) {
        let now = self.net.now;
        let Some(connection) = self.net.connection_mut(id) else { return };
        let refused = !std::mem::replace(&mut connection.writable, true);
        let before = connection.unsent();
        if before > 0 {
            self.flush(id);
        }
        if let Some(connection) = self.net.connection_mut(id)
            && refused
            && connection.unsent() < before
        {
            connection.last_heard = now;
            connection.buffers_input = false;
        }
    }

    /// Does all work that a connection has: finishes a connect, processes buffered input, reads more, reports the end of input, and flushes.
    pub(crate) fn serve(&mut self, id: ConnectionId) {
        self.serve_within(id, self.net.read_budget());
    }

    fn serve_within(&mut self, id: ConnectionId, mut budget: usize) {
        let Some(connection) = self.net.connection(id) else { return };
        if connection.connecting.as_ref().is_some_and(|connecting| connecting.immediate) {
            self.finish_connect(id);
        } else if connection.lingering {
            return self.linger(id);
        } else if connection.unopened {
            self.net.connections[id.index as usize].unopened = false;
            self.established(id);
        }
        self.process_buffered(id);
        while let Some(connection) = self.net.connection(id) {
            if !connection.readable || !(connection.may_process() || connection.may_buffer()) {
                break;
            }
            if budget == 0 {
                self.net.schedule(id);
                break;
            }
            match self.read(id, &mut budget) {
                Read::More => {}
                Read::Drained => break,
            }
        }
        self.tell_input_ended(id);
        // Output is normally sent at the end of the turn, in one call, but above the high-water mark it is sent now.
        if self.net.connection(id).is_some_and(|c| c.output.len() > c.config.output_high_bytes) {
            self.flush(id);
        }
        // Output above the mark stopped the processing, and the socket then accepted it: continue in the next turn.
        if let Some(connection) = self.net.connection(id) {
            let has_work = connection.has_work() || connection.readable || self.owes_input_end(id);
            if connection.may_process() && has_work {
                self.net.schedule(id);
            }
        }
    }

    fn owes_input_end(&self, id: ConnectionId) -> bool {
        self.net.connection(id).is_some_and(|c| c.input_ended && !c.input_ended_told)
    }

    /// Tells the protocol that the peer's stream has ended: once if it is paused, and once after all complete messages.
    fn tell_input_ended(&mut self, id: ConnectionId) {
        let Some(connection) = self.net.connection_mut(id) else { return };
        if connection.pause_hides_end() {
            connection.end_announced_told = true;
            return self.notify(id, Notice::EndAnnounced);
        }
        let due = connection.input_ended && !connection.input_ended_told && connection.may_process();
        if due && !connection.has_work() {
            connection.input_ended_told = true;
            self.notify(id, Notice::InputClosed);
        }
    }

    fn read(&mut self, id: ConnectionId, budget: &mut usize) -> Read {
        let Some(connection) = self.net.connection_mut(id) else { return Read::Drained };
        let Some(socket) = connection.socket else { return Read::Drained };
        if connection.tls.is_some() {
            self.read_sealed(id, socket, budget)
        } else if connection.input.len() == 0 {
            self.read_to_scratch(id, socket, budget)
        } else {
            self.read_behind(id, socket, budget)
        }
    }
}
