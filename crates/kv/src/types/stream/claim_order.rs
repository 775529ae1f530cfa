//! [`ClaimOrder`]: the order in which XREADGROUP CLAIM takes the pending entries of a group.
//!
//! ```text
//! table 20   group (u64) | 0 if released, else 1 + delivered, ms (u64) | turn (u64) | id     = (empty)
//! ```
//!
//! Entries that XNACK has released come first, then the others by their time of delivery. The *turn*, a counter of the group, breaks
//! ties. The table is built by a group's first CLAIM, so that other groups do not pay for it with each delivery.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_rdb::StreamId;
use dstore_storage::Direction;

use super::tables::{encode, numbers, walk};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::{Records, Table};

/// A pending entry's place in the order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    time: u64,
    turn: u64,
}

impl Rank {
    /// `delivered_ms` is none for a released entry.
    pub(super) fn new(delivered_ms: Option<i64>, turn: u64) -> Rank {
        Rank { time: delivered_ms.map_or(0, |ms| ms.max(0).cast_unsigned() + 1), turn }
    }

    fn key(self, group: u64, id: StreamId) -> Bytes {
        encode(&[group, self.time, self.turn, id.ms, id.seq], &[])
    }

    fn zone(self) -> usize {
        usize::from(self.time > 0)
    }
}

/// The released entries, or the delivered ones.
#[derive(Clone, Copy, Debug, Default)]
struct Zone {
    /// Its records in the table.
    len: u64,
    /// None of them has a lower rank. Scans begin here, behind deleted records that the engine still has to compact.
    floor: Rank,
}

/// See the [module](self). It is stored in the group's record.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClaimOrder {
    turns: u64,
    released: u64,
    /// Once the table is built.
    zones: Option<[Zone; 2]>,
}

impl ClaimOrder {
    pub(super) fn decode(stored: &[u8]) -> Option<ClaimOrder> {
        let ([turns, released], rest) = numbers(stored)?;
        let zone =
            |stored: &[u8]| numbers(stored).map(|([len, time, turn], _)| Zone { len, floor: Rank { time, turn } });
        let zones = if rest.is_empty() { None } else { Some([zone(rest)?, zone(&rest[rest.len() / 2..])?]) };
        Some(ClaimOrder { turns, released, zones })
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut all = vec![self.turns, self.released];
        all.extend(self.zones.iter().flatten().flat_map(|zone| [zone.len, zone.floor.time, zone.floor.turn]));
        encode(&all, &[])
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

    /// Builds the table from all pending entries.
    pub(super) fn build(&mut self, records: &mut Records<'_>, group: u64, pending: Vec<(Rank, StreamId)>) {
        (self.zones, self.released) = (Some(Default::default()), 0);
        pending.into_iter().for_each(|(rank, id)| self.insert(records, group, rank, id));
    }

    pub(super) fn insert(&mut self, records: &mut Records<'_>, group: u64, rank: Rank, id: StreamId) {
        self.released += u64::from(rank.time == 0);
        let Some(zones) = &mut self.zones else { return };
        let zone = &mut zones[rank.zone()];
        *zone = Zone { len: zone.len + 1, floor: if zone.len == 0 { rank } else { zone.floor.min(rank) } };
        records.put(Table::ClaimOrder, &rank.key(group, id), Bytes::new());
    }

    pub(super) fn remove(&mut self, records: &mut Records<'_>, group: u64, rank: Rank, id: StreamId) {
        self.released -= u64::from(rank.time == 0);
        let Some(zones) = &mut self.zones else { return };
        zones[rank.zone()].len -= 1;
        records.remove(Table::ClaimOrder, &rank.key(group, id));
    }

    /// Visits the released entries, and those delivered up to `until_ms`.
    pub(super) fn each(
        &mut self,
        records: &Records<'_>,
        group: u64,
        until_ms: i64,
        visit: &mut dyn FnMut(StreamId) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        let (end, mut flow) = (Rank::new(Some(until_ms), u64::MAX), ControlFlow::Continue(()));
        for zone in self.zones.iter_mut().flatten() {
            if zone.len == 0 || zone.floor > end || until_ms < 0 || flow.is_break() {
                continue;
            }
            let (from, mut left) = (encode(&[zone.floor.time, zone.floor.turn], &[]), zone.len);
            walk(records, (Table::ClaimOrder, group), (&from, None), Direction::Forward, &mut |place, _| {
                let ([time, turn, ms, seq], _) = numbers(place).ok_or_else(|| Record::corrupt(place))?;
                let rank = Rank { time, turn };
                if left == zone.len {
                    zone.floor = rank;
                }
                left -= 1;
                flow = if rank > end { ControlFlow::Break(()) } else { visit(StreamId { ms, seq })? };
                Ok(if left == 0 { ControlFlow::Break(()) } else { flow })
            })?;
        }
        Ok(())
    }
}
