//! [`PieceEncoder`]: encodes long replies without having them in memory twice.

use bytes::Bytes;

use crate::encode::{ProtocolVersion, ReplySink, encode, put_length};
use crate::reply::Reply;

/// The size of a piece. A power of two, so that the allocator wastes nothing.
const PIECE_BYTES: usize = 64 << 10;

/// Encodes replies into a sequence of pieces. It frees each element once it is encoded, and passes long strings on without a copy.
#[derive(Debug, Default)]
pub struct PieceEncoder {
    pieces: Vec<Bytes>,
    piece_bytes: usize,
    buffer: Vec<u8>,
}

impl PieceEncoder {
    /// The pieces of one reply, for [`Reply::Pieces`].
    pub fn encode(reply: Reply, version: ProtocolVersion) -> Vec<Bytes> {
        let mut encoder = PieceEncoder::default();
        encoder.push(reply, version);
        encoder.finish()
    }

    /// Appends a reply. Returns the length of its encoding.
    pub fn push(&mut self, reply: Reply, version: ProtocolVersion) -> usize {
        let before = self.piece_bytes + self.buffer.len();
        let resp3 = version == ProtocolVersion::Resp3;
        match (reply, resp3) {
            (Reply::Array(items), _) | (Reply::Set(items), false) => self.push_all((b'*', items.len()), items, version),
            (Reply::Set(items), true) => self.push_all((b'~', items.len()), items, version),
            (Reply::Map(pairs) | Reply::Named(pairs), true) => self.push_all((b'%', pairs.len()), flat(pairs), version),
            (Reply::Map(pairs) | Reply::Pairs(pairs), false) => {
                self.push_all((b'*', 2 * pairs.len()), flat(pairs), version);
            }
            (Reply::Pairs(pairs), true) | (Reply::Named(pairs), false) => {
                put_length(&mut self.buffer, b'*', pairs.len());
                pairs.into_iter().for_each(|(first, second)| self.push_all((b'*', 2), [first, second], version));
            }
            (reply, _) => encode(&reply, version, self),
        }
        while self.buffer.len() >= PIECE_BYTES {
            self.cut(PIECE_BYTES);
        }
        self.piece_bytes + self.buffer.len() - before
    }

    /// Returns all pieces.
    pub fn finish(mut self) -> Vec<Bytes> {
        self.cut(self.buffer.len());
        self.pieces
    }

    fn push_all(
        &mut self,
        (kind, count): (u8, usize),
        items: impl IntoIterator<Item = Reply>,
        version: ProtocolVersion,
    ) {
        put_length(&mut self.buffer, kind, count);
        for item in items {
            self.push(item, version);
        }
    }

    /// Makes a piece of the start of the buffer.
    fn cut(&mut self, bytes: usize) {
        if bytes > 0 {
            self.piece_bytes += bytes;
            self.pieces.push(Bytes::copy_from_slice(self.buffer.drain(..bytes).as_slice()));
        }
    }
}

fn flat(pairs: Vec<(Reply, Reply)>) -> impl Iterator<Item = Reply> {
    pairs.into_iter().flat_map(|(first, second)| [first, second])
}

impl ReplySink for PieceEncoder {
    fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    fn put_bytes(&mut self, bytes: Bytes) {
        // Each string that is passed on needs another piece for its header. For shorter ones, a copy takes less memory.
        if bytes.len() < PIECE_BYTES / 4 {
            return self.buffer.extend_from_slice(&bytes);
        }
        self.cut(self.buffer.len());
        self.piece_bytes += bytes.len();
        self.pieces.push(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_have_the_bytes_of_the_plain_encoding() {
        let items: Vec<Reply> = (0..40).map(|n| Reply::Bulk(vec![n; usize::from(n) * 500].into())).collect();
        let pairs: Vec<_> = items.iter().map(|item| (item.clone(), Reply::Double(0.5))).collect();
        let mut all = vec![Reply::Set(items.clone()), Reply::Push(items), Reply::Null];
        all.extend([Reply::Map, Reply::Pairs, Reply::Named].map(|shape| shape(pairs.clone())));
        let reply = Reply::Array(all);
        for version in [ProtocolVersion::Resp2, ProtocolVersion::Resp3] {
            let (mut plain, mut encoder) = (Vec::new(), PieceEncoder::default());
            encode(&reply, version, &mut plain);
            assert_eq!(encoder.push(reply.clone(), version), plain.len());
            assert!(encoder.finish().concat() == plain, "{version:?}");
        }
    }
}
