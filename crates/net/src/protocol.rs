//! [`Protocol`], the trait that an application implements for each kind of connection, and [`Context`], what its callbacks can do.
//!
//! A protocol value belongs to one connection and lives as long as it does. A loop can have listeners and outbound connections of many
//! kinds, each with its own protocol type.
//!
//! Callbacks never nest. What a callback does to a connection changes the loop's state at once (bytes are queued, states change), and
//! the resulting callbacks run after it has returned, in the same turn.

use std::any::Any;
use std::fmt;
use std::time::Instant;

use bytes::Bytes;

use crate::error::CloseReason;
use crate::ids::ConnectionId;
use crate::net::{Application, Driven, Handler, Net, Notice};
use crate::output::Output;

/// The result of [`Protocol::decode`].
#[derive(Debug, PartialEq, Eq)]
pub enum Decoded<M> {
    /// A complete message, and the number of bytes it occupies at the start of the input (at least one).
    Message(M, usize),
    /// No message, but this many bytes (at least one) can be dropped.
    Skip(usize),
    /// More input is needed. The decoder is called again once the buffered input is at least `needed` bytes long, so a
    /// decoder that knows the length of a large message is not called for every piece of it, and the buffer is grown at
    /// once. `0` if unknown: the decoder is called again whenever more input arrives.
    Incomplete {
        /// Total length of the buffered input at which to call the decoder again.
        needed: usize,
    },
}

/// The state of one connection: decodes bytes into messages, processes them, encodes replies into the [`Output`].
///
/// Order of callbacks: `on_open` once (not for a failed connect); then `decode` and `process`; at most one of
/// `on_decode_error` and `on_input_closed`; `on_close` exactly once, last.
pub trait Protocol<A: Application>: Sized + 'static {
    /// A decoded message. It may borrow from the input, so that an echo needs no copy.
    type Message<'a>;
    /// The error for input that cannot be decoded.
    type Error: fmt::Display;

    /// Called when the connection is established: accepted, or connected.
    fn on_open(&mut self, app: &mut A, cx: &mut Context<'_, A>) {
        let _ = (app, cx);
    }

    /// Decodes one message at the start of `input`, which is never empty. It may change only the protocol's own state and cannot reply.
    fn decode<'a>(&mut self, input: &'a [u8]) -> Result<Decoded<Self::Message<'a>>, Self::Error>;

    /// Handles one message. Not called while the connection is paused or closing, or while its output is above the
    /// high-water mark; the input waits until then.
    fn process(&mut self, app: &mut A, cx: &mut Context<'_, A>, message: Self::Message<'_>);

    /// Called when the input cannot be decoded. Nothing more is read. Output written here is still sent; then the
    /// connection closes with [`CloseReason::Decode`]. Replies to earlier messages that are written later are refused,
    /// so write them here or give them up.
    fn on_decode_error(&mut self, app: &mut A, cx: &mut Context<'_, A>, error: Self::Error) {
        let _ = (app, cx, error);
    }

    /// Called at most once, when the peer has ended its half of the stream while the connection is paused. Its last
    /// messages and [`Protocol::on_input_closed`] follow only if the connection is resumed.
    fn on_end_announced(&mut self, app: &mut A, cx: &mut Context<'_, A>) {
        let _ = (app, cx);
    }

    /// Called when the peer has ended its half of the stream and all complete messages before that were processed. By
    /// default the connection closes once its output is sent. An application with outstanding replies must not call
    /// `close` here, but when it has written them.
    fn on_input_closed(&mut self, app: &mut A, cx: &mut Context<'_, A>) {
        let _ = app;
        cx.close();
    }

    /// Called when the output is above the high-water mark although the socket accepted what it could: the peer reads
    /// too slowly. The connection is not read from until the output has fallen to the low-water mark.
    fn on_output_high(&mut self, app: &mut A, cx: &mut Context<'_, A>) {
        let _ = (app, cx);
    }

    /// Called when the output was above the high-water mark and has fallen to the low-water mark. Also called when the
    /// socket accepted everything at once, so that [`Protocol::on_output_high`] was not needed; a producer that writes
    /// beyond the mark and continues here therefore never stalls.
    fn on_output_low(&mut self, app: &mut A, cx: &mut Context<'_, A>) {
        let _ = (app, cx);
    }

    /// Called when the deadline set with [`Context::set_deadline`] has passed. It is no longer set.
    fn on_deadline(&mut self, app: &mut A, cx: &mut Context<'_, A>) {
        let _ = (app, cx);
    }

    /// Called when nothing was sent for [`ConnectionConfig::heartbeat`](crate::ConnectionConfig), so that the protocol
    /// can send a heartbeat.
    fn on_quiet(&mut self, app: &mut A, cx: &mut Context<'_, A>) {
        let _ = (app, cx);
    }

    /// Called when the loop stops gracefully. By default the connection closes once its output is sent. A connection
    /// with outstanding replies should close when it has written them; at the drain's deadline it is cut.
    fn on_drain(&mut self, app: &mut A, cx: &mut Context<'_, A>) {
        let _ = app;
        cx.close();
    }

    /// Called when the connection has ended, or could not be established ([`CloseReason::Connect`]). Its id is already invalid.
    fn on_close(&mut self, app: &mut A, cx: &mut Context<'_, A>, reason: &CloseReason) {
        let _ = (app, cx, reason);
    }
}

/// The interface for a connection's callbacks: everything in [`Net`], and shortcuts for their own connection.
pub struct Context<'a, A: Application> {
    /// The whole loop: other connections, timers, listeners.
    pub net: &'a mut Net<A>,
    pub(crate) id: ConnectionId,
}

impl<A: Application> Context<'_, A> {
    /// This connection.
    pub fn id(&self) -> ConnectionId {
        self.id
    }

    /// The current time, sampled after the bytes now being processed were read.
    pub fn now(&self) -> Instant {
        self.net.now()
    }

    /// Writes a copy of `bytes`; see [`Net::write`].
    pub fn write(&mut self, bytes: &[u8]) -> bool {
        self.net.write(self.id, bytes)
    }

    /// Writes `bytes` without a copy; see [`Net::write_bytes`].
    pub fn write_bytes(&mut self, bytes: Bytes) -> bool {
        self.net.write_bytes(self.id, bytes)
    }

    /// The output queue, for encoding into it; see [`Net::output`].
    pub fn output(&mut self) -> Option<&mut Output> {
        self.net.output(self.id)
    }

    /// Closes once the output is sent; see [`Net::close`].
    pub fn close(&mut self) {
        self.net.close(self.id);
    }

    /// Closes at once; see [`Net::abort`].
    pub fn abort(&mut self) {
        self.net.abort(self.id);
    }

    /// Closes the outgoing half of the stream once the output is sent; see [`Net::shutdown_write`].
    pub fn shutdown_write(&mut self) {
        self.net.shutdown_write(self.id);
    }

    /// Stops processing input; see [`Net::pause`].
    pub fn pause(&mut self) {
        self.net.pause(self.id);
    }

    /// Resumes processing input; see [`Net::resume`].
    pub fn resume(&mut self) {
        self.net.resume(self.id);
    }

    /// Sets or (with `None`) removes the connection's deadline. When it passes, [`Protocol::on_deadline`] is called.
    pub fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.net.set_deadline(self.id, deadline);
    }
}

impl<A: Application, P: Protocol<A>> Handler<A> for P {
    fn drive(&mut self, app: &mut A, net: &mut Net<A>, id: ConnectionId, input: &[u8]) -> Driven {
        let cx = &mut Context { net, id };
        let mut driven = Driven { consumed: 0, needed: 0, failed: None };
        while driven.consumed < input.len() && cx.net.may_process(cx.id) {
            match self.decode(&input[driven.consumed..]) {
                Ok(Decoded::Message(message, length)) => {
                    driven.consumed += length;
                    assert!(length > 0 && driven.consumed <= input.len(), "a message of {length} bytes");
                    self.process(app, cx, message);
                }
                Ok(Decoded::Skip(length)) => {
                    driven.consumed += length;
                    assert!(length > 0 && driven.consumed <= input.len(), "skipped {length} bytes");
                }
                Ok(Decoded::Incomplete { needed }) => {
                    driven.needed = needed.max(input.len() - driven.consumed + 1);
                    break;
                }
                Err(error) => {
                    driven.failed = Some(error.to_string());
                    self.on_decode_error(app, cx, error);
                    break;
                }
            }
        }
        driven
    }

    fn notify(&mut self, app: &mut A, net: &mut Net<A>, id: ConnectionId, notice: Notice<'_>) {
        let cx = &mut Context { net, id };
        match notice {
            Notice::Open => self.on_open(app, cx),
            Notice::EndAnnounced => self.on_end_announced(app, cx),
            Notice::InputClosed => self.on_input_closed(app, cx),
            Notice::OutputHigh => self.on_output_high(app, cx),
            Notice::OutputLow => self.on_output_low(app, cx),
            Notice::Deadline => self.on_deadline(app, cx),
            Notice::Quiet => self.on_quiet(app, cx),
            Notice::Drain => self.on_drain(app, cx),
            Notice::Close(reason) => self.on_close(app, cx, reason),
        }
    }

    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}

impl<A: Application> Net<A> {
    /// The protocol value of a connection, if it is of type `P` and none of its own callbacks is running.
    pub fn protocol_mut<P: Protocol<A>>(&mut self, id: ConnectionId) -> Option<&mut P> {
        let handler = self.connection_mut(id)?.handler.as_mut()?;
        (**handler).as_any().downcast_mut()
    }
}
