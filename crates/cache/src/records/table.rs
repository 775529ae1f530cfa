//! [`Table`]: a hash table of records within a limit of memory.
//!
//! It uses linear probing. So the address of a record's slot follows from the hash alone, and the slots of many keys can be
//! loaded at once. General hash tables and caches need two or three dependent accesses for that, and each waits for memory.
//!
//! Eviction is by CLOCK with a small counter: a hand passes all slots, takes one use from each record, and evicts a record that
//! has none left. A new record has none, so records that are read once leave first.
//!
//! Invariants: at least a quarter of the slots is free. No free slot lies between a record and its home, the slot that its hash names.

use std::cell::Cell;
use std::hint::black_box;

use super::known::Known;

const SLOTS_MIN: usize = 4;

/// A record that is used often survives this many rounds of the hand without a use.
const USES_MAX: u8 = 3;

/// The hand's step. It is odd, so a round visits every slot. With a step of one, the slots ahead of the hand would be crowded.
const HAND_STEP: usize = 0x9e37_79b9;

/// See the [module](self).
pub(super) struct Table {
    /// Their number is a power of two.
    slots: Vec<Option<Slot>>,
    len: usize,
    /// Memory of the records, without the slots.
    record_bytes: usize,
    bytes_max: usize,
    hand: usize,
}

struct Slot {
    known: Known,
    hash: u32,
    uses: Cell<u8>,
}

/// Whether a change has cost the table a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Evicted {
    None,
    Some,
}

impl Table {
    pub(super) fn new(bytes_max: usize) -> Table {
        let mut table = Table { slots: Vec::new(), len: 0, record_bytes: 0, bytes_max, hand: 0 };
        table.rebuild(SLOTS_MIN);
        table
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Memory of records and slots.
    pub(super) fn bytes(&self) -> usize {
        self.record_bytes + size_of_val(&self.slots[..])
    }

    pub(super) fn resize(&mut self, bytes_max: usize) -> Evicted {
        self.bytes_max = bytes_max;
        self.evict()
    }

    #[inline]
    fn wrap(&self, at: usize) -> usize {
        at & (self.slots.len() - 1)
    }

    /// The first slot with this hash whose record `is_wanted`, or else the free slot at which the search ends.
    #[inline]
    fn probe(&self, hash: u32, is_wanted: impl Fn(&Known) -> bool) -> usize {
        let mut at = self.wrap(hash as usize);
        while self.slots[at].as_ref().is_some_and(|slot| slot.hash != hash || !is_wanted(&slot.known)) {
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
    pub(super) fn guess(&self, hash: u32) -> Option<&Known> {
        self.slots[self.probe(hash, |_| true)].as_ref().map(|slot| &slot.known)
    }

    /// Finds a record, and counts a use of it.
    #[inline]
    pub(super) fn get(&self, hash: u32, key: &[u8]) -> Option<&Known> {
        let is_wanted = |known: &Known| {
            black_box(known.load());
            known.key() == key
        };
        let slot = self.slots[self.probe(hash, is_wanted)].as_ref()?;
        if slot.uses.get() < USES_MAX {
            slot.uses.set(slot.uses.get() + 1);
        }
        Some(&slot.known)
    }

    /// Replaces a record. If the table lacks it, adds it only if `adds`.
    pub(super) fn put(&mut self, hash: u32, known: Known, adds: bool) -> Evicted {
        let (at, bytes) = (self.probe(hash, |old| old.key() == known.key()), known.memory_bytes());
        match &mut self.slots[at] {
            Some(slot) => self.record_bytes -= std::mem::replace(&mut slot.known, known).memory_bytes(),
            None if !adds => return Evicted::None,
            free => (*free, self.len) = (Some(Slot { known, hash, uses: Cell::new(0) }), self.len + 1),
        }
        self.record_bytes += bytes;
        if self.is_crowded() && self.bytes() + size_of_val(&self.slots[..]) <= self.bytes_max {
            self.rebuild(2 * self.slots.len());
        }
        self.evict()
    }

    pub(super) fn remove(&mut self, hash: u32, key: &[u8]) {
        self.remove_at(self.probe(hash, |known| known.key() == key));
    }

    fn is_crowded(&self) -> bool {
        self.len > self.slots.len() / 4 * 3
    }

    /// Evicts records until the table is within its limits.
    fn evict(&mut self) -> Evicted {
        let len = self.len;
        while self.is_crowded() || (self.bytes() > self.bytes_max && self.len > 0) {
            self.hand = self.wrap(self.hand.wrapping_add(HAND_STEP));
            match &self.slots[self.hand] {
                Some(slot) if slot.uses.get() > 0 => slot.uses.set(slot.uses.get() - 1),
                _ => self.remove_at(self.hand),
            }
        }
        if self.len < len { Evicted::Some } else { Evicted::None }
    }

    /// Frees a slot, and moves up the records behind it that a search would no longer reach (Knuth 6.4, algorithm R).
    fn remove_at(&mut self, mut free: usize) {
        let Some(removed) = self.slots[free].take() else { return };
        self.len -= 1;
        self.record_bytes -= removed.known.memory_bytes();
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
    }

    fn rebuild(&mut self, slots: usize) {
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
        // Few hashes, so that keys collide; some are just below 0, so that searches wrap around.
        for (bytes_max, hashes) in [(1 << 20, 7), (1 << 20, 1_000), (6_000, 40), (6_000, 1_000), (0, 7)] {
            let (mut table, mut model) = (Table::new(bytes_max), BTreeMap::new());
            let hash_of = |key: u8| (hash(key.into()) % hashes).wrapping_sub(3);
            for step in 0..4_000 {
                let (key, draw) = ((hash(step) % 100) as u8, hash(!step));
                let value = Bytes::from(vec![step as u8; draw as usize % 301]);
                if draw % 20 < [4, 19][step as usize / 500 % 2] {
                    table.remove(hash_of(key), &[key]);
                    model.remove(&key);
                } else {
                    let evicted = table.put(hash_of(key), Known::new(&[key], Some(&value)), true);
                    model.insert(key, value);
                    model.retain(|key, _| evicted == Evicted::None || table.get(hash_of(*key), &[*key]).is_some());
                }
                for key in 0..100 {
                    let found = table.get(hash_of(key), &[key]).and_then(|known| known.share().1);
                    assert_eq!(found.as_ref(), model.get(&key), "step {step}");
                }
                let bytes = table.slots.iter().flatten().map(|slot| slot.known.memory_bytes()).sum();
                assert_eq!((table.len, table.record_bytes), (model.len(), bytes));
                assert!(table.bytes() <= bytes_max || table.is_empty());
            }
        }
    }

    #[test]
    fn records_in_use_outlast_those_that_are_read_once() {
        let mut table = Table::new(256 << 10);
        let mut is_missed = |number: u32| {
            let is_missed = table.get(hash(number), &number.to_be_bytes()).is_none();
            let _ = table.put(hash(number), Known::new(&number.to_be_bytes(), Some(&[7; 100])), true);
            is_missed
        };
        let misses = (0..50_000).filter(|step| is_missed(1_000 + step) && is_missed(step % 300)).count();
        assert!(misses < 1_000, "{misses}");
    }
}
