//! [`Output`]: collects the rows that leave the pipeline. For a large cursor, it moves all but the first page to a [`RowSpool`].

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply, encode};

use super::plan::Plan;
use super::reply::{ROW_OVERHEAD_BYTES, frame_row, row_reply};
use super::row::Row;
use crate::budget::{Budget, ScopedBudget};
use crate::error::{Error, refuse};

/// The first page of a spooled cursor ends early once its rows take this much memory.
const FIRST_PAGE_BYTES_MAX: usize = 16 << 20;

const NO_SPACE: &str = "ERR no room for the temporary file of the cursor; ask for fewer rows or fields";

/// A temporary file for the encoded rows of a cursor.
pub trait RowSpool {
    /// The rows behind the first page stay in the reply unless they take more memory than this when encoded.
    fn threshold_bytes(&self) -> usize;
    /// Appends encoded rows. Returns false if there is no room.
    fn append(&mut self, encoded: &[u8]) -> bool;
    /// Completes a file of so many rows. Returns the handle by which it is read, or `None` if there is no room.
    fn finish(self: Box<Self>, rows: u64) -> Option<Bytes>;
}

#[derive(Default)]
pub(super) struct Output {
    rows: Vec<Reply>,
    spooling: Option<Spooling>,
}

struct Spooling {
    spool: Box<dyn RowSpool>,
    protocol: ProtocolVersion,
    first_page_rows: usize,
    first_page_bytes: usize,
    /// The memory of the rows behind the first page that are not spooled yet.
    pending_bytes: usize,
    spooled_rows: u64,
}

impl Output {
    pub(super) fn with_spool(spool: Box<dyn RowSpool>, first_page_rows: usize, protocol: ProtocolVersion) -> Output {
        let spooling =
            Spooling { spool, protocol, first_page_rows, first_page_bytes: 0, pending_bytes: 0, spooled_rows: 0 };
        Output { rows: Vec::new(), spooling: Some(spooling) }
    }

    pub(super) fn push(&mut self, row: Row, plan: &Plan<'_>, budget: &dyn Budget) -> Result<(), Error> {
        let Some(spooling) = &mut self.spooling else {
            self.rows.push(row_reply(row, plan, budget)?);
            return Ok(());
        };
        let scope = ScopedBudget::new(budget);
        let reply = row_reply(row, plan, &scope)?;
        let bytes = scope.held_bytes();
        if spooling.spooled_rows > 0 {
            return if spooling.write(&[reply], bytes) { Ok(()) } else { refuse(NO_SPACE) };
        }
        drop(scope);
        if self.rows.len() < spooling.first_page_rows {
            budget.hold(bytes)?;
            self.rows.push(reply);
            spooling.first_page_bytes += bytes;
            if spooling.first_page_bytes >= FIRST_PAGE_BYTES_MAX {
                spooling.first_page_rows = self.rows.len();
            }
            return Ok(());
        }
        let mut encoded = Vec::with_capacity(bytes);
        encode(&reply, spooling.protocol, &mut encoded);
        budget.hold(ROW_OVERHEAD_BYTES + size_of::<Bytes>() + encoded.len())?;
        spooling.pending_bytes += size_of::<Bytes>() + encoded.len();
        self.rows.push(Reply::Encoded(encoded.into_boxed_slice().into()));
        if spooling.pending_bytes <= spooling.spool.threshold_bytes() {
            return Ok(());
        }
        if spooling.write(&self.rows[spooling.first_page_rows..], spooling.pending_bytes) {
            let count = self.rows.drain(spooling.first_page_rows..).count();
            budget.release(count * ROW_OVERHEAD_BYTES + std::mem::take(&mut spooling.pending_bytes));
        } else {
            // The disk is full, but the result may still fit into memory.
            self.spooling = None;
        }
        Ok(())
    }

    /// Returns the rows for the reply, and the spool's handle if further rows are there.
    pub(super) fn finish(self) -> Result<(Vec<Reply>, Option<Bytes>), Error> {
        let Some(Spooling { spool, spooled_rows: rows @ 1.., .. }) = self.spooling else {
            return Ok((self.rows, None));
        };
        spool.finish(rows).map_or_else(|| refuse(NO_SPACE), |handle| Ok((self.rows, Some(handle))))
    }
}

impl Spooling {
    /// Appends rows of about `bytes` to the spool. Returns false if there is no room.
    fn write(&mut self, rows: &[Reply], bytes: usize) -> bool {
        let mut encoded = Vec::with_capacity(bytes);
        for row in rows {
            match self.protocol {
                ProtocolVersion::Resp2 => encode(row, self.protocol, &mut encoded),
                ProtocolVersion::Resp3 => encode(&frame_row(row.clone()), self.protocol, &mut encoded),
            }
        }
        let is_written = self.spool.append(&encoded);
        if is_written {
            self.spooled_rows += rows.len() as u64;
        }
        is_written
    }
}
