//! Messages from a sender that knows the cluster's secret but is not a member, or from a faulty member: arbitrary
//! well-formed messages, and modified copies of real ones.
//!
//! Bodies are protobuf messages; `dstore-wire` defines their fields. A copy is parsed as far as it looks like protobuf,
//! modified in a few places, and encoded again.
//!
//! Joins and removals are excluded: any holder of the secret is allowed to request them.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};

use crate::requests::Random;

/// Maximum number of messages remembered for copying.
const HEARD_MAX: usize = 64;
/// Maximum number of values remembered for reuse.
const NUMBERS_MAX: usize = 64;

/// The content of a field.
#[derive(Clone, Copy)]
enum Field {
    Number,
    /// Usually a number below this one.
    Kind(u64),
    Fixed32,
    Fixed64,
    Text,
    /// Any number of messages with these fields.
    Messages(&'static [(u64, Field)]),
    /// One of these fields, with its own tag.
    OneOf(&'static [(u64, Field)]),
    /// A command name and its arguments.
    Words,
}

use Field::{Fixed32, Fixed64, Kind, Messages, Number, OneOf, Text, Words};

const NODE: &[(u64, Field)] = &[(1, Fixed64), (2, Number), (3, Text), (4, Text), (5, Text), (6, Kind(2)), (7, Text)];

const ENTRY: &[(u64, Field)] = &[(1, Number), (2, Kind(4)), (3, Text)];

const RAFT: &[(u64, Field)] = &[
    (1, Kind(2)),
    (2, Number),
    (3, Kind(17)),
    (4, Number),
    (5, Number),
    (6, Number),
    (7, Number),
    (8, Kind(2)),
    (9, Fixed64),
    (10, Messages(ENTRY)),
    (11, Text),
];

const COMMAND: &[(u64, Field)] = &[(1, Kind(17)), (2, Words)];

const WATCHED: &[(u64, Field)] = &[(1, Kind(17)), (2, Text), (3, Number)];

const WORK: &[(u64, Field)] = &[(1, Kind(5)), (2, Kind(2)), (3, Messages(COMMAND)), (4, Messages(WATCHED))];

const EXECUTE: &[(u64, Field)] =
    &[(1, Kind(2)), (2, Number), (3, Number), (4, Number), (5, Number), (6, Number), (7, Messages(WORK))];

/// The messages, calls and streams of consensus, of commands and of membership, by number. Complex ones are listed more than once.
const METHODS: &[(u32, &[(u64, Field)])] = &[
    (1, RAFT),
    (1, RAFT),
    (1, RAFT),
    (2, &[(1, Kind(2)), (2, Number), (3, Number)]),
    (3, NODE),
    (4, &[(1, Kind(2)), (2, Number), (3, Number), (4, Number), (5, Number), (5, Number)]),
    (5, &[(1, Kind(4)), (2, Kind(2))]),
    (6, &[(1, Kind(2)), (2, Number), (3, Number), (4, Number), (5, Number), (6, Number), (7, Fixed32)]),
    (16, EXECUTE),
    (16, EXECUTE),
    (16, EXECUTE),
    (17, &[(1, Messages(&[(1, Fixed64)]))]),
    (17, &[(4, Messages(&[(1, Kind(3)), (2, Number)]))]),
    (18, NODE),
    (32, &[(1, Text), (2, Number)]),
];

/// The message with the steps of transactions across ranges, and their answers.
const TRANSACT: u32 = 22;

const SUBJECT: &[(u64, Field)] =
    &[(1, Kind(5)), (2, Messages(&[(1, Kind(4)), (2, Kind(3)), (3, Number)])), (3, Number)];

const KEYS: &[(u64, Field)] = &[(1, Text), (2, Text), (2, Text)];

const LOCKS: &[(u64, Field)] = &[(1, Messages(KEYS)), (2, Messages(KEYS))];

const PART: &[(u64, Field)] = &[
    (1, Messages(&[(1, Number), (2, Number), (3, Number), (5, Kind(2)), (6, Kind(1)), (7, Kind(2))])),
    (2, Number),
    (3, Messages(LOCKS)),
    (4, Messages(&[(1, Text), (2, Text), (3, Text)])),
    (5, Messages(WATCHED)),
    (6, Number),
    (7, Messages(&[(1, Kind(5)), (2, Kind(4))])),
    (8, Number),
];

const ACTIONS: &[(u64, Field)] = &[
    (8, Messages(PART)),
    (9, Messages(PART)),
    (10, Messages(&[])),
    (11, Kind(2)),
    (12, Messages(&[])),
    (13, Messages(LOCKS)),
    (14, Messages(&[(1, Messages(PART)), (2, Text), (3, Kind(8)), (4, Number)])),
    (15, Messages(&[])),
    (16, Messages(&[])),
];

const VERDICTS: &[(u64, Field)] = &[
    (8, Messages(&[(1, Messages(WATCHED))])),
    (9, Messages(&[(8, Messages(&[])), (9, Messages(&[])), (10, Messages(&[(1, Kind(2))])), (11, Messages(&[]))])),
    (10, Messages(&[(1, Number), (2, Number)])),
    (11, Messages(&[])),
    (12, Messages(&[])),
    (13, Messages(&[])),
    (14, Messages(&[])),
];

const ENVELOPE: &[(u64, Field)] = &[
    (1, Messages(&[(1, Messages(SUBJECT)), (2, Kind(4)), (0, OneOf(ACTIONS))])),
    (2, Messages(&[(1, Messages(SUBJECT)), (0, OneOf(VERDICTS))])),
];

const COMMANDS: [&str; 12] = [
    "SET a b",
    "GET a",
    "DEL a b c",
    "MULTI",
    "EXEC",
    "WATCH a",
    "SHUTDOWN",
    "FLUSHALL",
    "KEYS *",
    "SCAN 7",
    "CLIENT ID",
    "what",
];

/// How a method is invoked, which follows from its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// By a one-way message.
    Message,
    /// By a call.
    Call,
    /// By opening a stream.
    Stream,
}

impl Way {
    /// How this method is invoked.
    pub fn of(method: u32) -> Way {
        match method {
            0..16 | TRANSACT..28 | 29 => Way::Message,
            16..32 => Way::Call,
            _ => Way::Stream,
        }
    }
}

/// Generates messages. See the [module](self).
#[derive(Debug)]
pub struct Babble {
    random: Random,
    heard: VecDeque<(u32, Bytes)>,
    numbers: VecDeque<u64>,
    /// It invents steps of transactions only after it has heard one: a cluster with one range ignores them.
    knows_transactions: bool,
    /// Whether strings and stored values stay intact in copies, as from a sender that gets only numbers wrong.
    pub spares_texts: bool,
}

impl Babble {
    /// Creates a generator. Its messages depend only on the seed and the messages it has heard.
    pub fn new(seed: u64) -> Babble {
        Babble {
            random: Random(seed),
            heard: VecDeque::new(),
            numbers: VecDeque::new(),
            knows_transactions: false,
            spares_texts: false,
        }
    }

    /// Remembers a message of a real node.
    pub fn hear(&mut self, method: u32, body: &Bytes) {
        self.knows_transactions |= method == TRANSACT;
        if self.heard.len() == HEARD_MAX {
            self.heard.pop_front();
        }
        self.heard.push_back((method, body.clone()));
        for part in parts(body).unwrap_or_default() {
            if let Value::Number(number) = part.value {
                if self.numbers.len() == NUMBERS_MAX {
                    self.numbers.pop_front();
                }
                self.numbers.push_back(number);
            }
        }
    }

    /// The next message: a method and its body.
    pub fn say(&mut self) -> (u32, Bytes) {
        if !self.heard.is_empty() && !self.random.one_in(3) {
            return self.say_again();
        }
        let (method, fields) = if self.knows_transactions && self.random.one_in(3) {
            (TRANSACT, ENVELOPE)
        } else {
            METHODS[self.random.below(METHODS.len() as u64) as usize]
        };
        let mut out = BytesMut::new();
        self.invent(fields, 0, &mut out);
        (method, out.freeze())
    }

    /// A message that was heard, modified or not.
    ///
    /// # Panics
    ///
    /// If none was heard.
    pub fn say_again(&mut self) -> (u32, Bytes) {
        let (method, body) = self.heard[self.random.below(self.heard.len() as u64) as usize].clone();
        if self.random.one_in(6) { (method, body) } else { (method, self.change(&body)) }
    }

    /// Usually a meaningful number: small, heard before, or next to one that was; sometimes an absurd one.
    fn number(&mut self) -> u64 {
        let heard = match self.numbers.len() as u64 {
            0 => 1,
            heard => self.numbers[self.random.below(heard) as usize],
        };
        match self.random.below(12) {
            0 => u64::MAX - self.random.below(3),
            1 => 1 << self.random.below(64),
            2..=5 => self.random.below(12),
            6 => heard.wrapping_add(1),
            7 => heard.wrapping_sub(1),
            _ => heard,
        }
    }

    fn text(&mut self) -> Bytes {
        if !self.heard.is_empty() && self.random.one_in(4) {
            // Use a value from another message.
            let from = self.random.below(self.heard.len() as u64) as usize;
            let texts =
                parts(&self.heard[from].1).unwrap_or_default().into_iter().filter_map(|part| match part.value {
                    Value::Bytes(bytes) => Some(bytes),
                    Value::Number(_) | Value::Fixed(_) => None,
                });
            if let Some(text) = texts.last() {
                return text;
            }
        }
        let length = self.random.below(40);
        (0..length).map(|_| self.random.below(256) as u8).collect::<Vec<u8>>().into()
    }

    fn invent(&mut self, fields: &[(u64, Field)], depth: u32, out: &mut BytesMut) {
        for (tag, field) in fields {
            if self.random.one_in(8) {
                continue;
            }
            match *field {
                Number => put(out, *tag, &Value::Number(self.number())),
                Kind(_) if self.random.one_in(20) => put(out, *tag, &Value::Number(self.number())),
                Kind(below) => put(out, *tag, &Value::Number(self.random.below(below))),
                Fixed32 => put(out, *tag, &Value::Fixed(self.number().to_le_bytes()[..4].to_vec())),
                Fixed64 => put(out, *tag, &Value::Fixed(self.number().to_le_bytes().to_vec())),
                Text => put(out, *tag, &Value::Bytes(self.text())),
                OneOf(fields) => {
                    let at = self.random.below(fields.len() as u64) as usize;
                    self.invent(&fields[at..=at], 0, out);
                }
                Words => {
                    for word in self.random.pick(&COMMANDS).split(' ') {
                        put(out, *tag, &Value::Bytes(Bytes::from_static(word.as_bytes())));
                    }
                }
                Messages(fields) => {
                    for _ in 0..self.random.below(3) + u64::from(depth == 0) {
                        let mut inner = BytesMut::new();
                        self.invent(fields, depth + 1, &mut inner);
                        put(out, *tag, &Value::Bytes(inner.freeze()));
                    }
                }
            }
        }
    }

    /// A modified copy of a message.
    fn change(&mut self, body: &Bytes) -> Bytes {
        let Some(mut parts) = parts(body).filter(|parts| !parts.is_empty()) else { return self.text() };
        for _ in 0..=self.random.below(3) {
            let at = self.random.below(parts.len() as u64) as usize;
            match self.random.below(10) {
                0 => parts.push(parts[at].clone()),
                1 if parts.len() > 1 => drop(parts.remove(at)),
                _ => self.change_value(&mut parts[at].value),
            }
        }
        let mut out = BytesMut::with_capacity(body.len() + 16);
        parts.iter().for_each(|part| put(&mut out, part.tag, &part.value));
        out.freeze()
    }

    fn change_value(&mut self, value: &mut Value) {
        match value {
            Value::Number(number) => *number = self.number(),
            Value::Fixed(bytes) => {
                let number = self.number().to_le_bytes();
                let length = bytes.len();
                bytes.copy_from_slice(&number[..length]);
            }
            Value::Bytes(bytes) if parts(bytes).is_some_and(|parts| !parts.is_empty()) => *bytes = self.change(bytes),
            Value::Bytes(_) if self.spares_texts => {}
            Value::Bytes(bytes) if bytes.is_empty() || self.random.one_in(4) => *bytes = self.text(),
            Value::Bytes(bytes) if self.random.one_in(3) => {
                bytes.truncate(self.random.below(bytes.len() as u64) as usize)
            }
            Value::Bytes(bytes) => {
                let mut changed = bytes.to_vec();
                let at = self.random.below(changed.len() as u64) as usize;
                changed[at] = changed[at].wrapping_add(1 + self.random.below(255) as u8);
                *bytes = changed.into();
            }
        }
    }
}

/// A field of a message.
#[derive(Clone)]
struct Part {
    tag: u64,
    value: Value,
}

#[derive(Clone)]
enum Value {
    Number(u64),
    /// Four or eight bytes.
    Fixed(Vec<u8>),
    Bytes(Bytes),
}

/// The fields of a message; `None` if it does not look like protobuf.
fn parts(body: &Bytes) -> Option<Vec<Part>> {
    let (mut rest, mut parts) = (body.clone(), Vec::new());
    while !rest.is_empty() {
        let key = varint(&mut rest)?;
        let value = match key & 7 {
            0 => Value::Number(varint(&mut rest)?),
            1 if rest.len() >= 8 => Value::Fixed(rest.split_to(8).to_vec()),
            5 if rest.len() >= 4 => Value::Fixed(rest.split_to(4).to_vec()),
            2 => {
                let length = usize::try_from(varint(&mut rest)?).ok().filter(|length| *length <= rest.len())?;
                Value::Bytes(rest.split_to(length))
            }
            _ => return None,
        };
        parts.push(Part { tag: Some(key >> 3).filter(|tag| *tag > 0)?, value });
    }
    Some(parts)
}

fn varint(rest: &mut Bytes) -> Option<u64> {
    let length = rest.iter().take(10).position(|byte| byte & 0x80 == 0)? + 1;
    let bytes = rest.split_to(length);
    Some(bytes.iter().rev().fold(0, |number, byte| (number << 7) | u64::from(byte & 0x7f)))
}

fn put(out: &mut BytesMut, tag: u64, value: &Value) {
    let kind = match value {
        Value::Number(_) => 0,
        Value::Fixed(bytes) if bytes.len() == 8 => 1,
        Value::Fixed(_) => 5,
        Value::Bytes(_) => 2,
    };
    put_varint(out, tag << 3 | kind);
    match value {
        Value::Number(number) => put_varint(out, *number),
        Value::Fixed(bytes) => out.put_slice(bytes),
        Value::Bytes(bytes) => {
            put_varint(out, bytes.len() as u64);
            out.put_slice(bytes);
        }
    }
}

fn put_varint(out: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_taken_apart_and_put_together_again() {
        let mut out = BytesMut::new();
        let values = [
            Value::Number(u64::MAX),
            Value::Number(300),
            Value::Fixed(vec![1; 8]),
            Value::Fixed(vec![2; 4]),
            Value::Bytes(Bytes::from_static(b"text")),
        ];
        values.iter().zip(1..).for_each(|(value, tag)| put(&mut out, tag * 9, value));
        let body = out.freeze();
        let mut again = BytesMut::new();
        parts(&body).unwrap().iter().for_each(|part| put(&mut again, part.tag, &part.value));
        assert_eq!(again, body);
        assert!(parts(&body.slice(..body.len() - 1)).is_none());
    }

    #[test]
    fn a_seed_says_the_same_again_and_every_kind_is_said() {
        let say = |seed| {
            let mut babble = Babble::new(seed);
            babble.hear(1, &Bytes::from_static(&[8, 1, 16, 7]));
            (0..500).map(|_| babble.say()).collect::<Vec<_>>()
        };
        assert_eq!(say(1), say(1));
        assert_ne!(say(1), say(2));
        let said = say(1);
        assert!(METHODS.iter().all(|(method, _)| said.iter().any(|(other, _)| other == method)));
    }
}
