//! Tells the driver when to stop reading requests.

use dstore_storage::Engine;
use dstore_wire::ReplyBudget;

use super::Node;

impl<E: Engine> Node<E> {
    /// Whether the driver, which has read so many requests in this turn, should end the turn.
    pub fn is_turn_full(&self, requests: usize) -> bool {
        self.governor.ranges.is_turn_full(requests, self.gateway.ready_len())
    }

    /// Whether so many bytes are in flight that no further requests should be read for now.
    pub fn is_congested(&self) -> bool {
        let load = self.governor.ranges.load();
        let most = load.inflight_bytes.max(load.led_unwritten_bytes).max(self.gateway.waiting_bytes());
        most > self.inflight_bytes_max
    }

    /// The memory of replies.
    pub fn replies(&self) -> &ReplyBudget {
        &self.governor.ranges.replies
    }

    /// Whether committed entries wait because the engine is busy.
    pub fn is_behind(&self) -> bool {
        self.governor.ranges.is_behind()
    }
}
