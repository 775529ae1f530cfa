//! [`Slot`]: a reply that is still owed to a client, or an invalidation that must follow one.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};
use dstore_wire::Command;

/// A reply that is still owed.
#[derive(Debug)]
pub(crate) enum Slot {
    /// The reply is known and waits for earlier ones.
    Ready { reply: Reply, version: ProtocolVersion },
    /// Not a reply: an invalidation of cached keys that must follow the earlier replies.
    Void(Void),
    /// Waits for a result. If the client wants no reply, it is dropped then.
    Pending { expects: Expects, version: ProtocolVersion, muted: bool },
}

/// What a result is used for.
#[derive(Debug)]
pub(crate) enum Expects {
    /// A command's reply.
    Reply,
    /// The reply of a blocking command. Later requests wait for it, and are checked against the rights of that time.
    Unblocked,
    /// The result of a change of users, and the request without its passwords, for the audit log.
    Users { what: String },
    /// The replies of an EXEC; some of its commands may run on the gateway.
    Exec(Vec<Part>),
    /// The versions of watched keys, for the transaction with this number.
    Versions { transaction: u64, db: u8, keys: Vec<Bytes> },
}

/// A command within a transaction.
#[derive(Debug)]
pub(crate) enum Part {
    /// Runs on the range.
    Range,
    /// Runs on the gateway after the range has succeeded.
    Here(Command),
    /// A PUBLISH that runs on the range, with its reply.
    Published(Reply),
    /// Changes users on the range.
    Users {
        /// The request, for the audit log.
        what: String,
    },
    /// Does not run: the client has lost the right since it was queued.
    Refused(Reply),
}

impl Part {
    /// Whether what it changes counts only from the reply on, so that later requests wait for it.
    pub(crate) fn changes_session(&self) -> bool {
        matches!(self, Part::Here(_) | Part::Users { .. })
    }
}

/// The keys to invalidate: some, or all.
#[derive(Clone, Debug)]
pub(crate) enum Void {
    Keys(Vec<Bytes>),
    All,
}

impl Void {
    /// Its approximate size in memory.
    pub(crate) fn bytes_len(&self) -> usize {
        let names = if let Void::Keys(names) = self { &names[..] } else { &[] };
        size_of::<Slot>() + names.iter().map(|name| size_of::<Bytes>() + name.len()).sum::<usize>()
    }
}
