//! The state of reads and writes for many connections at once. The code that acts on it is in [`crate::together`].

use std::collections::VecDeque;
use std::io;

use crate::ids::ConnectionId;

/// Maximum bytes read ahead for a connection. Not a power of two, so that the buffers do not compete for the processor's cache lines.
pub(crate) const AHEAD_BYTES_MAX: usize = 65 * 64;

/// What was read ahead, and lists that are kept for their memory.
#[derive(Default)]
pub(crate) struct Together {
    /// The connections that were read ahead, in the order of their events: the number of the buffer, and the result.
    pub(crate) ahead: VecDeque<(ConnectionId, usize, io::Result<usize>)>,
    pub(crate) buffers: Vec<u8>,
    pub(crate) ids: Vec<ConnectionId>,
    pub(crate) results: Vec<io::Result<usize>>,
}
