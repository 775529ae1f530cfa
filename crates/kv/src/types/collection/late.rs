//! [`Late`]: elements that were added or removed, but are not counted in the nodes of [`Counts`](super::counts::Counts) yet.
//!
//! Each change of an element changes a node on every level. So changes wait in the head of the collection, which is written
//! anyway, and enter the nodes together. That writes far fewer records.
//!
//! ```text
//! change    for each level, from the root down: the index of the child (u8). The highest bit of the first: 1 = added, 0 = removed
//! ```

use smallvec::SmallVec;

/// The nodes on the way from the root to a record, each with the index of the child that follows.
pub(crate) type Steps = SmallVec<[(u32, usize); 4]>;

/// Maximum size of all changes together. Every write of the collection writes them again.
const BYTES_MAX: usize = 1024;

const ADDED: u8 = 0x80;

/// See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Late {
    changes: Vec<u8>,
    levels: usize,
    /// Whether changes may wait.
    is_on: bool,
}

/// An element that was added or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change<'a>(&'a [u8]);

impl Change<'_> {
    #[inline]
    pub(super) fn by(self) -> i64 {
        i64::from(self.0[0] >> 7) * 2 - 1
    }

    /// The index of the child at this depth; that of the root is 0.
    #[inline]
    pub(super) fn index(self, depth: usize) -> usize {
        usize::from(if depth == 0 { self.0[0] & !ADDED } else { self.0[depth] })
    }

    /// Whether its path begins with these indexes.
    #[inline]
    fn is_below(self, indexes: &[u8]) -> bool {
        match indexes {
            [] => true,
            [first, rest @ ..] => {
                self.0[0] & !ADDED == *first && self.0[1..].iter().zip(rest).all(|(own, other)| own == other)
            }
        }
    }

    /// Whether its path is before the one with these indexes.
    #[inline]
    fn is_before(self, indexes: &[u8]) -> bool {
        let first = self.0[0] & !ADDED;
        first < indexes[0] || (first == indexes[0] && self.0[1..] < indexes[1..])
    }
}

/// The indexes of a path, or of its beginning.
pub(super) type Indexes = SmallVec<[u8; 8]>;

fn indexes(steps: &[(u32, usize)]) -> Indexes {
    steps.iter().map(|(_, index)| *index as u8).collect()
}

impl Late {
    /// Creates it without changes; none will wait unless `is_on`.
    pub(crate) fn new(is_on: bool) -> Late {
        Late { is_on, ..Late::default() }
    }

    /// The changes as stored in a head. None if they cannot belong to counts of so many levels.
    pub(crate) fn decode(stored: &[u8], levels: u8) -> Option<Late> {
        let levels = usize::from(levels);
        let is_whole = stored.is_empty() || stored.len().checked_rem(levels) == Some(0);
        is_whole.then(|| {
            let mut changes = Vec::with_capacity(stored.len() + 4 * levels);
            changes.extend_from_slice(stored);
            Late { changes, levels, is_on: true }
        })
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.changes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.changes.len() + self.levels > BYTES_MAX
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Change<'_>> {
        self.changes.chunks_exact(self.levels.max(1)).map(Change)
    }

    /// Notes that the record at the end of these steps has one element more, or one less. False if it cannot wait.
    pub(super) fn note(&mut self, steps: &[(u32, usize)], by: i64) -> bool {
        if !self.is_on || by.abs() != 1 || steps.iter().any(|(_, index)| *index >= usize::from(ADDED)) {
            return false;
        }
        self.levels = steps.len();
        let begin = self.changes.len();
        self.changes.extend(steps.iter().map(|(_, index)| *index as u8));
        self.changes[begin] |= if by > 0 { ADDED } else { 0 };
        true
    }

    /// By how much the records before this one have changed.
    pub(super) fn before(&self, steps: &[(u32, usize)]) -> i64 {
        let indexes = indexes(steps);
        self.iter().map(|change| if change.is_before(&indexes) { change.by() } else { 0 }).sum()
    }

    /// By how much each child of the node at these indexes has changed.
    pub(super) fn children(&self, indexes: &[u8]) -> [i16; ADDED as usize] {
        let mut children = [0; ADDED as usize];
        for change in self.iter().filter(|change| change.is_below(indexes)) {
            // An index above those that can wait changes nothing.
            if let Some(child) = children.get_mut(change.index(indexes.len())) {
                *child += change.by() as i16;
            }
        }
        children
    }

    /// Takes the changes: all, or those of the records that share the last node of `near`.
    pub(super) fn take(&mut self, near: Option<&[(u32, usize)]>) -> Late {
        let node = near.and_then(<[_]>::split_last).map_or_else(Indexes::new, |(_, above)| indexes(above));
        if node.is_empty() {
            return Late { changes: std::mem::take(&mut self.changes), ..*self };
        }
        let (levels, mut taken, mut at) = (self.levels.max(1), Vec::new(), 0);
        while let Some(passed) = self.changes[at..].chunks_exact(levels).position(|it| Change(it).is_below(&node)) {
            // Their order means nothing, so the last one fills the gap.
            at += passed * levels;
            let last = self.changes.len() - levels;
            taken.extend_from_slice(&self.changes[at..at + levels]);
            self.changes.copy_within(last.., at);
            self.changes.truncate(last);
        }
        Late { changes: taken, ..*self }
    }
}
