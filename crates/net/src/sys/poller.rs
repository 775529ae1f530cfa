//! [`Poller`]: the functions that the framework needs from the operating system.

use std::any::Any;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::address::Address;

/// Maximum sockets in one call of [`Poller::read_each`] or [`Poller::write_each`].
pub const SOCKETS_AT_ONCE_MAX: usize = 64;

/// Key of a socket in its [`Poller`]. Keys are reused after `close`; the caller must not confuse them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SocketKey(pub usize);

/// A socket on its way from one [`Poller`] to another of the same kind.
pub type Released = Box<dyn Any + Send>;

/// One event from [`Poller::poll`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// The token that the socket was registered with.
    pub token: u64,
    /// A read may succeed.
    pub readable: bool,
    /// A write may succeed, or a connect may have finished.
    pub writable: bool,
    /// The peer has ended its stream, or the connection is lost: read to the end.
    pub read_closed: bool,
    /// The socket has a pending error.
    pub error: bool,
}

/// Options of a listening socket.
#[derive(Clone, Debug)]
pub struct ListenOptions {
    /// Maximum connections queued by the kernel until they are accepted (capped by `net.core.somaxconn`).
    pub backlog: i32,
    /// `SO_REUSEPORT`: several loops listen on the same port, and the kernel spreads connections over them.
    pub reuse_port: bool,
    /// `SO_KEEPALIVE` of accepted TCP connections. After this much time without a byte the kernel probes the peer, then
    /// twice more at intervals of a third of that time; then the connection fails with `ETIMEDOUT`. `None`: a peer that
    /// vanishes silently is never noticed.
    pub keepalive: Option<Duration>,
}

impl Default for ListenOptions {
    fn default() -> Self {
        ListenOptions { backlog: 1024, reuse_port: false, keepalive: None }
    }
}

/// A name lookup; see [`Poller::look_up`].
pub type LookUp = Box<dyn FnOnce() -> io::Result<Vec<SocketAddr>> + Send>;

/// Wakes a loop out of [`Poller::poll`] from another thread.
pub trait Wake: Send + Sync {
    /// Makes the current or the next `poll` return.
    fn wake(&self) -> io::Result<()>;
}

/// The functions that the framework needs from the operating system. The contract is in the documentation of the [module](super).
pub trait Poller {
    /// The monotonic clock.
    fn now(&self) -> Instant;

    /// Waits for events, at most `timeout` (`None`: without limit), and appends them to `events`.
    fn poll(&mut self, events: &mut Vec<Readiness>, timeout: Option<Duration>) -> io::Result<()>;

    /// Lets so much time pass without looking for events.
    fn rest(&mut self, time: Duration);

    /// The waker for this poller.
    fn waker(&self) -> Arc<dyn Wake>;

    /// Binds and listens. Returns the bound address, with the port that the kernel chose for port 0.
    fn listen(&mut self, address: &Address, options: &ListenOptions, token: u64) -> io::Result<(SocketKey, Address)>;

    /// Accepts one connection from the queue. It is not registered yet.
    fn accept(&mut self, listener: SocketKey) -> io::Result<(SocketKey, Address)>;

    /// As `accept`, but for a socket that goes to another loop.
    fn accept_descriptor(&mut self, listener: SocketKey) -> io::Result<(OwnedFd, Address)>;

    /// Returns the lookup of a host name, to be called where it may block.
    fn look_up(&self, host: &str, port: u16) -> LookUp;

    /// Starts to connect. Returns `true` if the connection is already established. The socket is not registered yet.
    fn connect(&mut self, address: &Address) -> io::Result<(SocketKey, bool)>;

    /// Takes ownership of a connected stream socket opened elsewhere. It is not registered yet.
    fn adopt(&mut self, socket: OwnedFd) -> io::Result<(SocketKey, Address)>;

    /// Gives up an accepted socket that is not registered. `None` if this poller cannot.
    fn release(&mut self, _socket: SocketKey) -> Option<Released> {
        None
    }

    /// Takes a socket that another poller has released. It is not registered yet. `None` if that poller is of another kind.
    fn acquire(&mut self, _socket: Released) -> Option<SocketKey> {
        None
    }

    /// Registers a stream socket for events, under `token`.
    fn register(&mut self, socket: SocketKey, token: u64) -> io::Result<()>;

    /// Checks a connecting socket after a writable event: `Ok(true)` if it is established, `Ok(false)` if still in progress, `Err` if it failed.
    fn connect_result(&mut self, socket: SocketKey) -> io::Result<bool>;

    /// This machine's address of an established TCP connection.
    fn local_address(&self, socket: SocketKey) -> Option<SocketAddr>;

    /// Whether both ends of an established TCP connection are the same socket.
    fn self_connected(&mut self, socket: SocketKey) -> bool;

    /// The socket's pending error, if any. Reading it clears it.
    fn take_error(&mut self, socket: SocketKey) -> Option<io::Error>;

    /// Reads into `buffer`. `Ok(0)` is the end of the peer's stream.
    fn read(&mut self, socket: SocketKey, buffer: &mut [u8]) -> io::Result<usize>;

    /// Writes some of `bytes`.
    fn write(&mut self, socket: SocketKey, bytes: &[u8]) -> io::Result<usize>;

    /// Writes some of the bytes in several slices, in order.
    fn write_vectored(&mut self, socket: SocketKey, slices: &[IoSlice<'_>]) -> io::Result<usize>;

    /// As [`Poller::read`] for each of several sockets, in fewer system calls if possible. Appends the results in order.
    fn read_each(&mut self, reads: &mut [(SocketKey, &mut [u8])], results: &mut Vec<io::Result<usize>>) {
        read_one_by_one(self, reads, results);
    }

    /// The same for [`Poller::write`].
    fn write_each(&mut self, writes: &[(SocketKey, &[u8])], results: &mut Vec<io::Result<usize>>) {
        write_one_by_one(self, writes, results);
    }

    /// Closes the outgoing half of the stream.
    fn shutdown_write(&mut self, socket: SocketKey) -> io::Result<()>;

    /// Closes a stream socket or a listener. With `reset`, unsent bytes are discarded and the peer gets a reset (RST).
    fn close(&mut self, socket: SocketKey, reset: bool);
}

pub(super) fn read_one_by_one(
    poller: &mut (impl Poller + ?Sized),
    reads: &mut [(SocketKey, &mut [u8])],
    results: &mut Vec<io::Result<usize>>,
) {
    results.extend(reads.iter_mut().map(|(socket, buffer)| poller.read(*socket, buffer)));
}

pub(super) fn write_one_by_one(
    poller: &mut (impl Poller + ?Sized),
    writes: &[(SocketKey, &[u8])],
    results: &mut Vec<io::Result<usize>>,
) {
    results.extend(writes.iter().map(|(socket, bytes)| poller.write(*socket, bytes)));
}
