//! [`Producers`]: the messages that idempotent XADD remembers. A *message* is an idempotent id with the id of its entry.
//!
//! ```text
//! table 21   (one record)                    = duration, s | messages max | added | duplicates | last producer (u64 each) | name tidied next
//! table 22   name                            = producer | first place | next place (u64 each)
//! table 23   producer (u64) | idempotent id  = id
//! table 24   producer (u64) | place (u64)    = id | idempotent id
//! ```
//!
//! A message expires by the time in its entry's id. Its records go with the next XADD of its producer. Now and then an XADD also tidies
//! other producers, in turn, so that those which have ended leave nothing behind.

use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;
use dstore_rdb::{StreamExtras, StreamId, StreamProducer};
use dstore_storage::Direction;

use super::tables::{encode, key, numbers, walk};
use crate::eval::settings::tuning::{IDMP_DURATIONS_S, IDMP_SIZES};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::{Records, Table};

/// After this many messages, other producers are tidied.
const TIDY_INTERVAL: u64 = 32;
/// Producers visited and messages removed then: more than the interval can add.
const TIDY_STEPS: usize = 128;

/// How long, and how many, messages of each producer are remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) duration_s: u64,
    pub(super) messages_max: u64,
}

impl Default for Window {
    /// That of a stream without the record.
    fn default() -> Window {
        Window { duration_s: 100, messages_max: 100 }
    }
}

/// One producer. It has a record while it has messages.
pub(super) struct Producer {
    name: Bytes,
    number: u64,
    places: Range<u64>,
}

impl Producer {
    fn decode(name: &[u8], record: &[u8]) -> Result<Producer, Stop> {
        let ([number, first, next], _) = numbers(record).ok_or_else(|| Record::corrupt(name))?;
        Ok(Producer { name: Bytes::copy_from_slice(name), number, places: first..next })
    }

    /// Up to `count` producers, from a name on.
    fn list(records: &Records<'_>, from: &[u8], count: usize) -> Result<Vec<Producer>, Stop> {
        let mut found = Vec::new();
        records.scan(
            Table::Producers,
            (Bound::Included(from), Bound::Unbounded),
            Direction::Forward,
            &mut |name, record| {
                found.push(Producer::decode(name, record));
                if found.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        )?;
        found.into_iter().collect()
    }

    /// The entry of a remembered message.
    pub(super) fn find(&self, records: &Records<'_>, message: &[u8]) -> Result<Option<StreamId>, Stop> {
        let record = records.get(Table::Messages, &key(self.number, message))?;
        record.map(|record| decode_message(&record).map(|(id, _)| id)).transpose()
    }

    /// Forgets a message, and all older ones.
    pub(super) fn forget_through(&mut self, records: &mut Records<'_>, message: &[u8]) -> Result<(), Stop> {
        while !self.places.is_empty() && self.find(records, message)?.is_some() {
            self.forget_oldest_if(records, |_| true)?;
        }
        Ok(())
    }

    /// Forgets the oldest message if `goes` says so of its entry. Returns whether it did.
    fn forget_oldest_if(
        &mut self,
        records: &mut Records<'_>,
        goes: impl FnOnce(StreamId) -> bool,
    ) -> Result<bool, Stop> {
        if self.places.is_empty() {
            return Ok(false);
        }
        let place = key(self.number, &self.places.start.to_be_bytes());
        let record = records.get(Table::MessageQueue, &place)?.ok_or_else(|| Record::corrupt(&self.name))?;
        let (id, message) = decode_message(&record)?;
        let goes = goes(id);
        if goes {
            records.remove(Table::Messages, &key(self.number, message));
            records.remove(Table::MessageQueue, &place);
            self.places.start += 1;
        }
        Ok(goes)
    }

    /// Visits the messages, oldest first, while `visit` returns true.
    fn each(&self, records: &Records<'_>, mut visit: impl FnMut(StreamId, &[u8]) -> bool) -> Result<(), Stop> {
        let from = self.places.start.to_be_bytes();
        walk(records, (Table::MessageQueue, self.number), (&from, None), Direction::Forward, &mut |_, record| {
            let (id, message) = decode_message(record)?;
            Ok(if visit(id, message) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })
    }

    fn push(&mut self, records: &mut Records<'_>, message: &[u8], id: StreamId, messages_max: u64) -> Result<(), Stop> {
        if self.places.end - self.places.start >= messages_max {
            self.forget_oldest_if(records, |_| true)?;
        }
        let place = key(self.number, &self.places.end.to_be_bytes());
        records.put(Table::MessageQueue, &place, encode(&[id.ms, id.seq], message));
        records.put(Table::Messages, &key(self.number, message), encode(&[id.ms, id.seq], &[]));
        self.places.end += 1;
        Ok(())
    }

    fn put(&self, records: &mut Records<'_>) {
        if self.places.is_empty() {
            records.remove(Table::Producers, &self.name);
        } else {
            records.put(Table::Producers, &self.name, encode(&[self.number, self.places.start, self.places.end], &[]));
        }
    }
}

fn decode_message(record: &[u8]) -> Result<(StreamId, &[u8]), Stop> {
    let ([ms, seq], message) = numbers(record).ok_or_else(|| Record::corrupt(record))?;
    Ok((StreamId { ms, seq }, message))
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Producers {
    window: Window,
    added: u64,
    duplicates: u64,
    last_number: u64,
    tidied_next: Bytes,
    /// The time of the command.
    now_ms: u64,
}

impl Producers {
    pub(super) fn read(records: Option<&Records<'_>>, now_ms: u64) -> Result<Producers, Stop> {
        let Some(record) = records.map(|records| records.get(Table::Idempotence, &[])).transpose()?.flatten() else {
            return Ok(Producers { now_ms, ..Producers::default() });
        };
        let ([duration_s, messages_max, added, duplicates, last_number], name) =
            numbers(&record).ok_or_else(|| Record::corrupt(&record))?;
        let (window, tidied_next) = (Window { duration_s, messages_max }, record.slice_ref(name));
        Ok(Producers { window, added, duplicates, last_number, tidied_next, now_ms })
    }

    fn put(self, records: &mut Records<'_>) {
        let numbers = [self.window.duration_s, self.window.messages_max, self.added, self.duplicates, self.last_number];
        records.put(Table::Idempotence, &[], encode(&numbers, &self.tidied_next));
    }

    pub(super) fn window(&self) -> Window {
        self.window
    }

    /// Changes the window, and forgets all messages.
    pub(super) fn set_window(self, records: &mut Records<'_>, window: Window) -> Result<(), Stop> {
        for mut producer in self.all(records)? {
            while producer.forget_oldest_if(records, |_| true)? {}
            producer.put(records);
        }
        Producers { window, ..self }.put(records);
        Ok(())
    }

    fn all(&self, records: &Records<'_>) -> Result<Vec<Producer>, Stop> {
        if self.last_number == 0 { Ok(Vec::new()) } else { Producer::list(records, &[], usize::MAX) }
    }

    fn has_expired(&self, id: StreamId) -> bool {
        id.ms.saturating_add(self.window.duration_s * 1000) <= self.now_ms
    }

    /// The producer with this name, without its expired messages; a new one if there is none.
    pub(super) fn open(&mut self, records: &mut Records<'_>, name: &[u8]) -> Result<Producer, Stop> {
        let Some(record) = records.get(Table::Producers, name)? else {
            self.last_number += 1;
            return Ok(Producer { name: Bytes::copy_from_slice(name), number: self.last_number, places: 0..0 });
        };
        let mut producer = Producer::decode(name, &record)?;
        self.expire(records, &mut producer, &mut (0..usize::MAX))?;
        Ok(producer)
    }

    /// Removes expired messages, one for each step.
    fn expire(&self, records: &mut Records<'_>, producer: &mut Producer, steps: &mut Range<usize>) -> Result<(), Stop> {
        let first = producer.places.start;
        while producer.forget_oldest_if(records, |id| steps.next().is_some() && self.has_expired(id))? {}
        if producer.places.start != first {
            producer.put(records);
        }
        Ok(())
    }

    pub(super) fn count_duplicate(self, records: &mut Records<'_>) {
        Producers { duplicates: self.duplicates.wrapping_add(1), ..self }.put(records);
    }

    /// Remembers a message that the producer does not have.
    pub(super) fn remember(
        mut self,
        records: &mut Records<'_>,
        mut producer: Producer,
        message: &[u8],
        id: StreamId,
    ) -> Result<(), Stop> {
        producer.push(records, message, id, self.window.messages_max)?;
        producer.put(records);
        self.added = self.added.wrapping_add(1);
        if self.added.is_multiple_of(TIDY_INTERVAL) && self.last_number > 1 {
            self.tidy(records)?;
        }
        self.put(records);
        Ok(())
    }

    fn tidy(&mut self, records: &mut Records<'_>) -> Result<(), Stop> {
        let mut steps = 0..TIDY_STEPS;
        for mut producer in Producer::list(records, &std::mem::take(&mut self.tidied_next), TIDY_STEPS)? {
            self.expire(records, &mut producer, &mut steps)?;
            if steps.is_empty() {
                self.tidied_next = producer.name;
                break;
            }
        }
        Ok(())
    }

    /// The producers with unexpired messages, each with only those.
    fn living(&self, records: &Records<'_>) -> Result<Vec<Producer>, Stop> {
        let mut all = self.all(records)?;
        for producer in &mut all {
            let mut expired = 0;
            producer.each(records, |id, _| {
                expired += u64::from(self.has_expired(id));
                self.has_expired(id)
            })?;
            producer.places.start += expired;
        }
        all.retain(|producer| !producer.places.is_empty());
        Ok(all)
    }

    /// The fields of XINFO STREAM.
    pub(super) fn describe(&self, records: Option<&Records<'_>>) -> Result<[(&'static str, u64); 6], Stop> {
        let living = records.map_or(Ok(Vec::new()), |records| self.living(records))?;
        Ok([
            ("idmp-duration", self.window.duration_s),
            ("idmp-maxsize", self.window.messages_max),
            ("pids-tracked", living.len() as u64),
            ("iids-tracked", living.iter().map(|producer| producer.places.end - producer.places.start).sum()),
            ("iids-added", self.added),
            ("iids-duplicates", self.duplicates),
        ])
    }

    /// This state for a payload. `take` is told the length of each name before it is copied.
    pub(super) fn dump(
        &self,
        records: &Records<'_>,
        take: &mut dyn FnMut(usize) -> Result<(), Stop>,
    ) -> Result<StreamExtras, Stop> {
        let mut producers = Vec::new();
        for producer in self.living(records)? {
            take(producer.name.len())?;
            let (mut messages, mut taken) = (Vec::new(), Ok(()));
            producer.each(records, |id, message| {
                taken = take(message.len()).map(|()| messages.push((message.to_vec(), id)));
                taken.is_ok()
            })?;
            taken?;
            producers.push(StreamProducer { name: producer.name.to_vec(), messages });
        }
        let (Window { duration_s, messages_max }, added, duplicates) = (self.window, self.added, self.duplicates);
        Ok(StreamExtras { released: Vec::new(), duration_s, messages_max, producers, added, duplicates })
    }

    /// Whether a payload's state is that of a stream without the record.
    pub(super) fn are_unused(extras: &StreamExtras) -> bool {
        let window = Window { duration_s: extras.duration_s, messages_max: extras.messages_max };
        window == Window::default() && extras.producers.is_empty() && (extras.added, extras.duplicates) == (0, 0)
    }

    /// Stores the state of a payload. False if it is invalid.
    pub(super) fn restore(records: &mut Records<'_>, extras: &StreamExtras) -> Result<bool, Stop> {
        let StreamExtras { duration_s, messages_max, added, duplicates, .. } = *extras;
        if !IDMP_DURATIONS_S.contains(&duration_s) || !IDMP_SIZES.contains(&messages_max) {
            return Ok(false);
        }
        let mut all =
            Producers { window: Window { duration_s, messages_max }, added, duplicates, ..Producers::default() };
        for StreamProducer { name, messages } in
            extras.producers.iter().filter(|producer| !producer.messages.is_empty())
        {
            let mut producer = all.open(records, name)?;
            for (message, id) in messages {
                if producer.find(records, message)?.is_none() {
                    producer.push(records, message, *id, messages_max)?;
                }
            }
            producer.put(records);
        }
        all.put(records);
        Ok(true)
    }
}
