//! The state of one listener, and its connection limit. The code that acts on it is in [`crate::accept`].
//!
//! A listener counts its open connections. When the limit is reached, [`Places`] chooses which one a new connection replaces.
//! An unauthenticated client takes a slot as soon as it connects. So that such clients cannot lock all others out by
//! holding every slot, the oldest of them is closed when a new connection needs its slot. A connection that the
//! application has [vouched for](crate::Net::vouch_for) keeps its slot.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::config::{ConnectionConfig, ListenerConfig};
use crate::ids::{ConnectionId, ListenerId};
use crate::sys::{Address, SocketKey};
use crate::timers::TimerId;

/// Maximum number of connections of one listener that are being refused at a time. Further ones get a single write attempt and are closed at once.
const REFUSED_MAX: usize = 16;

/// A listener, with its callback for accepted sockets of type `C`.
pub(crate) struct Listener<C> {
    pub(crate) socket: SocketKey,
    pub(crate) address: Address,
    pub(crate) config: ListenerConfig,
    pub(crate) connection_config: Rc<ConnectionConfig>,
    /// `None` while the callback runs.
    pub(crate) accept: Option<C>,
    /// Connections may be waiting in the kernel's queue without a further event.
    pub(crate) pending: bool,
    pub(crate) retry: Option<TimerId>,
    /// Unique number of this listener; ids are reused, this is not.
    pub(crate) serial: u32,
    pub(crate) places: Places,
    /// See [`Net::listen_to_delegate`](crate::Net::listen_to_delegate).
    pub(crate) delegates: bool,
}

/// The connection slots of one listener.
#[derive(Debug, Default)]
pub(crate) struct Places {
    taken: usize,
    /// Number of connections that are being told that they are refused.
    refused: usize,
    /// Connections that were not vouched for, by the generation of their ids: the oldest first.
    strangers: BTreeMap<u32, ConnectionId>,
}

impl Places {
    /// Whether there is neither a free slot nor a connection that can be replaced.
    pub(crate) fn are_closed(&self, places_max: usize) -> bool {
        self.taken >= places_max && self.strangers.is_empty()
    }

    /// Whether a refused connection may stay open until the refusal is sent.
    pub(crate) fn can_refuse(&self) -> bool {
        self.refused < REFUSED_MAX
    }

    /// Gives a new connection a slot. If all are taken, that is the slot of the oldest connection that was not vouched for, which is
    /// returned.
    pub(crate) fn take(&mut self, id: ConnectionId, places_max: usize) -> Option<ConnectionId> {
        let oldest = if self.taken >= places_max { self.strangers.pop_first() } else { None };
        if oldest.is_none() {
            self.taken += 1;
        }
        self.strangers.insert(id.generation, id);
        oldest.map(|(_, oldest)| oldest)
    }

    /// Counts a new connection as being refused.
    pub(crate) fn refuse(&mut self) {
        self.refused += 1;
    }

    /// Exempts a connection from replacement.
    pub(crate) fn vouch_for(&mut self, id: ConnectionId) {
        self.strangers.remove(&id.generation);
    }

    /// Forgets a connection that ends.
    pub(crate) fn leave(&mut self, id: ConnectionId, door: Door) {
        if door.has_place {
            self.taken -= 1;
            self.strangers.remove(&id.generation);
        } else {
            self.refused -= 1;
        }
    }
}

/// The listener that accepted a connection. Listener ids are reused, serial numbers are not.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Door {
    pub(crate) listener: ListenerId,
    pub(crate) serial: u32,
    /// Whether the connection occupies one of the listener's slots.
    pub(crate) has_place: bool,
}
