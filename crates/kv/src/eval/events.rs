//! Keyspace notifications: Redis's events about keys, as messages to `__keyspace@0__:key` and `__keyevent@0__:event`.
//!
//! [`events`](crate::keyspace::events) derives them from the changes of a command. They are sent once the changes are applied.

use bytes::Bytes;
use dstore_call::Message;
use dstore_storage::layout::key;

/// The letters of `notify-keyspace-events`, one bit each; `A` stands for the first eleven.
const LETTERS: &[u8; 21] = b"g$lshzxetdanocKEmSTIV";
const ALL: u32 = (1 << 11) - 1;
/// The letters that choose channels: two for keys, and four that also name the fields of hashes.
const CHANNELS: u32 = 0b111_1011 << 14;
/// The letter `m`.
const MISSES: u32 = 1 << 16;

/// The channel for each field repeats the key. An event has no such messages beyond this many bytes of keys.
const REPEATED_KEY_BYTES_MAX: usize = 16 << 20;

/// The enabled kinds of events: the setting `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Events(u32);

/// An event on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceEvent {
    /// The letter of its kind.
    pub(crate) kind: u8,
    /// The name of the event.
    pub(crate) name: &'static str,
    pub(crate) data_key: Bytes,
    /// The fields of a hash that it concerns.
    pub(crate) fields: Vec<Bytes>,
}

impl KeyspaceEvent {
    pub(crate) fn new(kind: u8, name: &'static str, data_key: Bytes) -> KeyspaceEvent {
        KeyspaceEvent { kind, name, data_key, fields: Vec::new() }
    }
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
        // As in Redis, `n`, `o` and `c` are not told beside `A`.
        let letters = LETTERS.iter().filter(|letter| self.has(**letter) && !(is_all && self.is_covered(**letter)));
        is_all.then_some('A').into_iter().chain(letters.map(|letter| char::from(*letter))).collect()
    }

    fn is_covered(self, letter: u8) -> bool {
        b"noc".contains(&letter) || bit(letter).is_some_and(|bit| ALL & bit != 0)
    }

    fn has(self, letter: u8) -> bool {
        bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    /// Whether any events are published.
    pub fn is_any(self) -> bool {
        self.0 & CHANNELS != 0
    }

    /// Whether `keymiss` is published, the only event that reads have.
    #[inline]
    pub fn has_misses(self) -> bool {
        self.0 & MISSES != 0 && self.is_any()
    }

    /// The messages to publish for these events.
    pub fn messages<'a>(self, happened: impl IntoIterator<Item = &'a KeyspaceEvent>) -> Vec<Message> {
        let mut messages = Vec::new();
        for KeyspaceEvent { name, data_key, fields, .. } in happened.into_iter().filter(|one| self.has(one.kind)) {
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
            if !fields.is_empty() {
                self.publish_fields(name.as_bytes(), &name_of_key.key, fields, publish);
            }
        }
        messages
    }

    fn publish_fields(self, event: &[u8], key: &[u8], fields: &[Bytes], mut publish: impl FnMut(&str, &[u8], &[u8])) {
        let with_length = |name: &[u8]| [name.len().to_string().as_bytes(), name].join(&b':');
        let list = || fields.iter().map(|field| with_length(field)).collect::<Vec<_>>().join(&b',');
        if self.has(b'S') {
            publish("subkeyspace", key, &[event, &list()].join(&b'|'));
        }
        if self.has(b'T') {
            publish("subkeyevent", event, &[with_length(key), list()].join(&b'|'));
        }
        if self.has(b'I') && !key.contains(&b'\n') {
            for field in fields.iter().take(REPEATED_KEY_BYTES_MAX / key.len().max(1)) {
                publish("subkeyspaceitem", &[key, field].join(&b'\n'), event);
            }
        }
        if self.has(b'V') {
            publish("subkeyspaceevent", &[event, key].join(&b'|'), &list());
        }
    }
}

fn bit(letter: u8) -> Option<u32> {
    LETTERS.iter().position(|known| *known == letter).map(|at| 1 << at)
}
