//! [`Hashed`]: a hash table that sorts its keys only when a scan needs them.
//!
//! The first scan builds the order. It is maintained from then on, and dropped when the table is empty. Records of the expiry index are
//! sorted only up to the deadlines that scans have reached. The sweep scans only what is due, so a distant deadline is never sorted.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use dstore_storage::Direction;
use dstore_storage::layout::local;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::sorting::in_order;
use super::{Bounds, Keyed, pick};
use crate::key_hasher::KeyHasher;

/// A scan also sorts the deadlines of so many further milliseconds. Each extension of the order walks the whole table, and the sweep
/// comes ten times a second.
const LOOKAHEAD_MS: u64 = 2_000;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Hashed<E> {
    table: HashTable<E>,
    hasher: KeyHasher,
    /// Behind a lock, because several threads may scan a shared table.
    order: RwLock<Order>,
}

/// Holds exactly those keys of the table whose [`deadline_ms`] is at most `through_ms`; none before the first scan.
#[derive(Clone, Debug, Default)]
struct Order {
    /// They are copies, so they keep no replaced value alive, and overwriting a key does not touch the order.
    keys: BTreeSet<Arc<[u8]>>,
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

impl<E: Clone> Clone for Hashed<E> {
    fn clone(&self) -> Self {
        let order = self.order.read().unwrap_or_else(PoisonError::into_inner).clone();
        Hashed { table: self.table.clone(), hasher: self.hasher.clone(), order: RwLock::new(order) }
    }
}

impl<E: Keyed> Hashed<E> {
    pub(super) fn with_capacity(keys: usize, hasher: &KeyHasher) -> Hashed<E> {
        Hashed { table: HashTable::with_capacity(keys), hasher: hasher.clone(), order: RwLock::default() }
    }

    #[inline]
    pub(super) fn hasher(&self) -> &KeyHasher {
        &self.hasher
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
    pub(super) fn capacity(&self) -> usize {
        self.table.capacity()
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&E> {
        if self.table.is_empty() { None } else { self.table.find(self.hasher.hash(key), |entry| entry.key() == key) }
    }

    /// The entry that most likely belongs to a hash. Does not look at its key.
    #[inline]
    pub(super) fn guess(&self, hash: u64) -> Option<&E> {
        self.table.find(hash, |_| true)
    }

    /// See [`KeyMap::replace`](super::KeyMap::replace).
    #[inline]
    pub(super) fn replace(&mut self, hash: u64, new: E) -> (&mut E, Option<E>) {
        match self.table.entry(hash, |old| old.key() == new.key(), |entry| self.hasher.hash(entry.key())) {
            Entry::Occupied(occupied) => {
                let entry = occupied.into_mut();
                let old = std::mem::replace(entry, new);
                (entry, Some(old))
            }
            Entry::Vacant(vacant) => {
                let order = self.order.get_mut().unwrap_or_else(PoisonError::into_inner);
                if order.covers(new.key()) {
                    order.keys.insert(new.key().into());
                }
                (vacant.insert(new).into_mut(), None)
            }
        }
    }

    pub(super) fn remove_if(&mut self, key: &[u8], goes: impl FnOnce(&E) -> bool) -> Option<E> {
        let found = self.table.find_entry(self.hasher.hash(key), |entry| entry.key() == key).ok();
        let (removed, _) = found.filter(|found| goes(found.get()))?.remove();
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
            self.table.shrink_to(2 * keys, |entry| self.hasher.hash(entry.key()));
        }
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&E) -> bool) {
        self.table.retain(|entry| keeps(entry));
        if self.order_mut().through_ms.is_some() {
            let mut order = std::mem::take(self.order_mut());
            if !self.table.is_empty() {
                order.keys.retain(|key| self.get(key).is_some());
                *self.order_mut() = order;
            }
        }
    }

    /// All entries, in no order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &E> {
        self.table.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut E> {
        self.table.iter_mut()
    }

    /// The first entry within the bounds, or the last for a backward scan. No key within them may have a deadline after `latest_ms`.
    pub(super) fn nearest(&self, bounds: Bounds<'_>, latest_ms: u64, direction: Direction) -> Option<&E> {
        let mut order = self.order();
        if order.through_ms < Some(latest_ms) {
            drop(order);
            self.extend_order(latest_ms.saturating_add(LOOKAHEAD_MS));
            order = self.order();
        }
        self.get(pick(order.keys.range::<[u8], _>(bounds), direction)?)
    }

    #[cold]
    fn extend_order(&self, through_ms: u64) {
        let mut order = self.order.write().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have extended it meanwhile.
        if order.through_ms < Some(through_ms) {
            let new = self.table.iter().filter(|it| !order.covers(it.key()) && deadline_ms(it.key()) <= through_ms);
            let mut new = BTreeSet::from_iter(in_order(new).map(|entry| entry.key().into()));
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
