//! The messages with which reads travel to their leaders as commands. From feature level 10 on.

use bytes::Bytes;

/// Asks a leader to evaluate commands that only read. Answer: [`Replies`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reads {
    /// The range had applied this stamp before they were sent. A command is answered only if its keys have not changed since.
    #[prost(uint64, tag = "1")]
    pub since: u64,
    /// Each is answered or refused by itself.
    #[prost(message, repeated, tag = "2")]
    pub commands: Vec<Read>,
}

/// A command, or the share of one that has its keys in this range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Read {
    /// Its name and its arguments.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub args: Vec<Bytes>,
    /// Its database.
    #[prost(uint32, tag = "2")]
    pub db: u32,
    /// Whether the reply is for RESP3.
    #[prost(bool, tag = "3")]
    pub is_resp3: bool,
    /// CLIENT NO-TOUCH.
    #[prost(bool, tag = "4")]
    pub no_touch: bool,
    /// Whether its reply must be an array, and each element is wanted as a piece of its own.
    #[prost(bool, tag = "5")]
    pub wants_elements: bool,
}

/// The answer to [`Reads`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Replies {
    /// For each command: the number of its pieces, or [`REFUSED`] or [`OUTDATED`].
    #[prost(sint32, repeated, tag = "1")]
    pub counts: Vec<i32>,
    /// The length of each piece.
    #[prost(uint32, repeated, tag = "2")]
    pub lengths: Vec<u32>,
    /// The pieces, which are encoded replies.
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

/// The command needs an evaluation: it has met a lock, needs the disk, or is long.
pub const REFUSED: i32 = 0;

/// The command may succeed if it is sent again, with the stamp of this answer.
pub const OUTDATED: i32 = -1;
