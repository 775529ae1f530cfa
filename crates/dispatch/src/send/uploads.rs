//! [`Uploads`] sends the arguments of [large requests](dstore_wire::upload) ahead to their leader, part by part.
//!
//! A sub-batch stays `Held` during its upload, because nothing of it can have run. It is routed again after each part, so it follows a
//! change of leader as any other that is held.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_rpc::Status;
use dstore_wire::upload::{Cutter, Part, Size, UPLOAD, Uploaded};
use dstore_wire::{Batch, SessionLane};

use super::Sender;
use super::output::Outputs;
use super::queue::{Queue, SubBatch, SubBatchLocation};

/// A sub-batch does not time out while it is uploaded, or waits for the leader's memory. That holds for so many uploads, so that a
/// sub-batch that is refused after each one still ends.
const UNTIMED_UPLOADS_MAX: u8 = 3;

/// The RPCs of all uploads of this node.
pub(super) struct Uploads {
    part_bytes: usize,
    last_number: u64,
    /// The RPCs in flight by their tokens, each with its client's queue, its leader and the number of its upload.
    calls: BTreeMap<u64, (SessionLane, NodeId, u64)>,
}

/// The upload of one sub-batch to one node.
#[derive(Debug)]
pub(super) struct Upload {
    number: u64,
    to: NodeId,
    /// The number of the sub-batch's items. If it is cut, it needs another upload.
    items: usize,
    size: Size,
    /// None until the leader has admitted the upload.
    cutter: Option<Cutter>,
    is_calling: bool,
}

/// How far a sub-batch is from being sent.
pub(super) enum Progress {
    /// It fits into one message.
    Unneeded,
    /// An RPC is in flight.
    Uploading,
    /// The leader has all strings, in the upload with this number.
    Complete(u64),
}

impl Uploads {
    pub(super) fn new(part_bytes: usize) -> Uploads {
        Uploads { part_bytes, last_number: 0, calls: BTreeMap::new() }
    }

    /// Begins or continues the upload of `batch` to `leader`, if it needs one.
    #[inline]
    pub(super) fn advance(
        &mut self,
        (id, batch): (SessionLane, &Batch),
        upload: &mut Option<Box<Upload>>,
        (leader, timeout): (NodeId, Duration),
        out: &mut Outputs,
    ) -> Progress {
        if upload.as_ref().is_none_or(|upload| (upload.to, upload.items) != (leader, batch.items.len())) {
            if let Some(old) = upload.take() {
                give_up(old.to, old.number, timeout, out);
            }
            let size = Size::of(batch);
            if size.memory_bytes() > self.part_bytes as u64 {
                mark!(RequestUploaded);
                self.last_number += 1;
                let (number, items) = (self.last_number, batch.items.len());
                *upload = Some(Box::new(Upload { number, to: leader, items, size, cutter: None, is_calling: false }));
            }
        }
        let Some(upload) = upload else { return Progress::Unneeded };
        if upload.is_calling {
            return Progress::Uploading;
        }
        let part = match &mut upload.cutter {
            None => Some(Part { upload: upload.number, size: Some(upload.size), ..Part::default() }),
            Some(cutter) => cutter.next_part(batch, upload.number, self.part_bytes),
        };
        let Some(part) = part else { return Progress::Complete(upload.number) };
        upload.is_calling = true;
        self.calls.insert(out.queue_peer_rpc(leader, UPLOAD.number, &part, timeout), (id, leader, upload.number));
        Progress::Uploading
    }

    #[inline]
    pub(super) fn awaits(&self, token: u64) -> bool {
        self.calls.contains_key(&token)
    }
}

/// Lets a leader free the memory of an upload before its timeout. Nobody awaits the answer.
fn give_up(leader: NodeId, upload: u64, timeout: Duration, out: &mut Outputs) {
    out.queue_peer_rpc(leader, UPLOAD.number, &Part { upload, ..Part::default() }, timeout);
}

impl Sender {
    /// Handles the end of an RPC that [`Uploads::awaits`].
    #[cold]
    pub(super) fn handle_uploaded(&mut self, now: Time, token: u64, result: Result<Bytes, Status>) {
        let Some((id, leader, number)) = self.uploads.calls.remove(&token) else { return };
        let is_current = |sub_batch: &&mut SubBatch| sub_batch.upload.as_ref().is_some_and(|it| it.number == number);
        let Some(sub_batch) = self.queues.get_mut(id).and_then(Queue::sub_batch_mut).filter(is_current) else {
            return give_up(leader, number, self.timeout, &mut self.out);
        };
        if sub_batch.place != SubBatchLocation::Held {
            // This node has become the leader.
            sub_batch.upload = None;
            return give_up(leader, number, self.timeout, &mut self.out);
        }
        let Some(upload) = &mut sub_batch.upload else { return };
        upload.is_calling = false;
        let Uploaded { is_accepted, must_wait } = UPLOAD.decode_reply(result).unwrap_or_default();
        sub_batch.uploads = sub_batch.uploads.saturating_add(u8::from(is_accepted && upload.cutter.is_none()));
        if (is_accepted || must_wait) && sub_batch.uploads <= UNTIMED_UPLOADS_MAX {
            sub_batch.deadline = sub_batch.deadline.max(now + self.timeout);
        }
        if is_accepted {
            upload.cutter.get_or_insert_default();
            self.retries.due.push_back(id);
        } else {
            upload.cutter = None;
            self.retries.hold_for_retry(id, sub_batch);
        }
    }
}
