//! [`SpanMap`]: a value for every key, stored once for each span of keys.

use bytes::Bytes;

/// The owner of a map resets it when it has more cuts. That is enough for the databases and ranges of a node, and a change stays cheap.
pub(super) const CUTS_MAX: usize = 4_096;

/// See the [module](self).
pub(super) struct SpanMap<V> {
    /// The value before the first cut.
    first: V,
    /// The keys at which the value changes, in order, each with the new value. None of them is empty.
    cuts: Vec<(Bytes, V)>,
}

impl<V: Copy + Eq> SpanMap<V> {
    /// Gives every key the same value.
    pub(super) fn new(value: V) -> SpanMap<V> {
        SpanMap { first: value, cuts: Vec::new() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.cuts.len() >= CUTS_MAX
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> V {
        if self.cuts.is_empty() { self.first } else { self.search(key) }
    }

    #[cold]
    fn search(&self, key: &[u8]) -> V {
        let passed = &self.cuts[..self.cuts.partition_point(|(cut, _)| &cut[..] <= key)];
        passed.last().map_or(self.first, |(_, value)| *value)
    }

    /// Start and end of the first span with this value. The last span has no end.
    #[inline]
    pub(super) fn find(&self, wanted: V) -> Option<(&[u8], Option<&[u8]>)> {
        let cut = |at: usize| self.cuts.get(at).map(|(cut, _)| &cut[..]);
        if self.first == wanted {
            return Some((&[], cut(0)));
        }
        let at = self.cuts.iter().position(|(_, value)| *value == wanted)?;
        Some((cut(at)?, cut(at + 1)))
    }

    /// Sets the value of the keys from `start` on and before `end`. Copies the bounds, since they may keep a larger buffer alive.
    pub(super) fn set(&mut self, start: &[u8], end: Option<&[u8]>, value: V) {
        if end.is_some_and(|end| end <= start) {
            return;
        }
        let from = self.cuts.partition_point(|(cut, _)| &cut[..] < start);
        let to = self.cuts.partition_point(|(cut, _)| end.is_none_or(|end| &cut[..] <= end));
        let behind = end.map(|end| (Bytes::copy_from_slice(end), self.get(end)));
        self.cuts.splice(from..to, [(Bytes::copy_from_slice(start), value)].into_iter().chain(behind));
        if start.is_empty() {
            self.first = value;
        }
        self.merge();
    }

    /// Replaces a value wherever it occurs.
    pub(super) fn replace(&mut self, old: V, new: V) {
        let values = self.cuts.iter_mut().map(|(_, value)| value).chain([&mut self.first]);
        values.filter(|value| **value == old).for_each(|value| *value = new);
        self.merge();
    }

    /// Removes the cuts that change nothing.
    fn merge(&mut self) {
        let mut before = self.first;
        self.cuts.retain(|(_, value)| std::mem::replace(&mut before, *value) != *value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::random;

    #[test]
    fn it_holds_what_an_array_would_with_the_fewest_cuts() {
        let keys: [&[u8]; 7] = [b"", b"\0", b"a", b"a\0", b"ab", b"b", b"\xff"];
        let (mut map, mut model, mut seed) = (SpanMap::new(0), [0; 7], 1);
        for step in 0..3_000 {
            let [start, end, value] = [7, 8, 3].map(|bound| (random(&mut seed) % bound) as usize);
            if step % 10 == 0 {
                map.replace(end % 3, value);
                model = model.map(|old| if old == end % 3 { value } else { old });
            } else {
                map.set(keys[start], keys.get(end).copied(), value);
                (start..end).for_each(|at| model[at] = value);
            }
            assert_eq!(keys.map(|key| map.get(key)), model, "step {step}");
            assert_eq!(map.cuts.len(), model.windows(2).filter(|pair| pair[0] != pair[1]).count());
            let span_from = |start: usize| (keys[start], (start..7).find(|at| model[*at] != 1).map(|end| keys[end]));
            assert_eq!(map.find(1), model.iter().position(|value| *value == 1).map(span_from));
        }
    }
}
