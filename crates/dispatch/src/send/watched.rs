//! [`WatchedKeysByMulti`]: the keys that a connection watches.

use dstore_wire::Watched;

/// Repeated keys are dropped each time that the number of keys has doubled, between these two. Sorting more would stall the event loop.
const SORTED_KEYS_MIN: usize = 1 << 10;
const SORTED_KEYS_MAX: usize = 100_000;

/// The watched keys of a connection, by the number of the MULTI that each is for.
#[derive(Debug, Default)]
pub struct WatchedKeysByMulti {
    all: Vec<OfMulti>,
}

#[derive(Debug)]
struct OfMulti {
    number: u64,
    keys: Vec<Watched>,
    name_bytes: usize,
    /// The number of keys that were left when repeated ones were last dropped.
    distinct: usize,
}

impl WatchedKeysByMulti {
    /// The number of keys.
    #[inline]
    pub fn key_count(&self) -> usize {
        self.all.iter().map(|of| of.keys.len()).sum()
    }

    /// The memory that they take.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.all.iter().map(|of| of.name_bytes + of.keys.len() * size_of::<Watched>()).sum()
    }

    /// Whether keys are watched for this MULTI.
    #[inline]
    pub fn has(&self, number: u64) -> bool {
        self.all.iter().any(|of| of.number == number)
    }

    /// Watches more keys for a MULTI.
    pub fn add(&mut self, number: u64, keys: impl Iterator<Item = Watched>) {
        let at = self.all.iter().position(|of| of.number == number).unwrap_or_else(|| {
            self.all.push(OfMulti { number, keys: Vec::new(), name_bytes: 0, distinct: 0 });
            self.all.len() - 1
        });
        let of = &mut self.all[at];
        of.keys.extend(keys.inspect(|it| of.name_bytes += it.key.len()));
        if (SORTED_KEYS_MIN.max(2 * of.distinct)..=SORTED_KEYS_MAX).contains(&of.keys.len()) {
            // The first WATCH of a key decides, and the sort is stable.
            of.keys.sort_by(|a, b| (a.db, &a.key).cmp(&(b.db, &b.key)));
            of.keys.dedup_by(|later, first| (later.db, &later.key) == (first.db, &first.key));
            (of.distinct, of.name_bytes) = (of.keys.len(), of.keys.iter().map(|it| it.key.len()).sum());
        }
    }

    /// Takes the keys of a MULTI out.
    #[inline]
    pub fn take(&mut self, number: u64) -> Vec<Watched> {
        self.all.iter().position(|of| of.number == number).map_or_else(Vec::new, |at| self.all.swap_remove(at).keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_watched_again_and_again_keeps_its_first_version_in_bounded_memory() {
        let mut watched = WatchedKeysByMulti::default();
        for version in 1..=50_000 {
            watched.add(7, ["a", "b"].into_iter().map(|name| Watched { db: 0, key: name.into(), version }));
            assert!(watched.memory_bytes() <= SORTED_KEYS_MIN * (1 + size_of::<Watched>()));
        }
        assert!(watched.take(6).is_empty());
        let first = Vec::from_iter(watched.take(7).into_iter().take(2).map(|it| (it.key, it.version)));
        assert_eq!((first, watched.memory_bytes()), (vec![("a".into(), 1), ("b".into(), 1)], 0));
    }
}
