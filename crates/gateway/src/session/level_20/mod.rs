//! Large requests at feature level 20, where the changes of a request must fit into one log entry. This module goes with that level.
//!
//! DEL, UNLINK and FT.DROPINDEX DD then run as several commands. Other large requests are refused.

mod deletion;
mod index_drop;

use bytes::Bytes;
use dstore_resp::{CommandSpec, Reply};
use dstore_wire::Command;

use self::deletion::Deletion;
use self::index_drop::IndexDrop;
use crate::reply::{OrError, fail};

const LEVEL: u32 = 20;

/// Maximum keys that one command may change atomically. A larger deletion runs in chunks.
const CHANGED_KEYS_MAX: usize = 50_000;
// Plain commands do not come here.
const _: () = assert!(dstore_dispatch::FORWARDED_ARGUMENTS_MAX <= CHANGED_KEYS_MAX);

/// Refuses a command that changes too many keys. `may_run_in_chunks` is false in a MULTI, and with a wrapper such as KV.ONCE.
#[inline]
pub(crate) fn check_key_count(
    spec: &CommandSpec,
    args: &[Bytes],
    may_run_in_chunks: bool,
    level: impl FnOnce() -> u32,
) -> OrError<()> {
    if args.len() > CHANGED_KEYS_MAX
        && level() <= LEVEL
        && spec.writes()
        && !(may_run_in_chunks && Deletion::takes(spec))
        && spec.keys(args).count() > CHANGED_KEYS_MAX
    {
        return fail(format!(
            "ERR too many keys: one command may change {CHANGED_KEYS_MAX} until the upgrade is final; use several commands"
        ));
    }
    Ok(())
}

/// A request that the gateway runs as several commands.
#[derive(Debug)]
pub(crate) enum ChunkedRequest {
    Keys(Deletion),
    Index(IndexDrop),
}

impl ChunkedRequest {
    /// Whether a command must run in chunks.
    #[inline]
    pub(crate) fn takes(command: &Command, level: impl FnOnce() -> u32) -> bool {
        let is_large_deletion = command.args.len() > 1 + CHANGED_KEYS_MAX && Deletion::takes(command.spec);
        (is_large_deletion || IndexDrop::takes(command)) && level() <= LEVEL
    }

    pub(crate) fn new(command: Command) -> ChunkedRequest {
        match Deletion::takes(command.spec) {
            true => ChunkedRequest::Keys(Deletion::new(command)),
            false => ChunkedRequest::Index(IndexDrop::new(command)),
        }
    }

    /// Whether it drops an index, and has got the reply to its first command.
    pub(super) fn continues_index_drop(&self) -> bool {
        matches!(self, ChunkedRequest::Index(index_drop) if index_drop.has_listed())
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            ChunkedRequest::Keys(deletion) => deletion.memory_bytes(),
            ChunkedRequest::Index(index_drop) => index_drop.memory_bytes(),
        }
    }

    pub(crate) fn next_command(&mut self) -> Command {
        match self {
            ChunkedRequest::Keys(deletion) => deletion.next_chunk(),
            ChunkedRequest::Index(index_drop) => index_drop.next_command(),
        }
    }

    /// Takes the reply to the last command. Returns the reply for the client, unless another command must follow.
    pub(crate) fn handle_reply(&mut self, reply: Reply) -> Option<Reply> {
        match self {
            ChunkedRequest::Keys(deletion) => deletion.handle_reply(reply),
            ChunkedRequest::Index(index_drop) => index_drop.handle_reply(reply),
        }
    }
}
