//! [`TrackedKeys`]: the keys that clients may cache, in a bounded amount of memory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_wire::SessionId;

/// Estimated memory of a key besides its name.
const KEY_BYTES: usize = 256;
/// Estimated memory of a client that may cache a key.
const CLIENT_BYTES: usize = 32;

/// Each key with the clients that may cache it, by its name in any database.
#[derive(Debug, Default)]
pub(super) struct TrackedKeys {
    keys: BTreeMap<Bytes, BTreeSet<SessionId>>,
    /// How many clients may cache each key, summed over the keys.
    copies: usize,
    /// The names' lengths, summed.
    names_bytes: usize,
}

impl TrackedKeys {
    /// Records that a client may cache a key. False if that was known.
    pub(super) fn note(&mut self, name: &[u8], client: SessionId) -> bool {
        if let Some(clients) = self.keys.get_mut(name) {
            let is_new = clients.insert(client);
            self.copies += usize::from(is_new);
            return is_new;
        }
        (self.copies, self.names_bytes) = (self.copies + 1, self.names_bytes + name.len());
        // A copy, so that the name does not keep its request in memory.
        self.keys.insert(Bytes::copy_from_slice(name), BTreeSet::from([client]));
        true
    }

    /// Removes a key. Returns the clients that may cache it.
    pub(super) fn take(&mut self, name: &[u8]) -> BTreeSet<SessionId> {
        let Some(clients) = self.keys.remove(name) else { return BTreeSet::new() };
        self.forget(name, &clients);
        clients
    }

    /// The number of keys, and of the copies that clients may have of them.
    pub(super) fn counts(&self) -> [usize; 2] {
        [self.keys.len(), self.copies]
    }

    /// Removes and returns a key while there are more than `keys_max`, or all of them take more than `bytes_max`.
    pub(super) fn take_surplus(&mut self, keys_max: usize, bytes_max: usize) -> Option<(Bytes, BTreeSet<SessionId>)> {
        let has_surplus = self.keys.len() > keys_max || self.bytes() > bytes_max;
        let (name, clients) = if has_surplus { self.keys.pop_first()? } else { return None };
        self.forget(&name, &clients);
        Some((name, clients))
    }

    fn forget(&mut self, name: &[u8], clients: &BTreeSet<SessionId>) {
        (self.copies, self.names_bytes) = (self.copies - clients.len(), self.names_bytes - name.len());
    }

    /// Estimated memory of all keys.
    fn bytes(&self) -> usize {
        self.names_bytes + self.keys.len() * KEY_BYTES + self.copies * CLIENT_BYTES
    }

    /// Removes all keys.
    pub(super) fn clear(&mut self) {
        *self = TrackedKeys::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_take_a_bounded_amount_of_memory() {
        let (mut tracked, clients) = (TrackedKeys::default(), [1, 2].map(|client| SessionId::new(0, client)));
        for name in ["a", "b", "c", "b"] {
            clients.iter().for_each(|client| _ = tracked.note(name.as_bytes(), *client));
        }
        let each = 1 + KEY_BYTES + 2 * CLIENT_BYTES;
        assert_eq!(tracked.bytes(), 3 * each);
        assert_eq!(tracked.take_surplus(3, 3 * each), None);
        assert_eq!(tracked.take_surplus(3, 3 * each - 1), Some((Bytes::from("a"), BTreeSet::from(clients))));
        assert_eq!(tracked.take(b"a"), BTreeSet::new());
        assert!(tracked.note(b"a", clients[0]));
        tracked.take(b"a");
        assert!(!tracked.note(b"c", clients[0]));
        assert_eq!(tracked.counts(), [2, 4]);
        assert_eq!(tracked.take_surplus(2, 3 * each), None);
        assert!(tracked.take_surplus(1, 3 * each).is_some_and(|(name, _)| name == "b"));
        clients.iter().for_each(|client| _ = tracked.note(b"b", *client));
        assert_eq!(tracked.take(b"b"), BTreeSet::from(clients));
        assert_eq!(tracked.bytes(), each);
        tracked.clear();
        assert_eq!(tracked.take_surplus(0, 0), None);
    }
}
