//! FT.CURSOR READ, which may block its session until its rows have come from a temporary file.

use dstore_resp::Reply;
use dstore_wire::spool::SpoolBlock;
use dstore_wire::{Command, SessionId};

use super::Gateway;
use crate::commands::cursors::BLOCK_RETRY_INTERVAL;
use crate::env::Env;
use crate::reply::OrError;
use crate::session::{Blocked, Sessions};

impl Gateway {
    /// Returns the reply, or blocks the session.
    pub(super) fn run_cursor_command(
        &mut self,
        env: Env<'_>,
        id: SessionId,
        command: &Command,
    ) -> OrError<Option<Reply>> {
        let Some(session) = self.sessions.get(id) else { return Ok(None) };
        let reply = self.cursors.command(env.now.mono, session.user(), Some(id), command)?;
        Ok(reply.or_else(|| self.poll_cursor_read(env, id)))
    }

    /// Returns the reply to a waiting read, or blocks the session again.
    pub(super) fn poll_cursor_read(&mut self, env: Env<'_>, id: SessionId) -> Option<Reply> {
        let reply = self.cursors.poll_read(env.now.mono, id, &mut self.dispatcher.spools);
        if reply.is_none() {
            self.sessions.block(id, Blocked::CursorRead, env.now.mono + BLOCK_RETRY_INTERVAL);
        }
        reply
    }

    #[cold]
    pub(super) fn handle_spool_block(&mut self, env: Env<'_>, block: &SpoolBlock) {
        for id in self.cursors.handle_block(env.now.mono, block) {
            if awaits_rows(&self.sessions, id) {
                self.wake(env, id);
            }
        }
    }
}

/// Whether a session's read, or its EXEC, waits for a block.
pub(super) fn awaits_rows(sessions: &Sessions, id: SessionId) -> bool {
    sessions.is_blocked_by(id, &Blocked::CursorRead) || sessions.is_blocked_by(id, &Blocked::CursorPrefetch)
}
