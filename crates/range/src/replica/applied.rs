//! [`AppliedState`]: the last entry and timestamp that the data of a range includes.

use bytes::{BufMut, Bytes, BytesMut};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{Position, RangeId};

use crate::error::NodeError;

/// Identifies the last log entry of a range that was applied to the storage engine. The replica stores this record atomically with that
/// entry's writes.
///
/// ```text
///  0   1   version of this format: 1
///  1   8   index, little-endian
///  9   8   term, little-endian
///  17  8   last stamp, little-endian
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// The last applied entry.
    pub position: Position,
    /// The highest timestamp of any applied log entry. Reads use this time to decide whether a key has expired.
    pub stamp: Stamp,
}

const APPLIED_FORMAT_VERSION: u8 = 1;
const APPLIED_RECORD_BYTES: usize = 25;

impl AppliedState {
    /// The engine key of the applied state of `range`.
    pub fn key(range: RangeId) -> Bytes {
        local::applied_key(range)
    }

    /// Encodes the applied state for the engine.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(APPLIED_RECORD_BYTES);
        out.put_u8(APPLIED_FORMAT_VERSION);
        out.put_u64_le(self.position.index.0);
        out.put_u64_le(self.position.term.0);
        out.put_u64_le(self.stamp.as_u64());
        out.freeze()
    }

    /// Decodes a range's stored applied state. If `stored` is `None`, returns the state of a range that has applied no entry.
    ///
    /// # Errors
    ///
    /// The record is damaged or has a version that this build does not know.
    pub fn decode(stored: Option<&[u8]>) -> Result<AppliedState, NodeError> {
        let Some(stored) = stored else { return Ok(AppliedState::default()) };
        let bytes: &[u8; APPLIED_RECORD_BYTES] = stored.try_into().map_err(|_| NodeError::AppliedState)?;
        if bytes[0] != APPLIED_FORMAT_VERSION {
            return Err(NodeError::AppliedState);
        }
        let word = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        Ok(AppliedState { position: Position::new(word(1), word(9)), stamp: Stamp::from_u64(word(17)) })
    }
}
