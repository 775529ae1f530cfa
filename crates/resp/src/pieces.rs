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
    /// The type byte and the total count of the reply that [`PieceEncoder::push_part`] has got so far.
    header: Option<(u8, usize)>,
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
        if let Some((kind, count)) = header_of(&reply, version) {
            put_length(&mut self.buffer, kind, count);
        }
        self.push_behind_header(reply, version);
        while self.buffer.len() >= PIECE_BYTES {
            self.cut(PIECE_BYTES);
        }
        self.piece_bytes + self.buffer.len() - before
    }

    /// Returns all pieces.
    pub fn finish(mut self) -> Vec<Bytes> {
        self.cut(self.buffer.len());
        if let Some((kind, count)) = self.header {
            put_length(&mut self.buffer, kind, count);
            self.pieces.insert(0, Bytes::copy_from_slice(&self.buffer));
        }
        self.pieces
    }

    /// Appends a part of the elements of a long array, set or map. Returns the length of their encoding.
    pub fn push_part(&mut self, part: Reply, version: ProtocolVersion) -> usize {
        let before = self.piece_bytes + self.buffer.len();
        let (kind, count) = header_of(&part, version).expect("a part is an array, a set or a map");
        self.header = Some((kind, count + self.header.map_or(0, |(_, earlier)| earlier)));
        self.push_behind_header(part, version);
        self.piece_bytes + self.buffer.len() - before
    }

    fn push_behind_header(&mut self, reply: Reply, version: ProtocolVersion) {
        match (reply, version == ProtocolVersion::Resp3) {
            (Reply::Array(items) | Reply::Set(items), _) => self.push_all(items, version),
            (Reply::Map(pairs), _) | (Reply::Named(pairs), true) | (Reply::Pairs(pairs), false) => {
                self.push_all(flat(pairs), version);
            }
            (Reply::Pairs(pairs), true) | (Reply::Named(pairs), false) => {
                for (first, second) in pairs {
                    put_length(&mut self.buffer, b'*', 2);
                    self.push_all([first, second], version);
                }
            }
            (reply, _) => encode(&reply, version, self),
        }
    }

    fn push_all(&mut self, items: impl IntoIterator<Item = Reply>, version: ProtocolVersion) {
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

/// The type byte and the count of a reply that is encoded element by element.
fn header_of(reply: &Reply, version: ProtocolVersion) -> Option<(u8, usize)> {
    Some(match (reply, version == ProtocolVersion::Resp3) {
        (Reply::Array(items), _) | (Reply::Set(items), false) => (b'*', items.len()),
        (Reply::Set(items), true) => (b'~', items.len()),
        (Reply::Map(pairs) | Reply::Named(pairs), true) => (b'%', pairs.len()),
        (Reply::Map(pairs) | Reply::Pairs(pairs), false) => (b'*', 2 * pairs.len()),
        (Reply::Pairs(pairs), true) | (Reply::Named(pairs), false) => (b'*', pairs.len()),
        _ => return None,
    })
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
