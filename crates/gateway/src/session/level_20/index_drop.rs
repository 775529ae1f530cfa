//! [`IndexDrop`]: drops an index with its documents, at feature level 20. As one command, a large drop would hold up all other clients for seconds.
//!
//! ```text
//!  FT.DROPINDEX i DD _LIST ──> OK: the index was small, and is dropped atomically
//!         └──> its documents ──> FT.DROPINDEX i DD _CHUNK fingerprint document ... ──> ... ──> FT.DROPINDEX i DD _LAST fingerprint
//! ```
//!
//! A listed document is a key with its version, which only the range reads. A chunk spares the keys that a write has taken out of the index.
//! The last command deletes the documents that were written meanwhile, and the index. So a drop that has failed can be repeated.

use bytes::{Buf, Bytes};
use dstore_resp::{CommandId, Reply};
use dstore_wire::Command;

use super::deletion::{CHUNK_BYTES_MAX, CHUNK_KEYS_MAX, integer_of};
use crate::reply::{WRONG_OUTCOME, error_text};

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct IndexDrop {
    command: Command,
    /// The listed documents that are left, each behind its length. None until they are listed.
    keys: Option<Bytes>,
    /// Identifies the listed definition, since its name or alias can pass to another index.
    fingerprint: Bytes,
    has_deleted: bool,
}

impl IndexDrop {
    /// Whether a command drops an index with its documents.
    pub(crate) fn takes(command: &Command) -> bool {
        match (command.spec.id, &command.args[..]) {
            (CommandId::FtDrop, [_, _]) => true,
            (CommandId::FtDrop, [_, _, option]) => option.is_empty(),
            (CommandId::FtDropIndex, [_, _, option]) => option.eq_ignore_ascii_case(b"DD"),
            _ => false,
        }
    }

    pub(crate) fn new(mut command: Command) -> IndexDrop {
        // FT.DROP takes an empty word in the place of its option.
        command.args.resize(3, Bytes::new());
        IndexDrop { command, keys: None, fingerprint: Bytes::new(), has_deleted: false }
    }

    pub(super) fn has_listed(&self) -> bool {
        self.keys.is_some()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.keys.as_ref().map_or(0, Bytes::len)
    }

    pub(super) fn next_command(&self) -> Command {
        let mut command = self.command.clone();
        match &self.keys {
            None => command.args.push("_LIST".into()),
            Some(keys) if keys.is_empty() => command.args.extend(["_LAST".into(), self.fingerprint.clone()]),
            Some(keys) => {
                command.args.extend(["_CHUNK".into(), self.fingerprint.clone()]);
                let mut rest = keys.clone();
                let next = || if keys.len() - rest.len() < CHUNK_BYTES_MAX { take_name(&mut rest) } else { None };
                command.args.extend(std::iter::from_fn(next).take(CHUNK_KEYS_MAX));
            }
        }
        command
    }

    /// Takes the reply to the last command. Returns the reply for the client, unless another command must follow.
    pub(super) fn handle_reply(&mut self, reply: Reply) -> Option<Reply> {
        let Some(keys) = &mut self.keys else {
            let Some(mut listed) = string_of(&reply) else { return Some(reply) };
            let Some(fingerprint) = take_name(&mut listed) else { return Some(Reply::error(WRONG_OUTCOME)) };
            self.fingerprint = fingerprint;
            self.keys = Some(listed);
            return None;
        };
        if let Some(count @ 1..) = integer_of(&reply)
            && (0..count).all(|_| take_name(keys).is_some())
        {
            self.has_deleted = true;
            return None;
        }
        // Codes such as NOQUORUM promise that nothing was done.
        Some(match error_text(&reply) {
            Some(cause) if self.has_deleted && !cause.starts_with(b"UNCERTAIN") => {
                let cause = String::from_utf8_lossy(cause.trim_ascii_end());
                Reply::error(format!("PARTIAL some documents were deleted before the drop failed: {cause}"))
            }
            _ => reply,
        })
    }
}

fn take_name(listed: &mut Bytes) -> Option<Bytes> {
    let length = listed.try_get_u32().ok()? as usize;
    (length <= listed.len()).then(|| listed.split_to(length))
}

/// The string in a reply, which a leader on another node has already encoded.
fn string_of(reply: &Reply) -> Option<Bytes> {
    let encoded = match reply {
        Reply::Bulk(string) => return Some(string.clone()),
        Reply::Encoded(bytes) => bytes.clone(),
        Reply::Pieces(pieces) => pieces.concat().into(),
        _ => return None,
    };
    let string = encoded.strip_prefix(b"$")?.splitn(2, |byte| *byte == b'\n').nth(1)?;
    Some(encoded.slice_ref(string.strip_suffix(b"\r\n")?))
}

#[cfg(test)]
mod tests {
    use dstore_resp::CommandSpec;

    use super::*;

    #[test]
    fn a_drop_goes_on_where_a_chunk_has_ended_and_admits_a_partial_result() {
        let args = vec!["FT.DROP".into(), "i".into()];
        let mut index_drop = IndexDrop::new(Command::new(CommandSpec::of(CommandId::FtDrop), args, 0));
        let listed = Reply::Pieces(vec!["$15\r\n\0\0\0\x017\0\0".into(), "\0\x01a\0\0\0\x01b\r\n".into()]);
        for (sent, reply) in
            [("i  _LIST", listed), ("i  _CHUNK 7 a b", Reply::Integer(1)), ("i  _CHUNK 7 b", Reply::Integer(1))]
        {
            assert_eq!(index_drop.next_command().args[1..].join(&b' '), sent.as_bytes());
            assert_eq!(index_drop.handle_reply(reply), None);
        }
        assert_eq!(index_drop.next_command().args, ["FT.DROP", "i", "", "_LAST", "7"]);
        let expected = Reply::error("PARTIAL some documents were deleted before the drop failed: NOQUORUM no");
        assert_eq!(index_drop.handle_reply(Reply::error("NOQUORUM no")), Some(expected));
    }
}
