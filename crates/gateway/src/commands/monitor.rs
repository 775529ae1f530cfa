//! MONITOR: shows the commands of this node's clients as they arrive, and the calls of their scripts when these have ended.
//!
//! A line is held until a leader has confirmed the users, because a monitor may have lost its right without this node knowing.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Group, Reply};
use dstore_wire::{Now, SessionId};

use crate::auth::Auth;
use crate::output::Outbox;
use crate::session::{Session, Sessions};

/// Longer arguments are cut.
const ARG_BYTES_MAX: usize = 16 << 10;
/// Further arguments are left out of a longer line.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Maximum size of the lines that wait for a confirmation of the users.
const HELD_BYTES_MAX: usize = 32 << 20;

/// The sessions in MONITOR mode.
#[derive(Default)]
pub(crate) struct Monitors {
    sessions: BTreeSet<SessionId>,
    /// Each line with the question about the users that it waits for.
    held: VecDeque<(u64, Bytes)>,
    held_bytes: usize,
}

impl Monitors {
    pub(crate) fn set(&mut self, id: SessionId, is_on: bool) {
        _ = if is_on { self.sessions.insert(id) } else { self.sessions.remove(&id) };
        if self.sessions.is_empty() {
            *self = Monitors::default();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub(crate) fn contains(&self, id: SessionId) -> bool {
        self.sessions.contains(&id)
    }

    /// The monitors whose user may no longer send MONITOR.
    pub(crate) fn without_right(&self, sessions: &Sessions) -> Vec<SessionId> {
        let (spec, args) = (CommandSpec::of(CommandId::Monitor), [Bytes::from("MONITOR")]);
        let all = self.sessions.iter().filter_map(|id| sessions.get(*id));
        all.filter(|session| !session.user().allows(spec, &args, session.client.db)).map(Session::id).collect()
    }

    /// Whether there are monitors, and they may see this command.
    pub(crate) fn want(&self, spec: &CommandSpec) -> bool {
        // Redis skips scripts as well, and then shows them before what they call.
        let is_hidden = || spec.flags.has(CommandFlags::SKIP_MONITOR) && spec.group != Group::Scripting;
        !self.is_empty() && !spec.flags.has(CommandFlags::ADMIN) && !is_hidden()
    }

    /// Keeps a line until this question about the users is answered.
    pub(crate) fn hold(&mut self, question: u64, line: Bytes) {
        self.held_bytes += line.len();
        self.held.push_back((question, line));
    }

    /// Sends the lines whose question is answered. Returns the monitors that would miss a line, and so must be disconnected: those that
    /// do not read, or all if too many lines are held.
    pub(crate) fn release(&mut self, auth: &Auth, sessions: &Sessions, out: &mut Outbox) -> Vec<SessionId> {
        let all = || self.sessions.iter().filter_map(|id| sessions.get(*id));
        let mut has_sent = false;
        while let Some((_, line)) = self.held.pop_front_if(|(question, _)| auth.has_confirmed(*question)) {
            self.held_bytes -= line.len();
            has_sent = true;
            all()
                .filter(|session| !session.client.is_slow)
                .for_each(|session| session.push(Reply::Status(line.clone()), out));
        }
        let is_full = self.held_bytes > HELD_BYTES_MAX;
        all().filter(|session| is_full || (has_sent && session.client.is_slow)).map(Session::id).collect()
    }
}

/// What monitors see of a command: the time, its database and where it comes from, and its arguments.
pub(crate) fn line(now: Now, db: u8, from: &str, args: &[Bytes]) -> Bytes {
    let (seconds, micros) = (now.wall_us / 1_000_000, now.wall_us % 1_000_000);
    let mut line = format!("{seconds}.{micros:06} [{db} {from}]").into_bytes();
    for arg in args {
        line.push(b' ');
        let shown = &arg[..arg.len().min(ARG_BYTES_MAX)];
        quote(shown, &mut line);
        if shown.len() < arg.len() {
            line.extend(format!("... ({} more bytes)", arg.len() - shown.len()).into_bytes());
        }
        if line.len() > LINE_BYTES_MAX {
            line.extend(b" ...");
            break;
        }
    }
    line.into()
}

/// Quotes a text and escapes unprintable bytes.
fn quote(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' => out.extend([b'\\', *byte]),
            b'\n' => out.extend(b"\\n"),
            b'\r' => out.extend(b"\\r"),
            b'\t' => out.extend(b"\\t"),
            0x07 => out.extend(b"\\a"),
            0x08 => out.extend(b"\\b"),
            b' '..=b'~' => out.push(*byte),
            _ => {
                let digit = |number: u8| b"0123456789abcdef"[usize::from(number)];
                out.extend([b'\\', b'x', digit(byte >> 4), digit(byte & 15)]);
            }
        }
    }
    out.push(b'"');
}
