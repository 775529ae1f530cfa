//! Consumer groups: [`Group`], [`Consumer`], and [`Pending`] entries, each with its own record.
//!
//! ```text
//! table 6   name                         = number (u64) | last id | entries read (u64; all ones: unknown) | pending (u64) | first pending id | consumers (u64)
//!                                          [| claim order]
//! table 7   group (u64) | name           = number (u64) | seen, ms (i64) | active, ms (i64; -1: never) | pending (u64)
//! table 8   group (u64) | id             = consumer (u64; 0: released) | delivered, ms (i64) | deliveries (u64) [| turn (u64)] | name of the consumer
//! table 9   consumer (u64) | id          = (empty)
//! ```
//!
//! The parts in brackets belong to the [`ClaimOrder`]. Records from before feature level 8 lack them, and are still read.
//!
//! Group and consumer numbers are versions and are never reused, so leftover records of a deleted group or consumer
//! belong to no other. Entries are mostly acknowledged in order. A group stores its first pending id, so that searches
//! do not scan deleted records that the engine still has to compact.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use dstore_rdb::StreamId;
use dstore_storage::Direction;
use smallvec::SmallVec;

use super::claim_order::{ClaimOrder, Rank};
use super::dead;
use super::ids::{MAX, MIN};
use super::tables::{encode, key, numbers, walk};
use super::totals::Totals;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records;
use crate::types::collection::records::{Records, Table};

/// What the meter charges for writing a pending entry, which has up to three records.
const PENDING_ENTRY_COST: usize = 1 << 10;

/// Set in the consumer's number of a pending entry that has a turn. Versions reach this bit in the year 2248.
const HAS_TURN: u64 = 1 << 63;
/// The consumer's number of a released entry.
const NOBODY: u64 = 0;

/// The highest count of deliveries.
pub(super) const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// A consumer group.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) name: Bytes,
    number: u64,
    /// The last delivered entry.
    pub(crate) last_id: StreamId,
    /// How many of all entries ever added it has read, if known.
    pub(crate) read: Option<u64>,
    /// Number of entries that were delivered but not acknowledged.
    pub(crate) pending: u64,
    /// No entry before this one is pending.
    first_pending: StreamId,
    /// Whether that entry is no longer pending, so that the next one must be found.
    first_went: bool,
    pub(crate) consumers: u64,
    order: Option<ClaimOrder>,
}

/// A consumer of a group.
#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    pub(crate) name: Bytes,
    number: u64,
    /// Time of its last request.
    pub(crate) seen_ms: i64,
    /// When it last received an entry; -1 if never.
    pub(crate) active_ms: i64,
    /// Number of its pending entries.
    pub(crate) pending: u64,
}

/// An entry that was delivered but not acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct Pending {
    /// The consumer that it was delivered to.
    consumer: u64,
    pub(crate) consumer_name: Bytes,
    /// Time of the last delivery.
    pub(crate) delivered_ms: i64,
    /// Number of deliveries.
    pub(crate) deliveries: u64,
    /// See [`ClaimOrder`].
    turn: Option<u64>,
}

/// Called with each pending entry. Returns whether to continue, or fails the command.
pub(crate) type VisitPending<'v> = dyn FnMut(StreamId, Pending) -> Result<ControlFlow<()>, Stop> + 'v;

/// The same with its id alone.
pub(super) type VisitId<'v> = dyn FnMut(StreamId) -> Result<ControlFlow<()>, Stop> + 'v;

impl Consumer {
    fn decode(name: &[u8], record: &[u8]) -> Option<Consumer> {
        let ([number, seen, active, pending], []) = numbers(record)? else { return None };
        let (name, seen_ms, active_ms) = (Bytes::copy_from_slice(name), seen.cast_signed(), active.cast_signed());
        Some(Consumer { name, number, seen_ms, active_ms, pending })
    }
}

/// Whether this record is a consumer that was created with this version or a later one.
pub(crate) fn is_new_consumer(data_key: &[u8], record: &[u8], first_version: u64) -> bool {
    let created = || numbers(record).is_some_and(|([number, ..], _): ([u64; 4], _)| number >= first_version);
    records::is_of(data_key, Table::Consumers) && created()
}

/// Whether this record is an entry that XNACK has released.
pub(crate) fn is_release(data_key: &[u8], record: &[u8]) -> bool {
    record.starts_with(&(NOBODY | HAS_TURN).to_be_bytes()) && records::is_of(data_key, Table::Pending)
}

impl Pending {
    /// The consumer's number in the first number of a record.
    pub(super) fn consumer_in(stored: u64) -> u64 {
        stored & !HAS_TURN
    }

    pub(super) fn consumer(&self) -> u64 {
        self.consumer
    }

    /// Whether its consumer was deleted in bulk, and the sweep has yet to delete it.
    fn is_stale(&self, records: &Records<'_>) -> bool {
        records.dead().is_some_and(|spans| dead::is_deleted(spans, self.consumer))
    }

    pub(super) fn decode(record: &[u8]) -> Option<Pending> {
        let ([consumer, delivered, deliveries], rest) = numbers(record)?;
        let (turn, name) = match consumer & HAS_TURN {
            0 => (None, rest),
            _ => numbers(rest).map(|([turn], name)| (Some(turn), name))?,
        };
        let (consumer_name, delivered_ms) = (Bytes::copy_from_slice(name), delivered.cast_signed());
        Some(Pending { consumer: consumer & !HAS_TURN, consumer_name, delivered_ms, deliveries, turn })
    }

    fn encode(&self) -> Bytes {
        let delivered = self.delivered_ms.cast_unsigned();
        match self.turn {
            Some(turn) => encode(&[self.consumer | HAS_TURN, delivered, self.deliveries, turn], &self.consumer_name),
            None => encode(&[self.consumer, delivered, self.deliveries], &self.consumer_name),
        }
    }

    pub(super) fn rank(&self) -> Rank {
        Rank::new((!self.is_released()).then_some(self.delivered_ms), self.turn.unwrap_or(0))
    }

    /// Whether XNACK has left it without a consumer.
    pub(crate) fn is_released(&self) -> bool {
        self.consumer == NOBODY
    }

    /// Whether it meets the minimum idle time of XPENDING, XCLAIM or XAUTOCLAIM.
    pub(crate) fn is_idle(&self, now_ms: i64, idle_ms: i64) -> bool {
        idle_ms <= 0 || self.is_released() || now_ms.saturating_sub(self.delivered_ms) >= idle_ms
    }

    /// The number of deliveries after one more. The mark of XNACK FATAL stays.
    pub(crate) fn next_deliveries(&self) -> u64 {
        self.deliveries + u64::from(self.deliveries < DELIVERIES_MAX)
    }

    /// Whether it is pending for this consumer.
    pub(crate) fn is_at(&self, consumer: &Consumer) -> bool {
        self.consumer == consumer.number
    }
}

impl Group {
    /// Creates a group in memory. `number` is a new unique version.
    pub(crate) fn new(name: &Bytes, number: u64, last_id: StreamId, read: Option<u64>) -> Group {
        Group {
            name: name.clone(),
            number,
            last_id,
            read,
            pending: 0,
            first_pending: MIN,
            first_went: false,
            consumers: 0,
            order: None,
        }
    }

    fn decode(name: &[u8], record: &[u8]) -> Option<Group> {
        let ([number, ms, seq, read, pending, first_ms, first_seq, consumers], order) = numbers(record)?;
        Some(Group {
            name: Bytes::copy_from_slice(name),
            number,
            last_id: StreamId { ms, seq },
            read: Some(read).filter(|read| *read != u64::MAX),
            pending,
            first_pending: StreamId { ms: first_ms, seq: first_seq },
            first_went: false,
            consumers,
            order: if order.is_empty() { None } else { Some(ClaimOrder::decode(order)?) },
        })
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// The group with this name.
    pub(crate) fn get(records: &Records<'_>, name: &[u8]) -> Result<Option<Group>, Stop> {
        let Some(record) = records.get(Table::Groups, name)? else { return Ok(None) };
        Group::decode(name, &record).map(Some).ok_or_else(|| Record::corrupt(name))
    }

    /// All groups, ordered by name.
    pub(crate) fn all(records: &Records<'_>) -> Result<Vec<Group>, Stop> {
        let (mut groups, mut bad) = (Vec::new(), None);
        records.scan(
            Table::Groups,
            (Bound::Unbounded, Bound::Unbounded),
            Direction::Forward,
            &mut |name, record| {
                match Group::decode(name, record) {
                    Some(group) => groups.push(group),
                    None => bad = Some(Record::corrupt(name)),
                }
                ControlFlow::Continue(())
            },
        )?;
        bad.map_or(Ok(groups), Err)
    }

    /// Stores the group's own record.
    pub(crate) fn put(mut self, records: &mut Records<'_>) -> Result<(), Stop> {
        if std::mem::take(&mut self.first_went) {
            let (mut first, from) = (MIN, self.first_pending);
            self.each_pending(records, (from, MAX), &mut |id, _| {
                first = id;
                Ok(ControlFlow::Break(()))
            })?;
            self.first_pending = first;
        }
        let (last, first) = (self.last_id, self.first_pending);
        let read = self.read.unwrap_or(u64::MAX);
        let own = [self.number, last.ms, last.seq, read, self.pending, first.ms, first.seq, self.consumers];
        let mut numbers = SmallVec::<[u64; 24]>::from_slice(&own);
        if let Some(order) = &self.order {
            order.encode(&mut numbers);
        }
        records.put(Table::Groups, &self.name, encode(&numbers, &[]));
        Ok(())
    }

    /// Removes the group, and leaves its consumers and pending entries to the sweep.
    pub(crate) fn remove_in_bulk(self, records: &mut Records<'_>) {
        for table in [Table::Consumers, Table::Pending, Table::ClaimOrder] {
            dead::declare(records, table, self.number, 0);
        }
        records.remove(Table::Groups, &self.name);
    }

    /// Removes the group with all its consumers and pending entries.
    pub(crate) fn remove(mut self, records: &mut Records<'_>) -> Result<(), Stop> {
        let mut held = Vec::new();
        self.each_pending(records, (MIN, MAX), &mut |id, pending| {
            held.push((pending.consumer, pending.rank(), id));
            Ok(ControlFlow::Continue(()))
        })?;
        for (consumer, rank, id) in held {
            records.remove(Table::Pending, &key(self.number, &id.to_bytes()));
            self.leave_order(records, rank, id);
            if consumer != NOBODY {
                records.remove(Table::Held, &key(consumer, &id.to_bytes()));
            }
        }
        for consumer in self.all_consumers(records)? {
            records.remove(Table::Consumers, &key(self.number, &consumer.name));
        }
        records.remove(Table::Groups, &self.name);
        Ok(())
    }

    /// The consumer with this name.
    pub(crate) fn consumer(&self, records: &Records<'_>, name: &[u8]) -> Result<Option<Consumer>, Stop> {
        let Some(record) = records.get(Table::Consumers, &key(self.number, name))? else { return Ok(None) };
        Consumer::decode(name, &record).map(Some).ok_or_else(|| Record::corrupt(name))
    }

    /// All consumers, ordered by name.
    pub(crate) fn all_consumers(&self, records: &Records<'_>) -> Result<Vec<Consumer>, Stop> {
        let mut consumers = Vec::new();
        let all = (&[][..], None);
        walk(records, (Table::Consumers, self.number), all, Direction::Forward, &mut |name, record| {
            consumers.push(Consumer::decode(name, record).ok_or_else(|| Record::corrupt(name))?);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(consumers)
    }

    /// Adds a consumer. `number` is a new unique version.
    pub(crate) fn add_consumer(
        &mut self,
        records: &mut Records<'_>,
        name: &Bytes,
        number: u64,
        now_ms: i64,
    ) -> Consumer {
        let consumer = Consumer { name: name.clone(), number, seen_ms: now_ms, active_ms: -1, pending: 0 };
        self.consumers += 1;
        self.put_consumer(records, &consumer);
        consumer
    }

    pub(crate) fn put_consumer(&self, records: &mut Records<'_>, consumer: &Consumer) {
        let numbers =
            [consumer.number, consumer.seen_ms.cast_unsigned(), consumer.active_ms.cast_unsigned(), consumer.pending];
        records.put(Table::Consumers, &key(self.number, &consumer.name), encode(&numbers, &[]));
    }

    /// Removes a consumer and its pending entries. If `is_bulk`, those are left to the sweep.
    pub(crate) fn remove_consumer(
        &mut self,
        records: &mut Records<'_>,
        consumer: &Consumer,
        is_bulk: bool,
    ) -> Result<(), Stop> {
        if is_bulk {
            dead::declare(records, Table::Held, consumer.number, self.number);
        }
        for id in self.held_by(records, consumer, MIN, if is_bulk { 0 } else { usize::MAX })? {
            if self.has_claim_order()
                && let Some(pending) = self.pending_at(records, id)?
            {
                self.leave_order(records, pending.rank(), id);
            }
            records.remove(Table::Pending, &key(self.number, &id.to_bytes()));
            records.remove(Table::Held, &key(consumer.number, &id.to_bytes()));
        }
        records.remove(Table::Consumers, &key(self.number, &consumer.name));
        self.consumers -= 1;
        self.pending -= consumer.pending;
        self.first_went = true;
        Ok(())
    }

    /// The pending entry with this id, if there is one.
    pub(crate) fn pending_at(&self, records: &Records<'_>, id: StreamId) -> Result<Option<Pending>, Stop> {
        if self.pending == 0 || id < self.first_pending {
            return Ok(None);
        }
        Ok(self.stored_at(records, id)?.filter(|pending| !pending.is_stale(records)))
    }

    /// The record of a pending entry, even if it is stale.
    fn stored_at(&self, records: &Records<'_>, id: StreamId) -> Result<Option<Pending>, Stop> {
        let Some(record) = records.get(Table::Pending, &key(self.number, &id.to_bytes()))? else { return Ok(None) };
        Pending::decode(&record).map(Some).ok_or_else(|| Record::corrupt(&self.name))
    }

    /// Visits the pending entries between two ids (inclusive) until `visit` breaks or fails.
    pub(crate) fn each_pending(
        &self,
        records: &Records<'_>,
        (from, to): (StreamId, StreamId),
        visit: &mut VisitPending<'_>,
    ) -> Result<(), Stop> {
        let from = from.max(self.first_pending);
        if self.pending == 0 || from > to {
            return Ok(());
        }
        // Stop after all pending entries were found, to avoid scanning deleted records.
        let mut left = self.pending;
        let (from, to) = (from.to_bytes(), to.to_bytes());
        walk(records, (Table::Pending, self.number), (&from, Some(&to)), Direction::Forward, &mut |id, record| {
            let id = id.try_into().map(StreamId::from_bytes).map_err(|_| Record::corrupt(&self.name))?;
            let pending = Pending::decode(record).ok_or_else(|| Record::corrupt(&self.name))?;
            if pending.is_stale(records) {
                return Ok(ControlFlow::Continue(()));
            }
            left -= 1;
            let flow = visit(id, pending)?;
            Ok(if left == 0 { ControlFlow::Break(()) } else { flow })
        })
    }

    /// Up to `count` pending entries of a consumer, from an id on.
    pub(crate) fn held_by(
        &self,
        records: &Records<'_>,
        consumer: &Consumer,
        from: StreamId,
        count: usize,
    ) -> Result<Vec<StreamId>, Stop> {
        let mut held = Vec::new();
        let count = count.min(usize::try_from(consumer.pending).unwrap_or(usize::MAX));
        if count == 0 {
            return Ok(held);
        }
        let from = from.max(self.first_pending).to_bytes();
        walk(records, (Table::Held, consumer.number), (&from, None), Direction::Forward, &mut |id, _| {
            held.push(id.try_into().map(StreamId::from_bytes).map_err(|_| Record::corrupt(&self.name))?);
            Ok(if held.len() == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(held)
    }

    /// The first and the last pending entry.
    pub(crate) fn edges(&self, records: &Records<'_>) -> Result<Option<(StreamId, StreamId)>, Stop> {
        let first = self.first_pending;
        let mut last = first;
        match self.pending {
            0 => return Ok(None),
            1 => {}
            _ => {
                let first_id = first.to_bytes();
                walk(
                    records,
                    (Table::Pending, self.number),
                    (&first_id, None),
                    Direction::Backward,
                    &mut |id, record| {
                        if Pending::decode(record).is_some_and(|pending| pending.is_stale(records)) {
                            return Ok(ControlFlow::Continue(()));
                        }
                        last = id.try_into().map_or(first, StreamId::from_bytes);
                        Ok(ControlFlow::Break(()))
                    },
                )?;
            }
        }
        Ok(Some((first, last)))
    }

    /// Marks an entry as pending for a consumer, with its delivery time and count. `was` is its previous pending state.
    pub(crate) fn deliver(
        &mut self,
        records: &mut Records<'_>,
        consumer: &mut Consumer,
        id: StreamId,
        was: Option<&Pending>,
        delivered: (i64, u64),
    ) -> Result<(), Stop> {
        self.deliver_in_turn(records, consumer, (id, None), was, delivered)
    }

    /// The same for an entry of a payload. Those have no turns, so their ids break ties.
    pub(super) fn restore(
        &mut self,
        records: &mut Records<'_>,
        consumer: &mut Consumer,
        id: StreamId,
        delivered: (i64, u64),
    ) -> Result<(), Stop> {
        self.deliver_in_turn(records, consumer, (id, self.order.map(|_| 0)), None, delivered)
    }

    fn deliver_in_turn(
        &mut self,
        records: &mut Records<'_>,
        consumer: &mut Consumer,
        (id, turn): (StreamId, Option<u64>),
        was: Option<&Pending>,
        (delivered_ms, deliveries): (i64, u64),
    ) -> Result<(), Stop> {
        if !was.is_some_and(|was| was.is_at(consumer)) {
            was.map_or(Ok(()), |was| self.take_from_holder(records, id, was, None))?;
            consumer.pending += 1;
            records.put(Table::Held, &key(consumer.number, &id.to_bytes()), Bytes::new());
        }
        let (consumer, consumer_name) = (consumer.number, consumer.name.clone());
        self.put_pending(records, id, was, Pending { consumer, consumer_name, delivered_ms, deliveries, turn })
    }

    /// Marks an entry as pending without a consumer.
    pub(crate) fn release(
        &mut self,
        records: &mut Records<'_>,
        id: StreamId,
        was: Option<&Pending>,
        deliveries: u64,
    ) -> Result<(), Stop> {
        self.count_turns();
        was.map_or(Ok(()), |was| self.take_from_holder(records, id, was, None))?;
        let pending =
            Pending { consumer: NOBODY, consumer_name: Bytes::new(), delivered_ms: 0, deliveries, turn: None };
        self.put_pending(records, id, was, pending)
    }

    /// Stores a pending entry with the next turn, unless it has one.
    fn put_pending(
        &mut self,
        records: &mut Records<'_>,
        id: StreamId,
        was: Option<&Pending>,
        mut pending: Pending,
    ) -> Result<(), Stop> {
        if let Some(was) = was {
            self.leave_order(records, was.rank(), id);
        } else {
            self.first_pending = if self.pending == 0 { id } else { self.first_pending.min(id) };
            self.pending += 1;
            // The sweep finds the rank of a stale entry in the record that this one replaces.
            if records.dead().is_some()
                && let Some(stale) = self.stored_at(records, id)?
                && let Some(ranked) = stale.rank().table_key(self.number, &id.to_bytes())
            {
                records.remove(Table::ClaimOrder, &ranked);
            }
        }
        if let Some(order) = &mut self.order {
            pending.turn.get_or_insert_with(|| order.next_turn());
            pending.turn = Some(order.insert(records, self.number, pending.rank(), id));
        }
        records.put(Table::Pending, &key(self.number, &id.to_bytes()), pending.encode());
        // RESTORE and XREADGROUP read little for the records that they write.
        records.count_unread(PENDING_ENTRY_COST)?;
        Ok(records.hold_changes()?)
    }

    fn leave_order(&mut self, records: &mut Records<'_>, rank: Rank, id: StreamId) {
        if let Some(order) = &mut self.order {
            order.remove(records, self.number, rank, id);
        }
    }

    /// Gives turns to further deliveries.
    pub(super) fn count_turns(&mut self) {
        self.order.get_or_insert_default();
    }

    /// Gives the claim order a new sequence, if no entry is pending.
    pub(super) fn begin_sequence_if_idle(&mut self) {
        if self.pending == 0 {
            self.order.get_or_insert_default().begin_sequence();
        }
    }

    pub(super) fn has_claim_order(&self) -> bool {
        self.order.as_ref().is_some_and(ClaimOrder::is_built)
    }

    pub(super) fn build_claim_order(&mut self, records: &mut Records<'_>) -> Result<(), Stop> {
        let ranks = self.ranks(records)?;
        self.order.get_or_insert_default().build(records, self.number, ranks);
        Ok(())
    }

    /// See [`ClaimOrder::each`]. The order must be built.
    pub(super) fn each_claimable(
        &mut self,
        records: &Records<'_>,
        until_ms: i64,
        visit: &mut VisitId<'_>,
    ) -> Result<(), Stop> {
        let Some(mut order) = self.order else { return Ok(()) };
        order.each(records, self, until_ms, visit)?;
        self.order = Some(order);
        Ok(())
    }

    fn ranks(&self, records: &Records<'_>) -> Result<Vec<(Rank, StreamId)>, Stop> {
        let mut ranks = Vec::new();
        self.each_pending(records, (MIN, MAX), &mut |id, pending| {
            ranks.push((pending.rank(), id));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(ranks)
    }

    /// Number of released entries.
    pub(super) fn released(&self) -> u64 {
        self.order.as_ref().map_or(0, ClaimOrder::released)
    }

    /// Those entries, in the order of their release.
    pub(super) fn all_released(&self, records: &Records<'_>) -> Result<Vec<StreamId>, Stop> {
        let mut ranks = if self.released() > 0 { self.ranks(records)? } else { Vec::new() };
        ranks.sort_unstable();
        Ok(ranks.into_iter().take(self.released() as usize).map(|(_, id)| id).collect())
    }

    /// No entry before this one is pending.
    pub(super) fn pending_from(&self) -> StreamId {
        if self.pending == 0 { MAX } else { self.first_pending }
    }

    /// Acknowledges entries, and stores the group. Returns the positions of the ids that were pending.
    pub(crate) fn acknowledge(mut self, records: &mut Records<'_>, ids: &[StreamId]) -> Result<Vec<usize>, Stop> {
        let mut positions = Vec::new();
        for (at, id) in ids.iter().enumerate() {
            if let Some(pending) = self.pending_at(records, *id)? {
                self.settle(records, *id, &pending, None)?;
                positions.push(at);
            }
        }
        if !positions.is_empty() {
            self.put(records)?;
        }
        Ok(positions)
    }

    /// Removes a pending entry. `at_hand` is a consumer whose record the caller stores later.
    pub(crate) fn settle(
        &mut self,
        records: &mut Records<'_>,
        id: StreamId,
        was: &Pending,
        at_hand: Option<&mut Consumer>,
    ) -> Result<(), Stop> {
        records.remove(Table::Pending, &key(self.number, &id.to_bytes()));
        self.pending -= 1;
        self.leave_order(records, was.rank(), id);
        self.first_went |= id == self.first_pending;
        self.take_from_holder(records, id, was, at_hand)
    }

    fn take_from_holder(
        &self,
        records: &mut Records<'_>,
        id: StreamId,
        was: &Pending,
        at_hand: Option<&mut Consumer>,
    ) -> Result<(), Stop> {
        if was.is_released() {
            return Ok(());
        }
        records.remove(Table::Held, &key(was.consumer, &id.to_bytes()));
        if let Some(holder) = at_hand.filter(|consumer| was.is_at(consumer)) {
            holder.pending -= 1;
        } else if let Some(mut holder) = self.consumer(records, &was.consumer_name)? {
            holder.pending -= 1;
            self.put_consumer(records, &holder);
        }
        Ok(())
    }

    /// Records the delivery of an entry after all those delivered before.
    pub(crate) fn advance(&mut self, totals: &Totals, id: StreamId) {
        match self.read {
            Some(read) if self.last_id >= totals.first_id && !totals.has_gap_from(self.last_id) => {
                self.read = Some(read.wrapping_add(1));
            }
            _ if totals.added > 0 => self.read = totals.read_up_to(id),
            _ => {}
        }
        self.last_id = id;
    }

    /// Number of entries that are not delivered yet, if known.
    pub(crate) fn lag(&self, totals: &Totals) -> Option<i64> {
        if totals.added == 0 || totals.entries == 0 {
            return Some(0);
        }
        if self.last_id.max(totals.deleted_id) < totals.first_id {
            return Some(totals.entries.cast_signed());
        }
        let read = self.read.filter(|_| !totals.has_gap_from(self.last_id)).or_else(|| totals.read_up_to(self.last_id));
        read.map(|read| totals.added.wrapping_sub(read).cast_signed())
    }
}
