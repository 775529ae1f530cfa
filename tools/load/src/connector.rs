//! Connects to the servers of a [`Target`], and reconnects when a connection breaks. This runs on a separate thread, because connecting may
//! take a second and must not stall the other connections.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use rustls::ClientConfig;

use crate::stream::Stream;

/// Timeout for connecting, and for each read and write of the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait before trying to reconnect again, after no server could be reached.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long new connections skip a server that failed to answer, provided that there are other servers to try.
const SERVER_BACKOFF: Duration = Duration::from_secs(5);

/// The servers under load, and the handshake for a new connection.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// `host:port` of each server. Connections are spread over them.
    pub addresses: Vec<String>,
    /// The TLS configuration for connecting to the servers; `None` for unencrypted connections.
    pub tls: Option<Arc<ClientConfig>>,
    /// A request that each connection begins with, such as AUTH; may be empty. Its reply must be a status.
    pub greeting: Vec<u8>,
}

/// Opens connections, and remembers which servers did not answer.
pub(crate) struct ConnectionOpener {
    target: Target,
    /// For each server, the time of its last failure to answer.
    silent: Vec<Option<Instant>>,
}

impl ConnectionOpener {
    pub(crate) fn new(target: Target) -> ConnectionOpener {
        ConnectionOpener { silent: vec![None; target.addresses.len()], target }
    }

    /// Opens connection number `at`. Connections are assigned to the servers round-robin by number; if the assigned server does not answer,
    /// the following servers are tried.
    pub(crate) fn open(&mut self, at: usize) -> anyhow::Result<Stream> {
        let count = self.silent.len();
        let is_silent = |since: &Option<Instant>| since.is_some_and(|since| since.elapsed() < SERVER_BACKOFF);
        let nobody_answers = self.silent.iter().all(is_silent);
        let mut last = None;
        for place in (at..at + count).map(|place| place % count) {
            if is_silent(&self.silent[place]) && !nobody_answers {
                continue;
            }
            let address = &self.target.addresses[place];
            match Stream::connect(address, self.target.tls.as_ref(), &self.target.greeting, CONNECT_TIMEOUT) {
                Ok(stream) => {
                    self.silent[place] = None;
                    return Ok(stream);
                }
                Err(error) => last = Some(error.context(format!("no connection with {address}"))),
            }
            self.silent[place] = Some(Instant::now());
        }
        Err(last.unwrap_or_else(|| anyhow::anyhow!("no server is given")))
    }
}

/// A handle of the thread that reopens broken connections. Dropping the handle ends the thread.
pub(crate) struct Reconnector {
    lost: Sender<usize>,
    opened: Receiver<(usize, Stream)>,
    /// Dropping this field tells the thread to stop.
    _alive: Arc<()>,
}

impl Reconnector {
    pub(crate) fn start(mut opener: ConnectionOpener) -> std::io::Result<Reconnector> {
        let (lost, wanted) = channel();
        let (done, opened) = channel();
        let alive = Arc::new(());
        let is_wanted = Arc::downgrade(&alive);
        let work = move || {
            for at in wanted {
                while is_wanted.strong_count() > 0 {
                    match opener.open(at) {
                        Ok(stream) => {
                            // The receiver is gone if the run has just ended.
                            let _ = done.send((at, stream));
                            break;
                        }
                        Err(_) => std::thread::sleep(RETRY_INTERVAL),
                    }
                }
            }
        };
        std::thread::Builder::new().name("connector".to_owned()).spawn(work)?;
        Ok(Reconnector { lost, opened, _alive: alive })
    }

    /// Asks the background thread to reopen connection number `at`.
    pub(crate) fn request_reconnect(&self, at: usize) {
        // The send fails only if the thread has panicked. The run then finishes without this connection.
        let _ = self.lost.send(at);
    }

    /// Returns the next connection that the thread has reopened, with its number. Returns `None` without blocking if no connection is
    /// ready.
    pub(crate) fn next_reconnected(&self) -> Option<(usize, Stream)> {
        self.opened.try_recv().ok()
    }
}
