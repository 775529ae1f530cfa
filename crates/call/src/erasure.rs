//! [`Erasure`]: what a command has flushed or deleted, for the audit log.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply, parse_i64};

/// So much of a prefix or a command is kept.
const TEXT_BYTES_MAX: usize = 128;
/// A list has so many flushes at most, and one item for the deletions of each database.
const FLUSHES_MAX: usize = 20;

/// A flush, or the deletion of some keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erasure {
    /// The selected database.
    pub db: u8,
    /// The number of deleted keys. None for a *flush*: FLUSHDB, FLUSHALL, SWAPDB, or the drop of an index with its documents.
    pub keys: Option<u64>,
    /// The common prefix of the keys, or the words of the flush.
    pub text: Vec<u8>,
}

impl Erasure {
    /// Whether [`Erasure::of`] can find anything for this command.
    #[inline]
    pub fn is_possible(id: CommandId) -> bool {
        use CommandId::{Del, DelEx, DelIfEq, FlushAll, FlushDb, FtDrop, FtDropIndex, GetDel, SwapDb, Unlink};
        matches!(id, Del | Unlink | DelEx | DelIfEq | GetDel | FlushDb | FlushAll | SwapDb | FtDrop | FtDropIndex)
    }

    /// What a command with this reply has erased. Without a reply: what it may have erased.
    pub fn of(spec: &CommandSpec, args: &[Bytes], db: u8, reply: Option<&Reply>) -> Option<Erasure> {
        let has_option = |word: &[u8]| args.get(2).is_some_and(|option| option.eq_ignore_ascii_case(word));
        let erases = match spec.id {
            CommandId::FtDropIndex => has_option(b"DD"),
            CommandId::FtDrop => !has_option(b"KEEPDOCS"),
            id => Erasure::is_possible(id),
        };
        if !erases || reply.map(count_in) == Some(0) {
            return None;
        }
        let cut = |text: &[u8]| text[..text.len().min(TEXT_BYTES_MAX)].to_vec();
        let is_drop = matches!(spec.id, CommandId::FtDrop | CommandId::FtDropIndex);
        let Some(first) = spec.keys(args).next().filter(|_| !is_drop) else {
            let mut words = Vec::from_iter(args.iter().take(3).map(|word| cut(word)));
            words[0].make_ascii_uppercase();
            return Some(Erasure { db, keys: None, text: words.join(&b' ') });
        };
        let keys = reply.map_or_else(|| spec.keys(args).count() as u64, count_in);
        let mut erasure = Erasure { db, keys: Some(keys), text: cut(first) };
        for name in spec.keys(args).skip(1) {
            erasure.shorten_to(name);
        }
        Some(erasure)
    }

    fn shorten_to(&mut self, name: &[u8]) {
        self.text.truncate(self.text.iter().zip(name).take_while(|(own, other)| own == other).count());
    }

    /// Adds other deletions to these.
    pub fn merge(&mut self, other: &Erasure) {
        self.keys = self.keys.zip(other.keys).map(|(own, more)| own.saturating_add(more));
        self.shorten_to(&other.text);
    }

    /// Adds it to a list, which stays short.
    pub fn add_to(self, list: &mut Vec<Erasure>) {
        if self.keys.is_none() {
            if !list.contains(&self) && list.iter().filter(|known| known.keys.is_none()).count() < FLUSHES_MAX {
                list.push(self);
            }
        } else if let Some(known) = list.iter_mut().find(|known| known.keys.is_some() && known.db == self.db) {
            known.merge(&self);
        } else {
            list.push(self);
        }
    }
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
