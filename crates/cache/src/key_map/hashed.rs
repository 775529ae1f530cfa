//! [`Hashed`]: a hash table that sorts its keys only when a scan needs them.
//!
//! The first scan builds the order. It is maintained from then on, and dropped when the table is empty. Records of the expiry index are
//! sorted only up to the deadlines that scans have reached. The sweep scans only what is due, so a distant deadline is never sorted.

use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::hint::black_box;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use dstore_storage::Direction;
use dstore_storage::layout::local;
use foldhash::fast::RandomState;
use hashbrown::HashMap;
use hashbrown::hash_map::{EntryRef, RawEntryMut};
use smallvec::SmallVec;

use super::sorting::in_order;
use super::{Bounds, pick};

/// A scan also sorts the deadlines of so many further milliseconds. Each extension of the order walks the whole table, and the sweep
/// comes ten times a second.
const LOOKAHEAD_MS: u64 = 2_000;

/// A table with room for fewer keys is mostly in the processor's caches anyway.
const PRELOADED_KEYS_MIN: usize = 2048;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Hashed<V> {
    table: HashMap<Bytes, V, RandomState>,
    /// Behind a lock, because several threads may scan a shared table.
    order: RwLock<Order>,
}

/// Holds exactly those keys of the table whose [`deadline_ms`] is at most `through_ms`; none before the first scan.
#[derive(Clone, Debug, Default)]
struct Order {
    keys: BTreeSet<Bytes>,
    through_ms: Option<u64>,
}

/// The deadline in a record of the expiry index; 0 for any other key.
fn deadline_ms(key: &[u8]) -> u64 {
    local::decode_expiry(key).map_or(0, |(deadline_ms, _)| deadline_ms)
}

impl Order {
    #[inline]
    fn covers(&self, key: &[u8]) -> bool {
        self.through_ms.is_some_and(|through_ms| deadline_ms(key) <= through_ms)
    }
}

impl<V> Default for Hashed<V> {
    fn default() -> Self {
        Hashed::with_capacity(0)
    }
}

impl<V: Clone> Clone for Hashed<V> {
    fn clone(&self) -> Self {
        Hashed { table: self.table.clone(), order: RwLock::new(self.order().clone()) }
    }
}

impl<V> Hashed<V> {
    pub(super) fn with_capacity(keys: usize) -> Hashed<V> {
        Hashed { table: HashMap::with_capacity_and_hasher(keys, RandomState::default()), order: RwLock::default() }
    }

    fn order(&self) -> RwLockReadGuard<'_, Order> {
        self.order.read().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    fn order_mut(&mut self) -> &mut Order {
        self.order.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        self.table.get(key)
    }

    pub(super) fn preload<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        if self.table.capacity() < PRELOADED_KEYS_MIN {
            return;
        }
        let hashes: SmallVec<[u64; 64]> = keys.map(|key| self.table.hasher().hash_one(key)).collect();
        let found = hashes.iter().filter_map(|hash| self.table.raw_entry().from_hash(*hash, |_| true));
        black_box(found.fold(0, |all, (key, _)| all ^ key.last().copied().unwrap_or(0)));
    }

    /// Replaces the key, so that it does not keep the memory of an earlier value.
    #[inline]
    pub(super) fn get_or_insert(&mut self, key: &Bytes, new: V) -> &mut V {
        let order = self.order_mut();
        if order.covers(key) {
            order.keys.replace(key.clone());
        }
        match self.table.raw_entry_mut().from_key(key) {
            RawEntryMut::Occupied(mut entry) => {
                entry.insert_key(key.clone());
                entry.into_mut()
            }
            RawEntryMut::Vacant(entry) => entry.insert(key.clone(), new).1,
        }
    }

    /// Replaces the key too, so that the memory of the old value is freed if the old key shares it.
    #[inline]
    pub(super) fn replace(&mut self, key: Bytes, value: V) -> Option<V> {
        let order = self.order_mut();
        if order.covers(&key) {
            order.keys.replace(key.clone());
        }
        match self.table.raw_entry_mut().from_key(&key) {
            RawEntryMut::Occupied(mut entry) => {
                entry.insert_key(key);
                Some(entry.insert(value))
            }
            RawEntryMut::Vacant(entry) => {
                entry.insert(key, value);
                None
            }
        }
    }

    #[inline]
    pub(super) fn remove_if(&mut self, key: &[u8], goes: impl FnOnce(&V) -> bool) -> Option<V> {
        let removed = match self.table.entry_ref(key) {
            EntryRef::Occupied(entry) if goes(entry.get()) => entry.remove(),
            _ => return None,
        };
        let (is_empty, order) = (self.table.is_empty(), self.order_mut());
        if is_empty && order.through_ms.is_some() {
            *order = Order::default();
        } else if order.covers(key) {
            order.keys.remove(key);
        }
        Some(removed)
    }

    pub(super) fn shrink_for(&mut self, keys: usize) {
        if self.table.capacity() > 5 * keys {
            self.table.shrink_to(2 * keys);
        }
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        self.table.retain(|key, _| keeps(key));
        *self.order_mut() = Order::default();
    }

    /// All entries, in no order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Bytes, &V)> {
        self.table.iter()
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.table.values_mut()
    }

    /// The first entry within the bounds, or the last for a backward scan. No key within them may have a deadline after `latest_ms`.
    pub(super) fn nearest(&self, bounds: Bounds<'_>, latest_ms: u64, direction: Direction) -> Option<(&Bytes, &V)> {
        let mut order = self.order();
        if order.through_ms < Some(latest_ms) {
            drop(order);
            self.extend_order(latest_ms.saturating_add(LOOKAHEAD_MS));
            order = self.order();
        }
        self.table.get_key_value(pick(order.keys.range::<[u8], _>(bounds), direction)?)
    }

    #[cold]
    fn extend_order(&self, through_ms: u64) {
        let mut order = self.order.write().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have extended it meanwhile.
        if order.through_ms < Some(through_ms) {
            let new = self.table.iter().filter(|(key, _)| !order.covers(key) && deadline_ms(key) <= through_ms);
            let mut new = BTreeSet::from_iter(in_order(new).map(|(key, _)| key.clone()));
            order.keys.append(&mut new);
            order.through_ms = Some(through_ms);
        }
    }

    /// How many keys are kept sorted.
    #[cfg(test)]
    pub(super) fn sorted_len(&self) -> usize {
        self.order().keys.len()
    }
}
