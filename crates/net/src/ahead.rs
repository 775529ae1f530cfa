//! Input that was read ahead for many connections at once. The code that acts on it is in [`crate::together`].

use std::collections::VecDeque;
use std::io;

use crate::ids::ConnectionId;

/// Maximum bytes read ahead for a connection. Not a power of two, so that the buffers do not compete for the processor's cache lines.
pub(crate) const AHEAD_BYTES_MAX: usize = 65 * 64;

/// The input of the events that are served next.
#[derive(Default)]
pub(crate) struct Ahead {
    /// In the order of the events.
    pub(crate) reads: VecDeque<ReadAhead>,
    /// A buffer for each read, one behind the other.
    pub(crate) buffers: Vec<u8>,
}

/// A read that was made before its event is served.
pub(crate) struct ReadAhead {
    pub(crate) id: ConnectionId,
    /// Where its bytes begin in [`Ahead::buffers`].
    pub(crate) offset: usize,
    pub(crate) result: io::Result<usize>,
}
