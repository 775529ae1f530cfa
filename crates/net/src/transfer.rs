//! Data transfer on established connections: reading, processing, writing, and closing after the flush.

use std::io::{self, IoSlice};
use std::time::Duration;

use crate::ahead::AHEAD_BYTES_MAX;
use crate::connection::WriteHalf;
use crate::driver::Driver;
use crate::error::CloseReason;
use crate::ids::ConnectionId;
use crate::net::{Application, Driven, Notice};
use crate::output::SLICES_MAX;
use crate::sys::SocketKey;

/// Minimum free space for a read behind input that waits for more.
const READ_ROOM_BYTES: usize = 16 * 1024;
/// Maximum bytes sent to one peer per flush; there are two flushes per turn.
pub(crate) const SEND_BYTES_MAX: usize = 512 * 1024;
/// How long a connection with all output sent still reads and discards input before it is closed.
const LINGER: Duration = Duration::from_secs(2);

/// The result of a read.
pub(crate) enum Read {
    /// There may be more: continue reading.
    More,
    /// There is no more data for now.
    Drained,
}

/// Free space for the next read, behind `length` bytes of a message that is complete at `needed` bytes. Memory grows
/// with the received data, at most doubling, and not with the length that a peer announces.
fn room_for(length: usize, needed: usize) -> usize {
    needed.saturating_sub(length).clamp(READ_ROOM_BYTES, READ_ROOM_BYTES.max(length))
}

impl<A: Application> Driver<A> {
    /// Completes an accepted or outbound connection that is now established.
    pub(crate) fn established(&mut self, id: ConnectionId) {
        self.net.arm_watch(id);
        self.notify(id, Notice::Open);
        self.flush(id);
    }

    // Reading and processing.

    /// Reads into the loop's shared buffer when nothing is buffered, processes from there, and keeps only the rest.
    pub(crate) fn read_to_scratch(&mut self, id: ConnectionId, socket: SocketKey, budget: &mut usize) -> Read {
        let mut scratch = std::mem::take(&mut self.net.scratch);
        let room = scratch.len().min(*budget);
        let result = self.net.poller.read(socket, &mut scratch[..room]);
        let outcome = self.account_read(id, result, room, budget);
        if let Some(count) = outcome.filter(|count| *count > 0) {
            self.take_input(id, &scratch[..count]);
        }
        self.net.scratch = scratch;
        if outcome.is_some() { Read::More } else { Read::Drained }
    }

    /// Processes received bytes, and keeps the rest.
    pub(crate) fn take_input(&mut self, id: ConnectionId, bytes: &[u8]) {
        let Some(connection) = self.net.connection_mut(id) else { return };
        if connection.input.len() > 0 {
            connection.input.append(bytes);
            return self.process_buffered(id);
        }
        let driven = self.drive(id, bytes);
        if let Some(connection) = self.net.connections.get_mut(id.index as usize) {
            connection.needed = driven.needed;
            if driven.consumed < bytes.len() && connection.doom.is_none() {
                if connection.input.lacks_memory() {
                    connection.input.lend(self.net.spare.take());
                }
                connection.input.append(&bytes[driven.consumed..]);
            }
        }
        self.after_drive(id, driven);
    }

    /// Reads behind buffered input that waits for more.
    pub(crate) fn read_behind(&mut self, id: ConnectionId, socket: SocketKey, budget: &mut usize) -> Read {
        let connection = &mut self.net.connections[id.index as usize];
        let length = connection.input.len();
        let most = connection.config.input_bytes_max.saturating_sub(length);
        if most == 0 {
            let limit = connection.config.input_bytes_max;
            self.net.doom(id, CloseReason::InputTooLarge(limit));
            return Read::Drained;
        }
        let room = room_for(length, connection.needed).min(most).min(*budget);
        let buffer = connection.input.room(room);
        let room = buffer.len().min(most).min(*budget);
        let buffer = &mut buffer[..room];
        let result = self.net.poller.read(socket, buffer);
        let Some(count) = self.account_read(id, result, room, budget) else { return Read::Drained };
        if let Some(connection) = self.net.connection_mut(id) {
            connection.input.filled(count);
        }
        self.process_buffered(id);
        Read::More
    }

    /// Updates the connection's state after a read. Returns `Some(count)` if reading may continue.
    pub(crate) fn account_read(
        &mut self,
        id: ConnectionId,
        result: io::Result<usize>,
        room: usize,
        budget: &mut usize,
    ) -> Option<usize> {
        self.net.tick();
        let now = self.net.now;
        let connection = self.net.connection_mut(id)?;
        match result {
            Ok(0) => {
                connection.readable = false;
                connection.input_ended = true;
                None
            }
            Ok(count) => {
                *budget -= count;
                connection.last_heard = now;
                // By the poller's contract, after a short read only a new event can bring more, unless the end of the stream was announced.
                connection.readable = count == room || connection.end_announced;
                connection.reads_little = count < AHEAD_BYTES_MAX && connection.input.len() == 0;
                self.net.turn_bytes += count;
                self.net.gathered_bytes += count as u64;
                Some(count)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                connection.readable = false;
                None
            }
            Err(error) => {
                self.net.doom(id, error.into());
                None
            }
        }
    }

    /// Passes buffered input to the protocol, if it may be processed now.
    pub(crate) fn process_buffered(&mut self, id: ConnectionId) {
        let Some(connection) = self.net.connection_mut(id) else { return };
        if !connection.may_process() || !connection.has_work() {
            return;
        }
        let mut input = std::mem::take(&mut connection.input);
        let driven = self.drive(id, input.bytes());
        input.consume(driven.consumed);
        if let Some(connection) = self.net.connections.get_mut(id.index as usize) {
            connection.needed = driven.needed;
            if let Some(memory) = input.reclaim() {
                self.net.spare.give(memory);
            }
            connection.input = input;
        }
        self.after_drive(id, driven);
    }

    fn drive(&mut self, id: ConnectionId, input: &[u8]) -> Driven {
        let driven = self.with_handler(id, |handler, app, net| handler.drive(app, net, id, input));
        // There is no result after a panic: the input is discarded with its connection.
        driven.unwrap_or(Driven { consumed: input.len(), needed: 0, failed: None })
    }

    fn after_drive(&mut self, id: ConnectionId, driven: Driven) {
        if let Some(text) = driven.failed {
            self.net.close_with(id, CloseReason::Decode(text));
        } else if let Some(connection) = self.net.connection(id) {
            let limit = connection.config.input_bytes_max;
            if driven.needed > limit && connection.input.len() > 0 {
                self.net.doom(id, CloseReason::InputTooLarge(limit));
            }
        }
    }

    // Writing.

    /// Sends the output written in this turn.
    pub(crate) fn flush_dirty(&mut self) {
        // A flush may run callbacks (water marks), which may write again. Such a producer gets one more round and then
        // waits for the next turn like every other connection, however fast its peer reads.
        for _ in 0..2 {
            let mut dirty = std::mem::take(&mut self.net.dirty);
            self.flush_together(&mut dirty);
            if self.net.dirty.is_empty() {
                self.net.dirty = dirty;
                return;
            }
        }
    }

    /// Offers the output to the socket and handles the consequences: water marks, half-close, close.
    pub(crate) fn flush(&mut self, id: ConnectionId) {
        let Some(connection) = self.net.connection_mut(id) else { return };
        connection.dirty = false;
        if connection.doom.is_some() {
            return;
        }
        connection.output_passed |= connection.output.len() > connection.config.output_high_bytes;
        let connecting = connection.connecting.is_some();
        if !connecting && let Err(error) = self.send(id) {
            return self.net.doom(id, error.into());
        }
        let Some(connection) = self.net.connection_mut(id) else { return };
        let (waiting, unsent) = (connection.output.len(), connection.unsent());
        let grown = unsent.saturating_sub(std::mem::replace(&mut connection.output_counted, unsent));
        let limit = connection.config.output_bytes_max;
        self.net.gathered_bytes += grown as u64;
        if waiting > limit {
            return self.net.doom(id, CloseReason::OutputTooLarge(limit));
        }
        if connecting {
            return;
        }
        if unsent == 0 {
            self.output_sent(id);
        }
        self.mark_water(id);
    }

    /// Writes until the output is empty, the socket refuses more, or the limit per flush is reached: a peer that reads
    /// as fast as this loop writes would otherwise block the other connections.
    fn send(&mut self, id: ConnectionId) -> io::Result<()> {
        let now = self.net.now;
        let mut budget = SEND_BYTES_MAX;
        let Some(connection) = self.net.connections.get_mut(id.index as usize) else { return Ok(()) };
        let Some(socket) = connection.socket else { return Ok(()) };
        if connection.tls.is_some() {
            return self.send_sealed(id, socket);
        }
        while connection.writable && !connection.output.is_empty() {
            if budget == 0 {
                self.net.make_dirty(id);
                return Ok(());
            }
            let (result, offered) = match connection.output.contiguous() {
                Some(bytes) => {
                    let bytes = &bytes[..bytes.len().min(budget)];
                    (self.net.poller.write(socket, bytes), bytes.len())
                }
                None => {
                    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                    let filled = connection.output.slices(&mut slices, budget);
                    let offered = slices[..filled].iter().map(|slice| slice.len()).sum();
                    (self.net.poller.write_vectored(socket, &slices[..filled]), offered)
                }
            };
            budget -= connection.account_write(result, offered, now)?;
        }
        if let Some(buffer) = connection.output.reclaim() {
            self.net.spare.give(buffer);
        }
        Ok(())
    }

    /// Handles empty output: closes the outgoing half or the connection, if that was requested.
    fn output_sent(&mut self, id: ConnectionId) {
        let Some(connection) = self.net.connection_mut(id) else { return };
        let ends = connection.closing.is_some() || connection.write_half == WriteHalf::Ending;
        if ends && connection.tls.is_some() {
            match self.end_sealed(id) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => return self.net.doom(id, error.into()),
            }
        }
        let Some(connection) = self.net.connection_mut(id) else { return };
        if connection.closing.is_some() {
            return self.finish_close(id);
        }
        if connection.write_half == WriteHalf::Ending {
            connection.write_half = WriteHalf::Ended;
            let Some(socket) = connection.socket else { return };
            match self.net.poller.shutdown_write(socket) {
                // The peer has reset the connection; the next read reports it.
                Err(error) if error.kind() == io::ErrorKind::NotConnected => {}
                Err(error) => self.net.doom(id, error.into()),
                Ok(()) => {}
            }
        }
    }

    /// Finishes closing a connection whose output is sent. If the peer may still be sending, closing now would make the
    /// kernel answer with a reset, which can overtake and destroy the last reply. So this closes the outgoing half,
    /// then reads and discards input until the peer has ended its half or a short time has passed.
    fn finish_close(&mut self, id: ConnectionId) {
        let now = self.net.now;
        let Some(connection) = self.net.connections.get_mut(id.index as usize) else { return };
        if connection.lingering {
            return;
        }
        let refused =
            matches!(connection.closing, Some(CloseReason::Decode(_) | CloseReason::Refused | CloseReason::Tls(_)));
        let more_may_come = refused || connection.readable || connection.input.len() > 0;
        if !connection.input_ended
            && more_may_come
            && let Some(socket) = connection.socket
        {
            connection.lingering = true;
            if self.net.poller.shutdown_write(socket).is_ok() {
                if let Some(timer) = connection.close_timer {
                    self.net.timers.update(timer, now + LINGER);
                } else {
                    self.net.arm_close(id, now + LINGER);
                }
                return self.net.schedule(id);
            }
        }
        if let Some(reason) = connection.closing.take() {
            self.net.doom(id, reason);
        }
    }

    /// Reads and discards input.
    pub(crate) fn linger(&mut self, id: ConnectionId) {
        let mut scratch = std::mem::take(&mut self.net.scratch);
        let mut budget = self.net.read_budget();
        while let Some(socket) =
            self.net.connection(id).filter(|c| c.readable && c.doom.is_none()).and_then(|c| c.socket)
        {
            if budget == 0 {
                self.net.schedule(id);
                break;
            }
            let room = scratch.len().min(budget);
            let result = self.net.poller.read(socket, &mut scratch[..room]);
            let failed = matches!(&result, Err(error) if error.kind() != io::ErrorKind::WouldBlock);
            if !failed && self.account_read(id, result, room, &mut budget).is_some() {
                continue;
            }
            let Some(connection) = self.net.connection_mut(id) else { break };
            if (failed || connection.input_ended)
                && let Some(reason) = connection.closing.take()
            {
                self.net.doom(id, reason);
            }
        }
        self.net.scratch = scratch;
    }

    fn mark_water(&mut self, id: ConnectionId) {
        let Some(connection) = self.net.connection_mut(id) else { return };
        if connection.doom.is_some() {
            return;
        }
        let length = connection.output.len();
        if !connection.output_high && length > connection.config.output_high_bytes {
            connection.output_high = true;
            self.notify(id, Notice::OutputHigh);
        } else if connection.output_passed && length <= connection.config.output_low_bytes {
            (connection.output_high, connection.output_passed) = (false, false);
            self.net.schedule(id);
            self.notify(id, Notice::OutputLow);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_follows_what_has_come_and_not_what_is_announced() {
        assert_eq!(room_for(10, 512 << 20), READ_ROOM_BYTES);
        assert_eq!(room_for(1 << 20, 512 << 20), 1 << 20);
        assert_eq!(room_for(1 << 20, (1 << 20) + 100), READ_ROOM_BYTES);
        assert_eq!(room_for(1 << 20, (1 << 20) + 100_000), 100_000);
        assert_eq!(room_for(1 << 20, 0), READ_ROOM_BYTES, "the length is not known");
    }
}
