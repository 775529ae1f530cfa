//! What a part says about the members of a batch.

use bytes::Bytes;
use dstore_storage::Term;
use dstore_wire::{Origin, id_message};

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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ticket {
    /// The leader's term.
    pub term: Term,
    /// It is unique within that term.
    pub number: u64,
}

id_message!(Ticket { term = 1, number = 2 });

/// Several tickets.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Tickets {
    /// In no order.
    #[prost(message, repeated, tag = "1")]
    pub all: Vec<Ticket>,
}

/// A member of a batch that came through the range of this part.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ForwardedRequest {
    /// Its connection.
    #[prost(message, required, tag = "1")]
    pub origin: Origin,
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
    pub origin: Origin,
    /// The data key.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
}
