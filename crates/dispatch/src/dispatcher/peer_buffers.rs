//! [`Links`]: coalesces one loop turn's transaction messages into one envelope for each peer.

use std::collections::{BTreeMap, VecDeque};

use dstore_raft::NodeId;
use dstore_transaction::messages::Envelope;
use dstore_wire::messages::TRANSACT;
use prost::Message as _;

use super::Output;

/// An envelope is sent before it grows beyond this size. A single step may be larger.
const ENVELOPE_BYTES_MAX: usize = 64 << 10;

/// The envelopes that are not sent yet.
#[derive(Default)]
pub(super) struct Links {
    /// The open envelope for each peer, and its bytes.
    envelopes: BTreeMap<NodeId, (Envelope, usize)>,
}

impl Links {
    /// The envelope for a peer. If `bytes` more would not fit, all envelopes are sent first.
    pub(super) fn envelope(
        &mut self,
        to: NodeId,
        bytes: usize,
        out: &mut VecDeque<impl From<Output>>,
    ) -> &mut Envelope {
        if self.envelopes.get(&to).is_some_and(|(_, used)| used + bytes > ENVELOPE_BYTES_MAX) {
            self.send(out);
        }
        let (envelope, used) = self.envelopes.entry(to).or_default();
        *used += bytes;
        envelope
    }

    /// Sends all envelopes.
    pub(super) fn send(&mut self, out: &mut VecDeque<impl From<Output>>) {
        while let Some((to, (envelope, _))) = self.envelopes.pop_first() {
            out.push_back(Output::Send { to, method: TRANSACT, body: envelope.encode_to_vec().into() }.into());
        }
    }
}
