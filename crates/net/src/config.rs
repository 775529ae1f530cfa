//! Limits and timeouts of loops, listeners and connections.

use std::time::Duration;

use bytes::Bytes;

use crate::ids::ListenerId;
use crate::pool::Pool;
use crate::sys::ListenOptions;
use crate::tls::TlsServer;

/// What to do when a callback of a connection panics.
///
/// The callback had `&mut` access to the application value and may have left it half changed. Only the application's
/// author knows whether it can still be used, hence the cautious default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum PanicPolicy {
    /// Stop the loop: [`EventLoop::run`](crate::EventLoop::run) returns [`LoopError::Panicked`](crate::LoopError).
    /// Connections are reset, and no further callback runs. For state that must not be wrong.
    #[default]
    StopLoop,
    /// Close the connection, report it to [`Application::on_panic`](crate::Application::on_panic), and continue. For
    /// loops whose connections share no state that a panic could leave half changed. A panic in a callback of the
    /// application itself still stops the loop.
    CloseConnection,
}

/// Settings of one loop.
#[derive(Clone, Debug)]
pub struct LoopConfig {
    /// Maximum number of connections of the loop, inbound and outbound. Each costs a descriptor and a few hundred bytes.
    pub connections_max: usize,
    /// Maximum bytes read from one connection in one turn. The rest waits for the next turn, after all other connections.
    pub read_bytes_per_turn_max: usize,
    /// Maximum bytes read in one turn from connections with events, and as many again from postponed ones. The remaining
    /// connections are served in the next turn, so that a burst of input neither fills memory nor delays timers.
    pub turn_bytes_max: usize,
    /// Maximum connections accepted from one listener in one turn, so that a burst of connects does not delay established connections.
    pub accepts_per_turn_max: usize,
    /// Size of the read buffer that all connections of the loop share.
    pub read_buffer_bytes: usize,
    /// Maximum messages in the mailbox. Beyond it, [`Mailbox::post`](crate::Mailbox::post) refuses.
    pub mail_max: usize,
    /// Delay before accepting again after `EMFILE` or a similar error. Closing a connection also triggers a retry.
    pub accept_retry: Duration,
    /// See [`PanicPolicy`].
    pub panic_policy: PanicPolicy,
    /// Threads for name lookups and for [`Net::run_blocking`](crate::Net::run_blocking). `None`: the loop creates its
    /// own small pool when it first needs one. Several loops can share a pool.
    pub pool: Option<Pool>,
}

impl Default for LoopConfig {
    fn default() -> Self {
        LoopConfig {
            connections_max: 100_000,
            read_bytes_per_turn_max: 256 * 1024,
            turn_bytes_max: 16 * 1024 * 1024,
            accepts_per_turn_max: 128,
            read_buffer_bytes: 64 * 1024,
            mail_max: 1 << 20,
            accept_retry: Duration::from_millis(100),
            panic_policy: PanicPolicy::StopLoop,
            pool: None,
        }
    }
}

/// Settings of one connection.
#[derive(Clone, Debug)]
pub struct ConnectionConfig {
    /// Maximum unprocessed input, and therefore the maximum size of a message.
    pub input_bytes_max: usize,
    /// High-water mark: above this much output, the connection is no longer read from.
    pub output_high_bytes: usize,
    /// Low-water mark: at this much output, reading resumes. At most `output_high_bytes`.
    pub output_low_bytes: usize,
    /// Maximum output; beyond it the connection is closed. Leaves room for replies in progress when `output_high_bytes` is passed.
    pub output_bytes_max: usize,
    /// A connection is closed after this much time without activity of its peer: no byte arrived, and the peer accepted
    /// none of the pending output. (Writing into an empty socket buffer proves nothing.) A paused connection is exempt,
    /// because this end does not read from it. `None`: never.
    pub idle_timeout: Option<Duration>,
    /// [`Protocol::on_quiet`](crate::Protocol::on_quiet) is called after this much time without sending, so that it can
    /// send a heartbeat. `None`: never.
    pub heartbeat: Option<Duration>,
    /// Maximum time for an outbound connect, including the name lookup and all addresses. The addresses left to try
    /// share the remaining time, so that one unresponsive address does not use up all of it. Also the maximum time for
    /// the TLS handshake of an accepted connection.
    pub connect_timeout: Duration,
    /// Maximum time for which the peer may take none of the remaining output, after a close was requested.
    pub close_timeout: Duration,
    /// Whether the connection is also served while its events wait behind those of many others. For the few connections that carry heartbeats.
    pub is_urgent: bool,
}

impl Default for ConnectionConfig {
    fn default() -> Self {
        ConnectionConfig {
            input_bytes_max: 64 * 1024 * 1024,
            output_high_bytes: 1024 * 1024,
            output_low_bytes: 256 * 1024,
            output_bytes_max: 256 * 1024 * 1024,
            idle_timeout: None,
            heartbeat: None,
            connect_timeout: Duration::from_secs(5),
            close_timeout: Duration::from_secs(30),
            is_urgent: false,
        }
    }
}

/// Settings of one listener.
#[derive(Clone, Debug)]
pub struct ListenerConfig {
    /// Options of the listening socket.
    pub options: ListenOptions,
    /// Settings of the accepted connections.
    pub connection: ConnectionConfig,
    /// Maximum number of open connections. When it is reached, a new connection replaces the oldest one that the
    /// application has not [vouched for](crate::Net::vouch_for); if there is none, the new one is refused.
    pub connections_max: usize,
    /// Another listener whose `connections_max` is for the connections of both. Its own has no effect then.
    pub shares_places_with: Option<ListenerId>,
    /// Sent to a refused connection before it is closed, when the limit of the listener or of the loop is reached.
    /// `None`: such connections are not accepted but wait in the kernel's queue until another one closes. With TLS,
    /// nothing is sent: it could only be read after a handshake.
    pub refusal: Option<Bytes>,
    /// TLS for accepted connections. `None`: plain ones.
    pub tls: Option<TlsServer>,
}

impl Default for ListenerConfig {
    fn default() -> Self {
        ListenerConfig {
            options: ListenOptions::default(),
            connection: ConnectionConfig::default(),
            connections_max: usize::MAX,
            shares_places_with: None,
            refusal: None,
            tls: None,
        }
    }
}
