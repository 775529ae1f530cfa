//! Streams: entries in packed nodes, then groups with what they have delivered and nobody has acknowledged.
//!
//! ```text
//! nodes | (string: first id | listpack) ... | entries | last id
//!       | from type 19 on:  first id | highest deleted id | entries ever added
//! groups | group ...
//!       | from type 26 on:  duration | entries | producers | (string | n | (string | id) ...) ... | added | duplicates
//!
//! group     string: name | last id | from type 19 on: entries read
//!           pending | (raw id | delivered at i64 LE | deliveries) ...
//!           consumers | (string: name | seen at i64 LE | from type 21 on: active at i64 LE | pending | raw id ...) ...
//!           type 27:  n | raw id ...                 handed back: pending without a consumer
//!
//! id        two lengths                  raw id    u64 BE | u64 BE                 milliseconds, and a number among those of one
//! ```
//!
//! Nodes are drawn in `stream_node.rs`.

use std::fmt;

use super::stream_extras::{StreamExtras, StreamProducer};
use super::stream_node::StreamNode;
use crate::codec::{Input, Stop, Text};
use crate::error::RdbError;
use crate::listpack::Entry;
use crate::listpack::edit::ListpackBuf;

/// When an entry came, and its number among those of the same millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// Since the Unix epoch.
    pub ms: u64,
    /// Counted from 0.
    pub seq: u64,
}

impl StreamId {
    /// As keys of nodes and in lists of pending entries: in the order of the ids.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    /// The id with these bytes.
    pub fn from_bytes(bytes: [u8; 16]) -> StreamId {
        let both = u128::from_be_bytes(bytes);
        StreamId { ms: (both >> 64) as u64, seq: both as u64 }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// A part of a stream. They come in the order in which they stand here; numbers say how many of the next kind follow.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StreamPart<'a> {
    /// The next entries, in order.
    Node(StreamNode<'a>),
    /// What is known of the stream as a whole.
    Totals {
        /// Entries that are there.
        entries: u64,
        /// Of the last entry that ever came.
        last_id: StreamId,
        /// Of the first entry that is there; 0-0 if there is none.
        first_id: StreamId,
        /// The highest id of an entry that was deleted.
        deleted_id: StreamId,
        /// Entries that ever came.
        added: u64,
        /// Groups that follow.
        groups: u64,
    },
    /// A group of consumers; what is pending in it follows, then its consumers.
    Group {
        /// Its name.
        name: Entry<'a>,
        /// The last entry that was delivered to it.
        last_id: StreamId,
        /// How many entries it has read, if that is known.
        read: Option<u64>,
        /// Entries that were delivered and not acknowledged.
        pending: u64,
    },
    /// An entry that was delivered to the group and not acknowledged.
    Pending {
        /// The entry, which may be deleted.
        id: StreamId,
        /// When it was last delivered, in milliseconds since the Unix epoch.
        delivered_ms: i64,
        /// How often it was.
        deliveries: u64,
    },
    /// The group has so many consumers.
    Consumers(u64),
    /// A consumer; what is pending at it follows.
    Consumer {
        /// Its name.
        name: Entry<'a>,
        /// When it last asked for something.
        seen_ms: i64,
        /// When it last got something; -1: never.
        active_ms: i64,
        /// Entries that are pending at it.
        pending: u64,
    },
    /// One of the group's pending entries that is pending at this consumer. (An honest writer names only those that the group has.) One that
    /// no consumer of the group has was handed back.
    Owned(StreamId),
}

/// What is read next. Those with a number are left when there are none of them (any more).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Begin,
    Node,
    Totals,
    Group,
    Pending,
    Consumers,
    Consumer,
    Owned,
    /// Ids that were handed back.
    Returned,
    /// What keeps a message from being added twice.
    Producers,
    Producer,
    Message,
    End,
}

#[derive(Debug)]
pub(crate) struct StreamReader {
    /// Of the type.
    number: u8,
    step: Step,
    /// How many are still to come: nodes, producers.
    nodes: u64,
    groups: u64,
    /// Pending entries of the group or the consumer, or what else belongs to one thing.
    ids: u64,
    consumers: u64,
    /// Entries that were there so far.
    entries: u64,
    first_id: Option<StreamId>,
    /// The last entry that is there. Trimmed ones may be behind the last id.
    last_entry: StreamId,
    /// The highest id of what has to ascend: entries, then pending ones.
    highest: Option<StreamId>,
    last_id: StreamId,
    scratch: Vec<u8>,
    /// A node that was written anew.
    anew: ListpackBuf,
    /// If they are collected.
    extras: Option<Box<StreamExtras>>,
    /// Their size in memory.
    extras_bytes: usize,
    groups_read: usize,
}

impl StreamReader {
    pub(crate) fn new(number: u8) -> StreamReader {
        StreamReader {
            number,
            step: Step::Begin,
            nodes: 0,
            groups: 0,
            ids: 0,
            consumers: 0,
            entries: 0,
            first_id: None,
            last_entry: StreamId::default(),
            highest: None,
            last_id: StreamId::default(),
            scratch: Vec::new(),
            anew: ListpackBuf::new(),
            extras: None,
            extras_bytes: 0,
            groups_read: 0,
        }
    }

    pub(crate) fn keep_extras(&mut self) {
        self.extras = (self.number >= 26).then(Box::default);
    }

    pub(crate) fn take_extras(&mut self) -> Option<StreamExtras> {
        self.extras.take().map(|extras| *extras)
    }

    /// Adds an item with this name to the extras, if they are collected.
    fn collect(
        &mut self,
        input: &Input<'_>,
        name: Text<'_>,
        add: impl FnOnce(&mut StreamExtras, Vec<u8>),
    ) -> Result<(), RdbError> {
        let Some(extras) = &mut self.extras else { return Ok(()) };
        let name = name.unpack(&mut self.scratch)?.text().to_vec();
        self.extras_bytes += name.len() + size_of::<(Vec<u8>, StreamId)>();
        if self.extras_bytes > input.string_bytes_max {
            return Err(RdbError::TooLong(self.extras_bytes as u64));
        }
        add(extras, name);
        Ok(())
    }

    pub(crate) fn poll<'a, 'i: 'a>(&'a mut self, input: &mut Input<'i>) -> Result<Option<StreamPart<'a>>, Stop> {
        while self.pass_over(input)? {}
        let mut ahead = *input;
        let part = match self.step {
            Step::Node => return self.read_node(input).map(Some),
            Step::Totals => self.read_totals(&mut ahead)?,
            Step::Group => return self.read_group(input).map(Some),
            Step::Pending => {
                let id = self.read_ascending(&mut ahead)?;
                let (delivered_ms, deliveries) = (i64::from_le_bytes(ahead.array()?), ahead.length()?);
                (self.ids, self.highest) = (self.ids - 1, Some(id));
                StreamPart::Pending { id, delivered_ms, deliveries }
            }
            Step::Consumers => {
                self.consumers = ahead.length()?;
                self.step = Step::Consumer;
                StreamPart::Consumers(self.consumers)
            }
            Step::Consumer => return self.read_consumer(input).map(Some),
            Step::Owned => {
                let id = self.read_ascending(&mut ahead)?;
                (self.ids, self.highest) = (self.ids - 1, Some(id));
                StreamPart::Owned(id)
            }
            _ => return Ok(None),
        };
        *input = ahead;
        Ok(Some(part))
    }

    /// Goes on where there is nothing to give. Whether it did.
    fn pass_over(&mut self, input: &mut Input<'_>) -> Result<bool, Stop> {
        let mut ahead = *input;
        self.step = match self.step {
            Step::Begin => {
                self.nodes = ahead.length()?;
                Step::Node
            }
            Step::Node if self.nodes == 0 => Step::Totals,
            Step::Group if self.groups == 0 && self.number >= 26 => Step::Producers,
            Step::Group if self.groups == 0 => Step::End,
            Step::Pending if self.ids == 0 => Step::Consumers,
            Step::Consumer if self.consumers == 0 && self.number == 27 => {
                self.ids = ahead.length()?;
                Step::Returned
            }
            Step::Consumer if self.consumers == 0 => self.end_group(),
            Step::Owned if self.ids == 0 => {
                self.consumers -= 1;
                Step::Consumer
            }
            Step::Returned if self.ids == 0 => self.end_group(),
            Step::Returned => {
                let released = (self.groups_read, StreamId::from_bytes(ahead.array()?));
                self.collect(&ahead, Text::Plain(b""), |extras, _| extras.released.push(released))?;
                self.ids -= 1;
                Step::Returned
            }
            Step::Producers | Step::Producer | Step::Message => self.read_producers(&mut ahead)?,
            _ => return Ok(false),
        };
        *input = ahead;
        Ok(true)
    }

    fn end_group(&mut self) -> Step {
        self.groups -= 1;
        self.groups_read += 1;
        Step::Group
    }

    fn read_producers(&mut self, input: &mut Input<'_>) -> Result<Step, Stop> {
        match self.step {
            Step::Producers => {
                let window = (input.length()?, input.length()?);
                self.nodes = input.length()?;
                self.extras.iter_mut().for_each(|extras| (extras.duration_s, extras.messages_max) = window);
            }
            Step::Message if self.ids > 0 => {
                let (name, id) = (input.string()?, read_id(input)?);
                self.collect(input, name, |extras, name| {
                    if let Some(producer) = extras.producers.last_mut() {
                        producer.messages.push((name, id));
                    }
                })?;
                self.ids -= 1;
                return Ok(Step::Message);
            }
            Step::Producer if self.nodes > 0 => {
                let name = input.string()?;
                self.ids = input.length()?;
                self.collect(input, name, |extras, name| {
                    extras.producers.push(StreamProducer { name, messages: Vec::new() })
                })?;
                self.nodes -= 1;
                return Ok(Step::Message);
            }
            Step::Producer => {
                let counts = (input.length()?, input.length()?);
                self.extras.iter_mut().for_each(|extras| (extras.added, extras.duplicates) = counts);
                return Ok(Step::End);
            }
            _ => {}
        }
        Ok(Step::Producer)
    }

    fn read_node<'a, 'i: 'a>(&'a mut self, input: &mut Input<'i>) -> Result<StreamPart<'a>, Stop> {
        let mut ahead = *input;
        let (id, bytes) = (ahead.string()?, ahead.string()?);
        *input = ahead;
        self.nodes -= 1;
        let first_id = match id.unpack(&mut self.scratch)? {
            Entry::Bytes(id) => id.try_into().ok().map(StreamId::from_bytes),
            Entry::Integer(_) => None,
        };
        let first_id = first_id.ok_or(RdbError::Malformed("a node of a stream without an id"))?;
        let Entry::Bytes(bytes) = bytes.unpack(&mut self.scratch)? else {
            return Err(RdbError::Malformed("an integer in the place of a stream's node").into());
        };
        let mut node = StreamNode::check(first_id, bytes)?;
        // Nodes are stored and given on as they are, so they must be such as everybody reads.
        if let Some(anew) = node.as_listpack().for_all_versions() {
            self.anew = anew;
            node = StreamNode::trusted(first_id, self.anew.as_listpack().as_bytes());
        }
        if Some(first_id) <= self.highest {
            return Err(RdbError::Malformed("nodes of a stream out of order").into());
        }
        for (_, entry, is_deleted) in node.entries_and_deleted() {
            self.highest = Some(entry.id);
            if !is_deleted {
                self.first_id.get_or_insert(entry.id);
                self.entries += 1;
                self.last_entry = entry.id;
            }
        }
        Ok(StreamPart::Node(node))
    }

    fn read_totals(&mut self, input: &mut Input<'_>) -> Result<StreamPart<'static>, Stop> {
        // What the nodes hold counts, not what is said of them.
        input.length()?;
        let last_id = read_id(input)?;
        if self.last_entry > last_id {
            return Err(RdbError::Malformed("a stream with entries behind its last id").into());
        }
        let first_id = self.first_id.unwrap_or_default();
        let (mut deleted_id, mut added) = (StreamId::default(), self.entries);
        if self.number >= 19 {
            read_id(input)?;
            (deleted_id, added) = (read_id(input)?, input.length()?);
        }
        let groups = input.length()?;
        (self.groups, self.last_id, self.step) = (groups, last_id, Step::Group);
        Ok(StreamPart::Totals { entries: self.entries, last_id, first_id, deleted_id, added, groups })
    }

    fn read_group<'a, 'i: 'a>(&'a mut self, input: &mut Input<'i>) -> Result<StreamPart<'a>, Stop> {
        let mut ahead = *input;
        let (name, last_id) = (ahead.string()?, read_id(&mut ahead)?);
        let read = match self.number {
            15 => self.estimate_read(last_id),
            _ => Some(ahead.length()?).filter(|read| *read != u64::MAX),
        };
        let pending = ahead.length()?;
        *input = ahead;
        (self.ids, self.highest, self.step) = (pending, None, Step::Pending);
        Ok(StreamPart::Group { name: name.unpack(&mut self.scratch)?, last_id, read, pending })
    }

    /// How many entries a group had read of a stream that counted none: as Redis takes it, where it can be known.
    fn estimate_read(&self, last_id: StreamId) -> Option<u64> {
        let first_id = self.first_id.unwrap_or_default();
        match last_id {
            _ if self.entries == 0 => Some(0),
            id if id == self.last_id => Some(self.entries),
            id if id > self.last_id => None,
            id if id < first_id => Some(0),
            id if id == first_id => Some(1),
            _ => None,
        }
    }

    fn read_consumer<'a, 'i: 'a>(&'a mut self, input: &mut Input<'i>) -> Result<StreamPart<'a>, Stop> {
        let mut ahead = *input;
        let (name, seen_ms) = (ahead.string()?, i64::from_le_bytes(ahead.array()?));
        let active_ms = if self.number >= 21 { i64::from_le_bytes(ahead.array()?) } else { seen_ms };
        let pending = ahead.length()?;
        *input = ahead;
        (self.ids, self.highest, self.step) = (pending, None, Step::Owned);
        Ok(StreamPart::Consumer { name: name.unpack(&mut self.scratch)?, seen_ms, active_ms, pending })
    }

    fn read_ascending(&mut self, input: &mut Input<'_>) -> Result<StreamId, Stop> {
        let id = StreamId::from_bytes(input.array()?);
        if self.highest.is_some_and(|highest| id <= highest) {
            return Err(RdbError::Malformed("pending entries out of order").into());
        }
        Ok(id)
    }
}

fn read_id(input: &mut Input<'_>) -> Result<StreamId, Stop> {
    Ok(StreamId { ms: input.length()?, seq: input.length()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::write_string;

    fn node(entries: &[&str]) -> Vec<u8> {
        ListpackBuf::from_iter(entries.iter().copied()).into_bytes()
    }

    #[test]
    fn a_node_whose_parts_do_not_fit_is_refused() {
        let first = StreamId { ms: 5, seq: 5 };
        let refused = |entries: &[&str]| StreamNode::check(first, &node(entries)).is_err();
        // One entry, none deleted, one field.
        let good = ["1", "0", "1", "f", "0", "2", "0", "0", "v", "4"];
        assert!(!refused(&good));
        for (at, other) in [(0, "2"), (1, "1"), (2, "2"), (2, "-1"), (4, "1"), (5, "x"), (5, "0"), (6, "-1"), (9, "5")]
        {
            let mut bad = good;
            bad[at] = other;
            assert!(refused(&bad), "{other} at {at}");
        }
        (0..good.len()).for_each(|len| assert!(refused(&good[..len]), "{len} entries"));
        let twice = [&good[..], &good[5..]].concat();
        assert!(refused(&[&["2"], &twice[1..]].concat()), "an id twice");
    }

    #[test]
    fn a_node_of_newer_versions_is_given_as_all_read_it() {
        // Content of 16,383 bytes, whose length takes two or three bytes.
        let value = "x".repeat(16378);
        let common = node(&["1", "0", "1", "f", "0", "2", "0", "0", &value, "4"]);
        let at = common.len() - 6;
        assert_eq!(common[at..], *b"\x00\xFF\xFF\x04\x01\xFF");
        let mut newer = [&common[..at], b"\x7F\xFF\x04\x01\xFF"].concat();
        let total = newer.len() as u32;
        newer[..4].copy_from_slice(&total.to_le_bytes());
        let mut bytes = vec![1];
        write_string(&mut bytes, StreamId { ms: 5, seq: 5 }.to_bytes()[..].into());
        write_string(&mut bytes, newer[..].into());
        let mut reader = StreamReader::new(21);
        let part = reader.poll(&mut Input { bytes: &bytes, string_bytes_max: 1 << 20 }).unwrap();
        let Some(StreamPart::Node(read)) = part else { panic!("{part:?}") };
        assert_eq!(read.as_listpack().as_bytes(), common);
    }
}
