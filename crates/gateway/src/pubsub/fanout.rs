//! [`Fanout`]: bounds how much one turn of the loop sends to subscribers.
//!
//! A message costs its size for each subscriber. When a slice is used up, the remaining subscribers keep a reference to the message and
//! *lag*: later turns serve them in order. Between two slices the sockets take their output, and the driver closes the clients that do not
//! read. No new message starts for a channel while one of its subscribers lags, so the references are few.
//!
//! A turn has three slices, so that none of these starves another: one for the subscribers that lag, one for the
//! [queued messages](super::queue), and one for the messages that arrive during the turn.

use std::collections::{BTreeSet, VecDeque};

use dstore_wire::SessionId;

/// Sending a message to one subscriber costs about as much as copying so many more bytes.
const DELIVERY_OVERHEAD_BYTES: usize = 64;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Fanout {
    slice_bytes: usize,
    spent_bytes: usize,
    /// Whether an I/O thread has yet to encode much of what it was given. Nothing is sent meanwhile.
    is_paused: bool,
    /// The subscribers that lag, in order; and the same as a set.
    order: VecDeque<SessionId>,
    lagging: BTreeSet<SessionId>,
}

impl Fanout {
    pub(super) fn new(slice_bytes: usize) -> Fanout {
        Fanout { slice_bytes, ..Fanout::default() }
    }

    #[inline]
    pub(super) fn begin_slice(&mut self) {
        self.spent_bytes = 0;
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether the slice has room for another message, of any size.
    pub(super) fn has_room(&self) -> bool {
        self.spent_bytes <= self.slice_bytes && !self.is_paused
    }

    /// Counts a message of this size for one subscriber.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.spent_bytes += bytes + DELIVERY_OVERHEAD_BYTES;
    }

    pub(super) fn add_lagging(&mut self, id: SessionId) {
        if self.lagging.insert(id) {
            self.order.push_back(id);
        }
    }

    /// The subscriber that has lagged longest, if the slice has room.
    pub(super) fn pop_lagging(&mut self) -> Option<SessionId> {
        let id = self.has_room().then(|| self.order.pop_front())??;
        self.lagging.remove(&id);
        Some(id)
    }

    #[inline]
    pub(super) fn has_lagging(&self) -> bool {
        !self.order.is_empty()
    }

    pub(super) fn lags(&self, id: SessionId) -> bool {
        self.lagging.contains(&id)
    }
}
