//! Streams in the format of DUMP and RESTORE, part by part.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_rdb::{Entry, StreamExtras, StreamId, StreamNode, StreamPart};

use super::Stream;
use super::groups::{Consumer, Group};
use super::ids::{MAX, MIN};
use super::producers::Producers;
use super::totals::Totals;
use crate::eval::evaluation::{Evaluation, ReplyRoom, Slot};
use crate::eval::stop::Stop;
use crate::types::collection::dead_spans::DEAD_SPANS_LEVEL;

/// XTRIM MINID can leave a node with only deleted entries. Redis 8.8 refuses a payload or a file that has one.
fn has_entries(node: StreamNode<'_>) -> bool {
    node.counts().0 > 0
}

impl Stream<'_> {
    /// The number of nodes in its payload.
    pub(crate) fn dumped_nodes(&self) -> Result<u64, Stop> {
        let mut count = 0;
        self.each_node(&mut |node| {
            count += u64::from(has_entries(node));
            Ok(())
        })?;
        Ok(count)
    }

    /// Visits the parts of a stream in the order of the payload.
    pub(crate) fn each_part(&self, visit: &mut dyn FnMut(StreamPart<'_>) -> Result<(), Stop>) -> Result<(), Stop> {
        self.each_node(&mut |node| if has_entries(node) { visit(StreamPart::Node(node)) } else { Ok(()) })?;
        let Totals { entries, added, last_id, first_id, deleted_id } = self.totals;
        let groups = self.all_groups()?;
        visit(StreamPart::Totals { entries, last_id, first_id, deleted_id, added, groups: groups.len() as u64 })?;
        groups.iter().try_for_each(|group| self.each_part_of(group, visit))
    }

    /// What only the payloads of Redis 8.8 can hold, if the stream has any of it.
    pub(crate) fn extras(
        &self,
        evaluation: &Evaluation<'_>,
        room: &mut ReplyRoom<'_>,
    ) -> Result<Option<StreamExtras>, Stop> {
        let Some(records) = &self.records else { return Ok(None) };
        let mut extras = self.producers(evaluation)?.dump(records, &mut |len| room.take(len))?;
        for (at, group) in self.all_groups()?.iter().enumerate() {
            extras.released.extend(group.all_released(records)?.into_iter().map(|id| (at, id)));
        }
        Ok((!extras.released.is_empty() || !Producers::are_unused(&extras)).then_some(extras))
    }

    fn each_part_of(
        &self,
        group: &Group,
        visit: &mut dyn FnMut(StreamPart<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let (records, name) = (self.records()?, Entry::from(&group.name[..]));
        visit(StreamPart::Group { name, last_id: group.last_id, read: group.read, pending: group.pending })?;
        group.each_pending(records, (MIN, MAX), &mut |id, pending| {
            let (delivered_ms, deliveries) = (pending.delivered_ms, pending.deliveries);
            visit(StreamPart::Pending { id, delivered_ms, deliveries })?;
            Ok(ControlFlow::Continue(()))
        })?;
        let consumers = group.all_consumers(records)?;
        visit(StreamPart::Consumers(consumers.len() as u64))?;
        for consumer in consumers {
            let Consumer { ref name, seen_ms, active_ms, pending, .. } = consumer;
            visit(StreamPart::Consumer { name: name[..].into(), seen_ms, active_ms, pending })?;
            let held = group.held_by(records, &consumer, MIN, usize::MAX)?;
            held.into_iter().try_for_each(|id| visit(StreamPart::Owned(id)))?;
        }
        Ok(())
    }
}

/// Pending entries, with the time and the number of their deliveries.
type Deliveries = BTreeMap<StreamId, (i64, u64)>;

/// A stream being restored from its parts.
pub(crate) struct Restoring<'a> {
    stream: Stream<'a>,
    /// The current group, its pending entries without a consumer so far, and the current consumer.
    group: Option<Group>,
    pending: Deliveries,
    consumer: Option<Consumer>,
    /// The earlier groups, with their entries that no consumer has.
    ended: Vec<(Group, Deliveries)>,
}

impl<'a> Restoring<'a> {
    /// Begins a stream that replaces the value in a slot.
    pub(crate) fn new(slot: Slot, expires_at_ms: Option<u64>) -> Restoring<'a> {
        let stream = Stream { expires_at_ms, ..Stream::new(slot) };
        Restoring { stream, group: None, pending: BTreeMap::new(), consumer: None, ended: Vec::new() }
    }

    /// Adds the next part. False if it does not fit the previous ones.
    pub(crate) fn take(&mut self, evaluation: &mut Evaluation<'a>, part: StreamPart<'_>) -> Result<bool, Stop> {
        evaluation.context.meter.count_own_record(0)?;
        match part {
            StreamPart::Node(node) if !has_entries(node) => {}
            StreamPart::Node(node) => self.stream.add_node(evaluation, node)?,
            StreamPart::Totals { entries, last_id, first_id, deleted_id, added, .. } => {
                self.stream.totals = Totals { entries, added, last_id, first_id, deleted_id };
                self.stream.purge_after(evaluation, last_id)?;
            }
            StreamPart::Group { name, last_id, read, .. } => {
                self.end_group()?;
                let name = Bytes::copy_from_slice(&name.text());
                if self.stream.group(&name)?.is_some() {
                    return Ok(false);
                }
                self.stream.records_mut(evaluation);
                let group = self.group.insert(Group::new(&name, evaluation.next_version(), last_id, read));
                if evaluation.context.state.level.has(DEAD_SPANS_LEVEL) {
                    group.begin_sequence_if_idle();
                }
            }
            StreamPart::Pending { id, delivered_ms, deliveries } => {
                self.pending.insert(id, (delivered_ms, deliveries));
            }
            StreamPart::Consumers(_) => {}
            StreamPart::Consumer { name, seen_ms, active_ms, .. } => {
                self.end_consumer();
                let (Some(group), name) = (&mut self.group, Bytes::copy_from_slice(&name.text())) else {
                    return Ok(false);
                };
                let records = self.stream.of_groups();
                if group.consumer(records, &name)?.is_some() {
                    return Ok(false);
                }
                let mut consumer = group.add_consumer(records, &name, evaluation.next_version(), seen_ms);
                consumer.active_ms = active_ms;
                self.consumer = Some(consumer);
            }
            StreamPart::Owned(id) => {
                let (Some(group), Some(consumer), Some(delivered)) =
                    (&mut self.group, &mut self.consumer, self.pending.remove(&id))
                else {
                    return Ok(false);
                };
                group.restore(self.stream.of_groups(), consumer, id, delivered)?;
            }
        }
        Ok(true)
    }

    fn end_consumer(&mut self) {
        if let (Some(group), Some(consumer)) = (&self.group, self.consumer.take()) {
            group.put_consumer(self.stream.of_groups(), &consumer);
        }
    }

    fn end_group(&mut self) -> Result<(), Stop> {
        self.end_consumer();
        let Some(group) = self.group.take() else { return Ok(()) };
        self.ended.push((group.clone(), std::mem::take(&mut self.pending)));
        group.put(self.stream.of_groups())
    }

    /// Stores the stream. False if the extras do not fit it.
    ///
    /// Without extras, released entries go to the consumer with the empty name.
    pub(crate) fn end(mut self, evaluation: &mut Evaluation<'a>, extras: Option<StreamExtras>) -> Result<bool, Stop> {
        self.end_group()?;
        match extras {
            Some(extras) if !self.take_extras(evaluation, &extras)? => return Ok(false),
            Some(_) => {}
            None => self.stream.take_window_of_cluster(evaluation)?,
        }
        for (mut group, pending) in self.ended {
            if !pending.is_empty() {
                let mut consumer = self.stream.consumer(evaluation, &mut group, &Bytes::new())?;
                for (id, delivered) in pending {
                    group.restore(self.stream.of_groups(), &mut consumer, id, delivered)?;
                }
                group.put_consumer(self.stream.of_groups(), &consumer);
            }
            group.put(self.stream.of_groups())?;
        }
        self.stream.store(evaluation).map(|()| true)
    }

    fn take_extras(&mut self, evaluation: &mut Evaluation<'a>, extras: &StreamExtras) -> Result<bool, Stop> {
        for (at, id) in &extras.released {
            let Some((group, pending)) = self.ended.get_mut(*at) else { return Ok(false) };
            let Some((_, deliveries)) = pending.remove(id) else { return Ok(false) };
            group.release(self.stream.of_groups(), *id, None, deliveries)?;
        }
        // A short payload may decompress to long names.
        let messages = extras.producers.iter().flat_map(|producer| &producer.messages);
        evaluation.spend(messages.map(|(message, _)| message.len()).sum())?;
        Ok(Producers::are_unused(extras) || Producers::restore(self.stream.records_mut(evaluation), extras)?)
    }
}
