//! Reads and writes of many connections in one call of the poller.
//!
//! With short messages, entering and leaving the kernel is a large part of what a request costs. So the loop *reads ahead* for the
//! next ready connections, and sends the output of a turn together. Everything else goes one by one ([`crate::transfer`]): long
//! input, output in several pieces, and TLS.
//!
//! Invariant: what was read ahead for an event is taken when that event is served. Until then, nothing else reads the socket.

use crate::ahead::{AHEAD_BYTES_MAX, Ahead, ReadAhead};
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
        let awaits_message = !self.unopened && !self.input_ended && self.input.len() == 0 && self.may_process();
        let has_input = event.readable && !event.read_closed && !event.error;
        self.socket.filter(|_| has_input && awaits_message && self.reads_little && self.tls.is_none())
    }

    /// Its socket and output, if that may be sent together with the output of others.
    fn short_output(&self) -> Option<(SocketKey, &[u8])> {
        let can_send = self.writable && self.connecting.is_none() && self.doom.is_none();
        let is_short = (1..=TOGETHER_BYTES_MAX.min(self.config.output_high_bytes)).contains(&self.output.len());
        self.socket.filter(|_| can_send && is_short && self.tls.is_none()).zip(self.output.contiguous())
    }
}

impl<A: Application> Net<A> {
    fn ahead_bytes(&self) -> usize {
        AHEAD_BYTES_MAX.min(self.config.read_buffer_bytes).min(self.read_budget()).max(1)
    }

    /// Reads for these events, which are served next.
    pub(crate) fn read_ahead(&mut self, events: &[Readiness]) {
        assert!(self.ahead.reads.is_empty(), "earlier events were served");
        if events.len() < 2 {
            return;
        }
        let room = self.ahead_bytes();
        let Ahead { reads, mut buffers } = std::mem::take(&mut self.ahead);
        buffers.resize(buffers.len().max(events.len() * room), 0);
        let (mut ids, mut sockets) = (Vec::with_capacity(events.len()), Vec::with_capacity(events.len()));
        let mut unused = buffers.chunks_mut(room);
        for event in events {
            let id = ConnectionId::from_token(event.token);
            if let Some(socket) = self.connection(id).and_then(|connection| connection.socket_to_read_ahead(event)) {
                ids.push(id);
                sockets.push((socket, unused.next().expect("each event has a buffer")));
            }
        }
        let mut results = Vec::with_capacity(ids.len());
        self.poller.read_each(&mut sockets, &mut results);
        self.ahead = Ahead { reads, buffers };
        for (at, (id, result)) in ids.into_iter().zip(results).enumerate() {
            self.ahead.reads.push_back(ReadAhead { id, offset: at * room, result });
        }
    }

    /// Sends the short output of these connections, which are all different.
    fn send_together(&mut self, ids: &[ConnectionId]) {
        let (mut senders, mut writes) = (Vec::with_capacity(ids.len()), Vec::with_capacity(ids.len()));
        for id in ids {
            if let Some(write) = self.connections[id.index as usize].short_output() {
                senders.push(*id);
                writes.push(write);
            }
        }
        let mut results = Vec::with_capacity(writes.len());
        self.poller.write_each(&writes, &mut results);
        for (id, result) in senders.into_iter().zip(results) {
            let connection = &mut self.connections[id.index as usize];
            if let Err(error) = connection.account_write(result, connection.output.len(), self.now) {
                self.doom(id, error.into());
            }
        }
    }
}

impl<A: Application> Driver<A> {
    /// Processes what was read ahead for the connection, if anything. Must be called for each event, even of a closed connection.
    pub(crate) fn take_ahead(&mut self, id: ConnectionId, budget: &mut usize) {
        let Some(ReadAhead { offset, result, .. }) = self.net.ahead.reads.pop_front_if(|read| read.id == id) else {
            return;
        };
        if self.net.connection(id).is_some_and(|connection| connection.lingering) {
            // It discards its input, and will see the end of the stream with its next read.
            return;
        }
        let room = self.net.ahead_bytes();
        if let Some(count) = self.account_read(id, result, room, budget) {
            let buffers = std::mem::take(&mut self.net.ahead.buffers);
            self.take_input(id, &buffers[offset..][..count]);
            self.net.ahead.buffers = buffers;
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
            // Sends what is left, and handles water marks and closes.
            some.iter().for_each(|id| self.flush(*id));
        }
        ids.clear();
    }
}
