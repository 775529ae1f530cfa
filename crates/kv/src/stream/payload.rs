//! Streams in the format of DUMP and RESTORE, part by part.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_rdb::{Entry, StreamId, StreamPart};

use super::Stream;
use super::groups::{Consumer, Group};
use super::ids::{MAX, MIN};
use super::totals::Totals;
use crate::evaluation::{Evaluation, Slot};
use crate::stop::Stop;

impl Stream<'_> {
    /// Visits the parts of a stream in the order of the payload.
    pub(crate) fn each_part(&self, visit: &mut dyn FnMut(StreamPart<'_>) -> Result<(), Stop>) -> Result<(), Stop> {
        self.each_node(&mut |node| visit(StreamPart::Node(node)))?;
        let Totals { entries, added, last_id, first_id, deleted_id } = self.totals;
        let groups = self.all_groups()?;
        visit(StreamPart::Totals { entries, last_id, first_id, deleted_id, added, groups: groups.len() as u64 })?;
        groups.iter().try_for_each(|group| self.each_part_of(group, visit))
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

/// A stream being restored from its parts.
pub(crate) struct Restoring<'a> {
    stream: Stream<'a>,
    /// The current group, its pending entries without a consumer so far, and the current consumer.
    group: Option<Group>,
    pending: BTreeMap<StreamId, (i64, u64)>,
    consumer: Option<Consumer>,
}

impl<'a> Restoring<'a> {
    /// Begins a stream that replaces the value in a slot.
    pub(crate) fn new(slot: Slot, expires_at_ms: Option<u64>) -> Restoring<'a> {
        let stream = Stream { expires_at_ms, ..Stream::new(slot) };
        Restoring { stream, group: None, pending: BTreeMap::new(), consumer: None }
    }

    /// Adds the next part. False if it does not fit the previous ones.
    pub(crate) fn take(&mut self, evaluation: &mut Evaluation<'a>, part: StreamPart<'_>) -> Result<bool, Stop> {
        match part {
            StreamPart::Node(node) => self.stream.add_node(evaluation, node)?,
            StreamPart::Totals { entries, last_id, first_id, deleted_id, added, .. } => {
                self.stream.totals = Totals { entries, added, last_id, first_id, deleted_id };
            }
            StreamPart::Group { name, last_id, read, .. } => {
                self.end_group(evaluation)?;
                let name = Bytes::copy_from_slice(&name.text());
                if self.stream.group(&name)?.is_some() {
                    return Ok(false);
                }
                self.stream.records_mut(evaluation);
                self.group = Some(Group::new(&name, evaluation.next_version(), last_id, read));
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
                group.deliver(self.stream.of_groups(), consumer, id, None, delivered)?;
            }
        }
        Ok(true)
    }

    fn end_consumer(&mut self) {
        if let (Some(group), Some(consumer)) = (&self.group, self.consumer.take()) {
            group.put_consumer(self.stream.of_groups(), &consumer);
        }
    }

    /// Ends a group. Pending entries without a consumer (XNACK) go to the consumer with the empty name, as XPENDING shows them in Redis.
    fn end_group(&mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        self.end_consumer();
        let Some(mut group) = self.group.take() else { return Ok(()) };
        if !self.pending.is_empty() {
            let mut consumer = self.stream.consumer(evaluation, &mut group, &Bytes::new())?;
            for (id, delivered) in std::mem::take(&mut self.pending) {
                group.deliver(self.stream.of_groups(), &mut consumer, id, None, delivered)?;
            }
            group.put_consumer(self.stream.of_groups(), &consumer);
        }
        group.put(self.stream.of_groups())
    }

    /// Stores the stream.
    pub(crate) fn end(mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        self.end_group(evaluation)?;
        self.stream.store(evaluation)
    }
}
