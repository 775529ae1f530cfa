//! MONITOR: shows the commands of this node's clients as they arrive, and the calls of their scripts when these have ended.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_resp::{CommandFlags, CommandSpec, Group, Reply};
use dstore_wire::{Now, SessionId};

use crate::output::Outbox;
use crate::session::{Session, Sessions};

/// Longer arguments are cut.
const ARG_BYTES_MAX: usize = 16 << 10;
/// Further arguments are left out of a longer line.
const LINE_BYTES_MAX: usize = 64 << 10;

/// The sessions in MONITOR mode.
#[derive(Default)]
pub(crate) struct Monitors(BTreeSet<SessionId>);

impl Monitors {
    pub(crate) fn set(&mut self, id: SessionId, is_on: bool) {
        _ = if is_on { self.0.insert(id) } else { self.0.remove(&id) };
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, id: SessionId) -> bool {
        self.0.contains(&id)
    }

    /// Whether there are monitors, and they may see this command.
    pub(crate) fn want(&self, spec: &CommandSpec) -> bool {
        // Redis skips scripts as well, and then shows them before what they call.
        let is_hidden = || spec.flags.has(CommandFlags::SKIP_MONITOR) && spec.group != Group::Scripting;
        !self.0.is_empty() && !spec.flags.has(CommandFlags::ADMIN) && !is_hidden()
    }

    /// Sends a line. Returns the monitors that do not read: nothing is buffered for them, so they must be disconnected.
    pub(crate) fn send(&self, line: &Bytes, sessions: &Sessions, out: &mut Outbox) -> Vec<SessionId> {
        let all = || self.0.iter().filter_map(|id| sessions.get(*id));
        all()
            .filter(|session| !session.client.is_slow)
            .for_each(|session| session.push(Reply::Status(line.clone()), out));
        all().filter(|session| session.client.is_slow).map(Session::id).collect()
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
