//! KV.PAUSE: CLIENT PAUSE WRITE, CLIENT UNPAUSE and CLIENT KILL for some keys, so that their applications can move while the others write.
//!
//! Every node runs it for its own clients, as it does these commands.

use bytes::Bytes;
use dstore_kv::{ArgumentReader, PausedKeys};
use dstore_raft::Time;
use dstore_resp::{CommandId, DatabaseCount};
use dstore_wire::{Command, SessionId};

use super::Gateway;
use crate::env::Env;
use crate::reply::{OrError, SYNTAX, database, fail, milliseconds};
use crate::session::{Held, Session};

/// During a pause, each write is matched against the patterns of all selections. So both are limited.
const SELECTIONS_MAX: usize = 16;
const PATTERNS_MAX: usize = 256;

impl Gateway {
    /// This node's share of `KV.PAUSE BEGIN timeout | END | DISCONNECT [DB db | MATCH pattern] ...`. Returns the number of clients that it
    /// has disconnected. `asker` is the calling client, if it is connected here.
    pub(super) fn pause_keys(&mut self, env: Env<'_>, asker: Option<SessionId>, args: &[Bytes]) -> OrError<i64> {
        let (now, mut reader) = (env.now.mono, ArgumentReader::new(&args[1..]));
        if let Some([timeout]) = reader.accept_with("BEGIN") {
            let (length, keys) = (milliseconds(timeout)?, parse_keys(reader)?);
            if self.sessions.pauses.selections(now).filter(|other| **other != keys).count() >= SELECTIONS_MAX {
                return fail(format!("ERR {SELECTIONS_MAX} selections of keys are paused already"));
            }
            self.sessions.pauses.begin(now, length, Held::WritesTo(keys));
            self.unblock_moves_into_paused_keys(now);
        } else if reader.accept("END") {
            self.sessions.unpause(now, Some(&parse_keys(reader)?));
        } else if reader.accept("DISCONNECT") {
            let keys = parse_keys(reader)?;
            let ids =
                self.sessions.select(|session| Some(session.id()) != asker && self.uses_keys(env, session, &keys));
            let count = ids.len();
            self.abort(ids);
            return Ok(count as i64);
        } else {
            return fail(SYNTAX);
        }
        Ok(0)
    }

    /// Ends the wait of each command that would move an element from another key into a paused one, as a timeout does. A push to that other
    /// key does not wait. Call it regularly, since a command that was admitted before the pause may begin to wait later.
    pub(super) fn unblock_moves_into_paused_keys(&mut self, now: Time) {
        if !self.sessions.pauses.is_any(now) {
            return;
        }
        let moves_into = |Command { spec, args, db, .. }: &Command| {
            matches!(spec.id, CommandId::BLMove | CommandId::BRPopLPush)
                && self.sessions.pauses.selections(now).any(|keys| !keys.has(*db, &args[1]) && keys.has(*db, &args[2]))
        };
        for id in self.sessions.select(|it| self.dispatcher.sender.blocking_command(it.id()).is_some_and(moves_into)) {
            self.dispatcher.sender.unblock(id, false);
        }
    }

    /// Whether a client waits to write these keys, waits for their data, or has selected a database of which all are paused.
    fn uses_keys(&self, env: Env<'_>, session: &Session, keys: &PausedKeys) -> bool {
        let id = session.id();
        let names_one = |command: &Command| command.keys().any(|name| keys.has(command.db, name));
        let is_normal = !session.is_closing() && !self.pubsub.is_subscriber(id) && !self.monitors.contains(id);
        (is_normal && keys.has_all_of(session.client.db))
            || session.is_held_for(env, self.auth.databases(), keys)
            || self.dispatcher.sender.blocking_command(id).is_some_and(names_one)
    }
}

fn parse_keys(mut reader: ArgumentReader<'_>) -> OrError<PausedKeys> {
    let mut keys = PausedKeys::default();
    while reader.has_more() {
        if let Some([number]) = reader.accept_with("DB") {
            keys.databases.push(database(number, DatabaseCount::MAX)?);
        } else if let Some([pattern]) = reader.accept_with("MATCH") {
            // A copy does not keep the buffer of the request alive.
            keys.patterns.push(Bytes::copy_from_slice(pattern));
        } else {
            return fail(SYNTAX);
        }
    }
    if keys.patterns.len() > PATTERNS_MAX {
        return fail(format!("ERR KV.PAUSE takes up to {PATTERNS_MAX} patterns"));
    }
    keys.databases.sort_unstable();
    keys.databases.dedup();
    keys.patterns.sort_unstable();
    Ok(keys)
}
