//! [`Tally`]: the sums, the largest keys and the largest prefixes of any number of keys, in bounded memory.
//!
//! Keys come in order, so those of a prefix follow each other, and only the prefixes of the latest key are still growing.

use std::collections::BTreeMap;

use serde::Serialize;

use super::walk::Key;
use crate::pages::text::Text;

/// The length of the lists of largest keys and prefixes.
const LARGEST_MAX: usize = 10;
/// Prefixes are ranked down to so many levels.
const LEVELS_MAX: usize = 4;

/// The number and size of some keys.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Sum {
    pub(super) keys: u64,
    bytes: u64,
}

impl Sum {
    pub(super) fn add(&mut self, key: &Key) {
        self.keys += 1;
        self.bytes = self.bytes.saturating_add(key.bytes);
    }
}

/// The keys that begin with a name.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Prefix {
    pub(super) db: u8,
    pub(super) name: Text,
    #[serde(flatten)]
    pub(super) sum: Sum,
}

/// See the [module](self).
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Tally {
    #[serde(flatten)]
    pub(super) sum: Sum,
    types: BTreeMap<&'static str, Sum>,
    pub(super) large_keys: Vec<Key>,
    pub(super) large_prefixes: Vec<Prefix>,
    /// The prefixes of the latest key, shortest first.
    #[serde(skip)]
    open: Vec<Prefix>,
}

/// The prefixes of a name that end with the separator and are longer than `skipped_bytes`, shortest first.
pub(super) fn prefixes(name: &[u8], skipped_bytes: usize, separator: u8) -> impl Iterator<Item = &[u8]> {
    (skipped_bytes..name.len()).filter(move |at| name[*at] == separator).map(|at| &name[..=at])
}

impl Tally {
    /// Counts the next key, which has these prefixes.
    pub(super) fn add<'a>(&mut self, key: &Key, prefixes: impl Iterator<Item = &'a [u8]>) {
        self.sum.add(key);
        self.types.entry(key.kind).or_default().add(key);
        rank(&mut self.large_keys, key, |key| key.bytes);
        let shared = self.open.iter().take_while(|open| open.db == key.db && key.name.starts_with(&open.name)).count();
        self.close(shared);
        let new = prefixes.take(LEVELS_MAX).skip(shared);
        self.open.extend(new.map(|name| Prefix { db: key.db, name: Text::of(name), sum: Sum::default() }));
        for open in &mut self.open {
            open.sum.add(key);
        }
    }

    /// The figures as if no more keys came.
    pub(super) fn so_far(&self) -> Tally {
        let mut tally = self.clone();
        tally.close(0);
        tally
    }

    /// Ranks the open prefixes from a level on. A prefix is left out if it has only one key, or the same keys as a longer prefix.
    fn close(&mut self, level: usize) {
        let mut inner_keys = 1;
        for prefix in self.open.drain(level..).rev() {
            if prefix.sum.keys > inner_keys {
                rank(&mut self.large_prefixes, &prefix, |prefix| prefix.sum.bytes);
            }
            inner_keys = prefix.sum.keys;
        }
    }
}

fn rank<T: Clone>(largest: &mut Vec<T>, item: &T, bytes: fn(&T) -> u64) {
    let place = largest.partition_point(|other| bytes(other) >= bytes(item));
    if place < LARGEST_MAX {
        largest.insert(place, item.clone());
        largest.truncate(LARGEST_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_of_several_levels_are_ranked_unless_they_repeat_another_row() {
        let mut tally = Tally::default();
        let deep = (10..40).map(|number| (1, format!("z:1:2:3:4:{number}")));
        let named = ["a:x:1", "a:x:2", "a:y:1", "lone:1", "z:1:2:3:"].map(|name| (0, name.to_owned()));
        for (db, name) in named.into_iter().chain(deep) {
            let key = Key { db, name: name.into(), kind: "string", bytes: 10 };
            tally.add(&key, prefixes(&key.name, 0, b':'));
        }
        let tally = tally.so_far();
        let ranked = Vec::from_iter(tally.large_prefixes.iter().map(|it| (&it.name[..], it.sum.keys)));
        assert_eq!(ranked, [(&b"z:1:2:3:"[..], 30), (b"a:", 3), (b"a:x:", 2)]);
        assert_eq!((tally.sum.bytes, tally.large_keys.len()), (350, LARGEST_MAX));
    }
}
