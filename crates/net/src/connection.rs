//! The state of one connection: buffers and flags. What callbacks can do with it is in [`crate::control`], and the
//! code that drives it in [`crate::driver`].
//!
//! ```text
//!               connect succeeded                     close asked, or peer closed; output pending
//! [Connecting] -------------------> [Established] ------------------------------------> [Draining]
//!      |                                 |                                                   |
//!      | failed, timed out               | error, abort, nothing pending                     | output sent, error, abort
//!      v                                 v                                                   v
//! [Closed] <---------------------------------------------------------------------------------+
//! ```
//!
//! A connection that must close is first *doomed*: `doom` holds the reason. The driver *buries* it once no callback
//! runs; that is the only place where a connection is closed and its protocol is told.

use std::io;
use std::rc::Rc;
use std::time::Instant;

use crate::config::ConnectionConfig;
use crate::error::{CloseReason, ConnectError};
use crate::ids::LinkId;
use crate::listener::Door;
use crate::output::Output;
use crate::sys::{Address, SocketKey};
use crate::timers::TimerId;
use crate::tls::{Phase, Session};

/// State of a connection, as the application sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionState {
    /// An outbound connection that is not established yet, or an accepted one during the TLS handshake. Output is queued.
    Connecting,
    /// Data can flow in both directions, or in one after a half-close.
    Established,
    /// Nothing is read any more. The connection closes once its output is sent.
    Draining,
    /// The connection is closed, or never existed.
    Closed,
}

/// State of the outgoing half of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteHalf {
    Open,
    /// `shutdown_write` was called: no more output is accepted, and the half is closed once the pending output is sent.
    Ending,
    Ended,
}

/// Unprocessed input.
#[derive(Default)]
pub(crate) struct Input {
    /// Initialised memory; the input is `memory[start..end]`.
    memory: Vec<u8>,
    start: usize,
    end: usize,
}

impl Input {
    pub(crate) fn len(&self) -> usize {
        self.end - self.start
    }

    pub(crate) fn capacity(&self) -> usize {
        self.memory.capacity()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.memory[self.start..self.end]
    }

    pub(crate) fn consume(&mut self, count: usize) {
        assert!(count <= self.len(), "consumed {count} of {} bytes", self.len());
        self.start += count;
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
    }

    /// Returns space for at least `room` more bytes behind the input.
    pub(crate) fn room(&mut self, room: usize) -> &mut [u8] {
        if self.memory.len() - self.end < room {
            self.memory.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            let length = (self.end + room).max(self.memory.capacity());
            if self.memory.len() < length {
                self.memory.resize(length, 0);
            }
        }
        &mut self.memory[self.end..]
    }

    /// Records that `count` bytes were written into that space.
    pub(crate) fn filled(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.memory.len(), "filled past the end");
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.room(bytes.len())[..bytes.len()].copy_from_slice(bytes);
        self.filled(bytes.len());
    }

    pub(crate) fn lacks_memory(&self) -> bool {
        self.memory.capacity() == 0
    }

    pub(crate) fn lend(&mut self, memory: Vec<u8>) {
        assert!(self.lacks_memory(), "lend only what is lacking");
        self.memory = memory;
    }

    /// Returns the buffer's memory if there is no input.
    pub(crate) fn reclaim(&mut self) -> Option<Vec<u8>> {
        (self.len() == 0 && self.memory.capacity() > 0).then(|| std::mem::take(&mut self.memory))
    }
}

/// State of an outbound connection before it is established.
pub(crate) struct Connecting {
    /// Addresses still to be tried, the next one last.
    pub(crate) candidates: Vec<Address>,
    /// `connect` succeeded at once; the driver continues from there.
    pub(crate) immediate: bool,
    /// Deadline for the whole connect.
    pub(crate) deadline: Instant,
    /// Timer of the current step; `None` only while it is being changed.
    pub(crate) timer: Option<TimerId>,
    /// Why the last candidate failed.
    pub(crate) error: Option<ConnectError>,
}

/// A connection, with its protocol value of type `H`.
pub(crate) struct Connection<H> {
    pub(crate) generation: u32,
    /// `None` during the name lookup and between two candidates.
    pub(crate) socket: Option<SocketKey>,
    pub(crate) peer: Address,
    /// `None` while one of its callbacks runs, and for good after a panic.
    pub(crate) handler: Option<H>,
    pub(crate) config: Rc<ConnectionConfig>,
    pub(crate) input: Input,
    /// Length of the input at which the decoder is called again; 0: at once.
    pub(crate) needed: usize,
    pub(crate) output: Output,
    /// Unsent bytes already counted in [`Net::gathered_bytes`](crate::Net::gathered_bytes).
    pub(crate) output_counted: usize,
    /// `Some` until the connection is established.
    pub(crate) connecting: Option<Box<Connecting>>,
    /// `Some` with TLS. The input is then received plaintext, and the output is plaintext to be sent.
    pub(crate) tls: Option<Box<Session>>,
    /// `Some` while draining: why the connection will close.
    pub(crate) closing: Option<CloseReason>,
    /// `Some` if the connection is to be buried as soon as no callback runs.
    pub(crate) doom: Option<CloseReason>,
    /// Whether to discard unsent output and reset the connection when it is buried.
    pub(crate) reset: bool,
    pub(crate) write_half: WriteHalf,
    /// The socket may have data: there was a readable event, and reading has not reached the end since.
    pub(crate) readable: bool,
    /// The last read was short, so the next may be [made ahead](crate::together).
    pub(crate) reads_little: bool,
    /// The socket may accept data: it has not refused any since the last writable event.
    pub(crate) writable: bool,
    /// An event reported the end of the peer's stream, so a short read does not mean that there is no more data.
    pub(crate) end_announced: bool,
    /// The end of the peer's stream was read.
    pub(crate) input_ended: bool,
    /// The protocol was told of the end of the stream while the connection was paused.
    pub(crate) end_announced_told: bool,
    /// The protocol was told of the end of the stream, after its last message.
    pub(crate) input_ended_told: bool,
    /// The application has paused the connection.
    pub(crate) paused: bool,
    /// The output is above the high-water mark and reading is stopped. Implies `output_passed`.
    pub(crate) output_high: bool,
    /// The output passed the high-water mark, perhaps only until the socket accepted it, and has not been at the low-water mark since.
    pub(crate) output_passed: bool,
    /// Input is read although it is not processed, until the peer takes output: see [`Net::buffer_input`](crate::Net::buffer_input).
    pub(crate) buffers_input: bool,
    /// The same for as long as the application wants: see [`Net::watch_for_end`](crate::Net::watch_for_end).
    pub(crate) watches_for_end: bool,
    /// Whether it is to be flushed. It is then in the list of such connections, at least once.
    pub(crate) dirty: bool,
    /// Whether it is in the list of connections to serve without a new event.
    pub(crate) scheduled: bool,
    /// All output is sent, and further input is discarded.
    pub(crate) lingering: bool,
    /// The connection was adopted, and `on_open` has not been called yet.
    pub(crate) unopened: bool,
    /// The link that the connection belongs to.
    pub(crate) link: Option<LinkId>,
    /// The listener that accepted the connection.
    pub(crate) door: Option<Door>,
    /// When the peer was last active.
    pub(crate) last_heard: Instant,
    pub(crate) last_sent: Instant,
    pub(crate) idle_timer: Option<TimerId>,
    pub(crate) quiet_timer: Option<TimerId>,
    pub(crate) deadline_timer: Option<TimerId>,
    pub(crate) close_timer: Option<TimerId>,
}

impl<H> Connection<H> {
    pub(crate) fn new(generation: u32, peer: Address, handler: H, config: Rc<ConnectionConfig>, now: Instant) -> Self {
        Connection {
            generation,
            socket: None,
            peer,
            handler: Some(handler),
            config,
            input: Input::default(),
            needed: 0,
            output: Output::default(),
            output_counted: 0,
            connecting: None,
            tls: None,
            closing: None,
            doom: None,
            reset: false,
            write_half: WriteHalf::Open,
            readable: false,
            reads_little: true,
            writable: true,
            end_announced: false,
            input_ended: false,
            end_announced_told: false,
            input_ended_told: false,
            paused: false,
            output_high: false,
            output_passed: false,
            buffers_input: false,
            watches_for_end: false,
            dirty: false,
            scheduled: false,
            lingering: false,
            unopened: false,
            link: None,
            door: None,
            last_heard: now,
            last_sent: now,
            idle_timer: None,
            quiet_timer: None,
            deadline_timer: None,
            close_timer: None,
        }
    }

    /// Removes and returns the connection's armed timers, for disarming them.
    pub(crate) fn take_timers(&mut self) -> impl Iterator<Item = TimerId> + use<H> {
        let connect = self.connecting.as_mut().and_then(|connecting| connecting.timer.take());
        let handshake = self.tls.as_mut().and_then(|session| session.timer.take());
        let timers = [&mut self.idle_timer, &mut self.quiet_timer, &mut self.deadline_timer, &mut self.close_timer];
        timers.map(Option::take).into_iter().flatten().chain(connect).chain(handshake)
    }

    pub(crate) fn state(&self) -> ConnectionState {
        if self.doom.is_some() {
            ConnectionState::Closed
        } else if self.connecting.is_some() || self.is_in_handshake() {
            ConnectionState::Connecting
        } else if self.closing.is_some() {
            ConnectionState::Draining
        } else {
            ConnectionState::Established
        }
    }

    /// Whether a message may be passed to the protocol now.
    pub(crate) fn may_process(&self) -> bool {
        self.may_read() && self.output.len() <= self.config.output_high_bytes
    }

    /// Whether the connection should be read from.
    pub(crate) fn may_read(&self) -> bool {
        !self.paused && !self.output_high && self.closing.is_none() && self.doom.is_none() && self.connecting.is_none()
    }

    /// Whether input is read even if it may not be processed.
    pub(crate) fn may_buffer(&self) -> bool {
        (self.buffers_input || self.watches_for_end) && self.state() == ConnectionState::Established
    }

    /// Whether the pause hides the end of the peer's stream from the protocol.
    pub(crate) fn pause_hides_end(&self) -> bool {
        let is_told = self.end_announced_told || self.input_ended_told;
        self.paused
            && (self.end_announced || self.input_ended)
            && !is_told
            && self.state() == ConnectionState::Established
    }

    pub(crate) fn is_in_handshake(&self) -> bool {
        self.tls.as_ref().is_some_and(|session| session.phase() == Phase::Handshake)
    }

    /// Bytes held to be sent: the output, and with TLS also its encrypted part.
    pub(crate) fn unsent(&self) -> usize {
        self.output.len() + self.tls.as_ref().map_or(0, |session| session.unsent().len())
    }

    /// Takes the result of a plain write of `offered` bytes of the output. Returns how many were sent.
    pub(crate) fn account_write(
        &mut self,
        result: io::Result<usize>,
        offered: usize,
        now: Instant,
    ) -> io::Result<usize> {
        let count = match result {
            Ok(count) => {
                self.output.advance(count);
                self.last_sent = now;
                count
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) => return Err(error),
        };
        // By the poller's contract, a short write means that the buffer is full, and free space causes an event.
        self.writable = count == offered;
        Ok(count)
    }

    /// Whether the application may still write.
    pub(crate) fn takes_output(&self) -> bool {
        self.closing.is_none() && self.doom.is_none() && self.write_half == WriteHalf::Open
    }

    /// Whether buffered input should be passed to the decoder.
    pub(crate) fn has_work(&self) -> bool {
        self.input.len() > 0 && self.input.len() >= self.needed
    }
}
