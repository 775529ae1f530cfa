//! [`InternalClients`]: the connections of the node's own threads, such as the log archiver.
//!
//! Such a connection has no socket: its requests arrive as mail, and a callback takes its replies. So it depends on no listener, password or
//! certificate, and no other process can open one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_node::SessionId;
use dstore_resp::Reply;

use crate::status::Callback;

/// Maximum time that an orderly shutdown waits for the last requests of the node's own threads.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);

/// Takes each reply of a connection on the loop's thread; it must be fast. It is dropped when the connection closes.
pub type ReplyCallback = Box<dyn FnMut(Reply) + Send>;

/// A message to the loop from a thread of the node that sends commands. The sender chooses a unique number for each connection.
pub enum InternalMail {
    /// Opens a connection that has all rights.
    Open(u64, ReplyCallback),
    /// A request of a connection.
    Request(u64, Vec<Bytes>),
    /// Closes a connection.
    Close(u64),
    /// In an orderly shutdown, call this once the clients are gone, and then wait a few seconds for [`InternalMail::Finished`].
    BeforeStop(Callback<()>),
    /// The threads have sent their last requests.
    Finished,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct InternalClients {
    /// The session of each connection, by the connection's number.
    sessions: BTreeMap<u64, SessionId>,
    callbacks: BTreeMap<SessionId, ReplyCallback>,
    before_stop: Option<Callback<()>>,
    /// Until when the shutdown waits for [`InternalMail::Finished`].
    deadline: Option<Instant>,
}

impl InternalClients {
    pub(crate) fn open(&mut self, connection: u64, session: SessionId, callback: ReplyCallback) {
        self.sessions.insert(connection, session);
        self.callbacks.insert(session, callback);
    }

    pub(crate) fn session(&self, connection: u64) -> Option<SessionId> {
        self.sessions.get(&connection).copied()
    }

    #[inline]
    pub(crate) fn has(&self, session: SessionId) -> bool {
        !self.callbacks.is_empty() && self.callbacks.contains_key(&session)
    }

    pub(crate) fn reply(&mut self, session: SessionId, reply: Reply) {
        if let Some(callback) = self.callbacks.get_mut(&session) {
            callback(reply);
        }
    }

    pub(crate) fn close(&mut self, session: SessionId) {
        self.sessions.retain(|_, open| *open != session);
        self.callbacks.remove(&session);
    }

    pub(crate) fn call_before_stop(&mut self, callback: Callback<()>) {
        self.before_stop = Some(callback);
    }

    pub(crate) fn note_finished(&mut self) {
        self.before_stop = None;
        self.deadline = None;
    }

    /// Whether the loop may stop. The first call tells the threads to finish.
    pub(crate) fn poll_finished(&mut self, now: Instant) -> bool {
        if let Some(callback) = self.before_stop.take() {
            self.deadline = Some(now + FINISH_TIMEOUT);
            callback(());
        }
        self.deadline.is_none_or(|deadline| now >= deadline)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any instant will do
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_waits_for_the_threads_but_not_forever() {
        let (mut clients, now) = (InternalClients::default(), Instant::now());
        assert!(clients.poll_finished(now), "no thread has asked for time");
        let (sender, told) = std::sync::mpsc::channel();
        clients.call_before_stop(Box::new(move |()| sender.send(()).unwrap()));
        assert!(!clients.poll_finished(now) && told.try_recv().is_ok());
        assert!(clients.poll_finished(now + FINISH_TIMEOUT));
        clients.note_finished();
        assert!(clients.poll_finished(now));
    }
}
