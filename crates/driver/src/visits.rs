//! [`Visits`]: the commands of the web console. Each pipeline has a session of its own, without a socket.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_node::{KeyLocation, SessionId, TurnedAway, Viewer, Visitor};
use dstore_resp::Reply;

use crate::status::Callback;

/// A pipeline of the web console. Without commands, it only checks the user and locates a key.
pub struct Visit {
    /// Whose rights the commands have.
    pub visitor: Visitor,
    /// The key to locate.
    pub key: Bytes,
    /// The requests. Each must have exactly one reply.
    pub commands: Vec<Vec<Bytes>>,
    /// Called with the result.
    pub done: Callback<Result<Visited, TurnedAway>>,
}

/// The result of a [`Visit`].
#[derive(Debug)]
pub struct Visited {
    /// The visitor's user.
    pub viewer: Viewer,
    /// Where the key belongs.
    pub location: KeyLocation,
    /// A reply for each command, for RESP2.
    pub replies: Vec<Reply>,
}

struct OpenVisit {
    visited: Visited,
    commands: usize,
    done: Callback<Result<Visited, TurnedAway>>,
}

/// The visits that wait for replies. Each blocks a thread of the console, which bounds their number.
#[derive(Default)]
pub(crate) struct Visits(BTreeMap<SessionId, OpenVisit>);

impl Visits {
    pub(crate) fn begin(
        &mut self,
        session: SessionId,
        visited: Visited,
        commands: usize,
        done: Callback<Result<Visited, TurnedAway>>,
    ) {
        self.0.insert(session, OpenVisit { visited, commands, done });
    }

    #[inline]
    pub(crate) fn has(&self, session: SessionId) -> bool {
        !self.0.is_empty() && self.0.contains_key(&session)
    }

    /// Takes the next reply of a visit, or none if its session is closed. True if that ends the visit.
    pub(crate) fn handle_reply(&mut self, session: SessionId, reply: Option<Reply>) -> bool {
        let Some(mut open) = self.0.remove(&session) else { return false };
        let Some(reply) = reply else {
            (open.done)(Err(TurnedAway::Closed));
            return true;
        };
        open.visited.replies.push(reply);
        if open.visited.replies.len() < open.commands {
            self.0.insert(session, open);
            return false;
        }
        (open.done)(Ok(open.visited));
        true
    }
}
