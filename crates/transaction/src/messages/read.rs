//! The messages with which reads travel to their leaders as commands.

use bytes::Bytes;

/// Asks a leader to evaluate commands that only read. Answer: [`Replies`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reads {
    /// The range had applied this stamp before they were sent. A command is answered only if its keys have not changed since.
    #[prost(uint64, tag = "1")]
    pub since: u64,
    /// Each is answered or refused by itself.
    #[prost(message, repeated, tag = "2")]
    pub commands: Vec<Read>,
    /// The keys of GET and MGET travel here instead of in commands.
    #[prost(message, optional, boxed, tag = "3")]
    pub strings: Option<Box<StringKeys>>,
}

/// Keys whose strings are wanted. Each is answered or refused by itself, in [`StringValues`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct StringKeys {
    /// The length of each key's name.
    #[prost(uint32, repeated, tag = "1")]
    lengths: Vec<u32>,
    /// For each key, its database in one byte, and its name.
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

impl StringKeys {
    /// Adds a key.
    #[inline]
    pub fn push(&mut self, db: u8, name: &[u8]) {
        self.lengths.push(name.len() as u32);
        self.data.push(db);
        self.data.extend_from_slice(name);
    }

    /// The database and the name of each key. A malformed message ends early.
    pub fn iter(&self) -> impl Iterator<Item = (u8, &[u8])> + Clone {
        let mut rest = &self.data[..];
        self.lengths.iter().map_while(move |length| {
            let db = *rest.split_off_first()?;
            Some((db, rest.split_off(..*length as usize)?))
        })
    }
}

/// A command, or the share of one that has its keys in this range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Read {
    /// Its name and its arguments.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub args: Vec<Bytes>,
    /// Its database.
    #[prost(uint32, tag = "2")]
    pub db: u32,
    /// Whether the reply is for RESP3.
    #[prost(bool, tag = "3")]
    pub is_resp3: bool,
    /// CLIENT NO-TOUCH.
    #[prost(bool, tag = "4")]
    pub no_touch: bool,
    /// Whether its reply must be an array, and each element is wanted as a piece of its own.
    #[prost(bool, tag = "5")]
    pub wants_elements: bool,
}

/// The answer to [`Reads`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Replies {
    /// For each command: the number of its pieces, or [`REFUSED`] or [`OUTDATED`].
    #[prost(sint32, repeated, tag = "1")]
    pub counts: Vec<i32>,
    /// The length of each piece.
    #[prost(uint32, repeated, tag = "2")]
    pub lengths: Vec<u32>,
    /// The pieces, which are encoded replies.
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
    /// The answer to [`Reads::strings`].
    #[prost(message, optional, boxed, tag = "4")]
    pub strings: Option<Box<StringValues>>,
}

/// What a leader answers for one of its [`StringKeys`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StringValue {
    /// The key holds this string.
    Found(Bytes),
    /// There is no such key.
    Missing,
    /// The key holds another type.
    OtherType,
    /// As [`REFUSED`].
    Refused,
    /// As [`OUTDATED`].
    Outdated,
    /// The keys before it have used up the limit of one answer.
    OverLimit,
}

/// A [`StringValue`] for each key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StringValues {
    /// The length of each string that was found, or a negative number for the other answers.
    #[prost(sint32, repeated, tag = "1")]
    lengths: Vec<i32>,
    /// The strings, one after the other.
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

impl StringValues {
    /// Adds the answer for the next key. A string must be shorter than 2 GiB.
    #[inline]
    pub fn push(&mut self, value: &StringValue) {
        self.lengths.push(match value {
            StringValue::Found(string) => {
                self.data.extend_from_slice(string);
                string.len() as i32
            }
            StringValue::Missing => -1,
            StringValue::OtherType => -2,
            StringValue::Refused => -3,
            StringValue::Outdated => -4,
            StringValue::OverLimit => -5,
        });
    }

    /// The total size of the strings.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.data.len()
    }

    /// The answers, in order. What is malformed counts as refused.
    pub fn into_values(self) -> impl Iterator<Item = StringValue> {
        let mut data = Bytes::from(self.data);
        self.lengths.into_iter().map(move |length| match length {
            0.. if length as usize <= data.len() => StringValue::Found(data.split_to(length as usize)),
            -1 => StringValue::Missing,
            -2 => StringValue::OtherType,
            -4 => StringValue::Outdated,
            -5 => StringValue::OverLimit,
            _ => StringValue::Refused,
        })
    }
}

/// The command needs an evaluation: it has met a lock, needs the disk, or is long.
pub const REFUSED: i32 = 0;

/// The command may succeed if it is sent again, with the stamp of this answer.
pub const OUTDATED: i32 = -1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_back_until_one_is_malformed() {
        let (mut keys, all) = (StringKeys::default(), [(0, &b"a"[..]), (3, b""), (255, b"\0key")]);
        all.iter().for_each(|(db, name)| keys.push(*db, name));
        assert!(keys.iter().eq(all));
        let (mut cut, mut beyond) = (keys.clone(), keys);
        cut.data.pop();
        beyond.lengths.push(0);
        assert!(cut.iter().eq(all[..2].iter().copied()) && beyond.iter().eq(all));
    }

    #[test]
    fn every_answer_comes_back_and_a_cut_string_is_refused() {
        use StringValue::{Found, Missing, OtherType, Outdated, OverLimit, Refused};
        let all = [Found("".into()), Missing, OtherType, Refused, Outdated, OverLimit, Found("value".into())];
        let mut values = StringValues::default();
        all.iter().for_each(|value| values.push(value));
        assert!(values.clone().into_values().eq(all));
        values.data.pop();
        assert_eq!(values.into_values().last(), Some(Refused));
    }
}
