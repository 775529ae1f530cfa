//! [`SpooledRows`]: assembles the pages of a large cursor from the blocks of its temporary file.

use bytes::BytesMut;
use dstore_wire::spool::{SpoolBlock, SpoolHandle, SpoolRequest};

use super::rows::values_len;

#[derive(Debug)]
pub(super) struct SpooledRows {
    pub(super) handle: SpoolHandle,
    /// The number of rows that no page has returned, whether they are in `buffer` or only in the file.
    pub(super) unread_count: usize,
    next_block: u64,
    /// The unread bytes before `next_block`. The last row may be incomplete.
    buffer: BytesMut,
    /// The returned bytes whose memory `buffer` may still keep.
    returned_bytes: usize,
    /// The number and the length of the rows at the front of `buffer` that are known to be complete.
    complete_count: usize,
    complete_bytes: usize,
}

impl SpooledRows {
    pub(super) fn new(handle: SpoolHandle) -> SpooledRows {
        SpooledRows {
            handle,
            unread_count: handle.rows as usize,
            next_block: 0,
            buffer: BytesMut::new(),
            returned_bytes: 0,
            complete_count: 0,
            complete_bytes: 0,
        }
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    pub(super) fn next_request(&self) -> SpoolRequest {
        SpoolRequest { spool: self.handle, block: Some(self.next_block), releases: false }
    }

    pub(super) fn awaits(&self, block: &SpoolBlock) -> bool {
        (block.spool, block.block) == (self.handle, self.next_block)
    }

    pub(super) fn append_block(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        self.next_block += 1;
    }

    /// Whether the next `rows_max` rows are buffered, or all that are left.
    pub(super) fn has_rows(&mut self, rows_max: usize) -> bool {
        let wanted = rows_max.min(self.unread_count);
        if self.complete_count > wanted {
            self.complete_count = 0;
            self.complete_bytes = 0;
        }
        while self.complete_count < wanted
            && let Some(len) = values_len(&self.buffer[self.complete_bytes..], 1)
        {
            self.complete_count += 1;
            self.complete_bytes += len;
        }
        self.complete_count == wanted
    }

    /// Takes the next `rows_max` rows, with their number. With `may_be_short`, one row is enough. None if the next block is needed.
    pub(super) fn take(&mut self, rows_max: usize, may_be_short: bool) -> Option<(BytesMut, usize)> {
        if !(self.has_rows(rows_max) || (may_be_short && self.complete_count > 0)) {
            return None;
        }
        self.unread_count -= self.complete_count;
        let page = self.buffer.split_to(std::mem::take(&mut self.complete_bytes));
        self.returned_bytes += page.len();
        if self.returned_bytes > self.buffer.len() {
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.returned_bytes = 0;
        }
        Some((page, std::mem::take(&mut self.complete_count)))
    }
}
