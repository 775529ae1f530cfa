//! The entries of a stream: lookup, insertion and deletion in its nodes.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use dstore_rdb::{Entry, StreamEntry, StreamId, StreamNode, StreamNodeBuf};
use dstore_storage::Direction;

use super::Stream;
use super::ids::{MAX, MIN};
use super::last::{Last, sizes};
use crate::eval::evaluation::Evaluation;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::Table;

/// Maximum size of the tail, which every XADD writes to the log.
const TAIL_BYTES_MAX: usize = 512;

/// Called with each entry. Returns whether to continue, or fails the command.
pub(crate) type Visit<'v> = dyn FnMut(&StreamEntry<'_>) -> Result<ControlFlow<()>, Stop> + 'v;

/// Called with the ids of a node in order. Returns whether to delete the entry, or stops.
pub(super) type Wanted<'w> = dyn FnMut(StreamId) -> ControlFlow<(), bool> + 'w;

impl<'a> Stream<'a> {
    /// Number of nodes.
    pub(crate) fn nodes(&self) -> u64 {
        self.nodes
    }

    /// Adds an entry with this id, which must be above the last one. `fields` are alternating names and values.
    pub(crate) fn add(&mut self, evaluation: &mut Evaluation<'a>, id: StreamId, fields: &[Bytes]) -> Result<(), Stop> {
        let pairs = fields.as_chunks::<2>().0.iter().map(|pair| (&pair[0][..], &pair[1][..]));
        let bytes = fields.iter().map(Bytes::len).sum();
        if self.last.as_ref().is_some_and(|last| last.is_full(evaluation.context.limits, bytes)) {
            self.flush(evaluation)?;
            self.last = None;
        }
        let last = match &mut self.last {
            Some(last) => last,
            None => {
                if self.nodes == 0 {
                    self.first_node = id;
                }
                self.nodes += 1;
                let names = pairs.clone().map(|(name, _)| Entry::from(name));
                self.last.insert(Last { stored: [0; 3], tail: StreamNodeBuf::new(id, names) })
            }
        };
        last.tail.push(id, pairs);
        let is_long = last.tail.as_node().as_listpack().as_bytes().len() > TAIL_BYTES_MAX;
        let totals = &mut self.totals;
        // A restored payload may contain any count.
        (totals.entries, totals.added, totals.last_id) = (totals.entries + 1, totals.added.saturating_add(1), id);
        if totals.entries == 1 {
            totals.first_id = id;
        }
        if is_long { self.flush(evaluation) } else { Ok(()) }
    }

    /// Adds a restored node after all others.
    pub(super) fn add_node(&mut self, evaluation: &mut Evaluation<'a>, node: StreamNode<'_>) -> Result<(), Stop> {
        self.flush(evaluation)?;
        if self.nodes == 0 {
            self.first_node = node.first_id();
        }
        self.nodes += 1;
        self.last = Some(Last { stored: [0; 3], tail: StreamNodeBuf::from(node) });
        if node.as_listpack().as_bytes().len() > TAIL_BYTES_MAX { self.flush(evaluation) } else { Ok(()) }
    }

    /// Moves the tail into the record of the last node.
    pub(super) fn flush(&mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        let Some(Last { stored, tail }) = &self.last else { return Ok(()) };
        let first_id = tail.as_node().first_id();
        if tail.as_node().counts() == (0, 0) {
            return Ok(());
        }
        let node = if stored[2] > 0 {
            let record = self.node(first_id)?;
            let mut node = StreamNodeBuf::from(StreamNode::trusted(first_id, &record));
            node.append(tail.as_node());
            node
        } else {
            tail.clone()
        };
        self.last = Some(Last::of(node.as_node()));
        self.records_mut(evaluation).put(Table::Nodes, &first_id.to_bytes(), node.into_bytes().into());
        Ok(())
    }

    /// The record of a stored node.
    pub(super) fn node(&self, first_id: StreamId) -> Result<Bytes, Stop> {
        let records = self.records.as_ref().map(|records| records.get(Table::Nodes, &first_id.to_bytes()));
        records.transpose()?.flatten().ok_or_else(|| Record::corrupt(self.slot.data_key()))
    }

    /// Visits all nodes.
    pub(super) fn each_node(&self, visit: &mut dyn FnMut(StreamNode<'_>) -> Result<(), Stop>) -> Result<(), Stop> {
        let Some(last) = &self.last else { return Ok(()) };
        let (first_id, last_id) = (self.first_node.to_bytes(), last.first_id().to_bytes());
        let mut visited = Ok(());
        if let Some(records) = self.records.as_ref().filter(|_| self.nodes > 1) {
            let bounds = (Bound::Included(&first_id[..]), Bound::Excluded(&last_id[..]));
            records.scan(Table::Nodes, bounds, Direction::Forward, &mut |id, record| {
                visited = visit(StreamNode::trusted(id.try_into().map_or(MIN, StreamId::from_bytes), record));
                if visited.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        visited?;
        if !last.has_record() {
            return visit(last.tail.as_node());
        }
        let record = self.node(last.first_id())?;
        let mut node = StreamNodeBuf::from(StreamNode::trusted(last.first_id(), &record));
        node.append(last.tail.as_node());
        visit(node.as_node())
    }

    /// The estimated size of all nodes, from `samples` of them.
    pub(crate) fn bytes(&self, samples: usize) -> Result<u64, Stop> {
        let Some(records) = &self.records else { return Ok(0) };
        let (mut seen, mut bytes) = (0, 0);
        let bounds = (Bound::Included(&self.first_node.to_bytes()[..]), Bound::Unbounded);
        records.scan(Table::Nodes, bounds, Direction::Forward, &mut |_, record| {
            (seen, bytes) = (seen + 1, bytes + record.len() as u64);
            if seen < samples { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(bytes * self.nodes / seen.max(1) as u64)
    }

    /// The first stored node within these bounds, or the last. Skips everything before the first node.
    fn nearest(
        &self,
        (low, high): (Bound<StreamId>, Bound<StreamId>),
        direction: Direction,
    ) -> Result<Option<(StreamId, Bytes)>, Stop> {
        let Some(records) = &self.records else { return Ok(None) };
        let (low, high) = (low.map(StreamId::to_bytes), high.map(StreamId::to_bytes));
        let bounds = (low.as_ref().map(|id| &id[..]), high.as_ref().map(|id| &id[..]));
        let mut found = None;
        records.scan(Table::Nodes, bounds, direction, &mut |id, record| {
            found = id.try_into().ok().map(|id| (StreamId::from_bytes(id), Bytes::copy_from_slice(record)));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// The node that contains an id, if any.
    pub(super) fn node_of(&self, id: StreamId) -> Result<Option<StreamId>, Stop> {
        if let Some(last) = self.last.as_ref().filter(|last| last.first_id() <= id) {
            return Ok(Some(last.first_id()));
        }
        if id < self.first_node {
            return Ok(None);
        }
        let bounds = (Bound::Included(self.first_node), Bound::Included(id));
        Ok(self.nearest(bounds, Direction::Backward)?.map(|(first_id, _)| first_id))
    }

    /// Visits the entries between two ids (inclusive) until `visit` breaks or fails.
    pub(crate) fn each(&self, from: StreamId, to: StreamId, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Stop> {
        let Some(last) = &self.last else { return Ok(()) };
        if from > to {
            return Ok(());
        }
        let tail = last.tail.as_node();
        if reverse && walk(tail, (from, to), reverse, visit)?.is_break() {
            return Ok(());
        }
        let is_elsewhere = (self.nodes > 1 || last.has_record()) && !last.tail_holds(from);
        let ended = is_elsewhere && self.each_in_records((from, to), reverse, visit)?.is_break();
        if !reverse && !ended {
            return walk(tail, (from, to), reverse, visit).map(|_| ());
        }
        Ok(())
    }

    fn each_in_records(
        &self,
        (from, to): (StreamId, StreamId),
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, Stop> {
        let Some(records) = &self.records else { return Ok(ControlFlow::Continue(())) };
        let begin = if reverse || from <= self.first_node { None } else { self.node_of(from)? };
        let (low, high) = (begin.unwrap_or(self.first_node).to_bytes(), to.to_bytes());
        if low > high {
            return Ok(ControlFlow::Continue(()));
        }
        let direction = if reverse { Direction::Backward } else { Direction::Forward };
        let mut ended = Ok(ControlFlow::Continue(()));
        records.scan(Table::Nodes, (Bound::Included(&low), Bound::Included(&high)), direction, &mut |id, record| {
            let id = id.try_into().map_or(MIN, StreamId::from_bytes);
            ended = walk(StreamNode::trusted(id, record), (from, to), reverse, visit);
            // In backward order, all further nodes have lower ids than wanted.
            let goes_on = matches!(ended, Ok(ControlFlow::Continue(()))) && !(reverse && id <= from);
            if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        ended
    }

    /// Looks up an entry by id. Successive entries of the same node read its record only once.
    pub(crate) fn entry<R>(
        &self,
        id: StreamId,
        look: impl FnOnce(&StreamEntry<'_>) -> Result<R, Stop>,
    ) -> Result<Option<R>, Stop> {
        let Some(last) = &self.last else { return Ok(None) };
        if last.tail_holds(id) {
            return look_in(last.tail.as_node(), id, look);
        }
        let mut found = self.found.borrow_mut();
        if !found.as_ref().is_some_and(|(first, last, _)| *first <= id && id <= *last) {
            let bounds = (Bound::Included(self.first_node), Bound::Included(id));
            let node = if id < self.first_node { None } else { self.nearest(bounds, Direction::Backward)? };
            let last_id = |first, record: &Bytes| StreamNode::trusted(first, record).last_id().unwrap_or(first);
            *found = node.map(|(first, record)| (first, last_id(first, &record), record));
        }
        match &*found {
            Some((first, _, record)) => look_in(StreamNode::trusted(*first, record), id, look),
            None => Ok(None),
        }
    }

    /// Whether an entry exists.
    pub(super) fn has(&self, id: StreamId) -> Result<bool, Stop> {
        Ok(self.entry(id, |_| Ok(()))?.is_some())
    }

    /// The id of the first or last entry.
    pub(crate) fn edge(&self, reverse: bool) -> Result<Option<StreamId>, Stop> {
        let mut found = None;
        self.each(MIN, MAX, reverse, &mut |entry| {
            found = Some(entry.id);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Deletes the entry with an id, if it exists.
    pub(crate) fn delete(&mut self, id: StreamId) -> Result<bool, Stop> {
        let Some(node) = self.node_of(id)? else { return Ok(false) };
        let (deleted, left) = self.delete_in(node, id, &mut |found| match found {
            found if found > id => ControlFlow::Break(()),
            found => ControlFlow::Continue(found == id),
        })?;
        if deleted == 0 {
            return Ok(false);
        }
        if left == 0 {
            self.drop_node(node)?;
        }
        self.totals.deleted_id = self.totals.deleted_id.max(id);
        Ok(true)
    }

    /// Deletes entries of a node, from an id on. Returns the number deleted and the number left.
    pub(super) fn delete_in(
        &mut self,
        node: StreamId,
        from: StreamId,
        wanted: &mut Wanted<'_>,
    ) -> Result<(u64, u64), Stop> {
        *self.found.get_mut() = None;
        let last = self.last.as_ref().filter(|last| last.first_id() == node);
        let is_last = last.is_some();
        let (mut deleted, mut left) = (0, 0);
        if last.is_none_or(|last| last.has_record() && !last.tail_holds(from)) {
            let record = self.node(node)?;
            let mut changed = StreamNodeBuf::from(StreamNode::trusted(node, &record));
            deleted = changed.delete(&mut *wanted);
            left = changed.as_node().counts().0;
            if deleted > 0 {
                if let Some(last) = self.last.as_mut().filter(|_| is_last) {
                    last.stored = sizes(changed.as_node());
                }
                if let Some(records) = &mut self.records {
                    records.put(Table::Nodes, &node.to_bytes(), changed.into_bytes().into());
                }
            }
        }
        if let Some(last) = self.last.as_mut().filter(|_| is_last) {
            deleted += last.tail.delete(wanted);
            left = last.live();
        }
        self.totals.entries -= deleted;
        Ok((deleted, left))
    }

    /// Removes a node with all its entries.
    pub(super) fn drop_node(&mut self, node: StreamId) -> Result<(), Stop> {
        *self.found.get_mut() = None;
        let last = self.last.as_ref().filter(|last| last.first_id() == node);
        let is_last = last.is_some();
        if last.is_none_or(Last::has_record)
            && let Some(records) = &mut self.records
        {
            records.remove(Table::Nodes, &node.to_bytes());
        }
        self.nodes -= 1;
        if self.nodes == 0 {
            (self.last, self.first_node) = (None, MIN);
        } else if is_last {
            // All other nodes have records.
            let before =
                self.nearest((Bound::Included(self.first_node), Bound::Excluded(node)), Direction::Backward)?;
            let Some((first_id, record)) = before else { return Err(Record::corrupt(self.slot.data_key())) };
            self.last = Some(Last::of(StreamNode::trusted(first_id, &record)));
        } else if node == self.first_node {
            let next = self.nearest((Bound::Excluded(node), Bound::Unbounded), Direction::Forward)?;
            let last = self.last.as_ref().map_or(MIN, Last::first_id);
            self.first_node = next.map_or(last, |(first_id, _)| first_id);
        }
        Ok(())
    }

    pub(super) fn first_node(&self) -> Option<StreamId> {
        (self.nodes > 0).then_some(self.first_node)
    }

    /// The first node with a higher id.
    pub(super) fn node_after(&self, node: StreamId) -> Result<Option<StreamId>, Stop> {
        let Some(last) = self.last.as_ref().map(Last::first_id).filter(|last| node < *last) else { return Ok(None) };
        if node < self.first_node {
            return Ok(Some(self.first_node));
        }
        let next = self.nearest((Bound::Excluded(node), Bound::Included(last)), Direction::Forward)?;
        Ok(Some(next.map_or(last, |(first_id, _)| first_id)))
    }

    /// Calls `look` with the parts of a node: its record, its tail, or both.
    pub(super) fn with_node<R>(&self, node: StreamId, look: impl FnOnce(&[StreamNode<'_>]) -> R) -> Result<R, Stop> {
        Ok(match self.last.as_ref().filter(|last| last.first_id() == node) {
            Some(last) if !last.has_record() => look(&[last.tail.as_node()]),
            Some(last) => look(&[StreamNode::trusted(node, &self.node(node)?), last.tail.as_node()]),
            None => look(&[StreamNode::trusted(node, &self.node(node)?)]),
        })
    }

    /// Removes leading nodes in one scan, with at most `entries_max` entries and none from `end` on. It may leave one or two such nodes:
    /// a node's entries are known to end before `end` only by the next record's key.
    pub(super) fn drop_first_nodes(&mut self, end: StreamId, entries_max: u64) -> Result<(), Stop> {
        let is_worth_it = self.nodes > 2 && self.first_node < end && entries_max > 0;
        let Some(records) = self.records.as_mut().filter(|_| is_worth_it) else { return Ok(()) };
        let (low, high) = (self.first_node.to_bytes(), end.to_bytes());
        // Each node with the number of entries before it.
        let (mut seen, mut entries) = (Vec::new(), 0);
        records.scan(
            Table::Nodes,
            (Bound::Included(&low), Bound::Included(&high)),
            Direction::Forward,
            &mut |id, record| {
                let id = id.try_into().map_or(MIN, StreamId::from_bytes);
                seen.push((id, entries));
                entries += StreamNode::trusted(id, record).counts().0;
                if entries < entries_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        )?;
        let Some((first_node, removed)) = seen.pop() else { return Ok(()) };
        if self.has_new_forms && records.is_bulk(seen.len() as u64) {
            records.declare_dead(Table::Nodes, &low..&first_node.to_bytes(), 0);
        } else {
            seen.iter().for_each(|(id, _)| records.remove(Table::Nodes, &id.to_bytes()));
        }
        *self.found.get_mut() = None;
        (self.first_node, self.nodes) = (first_node, self.nodes - seen.len() as u64);
        self.totals.entries -= removed;
        Ok(())
    }

    /// Drops the marks of trimmed entries after an id, behind which no entry exists. New entries would not be in order with them.
    pub(super) fn purge_after(&mut self, evaluation: &mut Evaluation<'a>, id: StreamId) -> Result<(), Stop> {
        while let Some(node) = self.last.as_ref().map(Last::first_id) {
            let purged = self.with_node(node, |parts| {
                parts.iter().any(|part| part.last_id() > Some(id)).then(|| without_deleted(parts))
            })?;
            let Some(purged) = purged else { break };
            self.drop_node(node)?;
            if purged.as_node().counts().0 > 0 {
                return self.add_node(evaluation, purged.as_node());
            }
        }
        Ok(())
    }
}

/// A node from its parts, without the marks of deleted entries.
fn without_deleted(parts: &[StreamNode<'_>]) -> StreamNodeBuf {
    let mut node = StreamNodeBuf::behind(parts[0]);
    for entry in parts.iter().flat_map(|part| part.entries()) {
        let fields: Vec<_> = entry.fields.map(|(name, value)| (name.text(), value.text())).collect();
        node.push(entry.id, fields.iter().map(|(name, value)| (&name[..], &value[..])));
    }
    node
}

/// Visits the entries of a node between two ids. Returns whether to continue after the node.
fn walk(
    node: StreamNode<'_>,
    (from, to): (StreamId, StreamId),
    reverse: bool,
    visit: &mut Visit<'_>,
) -> Result<ControlFlow<()>, Stop> {
    let entries = node.entries().skip_while(|entry| entry.id < from);
    if reverse {
        let entries: Vec<_> = entries.take_while(|entry| entry.id <= to).collect();
        for entry in entries.iter().rev() {
            if visit(entry)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        return Ok(ControlFlow::Continue(()));
    }
    for entry in entries {
        if entry.id > to || visit(&entry)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

fn look_in<R>(
    node: StreamNode<'_>,
    id: StreamId,
    look: impl FnOnce(&StreamEntry<'_>) -> Result<R, Stop>,
) -> Result<Option<R>, Stop> {
    let entry = node.entries().find(|entry| entry.id >= id).filter(|entry| entry.id == id);
    entry.map(|entry| look(&entry)).transpose()
}
