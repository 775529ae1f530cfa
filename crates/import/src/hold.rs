//! [`Hold`]: makes the source hold back writes.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::connection::Connection;
use crate::source::Server;

/// The source holds writes back for this time, and is told so again before it is over: if this program dies, the source serves again.
pub(crate) const HOLD: Duration = Duration::from_secs(20);

/// A pause of writes, which a thread renews until it is dropped. It lapses if this process is stopped, so only the replication link tells
/// whether the source has accepted a write.
pub(crate) struct Hold {
    since: Instant,
    /// Dropping the sender ends the thread.
    renewer: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Hold {
    pub(crate) fn begin(server: &Server) -> anyhow::Result<Hold> {
        let (since, mut source) = (Instant::now(), Connection::to_source(server, Duration::ZERO));
        pause(&mut source)?;
        let (sender, receiver) = channel();
        let thread = std::thread::Builder::new().name("hold".to_owned()).spawn(move || {
            while receiver.recv_timeout(HOLD / 4) == Err(RecvTimeoutError::Timeout) {
                // The main thread notices a source that is gone.
                let _ = pause(&mut source);
            }
        })?;
        Ok(Hold { since, renewer: Some((sender, thread)) })
    }

    /// Time since writes are held back.
    pub(crate) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// Lets the source accept writes at once.
    pub(crate) fn lift(mut self, source: &mut Connection) {
        if let Some((sender, thread)) = self.renewer.take() {
            drop(sender);
            let _ = thread.join();
        }
        // Otherwise the pause lapses by itself.
        let _ = source.ask(&["CLIENT", "UNPAUSE"]);
    }
}

/// Holds writes back for [`HOLD`] from now.
pub(crate) fn pause(source: &mut Connection) -> anyhow::Result<()> {
    source.run(0, |client| client.call(&["CLIENT", "PAUSE", &HOLD.as_millis().to_string(), "WRITE"]).map(drop))
}
