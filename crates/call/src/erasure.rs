//! [`Erasure`]: what a command has flushed or deleted, for the audit log.

use std::borrow::Cow;

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply, parse_i64};

/// So much of a prefix or a command is kept.
const TEXT_BYTES_MAX: usize = 128;
/// A list has so many flushes at most, and one item for the deletions of each database.
const FLUSHES_MAX: usize = 20;

/// A flush, or the deletion of some keys. The text may be borrowed from the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erasure<Text = Vec<u8>> {
    /// The selected database.
    pub db: u8,
    /// The number of deleted keys. None for a *flush*: FLUSHDB, FLUSHALL, SWAPDB, the drop of an index with its documents, or the
    /// removal of function libraries.
    pub keys: Option<u64>,
    /// The common prefix of the keys, or the words of the flush.
    pub text: Text,
}

impl Erasure {
    /// Whether [`Erasure::of`] can find anything for this command.
    #[inline]
    pub fn is_possible(id: CommandId) -> bool {
        use CommandId::{Del, DelEx, DelIfEq, FlushAll, FlushDb, FtDrop, FtDropIndex, GetDel, SwapDb, Unlink};
        matches!(id, Del | Unlink | DelEx | DelIfEq | GetDel | FlushDb | FlushAll | SwapDb | FtDrop | FtDropIndex)
            || matches!(id, CommandId::FunctionFlush | CommandId::FunctionDelete | CommandId::FunctionRestore)
    }

    /// What a command with this reply has erased. Without a reply: what it may have erased.
    pub fn of<'a>(
        spec: &CommandSpec,
        args: &'a [Bytes],
        db: u8,
        reply: Option<&Reply>,
    ) -> Option<Erasure<Cow<'a, [u8]>>> {
        let has_option = |word: &[u8]| args.get(2).is_some_and(|option| option.eq_ignore_ascii_case(word));
        let erases = match spec.id {
            CommandId::FtDropIndex => has_option(b"DD"),
            CommandId::FtDrop => !has_option(b"KEEPDOCS"),
            CommandId::FunctionRestore => args.get(3).is_some_and(|policy| policy.eq_ignore_ascii_case(b"FLUSH")),
            id => Erasure::is_possible(id),
        };
        let count = reply.map(count_in);
        if !erases || count == Some(0) {
            return None;
        }
        let cut = |text: &'a Bytes| &text[..text.len().min(TEXT_BYTES_MAX)];
        let names = match spec.id {
            CommandId::Del | CommandId::Unlink => args.get(1..)?,
            CommandId::DelEx | CommandId::DelIfEq | CommandId::GetDel => args.get(1..2)?,
            CommandId::FunctionRestore => {
                return Some(Erasure { db, keys: None, text: Cow::Borrowed(b"FUNCTION RESTORE ... FLUSH") });
            }
            _ => {
                let mut words = Vec::from_iter(args.iter().take(3).map(|word| cut(word).to_vec()));
                for name in words.iter_mut().take(1 + usize::from(spec.parent.is_some())) {
                    name.make_ascii_uppercase();
                }
                return Some(Erasure { db, keys: None, text: words.join(&b' ').into() });
            }
        };
        let (first, others) = names.split_first()?;
        let prefix = others.iter().fold(cut(first), |prefix, name| &prefix[..common_bytes(prefix, name)]);
        Some(Erasure { db, keys: Some(count.unwrap_or(names.len() as u64)), text: prefix.into() })
    }

    /// Adds other deletions to these.
    pub fn merge(&mut self, other: &Erasure<impl AsRef<[u8]>>) {
        self.keys = self.keys.zip(other.keys).map(|(own, more)| own.saturating_add(more));
        self.text.truncate(common_bytes(&self.text, other.text.as_ref()));
    }
}

impl<Text: AsRef<[u8]>> Erasure<Text> {
    /// A copy that owns its text.
    pub fn owned(&self) -> Erasure {
        Erasure { db: self.db, keys: self.keys, text: self.text.as_ref().to_vec() }
    }

    /// Adds it to a list, which stays short.
    pub fn add_to(&self, list: &mut Vec<Erasure>) {
        if self.keys.is_none() {
            let flush = self.owned();
            if !list.contains(&flush) && list.iter().filter(|known| known.keys.is_none()).count() < FLUSHES_MAX {
                list.push(flush);
            }
        } else if let Some(known) = list.iter_mut().find(|known| known.keys.is_some() && known.db == self.db) {
            known.merge(self);
        } else {
            list.push(self.owned());
        }
    }
}

/// The length of the common prefix of two names.
fn common_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// The number in a reply; 0 for an error or a null, and 1 for anything else.
fn count_in(reply: &Reply) -> u64 {
    let count = match reply {
        Reply::Integer(count) => *count,
        Reply::Error(_) | Reply::Null => 0,
        Reply::Encoded(bytes) => match &bytes[..] {
            [b':', digits @ .., b'\r', b'\n'] => parse_i64(digits).unwrap_or(0),
            [b'-' | b'_', ..] | [b'$', b'-', ..] => 0,
            _ => 1,
        },
        _ => 1,
    };
    count.try_into().unwrap_or(0)
}
