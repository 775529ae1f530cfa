//! What a part says about the members of a batch.

use bytes::Bytes;
use dstore_wire::Origin;

use super::Grant;

/// The answer to a reservation that has not got all its keys.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reserved {
    /// For the keys that it has got.
    #[prost(message, required, tag = "1")]
    pub grant: Grant,
    /// The data keys that others have locked.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub taken: Vec<Bytes>,
}

/// A leader's permission to run a request that it has handed to its node's coordinator. It ends with the term, and when the request comes again.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Ticket {
    /// The leader's term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// It is unique within that term.
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

/// Several tickets.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Tickets {
    /// In no order.
    #[prost(message, repeated, tag = "1")]
    pub all: Vec<Ticket>,
}

/// A member of a batch that came through the range of this part.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Guest {
    /// Its connection.
    #[prost(message, required, tag = "1")]
    pub origin: WireOrigin,
    /// Prepare fails unless it is valid.
    #[prost(message, required, tag = "2")]
    pub ticket: Ticket,
    /// The number behind its last item.
    #[prost(uint64, tag = "3")]
    pub end: u64,
    /// Its request record, if its gateway may send it again. Finish stores it.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub record: Option<Bytes>,
}

/// A key, and the only connection that has changed it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Writer {
    /// The connection.
    #[prost(message, required, tag = "1")]
    pub origin: WireOrigin,
    /// The data key.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
}

/// An [`Origin`], encoded.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct WireOrigin {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(uint64, tag = "3")]
    connection: u64,
}

impl From<Origin> for WireOrigin {
    fn from(Origin { node, incarnation, connection }: Origin) -> WireOrigin {
        WireOrigin { node, incarnation, connection }
    }
}

impl From<WireOrigin> for Origin {
    fn from(WireOrigin { node, incarnation, connection }: WireOrigin) -> Origin {
        Origin { node, incarnation, connection }
    }
}
