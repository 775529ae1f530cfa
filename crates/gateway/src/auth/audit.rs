//! Events for the audit log: `tracing` events with the target `audit`. The server writes them to a file if it is asked to.
//! Passwords are kept out of it, and out of MONITOR and the slow log.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Wrapped, parse_i64};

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
    let is_setting = args[0].eq_ignore_ascii_case(b"config");
    for arg in args {
        if text.len() > TEXT_BYTES_MAX {
            return text + " ...";
        }
        let is_name = text.is_empty();
        let is_file = is_load && !arg.eq_ignore_ascii_case(b"FORCE");
        let is_hidden =
            !is_name && (std::mem::replace(&mut hides_next, is_setting && is_password_setting(arg)) || is_file);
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

/// Whether the value of this setting may be a password. Clients also try Redis's own, such as `masterauth`, and misspell them.
fn is_password_setting(name: &[u8]) -> bool {
    name.windows(4).any(|part| part.eq_ignore_ascii_case(b"pass") || part.eq_ignore_ascii_case(b"auth"))
}

/// The arguments with passwords replaced; none for a command that has no passwords.
pub(crate) fn redacted(mut id: CommandId, args: &[Bytes]) -> Option<Vec<Bytes>> {
    let hide = |from: usize, is_hidden: &dyn Fn(usize) -> bool| {
        let shown = |at: usize| match at.checked_sub(from) {
            Some(within) if is_hidden(within) => Bytes::from_static(b"(redacted)"),
            _ => args[at].clone(),
        };
        Some((0..args.len()).map(shown).collect())
    };
    // Where the innermost request begins.
    let mut from = 0;
    while let Some(at) = inner_request_at(id, &args[from..]) {
        from += at;
        match CommandSpec::find(args.get(from..)?) {
            Some(inner) => id = inner.id,
            // A command that DSTORE lacks may have a password anywhere, as MIGRATE has.
            None => return hide(from, &|at| at >= 1),
        }
    }
    let request = &args[from..];
    match id {
        CommandId::Auth | CommandId::KvLoadUsers => hide(from, &|at| at >= 1),
        CommandId::AclSetUser | CommandId::KvUser | CommandId::KvCluster => hide(from, &|at| at >= 2),
        CommandId::Hello => {
            let public = public_arguments_of_hello(request);
            hide(from, &|at| public.binary_search(&at).is_err())
        }
        CommandId::ConfigSet | CommandId::KvSetting => {
            hide(from, &|at| at >= 2 && is_password_setting(&request[at - 1]))
        }
        _ => None,
    }
}

/// The position of the request that this one carries among its arguments.
fn inner_request_at(id: CommandId, args: &[Bytes]) -> Option<usize> {
    match id {
        CommandId::AclDryRun => Some(3),
        CommandId::CommandGetKeys | CommandId::CommandGetKeysAndFlags => Some(2),
        CommandId::KvOnce | CommandId::KvAtomic => {
            Some(args.len() - Wrapped::split(args).inner.len()).filter(|at| *at > 0)
        }
        _ => None,
    }
}

/// The positions of the arguments of HELLO that are certainly no credentials. Behind a syntax error, any argument may be a password.
fn public_arguments_of_hello(args: &[Bytes]) -> Vec<usize> {
    if args.get(1).is_none_or(|version| !matches!(parse_i64(version), Some(0..=9))) {
        return vec![0];
    }
    let (mut public, mut at) = (vec![0, 1], 2);
    while let Some(option) = args.get(at) {
        if option.eq_ignore_ascii_case(b"AUTH") {
            public.push(at);
            at += 3;
        } else if option.eq_ignore_ascii_case(b"SETNAME") {
            public.extend([at, at + 1]);
            at += 2;
        } else {
            break;
        }
    }
    public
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
