//! [`Addition`]: a BF.MADD or similar command whose items may change more pages of a large sketch than fit into one log entry.
//!
//! The gateway first sends the whole command, which is then atomic as usual. If the range refuses it for its size, nothing has changed.
//! The gateway then sends the items in chunks, as it does for a [`Deletion`](super::Deletion), and joins the replies.

use bytes::Bytes;
use dstore_kv::TOO_MANY_PAGES;
use dstore_resp::{CommandId, Decoded, Reply, ReplyDecoder, ReplyLimits};
use dstore_wire::{Command, bytes_of};

use super::deletion::CHUNK_KEYS_MAX;
use crate::reply::{WRONG_OUTCOME, error_text};
use crate::run::many_items;

/// The items of a command that adds to a sketch, and the replies so far.
#[derive(Debug)]
pub(crate) struct Addition {
    command: Command,
    /// The position of the first item among the arguments.
    first: usize,
    /// Two if each item has an increment, else one.
    args_per_item: usize,
    /// One for each finished item. None until the whole command was refused.
    replies: Option<Vec<Reply>>,
    memory_bytes: usize,
}

impl Addition {
    /// The command must have [many items](many_items).
    pub(crate) fn new(command: Command) -> Addition {
        let (first, args_per_item) = many_items(command.spec, &command.args).expect("it adds items");
        let memory_bytes = bytes_of(&command.args) + command.args.len() * (size_of::<Bytes>() + size_of::<Reply>());
        Addition { command, first, args_per_item, replies: None, memory_bytes }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn items(&self) -> usize {
        (self.command.args.len() - self.first) / self.args_per_item
    }

    /// The whole command at first, and then that for the next chunk.
    pub(crate) fn next_command(&mut self) -> Command {
        let Some(replies) = &self.replies else { return self.command.clone() };
        let all = std::mem::take(&mut self.command.args);
        let items = all[self.first..].iter().skip(replies.len() * self.args_per_item);
        let args = all[..self.first].iter().chain(items.take(CHUNK_KEYS_MAX * self.args_per_item)).cloned().collect();
        let chunk = Command { args, ..self.command.clone() };
        self.command.args = all;
        chunk
    }

    /// Takes the reply to the last command. Returns the reply for the client, unless a chunk must follow.
    pub(crate) fn handle_reply(&mut self, reply: Reply) -> Option<Reply> {
        let items = self.items();
        let Some(replies) = &mut self.replies else {
            if !error_text(&reply).is_some_and(|text| text.starts_with(TOO_MANY_PAGES.as_bytes())) {
                return Some(reply);
            }
            self.replies = Some(Vec::with_capacity(items));
            return None;
        };
        let more = match decoded(reply) {
            Reply::Array(more) if !more.is_empty() => more,
            failure => return Some(partial(failure, replies.len(), items)),
        };
        // A Bloom filter that is full ends its reply with an error, and takes no further items.
        let is_bloom = matches!(self.command.spec.id, CommandId::BfMAdd | CommandId::BfInsert);
        let is_full = is_bloom && matches!(more.last(), Some(Reply::Error(_)));
        replies.extend(more);
        (is_full || replies.len() >= items).then(|| Reply::Array(std::mem::take(replies)))
    }
}

/// A reply that a leader on another node may have encoded.
fn decoded(reply: Reply) -> Reply {
    let bytes = match &reply {
        Reply::Encoded(bytes) => bytes.clone(),
        Reply::Pieces(pieces) => pieces.concat().into(),
        _ => return reply,
    };
    match ReplyDecoder::new(ReplyLimits::default()).decode(&bytes) {
        Ok(Decoded::Message(reply, _)) => reply,
        _ => Reply::error(WRONG_OUTCOME),
    }
}

/// The error for a failed chunk. Codes such as NOQUORUM promise that nothing was done, which holds only for the first chunk.
fn partial(failure: Reply, finished: usize, items: usize) -> Reply {
    let cause = error_text(&failure).unwrap_or(WRONG_OUTCOME.as_bytes());
    if finished == 0 || cause.starts_with(b"UNCERTAIN") {
        return failure;
    }
    let cause = String::from_utf8_lossy(cause);
    Reply::error(format!("PARTIAL only the first {finished} of {items} items were added; for the others: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(start: &str, words: usize) -> Addition {
        let words = start.split(' ').map(str::to_owned).chain((0..words).map(|word| word.to_string()));
        let args = Vec::from_iter(words.map(Bytes::from));
        let mut addition = Addition::new(Command::new(dstore_resp::resolve(&args).unwrap(), args.clone(), 0));
        assert_eq!(addition.next_command().args, args);
        assert_eq!(addition.handle_reply(Reply::Encoded(format!("-{TOO_MANY_PAGES}\r\n").into())), None);
        addition
    }

    #[test]
    fn each_chunk_has_the_options_and_whole_items() {
        let mut addition = refused("BF.INSERT items NOCREATE items", 2_001);
        for _ in 0..2 {
            assert_eq!(addition.next_command().args.len(), 4 + 1_000);
            assert_eq!(
                addition.handle_reply(Reply::Encoded(format!("*1000\r\n{}", ":1\r\n".repeat(1_000)).into())),
                None
            );
        }
        assert_eq!(addition.next_command().args, ["BF.INSERT", "items", "NOCREATE", "items", "2000"]);
        let Some(Reply::Array(replies)) = addition.handle_reply(Reply::Array(vec![Reply::Boolean(false)])) else {
            panic!()
        };
        assert_eq!(replies[1_999..], [Reply::Integer(1), Reply::Boolean(false)]);
    }

    #[test]
    fn a_failure_tells_how_many_items_were_added() {
        let mut addition = refused("CMS.INCRBY k", 2_002);
        assert_eq!(addition.handle_reply(Reply::Array(vec![Reply::error("CMS: INCRBY overflow"); 1_000])), None);
        assert_eq!(addition.next_command().args, ["CMS.INCRBY", "k", "2000", "2001"]);
        let expected =
            Reply::error("PARTIAL only the first 1000 of 1001 items were added; for the others: NOQUORUM no");
        assert_eq!(addition.handle_reply(Reply::Encoded("-NOQUORUM no\r\n".into())), Some(expected));
    }

    #[test]
    fn a_full_bloom_filter_ends_the_addition() {
        let replies = Reply::Array(vec![Reply::Boolean(true), Reply::error("ERR non scaling filter is full")]);
        assert_eq!(refused("BF.MADD k", 3_000).handle_reply(replies.clone()), Some(replies));
    }
}
