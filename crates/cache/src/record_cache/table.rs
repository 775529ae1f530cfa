//! [`Table`]: a hash table of records within a limit of memory.
//!
//! It uses linear probing. So the address of a record's slot follows from the hash alone, and the slots of many keys can be
//! loaded at once. General hash tables and caches need two or three dependent accesses for that, and each waits for memory.
//!
//! Eviction is by CLOCK with a small counter: a hand passes all slots, takes one use from each record, and evicts a record that
//! has none left. A new record has none, so records that are read once leave first. Stale records leave before those.
//! A full table [admits](Table::admits) a missed record only at its second miss: most records of a large data set are not read again soon.
//!
//! Invariants: at least a quarter of the slots is free. No free slot lies between a record and its home, the slot that its hash names.

use std::hint::black_box;

use super::invalidations::{Epoch, Invalidations};
use super::record::Record;

const SLOTS_MIN: usize = 4;

/// The number of different loads at which tables grow.
const HEADROOMS: usize = 32;

/// While there may be stale records, an eviction passes over so many others to find them.
const SPARED_MAX: usize = 256;

/// A table remembers one miss for so many slots. That memory is a few hundredths of its own at most, and is not counted.
const SLOTS_PER_MISS: usize = 2;

/// The hand's step. It is odd, so a round visits every slot. With a step of one, the slots ahead of the hand would be crowded.
const HAND_STEP: usize = 0x9e37_79b9;

/// See the [module](self).
pub(super) struct Table {
    /// Their number is a power of two.
    slots: Vec<Option<Slot>>,
    len: usize,
    /// The hashes of recent misses that were not admitted, each at the place that it names. Empty until the table is full.
    missed: Vec<u32>,
    /// Memory of the records, without the slots.
    record_bytes: usize,
    bytes_max: usize,
    /// Once the table has more records than this, it doubles its slots, if its memory allows that.
    grows_above: usize,
    /// How much earlier than at three quarters full the table grows, in 256ths of its slots.
    headroom: usize,
    hand: usize,
    /// The number of records of earlier epochs. The purge ends by this count, since records move between its steps.
    unchecked: usize,
    /// The slot that the purge visits next.
    purge_at: usize,
}

struct Slot {
    record: Record,
    hash: u32,
    /// The last epoch in which the record is known to be valid.
    epoch: Epoch,
}

/// Whether a change has cost the table a record that was not stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Evicted {
    None,
    Some,
}

impl Table {
    /// The tables of a cache fill at the same rate. Each `number` grows at another time, or one turn of the loop would rebuild them all.
    pub(super) fn new(bytes_max: usize, number: usize) -> Table {
        let mut table = Table {
            slots: Vec::new(),
            len: 0,
            missed: Vec::new(),
            record_bytes: 0,
            bytes_max,
            grows_above: 0,
            headroom: number % HEADROOMS,
            hand: 0,
            unchecked: 0,
            purge_at: 0,
        };
        table.rebuild(SLOTS_MIN);
        table
    }

    /// Memory of records and slots.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.record_bytes + size_of_val(&self.slots[..])
    }

    pub(super) fn resize(&mut self, bytes_max: usize, invalidations: &Invalidations) -> Evicted {
        self.bytes_max = bytes_max;
        self.evict(invalidations)
    }

    #[inline]
    fn wrap(&self, at: usize) -> usize {
        at & (self.slots.len() - 1)
    }

    /// The first slot with this hash whose record `is_wanted`, or else the free slot at which the search ends.
    #[inline]
    fn probe(&self, hash: u32, is_wanted: impl Fn(&Record) -> bool) -> usize {
        let mut at = self.wrap(hash as usize);
        while self.slots[at].as_ref().is_some_and(|slot| slot.hash != hash || !is_wanted(&slot.record)) {
            at = self.wrap(at + 1);
        }
        at
    }

    /// Makes the processor load the slots at which a search begins. The result means nothing.
    #[inline]
    pub(super) fn load_slots(&self, hash: u32) -> bool {
        let is_used = |behind: usize| self.slots[self.wrap(hash as usize + behind)].is_some();
        is_used(0) ^ is_used(1) ^ is_used(2)
    }

    /// The record that most likely belongs to a hash. Does not look at its memory.
    #[inline]
    pub(super) fn guess(&self, hash: u32) -> Option<&Record> {
        self.slots[self.probe(hash, |_| true)].as_ref().map(|slot| &slot.record)
    }

    /// Finds a record that is not stale, and counts a use of it.
    #[inline]
    pub(super) fn get(&self, hash: u32, key: &[u8], invalidations: &Invalidations) -> Option<&Record> {
        let is_wanted = |record: &Record| {
            black_box(record.load());
            record.key() == key
        };
        let slot = self.slots[self.probe(hash, is_wanted)].as_ref()?;
        if slot.epoch != invalidations.epoch() && invalidations.is_stale(key, slot.epoch) {
            return None;
        }
        slot.record.count_use();
        Some(&slot.record)
    }

    /// Whether to add a missed record of so many bytes. If not, the miss is remembered for about as long as the record would stay.
    pub(super) fn admits(&mut self, hash: u32, bytes: usize) -> bool {
        let growth = if self.len < self.slots.len() / 4 * 3 { 0 } else { size_of_val(&self.slots[..]) };
        if self.bytes() + growth + bytes <= self.bytes_max {
            return true;
        }
        self.missed.resize(self.slots.len() / SLOTS_PER_MISS, 0);
        let at = hash as usize % self.missed.len();
        std::mem::replace(&mut self.missed[at], hash) == hash
    }

    /// Replaces a record. If the table lacks it, adds it only if `adds`.
    #[inline]
    pub(super) fn put(&mut self, hash: u32, record: Record, adds: bool, invalidations: &Invalidations) -> Evicted {
        let epoch = invalidations.epoch();
        let (at, bytes) = (self.probe(hash, |old| old.key() == record.key()), record.memory_bytes());
        match &mut self.slots[at] {
            Some(slot) => {
                if slot.epoch != epoch {
                    (slot.epoch, self.unchecked) = (epoch, self.unchecked - 1);
                }
                self.record_bytes -= slot.record.replace(record).memory_bytes();
            }
            None if !adds => return Evicted::None,
            free => (*free, self.len) = (Some(Slot { record, hash, epoch }), self.len + 1),
        }
        self.record_bytes += bytes;
        if self.len <= self.grows_above && self.bytes() <= self.bytes_max {
            return Evicted::None;
        }
        if self.len > self.grows_above && self.bytes() + size_of_val(&self.slots[..]) <= self.bytes_max {
            self.rebuild(2 * self.slots.len());
        }
        self.evict(invalidations)
    }

    pub(super) fn remove(&mut self, hash: u32, key: &[u8], invalidations: &Invalidations) {
        self.remove_at(self.probe(hash, |record| record.key() == key), invalidations.epoch());
    }

    /// A span was invalidated: any record may be stale.
    pub(super) fn begin_epoch(&mut self) {
        self.unchecked = self.len;
    }

    pub(super) fn is_purged(&self) -> bool {
        self.unchecked == 0
    }

    /// Visits up to `slots_max` slots, and moves their stale records to `removed`. True if that ends a pass over the table.
    pub(super) fn purge(&mut self, slots_max: usize, invalidations: &Invalidations, removed: &mut Vec<Record>) -> bool {
        for _ in 0..slots_max {
            let at = self.wrap(self.purge_at);
            if let Some(stale) = self.check(at, invalidations) {
                // Another record may have moved into this slot.
                removed.push(stale);
                continue;
            }
            self.purge_at = self.wrap(at + 1);
            if self.purge_at == 0 || self.is_purged() {
                return true;
            }
        }
        false
    }

    /// Removes the record in a slot if it is stale, and otherwise moves it to the current epoch.
    #[inline]
    fn check(&mut self, at: usize, invalidations: &Invalidations) -> Option<Record> {
        let epoch = invalidations.epoch();
        let slot = self.slots[at].as_mut().filter(|slot| slot.epoch != epoch)?;
        if invalidations.is_stale(slot.record.key(), slot.epoch) {
            return self.remove_at(at, epoch);
        }
        (slot.epoch, self.unchecked) = (epoch, self.unchecked - 1);
        None
    }

    fn is_crowded(&self) -> bool {
        self.len > self.slots.len() / 4 * 3
    }

    fn is_overfull(&self) -> bool {
        self.is_crowded() || (self.bytes() > self.bytes_max && self.len > 0)
    }

    /// Evicts records until the table is within its limits.
    #[inline(never)]
    fn evict(&mut self, invalidations: &Invalidations) -> Evicted {
        let (mut evicted, mut spared) = (Evicted::None, 0);
        while self.is_overfull() {
            self.hand = self.wrap(self.hand.wrapping_add(HAND_STEP));
            if self.check(self.hand, invalidations).is_some() {
                continue;
            }
            let Some(slot) = &self.slots[self.hand] else { continue };
            if !self.is_purged() && spared < SPARED_MAX {
                spared += 1;
            } else if !slot.record.take_use() {
                self.remove_at(self.hand, invalidations.epoch());
                evicted = Evicted::Some;
            }
        }
        evicted
    }

    /// Frees a slot, and moves up the records behind it that a search would no longer reach (Knuth 6.4, algorithm R).
    fn remove_at(&mut self, mut free: usize, epoch: Epoch) -> Option<Record> {
        let removed = self.slots[free].take()?;
        self.unchecked -= usize::from(removed.epoch != epoch);
        self.len -= 1;
        self.record_bytes -= removed.record.memory_bytes();
        let mut at = self.wrap(free + 1);
        while let Some(slot) = &self.slots[at] {
            if self.wrap(at.wrapping_sub(slot.hash as usize)) >= self.wrap(at.wrapping_sub(free)) {
                self.slots.swap(free, at);
                free = at;
            }
            at = self.wrap(at + 1);
        }
        if self.len < self.slots.len() / 8 {
            self.rebuild(self.slots.len() / 2);
        }
        Some(removed.record)
    }

    #[inline(never)]
    fn rebuild(&mut self, slots: usize) {
        self.grows_above = slots / 4 * 3 - slots * self.headroom / 256;
        let old = std::mem::replace(&mut self.slots, (0..slots).map(|_| None).collect());
        for slot in old.into_iter().flatten() {
            let free = self.probe(slot.hash, |_| false);
            self.slots[free] = Some(slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;

    fn hash(number: u32) -> u32 {
        (u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29).wrapping_mul(0xbf58_476d_1ce4_e5b9)
            >> 32) as u32
    }

    #[test]
    fn it_holds_what_a_map_would_except_for_what_it_reports_as_evicted() {
        let mut spans = Invalidations::new();
        // Few hashes, so that keys collide; some are just below 0, so that searches wrap around.
        for (bytes_max, hashes) in [(1 << 20, 7), (1 << 20, 1_000), (6_000, 40), (6_000, 1_000), (0, 7)] {
            let (mut table, mut model) = (Table::new(bytes_max, hashes as usize), BTreeMap::new());
            let hash_of = |key: u8| (hash(key.into()) % hashes).wrapping_sub(3);
            for step in 0..4_000 {
                let (key, draw) = ((hash(step) % 100) as u8, hash(!step));
                let value = Bytes::from(vec![step as u8; draw as usize % 301]);
                if draw % 97 == 0 {
                    assert!(spans.add(&[key]..&[key + 20]));
                    table.begin_epoch();
                    model.retain(|other, _| !(key..key + 20).contains(other));
                } else if draw % 13 == 0 {
                    table.purge(key.into(), &spans, &mut Vec::new());
                } else if draw % 20 < [4, 19][step as usize / 500 % 2] {
                    table.remove(hash_of(key), &[key], &spans);
                    model.remove(&key);
                } else {
                    let evicted = table.put(hash_of(key), Record::new(&[key], Some(&value)), true, &spans);
                    model.insert(key, value);
                    model.retain(|key, _| {
                        evicted == Evicted::None || table.get(hash_of(*key), &[*key], &spans).is_some()
                    });
                }
                for key in 0..100 {
                    let found = table.get(hash_of(key), &[key], &spans).and_then(|record| record.answer()?);
                    assert_eq!(found.as_ref(), model.get(&key), "step {step}");
                }
                let bytes = table.slots.iter().flatten().map(|slot| slot.record.memory_bytes()).sum();
                let earlier: Vec<_> = table.slots.iter().flatten().filter(|slot| slot.epoch != spans.epoch()).collect();
                let stale = earlier.iter().filter(|slot| spans.is_stale(slot.record.key(), slot.epoch)).count();
                assert_eq!(
                    (table.len - stale, table.record_bytes, table.unchecked),
                    (model.len(), bytes, earlier.len())
                );
                assert!(table.bytes() <= bytes_max || table.len == 0);
            }
        }
    }

    #[test]
    fn records_in_use_outlast_those_that_are_read_once() {
        let (mut table, spans) = (Table::new(256 << 10, 0), Invalidations::new());
        let mut is_missed = |number: u32| {
            let is_missed = table.get(hash(number), &number.to_be_bytes(), &spans).is_none();
            let _ = table.put(hash(number), Record::new(&number.to_be_bytes(), Some(&[7; 100])), true, &spans);
            is_missed
        };
        let misses = (0..50_000).filter(|step| is_missed(1_000 + step) && is_missed(step % 300)).count();
        assert!(misses < 1_000, "{misses}");
    }
}
