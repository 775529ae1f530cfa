//! [`Message`]: what a command publishes.

use bytes::Bytes;

/// A message to the subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whether it was sent with SPUBLISH.
    pub is_shard: bool,
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub payload: Bytes,
}
