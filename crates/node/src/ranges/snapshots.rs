//! Freezes replicas for outgoing snapshots, and passes incoming ones to their replicas. `cluster/snapshots.rs` has the queue and the invariants.

use bytes::Bytes;
use dstore_raft::{Body, Message, NodeId, SnapshotMeta, Time};
use dstore_range::{
    LocalDescriptor, NodeError, RangeCommand, SYSTEM_RANGE, is_receipt_span, spans_of, to_raft_entry_id,
};
use dstore_rpc::{Code, Execution, Status};
use dstore_storage::layout::tag;
use dstore_storage::snapshot::{Export, Install, Spans};
use dstore_storage::{Direction, Engine, EngineError, RangeId, Reader};
use dstore_wire::messages::SnapshotOpening;
use dstore_wire::{Now, RaftBody, planted};
use prost::Message as _;

use super::Ranges;
use crate::cluster::health::Space;
use crate::cluster::store::Store;
use crate::metadata;

/// Freezes a range for a follower, if that still needs a snapshot.
pub(super) fn produce(
    now: Now,
    range: RangeId,
    to: NodeId,
    id: u64,
    ranges: &mut Ranges<impl Engine>,
) -> Result<Option<(Export, SnapshotOpening)>, NodeError> {
    // Applied entries are committed, so a leader that does not serve yet may send them too. A follower ignores a
    // snapshot from a node that no longer leads.
    // While the follower has waited, the range may have moved away, and may be coming back as an empty replica.
    let Some(leader) = ranges.get(range).filter(|replica| replica.is_leader()) else { return Ok(None) };
    let shape = leader.descriptor().cloned();

    let spans = spans_of(range, shape.as_ref());
    let has_sections = has_sections(&spans, ranges.engine())? && !planted!(ranges, SectionsStayBehind);
    let has_receipts = !planted!(ranges, ReceiptsStayBehind);
    let export = Export::begin(ranges.engine(), id, sent_spans(&spans, has_sections, has_receipts));
    let applied = metadata::applied(export.reader(), range)?;
    let configuration = metadata::members(export.reader(), range)?.ok_or(NodeError::Members { range })?;
    if range != SYSTEM_RANGE && !configuration.is_member(to) {
        ranges.send(now, range, RangeCommand::SnapshotFailed(to));
        return Ok(None);
    }
    // The size ignores compression. A move can go elsewhere, but a voter must get its chance to catch up.
    let is_move = shape.is_some() && !configuration.is_voter(to);
    let room_bytes = if is_move { leader.status().data_bytes().unwrap_or(0) + leader.search_index_bytes() } else { 0 };
    let meta = SnapshotMeta { last: to_raft_entry_id(applied.position), configuration };
    if ranges.get_mut(range).is_some_and(|replica| replica.handle_snapshot_produced(to, meta)) {
        tracing::info!("range {range}: sending node {:016x} a snapshot at entry {}", to.0, applied.position);
        let span = shape.as_ref().map(LocalDescriptor::encode);
        let opening = SnapshotOpening { raft: Bytes::new(), id, span, room_bytes, has_sections, has_receipts };
        return Ok(Some((export, opening)));
    }
    Ok(None)
}

/// The opening of a snapshot that a peer sends.
pub(crate) struct IncomingSnapshot {
    id: u64,
    range: RangeId,
    shape: Option<LocalDescriptor>,
    has_sections: bool,
    has_receipts: bool,
    meta: SnapshotMeta,
    message: Message,
}

impl IncomingSnapshot {
    pub(crate) fn decode(from: NodeId, to: NodeId, body: &Bytes) -> Option<IncomingSnapshot> {
        let SnapshotOpening { raft, id, span, has_sections, has_receipts, .. } =
            SnapshotOpening::decode(body.clone()).ok()?;
        let shape = match span {
            Some(stored) => Some(LocalDescriptor::decode(&stored)?),
            None => None,
        };
        let raft = RaftBody::decode(raft).ok()?;
        let (range, message) = (RangeId(raft.range), raft.message(from, to)?);
        let Body::Snapshot(meta) = &message.body else { return None };
        Some(IncomingSnapshot {
            id,
            range,
            shape,
            has_sections,
            has_receipts,
            meta: SnapshotMeta::clone(meta),
            message,
        })
    }

    /// Prepares to store the chunks, or refuses them.
    pub(crate) fn accept(self, space: Space, ranges: &mut Ranges<impl Engine>) -> Result<(RangeId, Install), Status> {
        let refuse = |code, message: String| Status::new(code, Execution::NotExecuted, message);
        let (range, spans) = (self.range, spans_of(self.range, self.shape.as_ref()));
        if let Some(why) = ranges.objection_to_snapshot(range, self.shape.as_ref()) {
            return Err(refuse(Code::Overloaded, why));
        }
        let Some(replica) = ranges.get_mut(range) else {
            return Err(refuse(Code::InvalidRequest, format!("there is no range {range} here")));
        };

        if replica.is_receiving_snapshot() {
            mark!(SnapshotRefusedBusy);
            return Err(refuse(Code::Overloaded, format!("range {range} is being replaced by a snapshot already")));
        }
        // With low space, a second copy of the data may still fit. The engine ends a snapshot that does not.
        if space == Space::Critical {
            mark!(SnapshotRefusedFull);
            return Err(refuse(Code::Overloaded, "the disk of this node is nearly full".to_owned()));
        }
        let sent = sent_spans(&spans, self.has_sections, self.has_receipts);
        let install = replica.begin_receiving_snapshot(self.id, sent, &spans);
        Ok((range, install.map_err(|error| refuse(Code::Overloaded, error.to_string()))?))
    }

    pub(crate) fn fits(&self, ranges: &Ranges<impl Engine>) -> bool {
        ranges.objection_to_snapshot(self.range, self.shape.as_ref()).is_none()
    }

    /// Gives the complete snapshot to its range, unless the replicas have changed meanwhile so that it no longer fits.
    pub(crate) fn deliver(self, now: Time, install: Install, ranges: &mut Ranges<impl Engine>) {
        if self.fits(ranges)
            && let Some(replica) = ranges.get_mut(self.range).filter(|replica| !replica.is_receiving_snapshot())
        {
            replica.handle_snapshot(now, (&self.meta, self.shape.as_ref()), self.message, install);
            ranges.expect_install(self.range, self.shape);
        }
    }
}

/// Whether a range has records of indexes. The first of their spans has the manifests, and no other record outlives its manifest.
fn has_sections(spans: &Spans, data: &dyn Reader) -> Result<bool, EngineError> {
    let Some(manifests) = spans.iter().find(|span| span.start.starts_with(&[tag::INDEX])) else { return Ok(false) };
    Ok(data.scan(&manifests.start..&manifests.end, Direction::Forward)?.entry().is_some())
}

/// The spans that the chunks name. The snapshot's opening says whether those of indexes and of receipts are among them.
fn sent_spans(spans: &Spans, has_sections: bool, has_receipts: bool) -> Spans {
    let sent = spans.iter().filter(|span| has_sections || !span.start.starts_with(&[tag::INDEX]));
    let sent = sent.filter(|span| has_receipts || !is_receipt_span(span));
    Spans::new(sent.cloned().collect()).expect("the range's own records are left")
}
