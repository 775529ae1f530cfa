//! Bugs that a test can plant in the driver and its sockets, to check that the simulator finds them. Compiled only with
//! the feature `planted`, which only the simulator's own feature enables.

use bytes::Bytes;
use dstore_node::SessionId;
use dstore_resp::{ProtocolVersion, Reply, encode};

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// The rest of a partial socket write is dropped. This bug lives in the simulator's sockets.
    LoseRestOfWrite,
    /// The request at which a connection was paused is processed again when it resumes.
    TakeRequestAgain,
    /// A reply that exceeds a slow reader's output limit is dropped, and the connection stays open.
    DropReplyOfSlowReader,
    /// The session of a closed connection is given to the next client.
    InheritSession,
    /// A write whose sync failed counts as durable.
    IgnoreFailedSync,
}

impl Planted {
    /// The bugs in sockets and the client protocol.
    pub const OF_CLIENTS: [Planted; 4] =
        [Planted::LoseRestOfWrite, Planted::TakeRequestAgain, Planted::DropReplyOfSlowReader, Planted::InheritSession];
}

/// The planted bug, if any, and its state.
#[derive(Default)]
pub(crate) struct PlantedState {
    bug: Option<Planted>,
    output_high_bytes: usize,
    requests: Vec<(SessionId, Vec<Bytes>)>,
    sessions: Vec<SessionId>,
}

impl PlantedState {
    pub(crate) fn new(output_high_bytes: usize) -> PlantedState {
        PlantedState { output_high_bytes, ..PlantedState::default() }
    }

    pub(crate) fn plant(&mut self, bug: Planted) {
        self.bug = Some(bug);
    }

    pub(crate) fn has(&self, bug: Planted) -> bool {
        self.bug == Some(bug)
    }

    /// Remembers the request at which a session's connection was paused.
    pub(crate) fn keep_request(&mut self, session: SessionId, request: Option<Vec<Bytes>>) {
        self.requests.extend(request.filter(|_| self.has(Planted::TakeRequestAgain)).map(|args| (session, args)));
    }

    pub(crate) fn take_requests(&mut self) -> Vec<(SessionId, Vec<Bytes>)> {
        std::mem::take(&mut self.requests)
    }

    pub(crate) fn drops_reply(&self, unsent_bytes: usize, reply: &Reply, version: ProtocolVersion) -> bool {
        let mut bytes = Vec::new();
        if self.has(Planted::DropReplyOfSlowReader) {
            encode(reply, version, &mut bytes);
        }
        unsent_bytes + bytes.len() > self.output_high_bytes && !bytes.is_empty()
    }

    /// Whether to keep the session of a closed connection for the next client.
    pub(crate) fn keeps_session(&mut self, session: SessionId) -> bool {
        self.sessions.extend(self.has(Planted::InheritSession).then_some(session));
        self.has(Planted::InheritSession)
    }

    pub(crate) fn take_session(&mut self) -> Option<SessionId> {
        self.sessions.pop()
    }
}
