//! Counts the memory of clients, and disconnects some when all together have too much: see [`Budget`](crate::budget::Budget).

use dstore_net::{ConnectionId, Net};

use super::Driver;
use super::clients::RedisConnection;
use crate::budget::{STUCK_AFTER, Share};
use crate::platform::Platform;

impl<P: Platform> Driver<P> {
    /// Counts the memory of clients if it may exceed the budget. Called at the end of a turn with the number of its requests.
    pub(crate) fn bound_clients(&mut self, net: &mut Net<Self>, requests: usize) {
        if !self.budget.is_due(net.now(), net.gathered_bytes(), requests) {
            return;
        }
        let shares: Vec<Share> = self.connections.iter().flatten().filter_map(|id| self.share_of(net, *id)).collect();
        let mut used = shares.iter().map(|share| share.bytes).sum();
        for share in self.budget.surplus(net.now(), shares, used) {
            let peer = net.peer(share.id).map(ToString::to_string).unwrap_or_default();
            if let Some(line) = self.budget.close(net.now(), &share, &peer, used) {
                tracing::warn!("{line}");
            }
            net.abort(share.id);
            used -= share.bytes;
        }
        if let Some(cache_bytes) = self.budget.counted(net.gathered_bytes(), used) {
            self.node.set_cache_bytes(cache_bytes);
        }
    }

    fn share_of(&self, net: &mut Net<Self>, id: ConnectionId) -> Option<Share> {
        let (buffered, unread_bytes) = (net.buffered_bytes(id), net.output_len(id));
        let (held, session) = net.protocol_mut::<RedisConnection>(id)?.holds();
        let session = session?;
        let bytes = buffered + held + self.node.client_bytes(session);
        let is_stuck = net.output_refused_for(id) >= STUCK_AFTER;
        Some(Share { id, goes_last: self.node.goes_last(session), is_stuck, bytes, unread_bytes })
    }
}
