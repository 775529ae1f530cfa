//! Reads and writes of many connections in one call of the poller.
//!
//! With short messages, entering and leaving the kernel is a large part of what a request costs. So the loop *reads ahead* for the
//! next ready connections, and sends the output of a turn together. Everything else goes one by one ([`crate::transfer`]): long
//! input, output in several pieces, and TLS.
//!
//! Invariant: what was read ahead for an event is taken when that event is served. Until then, nothing else reads the socket.

use crate::ahead::{AHEAD_BYTES_MAX, Together};
use crate::connection::Connection;
use crate::driver::Driver;
use crate::ids::ConnectionId;
use crate::net::{Application, Net};
use crate::sys::{Readiness, SOCKETS_AT_ONCE_MAX, SocketKey};

/// Longer output is sent by itself.
const TOGETHER_BYTES_MAX: usize = 64 * 1024;

impl<H> Connection<H> {
    /// Its socket, if the event's input may be read ahead.
    fn socket_to_read_ahead(&self, event: &Readiness) -> Option<SocketKey> {
        let is_plain = self.tls.is_none() && !self.unopened && !self.input_ended && self.input.len() == 0;
        let has_input = event.readable && !event.read_closed && !event.error;
        self.socket.filter(|_| has_input && is_plain && self.reads_little && self.may_process())
    }

    /// Its socket and output, if that may be sent together with the output of others.
    fn short_output(&self) -> Option<(SocketKey, &[u8])> {
        let is_plain = self.tls.is_none() && self.connecting.is_none() && self.doom.is_none();
        let is_short = (1..=TOGETHER_BYTES_MAX.min(self.config.output_high_bytes)).contains(&self.output.len());
        self.socket.filter(|_| is_plain && is_short && self.writable).zip(self.output.contiguous())
    }
}

impl<A: Application> Net<A> {
    fn ahead_bytes(&self) -> usize {
        AHEAD_BYTES_MAX.min(self.config.read_buffer_bytes).min(self.read_budget()).max(1)
    }

    /// Reads for these events, which are served next.
    pub(crate) fn read_ahead(&mut self, events: &[Readiness]) {
        assert!(self.together.ahead.is_empty(), "earlier events were served");
        if events.len() < 2 {
            return;
        }
        let mut sockets = Vec::with_capacity(events.len());
        for event in events {
            let id = ConnectionId::from_token(event.token);
            if let Some(socket) = self.connection(id).and_then(|connection| connection.socket_to_read_ahead(event)) {
                sockets.push(socket);
                self.together.ids.push(id);
            }
        }
        let room = self.ahead_bytes();
        let Together { ahead, buffers, ids, results } = &mut self.together;
        buffers.resize(buffers.len().max(sockets.len() * room), 0);
        let mut reads: Vec<_> = sockets.into_iter().zip(buffers.chunks_mut(room)).collect();
        self.poller.read_each(&mut reads, results);
        ahead.extend(ids.drain(..).zip(results.drain(..)).enumerate().map(|(at, (id, result))| (id, at, result)));
    }

    /// Sends the short output of these connections, which are all different.
    fn send_together(&mut self, ids: &[ConnectionId]) {
        let mut writes = Vec::with_capacity(ids.len());
        for id in ids {
            if let Some(write) = self.connections[id.index as usize].short_output() {
                writes.push(write);
                self.together.ids.push(*id);
            }
        }
        self.poller.write_each(&writes, &mut self.together.results);
        let mut together = std::mem::take(&mut self.together);
        for (id, result) in together.ids.drain(..).zip(together.results.drain(..)) {
            let connection = &mut self.connections[id.index as usize];
            if let Err(error) = connection.account_write(result, connection.output.len(), self.now) {
                self.doom(id, error.into());
            }
        }
        self.together = together;
    }
}

impl<A: Application> Driver<A> {
    /// Processes what was read ahead for the connection, if anything. Must be called for each event, even of a closed connection.
    pub(crate) fn take_ahead(&mut self, id: ConnectionId, budget: &mut usize) {
        let Some((_, at, result)) = self.net.together.ahead.pop_front_if(|(next, ..)| *next == id) else { return };
        if self.net.connection(id).is_some_and(|connection| connection.lingering) {
            // It discards its input, and will see the end of the stream with its next read.
            return;
        }
        let room = self.net.ahead_bytes();
        if let Some(count) = self.account_read(id, result, room, budget) {
            let buffers = std::mem::take(&mut self.net.together.buffers);
            self.take_input(id, &buffers[at * room..][..count]);
            self.net.together.buffers = buffers;
        }
    }

    /// Flushes those of these connections that still need it.
    pub(crate) fn flush_together(&mut self, ids: &mut Vec<ConnectionId>) {
        // This also removes duplicates, whose output would be sent twice.
        ids.retain(|id| self.net.connection_mut(*id).is_some_and(|connection| std::mem::take(&mut connection.dirty)));
        for some in ids.chunks(SOCKETS_AT_ONCE_MAX) {
            if some.len() > 1 {
                self.net.send_together(some);
            }
            some.iter().for_each(|id| self.flush(*id));
        }
        ids.clear();
    }
}
