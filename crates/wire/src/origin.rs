//! The ids of clients: [`SessionId`] at their gateway, [`SessionLane`] at its dispatcher, and [`Origin`] in the whole cluster.
//!
//! A *lane* is a sequence of numbered batches, of which one is in flight at a time. A session has one lane, and further ones after `KV.ORDER KEY`.

use dstore_rpc::{Incarnation, NodeId};

/// Client ids are below 2^53, so the highest byte of an encoded [`LaneId`] is free for the number of the lane.
const LANE_SHIFT: u32 = 56;

/// Identifies a session of a gateway. It stays safe to use after the session is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId {
    /// Index in the table of sessions; reused.
    slot: u32,
    /// The `CLIENT ID`; never reused while the process runs.
    client: u64,
}

impl SessionId {
    /// The session in `slot` with the client id `client`.
    pub fn new(slot: u32, client: u64) -> SessionId {
        SessionId { slot, client }
    }

    /// A small number that is unique among open sessions: an index for the driver's own tables.
    pub fn slot(self) -> usize {
        self.slot as usize
    }

    /// The `CLIENT ID`.
    pub fn client(self) -> u64 {
        self.client
    }

    /// The lane that every session has.
    pub fn first_lane(self) -> SessionLane {
        self.lane(0)
    }

    /// The session's lane with this number.
    pub fn lane(self, number: u8) -> SessionLane {
        SessionLane { slot: self.slot, id: LaneId(self.client | u64::from(number) << LANE_SHIFT) }
    }
}

/// A lane of a session on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionLane {
    slot: u32,
    id: LaneId,
}

impl SessionLane {
    /// The lane with this id, whose session has this slot.
    pub fn new(slot: u32, id: LaneId) -> SessionLane {
        SessionLane { slot, id }
    }

    /// The session that the lane belongs to.
    #[inline]
    pub fn session(self) -> SessionId {
        SessionId { slot: self.slot, client: self.id.client() }
    }

    /// The lane's number within its session.
    #[inline]
    pub fn number(self) -> u8 {
        (self.id.0 >> LANE_SHIFT) as u8
    }

    /// The id by which ranges know the lane.
    pub fn id(self) -> LaneId {
        self.id
    }
}

/// Identifies a lane within one start of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneId(u64);

impl LaneId {
    /// The `CLIENT ID` of the lane's session.
    pub fn client(self) -> u64 {
        self.0 & ((1 << LANE_SHIFT) - 1)
    }

    /// The first lane of the same session.
    #[must_use]
    pub fn first(self) -> LaneId {
        LaneId(self.client())
    }

    /// The number that stands for the lane in messages and in the keys of request records.
    pub fn encode(self) -> u64 {
        self.0
    }

    /// The inverse of [`LaneId::encode`].
    pub fn decode(encoded: u64) -> LaneId {
        LaneId(encoded)
    }
}

/// The lane that a batch comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The client's node.
    pub node: NodeId,
    /// That node's start.
    pub incarnation: Incarnation,
    /// The lane within that start.
    pub lane: LaneId,
}

crate::id_message!(Origin { node = 1, incarnation = 2, lane = 3 });

impl Origin {
    /// The origin that a message or a key names with these numbers.
    pub fn from_numbers(node: u64, incarnation: u64, lane: u64) -> Origin {
        Origin { node: NodeId(node), incarnation: Incarnation(incarnation), lane: LaneId(lane) }
    }
}
