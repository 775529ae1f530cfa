//! [`Uploads`]: the [large requests](dstore_wire::upload) that gateways on other nodes send here, and the bound on their memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_rpc::{Identity, Incarnation};
use dstore_wire::upload::{Joiner, Part, Size, Uploaded};
use dstore_wire::{Batch, NodeLimits};

/// So many uploads receive parts at a time. Each has one part in flight, and the messages of consensus wait behind those.
const RECEIVING_MAX: usize = 4;

/// No gateway admits a request that takes more memory, whatever its `request_bytes_max`.
const UPLOAD_BYTES_MAX: u64 = 4 << 30;

/// A refused upload keeps its place at the head of the line for so long. Its gateway asks again much sooner.
const PLACE_KEPT: Duration = Duration::from_millis(500);

/// A start of a gateway, and its number for an upload.
type UploadId = (NodeId, Incarnation, u64);

/// See the [module](self).
pub(crate) struct Uploads {
    /// The uploads together take at most this much memory, unless there is only one.
    bytes_max: u64,
    timeout: Duration,
    open: BTreeMap<UploadId, Upload>,
    /// The batches that were made from uploads, with their memory. They count until they are dropped.
    running: Vec<(Weak<Batch>, u64)>,
    /// The first upload that was refused, and when it last asked. No other begins before it, or small ones could starve it.
    next: Option<(UploadId, Time)>,
}

struct Upload {
    joiner: Joiner,
    bytes: u64,
    heard_at: Time,
}

impl Uploads {
    pub(crate) fn new(limits: &NodeLimits) -> Uploads {
        let (bytes_max, timeout) = (limits.multi_bytes_max as u64, limits.request_timeout);
        Uploads { bytes_max, timeout, open: BTreeMap::new(), running: Vec::new(), next: None }
    }

    pub(crate) fn handle_part(&mut self, now: Time, from: Identity, part: Part) -> Uploaded {
        let id = (from.node, from.incarnation, part.upload);
        let upload = match (self.open.remove(&id), part.size) {
            (_, Some(size)) if size.memory_bytes() > UPLOAD_BYTES_MAX => None,
            (_, Some(size)) if !self.admit(now, id, size.memory_bytes()) => {
                return Uploaded { is_accepted: false, must_wait: true };
            }
            (_, Some(size)) => {
                Joiner::new(size).map(|joiner| Upload { joiner, bytes: size.memory_bytes(), heard_at: now })
            }
            (Some(mut upload), None) => upload.joiner.add(part).map(|()| Upload { heard_at: now, ..upload }),
            (None, None) => None,
        };
        let is_accepted = upload.is_some();
        self.open.extend(upload.map(|upload| (id, upload)));
        Uploaded { is_accepted, must_wait: false }
    }

    /// Whether an upload that takes so much memory may begin now.
    fn admit(&mut self, now: Time, id: UploadId, bytes: u64) -> bool {
        self.expire(now);
        if self.next.is_some_and(|(next, asked_at)| next != id && now.since(asked_at) < PLACE_KEPT) {
            return false;
        }
        let running = self.running.iter().map(|(_, bytes)| *bytes);
        let used: u64 = self.open.values().map(|upload| upload.bytes).chain(running).sum();
        let receiving = self.open.values().filter(|upload| !upload.joiner.is_complete()).count();
        let has_room = used == 0 || (used + bytes <= self.bytes_max && receiving < RECEIVING_MAX);
        self.next = (!has_room).then_some((id, now));
        has_room
    }

    /// Keeps an upload whose batch must be sent again later.
    pub(crate) fn renew(&mut self, now: Time, from: Identity, upload: u64) {
        self.open.entry((from.node, from.incarnation, upload)).and_modify(|upload| upload.heard_at = now);
    }

    /// Takes the strings of an upload, if all are here.
    pub(crate) fn take(&mut self, from: Identity, upload: u64) -> Option<Vec<Bytes>> {
        self.open.remove(&(from.node, from.incarnation, upload))?.joiner.finish()
    }

    /// Counts the memory of a batch that was made from an upload. A blocking command may stay for ever, and must not keep others out.
    pub(crate) fn count(&mut self, batch: &Arc<Batch>) {
        if batch.waiting_command().is_none() {
            self.running.push((Arc::downgrade(batch), Size::of(batch).memory_bytes()));
        }
    }

    /// Drops the uploads of gateways that have fallen silent.
    pub(crate) fn expire(&mut self, now: Time) {
        self.open.retain(|_, upload| now.since(upload.heard_at) < self.timeout);
        self.running.retain(|(batch, _)| batch.strong_count() > 0);
    }
}
