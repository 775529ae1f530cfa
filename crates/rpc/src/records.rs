//! Records: everything on the wire after the handshake.
//!
//! ```text
//!    0       2                                              length + 2
//!    +-------+--------------------------------------+-------+
//!    |length |  a part of the stream of frames      |  tag  |
//!    +-------+--------------------------------------+-------+
//! ```
//!
//! The length is a little-endian u16. The rest is encrypted. A record is valid only in its place in its direction of its connection, so
//! whatever is changed, repeated, reordered, added or left out on the way ends the connection, and reaches no application.
//!
//! Frames are packed into records as they come: a record can hold many, and a frame can extend over several.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::frame::{Decoder, Frame, FrameError};
use crate::noise::{Forged, MESSAGE_BYTES_MAX, Session, TAG_BYTES};

const LENGTH_BYTES: usize = 2;

/// Maximum number of frame bytes that this end puts into a record. The receiver uses a record only when it is complete, so larger ones would
/// delay the first frame, and smaller ones would cost more. A receiver accepts up to 64 KiB.
pub(crate) const PLAIN_BYTES_MAX: usize = 32 << 10;

/// Records are allocated together in pieces of at least this size.
const ALLOCATION_BYTES_MIN: usize = 4 << 10;

/// A record with at least this many frame bytes has a buffer of its own, which is used again. That saves zeroing new memory.
pub(crate) const LONG_RECORD_BYTES_MIN: usize = 8 << 10;

/// The most such buffers that a connection keeps.
const KEPT_BUFFERS_MAX: usize = 4;

const _: () = assert!(PLAIN_BYTES_MAX + TAG_BYTES <= MESSAGE_BYTES_MAX);

/// Why received bytes are of no use. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadError {
    /// The record is not the next one of the peer.
    Forged,
    /// The peer sent an invalid frame.
    Frame(FrameError),
}

/// Encrypts records.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    /// Memory for short records.
    buffer: BytesMut,
    /// The buffers of the last long records, oldest first.
    kept: VecDeque<Bytes>,
}

impl Writer {
    /// The record with these frame bytes, at most [`PLAIN_BYTES_MAX`]. `more` is how many bytes will follow soon, to allocate for them together.
    pub(crate) fn seal(&mut self, session: &mut Session, plain: &[u8], more: usize) -> Bytes {
        let record_bytes = LENGTH_BYTES + plain.len() + TAG_BYTES;
        if plain.len() >= LONG_RECORD_BYTES_MIN {
            let sent = self.kept.pop_front_if(|oldest| oldest.is_unique());
            let mut buffer =
                sent.map_or_else(|| BytesMut::zeroed(LENGTH_BYTES + PLAIN_BYTES_MAX + TAG_BYTES), BytesMut::from);
            write_record(session, plain, &mut buffer[..record_bytes]);
            let buffer = buffer.freeze();
            self.kept.extend((self.kept.len() < KEPT_BUFFERS_MAX).then(|| buffer.clone()));
            return buffer.slice(..record_bytes);
        }
        if self.buffer.capacity() < record_bytes {
            self.buffer.reserve((record_bytes + more).clamp(ALLOCATION_BYTES_MIN, 2 * LONG_RECORD_BYTES_MIN));
        }
        self.buffer.resize(record_bytes, 0);
        write_record(session, plain, &mut self.buffer);
        self.buffer.split().freeze()
    }
}

fn write_record(session: &mut Session, plain: &[u8], record: &mut [u8]) {
    let (length, sealed) = record.split_at_mut(LENGTH_BYTES);
    length.copy_from_slice(&u16::try_from(sealed.len()).expect("callers keep to the limit").to_le_bytes());
    session.seal(plain, sealed);
}

/// Finds the frames in received records.
#[derive(Debug)]
pub(crate) struct Reader {
    /// The incomplete record, with its length.
    partial: Vec<u8>,
    /// Decrypted bytes. Those from `at` to `end` are still to be decoded.
    plain: Vec<u8>,
    at: usize,
    end: usize,
    decoder: Decoder,
    /// Whether a record was opened since [`Reader::has_heard`] was called.
    heard: bool,
}

impl Reader {
    /// Creates a reader that refuses frames whose bodies exceed `body_bytes_max`.
    pub(crate) fn new(body_bytes_max: usize) -> Reader {
        let decoder = Decoder::new(body_bytes_max);
        Reader { partial: Vec::new(), plain: Vec::new(), at: 0, end: 0, decoder, heard: false }
    }

    /// Whether a record came from the peer since the last call. Other bytes are no sign of life: anyone could have sent them.
    pub(crate) fn has_heard(&mut self) -> bool {
        std::mem::take(&mut self.heard)
    }

    /// Consumes bytes from the front of `input` until a frame is complete or `input` is empty.
    pub(crate) fn next(&mut self, session: &mut Session, input: &mut &[u8]) -> Result<Option<Frame>, ReadError> {
        loop {
            let mut plain = &self.plain[self.at..self.end];
            let frame = self.decoder.next(&mut plain).map_err(ReadError::Frame)?;
            self.at = self.end - plain.len();
            if frame.is_some() {
                return Ok(frame);
            }
            if !self.next_record(session, input).map_err(|Forged| ReadError::Forged)? {
                return Ok(None);
            }
        }
    }

    /// Decrypts the next record. Returns false if it is not complete.
    fn next_record(&mut self, session: &mut Session, input: &mut &[u8]) -> Result<bool, Forged> {
        let opened = if self.partial.is_empty()
            && let Some((length, rest)) = input.split_first_chunk::<LENGTH_BYTES>()
            && let Some((record, rest)) = rest.split_at_checked(u16::from_le_bytes(*length).into())
        {
            *input = rest;
            session.open(record, &mut self.plain)?
        } else {
            if !self.fill(input, LENGTH_BYTES) {
                return Ok(false);
            }
            let length: usize = u16::from_le_bytes([self.partial[0], self.partial[1]]).into();
            if !self.fill(input, LENGTH_BYTES + length) {
                return Ok(false);
            }
            let opened = session.open(&self.partial[LENGTH_BYTES..], &mut self.plain)?;
            self.partial.clear();
            opened
        };
        (self.at, self.end, self.heard) = (0, opened, true);
        Ok(true)
    }

    fn fill(&mut self, input: &mut &[u8], wanted: usize) -> bool {
        let taken = wanted.saturating_sub(self.partial.len()).min(input.len());
        self.partial.extend_from_slice(&input[..taken]);
        *input = &input[taken..];
        self.partial.len() >= wanted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Header, Kind, encode};
    use crate::noise::tests::sessions;

    /// Frames of all sizes around that of a record.
    fn frames() -> (Vec<Frame>, BytesMut) {
        let sizes = [0, 1, 500, PLAIN_BYTES_MAX - 32, PLAIN_BYTES_MAX, 3 * PLAIN_BYTES_MAX + 7, 2];
        let mut plain = BytesMut::new();
        let frames = sizes.iter().enumerate().map(|(at, size)| {
            let frame = Frame { header: Header::new(Kind::OneWay, 0), body: vec![at as u8; *size].into() };
            encode(&frame.header, &frame.body, &mut plain);
            frame
        });
        (frames.collect(), plain)
    }

    #[test]
    fn frames_arrive_whole_however_records_and_pieces_cut_them() {
        let (frames, plain) = frames();
        for record_bytes in [7, 1000, PLAIN_BYTES_MAX] {
            for piece_bytes in [1, 999, usize::MAX] {
                let [mut sender, mut receiver] = sessions();
                let (mut writer, mut reader) = (Writer::default(), Reader::new(1 << 20));
                let records = plain.chunks(record_bytes).map(|part| writer.seal(&mut sender, part, 0));
                let wire = records.collect::<Vec<_>>().concat();
                let mut found = Vec::new();
                for mut piece in wire.chunks(piece_bytes.min(wire.len())) {
                    while let Some(frame) = reader.next(&mut receiver, &mut piece).unwrap() {
                        found.push(frame);
                    }
                    assert!(piece.is_empty());
                }
                assert!(found == frames, "records of {record_bytes} bytes in pieces of {piece_bytes}");
                assert!(reader.has_heard() && !reader.has_heard());
            }
        }
    }

    #[test]
    fn the_buffer_of_a_long_record_is_used_again_only_after_it_was_sent() {
        let ([mut session, _], mut writer) = (sessions(), Writer::default());
        let mut seal = || writer.seal(&mut session, &[7; LONG_RECORD_BYTES_MIN], 0);
        let (first, second) = (seal(), seal());
        let address = first.as_ptr();
        assert_ne!(second.as_ptr(), address);
        drop(first);
        assert_eq!(seal().as_ptr(), address);
    }

    #[test]
    fn a_stranger_cannot_make_the_reader_hold_more_than_a_record() {
        let [_, mut receiver] = sessions();
        let mut reader = Reader::new(1 << 20);
        let mut received = 0;
        while reader.next(&mut receiver, &mut &[0xff; 100][..]).is_ok_and(|frame| frame.is_none()) {
            received += 100;
            assert!(received <= MESSAGE_BYTES_MAX + LENGTH_BYTES && !reader.has_heard());
        }
        assert!(reader.partial.capacity() <= 2 * MESSAGE_BYTES_MAX);
    }
}
