//! Tells the driver when to stop reading requests.

use dstore_storage::Engine;
use dstore_wire::ReplyBudget;

use super::Node;

/// A turn for fewer clients costs more than it gains.
const BATCHES_A_TURN_MIN: usize = 4;

impl<E: Engine> Node<E> {
    /// Whether enough clients have work for the next entry. The disk can sync that while the requests of the others are read.
    pub fn has_enough_batches(&self) -> bool {
        self.governor
            .ranges
            .batches_wanted
            .is_some_and(|wanted| self.gateway.ready_len() >= wanted.max(BATCHES_A_TURN_MIN))
    }

    /// Whether the last `calls` calls to other nodes were all forwarded batches, and none is answered yet.
    pub fn awaits_last(&self, calls: usize) -> bool {
        self.gateway.awaits_last(calls)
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
