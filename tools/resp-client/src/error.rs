//! The errors that a caller can act on, and the one policy that says which of them a retry may cure.
//!
//! An error reply is *permanent* if it is about the command, and *transient* if it is about the server's state at the moment. Some are
//! neither, such as OOM, BUSYKEY and those of modules: a read is repeated after them, and a write counts as refused.

use dstore_resp::Reply;

/// The codes of the errors that describe a server's state at the moment, in Redis, Valkey or DSTORE.
const TRANSIENT_CODES: [&str; 9] =
    ["BUSY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "MISCONF", "NOQUORUM", "NOREPLICAS", "TRYAGAIN", "UNCERTAIN"];
const PERMANENT_CODES: [&str; 3] = ["ERR", "WRONGTYPE", "NOPERM"];

/// An error reply of a server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ErrorReply(String);

impl ErrorReply {
    /// Wraps the text of an error reply, which begins with its code.
    pub fn new(text: impl AsRef<[u8]>) -> ErrorReply {
        ErrorReply(String::from_utf8_lossy(text.as_ref()).into_owned())
    }

    /// The error reply that has caused `error`, if one has.
    pub fn of(error: &anyhow::Error) -> Option<&ErrorReply> {
        error.downcast_ref()
    }

    /// The first word, such as `WRONGTYPE`.
    pub fn code(&self) -> &str {
        self.0.split(' ').next().unwrap_or_default()
    }

    /// The whole reply, with its code.
    pub fn text(&self) -> &str {
        &self.0
    }

    fn is_transient(&self) -> bool {
        TRANSIENT_CODES.contains(&self.code()) || self.0.starts_with("ERR max number of clients")
    }

    fn is_permanent(&self) -> bool {
        PERMANENT_CODES.contains(&self.code()) && !self.is_transient()
    }
}

/// A reply or a value that the tool cannot use, however often it asks.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unusable(pub String);

impl Unusable {
    /// An error with this message.
    pub fn new(why: impl ToString) -> Unusable {
        Unusable(why.to_string())
    }
}

/// The server has ended the connection.
#[derive(Debug, thiserror::Error)]
#[error("the connection was closed")]
pub struct ConnectionClosed;

/// Whether `error` is an error reply with this code.
pub fn has_error_code(error: &anyhow::Error, code: &str) -> bool {
    ErrorReply::of(error).is_some_and(|reply| reply.code() == code)
}

/// Whether the password or the rights are wrong.
pub fn is_auth_error(error: &anyhow::Error) -> bool {
    ErrorReply::of(error).is_some_and(|reply| {
        ["WRONGPASS", "NOAUTH", "NOPERM"].contains(&reply.code()) || reply.0.starts_with("ERR AUTH")
    })
}

/// Whether a retry would fail in the same way.
pub fn is_permanent_error(error: &anyhow::Error) -> bool {
    error.is::<Unusable>()
        || error.is::<dstore_resp::ReplyError>()
        || ErrorReply::of(error).is_some_and(ErrorReply::is_permanent)
}

/// Whether the text of an error reply is about the command itself, so that a retry will not help.
pub fn is_permanent_error_reply(text: &[u8]) -> bool {
    ErrorReply::new(text).is_permanent()
}

/// Whether the text of an error reply is about the server's state at the moment, so that a retry may succeed.
pub fn is_transient_error_reply(text: &[u8]) -> bool {
    ErrorReply::new(text).is_transient()
}

/// Whether a reply is a MOVED or ASK redirection of a Redis Cluster.
pub fn is_redirect(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"MOVED ") || text.starts_with(b"ASK "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_reply_keeps_its_class_under_any_context() {
        for (text, expected) in [
            ("ERR syntax error", (true, false, false)),
            ("ERR max number of clients reached", (false, true, false)),
            ("LOADING", (false, true, false)),
            ("BUSYKEY Target key name already exists.", (false, false, false)),
            ("NOPERM no", (true, false, true)),
            ("WRONGPASS no", (false, false, true)),
        ] {
            let error = anyhow::Error::new(ErrorReply::new(text)).context("the node NOAUTH");
            let found = (is_permanent_error(&error), is_transient_error_reply(text.as_bytes()), is_auth_error(&error));
            assert_eq!(found, expected, "{text}");
        }
        assert!(!has_error_code(&anyhow::anyhow!("LOADING is no reply here"), "LOADING"));
    }
}
