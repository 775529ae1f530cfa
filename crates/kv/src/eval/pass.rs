//! [`Pass`]: reads a string piece by piece, without copying it.

use std::ops::{ControlFlow, Range};

use crate::eval::error::ViewError;
use crate::eval::value::{Chunks, Record};
use crate::eval::view::{UNREAD_SHARE, View};

/// The longest range whose chunks are looked up, which the record cache serves. A longer one is scanned, so that it evicts nothing.
pub(crate) const LOOKED_UP_BYTES_MAX: usize = 16 << 20;

/// Stands for the bytes that no chunk stores.
static ZEROS: [u8; 4 << 10] = [0; _];

/// Called with the position of a piece in its string, and its bytes, of which there is at least one.
type Visit<'v> = dyn FnMut(usize, &[u8]) -> ControlFlow<()> + 'v;

/// What a command does with the pieces. It decides what the meter counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    /// Builds a new string from all of them.
    Copy,
    /// Computes a number from all of them, with vector instructions.
    Reduce,
    /// As fast as `Reduce`, and may stop at any piece.
    Search,
}

impl Pass {
    /// Visits `range`, which must be within the string, in order and until `visit` breaks.
    pub(crate) fn over(
        self,
        view: &dyn View,
        record: &Record,
        range: Range<usize>,
        visit: &mut Visit<'_>,
    ) -> Result<(), ViewError> {
        if range.is_empty() {
            return Ok(());
        }
        let Some(chunks) = record.chunks() else {
            _ = visit(range.start, &record.behind_head()[range]);
            return Ok(());
        };
        // Another node is asked for one span, instead of for each record.
        let is_scanned = range.len() > LOOKED_UP_BYTES_MAX || view.remote().is_some();
        if let Some(meter) = view.meter().filter(|_| self != Pass::Search) {
            meter.expect(if is_scanned { range.len() } else { self.cost(range.len()) } as u64)?;
        }
        let mut reader = Reader { view, chunks, pass: self, left: range, visit };
        if is_scanned { reader.scan() } else { reader.look_up() }
    }

    /// What the meter counts for bytes that are in memory.
    fn cost(self, bytes: usize) -> usize {
        if self == Pass::Copy { bytes } else { bytes.div_ceil(2) }
    }
}

/// One pass over a string in chunks.
struct Reader<'a, 'v> {
    view: &'a dyn View,
    chunks: Chunks<'a>,
    pass: Pass,
    /// The positions that are still to be visited. Empty once the visitor has broken.
    left: Range<usize>,
    visit: &'a mut Visit<'v>,
}

impl Reader<'_, '_> {
    fn look_up(&mut self) -> Result<(), ViewError> {
        while !self.left.is_empty() {
            let index = self.left.start >> self.chunks.bits;
            let stored = self.chunks.unread_chunk(self.view, index)?;
            self.spend(self.pass.cost(stored.len()) - stored.len() / UNREAD_SHARE)?;
            self.visit_at(index << self.chunks.bits, &stored);
            self.visit_zeros((index + 1) << self.chunks.bits)?;
        }
        Ok(())
    }

    fn scan(&mut self) -> Result<(), ViewError> {
        let chunks = self.chunks;
        chunks.visit_while(self.view, chunks.indexes(&self.left), &mut |index, stored| {
            self.visit_zeros(index << chunks.bits)?;
            self.visit_at(index << chunks.bits, stored);
            Ok(!self.left.is_empty())
        })?;
        self.visit_zeros(self.left.end)
    }

    /// Visits zeros up to the position `end`.
    fn visit_zeros(&mut self, end: usize) -> Result<(), ViewError> {
        while self.left.start < end.min(self.left.end) {
            let len = (end.min(self.left.end) - self.left.start).min(ZEROS.len());
            self.spend(len)?;
            self.visit_at(self.left.start, &ZEROS[..len]);
        }
        Ok(())
    }

    /// Visits the wanted part of bytes that begin at `base`. No earlier position may be left.
    fn visit_at(&mut self, base: usize, bytes: &[u8]) {
        let (from, to) = (self.left.start, self.left.end.min(base + bytes.len()));
        if from < to {
            let flow = (self.visit)(from, &bytes[from - base..to - base]);
            self.left.start = if flow.is_break() { self.left.end } else { to };
        }
    }

    fn spend(&self, bytes: usize) -> Result<(), ViewError> {
        self.view.meter().map_or(Ok(()), |meter| meter.spend(bytes as u64))
    }
}
