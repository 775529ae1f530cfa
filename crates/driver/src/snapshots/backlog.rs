//! [`Backlog`]: the bytes of an outgoing snapshot that were read, and that the receiver may lack.
//!
//! A stream never runs more than one window ahead of what its receiver has consumed. So the last window is all that a broken
//! connection can lose, and nothing has to be read twice.

use std::collections::VecDeque;

use bytes::Bytes;

/// No more sent bytes are kept, whatever window a peer grants.
const WINDOW_BYTES_MAX: usize = 16 << 20;

/// See the [module](self). No piece is empty.
#[derive(Default)]
pub(super) struct Backlog {
    sent: VecDeque<Bytes>,
    sent_bytes: usize,
    unsent: VecDeque<Bytes>,
    /// The position in the transfer where `sent` ends and `unsent` begins.
    offset: u64,
    window_bytes: usize,
}

impl Backlog {
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) fn unsent_pieces(&self) -> usize {
        self.unsent.len()
    }

    pub(super) fn push(&mut self, piece: Bytes) {
        self.unsent.push_back(piece);
    }

    /// Learns the window: it is the credit of a new stream.
    pub(super) fn note_credit(&mut self, bytes: usize) {
        self.window_bytes = bytes.clamp(self.window_bytes, WINDOW_BYTES_MAX);
    }

    /// Passes up to `bytes_max` of the next bytes to `send`. Returns their number if it has taken them.
    pub(super) fn send(&mut self, bytes_max: usize, send: impl FnOnce(Bytes) -> bool) -> Option<usize> {
        let next = self.unsent.front_mut()?;
        let bytes = bytes_max.min(next.len());
        if !send(next.slice(..bytes)) {
            return None;
        }
        self.sent.push_back(next.split_to(bytes));
        if next.is_empty() {
            self.unsent.pop_front();
        }
        self.offset += bytes as u64;
        self.sent_bytes += bytes;
        while let Some(oldest) = self.sent.front().filter(|oldest| self.sent_bytes - oldest.len() >= self.window_bytes)
        {
            self.sent_bytes -= oldest.len();
            self.sent.pop_front();
        }
        Some(bytes)
    }

    /// Continues at an earlier position. False if that is not kept.
    pub(super) fn rewind(&mut self, offset: u64) -> bool {
        if !(self.offset - self.sent_bytes as u64..=self.offset).contains(&offset) {
            return false;
        }
        while self.offset > offset
            && let Some(mut last) = self.sent.pop_back()
        {
            let again = last.split_off(last.len().saturating_sub((self.offset - offset) as usize));
            self.offset -= again.len() as u64;
            self.unsent.push_front(again);
        }
        // The receiver has all before it.
        self.sent.clear();
        self.sent_bytes = 0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(backlog: &mut Backlog, piece_bytes: usize) -> Vec<u8> {
        let mut all = Vec::new();
        let mut take = |piece: Bytes| {
            all.extend(piece);
            true
        };
        while backlog.send(piece_bytes, &mut take).is_some() {}
        all
    }

    #[test]
    fn any_part_of_the_last_window_can_be_sent_again_and_little_more_is_kept() {
        let all: Vec<u8> = (0..100).collect();
        for (piece_bytes, offset) in (1..9).flat_map(|bytes| (80..=100).map(move |offset| (bytes, offset))) {
            let mut backlog = Backlog::default();
            [20, 3].into_iter().for_each(|credit| backlog.note_credit(credit));
            all.chunks(7).for_each(|chunk| backlog.push(Bytes::copy_from_slice(chunk)));
            assert_eq!(backlog.send(5, |_| false), None);
            assert_eq!(drain(&mut backlog, piece_bytes), all);
            assert!(!backlog.rewind(73) && !backlog.rewind(101));
            for _ in 0..2 {
                assert!(backlog.rewind(offset));
                assert_eq!(drain(&mut backlog, piece_bytes), all[offset as usize..]);
            }
        }
    }
}
