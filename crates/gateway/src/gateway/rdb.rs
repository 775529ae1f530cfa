//! SYNC for `redis-cli --rdb`: checks the request, and passes on the file that another thread writes.
//!
//! ```text
//!  client:  REPLCONF capa eof, REPLCONF rdb-only 1, [REPLCONF rdb-filter-only functions,] SYNC
//!  node:    newlines while it writes the file; then the framed file, or an error; then it closes the connection
//! ```

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_wire::SessionId;

use super::Gateway;
use crate::auth::audit;
use crate::output::{Output, RdbRequest};
use crate::reply::{OrError, fail};
use crate::session::{Blocked, RdbFilter, Session};

const NO_REPLICAS: &str = "ERR SYNC is not supported: a node feeds no replicas; get an .rdb file with `redis-cli --rdb`, or keep \
                           a Redis up to date with `dstore export redis://HOST:PORT --follow`";
const NEEDS_ALL_KEYS: &str = "NOPERM an .rdb file has all keys, and this user may not read all of them";

/// The next step in answering an [`RdbRequest`].
#[derive(Debug)]
pub enum RdbStep {
    /// Nothing to send yet. Before the file, the client gets a newline, which keeps its connection alive.
    Wait,
    /// The next bytes of the file or its framing.
    Data(Bytes),
    /// All bytes were passed on.
    End,
    /// The file cannot be completed, for this reason: one short line.
    Fail(String),
}

/// The state of a client that has asked for an `.rdb` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbClientState {
    /// It takes more data.
    Ready,
    /// It must first read what it has got.
    Slow,
    /// Its transfer has ended.
    Gone,
}

fn may_read_all(session: &Session) -> bool {
    session.user().may_read_all(CommandSpec::of(CommandId::Sync), &[Bytes::from_static(b"SYNC")])
}

impl Gateway {
    /// SYNC. No earlier reply of the session may be owed.
    pub(super) fn request_rdb(&mut self, id: SessionId) -> OrError<()> {
        let Some(session) = self.sessions.get(id) else { return Ok(()) };
        let handshake = session.client.replica_handshake;
        if !handshake.is_rdb_only {
            return fail(NO_REPLICAS);
        } else if !may_read_all(session) {
            return fail(NEEDS_ALL_KEYS);
        }
        let is_functions_only = match handshake.filter {
            RdbFilter::None => false,
            RdbFilter::Functions => true,
            RdbFilter::Unknown => return fail("ERR rdb-filter-only supports only 'functions'"),
        };
        audit(session, "requested", || "SYNC".to_owned());
        self.stop_messages(id);
        self.sessions.block(id, Blocked::Rdb { has_begun: false }, Time::FAR_FUTURE);
        let accepts_eof_mark = handshake.accepts_eof_mark;
        self.out.push(Output::Rdb(RdbRequest { session: id, is_functions_only, accepts_eof_mark }));
        Ok(())
    }

    /// Carries out a step of a client's transfer. Ends the transfer instead if its connection is closing, or its user has lost the right.
    pub fn advance_rdb(&mut self, id: SessionId, step: RdbStep) {
        let Some(session) = self.sessions.get(id) else { return };
        let Some(&Blocked::Rdb { has_begun }) = session.blocked() else { return };
        let version = session.client.resp;
        let raw = |bytes| Output::Reply { session: id, reply: Reply::Encoded(bytes), version };
        let error = match step {
            RdbStep::End => None,
            RdbStep::Fail(why) => Some(format!("ERR {why}")),
            _ if session.is_closing() => Some("ERR the node stops, or the client has ended its input".to_owned()),
            _ if !may_read_all(session) => Some(NEEDS_ALL_KEYS.to_owned()),
            RdbStep::Wait if has_begun || session.client.is_slow => return,
            RdbStep::Wait => return self.out.push(raw(Bytes::from_static(b"\n"))),
            RdbStep::Data(bytes) => {
                self.out.push(raw(bytes));
                return self.sessions.block(id, Blocked::Rdb { has_begun: true }, Time::FAR_FUTURE);
            }
        };
        // Within the file, an error would be taken for data. The client notices that the file's end is missing.
        if let Some(error) = error.filter(|_| !has_begun) {
            self.answer(id, Reply::error(error));
        }
        self.abort([id]);
    }

    /// Whether a client takes more of its file.
    pub fn rdb_client_state(&self, id: SessionId) -> RdbClientState {
        match self.sessions.get(id).filter(|session| matches!(session.blocked(), Some(Blocked::Rdb { .. }))) {
            Some(session) if session.client.is_slow => RdbClientState::Slow,
            Some(_) => RdbClientState::Ready,
            None => RdbClientState::Gone,
        }
    }
}
