//! Events for the audit log: `tracing` events with the target `audit`. The server writes them to a file if it is asked to.
//! Passwords are kept out of it, and out of MONITOR and the slow log.

use bytes::Bytes;
use dstore_resp::CommandId;

use crate::session::Session;

/// Longer arguments and texts are cut.
const ARGUMENT_BYTES_MAX: usize = 256;
const TEXT_BYTES_MAX: usize = 4096;

/// Tells the audit log what a client did, or was refused.
pub(crate) fn audit(session: &Session, event: &'static str, what: impl FnOnce() -> String) {
    let (client, user) = (session.client.address.remote.as_str(), String::from_utf8_lossy(session.user().name()));
    tracing::info!(target: "audit", event, client, user = &*user, what = what());
}

/// A request without its passwords. Rules of users that begin with `>`, `<`, `#` or `!` contain one. The text of an ACL file is left out,
/// since each line may have one.
pub(crate) fn text_of(args: &[Bytes]) -> String {
    let mut text = String::new();
    let (is_load, mut hides_next) = (args[0].eq_ignore_ascii_case(b"kv.loadusers"), false);
    for arg in args {
        if text.len() > TEXT_BYTES_MAX {
            return text + " ...";
        }
        let is_name = text.is_empty();
        let is_file = is_load && !arg.eq_ignore_ascii_case(b"FORCE");
        let is_hidden = !is_name && (std::mem::replace(&mut hides_next, is_password_setting(arg)) || is_file);
        let separator = if text.is_empty() { "" } else { " " };
        let shown = match arg.first() {
            _ if is_hidden => "(redacted)".into(),
            Some(sign @ (b'>' | b'<' | b'#' | b'!')) => format!("{}(redacted)", char::from(*sign)).into(),
            _ => String::from_utf8_lossy(&arg[..arg.len().min(ARGUMENT_BYTES_MAX)]),
        };
        text = text + separator + &shown;
    }
    text
}

/// Whether the value of this setting is a password. Most are Redis's own: dstore refuses them, but clients may try.
fn is_password_setting(name: &[u8]) -> bool {
    let settings = ["requirepass", "masterauth", "primaryauth", "tls-key-file-pass", "tls-client-key-file-pass"];
    settings.iter().any(|setting| name.eq_ignore_ascii_case(setting.as_bytes()))
}

/// The arguments with passwords replaced; none for a command that has no passwords.
pub(crate) fn redacted(id: CommandId, args: &[Bytes]) -> Option<Vec<Bytes>> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_left_out() {
        let text = |line: &str| {
            let args: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
            text_of(&args)
        };
        assert_eq!(text("ACL SETUSER ann on >secret #12 +get"), "ACL SETUSER ann on >(redacted) #(redacted) +get");
        assert_eq!(text("CONFIG SET RequirePass secret timeout 5"), "CONFIG SET RequirePass (redacted) timeout 5");
        assert_eq!(text("KV.LOADUSERS user"), "KV.LOADUSERS (redacted)");
        assert_eq!(text("KV.LOADUSERS FORCE user"), "KV.LOADUSERS FORCE (redacted)");
        assert!(text(&"x ".repeat(10_000)).len() < 5000);
    }
}
