//! Sorts keys that have long common prefixes, without comparing these again and again.

use super::Keyed;

/// Sorts entries by key.
pub(super) fn in_order<'a, E: Keyed + 'a>(entries: impl Iterator<Item = &'a E>) -> impl Iterator<Item = &'a E> {
    let mut entries: Vec<_> = entries.map(|entry| (0, entry.key(), entry)).collect();
    sort(&mut entries, WORDS_MAX);
    entries.into_iter().map(|(.., entry)| entry)
}

/// How many times [`sort`] looks at the next eight bytes of keys before it compares them whole.
const WORDS_MAX: usize = 8;

/// Sorts entries by key. It compares the eight bytes behind the common prefix, and where these are equal, as for the records of one
/// collection, the next that differ.
fn sort<E>(entries: &mut [(u64, &[u8], &E)], words_max: usize) {
    let [(_, first, _), others @ ..] = entries else { return };
    if others.len() < FEW || words_max == 0 {
        return entries.sort_unstable_by_key(|(_, key, _)| *key);
    }
    let common = others.iter().fold(first.len(), |common, (_, key, _)| {
        if key.starts_with(&first[..common]) { common } else { common_prefix(&first[..common], key) }
    });
    for (word, key, _) in entries.iter_mut() {
        let mut bytes = [0; 8];
        let rest = &key[common..];
        let length = rest.len().min(bytes.len());
        bytes[..length].copy_from_slice(&rest[..length]);
        *word = u64::from_be_bytes(bytes);
    }
    entries.sort_unstable_by_key(|(word, ..)| *word);
    entries.chunk_by_mut(|one, other| one.0 == other.0).for_each(|alike| sort(alike, words_max - 1));
}

/// So few entries are sorted sooner by comparing whole keys.
const FEW: usize = 8;

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}
