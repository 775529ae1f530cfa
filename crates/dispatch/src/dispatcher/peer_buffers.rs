//! [`PeerBuffers`]: coalesces the transaction messages of one event loop iteration into one network message (an `Envelope`)
//! for each peer.

use std::collections::{BTreeMap, VecDeque};

use dstore_raft::NodeId;
use dstore_transaction::messages::Envelope;
use dstore_wire::messages::TRANSACT;
use prost::Message as _;

use super::Output;

/// The size limit for the messages that are coalesced for one peer. A single message may be larger.
const ENVELOPE_BYTES_MAX: usize = 64 << 10;

/// The unsent transaction messages, buffered by peer.
#[derive(Default)]
pub(super) struct PeerBuffers {
    /// The buffered messages for each peer, and their size in bytes.
    envelopes: BTreeMap<NodeId, (Envelope, usize)>,
}

impl PeerBuffers {
    /// The message buffer for a peer. If `bytes` more would not fit, all buffers are flushed first.
    pub(super) fn envelope_with_room(
        &mut self,
        to: NodeId,
        bytes: usize,
        out: &mut VecDeque<impl From<Output>>,
    ) -> &mut Envelope {
        if self.envelopes.get(&to).is_some_and(|(_, used)| used + bytes > ENVELOPE_BYTES_MAX) {
            self.flush(out);
        }
        let (envelope, used) = self.envelopes.entry(to).or_default();
        *used += bytes;
        envelope
    }

    /// Sends the buffered messages to all peers.
    pub(super) fn flush(&mut self, out: &mut VecDeque<impl From<Output>>) {
        while let Some((to, (envelope, _))) = self.envelopes.pop_first() {
            out.push_back(Output::Send { to, method: TRANSACT, body: envelope.encode_to_vec().into() }.into());
        }
    }
}
