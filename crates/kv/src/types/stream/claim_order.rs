//! [`ClaimOrder`]: the order in which XREADGROUP CLAIM takes the pending entries of a group.
//!
//! ```text
//! in the group   turns (u64) | released (u64) [| 2 * (records (u64) | floor: time (u64), turn (u64)) [| sequence]]
//! sequence       entries (u64) | floor id | last id | last time (u64)
//! table 20       group (u64) | 0 if released, else 1 + delivered, ms (u64) | turn (u64) | id     = (empty)
//! ```
//!
//! Entries that XNACK has released come first, then the others by their time of delivery. The *turn*, a counter of the group, breaks ties.
//!
//! Most entries are delivered once, in the order of their ids. They form the *sequence*: the group's table of pending entries has them in
//! claim order already, so they need no further record. Only the others are in table 20, and a CLAIM merges the two.
//!
//! A group has a sequence from feature level 21 on, once it has had no pending entry. Without one, its first CLAIM builds the table from
//! all its entries.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_rdb::StreamId;
use dstore_storage::Direction;

use super::groups::{Group, VisitId};
use super::ids::{MAX, next};
use super::tables::{encode, numbers, walk};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::{Records, Table};

/// Set in the turn of an entry that belongs to the sequence.
const IN_SEQUENCE: u64 = 1 << 63;

/// A CLAIM reads the sequence in batches that double up to this size.
const BATCH_ENTRIES_MAX: usize = 1_024;

/// A pending entry's place in the order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    time: u64,
    turn: u64,
    is_in_sequence: bool,
}

impl Rank {
    /// `delivered_ms` is none for a released entry. `turn` is the stored one.
    pub(super) fn new(delivered_ms: Option<i64>, turn: u64) -> Rank {
        let time = delivered_ms.map_or(0, |ms| ms.max(0).cast_unsigned() + 1);
        Rank { time, turn: turn & !IN_SEQUENCE, is_in_sequence: turn & IN_SEQUENCE != 0 }
    }

    fn in_table(time: u64, turn: u64) -> Rank {
        Rank { time, turn, is_in_sequence: false }
    }

    /// The key of the entry's record in table 20; none if it belongs to the sequence.
    pub(super) fn table_key(self, group: u64, id: &[u8]) -> Option<Bytes> {
        (!self.is_in_sequence).then(|| encode(&[group, self.time, self.turn], id))
    }

    fn zone(self) -> usize {
        usize::from(self.time > 0)
    }
}

/// The released entries in the table, or the delivered ones.
#[derive(Clone, Copy, Debug, Default)]
struct Zone {
    /// Its records in the table. The entries of a consumer that was deleted in bulk count until a CLAIM reaches the end.
    len: u64,
    /// None of them has a lower rank. Scans begin here, behind deleted records that the engine still has to compact.
    floor: Rank,
}

/// The entries whose ranks rise with their ids.
#[derive(Clone, Copy, Debug, Default)]
struct Sequence {
    /// Their number, as [`Zone::len`].
    len: u64,
    /// None of them has a lower id.
    floor: StreamId,
    /// None has a higher id, or a later time.
    last_id: StreamId,
    last_time: u64,
}

impl Sequence {
    /// Appends an entry if it comes after all others.
    fn try_append(&mut self, time: u64, id: StreamId) -> bool {
        let fits = time > 0 && (self.len == 0 || (id > self.last_id && time >= self.last_time));
        if fits {
            let floor = if self.len == 0 { id } else { self.floor };
            *self = Sequence { len: self.len + 1, floor, last_id: id, last_time: time };
        }
        fits
    }
}

/// Reads a sequence entry by entry, and corrects its floor and its length on the way.
struct SequenceReader<'r, 'a> {
    group: &'r Group,
    records: &'r Records<'a>,
    sequence: Sequence,
    ahead: VecDeque<(Rank, StreamId)>,
    /// Where the next batch begins; none at the end.
    from: Option<StreamId>,
    seen: usize,
}

impl SequenceReader<'_, '_> {
    fn read_batch(&mut self, from: StreamId) -> Result<(), Stop> {
        let (ahead, wanted) = (&mut self.ahead, self.seen.clamp(1, BATCH_ENTRIES_MAX));
        self.group.each_pending(self.records, (from, self.sequence.last_id), &mut |id, pending| {
            ahead.extend(Some((pending.rank(), id)).filter(|(rank, _)| rank.is_in_sequence));
            Ok(if ahead.len() == wanted { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if self.seen == 0 {
            self.sequence.floor = ahead.front().map_or(MAX, |(_, id)| *id);
        }
        self.seen += ahead.len();
        let has_more = ahead.len() == wanted && (self.seen as u64) < self.sequence.len;
        self.from = ahead.back().filter(|_| has_more).and_then(|(_, id)| next(*id));
        if self.from.is_none() {
            self.sequence.len = self.seen as u64;
        }
        Ok(())
    }

    /// Visits the further entries that come before `end`, until `visit` breaks.
    fn visit_before(&mut self, end: (Rank, StreamId), visit: &mut VisitId<'_>) -> Result<ControlFlow<()>, Stop> {
        loop {
            if let Some(from) = self.from.filter(|_| self.ahead.is_empty()) {
                self.read_batch(from)?;
            }
            let is_before = |(rank, id): &mut (Rank, StreamId)| (Rank::in_table(rank.time, rank.turn), *id) < end;
            let Some((_, id)) = self.ahead.pop_front_if(is_before) else { return Ok(ControlFlow::Continue(())) };
            if visit(id)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }
}

/// See the [module](self). It is stored in the group's record.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClaimOrder {
    turns: u64,
    released: u64,
    /// Once the table is built.
    zones: Option<[Zone; 2]>,
    sequence: Option<Sequence>,
}

impl ClaimOrder {
    pub(super) fn decode(stored: &[u8]) -> Option<ClaimOrder> {
        let ([turns, released], rest) = numbers(stored)?;
        let mut order = ClaimOrder { turns, released, zones: None, sequence: None };
        if rest.is_empty() {
            return Some(order);
        }
        let (zones, rest) = numbers::<6>(rest)?;
        order.zones =
            Some([0, 3].map(|at| Zone { len: zones[at], floor: Rank::in_table(zones[at + 1], zones[at + 2]) }));
        if !rest.is_empty() {
            let ([len, floor_ms, floor_seq, ms, seq, last_time], _) = numbers(rest)?;
            let (floor, last_id) = (StreamId { ms: floor_ms, seq: floor_seq }, StreamId { ms, seq });
            order.sequence = Some(Sequence { len, floor, last_id, last_time });
        }
        Some(order)
    }

    /// Appends the stored numbers to `out`.
    pub(super) fn encode(&self, out: &mut impl Extend<u64>) {
        out.extend([self.turns, self.released]);
        out.extend(self.zones.iter().flatten().flat_map(|zone| [zone.len, zone.floor.time, zone.floor.turn]));
        if let Some(Sequence { len, floor, last_id, last_time }) = self.sequence {
            out.extend([len, floor.ms, floor.seq, last_id.ms, last_id.seq, last_time]);
        }
    }

    /// Number of released entries.
    pub(super) fn released(&self) -> u64 {
        self.released
    }

    pub(super) fn next_turn(&mut self) -> u64 {
        self.turns += 1;
        self.turns
    }

    pub(super) fn is_built(&self) -> bool {
        self.zones.is_some()
    }

    /// Starts anew, with a sequence. The group must have no pending entry.
    pub(super) fn begin_sequence(&mut self) {
        self.zones = Some(Default::default());
        self.sequence = Some(Sequence::default());
    }

    /// Builds the table from all pending entries of a group without a sequence.
    pub(super) fn build(&mut self, records: &mut Records<'_>, group: u64, pending: Vec<(Rank, StreamId)>) {
        (self.zones, self.released) = (Some(Default::default()), 0);
        for (rank, id) in pending {
            self.insert(records, group, rank, id);
        }
    }

    /// Adds an entry. Returns the turn to store with it.
    pub(super) fn insert(&mut self, records: &mut Records<'_>, group: u64, rank: Rank, id: StreamId) -> u64 {
        self.released += u64::from(rank.time == 0);
        if self.sequence.as_mut().is_some_and(|sequence| sequence.try_append(rank.time, id)) {
            return rank.turn | IN_SEQUENCE;
        }
        if let Some(zones) = &mut self.zones
            && let Some(key) = rank.table_key(group, &id.to_bytes())
        {
            let zone = &mut zones[rank.zone()];
            *zone = Zone { len: zone.len + 1, floor: if zone.len == 0 { rank } else { zone.floor.min(rank) } };
            records.put(Table::ClaimOrder, &key, Bytes::new());
        }
        rank.turn
    }

    pub(super) fn remove(&mut self, records: &mut Records<'_>, group: u64, rank: Rank, id: StreamId) {
        self.released -= u64::from(rank.time == 0);
        let Some(zones) = &mut self.zones else { return };
        if let Some(key) = rank.table_key(group, &id.to_bytes()) {
            zones[rank.zone()].len -= 1;
            records.remove(Table::ClaimOrder, &key);
        } else if let Some(sequence) = &mut self.sequence {
            sequence.len -= 1;
        }
    }

    /// Visits the released entries of `group`, and those delivered up to `until_ms`.
    pub(super) fn each(
        &mut self,
        records: &Records<'_>,
        group: &Group,
        until_ms: i64,
        visit: &mut VisitId<'_>,
    ) -> Result<(), Stop> {
        if until_ms < 0 {
            return Ok(());
        }
        let (end, sequence) = (Rank::new(Some(until_ms), !IN_SEQUENCE), self.sequence.unwrap_or_default());
        let from = (sequence.len > 0).then_some(sequence.floor);
        let mut reader = SequenceReader { group, records, sequence, ahead: VecDeque::new(), from, seen: 0 };
        let mut flow = ControlFlow::Continue(());
        for zone in self.zones.iter_mut().flatten() {
            if flow.is_break() {
                break;
            }
            zone.each(records, group, end, &mut |rank, id| {
                if rank.time > 0 {
                    flow = reader.visit_before((rank, id), visit)?;
                }
                if flow.is_continue() {
                    flow = visit(id)?;
                }
                Ok(flow)
            })?;
        }
        if flow.is_continue() {
            _ = reader.visit_before((end, MAX), visit)?;
        }
        self.sequence = self.sequence.map(|_| reader.sequence);
        Ok(())
    }
}

impl Zone {
    /// Visits its entries up to the rank `end` until `visit` breaks. Corrects its floor and its length on the way.
    fn each(
        &mut self,
        records: &Records<'_>,
        group: &Group,
        end: Rank,
        visit: &mut dyn FnMut(Rank, StreamId) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        if self.len == 0 || self.floor > end {
            return Ok(());
        }
        let (from, mut seen, mut flow) =
            (encode(&[self.floor.time, self.floor.turn], &[]), 0, ControlFlow::Continue(()));
        walk(records, (Table::ClaimOrder, group.number()), (&from, None), Direction::Forward, &mut |place, _| {
            let ([time, turn, ms, seq], _) = numbers(place).ok_or_else(|| Record::corrupt(place))?;
            let (rank, id) = (Rank::in_table(time, turn), StreamId { ms, seq });
            if seen == 0 {
                self.floor = rank;
            }
            if rank > end {
                flow = ControlFlow::Break(());
            } else if records.dead_spans().is_empty() || group.pending_at(records, id)?.is_some() {
                seen += 1;
                flow = visit(rank, id)?;
            }
            Ok(if seen == self.len { ControlFlow::Break(()) } else { flow })
        })?;
        if flow.is_continue() {
            self.len = seen;
        }
        Ok(())
    }
}
