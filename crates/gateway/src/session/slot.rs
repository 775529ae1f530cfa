//! [`Slot`]: a reply that a session is owed, and what it waits for.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use super::{ChunkedRequest, Step};

/// A reply that is still owed.
#[derive(Debug)]
pub(super) enum Slot {
    Ready(Ready),
    Pending(Pending),
}

impl Slot {
    #[inline]
    pub(super) fn is_ahead(&self) -> bool {
        matches!(self, Slot::Pending(Pending { expects: Expects::Ahead, .. }))
    }
}

/// What only waits for earlier replies.
#[derive(Debug)]
pub(crate) enum Ready {
    Reply(Reply, ProtocolVersion),
    Invalidation(Invalidation),
}

/// A reply that waits for an outcome.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) expects: Expects,
    /// None if the client wants no reply.
    pub(crate) version: Option<ProtocolVersion>,
    pub(super) request_bytes: usize,
}

/// What an outcome is used for.
#[derive(Debug)]
pub(crate) enum Expects {
    /// A command's reply.
    Reply,
    /// The reply of a blocking command.
    Unblocked,
    /// The reply of a command that was sent ahead, behind a blocking pop. Such slots are the last ones.
    Ahead,
    /// The rows of an aggregation, which may open a cursor.
    Rows,
    /// The result of a change of users, and the request without its passwords, for the audit log.
    Users { what: String },
    /// The replies of an EXEC; some of its commands may run on the gateway.
    Exec(Vec<Step>),
    /// The versions of watched keys, for the transaction with this number.
    Versions { transaction: u64 },
    /// The reply to one chunk of a large deletion.
    Chunk(Box<ChunkedRequest>),
}

impl Expects {
    /// Whether later requests wait for this reply, so that they run with the settings and rights of that time.
    #[inline]
    pub(super) fn is_barrier(&self) -> bool {
        match self {
            Expects::Reply | Expects::Versions { .. } => false,
            Expects::Rows | Expects::Unblocked | Expects::Ahead => true,
            Expects::Users { .. } | Expects::Chunk(_) => true,
            Expects::Exec(steps) => steps.iter().any(|step| matches!(step, Step::Here(_) | Step::Users { .. })),
        }
    }
}

/// The keys to invalidate: some, or all.
#[derive(Clone, Debug)]
pub(crate) enum Invalidation {
    Keys(Vec<Bytes>),
    /// For BCAST: keys with this prefix.
    Prefixed(Bytes, Vec<Bytes>),
    All,
}

impl Invalidation {
    /// Its approximate size in memory.
    pub(crate) fn bytes_len(&self) -> usize {
        let names =
            if let Invalidation::Keys(names) | Invalidation::Prefixed(_, names) = self { &names[..] } else { &[] };
        size_of::<Slot>() + names.iter().map(|name| size_of::<Bytes>() + name.len()).sum::<usize>()
    }
}
