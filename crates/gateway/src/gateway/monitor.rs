//! MONITOR: shows the commands of this node's clients as they arrive.

use bytes::Bytes;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Group, Reply};
use dstore_wire::SessionId;

use super::state::Gateway;
use crate::at::At;
use crate::output::Output;

/// Longer arguments are cut.
const ARG_BYTES_MAX: usize = 16 << 10;
/// Further arguments are left out of a longer line.
const LINE_BYTES_MAX: usize = 64 << 10;

impl Gateway {
    /// MONITOR
    pub(super) fn monitor(&mut self, id: SessionId) -> Reply {
        // Drop closed sessions, and this one if it was registered before.
        let sessions = &self.sessions;
        self.monitors.retain(|id| sessions.get(*id).is_some_and(|session| session.monitors));
        if let Some(session) = self.sessions.get_mut(id)
            && !session.monitors
        {
            session.monitors = true;
            self.monitors.push(id);
        }
        self.show_calls_of_scripts(true);
        Reply::OK
    }

    /// Sends a command to the monitoring sessions, unless it must stay hidden.
    pub(super) fn show(&mut self, at: At<'_>, id: SessionId, spec: &CommandSpec, args: &[Bytes], db: u8) {
        // Redis skips scripts as well, and then shows them before what they call.
        let is_hidden = spec.flags.has(CommandFlags::SKIP_MONITOR) && spec.group != Group::Scripting;
        if self.monitors.is_empty() || spec.flags.has(CommandFlags::ADMIN) || is_hidden {
            return;
        }
        let Some(from) = self.sessions.get(id).map(|session| session.address.remote.clone()) else { return };
        self.tell_monitors(&line(at, (db, &from), redacted(spec.id, args).as_deref().unwrap_or(args)));
    }

    /// Sends a command that a script has called.
    pub(super) fn show_called(&mut self, at: At<'_>, db: u8, args: &[Bytes]) {
        self.tell_monitors(&line(at, (db, "lua"), args));
    }

    /// Turns on or off that ranges tell the arguments of commands that scripts call.
    fn show_calls_of_scripts(&mut self, wanted: bool) {
        if std::mem::replace(&mut self.limits.commands.shows_calls, wanted) != wanted {
            self.outputs.push_back(Output::Limits(Box::new(self.limits.commands.clone())));
        }
    }

    fn tell_monitors(&mut self, line: &Bytes) {
        for monitor in std::mem::take(&mut self.monitors) {
            let Some(session) = self.sessions.get_mut(monitor).filter(|session| session.monitors) else { continue };
            if session.stalled {
                // A monitor that does not read is disconnected: nothing is buffered for it.
                self.close_at_once(monitor);
                continue;
            }
            let version = session.resp;
            self.outputs.push_back(Output::Reply { session: monitor, reply: Reply::Status(line.clone()), version });
            self.monitors.push(monitor);
        }
        if self.monitors.is_empty() {
            self.show_calls_of_scripts(false);
        }
    }
}

/// What monitors see of a command: the time, its database and where it comes from, and its arguments.
fn line(at: At<'_>, (db, from): (u8, &str), args: &[Bytes]) -> Bytes {
    let (seconds, micros) = (at.now.wall_us / 1_000_000, at.now.wall_us % 1_000_000);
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

/// Whether the value of this setting is a password. Most are Redis's own: dstore refuses them, but clients may try.
pub(super) fn is_password_setting(name: &[u8]) -> bool {
    let settings = ["requirepass", "masterauth", "primaryauth", "tls-key-file-pass", "tls-client-key-file-pass"];
    settings.iter().any(|setting| name.eq_ignore_ascii_case(setting.as_bytes()))
}

/// The arguments with passwords replaced; none for a command that has no passwords.
pub(super) fn redacted(id: CommandId, args: &[Bytes]) -> Option<Vec<Bytes>> {
    let hide = |is_hidden: &dyn Fn(usize) -> bool| {
        let shown = |at| if is_hidden(at) { Bytes::from_static(b"(redacted)") } else { args[at].clone() };
        Some((0..args.len()).map(shown).collect())
    };
    match id {
        CommandId::Auth | CommandId::KvLoadUsers => hide(&|at| at >= 1),
        CommandId::AclSetUser | CommandId::KvUser => hide(&|at| at >= 2),
        CommandId::Hello => {
            let auth = args.iter().skip(2).position(|arg| arg.eq_ignore_ascii_case(b"AUTH"))? + 2;
            hide(&|at| at == auth + 1 || at == auth + 2)
        }
        CommandId::ConfigSet => hide(&|at| at > 2 && is_password_setting(&args[at - 1])),
        _ => None,
    }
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
