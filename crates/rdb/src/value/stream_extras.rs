//! [`StreamExtras`]: the parts of a stream that only Redis 8 has. They travel beside the [`StreamPart`](super::StreamPart)s, which all versions share.

use super::stream::StreamId;

/// A stream's state for XNACK and for idempotent XADD.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamExtras {
    /// Pending entries without a consumer, in the order of their release. Each has the position of its group, from 0 and ascending.
    pub released: Vec<(usize, StreamId)>,
    /// `IDMP-DURATION`
    pub duration_s: u64,
    /// `IDMP-MAXSIZE`
    pub messages_max: u64,
    /// The producers with remembered messages.
    pub producers: Vec<StreamProducer>,
    /// Messages that were ever remembered.
    pub added: u64,
    /// Duplicates that were detected.
    pub duplicates: u64,
}

/// A producer that adds entries idempotently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamProducer {
    /// Its id.
    pub name: Vec<u8>,
    /// The idempotent ids of its messages with their entries, oldest first.
    pub messages: Vec<(Vec<u8>, StreamId)>,
}
