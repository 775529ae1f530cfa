//! Keyspace notifications: Redis's events about keys, as messages to `__keyspace@0__:key` and `__keyevent@0__:event`.
//!
//! [`happenings`](crate::happenings) derives them from the changes of a command. They are sent once the changes are applied.

use bytes::Bytes;
use dstore_storage::layout::key;

/// A message to the subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whether it was sent with SPUBLISH.
    pub is_shard: bool,
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub payload: Bytes,
}

/// The letters of `notify-keyspace-events`, one bit each; `A` stands for the first ten.
const LETTERS: &[u8; 14] = b"g$lshzxetdnKEm";
const ALL: u16 = (1 << 10) - 1;

/// The enabled kinds of events: the setting `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Events(u16);

/// An event on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Happening {
    /// The letter of its kind.
    pub(crate) kind: u8,
    /// The name of the event.
    pub(crate) name: &'static str,
    pub(crate) data_key: Bytes,
}

impl Events {
    /// Parses the setting. None if a letter is unknown.
    pub fn parse(text: &[u8]) -> Option<Events> {
        text.iter().try_fold(Events::default(), |Events(bits), letter| {
            Some(Events(bits | if *letter == b'A' { ALL } else { bit(*letter)? }))
        })
    }

    /// The setting in Redis's canonical form.
    pub fn text(self) -> String {
        let is_all = self.0 & ALL == ALL;
        // As in Redis, `n` is not told beside `A`.
        let letters = LETTERS.iter().filter(|letter| self.has(**letter) && !(is_all && self.is_covered(**letter)));
        is_all.then_some('A').into_iter().chain(letters.map(|letter| char::from(*letter))).collect()
    }

    fn is_covered(self, letter: u8) -> bool {
        letter == b'n' || bit(letter).is_some_and(|bit| ALL & bit != 0)
    }

    fn has(self, letter: u8) -> bool {
        bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    /// Whether any events are published.
    pub fn is_any(self) -> bool {
        self.has(b'K') || self.has(b'E')
    }

    /// The messages to publish for these events.
    pub fn messages<'a>(self, happened: impl IntoIterator<Item = &'a Happening>) -> Vec<Message> {
        let mut messages = Vec::new();
        for Happening { name, data_key, .. } in happened.into_iter().filter(|one| self.has(one.kind)) {
            let Ok(name_of_key) = key::decode(data_key) else { continue };
            let mut publish = |form: &str, about: &[u8], payload: &[u8]| {
                let channel = [format!("__{form}@{}__:", name_of_key.db).as_bytes(), about].concat();
                let payload = Bytes::copy_from_slice(payload);
                messages.push(Message { is_shard: false, channel: channel.into(), payload });
            };
            if self.has(b'K') {
                publish("keyspace", &name_of_key.key, name.as_bytes());
            }
            if self.has(b'E') {
                publish("keyevent", name.as_bytes(), &name_of_key.key);
            }
        }
        messages
    }
}

fn bit(letter: u8) -> Option<u16> {
    LETTERS.iter().position(|known| *known == letter).map(|at| 1 << at)
}
