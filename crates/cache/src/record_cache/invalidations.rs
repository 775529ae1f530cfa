//! [`Invalidations`]: which cached records a snapshot or a range deletion has made stale.
//!
//! A hash table cannot find the records of a span, and a search through gigabytes would stop the loop. So an invalidation only notes its
//! span and begins a new [`Epoch`]. A record is *stale* if its key was invalidated after the record's epoch. Lookups ignore it.
//!
//! The *purge* then visits all records of earlier epochs, in small steps. It removes the stale ones and moves the others to the current
//! epoch. After that, the spans are forgotten.

use std::ops::Range;

use super::span_map::SpanMap;

/// The number of invalidations so far, modulo 2^32. The purge visits a record long before its epoch comes again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Epoch(u32);

/// See the [module](self).
pub(super) struct Invalidations {
    count: u64,
    /// For each key, `count` after its last invalidation; 0 if that is purged.
    latest: SpanMap<u64>,
}

impl Invalidations {
    pub(super) fn new() -> Invalidations {
        Invalidations { count: 0, latest: SpanMap::new(0) }
    }

    #[inline]
    pub(super) fn epoch(&self) -> Epoch {
        Epoch(self.count as u32)
    }

    /// Makes the records of a span stale. False if too many spans wait for the purge: *all* records are stale then.
    #[must_use]
    pub(super) fn add(&mut self, span: Range<&[u8]>) -> bool {
        self.count += 1;
        if self.latest.is_full() {
            self.latest = SpanMap::new(self.count);
            return false;
        }
        self.latest.set(span.start, Some(span.end), self.count);
        true
    }

    #[cold]
    pub(super) fn is_stale(&self, key: &[u8], epoch: Epoch) -> bool {
        let age = self.epoch().0.wrapping_sub(epoch.0);
        self.latest.get(key) > self.count - u64::from(age)
    }

    /// Every record is of the current epoch.
    pub(super) fn handle_purged(&mut self) {
        self.latest = SpanMap::new(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_earlier_records_in_the_span_are_stale_also_when_the_epoch_wraps() {
        for count in [0, u64::from(u32::MAX) - 1, u64::from(u32::MAX)] {
            let mut invalidations = Invalidations { count, ..Invalidations::new() };
            let first = invalidations.epoch();
            assert!(invalidations.add(b"b"..b"d"));
            let second = invalidations.epoch();
            assert!(invalidations.add(b"c"..b"e"));
            let stale = |epoch| (b'a'..=b'e').filter(|key| invalidations.is_stale(&[*key], epoch)).collect::<Vec<_>>();
            assert_eq!([first, second, invalidations.epoch()].map(stale), [&b"bcd"[..], b"cd", b""]);
        }
    }
}
