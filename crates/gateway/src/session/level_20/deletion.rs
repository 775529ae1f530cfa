//! [`Deletion`]: a DEL or UNLINK of too many keys for one log entry, at feature level 20.
//!
//! The gateway sends the keys in *chunks*, one after the other, and adds up the replies. Each chunk is an ordinary command, so it is
//! atomic and runs at most once. The deletion as a whole is not atomic. Later requests of the connection wait for its end.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply, parse_i64};
use dstore_wire::{Command, bytes_of};

use crate::reply::{WRONG_OUTCOME, error_text};

/// A chunk ends at so many keys or bytes. It takes the event loop a few milliseconds.
pub(super) const CHUNK_KEYS_MAX: usize = 1_000;
pub(super) const CHUNK_BYTES_MAX: usize = 256 << 10;

/// The keys that a large deletion has yet to send, and its result so far.
#[derive(Debug)]
pub(crate) struct Deletion {
    /// The command without its keys.
    command: Command,
    unsent: std::vec::IntoIter<Bytes>,
    unsent_bytes: usize,
    named: usize,
    /// The keys of the chunks that have succeeded, and how many of them existed.
    finished: usize,
    deleted: i64,
}

impl Deletion {
    /// Whether this command can run in chunks.
    pub(crate) fn takes(spec: &CommandSpec) -> bool {
        matches!(spec.id, CommandId::Del | CommandId::Unlink)
    }

    pub(crate) fn new(mut command: Command) -> Deletion {
        let mut unsent = std::mem::take(&mut command.args).into_iter();
        command.args.extend(unsent.next());
        let (named, unsent_bytes) = (unsent.len(), bytes_of(unsent.as_slice()));
        Deletion { command, unsent, unsent_bytes, named, finished: 0, deleted: 0 }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.unsent_bytes + self.named * size_of::<Bytes>()
    }

    /// The command for the next chunk.
    pub(crate) fn next_chunk(&mut self) -> Command {
        let (mut chunk, mut bytes) = (self.command.clone(), 0);
        for key in self.unsent.by_ref().take(CHUNK_KEYS_MAX) {
            bytes += key.len();
            chunk.args.push(key);
            if bytes >= CHUNK_BYTES_MAX {
                break;
            }
        }
        self.unsent_bytes -= bytes;
        chunk
    }

    /// Takes the reply to a chunk. Returns the reply for the client, unless another chunk must follow.
    pub(crate) fn handle_reply(&mut self, reply: Reply) -> Option<Reply> {
        let Some(deleted) = integer_of(&reply) else { return Some(self.failure(reply)) };
        self.deleted = self.deleted.saturating_add(deleted);
        self.finished = self.named - self.unsent.len();
        (self.finished == self.named).then_some(Reply::Integer(self.deleted))
    }

    /// The error for a failed chunk. Codes such as NOQUORUM promise that nothing was done, which holds only for the first chunk.
    fn failure(&self, reply: Reply) -> Reply {
        let cause = error_text(&reply).unwrap_or(WRONG_OUTCOME.as_bytes());
        if self.finished == 0 || cause.starts_with(b"UNCERTAIN") {
            return reply;
        }
        let (Deletion { finished, named, .. }, cause) = (self, String::from_utf8_lossy(cause.trim_ascii_end()));
        Reply::error(format!("PARTIAL only the first {finished} of {named} keys were deleted; for the others: {cause}"))
    }
}

/// The number in a reply, which a leader on another node has already encoded.
pub(super) fn integer_of(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Integer(number) => Some(*number),
        Reply::Encoded(bytes) => parse_i64(bytes.strip_prefix(b":")?.trim_ascii_end()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deletion(keys: usize, key_bytes: usize) -> Deletion {
        let args = [vec![Bytes::from("DEL")], vec![Bytes::from(vec![b'k'; key_bytes]); keys]].concat();
        Deletion::new(Command::new(CommandSpec::of(CommandId::Del), args, 0))
    }

    #[test]
    fn long_keys_make_short_chunks() {
        assert_eq!(deletion(100, 64 << 10).next_chunk().args.len(), 1 + 4);
    }

    #[test]
    fn an_error_says_that_nothing_was_done_only_if_that_is_true() {
        let mut deletion = deletion(2_500, 1);
        deletion.next_chunk();
        assert_eq!(deletion.failure(Reply::error("NOQUORUM no")), Reply::error("NOQUORUM no"));
        assert_eq!(deletion.handle_reply(Reply::Encoded(":7\r\n".into())), None);
        deletion.next_chunk();
        assert_eq!(deletion.failure(Reply::error("UNCERTAIN maybe")), Reply::error("UNCERTAIN maybe"));
        let expected =
            Reply::error("PARTIAL only the first 1000 of 2500 keys were deleted; for the others: NOQUORUM no");
        assert_eq!(deletion.handle_reply(Reply::Encoded("-NOQUORUM no\r\n".into())), Some(expected));
    }
}
