//! Answers that are too large for one message. The leader keeps them, and the gateway fetches them when it has the memory.
//!
//! ```text
//!  gateway ── EXECUTE ──> leader          the Executed has the lengths of the replies, and a KeptAnswer
//!          ── FETCH ────>                 the next part of their bytes; again until all are there
//!          ── DISCARD ──>                 instead, if the client is gone
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use dstore_rpc::service::{CallMethod, MessageMethod};

/// Takes the next part of a kept answer. Each part is given out once.
pub const FETCH: CallMethod<Fetch, Fetched> = CallMethod::new(21, "fetch");
/// Drops a kept answer.
pub const DISCARD: MessageMethod<KeptAnswer> = MessageMethod::new(13, "discard");

/// Identifies an answer that a leader keeps.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct KeptAnswer {
    /// The leader.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Its start.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The number of the answer in that start.
    #[prost(uint64, tag = "3")]
    pub number: u64,
}

/// Asks for a part of a kept answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Fetch {
    /// The answer.
    #[prost(message, required, tag = "1")]
    pub answer: KeptAnswer,
    /// The bytes that the gateway has already.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
}

/// A part of a kept answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Fetched {
    /// Its bytes; none if the leader no longer has them.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub pieces: Vec<Bytes>,
}

/// Removes the first `bytes` bytes from `pieces`, or all if there are fewer. Copies nothing.
pub fn take_front(pieces: &mut VecDeque<Bytes>, mut bytes: usize) -> Vec<Bytes> {
    let mut taken = Vec::new();
    while let Some(piece) = pieces.pop_front_if(|piece| piece.len() <= bytes) {
        bytes -= piece.len();
        taken.push(piece);
    }
    taken.extend(pieces.front_mut().filter(|_| bytes > 0).map(|piece| piece.split_to(bytes)));
    taken
}
