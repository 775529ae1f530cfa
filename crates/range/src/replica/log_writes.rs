//! [`LogWrites`]: tracks a range's in-flight log writes, and holds back the Raft messages that may be sent only once a write is durable.

use std::collections::VecDeque;

use dstore_raft::{Message, Time};
use dstore_storage::LogOp;

use crate::output::Output;

/// The actions to take once a log write is durable: the number to pass to `Raft::persisted`, if any, and the Raft messages to send.
pub(crate) type AfterDurableActions = (Option<u64>, Vec<Message>);

/// Writes of one range to the log that are not durable yet, oldest first.
///
/// While a snapshot replaces the range's data, writes are held back: see `snapshot.rs`.
#[derive(Debug, Default)]
pub(crate) struct LogWrites {
    last_ticket: u64,
    waiting: VecDeque<Write>,
    /// The total payload bytes of `waiting`.
    bytes: usize,
    /// The writes that are delayed until a snapshot is installed; none while no snapshot is being installed.
    held: Option<Vec<(u64, Vec<LogOp>)>>,
}

/// A log write in progress, with the Raft notification and the messages that must wait until the write is durable.
#[derive(Debug)]
pub(crate) struct Write {
    ticket: u64,
    /// When the write was submitted.
    pub(crate) since: Time,
    bytes: usize,
    /// The number to pass to `Raft::persisted`; `None` if Raft does not wait for the write.
    pub(crate) number: Option<u64>,
    pub(crate) messages: Vec<Message>,
}

impl LogWrites {
    /// Queues a write to the Raft log in `outputs`, and remembers what to do once the write is durable. If submission is paused, the write
    /// is held back until it resumes.
    pub(crate) fn submit(
        &mut self,
        now: Time,
        (number, messages): AfterDurableActions,
        ops: Vec<LogOp>,
        outputs: &mut VecDeque<Output>,
    ) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        let bytes = ops.iter().map(payload_bytes).sum();
        self.bytes += bytes;
        self.waiting.push_back(Write { ticket, since: now, bytes, number, messages });
        match &mut self.held {
            Some(held) => {
                mark!(WritesHeldBack);
                held.push((ticket, ops));
            }
            None => outputs.push_back(Output::Write { ticket, ops }),
        }
    }

    /// Holds back new writes to the Raft log until `resume_submission`, so that a snapshot can be installed first.
    pub(crate) fn pause_submission(&mut self) {
        self.held.get_or_insert_default();
    }

    /// Submits the Raft log writes that were held back during the installation of a snapshot.
    pub(crate) fn resume_submission(&mut self, outputs: &mut VecDeque<Output>) {
        let held = self.held.take().into_iter().flatten();
        outputs.extend(held.map(|(ticket, ops)| Output::Write { ticket, ops }));
    }

    /// Removes the oldest write if it is durable, given that all writes up to sequence number `ticket` are.
    pub(crate) fn pop_durable(&mut self, ticket: u64) -> Option<Write> {
        let write = self.waiting.pop_front_if(|write| write.ticket <= ticket)?;
        self.bytes -= write.bytes;
        Some(write)
    }

    /// When the oldest log write that is not durable yet was submitted. `None` if there is no such write, or if a snapshot's installation
    /// is holding writes back.
    pub(crate) fn oldest_submitted_at(&self) -> Option<Time> {
        self.waiting.front().filter(|_| self.held.is_none()).map(|write| write.since)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The payload size in bytes of the largest log write that is not durable yet.
    pub(crate) fn largest_write_bytes(&self) -> usize {
        self.waiting.iter().map(|write| write.bytes).max().unwrap_or(0)
    }

    /// Total payload that was submitted and is not durable.
    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.bytes
    }
}

fn payload_bytes(op: &LogOp) -> usize {
    match op {
        LogOp::Append { entries, .. } => entries.iter().map(|entry| entry.payload.len()).sum(),
        _ => 0,
    }
}
