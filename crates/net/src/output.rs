//! The output queue of a connection: small writes are gathered in one buffer, large [`Bytes`] are queued without a copy.
//!
//! Invariant: the bytes are sent in the order in which they were put: `segments` first, then `tail[tail_sent..]`. Only
//! `tail` is written to; it becomes a segment when a large `Bytes` must be queued behind it.
//!
//! An idle connection holds no buffer: once everything is sent, `tail` is returned to the loop's [`Spare`] buffers.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes};

/// Minimum length of a `Bytes` queued without a copy. A shorter one is copied, which is cheaper than its own slice in
/// every `writev`.
const ZERO_COPY_BYTES_MIN: usize = 4096;
/// Maximum slices in one `writev`. Linux accepts 1024, but beyond a few dozen there is no gain.
pub(crate) const SLICES_MAX: usize = 64;

/// The output queue of one connection. Applications put bytes in; the framework sends them.
#[derive(Default)]
pub struct Output {
    segments: VecDeque<Bytes>,
    tail: Vec<u8>,
    tail_sent: usize,
    segment_bytes: usize,
}

impl Output {
    /// Bytes waiting to be sent.
    pub fn len(&self) -> usize {
        self.segment_bytes + self.tail.len() - self.tail_sent
    }

    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends a copy of `bytes`.
    pub fn put_slice(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
    }

    /// Appends `bytes`, without a copy if it is large.
    pub fn put_bytes(&mut self, bytes: Bytes) {
        if bytes.len() < ZERO_COPY_BYTES_MIN {
            self.tail.extend_from_slice(&bytes);
            return;
        }
        self.seal_tail();
        self.segment_bytes += bytes.len();
        self.segments.push_back(bytes);
    }

    /// The buffer for small writes, for encoding into it directly. Only append to it.
    pub fn buffer(&mut self) -> &mut impl BufMut {
        &mut self.tail
    }

    /// The buffer as a vector, for encoders that need one. Only append: its contents belong to earlier writes.
    pub fn buffer_vec(&mut self) -> &mut Vec<u8> {
        &mut self.tail
    }

    /// Turns `tail` into a segment, so that something can be queued behind it.
    fn seal_tail(&mut self) {
        if self.tail.len() > self.tail_sent {
            let mut sealed = Bytes::from(std::mem::take(&mut self.tail));
            sealed.advance(self.tail_sent);
            self.segment_bytes += sealed.len();
            self.segments.push_back(sealed);
        } else {
            self.tail.clear();
        }
        self.tail_sent = 0;
    }

    /// The unsent bytes, if they are contiguous.
    pub(crate) fn contiguous(&self) -> Option<&[u8]> {
        match self.segments.len() {
            0 => Some(&self.tail[self.tail_sent..]),
            1 if self.tail.len() == self.tail_sent => Some(&self.segments[0]),
            _ => None,
        }
    }

    /// The next unsent bytes, at most `bytes_max`, in one piece. If there are several small pieces, they are copied to `buffer`.
    pub(crate) fn front<'a>(&'a self, buffer: &'a mut Vec<u8>, bytes_max: usize) -> &'a [u8] {
        let first = self.contiguous().or(self.segments.front().map(|first| &first[..])).unwrap_or_default();
        if first.len() >= bytes_max || first.len() == self.len() {
            return &first[..first.len().min(bytes_max)];
        }
        buffer.clear();
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let filled = self.slices(&mut slices, bytes_max);
        for slice in &slices[..filled] {
            buffer.extend_from_slice(slice);
        }
        buffer
    }

    /// Fills `slices` with the next unsent pieces, at most `bytes_max` in all. Returns the number of slices filled.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>], bytes_max: usize) -> usize {
        let tail = &self.tail[self.tail_sent..];
        let pieces = self.segments.iter().map(|segment| &segment[..]).chain((!tail.is_empty()).then_some(tail));
        let (mut filled, mut room) = (0, bytes_max);
        for (slot, piece) in slices.iter_mut().zip(pieces) {
            if room == 0 {
                break;
            }
            let piece = &piece[..piece.len().min(room)];
            *slot = IoSlice::new(piece);
            room -= piece.len();
            filled += 1;
        }
        filled
    }

    /// Removes the first `count` unsent bytes, which were sent.
    pub(crate) fn advance(&mut self, mut count: usize) {
        while let Some(front) = self.segments.front_mut() {
            let taken = count.min(front.len());
            self.segment_bytes -= taken;
            count -= taken;
            if taken < front.len() {
                front.advance(taken);
                return;
            }
            self.segments.pop_front();
        }
        self.tail_sent += count;
        assert!(self.tail_sent <= self.tail.len(), "sent {count} bytes more than there were");
    }

    /// Whether `tail` needs a buffer before the next write.
    pub(crate) fn lacks_buffer(&self) -> bool {
        self.tail.capacity() == 0
    }

    /// Gives `tail` a buffer.
    pub(crate) fn lend(&mut self, buffer: Vec<u8>) {
        assert!(self.lacks_buffer() && buffer.is_empty(), "lend only what is lacking");
        self.tail = buffer;
    }

    /// Takes the buffer back once everything is sent.
    pub(crate) fn reclaim(&mut self) -> Option<Vec<u8>> {
        if !self.is_empty() || self.tail.capacity() == 0 {
            return None;
        }
        self.tail_sent = 0;
        let mut buffer = std::mem::take(&mut self.tail);
        buffer.clear();
        Some(buffer)
    }

    /// Discards everything.
    pub(crate) fn clear(&mut self) {
        *self = Output::default();
    }
}

/// Buffers returned by idle connections, for reuse.
#[derive(Default)]
pub(crate) struct Spare {
    buffers: Vec<Vec<u8>>,
}

impl Spare {
    /// Maximum number of buffers kept. Together with `BYTES_MAX` it bounds the unused memory (4 MiB per loop).
    const COUNT_MAX: usize = 64;
    /// Larger buffers are freed instead, so that one large reply does not keep its memory.
    const BYTES_MAX: usize = 64 * 1024;
    /// Initial size of a new buffer.
    const BYTES_MIN: usize = 1024;

    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.buffers.pop().unwrap_or_else(|| Vec::with_capacity(Self::BYTES_MIN))
    }

    pub(crate) fn give(&mut self, mut buffer: Vec<u8>) {
        if (1..=Self::BYTES_MAX).contains(&buffer.capacity()) && self.buffers.len() < Self::COUNT_MAX {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(output: &mut Output, step: usize, bytes_max: usize) -> Vec<u8> {
        let mut sent = Vec::new();
        while !output.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let filled = output.slices(&mut slices, bytes_max);
            let all: Vec<u8> = slices[..filled].iter().flat_map(|slice| slice.to_vec()).collect();
            assert!((1..=bytes_max).contains(&all.len()));
            let count = step.min(all.len());
            sent.extend_from_slice(&all[..count]);
            output.advance(count);
        }
        sent
    }

    #[test]
    fn bytes_leave_in_the_order_they_were_put_whatever_the_socket_takes() {
        for (step, bytes_max) in [(1, 4096), (7, 8), (4095, usize::MAX), (4096, 4100), (100_000, usize::MAX)] {
            let mut output = Output::default();
            let large = vec![b'L'; ZERO_COPY_BYTES_MIN];
            output.put_slice(b"a");
            output.advance(1);
            output.put_slice(b"bc");
            output.put_bytes(large.clone().into());
            output.put_bytes(Bytes::from_static(b"small"));
            output.put_bytes(large.clone().into());
            output.put_slice(b"end");
            assert_eq!(output.len(), 2 + 2 * large.len() + 5 + 3);
            assert!(output.contiguous().is_none());
            let (mut buffer, whole) = (Vec::new(), output.len());
            for bytes_max in [1, 2, 3, ZERO_COPY_BYTES_MIN, ZERO_COPY_BYTES_MIN + 9, whole, usize::MAX] {
                let expected = [b"bc", &large[..], b"small", &large, b"end"].concat();
                assert!(output.front(&mut buffer, bytes_max) == &expected[..bytes_max.min(whole)], "front {bytes_max}");
            }
            let expected = [b"bc", &large[..], b"small", &large, b"end"].concat();
            assert!(drain(&mut output, step, bytes_max) == expected, "step {step}");
            assert_eq!(output.contiguous(), Some(&[][..]));
            assert!(output.reclaim().is_some());
            assert!(output.lacks_buffer());
        }
    }
}
