//! Errors: why a connection ended, why a connect failed, why a loop stopped.

use std::any::Any;
use std::io;
use std::sync::Arc;

use thiserror::Error;

use crate::ids::ConnectionId;
use crate::sys::Address;
use crate::tls::TlsError;

/// Why an outbound connection could not be established.
#[derive(Clone, Debug, Error)]
pub enum ConnectError {
    /// Nothing listens at the address (`ECONNREFUSED`).
    #[error("{0}: connection refused")]
    Refused(Address),
    /// There is no route to the network (`ENETUNREACH`).
    #[error("{0}: network unreachable")]
    NetworkUnreachable(Address),
    /// The host is unreachable (`EHOSTUNREACH`).
    #[error("{0}: host unreachable")]
    HostUnreachable(Address),
    /// The kernel timed out waiting for an answer (`ETIMEDOUT`).
    #[error("{0}: timed out")]
    TimedOut(Address),
    /// The connect timeout passed, or this address's share of it.
    #[error("{0}: no connection within the connect timeout")]
    Deadline(Address),
    /// The kernel chose the destination port as the local port, so TCP connected the socket to itself.
    #[error("{0}: connected to itself")]
    SelfConnect(Address),
    /// The name has no address.
    #[error("cannot resolve {name:?}: {error}")]
    Resolve {
        /// The name as given.
        name: String,
        /// The resolver's error.
        error: Arc<io::Error>,
    },
    /// There was no address to try.
    #[error("no address to connect to")]
    NoAddress,
    /// The loop has as many connections as [`LoopConfig::connections_max`](crate::LoopConfig) allows.
    #[error("the limit of connections is reached")]
    Limit,
    /// Any other error.
    #[error("{address}: {error}")]
    Io {
        /// The address.
        address: Address,
        /// The system's error.
        error: Arc<io::Error>,
    },
}

impl ConnectError {
    pub(crate) fn from_io(address: Address, error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::ECONNREFUSED) => ConnectError::Refused(address),
            Some(libc::ENETUNREACH) => ConnectError::NetworkUnreachable(address),
            Some(libc::EHOSTUNREACH) => ConnectError::HostUnreachable(address),
            Some(libc::ETIMEDOUT) => ConnectError::TimedOut(address),
            _ => ConnectError::Io { address, error: Arc::new(error) },
        }
    }
}

/// Why a connection ended. Reported once, to [`Protocol::on_close`](crate::Protocol::on_close).
#[derive(Debug, Error)]
pub enum CloseReason {
    /// The application closed it, and all output was sent.
    #[error("closed by the application")]
    Closed,
    /// The peer ended its stream, and then all output was sent.
    #[error("closed by the peer")]
    PeerClosed,
    /// The application aborted it.
    #[error("aborted by the application")]
    Aborted,
    /// The connection could not be established.
    #[error("connect failed: {0}")]
    Connect(#[from] ConnectError),
    /// The connection broke: `ECONNRESET`, `EPIPE`, `ETIMEDOUT` and the like.
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    /// The input could not be decoded.
    #[error("protocol error: {0}")]
    Decode(String),
    /// The TLS handshake failed, or the peer sent records that are not authentic.
    #[error("TLS failed: {0}")]
    Tls(TlsError),
    /// A message exceeds [`ConnectionConfig::input_bytes_max`](crate::ConnectionConfig).
    #[error("a message of more than {0} bytes")]
    InputTooLarge(usize),
    /// The pending output exceeds [`ConnectionConfig::output_bytes_max`](crate::ConnectionConfig).
    #[error("more than {0} bytes of output wait")]
    OutputTooLarge(usize),
    /// The listener's connection limit was reached.
    #[error("the limit of connections is reached")]
    Refused,
    /// The listener's connection limit was reached, and a newer connection replaced this one, which the application had not vouched for.
    #[error("replaced by a newer connection")]
    Displaced,
    /// The peer was inactive for [`ConnectionConfig::idle_timeout`](crate::ConnectionConfig).
    #[error("idle")]
    Idle,
    /// The peer of a closing connection read nothing for [`ConnectionConfig::close_timeout`](crate::ConnectionConfig).
    #[error("the peer did not take the last output in time")]
    CloseTimeout,
    /// A callback of its protocol panicked.
    #[error("handler panicked: {0}")]
    Panicked(String),
    /// The loop stopped before the connection was finished.
    #[error("the loop stopped")]
    Stopped,
}

/// A panic in a callback.
#[derive(Clone, Debug)]
pub struct PanicReport {
    /// The connection whose callback panicked; `None` for a callback of the application itself.
    pub connection: Option<ConnectionId>,
    /// The panic message.
    pub message: String,
}

/// The text of a panic.
pub(crate) fn panic_message(payload: Box<dyn Any + Send>) -> String {
    match payload.downcast::<String>() {
        Ok(text) => *text,
        Err(payload) => {
            payload.downcast_ref::<&str>().map_or_else(|| "(no message)".to_owned(), |text| (*text).to_owned())
        }
    }
}

/// Why [`EventLoop::run`](crate::EventLoop::run) ended early.
#[derive(Debug, Error)]
pub enum LoopError {
    /// The poller failed.
    #[error("polling failed: {0}")]
    Poll(#[from] io::Error),
    /// A callback panicked, and the policy is to stop the loop.
    #[error("a handler panicked: {}", .0.message)]
    Panicked(PanicReport),
}
