//! [`Strings`]: copies of the members for a reply, many in each allocation.

use bytes::{Bytes, BytesMut};

/// Maximum size of a shared allocation. Bounds the memory that a reply takes without counting it.
const BLOCK_BYTES_MAX: usize = 4 << 10;

/// A longer member gets its own allocation, so that little of a block stays unused.
const SHARING_BYTES_MAX: usize = 256;

const RESERVED_ELEMENTS_MAX: usize = 1024;

/// See the [module](self).
pub(crate) struct Strings {
    block: BytesMut,
    /// How many more are expected.
    left: usize,
}

impl Strings {
    pub(crate) fn expecting(count: u64) -> Strings {
        Strings { block: BytesMut::new(), left: usize::try_from(count).unwrap_or(usize::MAX) }
    }

    /// How many elements of the reply may be reserved before they are counted.
    pub(crate) fn capacity_hint(&self) -> usize {
        self.left.min(RESERVED_ELEMENTS_MAX)
    }

    #[inline]
    pub(crate) fn copy(&mut self, member: &[u8]) -> Bytes {
        self.left = self.left.saturating_sub(1);
        if self.block.capacity() < member.len() {
            if self.left == 0 || member.len() > SHARING_BYTES_MAX {
                return Bytes::copy_from_slice(member);
            }
            self.block = BytesMut::with_capacity(member.len().saturating_mul(self.left + 1).min(BLOCK_BYTES_MAX));
        }
        self.block.extend_from_slice(member);
        self.block.split().freeze()
    }
}
