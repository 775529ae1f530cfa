//! Events for the audit log: `tracing` events with the target `audit`. The server writes them to a file if it is asked to.

use bytes::Bytes;
use dstore_wire::SessionId;

use super::monitor::is_password_setting;
use super::state::Gateway;

/// Longer arguments and texts are cut.
const ARGUMENT_BYTES_MAX: usize = 256;
const TEXT_BYTES_MAX: usize = 4096;

impl Gateway {
    /// Tells the audit log what a client did, or was refused.
    pub(super) fn audit(&self, id: SessionId, event: &'static str, what: impl FnOnce() -> String) {
        if !tracing::enabled!(target: "audit", tracing::Level::INFO) {
            return;
        }
        let Some(session) = self.sessions.get(id) else { return };
        let (client, user) = (session.address.remote.as_str(), String::from_utf8_lossy(session.user.name()));
        tracing::info!(target: "audit", event, client, user = &*user, what = what());
    }
}

/// A request without its passwords. Rules of users that begin with `>`, `<`, `#` or `!` contain one. The text of an ACL file is left out,
/// since each line may have one.
pub(super) fn text_of(args: &[Bytes]) -> String {
    let mut text = String::new();
    let mut hides_next = args[0].eq_ignore_ascii_case(b"kv.loadusers");
    for arg in args {
        if text.len() > TEXT_BYTES_MAX {
            return text + " ...";
        }
        let is_name = text.is_empty();
        let is_hidden = !is_name && std::mem::replace(&mut hides_next, is_password_setting(arg));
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
        assert!(text(&"x ".repeat(10_000)).len() < 5000);
    }
}
