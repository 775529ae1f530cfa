//! [`Large`]: a list with its ends in the head record and the rest in nodes.

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use dstore_rdb::{Listpack, ListpackBuf};
use dstore_storage::Direction;

use super::ends::{End, Visit, take, walk};
use crate::eval::change::Changes;
use crate::eval::stop::Stop;
use crate::types::collection::Small;
use crate::types::collection::counts::{Counts, Found};
use crate::types::collection::records::{Records, Table};

/// Maximum size of the listpack of an end or node. Every push writes an end to the log.
const NODE_BYTES_MAX: usize = 512;

/// A node with a longer place gets a new one. Places grow by a bit with each node inserted before the same other node.
const PLACE_BYTES_MAX: usize = 64;

/// Its neighbours with places longer than this get new ones too.
const PLACE_BYTES_SHORT: usize = 16;

/// The place of the first node. Others are placed around and between.
const MIDDLE: u64 = 1 << 63;

/// A walk looks up so many nodes one by one, which the record cache answers. Then a scan of the engine pays for its start.
const LOOKED_UP_NODES_MAX: usize = 128;

/// Fewer elements are trimmed one by one: they hardly fill a node.
pub(super) const CUT_ELEMENTS_MIN: u64 = 32;

/// See the [module](self).
pub(super) struct Large<'a> {
    records: Records<'a>,
    counts: Counts,
    /// Approximate size of all listpacks.
    bytes: u64,
    /// The places of the first and last node, if there are nodes.
    nodes: Option<(Vec<u8>, Vec<u8>)>,
    front: Small,
    back: Small,
}

/// The location of an element: its part of the list, and its index there.
enum Place {
    Front(usize),
    Node(Vec<u8>, usize),
    Back(usize),
}

fn elements_of(record: &[u8]) -> u64 {
    Listpack::trusted(record).len() as u64
}

impl<'a> Large<'a> {
    pub(super) fn new(records: Records<'a>) -> Large<'a> {
        let (front, back) = (Small::new(), Small::new());
        Large { records, counts: Counts::default(), bytes: 0, nodes: None, front, back }
    }

    pub(super) fn generation(&self) -> u64 {
        self.records.generation()
    }

    pub(super) fn bytes(&self) -> usize {
        usize::try_from(self.bytes).unwrap_or(usize::MAX)
    }

    /// The flags for its head.
    pub(super) fn flags(&self) -> u8 {
        self.records.head_flags()
    }

    pub(super) fn store(self, changes: &mut Changes) {
        self.records.store(changes);
    }

    pub(super) fn encode(&self, len: u64) -> Vec<u8> {
        let (front, back) = (self.front.read().as_bytes(), self.back.read().as_bytes());
        let mut out = Vec::with_capacity(64 + front.len() + back.len());
        out.extend_from_slice(&len.to_be_bytes());
        out.extend_from_slice(&self.bytes.to_be_bytes());
        out.push(self.counts.levels);
        out.extend_from_slice(&self.counts.nodes.to_be_bytes());
        let (first, last) = self.nodes.as_ref().map_or((&[][..], &[][..]), |(first, last)| (first, last));
        for place in [first, last] {
            out.push(place.len() as u8);
            out.extend_from_slice(place);
        }
        out.extend_from_slice(&(front.len() as u16).to_be_bytes());
        out.extend_from_slice(front);
        out.extend_from_slice(back);
        out
    }

    pub(super) fn decode(records: Records<'a>, stored: &Bytes) -> Option<(Large<'a>, u64)> {
        let (len, rest) = stored.split_first_chunk::<8>()?;
        let (bytes, rest) = rest.split_first_chunk::<8>()?;
        let (levels, rest) = rest.split_first()?;
        let (nodes, rest) = rest.split_first_chunk::<4>()?;
        let (first_len, rest) = rest.split_first()?;
        let (first, rest) = rest.split_at_checked(usize::from(*first_len))?;
        let (last_len, rest) = rest.split_first()?;
        let (last, rest) = rest.split_at_checked(usize::from(*last_len))?;
        let (front_len, rest) = rest.split_first_chunk::<2>()?;
        let (front, back) = rest.split_at_checked(usize::from(u16::from_be_bytes(*front_len)))?;
        let large = Large {
            records,
            counts: Counts { levels: *levels, nodes: u32::from_be_bytes(*nodes), ..Counts::default() },
            bytes: u64::from_be_bytes(*bytes),
            nodes: (!first.is_empty()).then(|| (first.to_vec(), last.to_vec())),
            front: Small::Stored(stored.slice_ref(front)),
            back: Small::Stored(stored.slice_ref(back)),
        };
        Some((large, u64::from_be_bytes(*len)))
    }

    /// Copies its records into a new generation of the key at `data_key`.
    pub(super) fn copy_records(&self, data_key: &[u8], generation: u64) -> Result<Records<'a>, Stop> {
        Ok(self.counts.copy_with((&self.records, Table::Nodes), data_key, generation)?)
    }

    fn end(&mut self, end: End) -> &mut Small {
        match end {
            End::Front => &mut self.front,
            End::Back => &mut self.back,
        }
    }

    pub(super) fn push(&mut self, end: End, element: &[u8]) -> Result<(), Stop> {
        self.bytes += element.len() as u64;
        if element.len() > NODE_BYTES_MAX {
            self.flush(end)?;
            return self.put_node_at(end, [element].into_iter().collect::<ListpackBuf>().into_bytes().into());
        }
        if !fits(self.end(end).read(), element) {
            self.flush(end)?;
        }
        let listpack = self.end(end).edit();
        let at = if end == End::Front { listpack.as_listpack().begin() } else { listpack.as_listpack().end() };
        listpack.insert(at, element);
        Ok(())
    }

    /// See [`Records::maybe_spill`].
    pub(super) fn maybe_spill(&mut self) {
        self.records.maybe_spill(&[Table::Counts, Table::Boundaries]);
    }

    /// Moves an end into a new node.
    fn flush(&mut self, end: End) -> Result<(), Stop> {
        let listpack = std::mem::replace(self.end(end), Small::new());
        if listpack.read().is_empty() {
            return Ok(());
        }
        self.put_node_at(end, listpack.into_bytes())
    }

    /// Adds a node before or after all others.
    fn put_node_at(&mut self, end: End, listpack: Bytes) -> Result<(), Stop> {
        let mut place = match (&self.nodes, end) {
            (None, _) => MIDDLE,
            (Some((first, _)), End::Front) => number_of(first) - 1,
            (Some((_, last)), End::Back) => number_of(last) + 1,
        };
        // Pass over dead spans, which each new node would otherwise cut in two.
        while let Some(dead) = self.records.dead()
            && let Some(span) = dead.at(&[&[Table::Nodes as u8], &place.to_be_bytes()[..]].concat())
        {
            place = match end {
                End::Front => number_of(&span.keys.start[1..]) - 1,
                End::Back => number_of(&span.keys.end[1..]) + 1,
            };
        }
        self.put_new_node(&place.to_be_bytes(), listpack)
    }

    fn put_new_node(&mut self, place: &[u8], listpack: Bytes) -> Result<(), Stop> {
        let (first, last) = self.nodes.take().unwrap_or_else(|| (place.to_vec(), place.to_vec()));
        self.nodes = Some((first.min(place.to_vec()), last.max(place.to_vec())));
        let elements = elements_of(&listpack);
        self.records.put(Table::Nodes, place, listpack);
        Ok(self.counts.added(&mut self.records, place, elements)?)
    }

    fn node(&self, place: &[u8]) -> Result<Bytes, Stop> {
        self.records.get(Table::Nodes, place)?.ok_or_else(|| crate::eval::value::Record::corrupt(place))
    }

    /// Removes a node and returns its content.
    fn take_node(&mut self, place: &[u8]) -> Result<ListpackBuf, Stop> {
        let record = self.node(place)?;
        let listpack = ListpackBuf::from(Listpack::trusted(&record));
        self.records.remove(Table::Nodes, place);
        self.counts.removed(&mut self.records, place, elements_of(&record))?;
        let Some((first, last)) = self.nodes.take() else { return Ok(listpack) };
        self.nodes = if first == last {
            None
        } else if place == first {
            self.counts.at(&self.records, 0)?.map(|first| (first.place, last))
        } else if place == last {
            let total = self.counts.total(&self.records)?;
            self.counts.at(&self.records, total.saturating_sub(1))?.map(|last| (first, last.place))
        } else {
            Some((first, last))
        };
        Ok(listpack)
    }

    /// The place of the next or previous node.
    fn neighbour(&self, place: &[u8], direction: Direction) -> Result<Option<Vec<u8>>, Stop> {
        let bounds = match direction {
            Direction::Forward => (Bound::Excluded(place), Bound::Unbounded),
            Direction::Backward => (Bound::Unbounded, Bound::Excluded(place)),
        };
        let mut found = None;
        self.records.scan(Table::Nodes, bounds, direction, &mut |place, _| {
            found = Some(place.to_vec());
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    pub(super) fn pop(&mut self, end: End) -> Result<Option<Bytes>, Stop> {
        if self.end(end).read().is_empty() {
            let node = self.nodes.as_ref().map(|(first, last)| if end == End::Front { first } else { last }.clone());
            match node {
                Some(place) => *self.end(end) = Small::Changed(self.take_node(&place)?),
                // Only the other end is left.
                None => {
                    let other = if end == End::Front { End::Back } else { End::Front };
                    let element = take(self.end(other).edit(), end);
                    self.bytes -= element.as_ref().map_or(0, |element| element.len() as u64).min(self.bytes);
                    return Ok(element);
                }
            }
        }
        let element = take(self.end(end).edit(), end);
        self.bytes -= element.as_ref().map_or(0, |element| element.len() as u64).min(self.bytes);
        Ok(element)
    }

    /// Removes the nodes that lie wholly within `count` elements from an end. Returns how many elements they had. Many nodes are left
    /// to the sweep, if the feature level allows dead spans.
    pub(super) fn cut(&mut self, end: End, count: u64, allows_dead_spans: bool) -> Result<u64, Stop> {
        let count = count.saturating_sub(self.end(end).read().len() as u64);
        if count < CUT_ELEMENTS_MIN {
            return Ok(0);
        }
        let total = self.counts.total(&self.records)?;
        let span = if end == End::Front { 0..count } else { total.saturating_sub(count)..total };
        let cut = self.counts.cut(&mut self.records, span)?;
        let (Some(first), Some(last)) = (cut.places.first(), cut.places.last()) else { return Ok(0) };
        let (bounds, mut bytes) = ((Bound::Included(&first[..]), Bound::Included(&last[..])), 0);
        self.records.scan(Table::Nodes, bounds, Direction::Forward, &mut |_, node| {
            bytes += Listpack::trusted(node).iter().map(|element| element.text().len() as u64).sum::<u64>();
            ControlFlow::Continue(())
        })?;
        self.bytes = self.bytes.saturating_sub(bytes);
        if allows_dead_spans && self.records.is_bulk(cut.places.len() as u64) {
            self.records.declare_dead(Table::Nodes, first..&[last, &[0][..]].concat(), 0);
        } else {
            cut.places.iter().for_each(|place| self.records.remove(Table::Nodes, place));
        }
        let first = self.counts.at(&self.records, 0)?;
        let last = self.counts.at(&self.records, (total - cut.elements).saturating_sub(1))?;
        self.nodes = first.zip(last).map(|(first, last)| (first.place, last.place));
        Ok(cut.elements)
    }

    fn find(&self, position: u64) -> Result<Place, Stop> {
        let front = self.front.read().len() as u64;
        let Some(behind_front) = position.checked_sub(front) else { return Ok(Place::Front(position as usize)) };
        if let Some(Found { place, before }) = self.counts.at(&self.records, behind_front)? {
            return Ok(Place::Node(place, (behind_front - before) as usize));
        }
        Ok(Place::Back((behind_front - self.counts.total(&self.records)?) as usize))
    }

    /// Inserts an element before a position, which is neither the first nor beyond the last.
    pub(super) fn insert(&mut self, position: u64, element: &[u8]) -> Result<(), Stop> {
        self.bytes += element.len() as u64;
        let (place, index) = match self.find(position)? {
            Place::Front(index) if fits(self.front.read(), element) => {
                insert(self.front.edit(), index, element);
                return Ok(());
            }
            Place::Back(index) if fits(self.back.read(), element) => {
                insert(self.back.edit(), index, element);
                return Ok(());
            }
            // A full end is moved to a node first.
            Place::Front(index) => {
                self.flush(End::Front)?;
                (self.nodes.as_ref().map(|(first, _)| first.clone()).unwrap_or_default(), index)
            }
            Place::Back(index) => {
                self.flush(End::Back)?;
                (self.nodes.as_ref().map(|(_, last)| last.clone()).unwrap_or_default(), index)
            }
            Place::Node(place, index) => (place, index),
        };
        let record = self.node(&place)?;
        let mut node = ListpackBuf::from(Listpack::trusted(&record));
        if fits(node.as_listpack(), element) {
            insert(&mut node, index, element);
            self.records.put(Table::Nodes, &place, node.into_bytes().into());
            return Ok(self.counts.changed(&mut self.records, &place, 1)?);
        }
        // Split the node at the insertion point. The element starts the second half unless it is long.
        let read = Listpack::trusted(&record);
        let mut second: ListpackBuf = read.iter().skip(index).collect();
        let taken = read.len() - index;
        if taken > 0 {
            let at = node.as_listpack().position(index).expect("it is within the node");
            node.remove(at, taken);
        }
        let mut pieces = vec![node];
        if fits(second.as_listpack(), element) {
            insert(&mut second, 0, element);
        } else {
            pieces.push([element].into_iter().collect());
        }
        pieces.push(second);
        self.replace_node(&place, pieces)
    }

    /// Replaces a node by several: the first non-empty one keeps its place, the others follow.
    fn replace_node(&mut self, place: &[u8], pieces: Vec<ListpackBuf>) -> Result<(), Stop> {
        self.take_node(place)?;
        let next = self.neighbour(place, Direction::Forward)?;
        let mut at = place.to_vec();
        for (number, piece) in pieces.into_iter().filter(|piece| !piece.as_listpack().is_empty()).enumerate() {
            if number > 0 {
                at = match &next {
                    Some(next) => between(&at, next),
                    None => (number_of(&at) + 1).to_be_bytes().to_vec(),
                };
            }
            self.put_new_node(&at, piece.into_bytes().into())?;
        }
        if at.len() > PLACE_BYTES_MAX { self.spread_out(&at) } else { Ok(()) }
    }

    /// Gives new places to a node with a long place and to its neighbours with long places.
    fn spread_out(&mut self, place: &[u8]) -> Result<(), Stop> {
        let mut crowd = VecDeque::from([place.to_vec()]);
        let mut edges = [None, None];
        for (edge, direction) in edges.iter_mut().zip([Direction::Backward, Direction::Forward]) {
            let bounds = match direction {
                Direction::Backward => (Bound::Unbounded, Bound::Excluded(place)),
                Direction::Forward => (Bound::Excluded(place), Bound::Unbounded),
            };
            self.records.scan(Table::Nodes, bounds, direction, &mut |place, _| {
                if place.len() <= PLACE_BYTES_SHORT {
                    *edge = Some(place.to_vec());
                    return ControlFlow::Break(());
                }
                match direction {
                    Direction::Backward => crowd.push_front(place.to_vec()),
                    Direction::Forward => crowd.push_back(place.to_vec()),
                }
                ControlFlow::Continue(())
            })?;
        }
        let beside = |place: &[u8], by: i64| number_of(place).saturating_add_signed(by).to_be_bytes().to_vec();
        let [low, high] = edges;
        let low = low.unwrap_or_else(|| beside(crowd.front().map_or(place, |first| first), -1));
        let high = high.unwrap_or_else(|| beside(crowd.back().map_or(place, |last| last), 2));
        let mut nodes = Vec::with_capacity(crowd.len());
        for place in &crowd {
            nodes.push(self.take_node(place)?);
        }
        let mut places = Vec::with_capacity(nodes.len());
        spread(&low, &high, nodes.len(), &mut places);
        places.iter().zip(nodes).try_for_each(|(place, node)| self.put_new_node(place, node.into_bytes().into()))
    }

    /// Removes the element at a position, which must exist.
    pub(super) fn remove(&mut self, position: u64) -> Result<(), Stop> {
        let (place, index) = match self.find(position)? {
            Place::Front(index) => {
                self.bytes -= remove(self.front.edit(), index).min(self.bytes);
                return Ok(());
            }
            Place::Back(index) => {
                self.bytes -= remove(self.back.edit(), index).min(self.bytes);
                return Ok(());
            }
            Place::Node(place, index) => (place, index),
        };
        let mut node = ListpackBuf::from(Listpack::trusted(&self.node(&place)?));
        if node.as_listpack().len() == 1 {
            self.bytes -= remove(&mut self.take_node(&place)?, 0).min(self.bytes);
            return Ok(());
        }
        self.bytes -= remove(&mut node, index).min(self.bytes);
        self.records.put(Table::Nodes, &place, node.into_bytes().into());
        Ok(self.counts.changed(&mut self.records, &place, -1)?)
    }

    /// See [`List::each`](super::List::each).
    pub(super) fn each(&self, position: u64, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Stop> {
        if reverse {
            return self.scan(position, true, visit);
        }
        let front = self.front.read();
        if walk(front, position, false, visit)?.is_break() {
            return Ok(());
        }
        let (mut behind_front, mut nodes) = (position.saturating_sub(front.len() as u64), 0);
        while let Some(row) = self.counts.row_at(&self.records, behind_front)? {
            let mut before = row.before;
            for place in row.places() {
                if nodes == LOOKED_UP_NODES_MAX {
                    return self.scan(front.len() as u64 + behind_front, false, visit);
                }
                let node = self.node(place)?;
                if walk(Listpack::trusted(&node), behind_front - before, false, visit)?.is_break() {
                    return Ok(());
                }
                before += elements_of(&node);
                (behind_front, nodes) = (before, nodes + 1);
            }
        }
        walk(self.back.read(), behind_front.saturating_sub(self.counts.total(&self.records)?), false, visit).map(drop)
    }

    /// The same with one scan over the nodes.
    fn scan(&self, position: u64, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Stop> {
        let (front, back) = (self.front.read(), self.back.read());
        let (mut place, mut index) = match self.find(position)? {
            Place::Front(index) => (Place::Front(0), index),
            Place::Node(place, index) => (Place::Node(place, 0), index),
            Place::Back(index) => (Place::Back(0), index),
        };
        // The starting index in the next part.
        let begin = |len: usize| if reverse { len.saturating_sub(1) } else { 0 };
        loop {
            place = match place {
                Place::Front(_) => {
                    if walk(front, index as u64, reverse, visit)?.is_break() || reverse {
                        return Ok(());
                    }
                    match &self.nodes {
                        Some((first, _)) => Place::Node(first.clone(), 0),
                        None => Place::Back(0),
                    }
                }
                Place::Node(from, _) => {
                    if self.walk_nodes(&from, index, reverse, visit)?.is_break() {
                        return Ok(());
                    }
                    if reverse { Place::Front(0) } else { Place::Back(0) }
                }
                Place::Back(_) => {
                    if walk(back, index as u64, reverse, visit)?.is_break() || !reverse {
                        return Ok(());
                    }
                    match &self.nodes {
                        Some((_, last)) => Place::Node(last.clone(), 0),
                        None => Place::Front(0),
                    }
                }
            };
            index = match &place {
                Place::Front(_) => begin(front.len()),
                Place::Back(_) => begin(back.len()),
                Place::Node(place, _) => begin(elements_of(&self.node(place)?) as usize),
            };
        }
    }

    /// Visits the elements of nodes, starting at an index of the first one. Returns whether to continue after them.
    fn walk_nodes(
        &self,
        from: &[u8],
        index: usize,
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, Stop> {
        let (bounds, direction) = match reverse {
            false => ((Bound::Included(from), Bound::Unbounded), Direction::Forward),
            true => ((Bound::Unbounded, Bound::Included(from)), Direction::Backward),
        };
        let (mut ended, mut index) = (Ok(ControlFlow::Continue(())), Some(index));
        self.records.scan(Table::Nodes, bounds, direction, &mut |_, record| {
            let listpack = Listpack::trusted(record);
            let first = index.take().unwrap_or(if reverse { listpack.len() - 1 } else { 0 });
            ended = walk(listpack, first as u64, reverse, visit);
            match &ended {
                Ok(ControlFlow::Continue(())) => ControlFlow::Continue(()),
                _ => ControlFlow::Break(()),
            }
        })?;
        ended
    }
}

/// Whether a listpack stays within the limit with one more element.
fn fits(listpack: Listpack<'_>, element: &[u8]) -> bool {
    listpack.as_bytes().len() + element.len() <= NODE_BYTES_MAX
}

fn insert(listpack: &mut ListpackBuf, index: usize, element: &[u8]) {
    let read = listpack.as_listpack();
    let at = read.position(index).unwrap_or_else(|| read.end());
    listpack.insert(at, element);
}

/// Removes an element and returns its length.
fn remove(listpack: &mut ListpackBuf, index: usize) -> u64 {
    let read = listpack.as_listpack();
    let Some(at) = read.position(index) else { return 0 };
    let bytes = read.at(at).map_or(0, |(element, _)| element.text().len() as u64);
    listpack.remove(at, 1);
    bytes
}

/// A place between two others. Places are fractions, so there always is one; they do not end with a zero byte.
fn between(before: &[u8], behind: &[u8]) -> Vec<u8> {
    let mut place = Vec::with_capacity(before.len() + 1);
    let mut is_below = false;
    loop {
        let at = place.len();
        let low = u16::from(before.get(at).copied().unwrap_or(0));
        let high = if is_below { 256 } else { behind.get(at).copied().map_or(256, u16::from) };
        let middle = (low + high) / 2;
        if middle > low {
            place.push(middle as u8);
            return place;
        }
        is_below |= high > low;
        place.push(low as u8);
    }
}

/// `count` places between two others, in order and evenly spaced.
fn spread(before: &[u8], behind: &[u8], count: usize, places: &mut Vec<Vec<u8>>) {
    if count > 0 {
        let middle = between(before, behind);
        let lower = (count - 1) / 2;
        spread(before, &middle, lower, places);
        places.push(middle.clone());
        spread(&middle, behind, count - 1 - lower, places);
    }
}

/// The leading number of a place. A place between two others may be longer, or shorter: then the missing bytes are zeros.
fn number_of(place: &[u8]) -> u64 {
    let mut number = [0; 8];
    let leading = place.len().min(number.len());
    number[..leading].copy_from_slice(&place[..leading]);
    u64::from_be_bytes(number)
}

#[cfg(test)]
mod tests {
    use super::{MIDDLE, between, number_of};

    #[test]
    fn a_short_place_has_its_neighbours_at_both_sides() {
        let place = between(&MIDDLE.to_be_bytes(), &(MIDDLE + 600).to_be_bytes());
        assert!(place.len() < 8, "{place:?}");
        assert!((number_of(&place) - 1).to_be_bytes()[..] < place[..]);
        assert!((number_of(&place) + 1).to_be_bytes()[..] > place[..]);
    }

    #[test]
    fn there_is_always_a_place_between_two() {
        let (mut low, mut high) = (MIDDLE.to_be_bytes().to_vec(), (MIDDLE + 1).to_be_bytes().to_vec());
        for step in 0..200 {
            let middle = between(&low, &high);
            assert!(low < middle && middle < high && middle.last() != Some(&0), "{low:?} {middle:?} {high:?}");
            if step % 3 == 0 { low = middle } else { high = middle }
        }
        assert!(high.len() < 40, "places grow by a bit each time: {}", high.len());
    }
}
