//! Nodes of streams: some entries in one listpack, as Redis keeps and saves them.
//!
//! ```text
//! node      entries | deleted ones | fields | field ... | 0 | entry ...            each its own entry of the listpack
//! entry     flags | milliseconds, number since the first id
//!           flag 2:  value ...                      the fields are the node's
//!           else:    fields | (field | value) ...
//!           how many entries of the listpack these were
//! ```

use std::fmt;
use std::ops::ControlFlow;

use super::stream::StreamId;
use crate::error::RdbError;
use crate::listpack::edit::ListpackBuf;
use crate::listpack::{Entries, Entry, Listpack, Position};

/// The entry is deleted.
const FLAG_DELETED: i64 = 1;
/// The entry has the node's fields.
const FLAG_SAME_FIELDS: i64 = 2;

/// Some entries of a stream in one listpack.
#[derive(Clone, Copy)]
pub struct StreamNode<'a> {
    first_id: StreamId,
    listpack: Listpack<'a>,
}

impl<'a> StreamNode<'a> {
    /// The node of these bytes, after a look at all of them.
    pub fn check(first_id: StreamId, bytes: &'a [u8]) -> Result<StreamNode<'a>, RdbError> {
        let node = StreamNode { first_id, listpack: Listpack::check(bytes)? };
        if node.is_whole() != Some(true) {
            return Err(RdbError::Malformed("a damaged node of a stream"));
        }
        Ok(node)
    }

    /// Whether all entries are there, in order, and as many as the node says. None where something is missing, or is no number.
    fn is_whole(self) -> Option<bool> {
        let mut rest = self.listpack.iter();
        let (there, deleted) = (next_count(&mut rest)?, next_count(&mut rest)?);
        let fields = next_count(&mut rest)?;
        for _ in 0..fields {
            rest.next()?;
        }
        if next_count(&mut rest)? != 0 {
            return Some(false);
        }
        let (mut counted, mut counted_deleted, mut before) = (0, 0, None);
        while rest.clone().next().is_some() {
            let flags = rest.next()?.integer()?;
            let id = Some(next_id(&mut rest, self.first_id)?);
            if id <= before || id < Some(self.first_id) {
                return Some(false);
            }
            before = id;
            // Flags and id are parts too, and so is the number of fields where it stands.
            let (parts, others) = match flags & FLAG_SAME_FIELDS {
                0 => (next_count(&mut rest)?.checked_mul(2)?, 4),
                _ => (fields, 3),
            };
            for _ in 0..parts {
                rest.next()?;
            }
            if next_count(&mut rest)? != parts + others {
                return Some(false);
            }
            *if flags & FLAG_DELETED != 0 { &mut counted_deleted } else { &mut counted } += 1;
        }
        Some((counted, counted_deleted) == (there, deleted) && before.is_some())
    }

    /// The node that these bytes are known to be.
    ///
    /// # Panics
    ///
    /// As [`Listpack::trusted`].
    pub fn trusted(first_id: StreamId, bytes: &'a [u8]) -> StreamNode<'a> {
        StreamNode { first_id, listpack: Listpack::trusted(bytes) }
    }

    /// How many entries are there, and how many are deleted.
    pub fn counts(self) -> (u64, u64) {
        let mut numbers = self.listpack.iter().map(|entry| entry.integer().unwrap_or(0).unsigned_abs());
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    }

    /// The id of the first entry, deleted or not.
    pub fn begins(self) -> Option<StreamId> {
        self.entries_and_deleted().next().map(|(_, entry, _)| entry.id)
    }

    /// Bytes of the entries, without what stands before them.
    pub fn entries_bytes(self) -> usize {
        self.listpack.bytes_behind(self.parts().2.position())
    }

    /// The id of the last entry, deleted or not.
    pub fn last_id(self) -> Option<StreamId> {
        self.entries_and_deleted().last().map(|(_, entry, _)| entry.id)
    }

    /// No entry has a lower id.
    pub fn first_id(self) -> StreamId {
        self.first_id
    }

    /// The bytes, to be stored as they are.
    pub fn as_listpack(self) -> Listpack<'a> {
        self.listpack
    }

    /// All entries that are there.
    pub fn entries(self) -> impl Iterator<Item = StreamEntry<'a>> {
        self.entries_and_deleted().filter_map(|(_, entry, is_deleted)| (!is_deleted).then_some(entry))
    }

    /// The fields that its entries mostly have, and what stands behind them: the entries.
    fn parts(self) -> (u64, Entries<'a>, Entries<'a>) {
        let mut rest = self.listpack.iter();
        let count = rest.nth(2).and_then(Entry::integer).unwrap_or(0) as u64;
        let names = rest.clone();
        // The fields, and the zero behind them.
        rest.nth(count as usize);
        (count, names, rest)
    }

    /// Where each entry begins, the entry, and whether it is deleted.
    pub(super) fn entries_and_deleted(self) -> impl Iterator<Item = (Position, StreamEntry<'a>, bool)> {
        let (count, names, mut rest) = self.parts();
        std::iter::from_fn(move || {
            let begin = rest.position();
            let flags = rest.next()?.integer()?;
            let id = next_id(&mut rest, self.first_id)?;
            let is_same = flags & FLAG_SAME_FIELDS != 0;
            let left = if is_same { count } else { next_count(&mut rest)? };
            let fields = Fields { names: is_same.then(|| names.clone()), rest: rest.clone(), left };
            let parts = if is_same { left } else { 2 * left };
            // And how many they were.
            rest.nth(parts as usize);
            Some((begin, StreamEntry { id, fields }, flags & FLAG_DELETED != 0))
        })
    }
}

impl PartialEq for StreamNode<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.first_id == other.first_id && self.listpack.as_bytes() == other.listpack.as_bytes()
    }
}

impl fmt::Debug for StreamNode<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.entries()).finish()
    }
}

fn next_count(entries: &mut Entries<'_>) -> Option<u64> {
    u64::try_from(entries.next()?.integer()?).ok()
}

fn next_id(entries: &mut Entries<'_>, first: StreamId) -> Option<StreamId> {
    let (ms, seq) = (entries.next()?.integer()?, entries.next()?.integer()?);
    // The number may be lower than the first one's, in a later millisecond.
    Some(StreamId { ms: first.ms.wrapping_add_signed(ms), seq: first.seq.wrapping_add_signed(seq) })
}

/// An entry of a stream.
#[derive(Clone)]
pub struct StreamEntry<'a> {
    /// Its id.
    pub id: StreamId,
    /// Names and values.
    pub fields: Fields<'a>,
}

impl fmt::Debug for StreamEntry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.id)?;
        f.debug_map().entries(self.fields.clone()).finish()
    }
}

/// The fields of an entry, in order; a name may be there more than once.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    /// The node's, if they are the entry's.
    names: Option<Entries<'a>>,
    rest: Entries<'a>,
    left: u64,
}

impl<'a> Iterator for Fields<'a> {
    type Item = (Entry<'a>, Entry<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let name = self.names.as_mut().unwrap_or(&mut self.rest).next()?;
        Some((name, self.rest.next()?))
    }
}

/// A node that is being made or changed.
#[derive(Clone, Debug)]
pub struct StreamNodeBuf {
    first_id: StreamId,
    listpack: ListpackBuf,
}

impl StreamNodeBuf {
    /// Without entries. Entries with these fields, in this order, do not repeat them.
    pub fn new<'f>(first_id: StreamId, fields: impl Iterator<Item = Entry<'f>> + Clone) -> StreamNodeBuf {
        let mut listpack = ListpackBuf::new();
        [0, 0, fields.clone().count() as i64].into_iter().for_each(|number| listpack.push(number));
        fields.for_each(|field| listpack.push(field));
        listpack.push(0);
        StreamNodeBuf { first_id, listpack }
    }

    /// Without entries, for more of those of `node`.
    pub fn behind(node: StreamNode<'_>) -> StreamNodeBuf {
        let (count, names, _) = node.parts();
        StreamNodeBuf::new(node.first_id, names.take(count as usize))
    }

    /// What it is now, to be read.
    pub fn as_node(&self) -> StreamNode<'_> {
        StreamNode { first_id: self.first_id, listpack: self.listpack.as_listpack() }
    }

    /// The bytes to store.
    pub fn into_bytes(self) -> Vec<u8> {
        self.listpack.into_bytes()
    }

    /// Adds an entry, whose id is above all others.
    pub fn push<'f>(&mut self, id: StreamId, fields: impl Iterator<Item = (&'f [u8], &'f [u8])> + Clone) {
        let (count, names, _) = self.as_node().parts();
        let given = fields.clone().count() as u64;
        let is_same = given == count && names.zip(fields.clone()).all(|(name, (field, _))| name.is(field));
        self.listpack.push(if is_same { FLAG_SAME_FIELDS } else { 0 });
        self.listpack.push(id.ms.wrapping_sub(self.first_id.ms).cast_signed());
        self.listpack.push(id.seq.wrapping_sub(self.first_id.seq).cast_signed());
        if !is_same {
            self.listpack.push(given.cast_signed());
        }
        for (field, value) in fields {
            if !is_same {
                self.listpack.push(field);
            }
            self.listpack.push(value);
        }
        // The three numbers in front, and the fields with their number where they stand here.
        self.listpack.push(given.cast_signed() + if is_same { 3 } else { 4 + given.cast_signed() });
        self.count(1, 0);
    }

    /// Adds the entries of a node that was made by [`StreamNodeBuf::behind`] for this one.
    pub fn append(&mut self, more: StreamNode<'_>) {
        more.parts().2.for_each(|entry| self.listpack.push(entry));
        let (there, deleted) = more.counts();
        self.count(there.cast_signed(), deleted.cast_signed());
    }

    /// Marks entries as deleted for which `wanted` says so, which is asked about those that are there, in order, until it breaks. Gives how many.
    pub fn delete(&mut self, mut wanted: impl FnMut(StreamId) -> ControlFlow<(), bool>) -> u64 {
        let mut doomed = Vec::new();
        for (begin, entry, _) in self.as_node().entries_and_deleted().filter(|(.., is_deleted)| !is_deleted) {
            match wanted(entry.id) {
                ControlFlow::Continue(true) => doomed.push(begin),
                ControlFlow::Continue(false) => {}
                ControlFlow::Break(()) => break,
            }
        }
        // From the last on: what is in front of it stays in its place.
        for begin in doomed.iter().rev() {
            let flags = self.listpack.as_listpack().at(*begin).and_then(|(flags, _)| flags.integer());
            self.listpack.replace(*begin, flags.unwrap_or(0) | FLAG_DELETED);
        }
        let count = doomed.len() as u64;
        self.count(-count.cast_signed(), count.cast_signed());
        count
    }

    /// So many entries more are there, and so many are deleted.
    fn count(&mut self, there: i64, deleted: i64) {
        let counts = self.as_node().counts();
        let next = self.listpack.replace(self.listpack.as_listpack().begin(), counts.0.cast_signed() + there);
        self.listpack.replace(next, counts.1.cast_signed() + deleted);
    }
}

impl From<StreamNode<'_>> for StreamNodeBuf {
    fn from(node: StreamNode<'_>) -> Self {
        StreamNodeBuf { first_id: node.first_id, listpack: ListpackBuf::from(node.listpack) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(text: &'static str) -> impl Iterator<Item = (&'static [u8], &'static [u8])> + Clone {
        text.split(' ')
            .map(|pair| pair.split_once('=').map(|(name, value)| (name.as_bytes(), value.as_bytes())).unwrap())
    }

    #[test]
    fn a_node_that_is_made_in_parts_is_one_that_is_made_at_once() {
        let ids = [(5, 7), (5, 9), (6, 0), (7, 1), (u64::MAX, u64::MAX)].map(|(ms, seq)| StreamId { ms, seq });
        let texts = ["a=1 b=x", "a=2 b=y", "b=1", "a=3 b=", "a=4 c=4"];
        let names = fields(texts[0]).map(|(name, _)| Entry::from(name));
        let mut whole = StreamNodeBuf::new(ids[0], names);
        for (id, text) in ids.iter().zip(texts) {
            whole.push(*id, fields(text));
        }
        let checked = StreamNode::check(ids[0], whole.as_node().as_listpack().as_bytes()).unwrap();
        assert_eq!((checked.counts(), checked.last_id()), ((5, 0), Some(ids[4])));
        for cut in 1..5 {
            let mut first = StreamNodeBuf::new(ids[0], fields(texts[0]).map(|(name, _)| Entry::from(name)));
            ids[..cut].iter().zip(texts).for_each(|(id, text)| first.push(*id, fields(text)));
            let mut second = StreamNodeBuf::behind(first.as_node());
            ids[cut..].iter().zip(&texts[cut..]).for_each(|(id, text)| second.push(*id, fields(text)));
            first.append(second.as_node());
            assert_eq!(first.as_node(), whole.as_node(), "{cut}");
        }
    }

    #[test]
    fn deleted_entries_stay_and_are_not_shown() {
        let id = |seq| StreamId { ms: 1, seq };
        let mut node = StreamNodeBuf::new(id(0), fields("a=1").map(|(name, _)| Entry::from(name)));
        (0..200).for_each(|seq| node.push(id(seq), fields("a=1")));
        assert_eq!(node.delete(|found| ControlFlow::Continue(found.seq % 2 == 0)), 100);
        assert_eq!(
            node.delete(|found| if found.seq < 10 { ControlFlow::Continue(true) } else { ControlFlow::Break(()) }),
            5
        );
        let node = StreamNode::check(id(0), node.as_node().as_listpack().as_bytes()).unwrap();
        assert_eq!(node.counts(), (95, 105));
        assert!(node.entries().map(|entry| entry.id.seq).eq((11..200).step_by(2)));
    }
}
