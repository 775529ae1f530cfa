//! Searches the boundaries of a node of [`Counts`](super::counts::Counts). That module describes their format.
//!
//! They differ in length, so a search must pass over the children before the one that it seeks.

use dstore_numbers::take_varint;

/// Iterates over the boundaries and ids of a node's children.
pub(super) struct Boundaries<'a> {
    pub(super) rest: &'a [u8],
    pub(super) of_nodes: bool,
}

impl<'a> Iterator for Boundaries<'a> {
    type Item = (&'a [u8], u32);

    #[inline]
    fn next(&mut self) -> Option<(&'a [u8], u32)> {
        let len = usize::try_from(take_varint(&mut self.rest)?).ok()?;
        let (boundary, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        if !self.of_nodes {
            return Some((boundary, 0));
        }
        let (node, rest) = self.rest.split_first_chunk::<4>()?;
        self.rest = rest;
        Some((boundary, u32::from_be_bytes(*node)))
    }
}

/// Passing over a child takes less time than comparing it, so a search compares only the first of so many.
const LEAP: usize = 12;

/// The first eight of `len` bytes that begin at `at`, as a number in their order. Shorter ones are followed by zeros.
#[inline]
fn word(stored: &[u8], at: usize, len: usize) -> u64 {
    let Some(bytes) = stored.get(at..).and_then(|rest| rest.first_chunk::<8>()) else {
        let mut bytes = [0; 8];
        let begin = &stored[at..at + len.min(8)];
        bytes[..begin.len()].copy_from_slice(begin);
        return u64::from_be_bytes(bytes);
    };
    u64::from_be_bytes(*bytes) & !u64::MAX.unbounded_shr(8 * len.min(8) as u32)
}

/// A place for comparisons with boundaries. Most of them differ in the first eight bytes.
struct Sought<'a> {
    place: &'a [u8],
    word: u64,
}

impl Sought<'_> {
    /// Whether the boundary of the child at `at` is not after the place.
    #[inline(always)]
    fn is_from(&self, stored: &[u8], at: usize) -> Option<bool> {
        let mut rest = stored.get(at..)?;
        let len = usize::try_from(take_varint(&mut rest)?).ok()?;
        let boundary = rest.get(..len)?;
        let word = word(stored, stored.len() - rest.len(), len);
        Some(if word == self.word { boundary <= self.place } else { word < self.word })
    }
}

/// The child that a place belongs to: its index, boundary and id.
#[inline(never)]
pub(super) fn child_of<'a>(stored: &'a [u8], of_nodes: bool, place: &[u8]) -> Option<(usize, &'a [u8], u32)> {
    let sought = Sought { place, word: word(place, 0, place.len()) };
    let (mut index, mut at) = (0, 0);
    while let Some(next) = behind(stored, of_nodes, at, LEAP).filter(|next| *next < stored.len())
        && sought.is_from(stored, next)?
    {
        (index, at) = (index + LEAP, next);
    }
    let (mut starts, mut count) = ([0; LEAP], 0);
    while count < LEAP && at < stored.len() {
        starts[count] = at;
        at = behind_one(stored, of_nodes, at)?;
        count += 1;
    }
    // The search must not have passed a malformed boundary.
    let later = starts[..count].get(1..).filter(|_| at <= stored.len())?;
    let within = later.partition_point(|start| sought.is_from(stored, *start) == Some(true));
    let (boundary, node) = Boundaries { rest: &stored[starts[within]..], of_nodes }.next()?;
    Some((index + within, boundary, node))
}

/// Where the child behind the one at `at` begins. If that one is malformed, the result may lie beyond the end.
#[inline(always)]
fn behind_one(stored: &[u8], of_nodes: bool, at: usize) -> Option<usize> {
    let id_bytes = if of_nodes { size_of::<u32>() } else { 0 };
    match *stored.get(at)? {
        // Far from wrapping: `at` is within `stored`.
        len @ ..0x80 => Some(at.wrapping_add(usize::from(len)).wrapping_add(1 + id_bytes)),
        _ => behind_long(stored, at)?.checked_add(id_bytes),
    }
}

/// The end of the boundary at `at`, whose length takes several bytes.
#[cold]
fn behind_long(stored: &[u8], at: usize) -> Option<usize> {
    let mut rest = &stored[at..];
    let len = usize::try_from(take_varint(&mut rest)?).ok()?;
    (stored.len() - rest.len()).checked_add(len)
}

/// Where the child begins that comes `children` after the one at `at`; behind the last one, the end.
#[inline(always)]
pub(super) fn behind(stored: &[u8], of_nodes: bool, mut at: usize, children: usize) -> Option<usize> {
    for _ in 0..children {
        at = behind_one(stored, of_nodes, at)?;
    }
    (at <= stored.len()).then_some(at)
}

#[cfg(test)]
mod tests {
    use dstore_numbers::put_varint;

    use super::*;

    #[test]
    fn a_search_finds_each_child_among_short_and_long_boundaries_and_no_cut_one() {
        for (children, long_every, of_nodes) in
            [(1, 9, false), (LEAP, 99, true), (3 * LEAP + 1, 99, false), (50, 7, true)]
        {
            let boundary = |at: usize| vec![at as u8 + 1; if at % long_every == 5 { 200 } else { 1 + at % 11 }];
            let mut stored = Vec::new();
            for at in 0..children {
                put_varint(&mut stored, boundary(at).len() as u64);
                stored.extend(boundary(at));
                stored.extend(of_nodes.then_some((at as u32).to_be_bytes()).into_iter().flatten());
            }
            for at in 0..children {
                let expected = boundary(at);
                for place in [expected.clone(), vec![at as u8 + 1, 0xFF]] {
                    let node = if of_nodes { at as u32 } else { 0 };
                    assert_eq!(child_of(&stored, of_nodes, &place), Some((at, &expected[..], node)));
                }
            }
            assert_eq!(child_of(&stored, of_nodes, b"").map(|(index, ..)| index), Some(0));
            assert_eq!(child_of(&stored[..stored.len() - 1], of_nodes, &[0xFF]), None);
        }
    }
}
